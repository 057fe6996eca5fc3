//! The subscriptions to stored events on this node, and the events assigned to each.
//!
//! A *subscriber* is a single client or a whole group, and has one offset in one channel. Its members are assigned
//! ranges of events, each event to one member, and report how far their connections have consumed them. Events that a
//! leaving member did not deliver go to the others, before newer events. A member whose connection stalls releases its
//! buffered events. They can be read again, so they should neither use memory nor be withheld from other members.
//! A member that stops confirming events gets no more, and its unconfirmed events go to the others.
//!
//! A client without a group may subscribe to a channel several times at once. Each of these subscriptions gets every
//! event, and the client's offset is that of the slowest one.
//!
//! Offsets are durable as cursors in the replicated state, and follow the events that reached the client (see
//! [`connection`](crate::connection)). This module tracks only the events after those cursors.

pub(crate) mod member;
mod position;
mod resets;
mod silence;
mod spans;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Kind, MessageRange, Operation, PackedRange, SubscriberKey};
use kubemq_runtime::sync::Notify;

use self::member::Consumed;
pub use self::member::{FetchLimit, Leave, Member, StoredEvent};
use self::position::Position;
pub use self::resets::{OpenedCursor, UnreadEvents};
pub use self::silence::MAX_SILENT_CHECKS;
pub use self::spans::Span;
use self::spans::Spans;
use super::Core;
use crate::connection::Connection;
use crate::fence::Fence;

/// Events that the members of a group have received, but that its committed offset does not cover yet.
#[derive(Clone, Debug)]
pub struct ReceivedEvents {
    pub channel: ChannelId,
    pub group: SubscriberKey,
    pub events: Vec<Span>,
    /// The generation of the cursor under which they were received.
    pub generation: u64,
}

/// The maximum number of events assigned to a member at once in a group with several members, so that the others get
/// some.
pub const MAX_EVENTS_PER_TURN: u64 = 64;

/// Identifies a subscription by its channel, which need not exist, and its subscriber.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionKey {
    /// The channel's name. If the channel is deleted and recreated, the subscription continues from its start.
    pub channel: Arc<str>,
    /// The subscriber whose cursor it follows.
    pub subscriber: SubscriberKey,
    /// Distinguishes concurrent subscriptions of one client without a group. 0 for the first one and for groups.
    pub instance: u32,
}

impl SubscriptionKey {
    /// Returns the key of a subscriber's subscription to a channel.
    pub fn new(channel: &str, subscriber: SubscriberKey) -> Self {
        Self { channel: channel.into(), subscriber, instance: 0 }
    }

    /// Logs a warning if the channel no longer has the event `next`, which the subscriber needs. Returns whether it did.
    pub fn warn_if_removed(&self, channel: &Channel, next: u64) -> bool {
        let first = channel.first_untrimmed(next);
        if next < first {
            tracing::warn!(
                channel = &*self.channel,
                subscriber = self.subscriber.name(),
                from = next,
                count = first - next,
                "stored events were removed before the subscriber read them; raise the retention, or read faster"
            );
        }
        next < first
    }

    fn channel_key(&self) -> (SubscriberKey, u32) {
        (self.subscriber.clone(), self.instance)
    }

    /// Returns the key range of all subscriptions of this subscriber.
    fn instances(&self) -> RangeInclusive<(SubscriberKey, u32)> {
        (self.subscriber.clone(), 0)..=(self.subscriber.clone(), u32::MAX)
    }
}

/// All subscriptions to stored events.
#[derive(Default)]
pub(super) struct SubscriptionTable {
    channels: BTreeMap<Arc<str>, BTreeMap<(SubscriberKey, u32), ActiveSubscription>>,
    /// The claimed events of groups that this leader is not serving at the moment, which go into the position of the
    /// next member that joins. Each entry starts with the generation of the group's cursor.
    received: BTreeMap<(ChannelId, SubscriberKey), (u64, Spans)>,
    /// Set when this node is about to lead and another leader may have moved the offsets of groups.
    is_new: bool,
    next_member: u64,
    /// Notified when a subscription arrives while there is none.
    pub(super) first_subscription: Arc<Notify>,
}

