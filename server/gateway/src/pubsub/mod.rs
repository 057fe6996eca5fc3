//! Pub/sub: events, commands and queries, which are not stored. Routes them from this node's senders to its
//! subscribers, and over links to the subscribers of other nodes.
//!
//! Nothing here uses the log or Raft, and a sender never waits for a subscriber. A message that does not fit into a
//! subscriber's queue is dropped for that subscriber only. A sender does wait for a full link, as long as the node at
//! its other end responds. A [`Session`](crate::Session) validates requests and responds to clients.
//!
//! Start reading in `routes`, then `inbox` and `forwarding`.

mod cache;
pub(crate) mod counters;
mod filters;
mod forwarding;
mod inbox;
mod interests;
mod pending;
pub(crate) mod remote;
mod remote_subscriptions;
pub(crate) mod routes;
mod unanswered;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_broker::Kind;
use kubemq_broker::wildcard::has_wildcard;
use kubemq_formats::codec::{EventRecord, RequestRecord, ResponseRecord, SubscriberRecord};
use kubemq_policy::access::Access;
use kubemq_policy::rules::Rules;
use kubemq_proto::frame::Frame;
use kubemq_replica::links::outgoing::Turn;
use kubemq_replica::links::wire::{GroupMember, Interest, ServerMessage};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::{Instant, Runtime};
use kubemq_status::ChannelCounters;
use kubemq_status::traffic::{Side, Traffic, TrafficKind, TrafficRow};
use prost::Message as _;

use self::cache::Cache;
pub use self::counters::OTHERS;
use self::filters::Filters;
use self::inbox::{Budget, Owner};
use self::interests::Interests;
pub(crate) use self::pending::request_channel;
use self::pending::{Pending, PendingRequest};
pub use self::remote_subscriptions::RemoteSubscriptions;
pub use self::routes::Subscription;
use self::routes::{Delivered, Route, Routes};
use self::unanswered::Unanswered;

/// The size at which a batch of events is full. Each stream adds about one batch to those that wait for a full link.
const MAX_BATCH_BYTES: u64 = 1024 * 1024;

/// The limits of pub/sub messages, responses and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum bytes queued for one subscriber, including 128 bytes of overhead for each message.
    pub subscriber_bytes: usize,
    /// The maximum bytes queued on the node, counting a shared message once. Above it, each subscriber is limited to an
    /// equal fraction.
    pub subscribers_bytes: usize,
    /// The maximum number of requests that wait for a response.
    pub pending_requests: usize,
    /// The maximum size of the response cache for queries with a cache key. 0 disables it.
    pub cache_bytes: usize,
    /// The maximum TTL of a cached response.
    pub max_cache_ttl: Duration,
    /// The maximum number of clients that are counted by name, each once for every channel and direction. 0 counts none
    /// by name.
    pub named_clients: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            subscriber_bytes: 64 * 1024 * 1024,
            subscribers_bytes: 512 * 1024 * 1024,
            pending_requests: 64 * 1024,
            cache_bytes: 64 * 1024 * 1024,
            max_cache_ttl: Duration::from_secs(24 * 3600),
            named_clients: 1_000,
        }
    }
}

/// A messaging pattern whose messages are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// Events.
    Events,
    /// Commands.
    Commands,
    /// Queries.
    Queries,
}

impl Pattern {
    /// All patterns.
    pub const ALL: [Self; 3] = [Self::Events, Self::Commands, Self::Queries];

    /// Returns the name that channel lists and metrics use.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.kind().name()
    }

    /// Returns the kind of its channels.
    #[must_use]
    pub fn kind(self) -> Kind {
        match self {
            Self::Events => Kind::Events,
            Self::Commands => Kind::Commands,
            Self::Queries => Kind::Queries,
        }
    }

    /// Returns the index that identifies the pattern to other nodes.
    #[must_use]
    pub fn index(self) -> u32 {
        self as u32
    }

    /// Returns the pattern with this index, or `None` if this version does not know it.
    #[must_use]
    pub fn from_index(index: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|pattern| pattern.index() == index)
    }
}

