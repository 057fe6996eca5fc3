//! The first half of a rebalance: members join, and the coordinator picks an assignor and a leader.

use bytes::Bytes;
use kubemq_broker::limits::MAX_GROUP_MEMBERS;

use super::group::{Group, fenced_instance, rebalancing};
use super::member::{Member, member_bytes};
use super::{Context, INITIAL_REBALANCE_DELAY, MAX_MEMBER_BYTES, MAX_SESSION_TIMEOUT, MIN_SESSION_TIMEOUT, Ticket};
use crate::session::types::coordinator::{Client, GroupResponse, StoredMember};
use crate::session::types::{
    ErrorCode, GroupPhase, JoinRequest, JoinResponse, Joined, JoinedMember, KafkaResult, MemberIdentity, Protocol,
};

/// A client that asks to join.
pub(crate) struct Applicant {
    pub(crate) ticket: Ticket,
    pub request: JoinRequest,
    pub client: Client,
    /// The member id that it gets if it has none.
    pub(crate) new_id: String,
}

impl Group {
    /// Accepts a join, whose response is an effect, or rejects it without a change.
    pub(super) fn join(&mut self, applicant: Applicant, context: &mut Context<'_>) -> KafkaResult<()> {
        let Applicant { ticket, request, client, new_id } = applicant;
        let is_new = request.member.member_id.is_empty();
        let is_pending = self.pending.contains_key(&request.member.member_id);
        let predecessor = match &request.member.instance_id {
            Some(instance_id) if is_new || is_pending => self.static_member(instance_id).cloned(),
            None if is_new || is_pending => None,
            _ => self.check_member(&request.member).map(|()| Some(request.member.member_id.clone()))?,
        };
        self.check_protocols(&request, predecessor.as_ref())?;
        let JoinRequest { member, session_timeout, rebalance_timeout, protocols, topics, .. } = request;
        let identity = MemberIdentity { member_id: if is_new { new_id } else { member.member_id }, ..member };
        let assignment = Bytes::new();
        let stored =
            StoredMember { identity, client, session_timeout, rebalance_timeout, protocols, topics, assignment };
        self.check_limits(&stored, predecessor.as_ref(), is_pending, context)?;
        let id = stored.identity.member_id.clone();
        if is_new && request.requires_member_id && stored.identity.instance_id.is_none() {
            // A client that retries its join then cannot leave a trail of members behind.
            self.pending.insert(id.clone(), context.now + session_timeout);
            context.respond(Some(ticket), Ok(GroupResponse::Join(JoinResponse::MemberIdRequired(id))));
            return Ok(());
        }
        self.pending.remove(&id);
        self.header.protocol_type = request.protocol_type;
        let member = Member { join: Some(ticket), ..Member::new(context.now, stored) };
        match predecessor.and_then(|id| self.members.remove(&id)) {
            None => self.add(member, context),
            Some(before) if before.stored.identity.member_id == id => self.rejoin(before, member, context),
            Some(before) => self.replace_static(before, member, context),
        }
        Ok(())
    }

    fn check_protocols(&self, request: &JoinRequest, predecessor: Option<&String>) -> KafkaResult<()> {
        let others = || self.members.iter().filter(|(id, _)| Some(*id) != predecessor).map(|(_, member)| member);
        let is_common = |protocol: &Protocol| others().all(|other| other.metadata(&protocol.name).is_some());
        let has_type = if self.has_members() {
            request.protocol_type == self.header.protocol_type
        } else {
            !request.protocol_type.is_empty()
        };
        if has_type && request.protocols.iter().any(is_common) {
            return Ok(());
        }
        Err(ErrorCode::InconsistentGroupProtocol.because("the member supports no assignor that all others support"))
    }

    fn check_limits(
        &self,
        member: &StoredMember,
        predecessor: Option<&String>,
        is_pending: bool,
        context: &Context<'_>,
    ) -> KafkaResult<()> {
        if !(MIN_SESSION_TIMEOUT..=MAX_SESSION_TIMEOUT).contains(&member.session_timeout) {
            return Err(ErrorCode::InvalidSessionTimeout.because("the session timeout must be from 6 s to 30 min"));
        }
        let predecessor = predecessor.and_then(|id| self.members.get(id));
        let is_additional = predecessor.is_none() && !is_pending;
        let bytes = member_bytes(member);
        let problem = if is_additional && self.members.len() + self.pending.len() >= MAX_GROUP_MEMBERS {
            format!("the group has {MAX_GROUP_MEMBERS} members already")
        } else if bytes > MAX_MEMBER_BYTES {
            format!("the member's subscriptions exceed {MAX_MEMBER_BYTES} bytes")
        } else if bytes > context.free_bytes + predecessor.map_or(0, |before| member_bytes(&before.stored)) {
            "the group or all groups together have reached their size limit".to_owned()
        } else {
            return Ok(());
        };
        Err(ErrorCode::GroupMaxSizeReached.because(problem))
    }

    fn insert(&mut self, member: Member) {
        self.members.insert(member.stored.identity.member_id.clone(), member);
    }

    fn add(&mut self, member: Member, context: &mut Context<'_>) {
        if self.phase == GroupPhase::Empty || self.delayed_until.is_some() {
            self.delayed_until = Some(context.now + INITIAL_REBALANCE_DELAY);
        }
        self.insert(member);
        self.continue_rebalance(true, context);
    }

