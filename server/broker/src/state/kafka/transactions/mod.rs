//! Applies the [operations](TransactionOperation) that begin and end transactions, and fence their producers.

pub(crate) mod records;
mod writes;

pub(super) use self::writes::{add_offset, add_records};
use super::commits::store_commit;
use super::{KafkaState, KafkaView};
use crate::channel::Removed;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::limits::{MAX_OPEN_TRANSACTIONS, MAX_TRANSACTIONAL_IDS};
use crate::name::{ChannelId, Name};
use crate::operation::{ProducerEpoch, RequestOrigin, TransactionOperation};
use crate::options::KeyHash;
use crate::producers::ProducerKey;
use crate::reference::Reference;
use crate::state::{ApplyContext, State};
use crate::transactions::{AppliedRequest, Ending, OpenTransaction, TransactionalId, Transactions, Written};

/// The last epoch that a producer gets. Kafka's epochs are signed, and one more is needed to fence it after a timeout.
const LAST_EPOCH: u16 = i16::MAX as u16 - 1;

/// The fields of a [`TransactionOperation::Init`] apart from the name.
#[derive(Clone, Copy)]
struct Init {
    client: KeyHash,
    timeout_ms: u32,
    min_id: u64,
    stated: Option<ProducerEpoch>,
    origin: RequestOrigin,
}

/// The fields of a [`TransactionOperation::EndEpoch`] apart from the name.
#[derive(Clone, Copy)]
struct EpochEnd {
    producer: ProducerEpoch,
    ending: Ending,
    min_id: u64,
}

impl<'a> KafkaView<'a> {
    /// Returns Kafka's transactional ids.
    #[must_use]
    pub fn transactions(self) -> &'a Transactions {
        &self.state.kafka.transactions
    }
}

impl KafkaState {
    /// Returns the successor of a producer. After the last epoch, that has a new producer id.
    fn next_epoch(&mut self, current: Option<ProducerEpoch>, min_id: u64) -> Result<ProducerEpoch, OperationError> {
        if let Some(current) = current.filter(|current| current.epoch < LAST_EPOCH) {
            return Ok(ProducerEpoch { epoch: current.epoch + 1, ..current });
        }

        // At the maximum, the same id would be issued again.
        if self.producers.last_id == u64::MAX {
            return Err(OperationError::Exhausted);
        }
        Ok(ProducerEpoch { id: self.producers.new_id(min_id), epoch: 0 })
    }

    fn begin_transaction(
        &mut self,
        producer: ProducerEpoch,
        origin: RequestOrigin,
        open: OpenTransaction,
    ) -> Result<(), OperationError> {
        let id = self.transactions.check(producer)?;
        if id.open.is_some() {
            return Ok(());
        }

        id.last_end.check_next(origin)?;
        if producer.epoch > LAST_EPOCH {
            return Err(OperationError::StaleProducerEpoch);
        }
        if self.transactions.open_count() >= MAX_OPEN_TRANSACTIONS {
            return Err(OperationError::TransactionLimit);
        }

        self.transactions.update(producer.id, |id| id.open = Some(open));
        Ok(())
    }

    /// Checks a producer's request to end its transaction. Returns false if it repeats the last one.
    fn check_end(
        &self,
        producer: ProducerEpoch,
        ending: Ending,
        origin: RequestOrigin,
    ) -> Result<bool, OperationError> {
        let id = self.transactions.check(producer)?;

        match &id.open {
            Some(open) => {
                let begin = AppliedRequest { connection: open.connection, entry: open.first_entry };
                begin.check_next(origin).map(|()| true)
            }
            None if id.last_ending == Some(ending) => Ok(false),
            None => Err(OperationError::NoTransaction),
        }
    }

    fn forget_idle_ids(&mut self, before: u64) {
        while self.transactions.longest_idle().is_some_and(|id| id.last_used < before) {
            self.forget_longest_idle();
        }
    }

    fn forget_longest_idle(&mut self) {
        if let Some(producer) = self.transactions.longest_idle().map(|id| id.producer.id) {
            self.transactions.remove(producer);
        }
    }
}

