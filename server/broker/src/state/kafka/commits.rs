//! The offsets of Kafka groups, which are the cursors that native groups use, and the groups themselves.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::KafkaView;
use crate::channel::Channel;
use crate::cursors::{Cursor, SubscriberKey};
use crate::effect::{Effect, OperationError, Outcome};
use crate::groups::Group;
use crate::levels::Feature;
use crate::limits::{MAX_GROUPS, MAX_STORED_GROUPS};
use crate::name::{ChannelId, Name};
use crate::operation::SetCursor;
use crate::pending_offsets::Commit;
use crate::reference::Reference;
use crate::state::{ApplyContext, State};

impl<'a> KafkaView<'a> {
    /// Returns how many Kafka groups can be stored at the current protocol level.
    #[must_use]
    pub fn max_stored_groups(self) -> usize {
        if self.state.documents.supports(Feature::KafkaGroupHistory) { MAX_STORED_GROUPS } else { MAX_GROUPS }
    }

    /// Estimates the part of the index that the offsets of Kafka groups use.
    #[must_use]
    pub fn offset_bytes(self) -> u64 {
        self.state.channel_memory.offsets
    }

    /// Returns the topics in which any group has a committed or pending offset, in the order of their creation.
    pub fn topics_with_offsets(self) -> impl Iterator<Item = &'a Channel> {
        let owners = self.channels_with_offsets().filter_map(|channel| self.state.packs().owner(channel));
        let ids: BTreeSet<ChannelId> = owners.map(|(topic, _)| topic.id()).collect();

        ids.into_iter().filter_map(move |id| self.topic_by_id(id))
    }

    fn channels_with_offsets(self) -> impl Iterator<Item = &'a Channel> {
        self.state.kafka.with_offsets.iter().filter_map(|id| self.state.channel_by_id(*id))
    }

    /// Returns whether a subscriber is a group with Kafka members on this channel, or on the topic that it is a
    /// partition of.
    #[must_use]
    pub fn has_members(self, channel: &str, subscriber: &SubscriberKey) -> bool {
        let group = self.state.kafka.groups.get(subscriber.name()).filter(|_| subscriber.is_group());
        group.is_some_and(|group| group.consumes(self.state.documents.topic_of(channel)))
    }

    /// Rejects a native subscriber or a reset while Kafka clients may still move the same offset.
    pub fn check_no_client(self, channel: &str, subscriber: &SubscriberKey) -> Result<(), OperationError> {
        if self.has_members(channel, subscriber) {
            return Err(OperationError::HasKafkaMembers);
        }
        if !subscriber.is_group() || self.transactions().open_count() == 0 {
            return Ok(());
        }

        let mut partitions =
            self.topic(self.state.documents.topic_of(channel)).into_iter().flat_map(|it| self.partitions(it));
        let is_pending = partitions.any(|partition| partition.channel().kafka().has_pending_offset(subscriber.name()));
        if is_pending { Err(OperationError::OffsetPending) } else { Ok(()) }
    }
}

pub(super) fn set_cursor(
    state: &mut State,
    at: Reference,
    SetCursor { topic, partition, group, offset, metadata, .. }: SetCursor,
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    let id = state.kafka().partition_id(topic, partition)?;
    let channel = state.channel_by_id(id).ok_or(OperationError::UnknownPartition)?;
    if !channel.has_space_for(&SubscriberKey::group(&group)) {
        return Err(OperationError::TooManyCursors);
    }

    // The offset that was sent last wins.
    if channel.kafka().has_pending_offset(group.as_str()) {
        state.update_channel(id, |channel| channel.topic_mut().pending.clear(group.as_str()));
    }

    let after = store_commit(state, at, id, &group, Commit { offset, metadata: metadata.into() }, context);
    Ok(Outcome::Advanced { after })
}