/// A node's pub/sub resource usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Requests that wait for a response.
    pub pending_requests: usize,
    /// Bytes queued for subscribers.
    pub waiting_bytes: usize,
    /// The number of cached routes, and the limit.
    pub routes: (usize, usize),
    /// The number of channels that are counted by name, and the limit.
    pub counted_channels: (usize, usize),
    /// The number of cached query responses.
    pub cached_responses: usize,
    /// The memory that the cached responses use.
    pub cached_bytes: usize,
    /// Cache hits and misses.
    pub cache_lookups: (u64, u64),
}

/// The events, commands and queries of a node. Clones share them.
#[derive(Clone)]
pub struct PubSub(SyncArc<PubSubInner>);

struct PubSubInner {
    runtime: Runtime,
    limits: Limits,
    events: Arc<Routes>,
    commands: Arc<Routes>,
    queries: Arc<Routes>,
    budget: Arc<Budget>,
    pending: Arc<Pending>,
    unanswered: Unanswered,
    cache: Cache,
    traffic: Traffic,
    interests: Interests,
    rules: Rules,
}

impl PubSub {
    /// Returns an instance without subscribers. `rules` has the filters of groups.
    #[must_use]
    pub fn new(runtime: &Runtime, limits: Limits, rules: Rules) -> Self {
        let budget = Budget::new(limits.subscribers_bytes);
        let traffic = Traffic::new(limits.named_clients);
        let routes = |pattern: Pattern| Routes::new(pattern, runtime, &budget, &traffic);
        Self(SyncArc::new(PubSubInner {
            events: routes(Pattern::Events),
            commands: routes(Pattern::Commands),
            queries: routes(Pattern::Queries),
            traffic: traffic.clone(),
            budget: Arc::clone(&budget),
            pending: Pending::new(limits.pending_requests),
            unanswered: Unanswered::new(limits.pending_requests),
            cache: Cache::new(limits.cache_bytes, limits.max_cache_ttl),
            interests: Interests::default(),
            runtime: runtime.clone(),
            limits,
            rules,
        }))
    }

    fn routes(&self, pattern: Pattern) -> &Arc<Routes> {
        match pattern {
            Pattern::Events => &self.0.events,
            Pattern::Commands => &self.0.commands,
            Pattern::Queries => &self.0.queries,
        }
    }

    /// Records that this node, with id `node`, is part of a cluster.
    pub fn set_clustered(&self, node: u64) {
        self.0.interests.set_clustered(node);
    }

    /// Returns whether this node is part of a cluster.
    pub(crate) fn is_clustered(&self) -> bool {
        self.0.interests.node().is_some()
    }

    /// Sets the policy by which this node skips the remote members of a group that may not read a channel.
    pub fn set_policy(&self, access: &Access) {
        Pattern::ALL.into_iter().for_each(|pattern| self.routes(pattern).set_policy(access));
    }

    /// Waits until the other nodes know this node's subscriptions, so that messages sent there from then on are
    /// received.
    pub(crate) async fn wait_for_propagation(&self, links: &kubemq_replica::links::Links) {
        let timeout = links.stretch(interests::PROPAGATION_TIMEOUT);
        self.0.interests.wait_for_propagation(&self.0.runtime.clock, timeout).await;
    }

    /// Subscribes with a validated request. Every message sent on this node after this returns is received.
    #[must_use]
    pub fn subscribe(&self, pattern: Pattern, subscribe: &SubscriberRecord, access: &Access) -> Subscription {
        self.subscribe_as(pattern, subscribe, access, false)
    }