/// A subscription that has members.
#[derive(Default)]
struct ActiveSubscription {
    /// Unknown until the first member has joined.
    position: Option<Position>,
    /// The generation of the cursor that the position started from.
    generation: u64,
    /// Guards the offset of a binding. A group has none, because its offset also belongs to the other members.
    fence: Option<Fence>,
    /// How many members are announced, and have neither joined nor withdrawn yet.
    joining: usize,
    members: BTreeMap<u64, Arc<Member>>,
    /// Members that wait for events, longest wait first.
    waiting: VecDeque<(u64, Waker)>,
    /// Silent members that were refused events. They ask again after each check.
    refused: BTreeMap<u64, Waker>,
    /// Notified when a member leaves.
    left: Arc<Notify>,
}

/// Events that were assigned to a member, and that it has yet to read.
pub struct Assignment {
    /// The generation of the member's window.
    pub generation: u64,
    /// The channel of the events.
    pub channel: ChannelId,
    /// An assignment has either packed events or others.
    pub packed: Option<PackedRange>,
    /// Where the events that are not packed are in the log.
    pub ranges: Vec<MessageRange>,
}

impl Assignment {
    /// Makes the next read of packed events take as many as `limit` allows.
    pub fn limited_to(mut self, limit: FetchLimit) -> Self {
        if let Some(packed) = &mut self.packed {
            packed.count = limit.events;
            packed.bytes = limit.bytes;
        }
        self
    }
}

/// The result of removing a member.
pub struct Left {
    /// Where its subscription stands.
    pub cursor: OpenedCursor,
    /// The offset to commit, if it has changed. Only the leader knows the offset of a group.
    pub commit: Option<OffsetCommit>,
}

/// An offset to commit.
#[derive(Clone, Debug)]
pub struct OffsetCommit {
    pub key: SubscriptionKey,
    operation: Operation,
    fence: Option<Fence>,
}

impl OffsetCommit {
    /// Returns the encoded operation.
    pub fn encode(&self) -> Bytes {
        match &self.fence {
            Some(fence) => fence.guard(self.operation.clone()).to_bytes(),
            None => self.operation.to_bytes(),
        }
    }
}

impl SubscriptionTable {
    fn get_mut(&mut self, key: &SubscriptionKey) -> Option<&mut ActiveSubscription> {
        self.channels.get_mut(&key.channel)?.get_mut(&key.channel_key())
    }

    /// Returns the subscriptions of a subscriber. Only a client without a group can have more than one.
    fn instances(&self, key: &SubscriptionKey) -> impl Iterator<Item = (&(SubscriberKey, u32), &ActiveSubscription)> {
        self.channels.get(&key.channel).into_iter().flat_map(|subscriptions| subscriptions.range(key.instances()))
    }

    /// Announces a member. The subscription's position is kept until the member joins or withdraws.
    ///
    /// # Errors
    ///
    /// If the same client already subscribes without a group, returns the signal for the end of that subscription.
    pub(super) fn announce(&mut self, key: &SubscriptionKey) -> Result<(), Arc<Notify>> {
        if self.channels.is_empty() {
            self.first_subscription.notify_one();
        }
        if !key.subscriber.is_group()
            && let Some((_, active)) = self.instances(key).next()
        {
            return Err(Arc::clone(&active.left));
        }

        let active = self.channels.entry(Arc::clone(&key.channel)).or_default().entry(key.channel_key()).or_default();
        active.joining += 1;
        Ok(())
    }

    /// Announces a further subscription of a client without a group, and makes `key` unique.
    pub(super) fn announce_another(&mut self, key: &mut SubscriptionKey) {
        key.instance = self.instances(key).last().map_or(0, |((_, last), _)| last + 1);
        let subscriptions = self.channels.entry(Arc::clone(&key.channel)).or_default();
        subscriptions.entry(key.channel_key()).or_default().joining += 1;
    }

    /// Returns whether an announcement would succeed.
    pub(super) fn is_free(&self, key: &SubscriptionKey) -> bool {
        key.subscriber.is_group() || self.instances(key).next().is_none()
    }

    /// Withdraws an announcement.
    pub(super) fn withdraw(&mut self, key: &SubscriptionKey) {
        if let Some(active) = self.get_mut(key) {
            debug_assert!(active.joining > 0, "a member withdraws without an announcement");
            active.joining -= 1;
            active.left.notify_waiters();
        }
        self.remove_if_empty(key);
    }

