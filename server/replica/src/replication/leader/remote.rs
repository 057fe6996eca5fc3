//! The leader on another node, reached over a link.
//!
//! This node's dispatcher records what its own clients hold, so that it can claim those messages after a failover.
//! Bodies are read from this node's log. If the leader reserves a message whose entry is not applied here yet, the poll
//! waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, Operation, State};
use kubemq_raft::{Batch, ProposeError, Submit};
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use super::LEADER_RETRY_BACKOFF;
use super::{Ascending, Leader, LeaderPoll, PollRequest};
use crate::dispatch::{ReceivedEvents, Reserved, SharedState};
use crate::links::message::{
    Claims, GroupClaim, Messages, Notification, OpenPoll, Operations, Oversized, PollCredit, WireReserved,
};
use crate::links::request::Transport as _;
use crate::links::requests::{AwaitArrival, Flush, PeekQueue, PreparePurge};
use crate::links::{Link, OnSubmitError, PollInbox};
use crate::replication::stalls::{STALL_CHECK_INTERVAL, STALL_THRESHOLD};
use crate::replication::unavailable::Unavailable;

/// The [`Leader`] that a follower uses. Calls travel over its link to the leader.
pub(crate) struct Remote {
    link: Link,
    shared_state: SharedState,
    clock: Clock,
    node: u64,
    /// Set when the peer is no longer the leader.
    is_deposed: Arc<AtomicBool>,
    /// When this node last recorded that it is running.
    last_tick: Mutex<Instant>,
}

impl Remote {
    /// Returns the connection from `node`, whose state is in `shared_state`, to the leader at the other end of `link`.
    pub(crate) fn new(link: Link, shared_state: SharedState, clock: Clock, node: u64) -> Self {
        Self { last_tick: Mutex::new(clock.now()), link, shared_state, clock, node, is_deposed: Arc::default() }
    }

