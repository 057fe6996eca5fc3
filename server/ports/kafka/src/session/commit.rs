//! Committing offsets.
//!
//! `Read` lets a member move its group's offsets in the topics that the group subscribes to, as it does for a native
//! subscriber. Any other commit comes from *outside*. If it replaces the offset of a native group, it is a reset, which
//! needs `Write` and is audited.

use std::collections::BTreeSet;

use bytes::Bytes;
use kubemq_broker::limits::MAX_COMMIT_METADATA_BYTES;
use kubemq_broker::{State, SubscriberKey};
use kubemq_policy::access::Action;

use super::admin::event;
use super::locate;
use super::offsets::KafkaOffsets;
use crate::session::coordinator::unavailable;
use crate::session::types::coordinator::{GroupRequest, GroupResponse, OffsetToCommit, Sender};
use crate::session::types::{
    CommittedOffset, ErrorCode, KafkaResult, Membership, TopicPartition, TransactionalProducer,
};

const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorNotAvailable;
/// The max size of the metadata of all offsets in one commit, which is one message to the leader.
pub const MAX_TOTAL_METADATA_BYTES: usize = 16 << 20;

/// What the checks of one commit's offsets share.
struct Committer {
    group: SubscriberKey,
    /// The coordinator rejects the commit if this claim is false.
    is_member: bool,
    /// Whether the offsets stay pending, which takes memory even where they replace others.
    in_transaction: bool,
    /// Whether the caller may add an offset from outside, once that has been checked.
    may_add: Option<KafkaResult<()>>,
    /// The partitions that the commit resets.
    resets: BTreeSet<TopicPartition>,
}

/// What committing one offset would change.
struct Change {
    topic: u64,
    partition: u16,
    grows_index: bool,
    /// Whether it comes from outside, and the group has no Kafka commit in the partition.
    adds_from_outside: bool,
    cursor_before: Option<u64>,
}

impl Committer {
    fn is_outside(&self, state: &State, topic: &str) -> bool {
        !(self.is_member && state.kafka().has_members(topic, &self.group))
    }

    fn change(&self, state: &State, commit: &CommittedOffset) -> KafkaResult<Change> {
        let located = locate(state, &commit.at)?;
        let channel = located.partition.channel();
        let group = self.group.name();

        Ok(Change {
            topic: located.topic.id().0,
            partition: located.number,
            grows_index: self.in_transaction || channel.kafka().offset_growth(group, &commit.metadata) > 0,
            adds_from_outside: !channel.kafka().has_commit(group) && self.is_outside(state, &commit.at.topic),
            cursor_before: channel.cursor(&self.group),
        })
    }
}