    /// Turns an announcement into a member. The first member starts at `cursor`.
    fn join(&mut self, key: &SubscriptionKey, cursor: OpenedCursor, connection: Connection) -> Option<Arc<Member>> {
        let OpenedCursor { channel, after, generation } = cursor;
        self.next_member += 1;
        let fence = if key.subscriber.is_group() { None } else { connection.fence().cloned() };
        let member = Arc::new(Member::new(self.next_member, generation, connection));

        let active = self.channels.get_mut(&key.channel)?.get_mut(&key.channel_key())?;
        debug_assert!(active.joining > 0, "a member joins without an announcement");
        debug_assert!(key.subscriber.is_group() || active.members.is_empty(), "only a group has several members");
        active.joining -= 1;
        active.generation = active.generation.max(generation);
        active.fence = fence;
        active.position.get_or_insert_with(|| {
            // A leader that does not deliver yet still collects claims. It applies them all when it starts.
            let received = if self.is_new { None } else { self.received.remove(&(channel, key.subscriber.clone())) };
            Position::starting_after(channel, after, received.unwrap_or_default().1)
        });

        active.members.insert(member.id, Arc::clone(&member));
        Some(member)
    }

    fn remove_if_empty(&mut self, key: &SubscriptionKey) {
        let Some(subscriptions) = self.channels.get_mut(&key.channel) else { return };
        if subscriptions.get(&key.channel_key()).is_some_and(|active| active.joining == 0 && active.members.is_empty())
            && let Some(ActiveSubscription { position: Some(mut position), generation, .. }) =
                subscriptions.remove(&key.channel_key())
            && !position.claimed.is_empty()
        {
            // The members that have these events are still subscribed, and have only not rejoined yet.
            let (known, received) = self.received.entry((position.channel, key.subscriber.clone())).or_default();
            *known = generation;
            received.append(&mut position.claimed);
        }

        if subscriptions.is_empty() {
            self.channels.remove(&key.channel);
        }
    }

    /// Returns whether there is no subscription.
    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    /// Returns whether a subscriber has members on `channel`.
    pub(super) fn contains(&self, channel: &str, subscriber: &SubscriberKey) -> bool {
        let active = self.channels.get(channel).and_then(|subscriptions| subscriptions.get(&(subscriber.clone(), 0)));
        active.is_some_and(|active| !active.members.is_empty())
    }

    /// Returns how many members subscribe to `channel`.
    pub(super) fn count(&self, channel: &str) -> usize {
        self.channels
            .get(channel)
            .map_or(0, |subscriptions| subscriptions.values().map(|active| active.members.len()).sum())
    }

    /// Returns how many subscriptions the clients of this node have to `channel`, by subscriber.
    pub(super) fn member_counts(&self, channel: &str) -> Vec<(SubscriberKey, u64)> {
        let counts = self.channels.get(channel).into_iter().flatten().map(|((subscriber, _), active)| {
            // Members at other nodes are counted by their own node.
            (subscriber.clone(), active.members.values().filter(|member| !member.is_remote()).count() as u64)
        });
        counts.filter(|(_, members)| *members > 0).collect()
    }

    /// Returns how many events are prefetched and wait for their connections, across all members.
    pub(super) fn waiting_events(&self) -> usize {
        let members = self.channels.values().flat_map(BTreeMap::values).flat_map(|active| active.members.values());
        members.map(|member| member.window.lock().events.len()).sum()
    }

    /// Pings the clients that have not confirmed all events written to them. Returns whether there are any.
    pub(super) fn ping_unconfirmed(&self) -> bool {
        let members = self.channels.values().flat_map(BTreeMap::values).flat_map(|active| active.members.values());
        // Use `count`, not `any`, so that all of them are pinged.
        members.filter(|member| member.arrivals.request_confirmation(member.taken().0)).count() > 0
    }

    /// Makes the next check commit every offset, so that an offset does not expire while it is in use.
    pub(super) fn refresh(&mut self) {
        let positions =
            self.channels.values_mut().flat_map(BTreeMap::values_mut).filter_map(|active| active.position.as_mut());
        positions.for_each(|position| position.refresh = true);
    }

    /// Wakes every waiting member.
    pub(super) fn wake_all(&mut self) {
        for active in self.channels.values_mut().flat_map(BTreeMap::values_mut) {
            active.wake(usize::MAX);
        }
    }

    fn groups(&self) -> impl Iterator<Item = (&SubscriberKey, &ActiveSubscription)> {
        let subscriptions = self.channels.values().flatten().map(|((subscriber, _), active)| (subscriber, active));
        subscriptions.filter(|(subscriber, _)| subscriber.is_group())
    }

