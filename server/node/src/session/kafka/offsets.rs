//! Committing, reading and deleting the offsets of groups.

use kubemq_broker::limits::MAX_COMMIT_METADATA_BYTES;
use kubemq_broker::{Operation, OperationError, Outcome, Partition, SubscriberKey};

use super::admin::event;
use super::coordinator::unavailable;
use super::groups::topics_with_commits;
use super::{KafkaSession, accepted, locate};
use crate::types::access::Action;
use crate::types::kafka::coordinator::{GroupRequest, GroupResponse, OffsetToCommit};
use crate::types::kafka::{CommittedOffset, ErrorCode, GroupPhase, KafkaResult, Membership, TopicPartition};

const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorNotAvailable;
/// The max size of the metadata of all offsets in one commit, which is one message to the leader.
pub const MAX_TOTAL_METADATA_BYTES: usize = 16 << 20;

impl KafkaSession {
    /// Commits offsets. An error that concerns the group is the result of each.
    pub async fn commit_offsets(&self, membership: Membership, offsets: Vec<CommittedOffset>) -> Vec<KafkaResult<()>> {
        let mut checked = self.check_group(&membership.group).and_then(|_| check_total_metadata(&offsets));
        if checked.is_ok() && self.read(|state| offsets.iter().any(|offset| locate(state, &offset.at).is_err())) {
            checked = self.barrier(UNAVAILABLE).await;
        }
        let mut valid = Vec::new();
        let mut results = Vec::with_capacity(offsets.len());
        for offset in offsets {
            let offset = checked.clone().and_then(|()| self.check_offset(&membership.group, offset));
            results.push(offset.map(|offset| valid.push(offset)));
        }
        if valid.is_empty() {
            return results;
        }
        let (committed, error) = match self.ask(GroupRequest::Commit { membership, offsets: valid }).await {
            Ok(GroupResponse::Each(committed)) => (committed, unavailable()),
            Ok(_) => (Vec::new(), unavailable()),
            Err(error) => (Vec::new(), error),
        };
        let mut committed = committed.into_iter();
        for result in results.iter_mut().filter(|result| result.is_ok()) {
            *result = committed.next().unwrap_or_else(|| Err(error.clone()));
        }
        results
    }

    fn check_offset(&self, group: &str, commit: CommittedOffset) -> KafkaResult<OffsetToCommit> {
        self.check(&commit.at.topic, Action::Read)?;
        let (topic, partition, is_new) = self.read(|state| {
            let located = locate(state, &commit.at);
            located.map(|at| (at.topic.id().0, at.number, !at.partition.channel().has_kafka_commit(group)))
        })?;
        if commit.metadata.len() > MAX_COMMIT_METADATA_BYTES {
            let problem = format!("the metadata exceeds {MAX_COMMIT_METADATA_BYTES} bytes");
            return Err(ErrorCode::OffsetMetadataTooLarge.because(problem));
        }
        // As for native subscribers, a node with a full index moves the offsets that it has, and adds none.
        if let Some(error) = self.gateway().full_index_error().filter(|_| is_new) {
            return Err(UNAVAILABLE.because(error.to_string()));
        }
        // KafkaJS resets a group by committing -1 or -2, and expects to read that back.
        let offset = commit.offset.cast_unsigned();
        Ok(OffsetToCommit { topic, partition, offset, metadata: commit.metadata })
    }

    /// Returns a group's offsets in these partitions. The offset is -1 where it has none.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no leader.
    pub async fn committed_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> KafkaResult<Vec<KafkaResult<CommittedOffset>>> {
        self.barrier(UNAVAILABLE).await?;
        let group = SubscriberKey::group(&self.check_group(group)?);
        let offset = |at: &TopicPartition| {
            self.check(&at.topic, Action::Read)?;
            let found = self.read(|state| committed(at.clone(), &locate(state, at).ok()?.partition, &group));
            Ok(found.unwrap_or_else(|| CommittedOffset { at: at.clone(), offset: -1, metadata: String::new() }))
        };
        Ok(partitions.iter().map(offset).collect())
    }

    /// Returns the offsets of a group in the topics that the caller may see, by topic and partition.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no leader.
    pub async fn all_committed_offsets(&self, group: &str) -> KafkaResult<Vec<CommittedOffset>> {
        self.barrier(UNAVAILABLE).await?;
        let key = SubscriberKey::group(&self.check_group(group)?);
        let mut offsets = Vec::new();
        self.read(|state| {
            for topic in topics_with_commits(state, group) {
                for (number, partition) in (0..).zip(state.partitions(topic)) {
                    let at = TopicPartition { topic: topic.name().to_string(), partition: number };
                    offsets.extend(committed(at, &partition, &key));
                }
            }
        });
        offsets.retain(|offset| self.may_see(&offset.at.topic));
        offsets.sort_unstable_by(|one, other| one.at.cmp(&other.at));
        Ok(offsets)
    }

    /// Deletes a group's offsets in topics that its members do not subscribe to.
    ///
    /// # Errors
    ///
    /// If the group does not exist, the call is not allowed, or there is no leader.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> KafkaResult<Vec<KafkaResult<()>>> {
        let key = SubscriberKey::group(&self.check_group(group)?);
        let description = self.describe_group(group).await?;
        if description.phase == GroupPhase::Dead {
            return Err(ErrorCode::GroupIdNotFound.because("the group does not exist"));
        }
        if !description.members.is_empty() && description.protocol_type != "consumer" {
            return Err(ErrorCode::NonEmptyGroup.because("the group has members whose topics are unknown"));
        }
        self.barrier(UNAVAILABLE).await?;
        let mut results = Vec::with_capacity(partitions.len());
        for at in partitions {
            results.push(self.delete_offset(&key, at, description.topics.contains(&at.topic)).await);
        }
        Ok(results)
    }

    async fn delete_offset(&self, group: &SubscriberKey, at: &TopicPartition, is_subscribed: bool) -> KafkaResult<()> {
        self.check(&at.topic, Action::Read)?;
        let before = self.read(|state| {
            locate(state, at).map(|located| {
                let channel = located.partition.channel();
                // The offset of a native group is reset only with the right to write.
                let offset = located.partition.committed(group).filter(|_| channel.has_kafka_commit(group.name()));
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
        match self.commit(vec![self.audited(vec![reset], event)], UNAVAILABLE).await? {
            // The offset is gone already.
            Outcome::Rejected(OperationError::Conflict) => Ok(()),
            outcome => accepted(outcome).map(drop),
        }
    }
}

fn check_total_metadata(offsets: &[CommittedOffset]) -> KafkaResult<()> {
    if offsets.iter().map(|offset| offset.metadata.len()).sum::<usize>() > MAX_TOTAL_METADATA_BYTES {
        let problem = format!("the metadata of all offsets exceeds {MAX_TOTAL_METADATA_BYTES} bytes");
        return Err(ErrorCode::OffsetMetadataTooLarge.because(problem));
    }
    Ok(())
}

fn committed(at: TopicPartition, partition: &Partition<'_>, group: &SubscriberKey) -> Option<CommittedOffset> {
    let (offset, metadata) = partition.committed(group)?;
    Some(CommittedOffset { at, offset: offset.cast_signed(), metadata: metadata.to_owned() })
}
