//! What a reset, a rewind or the removal of a cursor means for open subscriptions.
//!
//! Each reset starts a new generation of the cursor. Everything that belongs to an earlier generation is void: its
//! subscriptions end, the state ignores their commits, and a new leader ignores their claims.

use std::sync::Arc;

use kubemq_broker::{ChannelId, Kind, Operation, State, SubscriberKey};

use super::{Member, ReceivedEvents, Span, SubscriptionKey, SubscriptionTable};
use crate::connection::Connection;
use crate::dispatch::Core;

/// The cursor at which a subscription starts or ends.
#[derive(Clone, Copy, Debug)]
pub struct OpenedCursor {
    /// The cursor's channel.
    pub channel: ChannelId,
    /// The sequence of the last event that counts as received.
    pub after: u64,
    /// The generation that the cursor had before `after` was read.
    pub generation: u64,
}

/// Events that have reached a client whose connection then broke, and that its application may not have read.
#[derive(Debug)]
pub struct UnreadEvents {
    /// The channel of the events.
    pub channel: ChannelId,
    /// The subscriber that received them.
    pub subscriber: SubscriberKey,
    /// Their sequences.
    pub events: Vec<Span>,
    /// The generation of the cursor under which they were received.
    pub generation: u64,
}

impl UnreadEvents {
    /// Returns the sequence before the first of them.
    pub fn last_read(&self) -> Option<u64> {
        self.events.iter().map(|(first, _)| first.saturating_sub(1)).min()
    }
}

impl Core {
    /// Releases unread events to the members of their group. Returns the operation that moves the cursor before them,
    /// unless it was reset since.
    pub(in crate::dispatch) fn release_unread(&mut self, unread: &UnreadEvents) -> Option<Operation> {
        let UnreadEvents { subscriber, events, generation, .. } = unread;
        let channel = self.state.channel_by_id(unread.channel)?;
        let after = unread.last_read()?;
        if channel.cursor_generation(subscriber) > *generation {
            return None;
        }

        let key = SubscriptionKey::new(channel.name(), subscriber.clone());
        if subscriber.is_group()
            && let Some(active) = self.dispatch.subscriptions.get_mut(&key)
            && let Some(position) = active.position.as_mut().filter(|position| position.channel == unread.channel)
        {
            position.proposed = position.proposed.min(after);
            for (first, end) in events {
                position.released.add((*first, position.next.min(*end)));
            }

            // The most recent ones were released when the member left, and may be assigned again by now.
            for member in active.members.values() {
                member.window.lock().unconsumed().for_each(|span| position.released.remove(span));
            }
            active.wake(usize::MAX);
        }

        let subscriber = subscriber.clone();
        Some(Operation::RewindCursor { channel: unread.channel, subscriber, after, generation: *generation })
    }

    /// Turns an announcement into a member, or withdraws it if the cursor was removed since it was opened.
    pub(in crate::dispatch) fn join(
        &mut self,
        key: &SubscriptionKey,
        mut cursor: OpenedCursor,
        connection: Connection,
    ) -> Option<Arc<Member>> {
        if let Some(channel) = self.state.channel_by_id(cursor.channel)
            && channel.cursor_generation(&key.subscriber) > cursor.generation
        {
            let Some(after) = channel.cursor(&key.subscriber) else {
                self.dispatch.subscriptions.withdraw(key);
                return None;
            };
            cursor = OpenedCursor { after, generation: channel.cursor_generation(&key.subscriber), ..cursor };
        }

        // Another member may have rewound the group since this one opened the cursor.
        if key.subscriber.is_group()
            && let Some(channel) = self.state.channel_by_id(cursor.channel)
            && let Some(saved) = channel.cursor(&key.subscriber)
        {
            cursor.after = cursor.after.min(saved);
        }

        self.dispatch.subscriptions.join(key, cursor, connection)
    }

    /// Records the events that a follower's group members have received, unless their group was reset since.
    pub(in crate::dispatch) fn record_current_claims(&mut self, mut claims: Vec<ReceivedEvents>) {
        claims.retain(|claim| {
            let channel = self.state.channel_by_id(claim.channel);
            channel.is_none_or(|channel| channel.cursor_generation(&claim.group) <= claim.generation)
        });
        self.dispatch.subscriptions.record_received(claims);
    }
}

impl SubscriptionTable {
    /// Delivers a group's events after `after` again, except those that a member has yet to consume.
    pub(in crate::dispatch) fn rewind(&mut self, state: &State, id: ChannelId, group: SubscriberKey, after: u64) {
        let Some(channel) = state.channel_by_id(id) else { return };
        let Some(active) = self.get_mut(&SubscriptionKey::new(channel.name(), group)) else { return };
        let Some(position) = &mut active.position else { return };
        let first = after.saturating_add(1);
        if position.channel != id || first >= position.next {
            return;
        }

        position.proposed = position.proposed.min(after);
        position.released.add((first, position.next));

        for member in active.members.values() {
            member.window.lock().unconsumed().for_each(|span| position.released.remove(span));
        }

        active.wake(usize::MAX);
    }

    /// Ends the subscriptions whose cursors were reset, in one channel or in all.
    pub(in crate::dispatch) fn end_outdated(&mut self, state: &State, only: Option<ChannelId>) {
        let names: Vec<Arc<str>> = match only {
            Some(id) => state.channel_by_id(id).map(|channel| Arc::clone(channel.name())).into_iter().collect(),
            None => self.channels.keys().cloned().collect(),
        };

        self.received.retain(|(channel, group), (generation, _)| {
            state.channel_by_id(*channel).is_none_or(|channel| channel.cursor_generation(group) <= *generation)
        });

        for name in names {
            let Some(channel) = state.channel(Kind::EventsStore, &name) else { continue };
            let Some(subscriptions) = self.channels.get_mut(&name) else { continue };
            subscriptions.retain(|(subscriber, _), active| {
                if channel.cursor_generation(subscriber) <= active.generation {
                    return true;
                }

                std::mem::take(&mut active.members).values().for_each(|member| member.end_for_reset());
                active.position = None;
                active.waiting.clear();
                active.left.notify_waiters();
                active.joining > 0
            });
            if subscriptions.is_empty() {
                self.channels.remove(&name);
            }
        }
    }
}
