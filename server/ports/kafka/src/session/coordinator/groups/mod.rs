//! The coordinator of Kafka's consumer groups, for the classic protocol: a state machine without I/O or a clock.
//!
//! It runs on the Raft leader. Heartbeats and unfinished rebalances exist only here. A generation is stored before its
//! members get their assignments, so the next leader [loads](Coordinator::load) it and continues without a rebalance.

mod group;
mod join;
mod member;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::limits::{MAX_GROUP_STATE_BYTES, MAX_GROUPS};
use kubemq_runtime::Instant;

use self::group::Group;
pub(crate) use self::join::Applicant;
use crate::session::types::coordinator::{GroupHeader, GroupResponse, StoredMember};
use crate::session::types::{ErrorCode, GroupDescription, KafkaResult, MemberIdentity, Membership, SyncRequest};

/// The shortest session timeout that a member may ask for.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest one.
pub const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The max size of a member's subscriptions and assignment.
pub const MAX_MEMBER_BYTES: usize = 1 << 20;
/// The same for all members of a group, which are stored in one log entry.
pub const MAX_GROUP_BYTES: usize = 64 << 20;
/// How long the first rebalance of an empty group waits for another member.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(500);

/// Identifies a join or a sync that waits for its response.
pub(crate) type Ticket = u64;

/// A group as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredGroup {
    pub header: GroupHeader,
    pub members: Vec<StoredMember>,
}

/// Something that the coordinator's caller must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Respond(Ticket, KafkaResult<GroupResponse>),
    /// Stores a group, and then calls [`Coordinator::stored`] with the number of this write.
    Store {
        name: String,
        write: u64,
        group: StoredGroup,
    },
}

/// What a group needs of the coordinator during one change.
struct Context<'a> {
    now: Instant,
    name: &'a str,
    effects: &'a mut Vec<Effect>,
    last_write: &'a mut u64,
    /// By how much the group may still grow.
    free_bytes: usize,
}

impl Context<'_> {
    fn respond(&mut self, ticket: Option<Ticket>, response: KafkaResult<GroupResponse>) {
        self.effects.extend(ticket.map(|ticket| Effect::Respond(ticket, response)));
    }
}

/// A group, and what the coordinator has recorded about it in its totals.
#[derive(Default)]
struct Entry {
    group: Group,
    deadline: Option<Instant>,
    bytes: usize,
    is_active: bool,
}

/// The members and rebalances of all Kafka consumer groups.
#[derive(Default)]
pub(crate) struct Coordinator {
    groups: BTreeMap<String, Entry>,
    /// When each group must be checked for timeouts at the latest.
    deadlines: BTreeSet<(Instant, String)>,
    bytes: usize,
    /// The number of groups that have members, or expect one.
    active: usize,
    last_write: u64,
    effects: Vec<Effect>,
}

impl Coordinator {
    /// Adds a stored group, and starts the sessions of its members. With `drops_members`, it is emptied instead.
    pub(crate) fn load(&mut self, now: Instant, name: &str, stored: StoredGroup, drops_members: bool) {
        self.groups.insert(name.to_owned(), Entry { group: Group::load(now, stored), ..Entry::default() });
        self.update(now, name, |group, context| {
            if drops_members {
                group.drop_members(context);
            }
        });
    }

    /// Starts a join. Its response is an effect, now or later.
    pub(crate) fn join(&mut self, now: Instant, applicant: Applicant) {
        let ticket = applicant.ticket;
        let name = applicant.request.group.clone();

        let joined = self
            .prepare_join(&name)
            .and_then(|()| self.update_known(now, &name, |group, context| group.join(applicant, context)));
        self.effects.extend(joined.err().map(|error| Effect::Respond(ticket, Err(error))));
    }

    /// Starts a sync. Its response is an effect, now or later.
    pub(crate) fn sync(&mut self, now: Instant, ticket: Ticket, request: SyncRequest) {
        let name = request.membership.group.clone();
        let synced = self.update_known(now, &name, |group, context| group.sync(ticket, request, context));
        self.effects.extend(synced.err().map(|error| Effect::Respond(ticket, Err(error))));
    }

    pub(crate) fn heartbeat(&mut self, now: Instant, membership: &Membership) -> KafkaResult<()> {
        // This only postpones a deadline, so the group's entry in `deadlines` can stay.
        self.groups.get_mut(&membership.group).ok_or_else(group::unknown_member)?.group.heartbeat(now, membership)
    }

    pub(crate) fn leave(&mut self, now: Instant, name: &str, members: &[MemberIdentity]) -> Vec<KafkaResult<()>> {
        let left = self.update(now, name, |group, context| group.leave(members, context));
        left.unwrap_or_else(|| vec![Err(group::unknown_member()); members.len()])
    }

    /// Checks that a client may commit offsets now. A commit from outside creates the group, as it does in Kafka.
    pub(crate) fn check_commit(
        &mut self,
        now: Instant,
        membership: &Membership,
        in_transaction: bool,
    ) -> KafkaResult<()> {
        let name = &membership.group;
        match self.groups.get_mut(name) {
            Some(entry) if entry.group.is_stored() => entry.group.check_commit(now, membership, in_transaction),
            None if membership.generation >= 0 => Err(group::illegal_generation()),
            _ => {
                self.groups.entry(name.clone()).or_default();
                self.update_known(now, name, |group, context| {
                    group.check_commit(now, membership, in_transaction)?;
                    group.store_if_empty(context);
                    Ok(())
                })
            }
        }
    }