    /// Like [`Self::subscribe`]. A standby gets its group's messages only while no other member keeps up.
    pub(crate) fn subscribe_as(
        &self,
        pattern: Pattern,
        subscribe: &SubscriberRecord,
        access: &Access,
        is_standby: bool,
    ) -> Subscription {
        let owner = Owner {
            is_standby,
            access: access.clone(),
            client: subscribe.client_id.as_str().into(),
            channel: subscribe.channel.as_str().into(),
            group: subscribe.group.as_str().into(),
        };

        let mut member = GroupMember { is_behind: is_standby, ..GroupMember::default() };
        if access.is_limited() && has_wildcard(&subscribe.channel) {
            member.client = Some(subscribe.client_id.clone());
            member.client_groups = access.groups().to_vec();
            member.is_user = access.user().is_some();
        }

        let channel = subscribe.channel.clone();
        let group = subscribe.group.clone();
        let interest = Interest { pattern: pattern.index(), channel, group, ..Interest::default() };
        let interest = self.0.interests.register(interest, member);
        self.routes(pattern).subscribe(owner, self.0.limits.subscriber_bytes, interest)
    }

    /// Returns a publisher for the events of one stream.
    #[must_use]
    pub fn publisher(&self) -> Publisher {
        Publisher { pubsub: self.clone(), last: None, sender: None, frames: Vec::new(), bytes: 0, turns: Vec::new() }
    }

    /// Delivers a validated `request` to its responders and waits for the first response, at most until `deadline`. The
    /// response is returned unchanged. Under a policy, the reply token names the channel, so that any node can
    /// authorize a response. Cancel safe: dropping the future leaves nothing behind.
    ///
    /// # Errors
    ///
    /// [`NoResponse`] if there is no response.
    pub(crate) async fn request(
        &self,
        pattern: Pattern,
        mut request: RequestRecord,
        deadline: Instant,
        access: &Access,
    ) -> Result<ResponseRecord, NoResponse> {
        let PubSubInner { runtime, pending, .. } = &*self.0;
        let channel = access.limits_anyone().then_some((pattern, request.channel.as_str()));
        let mut waiting =
            pending.register(&runtime.random, channel, self.0.interests.node()).ok_or(NoResponse::TooMany)?;
        let route = self.routes(pattern).route(&request.channel);
        let (sent, bytes) = self.count(pattern, &request);
        waiting.token().clone_into(&mut request.reply_channel);

        let delivered = route.deliver(&mut vec![Frame::request(request)], bytes, None, runtime);
        let response = self.wait_for_response(&mut waiting, &route, delivered, deadline).await;
        let response = response.inspect_err(|_| sent.count_error())?;

        // A response does not name its channel.
        let traffic = self.traffic().row(TrafficKind::Responses, Side::Send, "", &response.client_id);
        traffic.add(1, u64::try_from(response.encoded_len()).unwrap_or(u64::MAX), runtime.clock.wall());
        route.counters.responded();
        if !response.executed {
            sent.count_error();
        }
        Ok(response)
    }

    /// Waits for the first response to a request that was just delivered, unless every copy of it is dropped.
    async fn wait_for_response(
        &self,
        waiting: &mut PendingRequest,
        route: &Route,
        Delivered { local, remote }: Delivered,
        deadline: Instant,
    ) -> Result<ResponseRecord, NoResponse> {
        let has_recipients = remote.batches > 0 || local.dropped + remote.dropped > 0;
        if local.taken == 0 && has_recipients {
            waiting.set_copies(remote.batches);
        }

        let clock = &self.0.runtime.clock;
        for mut turn in remote.turns {
            tokio::select! {
                biased;
                response = waiting.response() => return response.ok_or(NoResponse::NotPassedOn),
                _ = clock.timeout_at(deadline, turn.wait()) => {}
            }
            if turn.withdraw() {
                route.counters.delivered(0, 0, 1);
                self.0.pending.record_drop(waiting.token());
            }
        }

        let response = match clock.timeout_at(deadline, waiting.response()).await {
            Ok(response) => Some(response),
            Err(_) => waiting.response().now_or_never(),
        };
        response.ok_or(NoResponse::TimedOut)?.ok_or(NoResponse::NotPassedOn)
    }