    /// Returns the events that local group members have received, to report to a new leader. Those members accept no
    /// more events from the previous leader.
    pub(super) fn report_received(&self) -> Vec<ReceivedEvents> {
        // Members at other nodes are reported by their own node.
        self.received_by(|member| !member.arrivals.is_confirmed_by_caller())
    }

    fn received_by(&self, include: impl Fn(&Member) -> bool) -> Vec<ReceivedEvents> {
        let received = self.groups().filter_map(|(group, active)| {
            let members = active.members.values().filter(|member| include(member));
            let events: Vec<Span> = members.flat_map(|member| member.report_received()).collect();
            let channel = active.position.as_ref()?.channel;
            let generation = active.generation;
            Some(ReceivedEvents { channel, group: group.clone(), events, generation })
        });
        received.filter(|received| !received.events.is_empty()).collect()
    }

    /// Records the events that members received under the previous leader, so that no other member is assigned them.
    pub(super) fn record_received(&mut self, all: Vec<ReceivedEvents>) {
        for ReceivedEvents { channel, group, events, generation } in all {
            let (known, received) = self.received.entry((channel, group)).or_default();
            *known = generation;
            events.into_iter().for_each(|span| received.add(span));
        }
    }

    /// Forgets the claims made under an earlier leader, and the events of remote members that joined then. Those
    /// members will rejoin.
    pub(super) fn reset_for_new_leader(&mut self) {
        let members = self.groups().flat_map(|(_, active)| active.members.values());
        members.filter(|member| member.arrivals.is_confirmed_by_caller()).for_each(|member| member.adopt(&[]));
        self.received.clear();
        self.is_new = true;
    }

    /// Starts assigning events to groups, from where earlier leaders stopped.
    pub(super) fn start_delivering(&mut self, state: &kubemq_broker::State) {
        if !std::mem::take(&mut self.is_new) {
            return self.wake_all();
        }

        self.record_received(self.received_by(|_| true));
        for (name, subscriptions) in &mut self.channels {
            let Some(channel) = state.channel(Kind::EventsStore, name) else { continue };
            for ((subscriber, _), active) in
                subscriptions.iter_mut().filter(|((subscriber, _), _)| subscriber.is_group())
            {
                let Some(cursor) = channel.cursor(subscriber) else { continue };
                // If the first member is still joining, the claims stay where it will find them.
                let Some(position) = &mut active.position else { continue };

                let (_, received) = self.received.remove(&(channel.id(), subscriber.clone())).unwrap_or_default();
                *position = Position::starting_after(channel.id(), cursor, received);
                for member in active.members.values() {
                    member.forget();
                    position.restore_claim(member);
                }
            }
        }
        self.wake_all();
    }

    /// Records the events that a remote member received before it joined here.
    pub(super) fn record_received_before(&mut self, key: &SubscriptionKey, member: &Member, taken: &[Span]) {
        if member.is_reset() {
            return;
        }
        member.record_received_before(taken);
        if let Some(position) = self.get_mut(key).and_then(|active| active.position.as_mut()) {
            taken.iter().for_each(|span| position.claimed.remove(*span));
        }
    }
}

impl Core {
    /// Assigns the next events to a member. If there are none, `waker` is woken when there are.
    pub(super) fn assign_events(
        &mut self,
        key: &SubscriptionKey,
        member: &Member,
        want: FetchLimit,
        waker: &Waker,
    ) -> Option<Assignment> {
        let state = &self.state;
        // After a reset, the key may belong to the member's successors.
        if member.is_reset() {
            return None;
        }

        let active = self.dispatch.subscriptions.get_mut(key)?;
        if member.is_silent() && active.members.values().any(|other| !other.is_silent()) {
            active.refuse(member, waker);
            return None;
        }

        let position = active.position.as_mut()?;
        let known = state.channel_by_id(position.channel);
        let Some(channel) = known.or_else(|| state.channel(Kind::EventsStore, &key.channel)) else {
            active.wait(member, waker);
            return None;
        };
        if channel.id() != position.channel {
            // The channel was deleted and recreated, so events assigned from the old one no longer affect any offset.
            *position = Position::starting_after(channel.id(), 0, Spans::default());
            active.members.values().for_each(|member| member.window.lock().forget_spans());
        }

        if !position.has_warned {
            position.has_warned = key.warn_if_removed(channel, position.next);
        }

        let max_events = if active.members.len() > 1 {
            let ready = channel.stable_sequence().saturating_sub(position.next) + position.released.count();
            ready.div_ceil(active.members.len() as u64).min(MAX_EVENTS_PER_TURN)
        } else {
            u64::MAX
        };

        let mut window = member.window.lock();
        let want = FetchLimit { events: want.events.min(max_events), ..want };
        let packed = position.take_packed(channel, want, &mut window);
        let mut ranges = Vec::new();
        if packed.is_none() {
            let evicted;
            (ranges, evicted) = position.take(channel, want, &mut window);
            self.dispatch.evicted.request(channel.id(), evicted);
        }

        if packed.is_none() && ranges.is_empty() {
            drop(window);
            active.wait(member, waker);
            return None;
        }

        if position.has_more(channel) {
            active.wake(1);
        }
        Some(Assignment { generation: window.generation, channel: channel.id(), packed, ranges })
    }