/// Sets a group's offset in a partition that has space for it. Returns the new cursor.
pub(super) fn store_commit(
    state: &mut State,
    at: Reference,
    id: ChannelId,
    group: &Name,
    commit: Commit,
    context: &mut ApplyContext,
) -> u64 {
    let subscriber = SubscriberKey::group(group);
    let consumed = if commit.offset.cast_signed() < 0 { 0 } else { commit.offset };
    state.kafka.may_have_topics = true;

    let after = state.update_channel(id, |channel| {
        let was_native = channel.cursor(&subscriber).is_some() && !channel.kafka().has_commit(group.as_str());
        let cursor = Cursor { after: consumed.min(channel.next_sequence() - 1), last_used: context.time };
        channel.explicit = true;
        channel.last_activity = context.time;

        if was_native {
            // The new generation ends native subscriptions, and voids their late commits.
            channel.cursors.reset(subscriber.as_bytes(), Some(cursor), at.word());
            context.effects.push(Effect::CursorReset { channel: id });
        } else {
            channel.cursors.set(subscriber.as_bytes(), cursor);
        }

        channel.cursors.forget_history(&subscriber);
        channel.topic_mut().set_commit(group.as_str(), commit);
        cursor.after
    });
    after.unwrap_or_default()
}

pub(super) fn set_group(state: &mut State, name: &Name, group: Group, time: u64) -> Result<Outcome, OperationError> {
    if state.kafka.groups.count() >= state.kafka().max_stored_groups()
        && state.kafka.groups.get(name.as_str()).is_none()
    {
        return Err(OperationError::GroupLimit);
    }

    let before = state.kafka.groups.get(name.as_str()).map(Arc::clone).unwrap_or_default();
    let left: Vec<&String> = before.topics.iter().filter(|topic| !group.consumes(topic)).collect();
    state.kafka.groups.set(name.as_str(), group).ok_or(OperationError::GroupLimit)?;

    // An offset is retained from when the group stopped consuming, even if its last commit was long before.
    let subscriber = SubscriberKey::group(name);
    for topic in left {
        let partitions = state.kafka().topic(topic).into_iter().flat_map(|topic| state.kafka().partitions(topic));
        for id in partitions.map(|partition| partition.channel().id()).collect::<Vec<_>>() {
            state.update_channel(id, |channel| touch_cursor(channel, &subscriber, time));
        }
    }
    Ok(Outcome::Recorded)
}

/// Deletes a group with its commits, pending ones included. The cursors of a native group with the same name stay.
pub(super) fn delete_group(state: &mut State, at: Reference, name: &Name, context: &mut ApplyContext) -> Outcome {
    state.kafka.groups.remove(name.as_str());

    let pending =
        state.kafka().channels_with_offsets().filter(|channel| channel.kafka().has_pending_offset(name.as_str()));
    for id in pending.map(|channel| channel.id()).collect::<Vec<_>>() {
        state.update_channel(id, |channel| channel.topic_mut().pending.clear(name.as_str()));
    }

    let subscriber = SubscriberKey::group(name);
    let committed = state.kafka().channels_with_offsets().filter(|channel| channel.kafka().has_commit(name.as_str()));
    let ids: Vec<ChannelId> = committed.map(|channel| channel.id()).collect();
    for id in &ids {
        state.update_channel(*id, |channel| {
            channel.cursors.reset(subscriber.as_bytes(), None, at.word());
            forget_commit(channel, &subscriber);
        });
        context.effects.push(Effect::CursorReset { channel: *id });
    }
    Outcome::CursorsRemoved { count: ids.len() as u64 }
}

/// Marks the cursors of groups with Kafka members as used. Such a group commits only when it has made progress.
pub(crate) fn touch_active_cursors(state: &mut State, id: ChannelId, time: u64) {
    let Some(channel) = state.channel_by_id(id) else { return };
    let mut groups: Vec<SubscriberKey> = channel.kafka().groups().iter().map(SubscriberKey::group).collect();
    groups.retain(|group| state.kafka().has_members(channel.name(), group));
    for group in groups {
        state.update_channel(id, |channel| touch_cursor(channel, &group, time));
    }
}

/// Forgets what a Kafka commit stored beside a cursor, because something else has set or removed the cursor.
pub(crate) fn forget_commit(channel: &mut Channel, subscriber: &SubscriberKey) {
    if let Some(topic) = channel.topic.as_mut().filter(|_| subscriber.is_group()) {
        topic.remove_commit(subscriber.name());
    }
}

/// Forgets the commits whose cursors were removed.
pub(crate) fn forget_commits_without_cursor(channel: &mut Channel) {
    for subscriber in channel.kafka().groups().iter().map(SubscriberKey::group) {
        if channel.cursor(&subscriber).is_none() {
            forget_commit(channel, &subscriber);
        }
    }
}

fn touch_cursor(channel: &mut Channel, subscriber: &SubscriberKey, time: u64) {
    if let Some(after) = channel.cursor(subscriber) {
        channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: time });
    }
}
