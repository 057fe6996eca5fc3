//! Matches polls with messages. A poll takes the messages that are ready, or else joins the wait queue of its channel
//! until that is served.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, Kind};
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use super::reserve::Demand;
use super::{Core, Reserved, WaitingPoll};

/// The parameters of a poll.
#[derive(Clone, Debug)]
pub struct PollRequest {
    /// The node that the consumer is connected to.
    pub gateway: u64,
    /// The queue, which need not exist.
    pub channel: Arc<str>,
    /// The maximum size of one message, in bytes.
    pub max_bytes: u64,
    /// Whether the poll ends with its first messages. It then gets only its share of those that arrive while it waits.
    pub is_streaming: bool,
}

/// A consumer's poll of a queue. Dropping it closes the poll and releases the messages that were reserved but not
/// taken.
pub trait LeaderPoll: Send + Sync {
    /// Reserves up to `want` messages and returns the locations of their bodies. If it returns none,
    /// [`LeaderPoll::changed`] completes when there are some.
    fn next(&mut self, want: usize) -> Vec<Reserved>;

    /// Completes when messages were reserved since they were last taken. Cancel safe.
    fn changed(&self) -> BoxFuture<'_, ()>;

    /// Returns whether more messages exist that still have to be located.
    fn has_more(&self) -> bool;

    /// Returns whether the leader delivers no messages at the moment, because it is not confirmed or too many are in flight.
    fn is_withheld(&self) -> bool;

    /// Stops reserving, and completes when all earlier reservations have arrived. A consumer that reopened a poll
    /// without waiting for this could receive later messages first. Cancel safe.
    fn close(&mut self) -> BoxFuture<'_, ()>;
}

/// A poll of one queue at this node's dispatcher. The queue need not exist.
pub struct Poll {
    core: Arc<Mutex<Core>>,
    request: PollRequest,
    /// Its id in the dispatcher, assigned when it first has to wait.
    id: Option<u64>,
    notify: Arc<Notify>,
}

impl Poll {
    pub(super) fn new(core: Arc<Mutex<Core>>, request: PollRequest) -> Self {
        Self { core, request, id: None, notify: Arc::new(Notify::new()) }
    }
}

impl LeaderPoll for Poll {
    /// If there are no messages, the poll joins the channel's wait queue.
    fn next(&mut self, want: usize) -> Vec<Reserved> {
        let mut core = self.core.lock();
        let core = &mut *core;
        if let Some(poll) = self.id.and_then(|id| core.dispatch.polls.get_mut(&id)) {
            let reserved = std::mem::take(&mut poll.reserved);
            poll.want = want.saturating_sub(reserved.len());
            if !reserved.is_empty() || poll.queued {
                return reserved;
            }
        }

        let channel = core.state.channel(Kind::Queue, &self.request.channel);
        let mut reserved = Vec::new();
        if let Some(channel) = channel {
            let dispatch = core.dispatch.channels.entry(channel.id()).or_default();
            // Earlier polls come first, unless they may be waiting only because the ready messages are too large.
            let is_next = dispatch.queue.is_empty() || !dispatch.oversized.is_empty();
            if is_next && !core.dispatch.controls.pauses.contains(channel.id()) {
                let allowed = core.dispatch.in_flight.allowance(want);
                let PollRequest { gateway, max_bytes, .. } = self.request;
                let demand = Demand { gateway, want: allowed, max_bytes };
                let conditions = core.dispatch.controls.of(channel, || core.dispatch.wakeups.now(core.state.time()));
                let evicted = dispatch.reserve(channel, demand, &conditions, &mut reserved);
                core.dispatch.evicted.request(channel.id(), evicted);
                core.dispatch.wakeups.schedule(channel.id(), dispatch);
                core.dispatch.in_flight.acquire_allowed(reserved.len());
            }

            if !reserved.is_empty() {
                return reserved;
            }
            if core.dispatch.in_flight.is_full() {
                core.dispatch.in_flight.mark_blocked(channel.id());
            }
        }

        let next_poll = &mut core.dispatch.next_poll;
        let id = *self.id.get_or_insert_with(|| {
            *next_poll += 1;
            *next_poll
        });
        let waiting = core.dispatch.polls.entry(id).or_insert_with(|| WaitingPoll {
            gateway: self.request.gateway,
            channel: Arc::clone(&self.request.channel),
            want,
            max_bytes: self.request.max_bytes,
            is_streaming: self.request.is_streaming,
            queued: false,
            reserved: Vec::new(),
            notify: Arc::clone(&self.notify),
        });

        debug_assert!(!waiting.queued, "poll {id} would be in the wait queue twice");
        debug_assert!(waiting.reserved.is_empty(), "poll {id} would wait although it has messages");
        waiting.want = want;
        waiting.queued = true;
        match channel {
            Some(channel) => core.dispatch.channels.entry(channel.id()).or_default().queue.push_back(id),
            None => core.dispatch.absent_polls.entry(Arc::clone(&self.request.channel)).or_default().push_back(id),
        }
        reserved
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.notify.notified())
    }

    /// More may be available once an index block is loaded or a long scan has ended.
    fn has_more(&self) -> bool {
        self.core.lock().has_more(&self.request.channel)
    }

    fn is_withheld(&self) -> bool {
        self.core.lock().dispatch.in_flight.is_full()
    }

    fn close(&mut self) -> BoxFuture<'_, ()> {
        // Nothing is in transit within one process.
        Box::pin(std::future::ready(()))
    }
}

