//! The leader within this process: its dispatcher and its Raft node.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, Operation};
use kubemq_raft::{Node, Submit};

use super::{Ascending, Leader, LeaderPoll, PollRequest};
use crate::dispatch::{Reserved, SharedState};
use crate::replication::unavailable::Unavailable;

/// The [`Leader`] that a node uses while it leads. Calls do not leave the process.
pub(crate) struct Local {
    shared_state: SharedState,
    raft: Node,
}

impl Local {
    pub(crate) fn new(shared_state: SharedState, raft: Node) -> Self {
        Self { shared_state, raft }
    }

    /// Returns whether this node is the confirmed leader and has started delivering.
    pub(crate) fn is_delivering(&self) -> bool {
        self.raft.is_confirmed_leader() && self.shared_state.queues().is_delivering()
    }

    /// Returns whether this node is delivering and `node` has not responded to it for `time`.
    pub(crate) fn leads_without(&self, node: u64, time: Duration) -> bool {
        self.is_delivering() && !self.raft.responded_within(node, time)
    }
}

impl Leader for Local {
    fn batcher(&self) -> &dyn Submit {
        self.raft.batcher()
    }

    fn may_deliver(&self) -> bool {
        self.raft.is_confirmed_leader()
    }

    fn open_poll(&self, request: PollRequest) -> Box<dyn LeaderPoll> {
        Box::new(self.shared_state.queues().poll(request))
    }

    fn release(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        self.shared_state.queues().release(gateway, channel, sequences);
    }

    fn release_undelivered(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        self.shared_state.queues().release_undelivered(gateway, channel, sequences);
    }

    fn skip_oversized(&self, channel: ChannelId, sequence: u64, bytes: u64) {
        self.shared_state.queues().skip_oversized(channel, sequence, bytes);
    }

    fn skip_expired(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        self.shared_state.queues().skip_expired(gateway, channel, sequences);
    }

    fn mark_settling(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        self.shared_state.queues().mark_settling(gateway, channel, sequences);
    }

    fn claim(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>) {
        self.shared_state.queues().claim(gateway, channel, sequences);
    }

    fn mark_corrupt(&self, message: &Reserved, is_held: bool) -> bool {
        self.shared_state.queues().mark_corrupt(message, is_held)
    }

    fn peek(&self, channel: &str, from: u64, max: usize) -> BoxFuture<'static, Vec<Reserved>> {
        Box::pin(self.shared_state.queues().peek(channel, from, max, self.raft.time().now()))
    }

    fn arrival(&self, channel: &str) -> BoxFuture<'static, ()> {
        let arrival = self.shared_state.queues().watch(channel);
        Box::pin(async move { arrival.notified().await })
    }

    fn purge(&self, channel: &str) -> BoxFuture<'static, Result<Option<Operation>, Unavailable>> {
        Box::pin(std::future::ready(Ok(self.shared_state.queues().purge_operation(channel))))
    }
}
