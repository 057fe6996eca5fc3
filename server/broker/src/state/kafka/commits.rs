//! The offsets of Kafka groups, which are the cursors that native groups use, and the groups themselves.

use std::sync::Arc;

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
use crate::topic::new_offset_bytes;

impl State {
    pub(super) fn set_cursor(
        &mut self,
        at: Reference,
        SetCursor { topic, partition, group, offset, metadata, .. }: SetCursor,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        let id = self.partition_id(topic, partition)?;
        let channel = self.channel_by_id(id).ok_or(OperationError::UnknownPartition)?;
        if !channel.has_space_for(&SubscriberKey::group(&group)) {
            return Err(OperationError::TooManyCursors);
        }

        // The offset that was sent last wins.
        if channel.has_pending_offset(group.as_str()) {
            self.update_channel(id, |channel| channel.topic_mut().pending.clear(group.as_str()));
        }

        let after = self.store_commit(at, id, &group, Commit { offset, metadata: metadata.into() }, context);
        Ok(Outcome::Advanced { after })
    }

    /// Sets a group's offset in a partition that has space for it. Returns the new cursor.
    pub(super) fn store_commit(
        &mut self,
        at: Reference,
        id: ChannelId,
        group: &Name,
        commit: Commit,
        context: &mut ApplyContext,
    ) -> u64 {
        let subscriber = SubscriberKey::group(group);
        let consumed = if commit.offset.cast_signed() < 0 { 0 } else { commit.offset };
        self.kafka.may_have_topics = true;

        let after = self.update_channel(id, |channel| {
            let was_native = channel.cursor(&subscriber).is_some() && !channel.has_kafka_commit(group.as_str());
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

    pub(super) fn set_group(&mut self, name: &Name, group: Group, time: u64) -> Result<Outcome, OperationError> {
        if self.kafka.groups.count() >= self.max_stored_groups() && self.kafka.groups.get(name.as_str()).is_none() {
            return Err(OperationError::GroupLimit);
        }

        let before = self.kafka.groups.get(name.as_str()).map(Arc::clone).unwrap_or_default();
        let left: Vec<&String> = before.topics.iter().filter(|topic| !group.consumes(topic)).collect();
        self.kafka.groups.set(name.as_str(), group).ok_or(OperationError::GroupLimit)?;

        // An offset is retained from when the group stopped consuming, even if its last commit was long before.
        let subscriber = SubscriberKey::group(name);
        for topic in left {
            let partitions = self.topic(topic).into_iter().flat_map(|topic| self.partitions(topic));
            for id in partitions.map(|partition| partition.channel().id()).collect::<Vec<_>>() {
                self.update_channel(id, |channel| channel.touch_cursor(&subscriber, time));
            }
        }
        Ok(Outcome::Recorded)
    }

    /// Returns how many Kafka groups can be stored at the current protocol level.
    #[must_use]
    pub fn max_stored_groups(&self) -> usize {
        if self.documents.supports(Feature::KafkaGroupHistory) { MAX_STORED_GROUPS } else { MAX_GROUPS }
    }

    /// Estimates the part of the index that the offsets of Kafka groups use.
    #[must_use]
    pub fn kafka_offset_bytes(&self) -> u64 {
        self.channel_memory.offsets
    }

    /// Deletes a group with its commits, pending ones included. The cursors of a native group with the same name stay.
    pub(super) fn delete_group(&mut self, at: Reference, name: &Name, context: &mut ApplyContext) -> Outcome {
        self.kafka.groups.remove(name.as_str());

        let pending = self.channels.values().filter(|channel| channel.has_pending_offset(name.as_str()));
        for id in pending.map(|channel| channel.id()).collect::<Vec<_>>() {
            self.update_channel(id, |channel| channel.topic_mut().pending.clear(name.as_str()));
        }

        let subscriber = SubscriberKey::group(name);
        let committed = self.channels.values().filter(|channel| channel.has_kafka_commit(name.as_str()));
        let ids: Vec<ChannelId> = committed.map(|channel| channel.id()).collect();
        for id in &ids {
            self.update_channel(*id, |channel| {
                channel.cursors.reset(subscriber.as_bytes(), None, at.word());
                channel.forget_commit(&subscriber);
            });
            context.effects.push(Effect::CursorReset { channel: *id });
        }
        Outcome::CursorsRemoved { count: ids.len() as u64 }
    }

    /// Returns whether a subscriber is a group with Kafka members on this channel, or on the topic that it is a
    /// partition of.
    #[must_use]
    pub fn has_kafka_members(&self, channel: &str, subscriber: &SubscriberKey) -> bool {
        let group = self.kafka.groups.get(subscriber.name()).filter(|_| subscriber.is_group());
        group.is_some_and(|group| group.consumes(self.documents.topic_of(channel)))
    }

    /// Rejects a native subscriber or a reset while Kafka clients may still move the same offset.
    pub fn check_no_kafka_client(&self, channel: &str, subscriber: &SubscriberKey) -> Result<(), OperationError> {
        if self.has_kafka_members(channel, subscriber) {
            return Err(OperationError::HasKafkaMembers);
        }
        if !subscriber.is_group() || self.transactions().open_count() == 0 {
            return Ok(());
        }

        let mut partitions =
            self.topic(self.documents.topic_of(channel)).into_iter().flat_map(|it| self.partitions(it));
        let is_pending = partitions.any(|partition| partition.channel().has_pending_offset(subscriber.name()));
        if is_pending { Err(OperationError::OffsetPending) } else { Ok(()) }
    }

    /// Marks the cursors of groups with Kafka members as used. Such a group commits only when it has made progress.
    pub(crate) fn touch_active_cursors(&mut self, id: ChannelId, time: u64) {
        let Some(channel) = self.channel_by_id(id) else { return };
        let mut groups: Vec<SubscriberKey> = channel.kafka_groups().iter().map(SubscriberKey::group).collect();
        groups.retain(|group| self.has_kafka_members(channel.name(), group));
        for group in groups {
            self.update_channel(id, |channel| channel.touch_cursor(&group, time));
        }
    }
}

impl Channel {
    /// Returns whether a Kafka commit was the last to set this group's cursor.
    #[must_use]
    pub fn has_kafka_commit(&self, group: &str) -> bool {
        self.topic.as_ref().is_some_and(|topic| topic.commits().contains_key(group))
    }

    /// Returns the groups for which [`Channel::has_kafka_commit`] holds, by name.
    #[must_use]
    pub fn kafka_groups(&self) -> Vec<Name> {
        let groups = self.topic.iter().flat_map(|topic| topic.commits().keys());
        groups.filter_map(|group| Name::new(group).ok()).collect()
    }

    /// Returns the number of [`Channel::kafka_groups`].
    #[must_use]
    pub fn kafka_offset_count(&self) -> usize {
        self.topic.as_ref().map_or(0, |topic| topic.commits().len())
    }

    /// Estimates the memory of the offsets of Kafka groups.
    #[must_use]
    pub fn kafka_offset_bytes(&self) -> u64 {
        self.topic.as_ref().map_or(0, |topic| topic.offset_bytes())
    }

    /// Returns what a commit would add to [`Channel::kafka_offset_bytes`].
    #[must_use]
    pub fn kafka_offset_growth(&self, group: &str, metadata: &str) -> u64 {
        match self.topic.as_ref().and_then(|topic| topic.commits().get(group)) {
            Some(before) => metadata.len().saturating_sub(before.metadata.len()) as u64,
            None => new_offset_bytes(group, metadata),
        }
    }

    /// Forgets what a Kafka commit stored beside a cursor, because something else has set or removed the cursor.
    pub(crate) fn forget_commit(&mut self, subscriber: &SubscriberKey) {
        if let Some(topic) = self.topic.as_mut().filter(|_| subscriber.is_group()) {
            topic.remove_commit(subscriber.name());
        }
    }

    /// Forgets the commits whose cursors were removed.
    pub(crate) fn forget_commits_without_cursor(&mut self) {
        for subscriber in self.kafka_groups().iter().map(SubscriberKey::group) {
            if self.cursor(&subscriber).is_none() {
                self.forget_commit(&subscriber);
            }
        }
    }

    fn touch_cursor(&mut self, subscriber: &SubscriberKey, time: u64) {
        if let Some(after) = self.cursor(subscriber) {
            self.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: time });
        }
    }
}