pub(super) fn run_transaction(
    state: &mut State,
    at: Reference,
    operation: &TransactionOperation,
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::KafkaTransactions)?;

    match *operation {
        TransactionOperation::Init { ref name, client, timeout_ms, min_id, stated, origin } => {
            let producer =
                init_transactions(state, at, name, Init { client, timeout_ms, min_id, stated, origin }, context)?;
            return Ok(Outcome::Initialized { producer });
        }
        TransactionOperation::Begin { producer, origin } => {
            let open = OpenTransaction::new(at.entry(), context.time, origin.connection);
            state.kafka.begin_transaction(producer, origin, open)?;
        }
        TransactionOperation::End { producer, commits, origin } => {
            let ending = if commits { Ending::Committed } else { Ending::Aborted };
            if state.kafka.check_end(producer, ending, origin)? {
                end_transaction(state, at, producer.id, ending, context);
                state.kafka.transactions.update(producer.id, |id| id.last_end = AppliedRequest::new(origin, at));
            }
        }
        TransactionOperation::EndEpoch { ref name, producer, commits, min_id } => {
            let ending = if commits { Ending::Committed } else { Ending::Aborted };
            let producer = end_epoch(state, at, name, EpochEnd { producer, ending, min_id }, context)?;
            return Ok(Outcome::Initialized { producer });
        }
        TransactionOperation::Abort { producer, first_entry, is_timeout } => {
            let open = state.kafka.transactions.of_producer(producer).and_then(|id| id.open.as_ref());
            open.filter(|open| open.first_entry == first_entry).ok_or(OperationError::Conflict)?;

            let ending = if is_timeout { Ending::TimedOut } else { Ending::ByOperator };
            end_transaction(state, at, producer, ending, context);
            state.kafka.transactions.update(producer, |id| {
                id.previous = Some(id.producer);
                id.producer.epoch += 1;
            });
        }
        TransactionOperation::ForgetIdle { before } => state.kafka.forget_idle_ids(before),
        TransactionOperation::ForgetAll => {
            let producers: Vec<u64> = state.kafka.transactions.iter().map(|id| id.producer.id).collect();
            for producer in producers {
                end_transaction(state, at, producer, Ending::ByOperator, context);
                state.kafka.transactions.remove(producer);
            }
        }
    }
    Ok(Outcome::Recorded)
}

fn init_transactions(
    state: &mut State,
    at: Reference,
    name: &Name,
    Init { client, timeout_ms, min_id, stated, origin }: Init,
    context: &mut ApplyContext,
) -> Result<ProducerEpoch, OperationError> {
    let existing = state.kafka.transactions.get(name.as_str());
    let current = existing.map(|id| id.producer);

    if let Some(id) = existing.filter(|id| stated.is_some_and(|stated| stated != id.producer)) {
        if stated != id.previous {
            return Err(OperationError::StaleProducerEpoch);
        }
        // The producer repeats its request, or has timed out. It may have begun a transaction since.
        if id.producer.epoch <= LAST_EPOCH {
            return Ok(id.producer);
        }
    }

    existing.map_or(Ok(()), |id| id.last_init.check_next(origin))?;

    let producer = state.kafka.next_epoch(current, min_id)?;

    let earlier = current.and_then(|current| {
        end_transaction(state, at, current.id, Ending::Fenced, context);
        state.kafka.transactions.remove(current.id)
    });
    if state.kafka.transactions.count() >= MAX_TRANSACTIONAL_IDS {
        state.kafka.forget_longest_idle();
    }

    state.kafka.transactions.insert(TransactionalId {
        producer,
        previous: stated,
        client,
        timeout_ms,
        last_used: context.time,
        last_ending: None,
        last_abort: 0,
        last_init: AppliedRequest::new(origin, at),
        last_end: AppliedRequest::default(),
        last_offset: AppliedRequest::default(),
        ..earlier.unwrap_or_else(|| TransactionalId::new(name, producer))
    });
    Ok(producer)
}