    /// Removes a member. Returns `None` if a reset has done that already.
    pub(super) fn remove_member(&mut self, key: &SubscriptionKey, member: &Member, leave: Leave) -> Option<Left> {
        let is_leader = self.dispatch.is_delivering();
        let subscriptions = self.dispatch.subscriptions.channels.get_mut(&key.channel)?;
        let active = subscriptions.get_mut(&key.channel_key())?;
        active.members.remove(&member.id)?;
        active.waiting.retain(|(id, _)| *id != member.id);

        let position = active.position.as_mut()?;
        let consumed = member.window.lock().end(member.arrivals.delivered(), leave, position);
        // After an outage, another member may have been assigned the same events.
        for other in active.members.values() {
            other.window.lock().uncommitted().for_each(|span| position.released.remove(span));
        }

        let channel = position.channel;
        let cursor = OpenedCursor { channel, after: active.committable_offset()?, generation: active.generation };
        active.wake(usize::MAX);
        active.left.notify_waiters();

        let mut instances: Vec<&mut ActiveSubscription> =
            subscriptions.range_mut(key.instances()).map(|(_, active)| active).collect();
        if instances.iter().any(|active| !active.members.is_empty()) {
            // A subscription that ends must not hold back the client's remaining ones.
            instances.retain(|active| !active.members.is_empty());
        }

        let is_known = is_leader || !key.subscriber.is_group();
        let commit =
            if is_known { offset_commit(&key.channel, &key.subscriber, &mut instances, consumed) } else { None };
        self.dispatch.subscriptions.remove_if_empty(key);
        Some(Left { cursor, commit })
    }

    /// Checks the progress of all subscriptions and returns the offsets to commit; those of groups only on the leader.
    /// A connection that had events but consumed none since the last check releases its buffered events.
    pub(super) fn collect_offsets(&mut self) -> Vec<OffsetCommit> {
        let is_leader = self.dispatch.is_delivering();
        let mut commits = Vec::new();
        for (channel, subscriptions) in &mut self.dispatch.subscriptions.channels {
            let mut instances = Vec::new();
            let mut total = Consumed::default();
            let mut rest = subscriptions.iter_mut().peekable();
            while let Some(((subscriber, _), active)) = rest.next() {
                total += active.check_progress();
                let committed =
                    self.state.channel(Kind::EventsStore, channel).and_then(|channel| channel.cursor(subscriber));
                active.members.values().for_each(|member| member.window.lock().forget_recent(committed.unwrap_or(0)));

                // The subscriptions of one subscriber are adjacent and share an offset, so commit after the last one.
                instances.push(active);
                if rest.peek().is_none_or(|((next, _), _)| next != subscriber) {
                    let consumed = std::mem::take(&mut total);
                    if is_leader || !subscriber.is_group() {
                        commits.extend(offset_commit(channel, subscriber, &mut instances, consumed));
                    }
                    instances.clear();
                }
            }
        }
        commits
    }

    /// Forgets that an offset was proposed, because the outcome of the proposal is unknown.
    pub(super) fn retry_offset(&mut self, key: &SubscriptionKey) {
        let Some(subscriptions) = self.dispatch.subscriptions.channels.get_mut(&key.channel) else { return };
        let positions = subscriptions.range_mut(key.instances()).filter_map(|(_, active)| active.position.as_mut());
        positions.for_each(|position| position.proposed = 0);
    }