    /// Passes a response to its requester on this node.
    fn complete(&self, token: &str, response: ResponseRecord) {
        if !self.0.pending.complete(token, response) {
            tracing::debug!("discarding a response that no request is waiting for");
        }
    }

    /// Counts a request as sent. Returns its traffic counters and its size.
    fn count(&self, pattern: Pattern, request: &RequestRecord) -> (Arc<TrafficRow>, u64) {
        let bytes = u64::try_from(request.encoded_len()).unwrap_or(u64::MAX);
        let sent = self.traffic().row(pattern.kind(), Side::Send, &request.channel, &request.client_id);
        sent.add(1, bytes, self.0.runtime.clock.wall());
        (sent, bytes)
    }

    /// Returns the cached response for a validated `query`. On a hit, counts the query as sent and responded to.
    #[must_use]
    pub(crate) fn cached(&self, query: &RequestRecord) -> Option<ResponseRecord> {
        let response = self.0.cache.get(&query.channel, &query.cache_key, self.now())?;
        let (_, bytes) = self.count(Pattern::Queries, query);
        let counters = self.routes(Pattern::Queries).counters.for_channel(&query.channel);
        counters.sent(1, bytes, self.0.runtime.clock.wall());
        counters.responded();
        Some(response)
    }

    /// Caches a response for `key` on `channel`, with a TTL in seconds.
    pub(crate) fn cache_response(&self, channel: &str, key: &str, response: &ResponseRecord, ttl: Duration) {
        self.0.cache.put(channel, key, response, ttl, self.now());
    }

    fn now(&self) -> Instant {
        self.0.runtime.clock.now()
    }

    /// Returns the counters of the channels of a pattern.
    #[must_use]
    pub fn channel_counters(&self, pattern: Pattern) -> Vec<(Box<str>, ChannelCounters)> {
        self.routes(pattern).counters.read()
    }

    /// Returns whether `channel` is counted by name.
    #[must_use]
    pub fn is_counted_by_name(&self, pattern: Pattern, channel: &str) -> bool {
        self.routes(pattern).counters.has(channel)
    }

    /// Returns the traffic counters of clients, which also cover stored messages.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        &self.0.traffic
    }

    /// Drops the counters of a channel, unless it has subscribers.
    pub fn forget(&self, pattern: Pattern, channel: &str) {
        self.routes(pattern).forget(channel);
    }

    /// Returns the limits.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Returns the current resource usage.
    #[must_use]
    pub fn totals(&self) -> Totals {
        let (cached_responses, cached_bytes) = self.0.cache.size();
        let sum = |read: fn(&Routes) -> usize| Pattern::ALL.iter().map(|&pattern| read(self.routes(pattern))).sum();
        Totals {
            pending_requests: self.0.pending.len(),
            waiting_bytes: self.0.budget.used(),
            routes: (sum(|routes| routes.cached_routes()), Pattern::ALL.len() * Routes::MAX_CACHED),
            counted_channels: (
                sum(|routes| routes.counters.named()),
                Pattern::ALL.len() * counters::CountedChannels::MAX_NAMED,
            ),
            cached_responses,
            cached_bytes,
            cache_lookups: self.0.cache.lookups(),
        }
    }
}

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// No responder responded in time.
    TimedOut,
    /// Too many requests are pending, so this one was not delivered.
    TooMany,
    /// It reached no responder, because their buffers or the links to their nodes were full.
    NotPassedOn,
}

/// Sends events in order, and caches the route of the last one. Consecutive events to the same channel are delivered as
/// one batch, by [`Publisher::flush`] or when the channel changes.
pub struct Publisher {
    pubsub: PubSub,
    last: Option<CachedRoute>,
    sender: Option<Sender>,
    frames: Vec<Frame>,
    /// The size of the events in `frames`, as the client sent them.
    bytes: u64,
    /// The batches that wait for a full link.
    turns: Vec<Turn<ServerMessage>>,
}