/// Ends a transaction together with its epoch, and returns the producer of the next one.
fn end_epoch(
    state: &mut State,
    at: Reference,
    name: &Name,
    EpochEnd { producer, ending, min_id }: EpochEnd,
    context: &mut ApplyContext,
) -> Result<ProducerEpoch, OperationError> {
    state.documents.require(Feature::TransactionEpochs)?;
    let id = state.kafka.transactions.get(name.as_str()).ok_or(OperationError::UnknownProducer)?;
    let current = id.producer;

    if producer != current {
        if !has_ended_already(id, producer, ending) {
            return Err(OperationError::StaleProducerEpoch);
        }
        // A timeout may have left an epoch that no producer can use.
        if current.epoch <= LAST_EPOCH {
            return Ok(current);
        }
    } else if id.open.is_none() && ending == Ending::Committed {
        // An abort succeeds, because the producer cannot know whether its first request has arrived.
        return Err(OperationError::NoTransaction);
    }

    let next = state.kafka.next_epoch(Some(current), min_id)?;
    end_transaction(state, at, current.id, ending, context);

    if let Some(id) = state.kafka.transactions.remove(current.id) {
        state.kafka.transactions.insert(TransactionalId {
            producer: next,
            previous: Some(producer),
            last_used: context.time,
            last_ending: Some(ending),
            // The epoch tells the batches of an aborted transaction from later ones.
            last_abort: 0,
            ..id
        });
    }
    Ok(next)
}

/// Ends a producer's transaction, if it has an open one. This cannot fail.
fn end_transaction(state: &mut State, at: Reference, producer: u64, ending: Ending, context: &mut ApplyContext) {
    let open = state.kafka.transactions.update(producer, |id| {
        let open = id.open.take()?;
        id.last_used = context.time;
        id.last_ending = Some(ending);
        if ending == Ending::Aborted {
            id.last_abort = at.entry();
        }
        Some(open)
    });
    let Some(open) = open.flatten() else { return };

    let count = &mut state.kafka.transactions.endings[ending as usize];
    *count = count.saturating_add(1);

    let commits = ending == Ending::Committed;
    for (channel, written) in open.written() {
        end_records(state, *channel, written, commits, context);
    }
    for (topic, partition) in open.partitions() {
        let key = ProducerKey { topic, partition, producer };
        state.kafka.producers.unpin(key);
        if !commits {
            state.kafka.producers.forget_batches(key);
        }
    }

    for (topic, partition, group) in open.offsets() {
        let Ok(id) = state.kafka().partition_id(topic, partition) else { continue };
        if !commits {
            state.update_channel(id, |channel| channel.topic_mut().pending.discard(group, producer));
            continue;
        }

        let commit = state.update_channel(id, |channel| channel.topic_mut().pending.take(group, producer));
        if let Some((group, commit)) = Name::new(group).ok().zip(commit.flatten()) {
            store_commit(state, at, id, &group, commit, context);
        }
    }
}

/// Lets readers pass a transaction's records in one channel, unless that was deleted.
fn end_records(state: &mut State, id: ChannelId, written: &Written, commits: bool, context: &mut ApplyContext) {
    let last_gap_at = state.documents.supports(Feature::GapTrims).then_some(context.time);

    let mut removed = Removed::default();
    let found = state.update_channel(id, |channel| {
        if !commits {
            channel.abort(&written.ranges, &mut removed);
            channel.topic_mut().last_gap_at = last_gap_at;
        }
        channel.topic_mut().open.remove(&written.ranges[0].start);
    });

    if found.is_some() {
        context.report_removed(id, removed);
        context.mark_ready(id);
    }
}

/// Returns whether the last transaction of an id was that of `producer`, and has ended as it requests.
fn has_ended_already(id: &TransactionalId, producer: ProducerEpoch, requested: Ending) -> bool {
    let outcome = id.last_ending.map(|ending| if ending == Ending::TimedOut { Ending::Aborted } else { ending });

    id.previous == Some(producer) && id.open.is_none() && outcome == Some(requested)
}