    /// Wakes the members that wait on this channel, at most one for each available event.
    pub(super) fn wake_subscribers(&mut self, id: ChannelId) {
        let Some(channel) = self.state.channel_by_id(id) else { return };
        let Some(subscriptions) = self.dispatch.subscriptions.channels.get_mut(channel.name()) else { return };
        for active in subscriptions.values_mut() {
            let next =
                active.position.as_ref().filter(|position| position.channel == id).map_or(1, |position| position.next);
            let ready = channel.stable_sequence().saturating_sub(next);
            active.wake(usize::try_from(ready).unwrap_or(usize::MAX));
        }
    }
}

impl ActiveSubscription {
    fn wait(&mut self, member: &Member, waker: &Waker) {
        self.waiting.retain(|(id, _)| *id != member.id);
        self.waiting.push_back((member.id, waker.clone()));
    }

    /// Makes a silent member wait for the next check, and passes its turn on.
    fn refuse(&mut self, member: &Member, waker: &Waker) {
        self.waiting.retain(|(id, _)| *id != member.id);
        self.refused.insert(member.id, waker.clone());

        self.wake(1);
    }

    fn wake(&mut self, max: usize) {
        let count = max.min(self.waiting.len());
        for (_, waker) in self.waiting.drain(..count) {
            waker.wake();
        }
    }

    /// Checks the progress of the members. Returns how many events and bytes they consumed since the last check.
    fn check_progress(&mut self) -> Consumed {
        debug_assert!(
            self.position.is_some() || self.members.is_empty(),
            "a subscription with members has no position"
        );
        let Some(position) = &mut self.position else { return Consumed::default() };
        let released = position.released.count();
        let mut total = Consumed::default();
        position.claim_checks_left = position.claim_checks_left.saturating_sub(1);
        if position.claim_checks_left == 0 {
            // The members that held these events did not rejoin.
            position.released.append(&mut position.claimed);
        }

        let waiting: BTreeSet<u64> = self.waiting.iter().map(|(id, _)| *id).collect();
        for (id, member) in &self.members {
            member.check_silence();
            let arrived = member.arrivals.delivered();
            total += member.window.lock().check_progress(arrived, waiting.contains(id), &mut position.released);
        }

        // While the others are busy, a redelivery would only add to their work.
        if self.members.values().any(|member| waiting.contains(&member.id) && !member.is_silent()) {
            for member in self.members.values().filter(|member| member.is_silent()) {
                member.window.lock().release_all(&mut position.released);
            }
        }

        std::mem::take(&mut self.refused).into_values().for_each(Waker::wake);
        if position.released.count() > released {
            self.wake(usize::MAX);
        }
        total
    }

    /// Returns the highest sequence that can be committed as the offset. `None` until a member has joined.
    fn committable_offset(&self) -> Option<u64> {
        let position = self.position.as_ref()?;
        let kept = self.members.values().filter_map(|member| member.window.lock().lowest()).min();
        let undelivered = [&position.released, &position.claimed].into_iter().filter_map(Spans::first);
        Some(kept.into_iter().chain(undelivered).min().unwrap_or(u64::MAX).min(position.next) - 1)
    }
}

/// Returns the offset to commit for a subscriber with these subscriptions, if it has changed. It is that of the slowest
/// subscription.
fn offset_commit(
    channel: &Arc<str>,
    subscriber: &SubscriberKey,
    instances: &mut [&mut ActiveSubscription],
    Consumed { events, bytes }: Consumed,
) -> Option<OffsetCommit> {
    let after = instances.iter().filter_map(|active| active.committable_offset()).min()?;
    let generation = instances.iter().map(|active| active.generation).max()?;
    let fence = instances.iter().find_map(|active| active.fence.clone());

    let mut positions: Vec<&mut Position> =
        instances.iter_mut().filter_map(|active| active.position.as_mut()).collect();
    let is_new = positions.iter().any(|position| position.refresh || position.proposed < after);
    let id = positions.first()?.channel;
    if !is_new && events == 0 {
        return None;
    }

    for position in &mut positions {
        position.proposed = position.proposed.max(after);
        position.refresh = false;
    }

    let key = SubscriptionKey { channel: Arc::clone(channel), subscriber: subscriber.clone(), instance: 0 };
    let operation =
        Operation::MoveCursor { channel: id, subscriber: subscriber.clone(), after, events, bytes, generation };
    Some(OffsetCommit { key, operation, fence })
}

#[cfg(test)]
mod tests;