struct CachedRoute {
    channel: String,
    version: u64,
    route: Arc<Route>,
}

/// The sender of the last event, and its traffic that has not been counted yet.
struct Sender {
    client: String,
    row: Arc<TrafficRow>,
    messages: u64,
    bytes: u64,
}

impl Publisher {
    /// Buffers a validated event. The next flush delivers it.
    pub fn send(&mut self, event: EventRecord) {
        let is_same = self.last.as_ref().is_some_and(|last| last.channel == event.channel);
        if !is_same {
            self.flush();
            self.sender = None;
            self.last = Some(self.look_up(event.channel.clone()));
        }
        let bytes = u64::try_from(event.encoded_len()).unwrap_or(u64::MAX);
        self.bytes += bytes;
        if self.sender.as_ref().is_none_or(|sender| sender.client != event.client_id) {
            self.count_sent();
            let row = self.pubsub.traffic().row(Kind::Events, Side::Send, &event.channel, &event.client_id);
            self.sender = Some(Sender { client: event.client_id.clone(), row, messages: 0, bytes: 0 });
        }
        if let Some(sender) = &mut self.sender {
            sender.messages += 1;
            sender.bytes += bytes;
        }
        self.frames.push(Frame::event(event));
    }

    fn look_up(&self, channel: String) -> CachedRoute {
        let routes = self.pubsub.routes(Pattern::Events);
        // Read the version before the route, so that the next flush detects a change in between.
        let version = routes.version();
        let route = routes.route(&channel);
        CachedRoute { channel, version, route }
    }

    fn count_sent(&mut self) {
        if let Some(Sender { row, messages, bytes, .. }) = &mut self.sender {
            row.add(std::mem::take(messages), std::mem::take(bytes), self.pubsub.0.runtime.clock.wall());
        }
    }

    /// Delivers the buffered events.
    pub fn flush(&mut self) {
        self.count_sent();
        debug_assert!(self.last.is_some() || self.frames.is_empty(), "buffered events must have a route");
        let Some(last) = self.last.take_if(|_| !self.frames.is_empty()) else { return };
        let is_current = last.version == self.pubsub.routes(Pattern::Events).version();
        let last = if is_current { last } else { self.look_up(last.channel) };
        let PubSubInner { runtime, rules, .. } = &*self.pubsub.0;
        let filters = Filters::for_batch(rules, &last.channel, &self.frames);
        let bytes = std::mem::take(&mut self.bytes);
        let delivered = last.route.deliver(&mut self.frames, bytes, filters.as_ref(), runtime);
        self.turns.extend(delivered.remote.turns);
        self.last = Some(last);
    }

    /// Returns whether the sender should flush and wait before it sends more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes >= MAX_BATCH_BYTES || self.is_blocked()
    }

    /// Returns whether flushed events wait for a full link, so that the sender should not go on.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Waits until the links have taken the flushed events, or have stalled. Cancel safe.
    pub async fn wait_for_links(&mut self) {
        while let Some(turn) = self.turns.last_mut() {
            turn.wait().await;
            self.turns.pop();
        }
    }
}

