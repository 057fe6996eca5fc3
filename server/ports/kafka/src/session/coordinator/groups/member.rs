//! One member of a group.

use bytes::Bytes;
use kubemq_runtime::Instant;

use super::{Context, Ticket};
use crate::session::types::KafkaError;
use crate::session::types::coordinator::StoredMember;

/// What a member counts for in addition to its texts and bytes.
const MEMBER_OVERHEAD_BYTES: usize = 256;
/// The same for each of its protocols and topics.
const ITEM_OVERHEAD_BYTES: usize = 32;

pub(super) struct Member {
    pub(super) stored: StoredMember,
    /// When the coordinator last received a request from it, or last responded to one that waited.
    pub(super) last_seen: Instant,
    /// Its join that waits for a response.
    pub(super) join: Option<Ticket>,
    /// Its sync that waits for a response.
    pub(super) sync: Option<Ticket>,
    /// Whether it was loaded and has sent no request since. If it is static, it may have restarted during a rebalance
    /// that the previous coordinator did not store, and have another id now.
    pub(super) is_unconfirmed: bool,
}

impl Member {
    pub(super) fn new(now: Instant, stored: StoredMember) -> Self {
        Self { stored, last_seen: now, join: None, sync: None, is_unconfirmed: false }
    }

    pub(super) fn load(now: Instant, stored: StoredMember) -> Self {
        Self { is_unconfirmed: true, ..Self::new(now, stored) }
    }

    pub(super) fn is_static(&self) -> bool {
        self.stored.identity.instance_id.is_some()
    }

    /// Returns when its session ends. A member sends no heartbeats while it waits for a response.
    pub(super) fn expires_at(&self) -> Option<Instant> {
        (self.join.is_none() && self.sync.is_none()).then(|| self.last_seen + self.stored.session_timeout)
    }

    /// Returns its subscription for an assignor, if it supports that one.
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.stored.protocols.iter().find(|own| own.name == protocol).map(|own| &own.metadata)
    }

    /// Fails the requests that wait.
    pub(super) fn fail_waiting(&mut self, error: &KafkaError, context: &mut Context<'_>) {
        for ticket in [self.join.take(), self.sync.take()].into_iter().flatten() {
            self.last_seen = context.now;
            context.respond(Some(ticket), Err(error.clone()));
        }
    }
}

/// Returns the size that the limits count for a member.
pub(super) fn member_bytes(member: &StoredMember) -> usize {
    let protocols = member.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len());
    let items: usize =
        protocols.chain(member.topics.iter().map(String::len)).map(|bytes| bytes + ITEM_OVERHEAD_BYTES).sum();
    MEMBER_OVERHEAD_BYTES + member.identity.member_id.len() + member.client.id.len() + items + member.assignment.len()
}