    /// Completes when this process has stalled. Nothing is delivered after that, because the cluster may have continued
    /// without it and redelivered the messages reserved for its consumers.
    pub(crate) async fn wait_for_stall(&self) {
        while !self.has_stalled() {
            *self.last_tick.lock() = self.clock.now();
            self.clock.sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    fn has_stalled(&self) -> bool {
        self.clock.now().since(*self.last_tick.lock()) >= STALL_THRESHOLD
    }

    /// Reports to the new leader of `term` the messages that local consumers hold and the events that local group
    /// members have received.
    pub(crate) fn claim_all(&self, term: u64, held: Vec<(ChannelId, Vec<u64>)>, received: Vec<ReceivedEvents>) {
        let held = held.into_iter().map(|(channel, sequences)| Messages::new(channel, sequences)).collect();
        let received = received.into_iter().map(GroupClaim::from).collect();
        self.link.notify(Notification::Claims(Claims { term, held, received }));
    }

    /// Records that the peer is no longer the leader.
    pub(crate) fn end(&self) {
        self.is_deposed.store(true, Ordering::Release);
        self.link.wake_polls();
    }
}

impl Submit for Remote {
    fn submit(&self, batch: Batch, deadline: Instant, on_error: OnSubmitError) -> Result<(), ProposeError> {
        let Batch { origin, number, operations } = batch;
        debug_assert_eq!(origin.node, self.node, "the leader takes the origin of a batch from the link");

        let timeout_ms = deadline.since(self.clock.now()).as_millis();
        let head = Notification::Batch(Operations {
            epoch: origin.epoch,
            number,
            count: u32::try_from(operations.len()).unwrap_or(u32::MAX),
            timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        });
        self.link.submit(head, operations.to_vec(), on_error)
    }
}

impl Leader for Remote {
    fn batcher(&self) -> &dyn Submit {
        self
    }

    fn may_deliver(&self) -> bool {
        !self.is_deposed.load(Ordering::Acquire) && !self.link.has_ended() && !self.has_stalled()
    }

    fn open_poll(&self, request: PollRequest) -> Box<dyn LeaderPoll> {
        debug_assert_eq!(request.gateway, self.node, "a link carries only the polls of its own node");

        let (number, inbox) = self.link.open_poll();
        let queue = request.channel.to_string();
        let PollRequest { max_bytes, is_streaming, .. } = request;
        self.link.notify(Notification::OpenPoll(OpenPoll { poll_id: number, queue, max_bytes, is_streaming }));

        Box::new(RemotePoll {
            link: self.link.clone(),
            shared_state: self.shared_state.clone(),
            is_deposed: Arc::clone(&self.is_deposed),
            node: self.node,
            number,
            inbox,
            credit: 0,
            is_closed: false,
            reserved: Vec::new(),
            applied: 0,
            has_response: true,
            has_more: false,
            is_withheld: false,
        })
    }

    fn release(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        debug_assert_eq!(gateway, self.node, "a link carries only the releases of its own node");

        let sequences: Vec<u64> = sequences.collect();
        self.shared_state.queues().release(gateway, channel, sequences.iter().copied());
        self.link.notify(Notification::Release(Messages::new(channel, sequences)));
    }

    fn release_undelivered(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        debug_assert_eq!(gateway, self.node, "a link carries only the releases of its own node");

        let sequences: Vec<u64> = sequences.collect();
        self.shared_state.queues().release_undelivered(gateway, channel, sequences.iter().copied());
        self.link.notify(Notification::Release(Messages { is_undelivered: true, ..Messages::new(channel, sequences) }));
    }

    fn skip_oversized(&self, channel: ChannelId, sequence: u64, bytes: u64) {
        self.shared_state.queues().skip_oversized(channel, sequence, bytes);
        self.link.notify(Notification::SkipOversized(Oversized { channel: channel.0, sequence, bytes }));
    }

    fn skip_expired(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        debug_assert_eq!(gateway, self.node, "a link carries only the settlements of its own node");

        let sequences: Vec<u64> = sequences.collect();
        self.shared_state.queues().mark_settling(gateway, channel, sequences.iter().copied());
        self.link
            .notify(Notification::Settling(Messages { is_undelivered: true, ..Messages::new(channel, sequences) }));
    }

    fn mark_settling(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        debug_assert_eq!(gateway, self.node, "a link carries only the settlements of its own node");

        let sequences: Vec<u64> = sequences.collect();
        self.shared_state.queues().mark_settling(gateway, channel, sequences.iter().copied());
        self.link.notify(Notification::Settling(Messages::new(channel, sequences)));
    }

    fn claim(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        debug_assert_eq!(gateway, self.node, "a link carries only the claims of its own node");

        let sequences: Vec<u64> = sequences.collect();
        self.shared_state.queues().claim(gateway, channel, sequences.iter().copied());
        self.link.notify(Notification::Claim(Messages::new(channel, sequences)));
    }

    fn mark_corrupt(&self, message: &Reserved, is_held: bool) -> bool {
        if is_held {
            self.link.notify(Notification::Corrupt(WireReserved::from(message)));
        }
        self.shared_state.queues().mark_corrupt(message, is_held)
    }

    fn peek(&self, channel: &str, from: u64, max: usize) -> BoxFuture<'static, Vec<Reserved>> {
        let peeked = self.link.call(PeekQueue { queue: channel.to_owned(), from, max });
        let shared_state = self.shared_state.clone();
        Box::pin(async move {
            let Ok(peeked) = peeked.await else { return Vec::new() };
            shared_state.wait_until_applied(peeked.applied).await;
            peeked.messages
        })
    }

    fn arrival(&self, channel: &str) -> BoxFuture<'static, ()> {
        let queue = channel.to_owned();
        let arrived = self.link.call(AwaitArrival { queue });
        let clock = self.clock.clone();
        Box::pin(async move {
            if arrived.await.is_err() {
                // The leader is lost. Back off briefly, so that the caller's retry finds the next one.
                clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
        })
    }

    fn purge(&self, channel: &str) -> BoxFuture<'static, Result<Option<Operation>, Unavailable>> {
        let purge = self.link.call(PreparePurge { queue: channel.to_owned() });
        Box::pin(async move { purge.await.map_err(|_| Unavailable::NotLeader) })
    }
}

