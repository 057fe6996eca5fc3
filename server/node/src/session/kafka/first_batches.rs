//! Keeps a connection's batches in order while the state machine cannot.
//!
//! It accepts any sequence from a producer that it may have forgotten. If that producer's first batch failed and a
//! pipelined second one were stored, the first could never follow, and librdkafka would even report it as delivered.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::ChannelId;
use kubemq_runtime::Instant;

use super::connection::BatchKey;

/// A first batch that has not been sent again for this long holds back no others.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The max number of first batches that are remembered.
const MAX_BATCHES: usize = 4096;

/// For each topic, partition, producer and epoch: the lowest sequence, and when it was last sent.
#[derive(Default)]
pub(super) struct FirstBatches(BTreeMap<(ChannelId, u16, u64, u16), (u32, Instant)>);

impl FirstBatches {
    /// Returns false for a batch that must wait until an earlier one is stored.
    pub(super) fn admit(&mut self, BatchKey { topic, partition, id }: BatchKey, now: Instant) -> bool {
        let key = (topic, partition, id.producer, id.epoch);
        let is_recent = |sent_at: Instant| now.since(sent_at) < RETRY_TIMEOUT;
        if self.0.get(&key).is_some_and(|(first, sent_at)| *first < id.sequence && is_recent(*sent_at)) {
            return false;
        }

        if self.0.len() >= MAX_BATCHES {
            self.0.retain(|_, (_, sent_at)| is_recent(*sent_at));
        }
        if self.0.len() >= MAX_BATCHES && !self.0.contains_key(&key) {
            return false;
        }

        self.0.insert(key, (id.sequence, now));
        true
    }
}