impl Drop for Poll {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let mut core = self.core.lock();
        let core = &mut *core;
        debug_assert!(core.dispatch.polls.contains_key(&id), "poll {id} was forgotten while it was open");
        let Some(poll) = core.dispatch.polls.remove(&id) else { return };
        if poll.queued {
            if let Some(queue) = core.dispatch.absent_polls.get_mut(&self.request.channel) {
                queue.retain(|other| *other != id);
                if queue.is_empty() {
                    core.dispatch.absent_polls.remove(&self.request.channel);
                }
            }
            if let Some(channel) = core.state.channel(Kind::Queue, &self.request.channel)
                && let Some(dispatch) = core.dispatch.channels.get_mut(&channel.id())
            {
                dispatch.queue.retain(|other| *other != id);
                core.dispatch.remove_if_idle(channel.id());
            }
        }

        // Release them one by one: if the queue was deleted and recreated, they belong to different channels.
        for message in poll.reserved {
            core.release_undelivered(self.request.gateway, message.channel, [message.sequence]);
        }
    }
}

impl Core {
    /// Assigns the ready messages of a channel to its waiting polls, and withholds those that then exceed its bounds.
    pub(super) fn serve(&mut self, id: ChannelId) {
        self.serve_polls(id);
        self.enforce_ready_bounds(id);
    }

    fn serve_polls(&mut self, id: ChannelId) {
        let Some(channel) = self.state.channel_by_id(id) else { return };
        if channel.kind() != Kind::Queue {
            self.wake_subscribers(id);
            self.dispatch.fetches.wake(id);
            return;
        }

        // Polls and peeks may have started before the queue existed.
        if let Some(polls) = self.dispatch.absent_polls.remove(channel.name()) {
            self.dispatch.channels.entry(id).or_default().queue.extend(polls);
        }
        self.dispatch.absent_watchers.notify(channel.name());

        let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { return };
        dispatch.watchers.notify();
        if dispatch.queue.is_empty() || self.dispatch.controls.pauses.contains(id) {
            return self.dispatch.remove_if_idle(id);
        }

        self.dispatch.deal(channel, self.state.time());
        self.dispatch.remove_if_idle(id);
    }

    /// Serves every channel that has consumers.
    pub(super) fn serve_all(&mut self) {
        let ids: BTreeSet<ChannelId> = self.dispatch.channels.keys().copied().collect();
        ids.into_iter().for_each(|channel| self.serve(channel));
    }

    /// Serves a queue in which messages that were skipped may be ready.
    pub(super) fn serve_from_head(&mut self, id: ChannelId) {
        self.dispatch.rewind(id);
        self.serve(id);
    }

    /// Serves the channels that the in-flight limit blocked, in round-robin order, while there is capacity.
    pub(super) fn serve_blocked_channels(&mut self) {
        // This terminates: a channel is blocked again only when no capacity is left.
        while let Some(channel) = self.dispatch.in_flight.next_blocked() {
            self.serve(channel);
        }
    }
}