impl KafkaOffsets<'_> {
    /// Commits offsets. An error that concerns the group is the result of each.
    pub async fn commit_offsets(self, membership: Membership, offsets: Vec<CommittedOffset>) -> Vec<KafkaResult<()>> {
        self.send_offsets(None, membership, offsets).await
    }

    /// Like [`Self::commit_offsets`], but the offsets take effect when the producer commits its open transaction.
    pub async fn commit_in_transaction(
        self,
        producer: &TransactionalProducer,
        membership: Membership,
        offsets: Vec<CommittedOffset>,
    ) -> Vec<KafkaResult<()>> {
        match self.kafka.transactions().admit_producer(producer).await {
            Ok(producer) => self.send_offsets(Some(producer.into()), membership, offsets).await,
            Err(error) => vec![Err(error); offsets.len()],
        }
    }

    async fn send_offsets(
        self,
        sender: Option<Sender>,
        membership: Membership,
        offsets: Vec<CommittedOffset>,
    ) -> Vec<KafkaResult<()>> {
        let mut committer = match self.begin_commit(&membership, &offsets, sender.is_some()).await {
            Ok(committer) => committer,
            Err(error) => return vec![Err(error); offsets.len()],
        };

        let mut valid = Vec::new();
        let mut results = Vec::with_capacity(offsets.len());
        for offset in offsets {
            results.push(self.check_offset(&mut committer, offset).map(|offset| valid.push(offset)));
        }
        if valid.is_empty() {
            return results;
        }

        let topics: Vec<u64> = valid.iter().map(|offset| offset.topic).collect();
        let (committed, error) =
            match self.kafka.groups().ask(GroupRequest::Commit { membership, offsets: valid, sender }).await {
                Ok(GroupResponse::Each(committed)) => (committed, unavailable()),
                Ok(_) => (Vec::new(), unavailable()),
                Err(error) => (Vec::new(), error),
            };
        self.warn_of_budget(committer.group.name(), &committed);

        let topics = topics.into_iter().zip(&committed).filter(|(_, it)| it.is_ok()).map(|(topic, _)| topic).collect();
        Box::pin(self.kafka.groups().record_committer(committer.group.name(), topics)).await;

        let mut committed = committed.into_iter();
        for result in results.iter_mut().filter(|result| result.is_ok()) {
            *result = committed.next().unwrap_or_else(|| Err(error.clone()));
        }
        results
    }

    /// Checks a commit as a whole, and lets this node catch up if its lag could change the result of an offset.
    async fn begin_commit(
        self,
        membership: &Membership,
        offsets: &[CommittedOffset],
        in_transaction: bool,
    ) -> KafkaResult<Committer> {
        let group = SubscriberKey::group(&self.kafka.groups().check_group(&membership.group)?);
        check_total_metadata(offsets)?;
        let committer = Committer {
            group,
            is_member: membership.generation >= 0,
            in_transaction,
            may_add: None,
            resets: BTreeSet::new(),
        };

        let needs_barrier = self.kafka.read(|state| {
            offsets.iter().any(|it| committer.is_outside(state, &it.at.topic) || locate(state, &it.at).is_err())
        });
        if needs_barrier {
            self.kafka.barrier(UNAVAILABLE).await?;
        }
        Ok(committer)
    }

    fn check_offset(self, committer: &mut Committer, commit: CommittedOffset) -> KafkaResult<OffsetToCommit> {
        self.kafka.check(&commit.at.topic, Action::Read)?;
        let change = self.kafka.read(|state| committer.change(state, &commit))?;

        if commit.metadata.len() > MAX_COMMIT_METADATA_BYTES {
            let problem = format!("the metadata exceeds {MAX_COMMIT_METADATA_BYTES} bytes");
            return Err(ErrorCode::OffsetMetadataTooLarge.because(problem));
        }
        // As for native subscribers, a node with a full index moves the offsets that it has, and adds nothing.
        if let Some(error) = self.kafka.gateway().arrivals().full_index_error().filter(|_| change.grows_index) {
            return Err(UNAVAILABLE.because(error.to_string()));
        }

        let mut audit = Bytes::new();
        if change.adds_from_outside {
            // An offset in a foreign topic would lock the group's own clients out.
            let group = committer.group.name();
            committer.may_add.get_or_insert_with(|| self.kafka.groups().check_committed_topics(group)).clone()?;

            if let Some(before) = change.cursor_before {
                audit = self.check_reset(committer, &commit, before)?;
            }
        }

        // KafkaJS resets a group by committing -1 or -2, and expects to read that back.
        let offset = commit.offset.cast_unsigned();
        Ok(OffsetToCommit {
            topic: change.topic,
            partition: change.partition,
            offset,
            metadata: commit.metadata,
            audit,
        })
    }

    /// Checks the reset of a native group, and returns the operation that stores its audit record.
    fn check_reset(self, committer: &mut Committer, commit: &CommittedOffset, before: u64) -> KafkaResult<Bytes> {
        self.kafka.check(&commit.at.topic, Action::Write)?;
        // Repeats would flood the audit trail.
        if !committer.resets.insert(commit.at.clone()) {
            return Err(ErrorCode::InvalidRequest.because("the commit names the partition twice"));
        }

        let event = event("subscriber.reset", &commit.at.topic).with("group", committer.group.name());
        let event =
            event.with("partition", commit.at.partition).with("offsetBefore", before).with("offset", commit.offset);

        Ok(self.kafka.admin().audit_operation(event).map(|record| record.to_bytes()).unwrap_or_default())
    }

    /// Logs that the coordinator had no space for an offset, because the response to a commit has no message.
    fn warn_of_budget(self, group: &str, results: &[KafkaResult<()>]) {
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        let Some(error) = errors.find(|error| error.code == ErrorCode::OffsetMetadataTooLarge) else { return };

        let now = self.kafka.service.runtime.clock.now();
        let problem: &str = &error.message;
        if let Some(count) = self.kafka.service.rejections.admit(now, problem) {
            tracing::warn!(
                group,
                client = &*self.kafka.client,
                count,
                problem,
                "rejected the commit of a Kafka client"
            );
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
