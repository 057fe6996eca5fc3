//! Finds the first and next offsets of partitions, and records by their timestamps.

use std::ops::Range;

use futures_util::future::join_all;
use kubemq_broker::{ChannelId, EventTimes};
use kubemq_gateway::limits::subscription::FETCH_BYTES;
use kubemq_policy::access::Action;
use kubemq_replica::Unavailable;
use kubemq_replica::limits::packs::MAX_DOWNLOADS;

use super::fetch::{KafkaReader, readable_offsets, to_record};
use super::{locate, signed, storage_error};
use crate::session::types::{ErrorCode, FoundOffset, Isolation, KafkaResult, OffsetQuery, TopicPartition};

/// How much a search reads in one partition. It then returns the offset that it has reached, so a consumer that starts
/// there skips no match. Only events that the time index does not cover can make it read this much in vain.
pub(super) const MAX_SCAN_BYTES: u64 = 1 << 30;

/// A search in one partition.
struct Search {
    timestamp: i64,
    /// The same time, for the index of the channel that is being searched.
    times: EventTimes,
    bytes_read: u64,
}

impl KafkaReader<'_> {
    /// Looks up offsets. The results reflect every write that was acknowledged before the call.
    pub async fn list_offsets(
        self,
        queries: &[(TopicPartition, OffsetQuery)],
        isolation: Isolation,
    ) -> Vec<KafkaResult<FoundOffset>> {
        let barrier = self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await;

        // A search among offloaded records mostly waits for the bucket, so several run at once.
        let concurrency = if self.kafka.service.has_bucket { MAX_DOWNLOADS as usize } else { 1 };
        let mut found = Vec::with_capacity(queries.len());
        for round in queries.chunks(concurrency) {
            let mut lookups = Vec::with_capacity(round.len());
            for (at, query) in round {
                let allowed = self.kafka.check_visible(&at.topic).and_then(|()| barrier.clone());
                lookups.push(async move {
                    allowed?;
                    self.find_offset(at, *query, isolation).await
                });
            }
            found.extend(join_all(lookups).await);
        }
        found
    }

    async fn find_offset(
        self,
        at: &TopicPartition,
        query: OffsetQuery,
        isolation: Isolation,
    ) -> KafkaResult<FoundOffset> {
        let (offsets, extents) = self.kafka.read(|state| {
            locate(state, at).map(|located| {
                let offsets = readable_offsets(&located.partition, isolation);
                let readable = |sequences: Range<u64>| sequences.start..sequences.end.min(offsets.end + 1);
                let extents =
                    located.partition.extents().map(|(channel, sequences)| (channel.id(), readable(sequences)));
                (offsets.clone(), extents.filter(|(_, sequences)| !sequences.is_empty()).collect::<Vec<_>>())
            })
        })?;
        let timestamp = match query {
            OffsetQuery::Earliest => return Ok(FoundOffset { offset: signed(offsets.start), timestamp: -1 }),
            OffsetQuery::Latest => return Ok(FoundOffset { offset: signed(offsets.end), timestamp: -1 }),
            OffsetQuery::Time(timestamp) => timestamp,
            OffsetQuery::MaxTimestamp => {
                self.kafka.check(&at.topic, Action::Read)?;
                self.max_timestamp(&extents).await.map_err(|error| storage_error(&error))?
            }
        };

        // A search reads records, and reveals their timestamps.
        self.kafka.check(&at.topic, Action::Read)?;

        let timestamp_ms = timestamp.max(0).unsigned_abs();
        let mut search = Search { timestamp, times: EventTimes { timestamp_ms, stored_at: 0 }, bytes_read: 0 };
        for (channel, sequences) in extents {
            let found = self.search(channel, sequences, &mut search).await;
            if let Some(found) = found.map_err(|error| storage_error(&error))? {
                return Ok(found);
            }
        }
        Ok(FoundOffset { offset: -1, timestamp: -1 })
    }

    async fn search(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        search: &mut Search,
    ) -> Result<Option<FoundOffset>, Unavailable> {
        let wall_time = search.times.timestamp_ms.saturating_mul(1_000_000);
        search.times.stored_at = Box::pin(self.kafka.service.messages.index().search_start(channel, wall_time)).await?;

        let indexed = self
            .kafka
            .read(|state| state.channel_by_id(channel).map_or(0, |channel| channel.kafka().time_index_start()));
        if sequences.start < indexed {
            let first = self.kafka.service.messages.index().first_event_from(channel, search.times.stored_at).await?;
            let unindexed = first.max(sequences.start)..indexed.min(sequences.end);
            if let Some(found) = self.scan(channel, unindexed, search).await? {
                return Ok(Some(found));
            }
        }
        let mut from = sequences.start;
        while from < sequences.end
            && let Some(span) =
                self.kafka.read(|state| state.channel_by_id(channel)?.kafka().find_by_time(from, search.times))
        {
            from = span.end;
            if let Some(found) = self.scan(channel, span.start..span.end.min(sequences.end), search).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Reads events until one matches.
    async fn scan(
        self,
        channel: ChannelId,
        mut sequences: Range<u64>,
        search: &mut Search,
    ) -> Result<Option<FoundOffset>, Unavailable> {
        let reader = self.kafka.service.messages.events();
        loop {
            let plan = reader.plan(channel, sequences.clone(), FETCH_BYTES).await?;
            if search.bytes_read >= MAX_SCAN_BYTES && !plan.is_empty() {
                return Ok(Some(FoundOffset { offset: signed(sequences.start) - 1, timestamp: search.timestamp }));
            }

            reader.download(&plan).await?;
            let _memory = self.kafka.gateway().response_budget().reserve(plan.bytes(0));
            let read = reader.read(&plan).await.or_error()?;
            let Some(next) = read.next_sequence() else { return Ok(None) };

            let clock = self.kafka.service.time.wall_clock();
            let mut records = read.events.iter().filter_map(|event| to_record(event, &clock));
            if let Some(record) = records.find(|record| record.timestamp >= search.timestamp) {
                return Ok(Some(FoundOffset { offset: record.offset, timestamp: record.timestamp }));
            }

            search.bytes_read += plan.bytes(0);
            sequences.start = next;
            tokio::task::yield_now().await;
        }
    }
}
