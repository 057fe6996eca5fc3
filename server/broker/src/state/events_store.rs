//! The operations on events-store channels: opening, advancing and resetting cursors, and trimming the oldest events.
//! Publishing works as it does for a queue. This module does not know which subscribers are connected or how fast they
//! read.

use super::queue::Destination;
use super::{ApplyContext, State, kafka};
use crate::channel::{Channel, Removed};
use crate::cursors::{Cursor, CursorInfo, Start, SubscriberKey};
use crate::effect::{Effect, OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::MAX_CURSORS_PER_CHANNEL;
use crate::name::{ChannelId, Kind, Name};
use crate::reference::Reference;
use crate::start_history::StartHistory;

/// The fields of an [`Operation::MoveCursor`](crate::Operation::MoveCursor) that say how far the subscriber is.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) after: u64,
    pub(crate) events: u64,
    pub(crate) bytes: u64,
    pub(crate) generation: u64,
}

impl State {
    pub(crate) fn trim(&mut self, id: ChannelId, upto: u64, context: &mut ApplyContext) -> Outcome {
        if self.stored_events(id).is_none() {
            return Outcome::Trimmed { count: 0 };
        }

        let trims_gaps = self.documents.supports(Feature::GapTrims);
        let mut removed = Removed::default();
        // Trimming does not count as using the channel, so its last activity is unchanged.
        self.update_channel(id, |channel| {
            channel.settle(1, upto, &mut removed);
            if trims_gaps {
                channel.trim_gap(upto);
            }

            let start = channel.start();
            if let Some(topic) = &mut channel.topic {
                topic.times.trim(start);
            }
            channel.totals.expired = channel.totals.expired.saturating_add(removed.count);
        });
        let count = removed.count;
        context.report_removed(id, removed);
        Outcome::Trimmed { count }
    }

    pub(crate) fn open_cursor(
        &mut self,
        at: Reference,
        name: &Name,
        subscriber: &SubscriberKey,
        start: Start,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.kafka().check_no_client(name.as_str(), subscriber)?;
        if self.channel(Kind::EventsStore, name.as_str()).is_some_and(|channel| !channel.has_space_for(subscriber)) {
            return Err(OperationError::TooManyCursors);
        }
        self.admit_channel(Destination { kind: Kind::EventsStore, name })?;

        let id = self.find_or_create(at, Kind::EventsStore, name, context)?;
        let after = self.update_channel(id, |channel| {
            channel.last_activity = context.time;
            let after = channel.cursor(subscriber).unwrap_or_else(|| channel.initial_cursor(start));
            // Skip the events that have been trimmed since the cursor was saved.
            let after = after.max(channel.start() - 1);
            channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: context.time });
            kafka::forget_commit(channel, subscriber);
            after
        });
        Ok(Outcome::Opened { channel: id, after: after.unwrap_or_default() })
    }

    pub(crate) fn move_cursor(
        &mut self,
        id: ChannelId,
        subscriber: &SubscriberKey,
        Progress { after, events, bytes, generation }: Progress,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        let Some(channel) = self.stored_events(id) else { return Ok(Outcome::Advanced { after: 0 }) };
        let before = channel.cursor(subscriber);
        if generation < channel.cursor_generation(subscriber) {
            return Ok(Outcome::Advanced { after: before.unwrap_or_default() });
        }
        if !channel.has_space_for(subscriber) {
            return Err(OperationError::TooManyCursors);
        }
        // An older position that is committed late must not move the cursor backward.
        let after = after.min(channel.next_sequence() - 1).max(before.unwrap_or_default());
        self.update_channel(id, |channel| {
            channel.last_activity = context.time;
            channel.count_settled(events, bytes);
            kafka::forget_commit(channel, subscriber);
            channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: context.time });
        });
        Ok(Outcome::Advanced { after })
    }

    pub(crate) fn rewind_cursor(
        &mut self,
        id: ChannelId,
        subscriber: &SubscriberKey,
        after: u64,
        generation: u64,
        context: &ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::GroupRewinds)?;
        let channel = self.stored_events(id).ok_or(OperationError::Conflict)?;
        let saved = channel.cursor(subscriber).ok_or(OperationError::Conflict)?;
        self.kafka().check_no_client(channel.name(), subscriber)?;

        let after = after.max(channel.start() - 1);
        if after >= saved || generation < channel.cursor_generation(subscriber) {
            return Ok(Outcome::Advanced { after: saved });
        }

        self.update_channel(id, |channel| {
            kafka::forget_commit(channel, subscriber);
            channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: context.time });
        });
        Ok(Outcome::Advanced { after })
    }

    pub(crate) fn reset_cursor(
        &mut self,
        at: Reference,
        id: ChannelId,
        subscriber: &SubscriberKey,
        to: Option<Start>,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::OffsetResets)?;
        let channel = self.stored_events(id).filter(|channel| channel.cursor(subscriber).is_some());
        let channel = channel.ok_or(OperationError::Conflict)?;
        self.kafka().check_no_client(channel.name(), subscriber)?;

        let keeps_history = self.documents.supports(Feature::StartPositions);
        let cursor = to.map(|start| Cursor { after: channel.initial_cursor(start), last_used: context.time });
        self.update_channel(id, |channel| {
            channel.last_activity = context.time;
            channel.cursors.reset(subscriber.as_bytes(), cursor, at.word());
            kafka::forget_commit(channel, subscriber);

            if keeps_history && let Some(cursor) = cursor {
                let history =
                    StartHistory { floor: cursor.after, is_reset_pending: true, ..channel.cursors.history(subscriber) };
                channel.cursors.set_history(subscriber, history);
            }
        });

        context.effects.push(Effect::CursorReset { channel: id });
        Ok(cursor.map_or(Outcome::CursorsRemoved { count: 1 }, |cursor| Outcome::Advanced { after: cursor.after }))
    }

    pub(crate) fn remove_stale_cursors(&mut self, id: ChannelId, before: u64) -> Outcome {
        kafka::touch_active_cursors(self, id, self.time);
        let count = self.stored_events(id).map_or(0, |channel| channel.stale_cursors(before));
        if count > 0 {
            // Removing stale cursors does not count as using the channel.
            self.update_channel(id, |channel| {
                let first = channel.first_retained();
                channel.cursors.remove_stale(first, before);
                kafka::forget_commits_without_cursor(channel);
            });
        }
        Outcome::CursorsRemoved { count }
    }

    fn stored_events(&self, id: ChannelId) -> Option<&Channel> {
        self.channel_by_id(id).filter(|channel| channel.kind() == Kind::EventsStore)
    }
}

