//! One group: its members, their sessions, and the start of a rebalance. See `join` and `sync` for the two halves of a
//! rebalance.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kubemq_runtime::Instant;

use super::member::{Member, member_bytes};
use super::{Context, Effect, StoredGroup};
use crate::session::types::coordinator::GroupHeader;
use crate::session::types::{
    ErrorCode, GroupDescription, GroupPhase, KafkaError, KafkaResult, MemberDescription, MemberIdentity, Membership,
};

/// What an id that was handed to a new member counts for in addition to its length.
const PENDING_OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Group {
    pub(super) phase: GroupPhase,
    pub(super) header: GroupHeader,
    /// By member id.
    pub(super) members: BTreeMap<String, Member>,
    /// The ids of new members that have yet to join with them, each with its expiration.
    pub(super) pending: BTreeMap<String, Instant>,
    /// When the current half of a rebalance stops waiting for members.
    pub(super) rebalance_deadline: Option<Instant>,
    /// Until when the first rebalance waits for more members.
    pub(super) delayed_until: Option<Instant>,
    /// The write that must succeed before the requests that wait get their responses.
    pub(super) awaited_write: Option<u64>,
    /// Whether it was loaded, or a write of it was started.
    is_stored: bool,
    /// When it last had a member or a commit.
    last_used: Instant,
}

pub(super) fn unknown_member() -> KafkaError {
    ErrorCode::UnknownMemberId.because("the group has no such member")
}

pub(super) fn illegal_generation() -> KafkaError {
    ErrorCode::IllegalGeneration.because("the group is in another generation")
}

pub(super) fn rebalancing() -> KafkaError {
    ErrorCode::RebalanceInProgress.because("the group is rebalancing")
}

pub(super) fn fenced_instance() -> KafkaError {
    ErrorCode::FencedInstanceId.because("another member has joined with the same group.instance.id")
}

impl Group {
    pub(super) fn load(now: Instant, StoredGroup { header, members }: StoredGroup) -> Self {
        let phase = if members.is_empty() { GroupPhase::Empty } else { GroupPhase::Stable };
        let members = members.into_iter().map(|member| (member.identity.member_id.clone(), Member::load(now, member)));
        Self { phase, header, members: members.collect(), is_stored: true, last_used: now, ..Self::default() }
    }

    pub(super) fn is_stored(&self) -> bool {
        self.is_stored
    }

    pub(super) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Returns whether the group has members, or has issued an id to one.
    pub(super) fn is_active(&self) -> bool {
        self.has_members() || !self.pending.is_empty()
    }

    /// Returns whether nothing would be lost by forgetting the group.
    pub(super) fn is_blank(&self) -> bool {
        !self.is_stored && !self.is_active()
    }

    pub(super) fn is_unused_since(&self, time: Instant) -> bool {
        !self.is_active() && self.last_used <= time
    }

    pub(super) fn bytes(&self) -> usize {
        let pending = self.pending.keys().map(|id| id.len() + PENDING_OVERHEAD_BYTES);
        let members = self.members.values().map(|member| member_bytes(&member.stored));
        members.chain(pending).sum::<usize>() + self.header.readers.bytes()
    }

