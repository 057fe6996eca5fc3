//! Applies the [operations](KafkaOperation) behind Kafka's topics, producers, groups and transactions.
//!
//! [`KafkaView`] reads that part of the state. Each operation is a function of its module, or a method of `KafkaState` if
//! it needs no channel.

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

use std::collections::BTreeSet;

use bytes::Bytes;

use self::append::append_records;
pub(super) use self::append::index_event;
use self::commits::{delete_group, set_cursor, set_group};
pub(super) use self::commits::{forget_commit, forget_commits_without_cursor, touch_active_cursors};
use self::generations::Generations;
use self::mirror::copy_records;
use self::sources::{MirrorSources, set_source_starts};
use self::split::trim_after_split;
pub(super) use self::topics::remove_topic;
use self::topics::set_topic;
use self::transactions::{add_offset, run_transaction};
use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::effect::{OperationError, Outcome};
use crate::groups::Groups;
use crate::levels::Feature;
use crate::name::ChannelId;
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
    /// The channels with committed or pending offsets, so that a request about a group need not visit all channels.
    pub(crate) with_offsets: BTreeSet<ChannelId>,
}

impl KafkaState {
    /// Records whether a channel has offsets.
    pub(crate) fn track_offsets(&mut self, channel: &Channel) {
        if channel.kafka().offset_bytes() > 0 {
            self.with_offsets.insert(channel.id());
        } else {
            self.with_offsets.remove(&channel.id());
        }
    }
}

/// Reads a [`State`] as Kafka's topics, partitions, producers, groups and transactions.
#[derive(Clone, Copy, Debug)]
pub struct KafkaView<'a> {
    state: &'a State,
}

impl State {
    /// Returns the state as Kafka sees it.
    #[inline]
    #[must_use]
    pub fn kafka(&self) -> KafkaView<'_> {
        KafkaView { state: self }
    }
}

impl<'a> KafkaView<'a> {
    /// Returns the Kafka groups.
    #[must_use]
    pub fn groups(self) -> &'a Groups {
        &self.state.kafka.groups
    }

    /// Returns when the producer state that has been unused for longest was last used, in nanoseconds.
    #[must_use]
    pub fn oldest_producer_use(self) -> Option<u64> {
        self.state.kafka.producers.oldest_use()
    }
}

impl KafkaState {
    fn require_coordinator(&self, epoch: u64) -> Result<(), OperationError> {
        if epoch == self.groups.epoch { Ok(()) } else { Err(OperationError::Fenced) }
    }
}

/// Runs the operation at `at`, which `following` follow in their batch. Adds its outcome to `results`, and those of
/// the followers that must not run on their own.
pub(crate) fn apply(
    state: &mut State,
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
        Some(followers) => run(state, at, operation, followers, context),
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
pub(crate) fn run(
    state: &mut State,
    at: Reference,
    operation: KafkaOperation,
    followers: &[Bytes],
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::Kafka)?;
    if followers.len() != usize::from(operation.followers()) {
        return Err(OperationError::Malformed);
    }
    match operation {
        KafkaOperation::Append(append) => append_records(state, at, append, followers, context),
        KafkaOperation::CopyRecords(copy) => copy_records(state, at, copy, followers, context),
        KafkaOperation::SetSourceStarts { topic, starts } => set_source_starts(state, topic, &starts),
        KafkaOperation::NewProducer { min } => Ok(Outcome::ProducerId { id: state.kafka.producers.new_id(min) }),
        KafkaOperation::ForgetProducers { before } => {
            state.kafka.producers.forget_unused(before);
            Ok(Outcome::Recorded)
        }
        KafkaOperation::TrimAfterSplit { topic, upto } => trim_after_split(state, topic, upto, context),
        KafkaOperation::SetTopic(change) => set_topic(state, at, &change, followers, context),
        KafkaOperation::SetCursor(commit) => {
            state.kafka.require_coordinator(commit.epoch)?;
            match commit.sender {
                Some(sender) => add_offset(state, at, sender, commit),
                None => set_cursor(state, at, commit, context),
            }
        }
        KafkaOperation::Transaction(operation) => run_transaction(state, at, &operation, context),
        KafkaOperation::NewCoordinator { epoch } => {
            state.kafka.require_coordinator(epoch.checked_sub(1).ok_or(OperationError::Fenced)?)?;
            state.kafka.groups.epoch = epoch;
            Ok(Outcome::Recorded)
        }
        KafkaOperation::SetGroup { epoch, name, group } => {
            state.kafka.require_coordinator(epoch)?;
            match group {
                Some(group) => set_group(state, &name, group, context.time),
                None => Ok(delete_group(state, at, &name, context)),
            }
        }
    }
}