    /// Records that a client has used a group while it was allowed to read `topics`.
    pub(crate) fn add_reader(&mut self, now: Instant, name: &str, client: &str, topics: &BTreeSet<u64>) {
        self.update(now, name, |group, context| group.add_reader(client, topics, context));
    }

    pub(crate) fn describe(&self, name: &str) -> Option<GroupDescription> {
        Some(self.groups.get(name)?.group.describe(name, true))
    }

    /// Describes all groups without their members.
    pub(crate) fn list(&self) -> Vec<GroupDescription> {
        self.groups.iter().map(|(name, entry)| entry.group.describe(name, false)).collect()
    }

    /// Forgets an empty group. The caller deletes what is stored of it.
    pub(crate) fn delete(&mut self, name: &str) -> KafkaResult<()> {
        match self.groups.get(name) {
            None => return Err(ErrorCode::GroupIdNotFound.because("the group does not exist")),
            Some(entry) if entry.group.has_members() => {
                return Err(ErrorCode::NonEmptyGroup.because("the group has members; stop them first"));
            }
            Some(_) => self.remove(name),
        }
        Ok(())
    }

    /// Returns the groups that have had no member and no commit since `time`.
    pub(crate) fn unused_since(&self, time: Instant) -> Vec<String> {
        let unused = self.groups.iter().filter(|(_, entry)| entry.group.is_unused_since(time));
        unused.map(|(name, _)| name.clone()).collect()
    }

    /// Reports the result of an [`Effect::Store`].
    pub(crate) fn stored(&mut self, now: Instant, name: &str, write: u64, result: KafkaResult<()>) {
        self.update(now, name, |group, context| group.stored(write, result, context));
    }

    /// Returns when [`Coordinator::expire`] must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Handles the sessions and rebalances that have timed out.
    pub(crate) fn expire(&mut self, now: Instant) {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        for name in due.map(|(_, name)| name.clone()).collect::<Vec<_>>() {
            self.update(now, &name, Group::expire);
        }
    }

    /// Returns the effects since the last call, in order.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns whether a group exists, or can be added without exceeding `max_groups`.
    pub(crate) fn has_space_for(&self, name: &str, max_groups: usize) -> bool {
        self.groups.len() < max_groups || self.groups.contains_key(name)
    }

    /// Returns the number of groups, including the empty ones.
    pub(crate) fn count(&self) -> usize {
        self.groups.len()
    }

    /// Checks that a group may have members, and adds it unless it exists. The next [`Coordinator::update`] removes it
    /// again if it stays blank.
    fn prepare_join(&mut self, name: &str) -> KafkaResult<()> {
        let is_active = self.groups.get(name).is_some_and(|entry| entry.is_active);
        if self.active >= MAX_GROUPS && !is_active {
            let problem = format!("{MAX_GROUPS} groups have members already; stop those that are not needed");
            return Err(ErrorCode::GroupMaxSizeReached.because(problem));
        }

        self.groups.entry(name.to_owned()).or_default();
        Ok(())
    }

    fn remove(&mut self, name: &str) {
        let Some(entry) = self.groups.remove(name) else { return };

        self.active -= usize::from(entry.is_active);
        self.bytes -= entry.bytes;
        if let Some(deadline) = entry.deadline {
            self.deadlines.remove(&(deadline, name.to_owned()));
        }
    }

    fn update_known(
        &mut self,
        now: Instant,
        name: &str,
        change: impl FnOnce(&mut Group, &mut Context<'_>) -> KafkaResult<()>,
    ) -> KafkaResult<()> {
        self.update(now, name, change).unwrap_or_else(|| Err(group::unknown_member()))
    }

    /// Changes a group, and brings its deadline and its size up to date. Returns `None` if it does not exist.
    fn update<T>(
        &mut self,
        now: Instant,
        name: &str,
        change: impl FnOnce(&mut Group, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let entry = self.groups.get_mut(name)?;
        let free_bytes =
            MAX_GROUP_STATE_BYTES.saturating_sub(self.bytes).min(MAX_GROUP_BYTES.saturating_sub(entry.bytes));
        let mut context =
            Context { now, name, effects: &mut self.effects, last_write: &mut self.last_write, free_bytes };
        let result = change(&mut entry.group, &mut context);
        if entry.group.is_blank() {
            self.remove(name);
            return Some(result);
        }

        self.active -= usize::from(entry.is_active);
        entry.is_active = entry.group.is_active();
        self.active += usize::from(entry.is_active);

        self.bytes -= entry.bytes;
        entry.bytes = entry.group.bytes();
        self.bytes += entry.bytes;

        if let Some(deadline) = entry.deadline {
            self.deadlines.remove(&(deadline, name.to_owned()));
        }
        entry.deadline = entry.group.deadline();
        self.deadlines.extend(entry.deadline.map(|deadline| (deadline, name.to_owned())));
        Some(result)
    }
}
