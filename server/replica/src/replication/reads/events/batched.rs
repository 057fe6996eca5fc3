//! Reads the records of a batch that is stored whole and is in no pack yet.
//!
//! A batch is decoded on the reader's own thread and then cached. On another thread, every subscriber that it has woken
//! would decode it before the first had finished.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{ChannelId, MessageRange};
use kubemq_formats::batches::{BatchEvents, MalformedBatch, WholeBatch};
use kubemq_storage::log::PartRead;

use super::{EventReader, Events, ReadBatch, ReadPlan};
use crate::dispatch::StoredEvent;
use crate::replication::corruption::Unreadable;
use crate::replication::reads::bodies::RangeRead;
use crate::replication::reads::body_recovery::{Body, Recovered};
use crate::replication::reads::pack_cache::Decoded;
use crate::replication::unavailable::Unavailable;

/// After decoding a batch of this size, a read lets other tasks run.
const YIELD_BYTES: u64 = 256 << 10;

impl EventReader<'_> {
    /// Returns the events of a range, if that takes no read from the disk.
    pub(super) fn batch_in_memory(self, range: &MessageRange) -> Option<Vec<StoredEvent>> {
        self.decoded_earlier(range)
            .or_else(|| self.decode_batch(range, self.0.log().cached_part(range.entry, range.first_part)?).ok())
    }

    /// Adds the records of a range to `read`. `range_read` is what the pass over the log has found, if it tried.
    pub(super) async fn add_batch(
        self,
        plan: &ReadPlan,
        range: &MessageRange,
        range_read: Option<RangeRead>,
        read: &mut Events,
    ) -> Result<(), Unavailable> {
        let part = match range_read {
            Some(RangeRead::Read(mut parts)) => parts.bytes.pop().map(|bytes| PartRead { time: parts.time, bytes }),
            _ => None,
        };

        if let Some(part) = &part
            && let Ok(batch) = WholeBatch::parse(part.bytes.clone())
            && batch.count() == range.count
            && batch.plain_bytes() <= plan.max_whole_bytes
        {
            read.batches.push(ReadBatch { sequence: range.first_sequence, batch });
        } else if let Some(events) = self.decoded_earlier(range) {
            read.events.extend(events);
        } else {
            read.events.extend(self.load_batch(plan.channel, range, part).await?);
            if range.bytes >= YIELD_BYTES || range.is_partial_batch() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Decodes a batch. Without its `part`, this reads it first, from another node if necessary.
    async fn load_batch(
        self,
        channel: ChannelId,
        range: &MessageRange,
        part: Option<PartRead>,
    ) -> Result<Vec<StoredEvent>, Unavailable> {
        let store = self.0;
        let last = range.sequences().end - 1;
        let is_referenced =
            || store.shared_state().read(|state| state.channel_by_id(channel).is_some_and(|it| it.is_unsettled(last)));
        let recovered = match part {
            Some(part) => Recovered::Read(part),
            None => Box::pin(store.recover_body(range.body(), is_referenced)).await?,
        };

        let cause = match recovered {
            // Another reader may have been faster.
            Recovered::Read(part) => {
                match self.decoded_earlier(range).map_or_else(|| self.decode_batch(range, part), Ok) {
                    Ok(events) => return Ok(events),
                    Err(error) => Unreadable::Content(error.to_string()),
                }
            }
            Recovered::Unreferenced => return Box::pin(self.find_in_packs(channel, range)).await,
            Recovered::Failed(cause) => cause,
        };

        let body = Body { channel, sequence: range.first_sequence, count: range.count.into(), part: range.body() };
        store.skip_lost(body, &cause).map(|()| skipped(range))
    }

    /// Returns the events of a range that was packed or removed during the read.
    async fn find_in_packs(self, channel: ChannelId, range: &MessageRange) -> Result<Vec<StoredEvent>, Unavailable> {
        let mut events = skipped(range);

        for found in self.0.packs().all_events(channel, range.sequences()).await? {
            let event = &mut events[(found.sequence - range.first_sequence) as usize];
            event.time = found.event.time;
            event.event = Some(Bytes::copy_from_slice(&found.event.bytes));
        }
        Ok(events)
    }

    fn decoded_earlier(self, range: &MessageRange) -> Option<Vec<StoredEvent>> {
        let Decoded::Batch { time, events } = self.0.pack_cache().get(range.body())? else { return None };

        self.select(range, time, &events).ok()
    }

    fn decode_batch(self, range: &MessageRange, part: PartRead) -> Result<Vec<StoredEvent>, MalformedBatch> {
        let events = Arc::new(BatchEvents::decode(part.bytes)?);

        self.0.pack_cache().insert(range.body(), Decoded::Batch { time: part.time, events: Arc::clone(&events) });
        self.select(range, part.time, &events)
    }

    fn select(self, range: &MessageRange, time: u64, events: &BatchEvents) -> Result<Vec<StoredEvent>, MalformedBatch> {
        if range.batch.is_some_and(|batch| range.records().end == usize::from(batch.total)) {
            self.0.pack_cache().finish(range.body());
        }

        let numbered = range.sequences().zip(events.get(range.records())?);
        Ok(numbered
            .map(|(sequence, event)| StoredEvent { sequence, time, wall_time: None, event: Some(event) })
            .collect())
    }
}

fn skipped(range: &MessageRange) -> Vec<StoredEvent> {
    range.sequences().map(|sequence| StoredEvent { sequence, time: 0, wall_time: None, event: None }).collect()
}
