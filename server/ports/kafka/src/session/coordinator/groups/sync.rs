//! The second half of a rebalance: the group's leader sends the assignments, and once they are stored each member gets
//! its own.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::group::{Group, rebalancing};
use super::member::member_bytes;
use super::{Context, MAX_MEMBER_BYTES, Ticket};
use crate::session::types::coordinator::GroupResponse;
use crate::session::types::{Assignment, ErrorCode, GroupPhase, KafkaError, KafkaResult, SyncRequest, Synced};

impl Group {
    /// Accepts a sync, whose response is an effect, or rejects it.
    pub(super) fn sync(&mut self, ticket: Ticket, request: SyncRequest, context: &mut Context<'_>) -> KafkaResult<()> {
        self.touch(context.now, &request.membership)?;
        if request.protocol_type.is_some_and(|expected| expected != self.header.protocol_type)
            || request.protocol.is_some_and(|expected| expected != self.header.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol.because("the group uses another protocol"));
        }
        if self.phase == GroupPhase::PreparingRebalance {
            return Err(rebalancing());
        }
        let id = request.membership.member.member_id;
        if let Some(member) = self.members.get_mut(&id) {
            context.respond(member.sync.replace(ticket), Err(rebalancing()));
        }
        if self.phase == GroupPhase::Stable {
            self.complete_sync(&id, context);
        } else if id == self.header.leader && self.awaited_write.is_none() {
            self.assign(request.assignments, context);
        }
        Ok(())
    }

    fn assign(&mut self, assignments: Vec<Assignment>, context: &mut Context<'_>) {
        let assignments: BTreeMap<String, Bytes> =
            assignments.into_iter().map(|Assignment { member_id, assignment }| (member_id, assignment)).collect();
        let max_bytes = self.bytes() + context.free_bytes;
        for (id, member) in &mut self.members {
            member.stored.assignment = assignments.get(id).cloned().unwrap_or_default();
        }
        if self.bytes() > max_bytes
            || self.members.values().any(|member| member_bytes(&member.stored) > MAX_MEMBER_BYTES)
        {
            self.members.values_mut().for_each(|member| member.stored.assignment = Bytes::new());
            let error = ErrorCode::GroupMaxSizeReached.because("the assignments exceed a size limit of groups");
            return self.fail_rebalance(&error, context);
        }
        // The members that have yet to send their sync are bound by their sessions.
        self.rebalance_deadline = None;
        self.awaited_write = Some(self.store(context));
    }

    /// Responds to the requests that waited for a write.
    pub(super) fn stored(&mut self, write: u64, result: KafkaResult<()>, context: &mut Context<'_>) {
        if self.awaited_write.take_if(|awaited| *awaited == write).is_none() {
            return;
        }
        if let Err(error) = result {
            return self.fail_rebalance(&error, context);
        }
        self.phase = GroupPhase::Stable;
        let waiting = self.members.iter().filter(|(_, member)| member.expires_at().is_none());
        for id in waiting.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.complete_join(&id, context);
            self.complete_sync(&id, context);
        }
    }

    fn fail_rebalance(&mut self, error: &KafkaError, context: &mut Context<'_>) {
        self.members.values_mut().for_each(|member| member.fail_waiting(error, context));
        self.continue_rebalance(true, context);
    }

    fn complete_sync(&mut self, id: &str, context: &mut Context<'_>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let synced = Synced {
            protocol_type: self.header.protocol_type.clone(),
            protocol: self.header.protocol.clone(),
            assignment: member.stored.assignment.clone(),
        };
        member.last_seen = context.now;
        context.respond(member.sync.take(), Ok(GroupResponse::Sync(synced)));
    }
}