    /// Handles a join under a known member id.
    fn rejoin(&mut self, mut before: Member, mut member: Member, context: &mut Context<'_>) {
        before.fail_waiting(&rebalancing(), context);
        let id = member.stored.identity.member_id.clone();
        // The leader rejoins when it wants to assign again, for example because a topic has more partitions.
        let has_changed = member.stored.protocols != before.stored.protocols
            || (self.phase == GroupPhase::Stable && id == self.header.leader);
        member.stored.identity = before.stored.identity;
        member.stored.assignment = before.stored.assignment;
        self.insert(member);
        if has_changed || self.phase == GroupPhase::PreparingRebalance {
            self.continue_rebalance(true, context);
        } else {
            // The member has missed the response to its last join.
            self.complete_join(&id, context);
        }
    }

    /// Lets a static member that has restarted take the position of its earlier incarnation.
    fn replace_static(&mut self, mut before: Member, mut member: Member, context: &mut Context<'_>) {
        before.fail_waiting(&fenced_instance(), context);
        if self.header.leader == before.stored.identity.member_id {
            self.header.leader.clone_from(&member.stored.identity.member_id);
        }
        let has_same_topics = member.stored.topics == before.stored.topics;
        member.stored.assignment = before.stored.assignment;
        self.insert(member);
        if self.phase == GroupPhase::Stable && has_same_topics && self.vote() == self.header.protocol {
            // The next coordinator must know the new id, or it would fence the member.
            self.awaited_write = Some(self.store(context));
        } else {
            self.continue_rebalance(true, context);
        }
    }

    /// Starts the next generation if all members have joined, or if the rebalance has timed out.
    pub(super) fn try_to_complete_joins(&mut self, context: &mut Context<'_>) {
        let is_overdue = self.rebalance_deadline.is_some_and(|deadline| deadline <= context.now);
        let is_waiting = self.delayed_until.is_some()
            || !self.pending.is_empty()
            || self.members.values().any(|member| member.join.is_none());
        if is_waiting && !is_overdue && self.has_members() {
            return;
        }
        self.delayed_until = None;
        // A static member keeps its partitions until its session ends.
        self.remove_members(context, |member| member.join.is_none() && !member.is_static());
        let joined: Vec<String> =
            self.members.iter().filter(|(_, member)| member.join.is_some()).map(|(id, _)| id.clone()).collect();
        if joined.is_empty() && self.has_members() {
            // Only absent static members are left. The next join or the end of a session continues from here.
            self.rebalance_deadline = Some(context.now + MIN_SESSION_TIMEOUT);
            return;
        }
        self.header.generation = self.header.generation.checked_add(1).unwrap_or(1);
        self.header.protocol = self.vote();
        if !joined.contains(&self.header.leader) {
            self.header.leader = joined.first().cloned().unwrap_or_default();
        }
        if joined.is_empty() {
            self.phase = GroupPhase::Empty;
            self.rebalance_deadline = None;
            self.store(context);
            return;
        }
        self.phase = GroupPhase::CompletingRebalance;
        self.restart_rebalance_timeout(context.now);
        joined.iter().for_each(|id| self.complete_join(id, context));
    }

    /// Returns the assignor that most members prefer among those that all of them support.
    fn vote(&self) -> String {
        let Some(first) = self.members.values().next() else { return String::new() };
        let names = first.stored.protocols.iter().map(|protocol| protocol.name.as_str());
        let common = names.filter(|name| self.members.values().all(|member| member.metadata(name).is_some()));
        let mut votes: Vec<(&str, usize)> = common.map(|name| (name, 0)).collect();
        for member in self.members.values() {
            let position = |protocol: &Protocol| votes.iter().position(|(name, _)| *name == protocol.name);
            if let Some(preferred) = member.stored.protocols.iter().find_map(position) {
                votes[preferred].1 += 1;
            }
        }
        // A tie must not depend on the member ids, or the restart of a static member could change the result.
        votes
            .into_iter()
            .max_by_key(|(name, count)| (*count, *name))
            .map(|(name, _)| name.to_owned())
            .unwrap_or_default()
    }

    /// Responds to a member's join with the current generation.
    pub(super) fn complete_join(&mut self, id: &str, context: &mut Context<'_>) {
        let header = &self.header;
        let mut joined = Joined {
            generation: header.generation,
            protocol_type: header.protocol_type.clone(),
            protocol: header.protocol.clone(),
            leader: header.leader.clone(),
            member_id: id.to_owned(),
            members: Vec::new(),
            skips_assignment: id == header.leader && self.phase == GroupPhase::Stable,
        };
        if id == header.leader {
            let describe = |member: &Member| JoinedMember {
                member: member.stored.identity.clone(),
                metadata: member.metadata(&header.protocol).cloned().unwrap_or_default(),
            };
            joined.members = self.members.values().map(describe).collect();
        }
        if let Some(member) = self.members.get_mut(id) {
            member.last_seen = context.now;
            context.respond(member.join.take(), Ok(GroupResponse::Join(JoinResponse::Joined(joined))));
        }
    }
}
