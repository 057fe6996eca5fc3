//! The state of Kafka's idempotent producers: for each producer and partition, the epoch and the latest batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::effect::OperationError;
use crate::limits::{MAX_APPEND_RECORDS, MAX_BATCH_RECORDS, MAX_PRODUCER_STATES, PRODUCER_BATCHES_KEPT};
use crate::name::ChannelId;
use crate::operation::BatchId;

/// A producer's sequences wrap to 0 at this number.
const SEQUENCE_MODULUS: u64 = 1 << 31;
/// How many appends a producer's latest batches can take, if each is stored in parts.
const MAX_PARTS_KEPT: usize = PRODUCER_BATCHES_KEPT * MAX_BATCH_RECORDS.div_ceil(MAX_APPEND_RECORDS);

impl BatchId {
    /// Returns the id of the batch that starts `records` records later.
    #[must_use]
    pub fn after(self, records: usize) -> Self {
        Self { sequence: ((u64::from(self.sequence) + records as u64) % SEQUENCE_MODULUS) as u32, ..self }
    }
}

/// One producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProducerKey {
    pub(crate) topic: ChannelId,
    pub(crate) partition: u16,
    pub(crate) producer: u64,
}

/// A batch that was stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredBatch {
    /// The producer's sequence of the first record.
    pub(crate) sequence: u32,
    pub(crate) count: u16,
    /// The partition's sequence of the first record.
    pub(crate) stored_as: u64,
    /// When it was stored, in nanoseconds.
    pub(crate) time: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct ProducerState {
    pub(crate) epoch: u16,
    /// The latest batches of that epoch, oldest first. After an abort, an empty one keeps the next sequence.
    pub(crate) batches: Vec<StoredBatch>,
}

impl ProducerState {
    pub(crate) fn last_used(&self) -> u64 {
        self.batches.last().map_or(0, |batch| batch.time)
    }

    fn is_after_abort(&self) -> bool {
        self.batches.last().is_some_and(|batch| batch.count == 0)
    }

    /// After an abort, returns how far a batch of the same epoch starts before the next sequence, unless it starts after it.
    fn rewind_after_abort(&self, batch: BatchId) -> Option<u64> {
        if !self.is_after_abort() || batch.epoch != self.epoch {
            return None;
        }

        let behind = (self.next_sequence() + SEQUENCE_MODULUS).wrapping_sub(batch.sequence.into()) % SEQUENCE_MODULUS;
        (behind < SEQUENCE_MODULUS / 2).then_some(behind)
    }

    /// Returns the producer's sequence of its last record.
    pub(crate) fn last_sequence(&self) -> u32 {
        ((self.next_sequence() + SEQUENCE_MODULUS - 1) % SEQUENCE_MODULUS) as u32
    }

    fn next_sequence(&self) -> u64 {
        self.batches.last().map_or(0, |batch| (u64::from(batch.sequence) + u64::from(batch.count)) % SEQUENCE_MODULUS)
    }
}

#[derive(Clone, Debug, Default)]
struct Table {
    states: BTreeMap<ProducerKey, ProducerState>,
    /// The same keys by the time of their last batch, except those that are pinned.
    by_age: BTreeSet<(u64, ProducerKey)>,
}

/// The epochs and latest batches of all idempotent producers, used to detect retries. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    /// The last producer id that was issued.
    pub(crate) last_id: u64,
    /// The highest id of which a state was ever removed.
    pub(crate) highest_forgotten: u64,
    table: Arc<Table>,
}

impl Producers {
    /// Issues an id that is at least `min`.
    pub(crate) fn new_id(&mut self, min: u64) -> u64 {
        self.last_id = self.last_id.saturating_add(1).max(min);
        self.last_id
    }

    /// Returns whether a batch would be stored although an earlier one is missing: after an abort, or if its producer may
    /// have been forgotten.
    pub(crate) fn could_overtake(&self, key: ProducerKey, batch: BatchId) -> bool {
        match self.table.states.get(&key) {
            Some(state) => state.rewind_after_abort(batch).is_some(),
            None => key.producer <= self.highest_forgotten,
        }
    }

    /// Returns whether a batch would be stored under a sequence that its producer used before its last abort.
    pub(crate) fn reuses_sequence(&self, key: ProducerKey, batch: BatchId) -> bool {
        self.table.states.get(&key).and_then(|state| state.rewind_after_abort(batch)).is_some_and(|behind| behind > 0)
    }

    /// Checks a batch of `count` records. If it is a retry, returns the batch that was stored.
    pub(crate) fn check(
        &self,
        key: ProducerKey,
        batch: BatchId,
        count: u16,
    ) -> Result<Option<StoredBatch>, OperationError> {
        let is_next = match self.table.states.get(&key) {
            // A producer that was never forgotten must start at 0, or its first batch would be lost unnoticed.
            None => batch.sequence == 0 || key.producer <= self.highest_forgotten,
            Some(state) if batch.epoch < state.epoch => return Err(OperationError::StaleProducerEpoch),
            Some(state) if batch.epoch > state.epoch => batch.sequence == 0,
            Some(state) if state.is_after_abort() => state.rewind_after_abort(batch).is_some(),
            Some(state) => {
                let is_retry = |stored: &&StoredBatch| stored.sequence == batch.sequence && stored.count == count;
                if let Some(stored) = state.batches.iter().find(is_retry) {
                    return Ok(Some(*stored));
                }
                u64::from(batch.sequence) == state.next_sequence()
            }
        };
        if is_next { Ok(None) } else { Err(OperationError::OutOfOrderSequence) }
    }

