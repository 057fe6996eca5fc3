//! Finds the greatest timestamp in a partition.
//!
//! The time index has only upper bounds, because aborts, compaction and retention remove events from its spans. So spans
//! are read in the order of their bounds, until none of the rest can have a greater timestamp.

use std::cmp::Reverse;
use std::ops::Range;

use kubemq_broker::{ChannelId, TimeSpan};
use kubemq_gateway::limits::subscription::FETCH_BYTES;
use kubemq_replica::Unavailable;

use super::fetch::{KafkaReader, to_record};
use super::search::MAX_SCAN_BYTES;
use super::signed;

/// Events whose timestamps are at most `bound`.
struct Candidate {
    channel: ChannelId,
    sequences: Range<u64>,
    bound: i64,
}

/// What a search has read so far.
#[derive(Default)]
struct Found {
    greatest: i64,
    bytes_read: u64,
}

impl KafkaReader<'_> {
    /// Returns the greatest timestamp of these events, and at least 0. After [`MAX_SCAN_BYTES`], it returns the greatest
    /// so far.
    pub(super) async fn max_timestamp(self, extents: &[(ChannelId, Range<u64>)]) -> Result<i64, Unavailable> {
        let mut found = Found::default();
        let mut candidates = Vec::new();
        for (channel, sequences) in extents {
            candidates.extend(self.indexed_candidates(*channel, sequences));
            found.greatest = found.greatest.max(self.max_unindexed_timestamp(*channel, sequences).await?);
        }

        candidates.sort_by_key(|candidate| Reverse(candidate.bound));
        for candidate in candidates {
            if candidate.bound <= found.greatest || found.bytes_read >= MAX_SCAN_BYTES {
                break;
            }
            self.read_timestamps(candidate.channel, candidate.sequences, &mut found).await?;
        }
        Ok(found.greatest)
    }

    fn indexed_candidates(self, channel: ChannelId, sequences: &Range<u64>) -> Vec<Candidate> {
        let spans = self.kafka.read(|state| state.channel_by_id(channel).map(|it| it.kafka().time_spans(sequences)));
        let clock = self.kafka.service.time.wall_clock();

        let candidate = |TimeSpan { sequences, greatest, stored_from }| {
            let stored_ms = clock.latest_between(stored_from, greatest.stored_at) / 1_000_000;
            Candidate { channel, sequences, bound: signed(greatest.timestamp_ms.max(stored_ms)) }
        };
        spans.into_iter().flatten().map(candidate).collect()
    }

    /// The events before the index have the times of their entries. Those rise, except where the clock was set back.
    async fn max_unindexed_timestamp(self, channel: ChannelId, sequences: &Range<u64>) -> Result<i64, Unavailable> {
        let indexed = self
            .kafka
            .read(|state| state.channel_by_id(channel).map_or(0, |channel| channel.kafka().time_index_start()));
        let unindexed = sequences.start..indexed.min(sequences.end);
        if unindexed.is_empty() {
            return Ok(0);
        }

        let index = self.kafka.service.messages.index();
        let mut ends = vec![unindexed.end];
        for time in self.kafka.service.time.wall_clock().setbacks() {
            ends.push(index.first_event_from(channel, time).await?.min(unindexed.end));
        }
        ends.dedup();

        let mut found = Found::default();
        for end in ends {
            // Compaction may have removed the event just before the end.
            let last = index.messages(channel, end.saturating_sub(1), true, 1).await?.pop();
            if let Some(last) = last.filter(|last| unindexed.contains(&last.sequence)) {
                self.read_timestamps(channel, last.sequence..last.sequence + 1, &mut found).await?;
            }
        }
        Ok(found.greatest)
    }

    async fn read_timestamps(
        self,
        channel: ChannelId,
        mut sequences: Range<u64>,
        found: &mut Found,
    ) -> Result<(), Unavailable> {
        let reader = self.kafka.service.messages.events();
        loop {
            let plan = reader.plan(channel, sequences.clone(), FETCH_BYTES).await?;
            reader.download(&plan).await?;
            let _memory = self.kafka.gateway().response_budget().reserve(plan.bytes(0));
            let read = reader.read(&plan).await.or_error()?;
            let Some(next) = read.next_sequence() else { return Ok(()) };

            let clock = self.kafka.service.time.wall_clock();
            let timestamps = read.events.iter().filter_map(|event| Some(to_record(event, &clock)?.timestamp));
            found.greatest = timestamps.fold(found.greatest, i64::max);
            found.bytes_read += plan.bytes(0);

            sequences.start = next;
            tokio::task::yield_now().await;
        }
    }
}