/// A consumer's poll at a remote leader.
struct RemotePoll {
    link: Link,
    shared_state: SharedState,
    /// See [`Remote`].
    is_deposed: Arc<AtomicBool>,
    node: u64,
    number: u64,
    inbox: Arc<PollInbox>,
    /// The credit that was granted to the leader and is not used yet.
    credit: usize,
    reserved: Vec<Reserved>,
    /// The entry that this node must have applied before it can read the reserved messages.
    applied: u64,
    /// Whether the poll has stopped requesting messages.
    is_closed: bool,
    /// Whether the leader has responded since the last grant of credit.
    has_response: bool,
    has_more: bool,
    is_withheld: bool,
}

impl RemotePoll {
    /// Processes the leader's responses since the last call.
    fn drain_inbox(&mut self) {
        for response in std::mem::take(&mut *self.inbox.served.lock()) {
            self.has_response = true;
            self.has_more = response.has_more;
            self.is_withheld = response.is_withheld;
            self.credit = if response.ends_credit { 0 } else { self.credit.saturating_sub(response.messages.len()) };
            self.applied = self.applied.max(response.applied);
            self.reserved.extend(response.messages.into_iter().map(Reserved::from));
            if let Some(Oversized { channel, sequence, bytes }) = response.oversized {
                self.shared_state.queues().note_oversized(ChannelId(channel), sequence, bytes);
            }
        }
    }
}

impl LeaderPoll for RemotePoll {
    fn next(&mut self, want: usize) -> Vec<Reserved> {
        self.drain_inbox();

        if self.reserved.is_empty() {
            if self.credit == 0 && want > 0 && !self.is_closed && !self.link.has_ended() {
                self.has_response = false;
                // Messages that are in transit for a canceled poll must be released first, or later ones overtake them.
                if self.link.is_behind_canceled_poll(self.number) {
                    return Vec::new();
                }

                self.credit = want;
                let messages = u64::try_from(want).unwrap_or(u64::MAX);
                self.link.notify(Notification::PollCredit(PollCredit { poll_id: self.number, messages }));
            }
            return Vec::new();
        }

        // After a leader change, the next leader does not know of these messages and may have reserved them for another
        // consumer on this node. Taking and releasing them would free that reservation.
        let may_claim = |state: &State| !self.is_deposed.load(Ordering::Acquire) && state.entry() >= self.applied;
        // This node claims what its clients hold after a failover.
        if !self.shared_state.queues().claim_if(self.node, &self.reserved, may_claim) {
            return Vec::new();
        }
        std::mem::take(&mut self.reserved)
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if !self.reserved.is_empty() {
                return self.shared_state.wait_until_applied(self.applied).await;
            }
            self.inbox.notify.notified().await;
        })
    }

    fn has_more(&self) -> bool {
        let is_disconnected = self.is_deposed.load(Ordering::Acquire) || self.link.has_ended();
        !is_disconnected && (!self.reserved.is_empty() || !self.has_response || self.has_more)
    }

    fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    fn close(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.is_closed = true;
            if self.credit == 0 {
                return;
            }
            self.link.notify(Notification::ClosePoll(self.number));
            // The response to the flush arrives after all earlier reservations.
            self.link.call(Flush).await.ok();
            self.drain_inbox();
            self.credit = 0;
            if !self.reserved.is_empty() {
                self.shared_state.wait_until_applied(self.applied).await;
            }
        })
    }
}

impl Drop for RemotePoll {
    fn drop(&mut self) {
        self.link.close_poll(self.number);
        self.drain_inbox();
        self.link.release(self.reserved.iter().map(|message| (message.channel.0, message.sequence)));
        if self.credit > 0 {
            self.link.flush_canceled_poll();
        }
    }
}