    /// Records a batch that has passed [`Producers::check`]. With `allows_parts`, a full append may be only a part of
    /// the client's batch, so more appends are remembered while there is one.
    pub(crate) fn record(&mut self, key: ProducerKey, epoch: u16, batch: StoredBatch, allows_parts: bool) {
        if self.table.states.len() >= MAX_PRODUCER_STATES && !self.table.states.contains_key(&key) {
            self.forget_oldest();
        }
        let table = Arc::make_mut(&mut self.table);
        let state = table.states.entry(key).or_insert(ProducerState { epoch, batches: Vec::new() });
        table.by_age.remove(&(state.last_used(), key));
        if state.epoch != epoch {
            state.epoch = epoch;
            state.batches.clear();
        }

        let has_parts = allows_parts && state.batches.iter().any(|it| usize::from(it.count) == MAX_APPEND_RECORDS);
        let kept = if has_parts { MAX_PARTS_KEPT } else { PRODUCER_BATCHES_KEPT };
        while state.batches.len() >= kept {
            state.batches.remove(0);
        }

        state.batches.push(batch);
        table.by_age.insert((batch.time, key));
    }

    /// Stops taking any batch for a retry, after an abort. librdkafka may give the sequences of aborted batches to its
    /// next one, so that may start at any sequence that was used.
    pub(crate) fn forget_batches(&mut self, key: ProducerKey) {
        let Some(state) = Arc::make_mut(&mut self.table).states.get_mut(&key) else { return };
        let sequence = state.next_sequence() as u32;

        state.batches = vec![StoredBatch { sequence, count: 0, stored_as: 0, time: state.last_used() }];
    }

    /// Keeps a state from being evicted, while its producer has records of an open transaction in its partition.
    pub(crate) fn pin(&mut self, key: ProducerKey) {
        if let Some(last_used) = self.table.states.get(&key).map(ProducerState::last_used) {
            Arc::make_mut(&mut self.table).by_age.remove(&(last_used, key));
        }
    }

    /// Undoes [`Producers::pin`].
    pub(crate) fn unpin(&mut self, key: ProducerKey) {
        if let Some(last_used) = self.table.states.get(&key).map(ProducerState::last_used) {
            Arc::make_mut(&mut self.table).by_age.insert((last_used, key));
        }
    }

    /// Returns the number of pinned states.
    pub(crate) fn pinned(&self) -> usize {
        self.table.states.len() - self.table.by_age.len()
    }

    /// Returns when the state that has been unused for longest was last used.
    pub(crate) fn oldest_use(&self) -> Option<u64> {
        self.table.by_age.first().map(|(time, _)| *time)
    }

    /// Removes the states that were last used before `time`.
    pub(crate) fn forget_unused(&mut self, before: u64) {
        while self.oldest_use().is_some_and(|used| used < before) {
            self.forget_oldest();
        }
    }

    /// Removes the states of a deleted topic.
    pub(crate) fn forget_topic(&mut self, topic: ChannelId) {
        let first = ProducerKey { topic, partition: 0, producer: 0 };
        while let Some(key) = self.table.states.range(first..).next().map(|(key, _)| *key)
            && key.topic == topic
        {
            self.forget(key);
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, key)) = self.table.by_age.first() {
            self.forget(*key);
        }
    }

    fn forget(&mut self, key: ProducerKey) {
        let table = Arc::make_mut(&mut self.table);
        if let Some(state) = table.states.remove(&key) {
            table.by_age.remove(&(state.last_used(), key));
        }
        // A client may invent an id. That must not exempt all future producers from starting at 0.
        self.highest_forgotten = self.highest_forgotten.max(key.producer.min(self.last_id));
    }

    /// Returns the states in one partition, by producer id.
    pub(crate) fn of_partition(&self, topic: ChannelId, partition: u16) -> impl Iterator<Item = (u64, &ProducerState)> {
        let first = ProducerKey { topic, partition, producer: 0 };
        let last = ProducerKey { producer: u64::MAX, ..first };

        self.table.states.range(first..=last).map(|(key, state)| (key.producer, state))
    }

    /// Returns all states by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ProducerKey, &ProducerState)> {
        self.table.states.iter()
    }

    /// Restores a state from a snapshot. Returns `None` if it is out of order or exceeds a limit.
    pub(crate) fn restore(&mut self, key: ProducerKey, state: ProducerState) -> Option<()> {
        let table = Arc::make_mut(&mut self.table);
        let is_valid = table.states.last_key_value().is_none_or(|(last, _)| *last < key)
            && table.states.len() < MAX_PRODUCER_STATES
            && (1..=MAX_PARTS_KEPT).contains(&state.batches.len());
        is_valid.then(|| {
            table.by_age.insert((state.last_used(), key));
            table.states.insert(key, state);
        })
    }
}