#[cfg(test)]
mod cluster_tests;

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use futures_util::task::noop_waker_ref;

    use super::*;

    fn subscribe(channel: &str) -> SubscriberRecord {
        SubscriberRecord { client_id: "c".to_owned(), channel: channel.to_owned(), ..SubscriberRecord::default() }
    }

    fn event(channel: &str, id: &str) -> EventRecord {
        EventRecord { event_id: id.to_owned(), channel: channel.to_owned(), ..EventRecord::default() }
    }

    fn received(subscription: &mut Subscription) -> Vec<Frame> {
        let mut cx = Context::from_waker(noop_waker_ref());
        std::iter::from_fn(|| match subscription.poll_next(&mut cx) {
            Poll::Ready(frame) => frame,
            Poll::Pending => None,
        })
        .collect()
    }

    #[tokio::test]
    async fn a_publisher_keeps_order_and_sees_new_subscriptions() {
        let pubsub = PubSub::new(&Runtime::real(), Limits::default(), Rules::default());
        let mut a = pubsub.subscribe(Pattern::Events, &subscribe("a"), &Access::default());
        let mut publisher = pubsub.publisher();
        publisher.send(event("a", "1"));
        publisher.send(event("a", "2"));
        assert_eq!(received(&mut a).len(), 0, "nothing is delivered before the flush");
        publisher.send(event("b", "3"));
        publisher.send(event("a", "4"));
        publisher.flush();
        let expected = ["1", "2", "4"].map(|id| Frame::event(event("a", id)));
        assert_eq!(received(&mut a), expected);

        let mut late = pubsub.subscribe(Pattern::Events, &subscribe(">"), &Access::default());
        publisher.send(event("a", "5"));
        publisher.flush();
        assert_eq!((received(&mut a).len(), received(&mut late).len()), (1, 1));
        drop(a);
        publisher.send(event("a", "6"));
        publisher.flush();
        publisher.flush();
        assert_eq!(received(&mut late).len(), 1);
        assert_eq!((pubsub.totals().pending_requests, pubsub.totals().cached_responses), (0, 0));
    }

    #[tokio::test]
    async fn a_response_reaches_only_its_requester() {
        let pubsub = PubSub::new(&Runtime::real(), Limits::default(), Rules::default());
        let mut responder = pubsub.subscribe(Pattern::Commands, &subscribe("a"), &Access::default());
        let mut other = pubsub.subscribe(Pattern::Queries, &subscribe("a"), &Access::default());
        let request = RequestRecord { channel: "a".to_owned(), ..RequestRecord::default() };
        let deadline = pubsub.0.runtime.clock.now() + Duration::from_secs(60);
        let access = Access::default();
        let responding = async {
            let frame = std::future::poll_fn(|cx| responder.poll_next(cx)).await.unwrap();
            let received_request = RequestRecord::decode(frame.encode_to_vec().as_slice()).unwrap();
            assert_eq!(pubsub.totals().pending_requests, 1);
            pubsub.complete("_INBOX.forged", ResponseRecord::default());
            let response = ResponseRecord { request_id: "yes".to_owned(), ..ResponseRecord::default() };
            pubsub.complete(&received_request.reply_channel, response);
        };
        let (response, ()) = tokio::join!(pubsub.request(Pattern::Commands, request, deadline, &access), responding);
        assert_eq!(response.unwrap().request_id, "yes");
        assert!(received(&mut other).is_empty());
        assert_eq!(pubsub.totals().pending_requests, 0);
    }

    #[tokio::test]
    async fn a_request_without_a_response_times_out() {
        let pubsub =
            PubSub::new(&Runtime::real(), Limits { pending_requests: 1, ..Limits::default() }, Rules::default());
        let request = || RequestRecord { channel: "a".to_owned(), ..RequestRecord::default() };
        let deadline = pubsub.0.runtime.clock.now() + Duration::from_millis(50);
        let access = Access::default();
        let silent = pubsub.request(Pattern::Queries, request(), deadline, &access);
        let mut silent = std::pin::pin!(silent);
        assert!(futures_util::poll!(silent.as_mut()).is_pending());
        assert_eq!(pubsub.request(Pattern::Queries, request(), deadline, &access).await, Err(NoResponse::TooMany));
        assert_eq!(silent.await, Err(NoResponse::TimedOut));
        assert_eq!(pubsub.totals().pending_requests, 0);
        let sent = pubsub.traffic().snapshot(|_, _| true).into_values().next().unwrap();
        assert_eq!((pubsub.channel_counters(Pattern::Queries)[0].1.sent, sent.messages, sent.errors), (1, 1, 1));
    }
}
