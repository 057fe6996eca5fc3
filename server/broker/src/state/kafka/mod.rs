//! Applies the [operations](KafkaOperation) behind Kafka's topics, producers, groups and transactions.

pub(crate) mod active_producers;
mod append;
mod commits;
pub(crate) mod generations;
mod mirror;
pub(crate) mod partition;
pub(crate) mod records;
pub(crate) mod sources;
pub(crate) mod split;
mod topics;
pub(crate) mod transactions;

use bytes::Bytes;

use self::generations::Generations;
use self::sources::MirrorSources;
use super::{ApplyContext, State};
use crate::effect::{OperationError, Outcome};
use crate::groups::Groups;
use crate::levels::Feature;
use crate::operation::KafkaOperation;
use crate::producers::Producers;
use crate::reference::Reference;
use crate::transactions::Transactions;

/// The part of Kafka's state that belongs to no single channel.
#[derive(Clone, Debug, Default)]
pub(crate) struct KafkaState {
    pub(crate) producers: Producers,
    pub(crate) groups: Groups,
    pub(crate) transactions: Transactions,
    pub(crate) generations: Generations,
    pub(crate) sources: MirrorSources,
    /// False if no channel has a [`TopicState`](crate::topic::TopicState), which saves each native event a lookup.
    pub(crate) may_have_topics: bool,
    /// False if no topic is a mirror, which saves another.
    pub(crate) may_have_mirrors: bool,
}

impl State {
    /// Runs the operation at `at`, which `following` follow in their batch. Adds its outcome to `results`, and those of
    /// the followers that must not run on their own.
    pub(crate) fn apply_kafka(
        &mut self,
        at: Reference,
        operation: KafkaOperation,
        following: &[Bytes],
        results: &mut Vec<Outcome>,
        context: &mut ApplyContext,
    ) {
        let count = usize::from(operation.followers());
        let is_append = matches!(operation, KafkaOperation::Append(_) | KafkaOperation::CopyRecords(_));
        let outcome = match following.get(..count) {
            Some(_) if usize::from(at.part()) + count > usize::from(u16::MAX) => Err(OperationError::Exhausted),
            Some(followers) => self.run_kafka(at, operation, followers, context),
            None => Err(OperationError::Malformed),
        };
        match outcome {
            Ok(outcome) => {
                results.push(outcome);
                results.extend(std::iter::repeat_n(Outcome::Recorded, if is_append { count } else { 0 }));
            }
            Err(error) => results.extend(std::iter::repeat_n(Outcome::Rejected(error), 1 + count.min(following.len()))),
        }
    }

    /// Runs an operation, given exactly its followers.
    pub(crate) fn run_kafka(
        &mut self,
        at: Reference,
        operation: KafkaOperation,
        followers: &[Bytes],
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Kafka)?;
        if followers.len() != usize::from(operation.followers()) {
            return Err(OperationError::Malformed);
        }
        match operation {
            KafkaOperation::Append(append) => self.append(at, append, followers, context),
            KafkaOperation::CopyRecords(copy) => self.copy_records(at, copy, followers, context),
            KafkaOperation::SetSourceStarts { topic, starts } => self.set_source_starts(topic, &starts),
            KafkaOperation::NewProducer { min } => Ok(Outcome::ProducerId { id: self.kafka.producers.new_id(min) }),
            KafkaOperation::ForgetProducers { before } => {
                self.kafka.producers.forget_unused(before);
                Ok(Outcome::Recorded)
            }
            KafkaOperation::TrimAfterSplit { topic, upto } => self.trim_after_split(topic, upto, context),
            KafkaOperation::SetTopic(change) => self.set_topic(at, &change, followers, context),
            KafkaOperation::SetCursor(commit) => {
                self.require_coordinator(commit.epoch)?;
                match commit.sender {
                    Some(sender) => self.add_offset(at, sender, commit),
                    None => self.set_cursor(at, commit, context),
                }
            }
            KafkaOperation::Transaction(operation) => self.run_transaction(at, &operation, context),
            KafkaOperation::NewCoordinator { epoch } => {
                self.require_coordinator(epoch.checked_sub(1).ok_or(OperationError::Fenced)?)?;
                self.kafka.groups.epoch = epoch;
                Ok(Outcome::Recorded)
            }
            KafkaOperation::SetGroup { epoch, name, group } => {
                self.require_coordinator(epoch)?;
                match group {
                    Some(group) => self.set_group(&name, group, context.time),
                    None => Ok(self.delete_group(at, &name, context)),
                }
            }
        }
    }

    fn require_coordinator(&self, epoch: u64) -> Result<(), OperationError> {
        if epoch == self.kafka.groups.epoch { Ok(()) } else { Err(OperationError::Fenced) }
    }

    /// Returns the Kafka groups.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.kafka.groups
    }

    /// Returns when the producer state that has been unused for longest was last used, in nanoseconds.
    #[must_use]
    pub fn oldest_producer_use(&self) -> Option<u64> {
        self.kafka.producers.oldest_use()
    }
}