impl Channel {
    /// Returns the number of stale cursors: those that have not been used since `before` (in nanoseconds) and are no
    /// longer useful, because their next event has been trimmed or the channel is empty.
    #[must_use]
    pub fn stale_cursors(&self, before: u64) -> u64 {
        self.cursors.count_stale(self.first_retained(), before) as u64
    }

    /// Returns the cursors of all subscribers.
    pub fn cursor_infos(&self) -> impl Iterator<Item = CursorInfo<'_>> {
        self.cursors.infos()
    }

    /// Returns the generation of a subscriber's cursor, which need not exist. It starts at 0 and rises with each reset
    /// or removal, also from one channel to the next of the same name.
    #[must_use]
    pub fn cursor_generation(&self, subscriber: &SubscriberKey) -> u64 {
        self.cursors.generation(subscriber)
    }

    /// Returns the first event that a subscriber could miss if it lost its cursor, or `u64::MAX` if the channel is
    /// empty.
    fn first_retained(&self) -> u64 {
        self.first_sequence().map_or(u64::MAX, |_| self.start())
    }

    /// Returns whether a subscriber has a cursor or may get one. Space is reserved for the groups with pending offsets.
    pub(super) fn has_space_for(&self, subscriber: &SubscriberKey) -> bool {
        let reserved = self.topic.as_ref().map_or(0, |topic| topic.pending.group_count());

        self.cursors.len() + reserved < MAX_CURSORS_PER_CHANNEL
            || self.cursor(subscriber).is_some()
            || (subscriber.is_group() && self.kafka().has_pending_offset(subscriber.name()))
    }

    /// Returns the initial cursor for a start position: the sequence just before the first event to deliver.
    #[must_use]
    pub fn initial_cursor(&self, start: Start) -> u64 {
        let first = self.start();
        let next = self.next_sequence();
        let begin = match start {
            Start::New => self.stable_sequence(),
            Start::First => first,
            Start::Last => self.last_stable_event().unwrap_or_else(|| self.stable_sequence()),
            Start::At(sequence) => sequence.clamp(first, next),
        };
        begin - 1
    }
}
