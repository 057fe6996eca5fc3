//! Reading and deleting the offsets of groups.

use std::collections::BTreeSet;

use kubemq_broker::{Operation, OperationError, Outcome, Partition, SubscriberKey};
use kubemq_policy::access::Action;

use super::admin::event;
use super::{KafkaSession, accepted, locate};
use crate::session::coordinator::commits::topics_with_commits;
use crate::session::types::{CommittedOffset, ErrorCode, GroupPhase, KafkaResult, TopicPartition};

const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorNotAvailable;

/// The calls that commit, read and delete the offsets of groups.
#[derive(Clone, Copy)]
pub struct KafkaOffsets<'a> {
    pub(super) kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls that commit, read and delete the offsets of groups.
    #[must_use]
    pub fn offsets(&self) -> KafkaOffsets<'_> {
        KafkaOffsets { kafka: self }
    }
}

impl KafkaOffsets<'_> {
    /// Returns a group's offsets in these partitions. The offset is -1 where it has none.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no leader.
    pub async fn committed_offsets(
        self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> KafkaResult<Vec<KafkaResult<CommittedOffset>>> {
        self.kafka.barrier(UNAVAILABLE).await?;
        let group = SubscriberKey::group(&self.kafka.groups().check_group(group)?);
        let offset = |at: &TopicPartition| {
            self.kafka.check(&at.topic, Action::Read)?;
            let found = self.kafka.read(|state| committed(at.clone(), &locate(state, at).ok()?.partition, &group));
            Ok(found.unwrap_or_else(|| CommittedOffset { at: at.clone(), offset: -1, metadata: String::new() }))
        };
        Ok(partitions.iter().map(offset).collect())
    }

    /// Returns the offsets of a group in the topics that the caller may see, by topic and partition.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no leader.
    pub async fn all_committed_offsets(self, group: &str) -> KafkaResult<Vec<CommittedOffset>> {
        self.kafka.barrier(UNAVAILABLE).await?;
        let key = SubscriberKey::group(&self.kafka.groups().check_group(group)?);
        let mut offsets = Vec::new();
        self.kafka.read(|state| {
            for topic in topics_with_commits(state, group) {
                for (number, partition) in (0..).zip(state.kafka().partitions(topic)) {
                    let at = TopicPartition { topic: topic.name().to_string(), partition: number };
                    offsets.extend(committed(at, &partition, &key));
                }
            }
        });
        offsets.retain(|offset| self.kafka.may_see(&offset.at.topic));
        offsets.sort_unstable_by(|one, other| one.at.cmp(&other.at));
        Ok(offsets)
    }

    /// Returns the partitions in which an open transaction has sent an offset of a group, as far as the caller may see
    /// them. Read the offsets afterwards: one that is committed in between is then not missed.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no leader.
    pub async fn pending_partitions(self, group: &str) -> KafkaResult<BTreeSet<TopicPartition>> {
        self.kafka.barrier(UNAVAILABLE).await?;
        self.kafka.groups().check_group(group)?;

        let mut pending = BTreeSet::new();
        self.kafka.read(|state| {
            let offsets = state.kafka().transactions().open().flat_map(|(_, open)| open.offsets());
            for (topic, number, _) in offsets.filter(|(_, _, other)| *other == group) {
                let Some(topic) = state.kafka().topic_by_id(topic) else { continue };
                // An ordinary commit may have replaced it.
                if state
                    .kafka()
                    .partition(topic, number)
                    .is_some_and(|it| it.channel().kafka().has_pending_offset(group))
                {
                    pending.insert(TopicPartition { topic: topic.name().to_string(), partition: number.into() });
                }
            }
        });

        pending.retain(|at| self.kafka.may_see(&at.topic));
        Ok(pending)
    }

    /// Deletes a group's offsets in topics that its members do not subscribe to.
    ///
    /// # Errors
    ///
    /// If the group does not exist, the call is not allowed, or there is no leader.
    pub async fn delete_offsets(self, group: &str, partitions: &[TopicPartition]) -> KafkaResult<Vec<KafkaResult<()>>> {
        let key = SubscriberKey::group(&self.kafka.groups().check_group(group)?);
        let description = self.kafka.groups().describe_group(group).await?;
        if description.phase == GroupPhase::Dead {
            return Err(ErrorCode::GroupIdNotFound.because("the group does not exist"));
        }
        if !description.members.is_empty() && description.protocol_type != "consumer" {
            return Err(ErrorCode::NonEmptyGroup.because("the group has members whose topics are unknown"));
        }
        self.kafka.barrier(UNAVAILABLE).await?;
        let mut results = Vec::with_capacity(partitions.len());
        for at in partitions {
            results.push(self.delete_offset(&key, at, description.topics.contains(&at.topic)).await);
        }
        Ok(results)
    }

    async fn delete_offset(self, group: &SubscriberKey, at: &TopicPartition, is_subscribed: bool) -> KafkaResult<()> {
        self.kafka.check(&at.topic, Action::Read)?;
        let before = self.kafka.read(|state| {
            locate(state, at).map(|located| {
                let channel = located.partition.channel();
                // The offset of a native group is reset only with the right to write.
                let offset = located.partition.committed(group).filter(|_| channel.kafka().has_commit(group.name()));
                offset.map(|(offset, _)| (channel.id(), offset.cast_signed()))
            })
        })?;
        if is_subscribed {
            return Err(super::rejected(OperationError::HasKafkaMembers));
        }
        let Some((channel, offset)) = before else { return Ok(()) };
        let event = event("subscriber.delete", &at.topic).with("group", group.name());
        let event = event.with("partition", at.partition).with("offsetBefore", offset);
        let reset = Operation::ResetCursor { channel, subscriber: group.clone(), to: None };
        match self.kafka.commit(vec![self.kafka.admin().audited(vec![reset], event)], UNAVAILABLE).await? {
            // The offset is gone already.
            Outcome::Rejected(OperationError::Conflict) => Ok(()),
            outcome => accepted(outcome).map(drop),
        }
    }
}

fn committed(at: TopicPartition, partition: &Partition<'_>, group: &SubscriberKey) -> Option<CommittedOffset> {
    let (offset, metadata) = partition.committed(group)?;
    Some(CommittedOffset { at, offset: offset.cast_signed(), metadata: metadata.to_owned() })
}
