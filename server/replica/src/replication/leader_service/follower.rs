//! The leader's side of one follower's link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::ChannelId;
use kubemq_raft::{Batch, Origin};
use kubemq_runtime::OnFailure;

use super::LeaderService;
use super::polls::{Credit, ServedPoll};
use crate::dispatch::PollRequest;
use crate::links::Outgoing;
use crate::links::message::{Claims, GroupClaim, Messages, Notification, Operations, Oversized, ServerMessage};
use crate::replication::leader::Leader as _;

/// A node whose link to this node is open.
pub struct ServedFollower {
    service: LeaderService,
    node: u64,
    sender: Outgoing<ServerMessage>,
    /// The open polls, with their credit.
    polls: BTreeMap<u64, Arc<Credit>>,
}

impl ServedFollower {
    pub(super) fn new(service: LeaderService, node: u64, sender: Outgoing<ServerMessage>) -> Self {
        Self { service, node, sender, polls: BTreeMap::new() }
    }

    /// Handles a notification that is meant for the leader, and ignores any other.
    ///
    /// If the notification opens a poll, the result serves it. The caller drives that until the link ends. The poll
    /// is ignored unless the link `has_capacity` for it.
    pub fn notify(
        &mut self,
        notification: Notification,
        payloads: Vec<Bytes>,
        has_capacity: bool,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let node = self.node;
        let local = &self.service.0.local;

        match notification {
            Notification::Batch(batch) => self.submit(&batch, payloads),
            Notification::Claims(claims) => self.accept_claims(claims),
            Notification::OpenPoll(poll) if has_capacity => {
                let request = PollRequest {
                    gateway: node,
                    channel: poll.queue.into(),
                    max_bytes: poll.max_bytes,
                    is_streaming: poll.is_streaming,
                };
                return Some(self.open_poll(poll.poll_id, request).serve());
            }
            Notification::PollCredit(want) => {
                if let Some(credit) = self.polls.get(&want.poll_id) {
                    credit.set(usize::try_from(want.messages).unwrap_or(usize::MAX));
                }
            }
            Notification::ClosePoll(poll) => {
                if let Some(credit) = self.polls.remove(&poll) {
                    credit.close();
                }
            }
            Notification::Release(Messages { channel, sequences, is_undelivered: true }) => {
                local.release_undelivered(node, ChannelId(channel), &mut sequences.into_iter());
            }
            Notification::Release(Messages { channel, sequences, is_undelivered: false }) => {
                local.release(node, ChannelId(channel), &mut sequences.into_iter());
            }
            Notification::SkipOversized(Oversized { channel, sequence, bytes }) => {
                local.skip_oversized(ChannelId(channel), sequence, bytes);
            }
            Notification::Settling(Messages { channel, sequences, is_undelivered: true }) => {
                local.skip_expired(node, ChannelId(channel), &mut sequences.into_iter());
            }
            Notification::Settling(messages) => {
                local.mark_settling(node, messages.channel(), &mut messages.sequences.into_iter());
            }
            Notification::Claim(messages) => local.claim(node, messages.channel(), &mut messages.sequences.into_iter()),
            Notification::Corrupt(found) => {
                local.mark_corrupt(&found.into(), true);
            }
            Notification::Unread(events) => {
                if let Some(unread) = events.into_unread() {
                    self.service.0.proposer.redeliver(&unread);
                }
            }
            _ => {}
        }
        None
    }

    /// Cleans up after the link has ended, and its polls were dropped. The messages that the follower's clients hold
    /// stay in flight for a moment, in case it reconnects.
    pub fn end(self) {
        debug_assert!(
            self.polls.values().all(|credit| Arc::strong_count(credit) == 1),
            "no poll outlives its link, or it would reserve messages that nothing releases"
        );

        let parts = &self.service.0;
        parts.links.on_incoming_link_ended(self.node);
        if parts.followers.disconnected(self.node) {
            let release = self.service.clone().release_unless_reconnected(self.node);
            drop(parts.runtime.tasks.spawn("release-held", OnFailure::Log, release));
        }
    }

    /// Proposes a batch of the follower's outbox, and reports if it is rejected.
    fn submit(&self, header: &Operations, operations: Vec<Bytes>) {
        let number = header.number;
        let sender = self.sender.clone();
        let on_error = Box::new(move |_| sender.send(ServerMessage::Rejected(number)));
        let deadline = self.service.0.runtime.clock.now() + Duration::from_millis(header.timeout_ms.into());
        let origin = Origin { node: self.node, epoch: header.epoch };
        let batch = Batch { origin, number, operations: operations.into() };

        if self.service.0.local.batcher().submit(batch, deadline, on_error).is_err() {
            self.sender.send(ServerMessage::Rejected(number));
        }
    }

    fn accept_claims(&self, claims: Claims) {
        let held = claims.held.into_iter().map(|held| (held.channel(), held.sequences)).collect();
        let received = claims.received.into_iter().filter_map(GroupClaim::into_received).collect();
        let settling = self.service.0.shared_state.failover().accept_claims(self.node, held, received);

        self.service.release_after_commit(self.node, settling);
        self.service.0.followers.claimed(self.node, claims.term);
    }

    fn open_poll(&mut self, number: u64, request: PollRequest) -> ServedPoll {
        let credit = Arc::new(Credit::default());
        self.polls.insert(number, Arc::clone(&credit));

        ServedPoll { service: self.service.clone(), sender: self.sender.clone(), number, request, credit }
    }
}
