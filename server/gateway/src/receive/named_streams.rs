//! Queue streams that name their consumer, so that a new stream replaces the previous one.
//!
//! A client can give up on a connection long before this node does. Its old stream still holds messages then, and its
//! new one would read past them. So the new stream receives nothing until the old one has ended, on whichever node, and
//! the leader has those messages back.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::wire::{Flush, ReplaceStream};
use kubemq_replica::links::{Links, Transport as _};
use kubemq_replica::{Leadership, Replica, Unavailable};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::consumer::Consumer;
use crate::stream::Stop;

/// How long a new stream waits for the messages of its predecessor before its polls fail.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the leader waits for the other nodes in one attempt, on a local network.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Completes when the messages of a stream's predecessors are back in their queue.
pub type Replacement = Shared<BoxFuture<'static, Result<(), Unavailable>>>;

/// The service that knows the named streams of this node, and ends those that are replaced. Clones share it.
#[derive(Clone)]
pub struct NamedStreams(SyncArc<Inner>);

struct Inner {
    node: u64,
    clock: Clock,
    leadership: SyncArc<Leadership>,
    links: Links,
    shared_state: SharedState,
    registered: Mutex<Registered>,
}

#[derive(Default)]
struct Registered {
    /// By the consumer's key, and then in the order of registration.
    streams: BTreeMap<(Bytes, u64), Signals>,
    next: u64,
}

struct Signals {
    replaced: Stop,
    ended: Stop,
}

impl NamedStreams {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self(SyncArc::new(Inner {
            node: replica.node(),
            clock: replica.runtime().clock.clone(),
            leadership: replica.leadership().clone(),
            links: replica.links().clone(),
            shared_state: replica.shared_state().clone(),
            registered: Mutex::default(),
        }))
    }

    /// Returns the stream's number.
    fn register(&self, key: Bytes, replaced: Stop) -> u64 {
        let mut registered = self.0.registered.lock();
        let number = registered.next;

        registered.next += 1;
        registered.streams.insert((key, number), Signals { replaced, ended: Stop::new() });
        number
    }

    /// Asks a consumer's streams with numbers below `before` to end. Returns the signals that they have.
    fn replace(&self, key: &Bytes, before: u64) -> Vec<Stop> {
        let registered = self.0.registered.lock();
        let mut ends = Vec::new();

        for (_, signals) in registered.streams.range((key.clone(), 0)..(key.clone(), before)) {
            signals.replaced.raise();
            ends.push(signals.ended.clone());
        }
        ends
    }
}

/// The registration of a named stream. Drop it only after the stream's messages and polls.
pub struct NamedStream {
    streams: NamedStreams,
    key: Bytes,
    number: u64,
    replacement: Replacement,
}

impl NamedStream {
    /// Returns what the stream must await before it takes messages.
    pub fn replacement(&self) -> Replacement {
        self.replacement.clone()
    }
}

impl Drop for NamedStream {
    fn drop(&mut self) {
        let signals = self.streams.0.registered.lock().streams.remove(&(self.key.clone(), self.number));
        debug_assert!(signals.is_some(), "a stream stays registered until it ends, so that a successor waits for it");

        if let Some(signals) = signals {
            signals.ended.raise();
        }
    }
}

impl Consumer {
    /// Registers a stream of this consumer under `name`. It must end when a successor raises `replaced`.
    ///
    /// A successor also needs the same authenticated identity, client id and queue, because anyone can state a name.
    #[must_use]
    pub fn name_stream(&self, name: &str, replaced: Stop) -> NamedStream {
        let parts = serde_json::json!([self.session.caller.identity.client(), self.client_id(), self.channel(), name]);
        let key = Bytes::copy_from_slice(digest(&SHA256, parts.to_string().as_bytes()).as_ref());

        let streams = self.session.gateway.named_streams().clone();
        let number = streams.register(key.clone(), replaced);
        let replacement = streams.clone().replace_predecessors(key.clone(), number).boxed().shared();

        NamedStream { streams, key, number, replacement }
    }
}

impl NamedStreams {
    async fn replace_predecessors(self, key: Bytes, number: u64) -> Result<(), Unavailable> {
        let clock = &self.0.clock;
        let attempts = async {
            while !(self.end_local_streams(&key, number).await && self.end_remote_streams(&key).await) {
                clock.sleep(RETRY_BACKOFF).await;
            }
        };

        clock.timeout(REPLACEMENT_TIMEOUT, attempts).await.map_err(|_| Unavailable::ReplacementTimedOut)
    }

    /// Ends a consumer's streams on this node. Returns whether the leader has their messages back.
    async fn end_local_streams(&self, key: &Bytes, before: u64) -> bool {
        for ended in self.replace(key, before) {
            ended.raised().await;
        }

        let leadership = &self.0.leadership;
        let Some(link) = leadership.link_to_leader() else { return leadership.is_leader() };

        // Messages that were in transit to a canceled poll arrive before the first response, and are released then.
        link.call(Flush).await.is_ok() && link.call(Flush).await.is_ok()
    }

    /// Ends a consumer's streams on all other nodes. The request goes through the leader, which knows whether an
    /// unreachable node holds anything.
    async fn end_remote_streams(&self, key: &Bytes) -> bool {
        let request = ReplaceStream { key: key.clone(), successor_node: self.0.node, is_for_leader: true };
        match self.0.leadership.link_to_leader() {
            Some(link) => link.call(request).await.is_ok(),
            None => self.serve_replacement(request).await,
        }
    }

    /// Executes a request, and returns whether the leader has the messages back.
    pub async fn serve_replacement(&self, request: ReplaceStream) -> bool {
        if request.successor_node != self.0.node && !self.end_local_streams(&request.key, u64::MAX).await {
            return false;
        }
        if !request.is_for_leader {
            return true;
        }

        let broadcast = self.0.links.broadcast(&ReplaceStream { is_for_leader: false, ..request });
        let responses = broadcast.gather(&self.0.clock, self.0.links.stretch(REQUEST_TIMEOUT)).await;

        // The leader releases the messages of a node that stays away, so a later attempt succeeds.
        let leadership = &self.0.leadership;
        let is_delivering = leadership.is_leader() && leadership.leader().may_deliver();
        is_delivering && !responses.missing.keys().any(|node| self.0.shared_state.failover().has_in_flight(*node))
    }
}
