//! Creates topics, adds partitions, and removes what belongs to a deleted topic.

use bytes::Bytes;

use super::KafkaView;
use super::generations::end_generation;
use super::sources::record_mirror_change;
use crate::catalog::{TOPIC_PREFIX, partition_name};
use crate::channel::Channel;
use crate::cursors::{Cursor, SubscriberKey};
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::MAX_TOPIC_DOCUMENTS;
use crate::name::{ChannelId, Kind, Name};
use crate::operation::{Operation, SetTopic};
use crate::pending_offsets::PendingOffsets;
use crate::quota::QuotaUsage;
use crate::quota_table::Growth;
use crate::reference::Reference;
use crate::state::{ApplyContext, State};
use crate::topic::Layout;

impl KafkaView<'_> {
    /// Makes every check of a [`SetTopic`] but those of its followers and of the catalog's size. Returns the names of
    /// the partition channels to create.
    pub fn check_topic(self, change: &SetTopic) -> Result<Vec<Name>, OperationError> {
        let name = change.name.as_str();
        let existing = self.state.channel(Kind::EventsStore, name);
        if existing.is_some_and(Channel::is_partition) || self.state.is_audit_trail(Kind::EventsStore, &change.name) {
            return Err(OperationError::Name);
        }
        if existing.map(Channel::id) != change.id {
            return Err(OperationError::Conflict);
        }
        if change
            .partitions
            .is_some_and(|count| count <= existing.map_or(0, |channel| channel.kafka().partition_count()))
        {
            return Err(OperationError::PartitionCount);
        }
        if change.mirror.is_some() {
            self.state.documents.require(Feature::Mirrors)?;
        }
        if change.mirror == Some(true) {
            self.check_mirror(existing)?;
        }

        let count = change.partitions.filter(|count| *count > 1).map_or(0, usize::from);
        let mut names = Vec::new();
        for number in existing.map_or(0, |topic| topic.kafka().partition_ids().len())..count {
            let partition = Name::new(&partition_name(name, number)).ok();
            let free = partition.filter(|it| {
                self.state
                    .channel(Kind::EventsStore, it.as_str())
                    .is_none_or(|channel| channel.kafka().is_placeholder())
            });
            names.push(free.ok_or(OperationError::Name)?);
        }
        let new_channels = names.len() as u64 + u64::from(existing.is_none());
        if new_channels > 0 && self.state.channel_count() + new_channels > self.state.limits.channels {
            return Err(OperationError::TooManyChannels);
        }

        let quotas = self.state.quotas_for(Kind::EventsStore, name);
        self.state.quotas.check(&[Growth { quotas, added: QuotaUsage { bytes: 0, channels: new_channels } }])?;

        if let Some((revision, content)) = &change.document {
            Name::new(&document_name(name)).map_err(|_| OperationError::Name)?;
            let is_new = *revision == 0 && !content.is_empty();
            if is_new && self.state.documents.list(TOPIC_PREFIX).count() >= MAX_TOPIC_DOCUMENTS {
                return Err(OperationError::CatalogFull);
            }
        }
        Ok(names)
    }

    /// Returns the revision of a topic's document, or 0 if it has none.
    pub(crate) fn topic_revision(self, topic: &str) -> u64 {
        self.state.documents.get(&document_name(topic)).map_or(0, |document| document.revision)
    }
}

pub(super) fn set_topic(
    state: &mut State,
    at: Reference,
    change: &SetTopic,
    followers: &[Bytes],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    let names = state.kafka().check_topic(change)?;
    let tick = Operation::Tick.to_bytes();
    if followers.iter().take_while(|follower| **follower == tick).count() < names.len() {
        return Err(OperationError::Malformed);
    }
    if let Some((revision, content)) = &change.document {
        state.documents.put(at.entry(), &document_name(change.name.as_str()), Some(*revision), content)?;
    }
    let topic = state.find_or_create(at, Kind::EventsStore, &change.name, context)?;
    state.update_channel(topic, |topic| topic.explicit = true);
    if let Some(is_mirror) = change.mirror {
        state.kafka.may_have_topics = true;
        state.kafka.may_have_mirrors |= is_mirror;
        record_mirror_change(state, topic, is_mirror, context.time);
        state.update_channel(topic, |topic| {
            // A mirror takes its offsets from its source, whatever an earlier channel of this name has assigned.
            if is_mirror && change.id.is_none() {
                topic.start_at(1);
            }
            topic.topic_mut().is_mirror = is_mirror;
        });
    }

    for (name, part) in names.iter().zip(1..) {
        if let Some(placeholder) = state.find(Kind::EventsStore, name.as_str()) {
            state.remove(placeholder, context);
        }
        let position = Reference::new(at.entry(), at.part() + part);
        let partition = state.find_or_create(position, Kind::EventsStore, name, context)?;
        add_partition(state, at, topic, partition);
        state.inherit_quotas(topic, partition);
    }
    if let Some(count) = change.partitions.filter(|count| *count > 1) {
        state.documents.set_partition_count(change.name.as_str(), Some(count));
    }
    Ok(Outcome::Created { channel: topic, new: change.id.is_none() })
}

/// Makes a new, empty channel the next partition of a topic. Partition 0 continues the topic's sequences, and takes
/// over the offsets of Kafka groups, pending ones included.
fn add_partition(state: &mut State, at: Reference, topic: ChannelId, partition: ChannelId) {
    state.kafka.may_have_topics = true;
    let mut moved = Vec::new();
    let mut pending = PendingOffsets::default();
    let floor = state.first_sequences.floor();
    let start = state.update_channel(topic, |topic| {
        let split = topic.next_sequence();
        if let Layout::Partitioned { partitions, .. } = &mut topic.topic_mut().layout {
            partitions.push(partition);
            return if topic.kafka().is_mirror() { 1 } else { floor };
        }
        topic.topic_mut().layout = Layout::Partitioned { split, partitions: vec![partition] };
        pending = std::mem::take(&mut topic.topic_mut().pending);
        for group in topic.kafka().groups() {
            let subscriber = SubscriberKey::group(&group);
            let after = topic.cursor(&subscriber).unwrap_or_default();
            topic.cursors.reset(subscriber.as_bytes(), None, at.word());
            moved.extend(topic.topic_mut().remove_commit(group.as_str()).map(|commit| (subscriber, after, commit)));
        }
        split
    });
    state.update_channel(partition, |channel| {
        channel.explicit = true;
        channel.start_at(start.unwrap_or(1));
        channel.topic_mut().layout = Layout::PartitionOf(topic);
        channel.topic_mut().pending = pending;
        for (subscriber, after, commit) in moved {
            channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: channel.last_activity });
            channel.topic_mut().set_commit(subscriber.name(), commit);
        }
    });
}

/// Removes the partitions, the producer states and the document of an events-store channel that was deleted.
pub(crate) fn remove_topic(state: &mut State, topic: &Channel, context: &mut ApplyContext) {
    for partition in topic.kafka().partition_ids() {
        state.remove(*partition, context);
    }
    state.documents.set_partition_count(topic.name(), None);
    state.kafka.producers.forget_topic(topic.id());
    state.kafka.sources.forget_topic(topic.id());
    end_generation(state, topic);

    let document = document_name(topic.name());
    if state.documents.get(&document).is_some() {
        // A removal cannot fail.
        state.documents.put(state.entry, &document, None, &[]).ok();
    }
}

fn document_name(topic: &str) -> String {
    [TOPIC_PREFIX, topic].concat()
}
