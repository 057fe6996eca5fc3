//! Keeps a connection's batches in order while the state machine cannot.
//!
//! It accepts any sequence from a producer that it may have forgotten, and any used one after an abort. If the first batch
//! then failed and a pipelined second one were stored, the first could never follow, and librdkafka would even report it
//! as delivered.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{BatchId, ChannelId};
use kubemq_runtime::Instant;

/// A batch that has not been sent again for this long holds back no others.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The max number of batches that are remembered.
const MAX_BATCHES: usize = 16_384;

/// A batch of an idempotent producer, and where it goes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BatchKey {
    topic: ChannelId,
    partition: u16,
    producer: u64,
    epoch: u16,
    sequence: u32,
}

impl BatchKey {
    pub(super) fn new(topic: ChannelId, partition: u16, BatchId { producer, epoch, sequence }: BatchId) -> Self {
        Self { topic, partition, producer, epoch, sequence }
    }

    fn first(self) -> Self {
        Self { sequence: 0, ..self }
    }
}

struct SentBatch {
    sent_at: Instant,
    /// If the client was asked to retry it: the last log entry that was applied before that response.
    rejected_after: Option<u64>,
}

impl SentBatch {
    fn is_recent(&self, now: Instant) -> bool {
        now.since(self.sent_at) < RETRY_TIMEOUT
    }
}

/// What a connection knows about a batch that has arrived.
pub(super) struct Arrival {
    /// Whether it is remembered, and can overtake none.
    pub(super) is_first: bool,
    /// For a retry, what [`Unconfirmed::reject`] was given.
    pub(super) rejected_after: Option<u64>,
}

/// The batches of a connection that are in flight or have failed.
#[derive(Default)]
pub(super) struct Unconfirmed(BTreeMap<BatchKey, SentBatch>);

impl Unconfirmed {
    /// Remembers a batch that has arrived, if there is space.
    pub(super) fn add(&mut self, key: BatchKey, now: Instant) -> Arrival {
        if !self.0.contains_key(&key) && self.0.len() >= MAX_BATCHES {
            self.0.retain(|_, batch| batch.is_recent(now));
            if self.0.len() >= MAX_BATCHES {
                return Arrival { is_first: false, rejected_after: None };
            }
        }

        let batch = self.0.entry(key).or_insert(SentBatch { sent_at: now, rejected_after: None });
        batch.sent_at = now;
        let rejected_after = batch.rejected_after;

        Arrival { is_first: self.earlier(key, now).next().is_none(), rejected_after }
    }

    /// Records that the client is asked to retry a batch, after the log entry `applied`.
    pub(super) fn reject(&mut self, key: BatchKey, applied: u64) {
        if let Some(batch) = self.0.get_mut(&key) {
            batch.rejected_after = Some(applied);
        }
    }

    /// Forgets a stored batch, and those before it.
    pub(super) fn confirm(&mut self, key: BatchKey) {
        self.0.extract_if(key.first()..=key, |_, _| true).for_each(drop);
    }

    /// Returns whether the client was asked to retry an earlier batch.
    pub(super) fn follows_rejected(&self, key: BatchKey, now: Instant) -> bool {
        self.earlier(key, now).any(|batch| batch.rejected_after.is_some())
    }

    fn earlier(&self, key: BatchKey, now: Instant) -> impl Iterator<Item = &SentBatch> {
        self.0.range(key.first()..key).map(|(_, batch)| batch).filter(move |batch| batch.is_recent(now))
    }
}