    /// Returns when the first timeout ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let sessions = self.members.values().filter_map(Member::expires_at);
        sessions.chain(self.pending.values().copied()).chain(self.rebalance_deadline).chain(self.delayed_until).min()
    }

    /// Returns the id of the static member with this instance id.
    pub(super) fn static_member(&self, instance_id: &str) -> Option<&String> {
        let mut members = self.members.iter();
        members.find(|(_, member)| member.stored.identity.instance_id.as_deref() == Some(instance_id)).map(|(id, _)| id)
    }

    /// Checks that a member belongs to the group and has not been replaced.
    pub(super) fn check_member(&self, identity: &MemberIdentity) -> KafkaResult<()> {
        let member = self.members.get(&identity.member_id);
        let is_confirmed = |id: &String| self.members.get(id).is_some_and(|other| !other.is_unconfirmed);
        match &identity.instance_id {
            None => member.map(drop).ok_or_else(unknown_member),
            Some(_) if member.is_some_and(|member| member.stored.identity == *identity) => Ok(()),
            Some(instance_id) if self.static_member(instance_id).is_some_and(is_confirmed) => Err(fenced_instance()),
            // A client gives up when it is fenced, whereas after this error it joins again without an id.
            Some(_) => Err(unknown_member()),
        }
    }

    /// Checks that a member belongs to the current generation, and extends its session.
    pub(super) fn touch(&mut self, now: Instant, membership: &Membership) -> KafkaResult<()> {
        self.check_member(&membership.member)?;
        if membership.generation != self.header.generation {
            return Err(illegal_generation());
        }
        if let Some(member) = self.members.get_mut(&membership.member.member_id) {
            member.last_seen = now;
            member.is_unconfirmed = false;
        }
        Ok(())
    }

    pub(super) fn heartbeat(&mut self, now: Instant, membership: &Membership) -> KafkaResult<()> {
        self.touch(now, membership)?;
        if self.phase == GroupPhase::PreparingRebalance { Err(rebalancing()) } else { Ok(()) }
    }

    pub(super) fn check_commit(
        &mut self,
        now: Instant,
        membership: &Membership,
        in_transaction: bool,
    ) -> KafkaResult<()> {
        // Older producers name no member, and rely on their epoch alone.
        let needs_member = if in_transaction { !membership.member.member_id.is_empty() } else { self.has_members() };
        if membership.generation >= 0 || needs_member {
            self.touch(now, membership)?;
        }

        // While a rebalance is being prepared, members commit the partitions that they give up. The next owner of a
        // partition waits for a pending offset, so a transaction may send one at any time.
        if self.phase == GroupPhase::CompletingRebalance && !in_transaction {
            return Err(rebalancing());
        }
        self.last_used = now;
        Ok(())
    }

    pub(super) fn leave(&mut self, members: &[MemberIdentity], context: &mut Context<'_>) -> Vec<KafkaResult<()>> {
        let before = self.members.len();
        let results = members.iter().map(|identity| self.remove_leaving(identity, context)).collect();
        self.continue_rebalance(self.members.len() < before, context);
        results
    }

    fn remove_leaving(&mut self, identity: &MemberIdentity, context: &mut Context<'_>) -> KafkaResult<()> {
        if self.pending.remove(&identity.member_id).is_some() {
            return Ok(());
        }
        let id = match &identity.instance_id {
            // An operator removes a static member by its instance id alone.
            Some(instance_id) if identity.member_id.is_empty() => {
                self.static_member(instance_id).ok_or_else(unknown_member)?.clone()
            }
            _ => self.check_member(identity).map(|()| identity.member_id.clone())?,
        };
        self.remove_members(context, |member| member.stored.identity.member_id == id);
        Ok(())
    }

    /// Removes the members that match. Returns whether there were any.
    pub(super) fn remove_members(&mut self, context: &mut Context<'_>, matches: impl Fn(&Member) -> bool) -> bool {
        let before = self.members.len();
        self.members.retain(|_, member| {
            let is_removed = matches(member);
            if is_removed {
                member.fail_waiting(&unknown_member(), context);
            }
            !is_removed
        });
        self.members.len() < before
    }

    pub(super) fn drop_members(&mut self, context: &mut Context<'_>) {
        let has_changed = self.remove_members(context, |_| true);
        self.continue_rebalance(has_changed, context);
    }

    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let group = context.name;
        self.pending.retain(|_, expires_at| *expires_at > now);
        self.delayed_until = self.delayed_until.filter(|until| *until > now);
        let is_sync_overdue = self.phase == GroupPhase::CompletingRebalance
            && self.rebalance_deadline.is_some_and(|deadline| deadline <= now);
        let has_changed = self.remove_members(context, |member| {
            let has_timed_out = member.expires_at().is_some_and(|expires_at| expires_at <= now)
                || (is_sync_overdue && member.sync.is_none());
            if has_timed_out {
                let member = &member.stored.identity.member_id;
                tracing::info!(group, member, "removed a member of a Kafka group because it timed out");
            }
            has_timed_out
        });
        self.continue_rebalance(has_changed || is_sync_overdue, context);
    }

    /// Starts a rebalance if the membership `has_changed`, and completes the joins if all members have sent theirs.
    pub(super) fn continue_rebalance(&mut self, has_changed: bool, context: &mut Context<'_>) {
        if has_changed && self.phase != GroupPhase::PreparingRebalance {
            for member in self.members.values_mut().filter(|member| member.sync.is_some()) {
                member.last_seen = context.now;
                context.respond(member.sync.take(), Err(rebalancing()));
            }
            self.phase = GroupPhase::PreparingRebalance;
            self.awaited_write = None;
            self.restart_rebalance_timeout(context.now);
        }
        if self.phase == GroupPhase::PreparingRebalance {
            self.try_to_complete_joins(context);
        }
    }

    pub(super) fn restart_rebalance_timeout(&mut self, now: Instant) {
        let timeout = self.members.values().map(|member| member.stored.rebalance_timeout).max();
        self.rebalance_deadline = Some(now + timeout.unwrap_or_default());
    }

    pub(super) fn add_reader(&mut self, client: &str, topics: &BTreeSet<u64>, context: &mut Context<'_>) {
        let has_changed = self.header.readers.add(client, topics, context.free_bytes);

        // An unfinished rebalance must not be stored. The next generation takes the change along.
        if has_changed && matches!(self.phase, GroupPhase::Empty | GroupPhase::Stable) {
            self.store(context);
        }
    }

    pub(super) fn store_if_empty(&mut self, context: &mut Context<'_>) {
        if self.members.is_empty() {
            self.store(context);
        }
    }

    /// Starts a write of the current generation, and returns its number.
    pub(super) fn store(&mut self, context: &mut Context<'_>) -> u64 {
        self.is_stored = true;
        self.last_used = context.now;
        *context.last_write += 1;
        let write = *context.last_write;
        let members = self.members.values().map(|member| member.stored.clone()).collect();
        let group = StoredGroup { header: self.header.clone(), members };
        context.effects.push(Effect::Store { name: context.name.to_owned(), write, group });
        write
    }

    pub(super) fn describe(&self, name: &str, with_members: bool) -> GroupDescription {
        let is_stable = self.phase == GroupPhase::Stable;
        let describe = |member: &Member| MemberDescription {
            member: member.stored.identity.clone(),
            client_id: member.stored.client.id.clone(),
            client_host: member.stored.client.host.clone(),
            metadata: member.metadata(&self.header.protocol).filter(|_| is_stable).cloned().unwrap_or_default(),
            assignment: if is_stable { member.stored.assignment.clone() } else { Bytes::new() },
        };
        let topics: BTreeSet<&String> = self.members.values().flat_map(|member| &member.stored.topics).collect();
        GroupDescription {
            name: name.to_owned(),
            phase: self.phase,
            generation: self.header.generation,
            protocol_type: self.header.protocol_type.clone(),
            protocol: if is_stable { self.header.protocol.clone() } else { String::new() },
            topics: topics.into_iter().cloned().collect(),
            members: self.members.values().filter(|_| with_members).map(describe).collect(),
        }
    }
}
