//! Packs the events that are due. Channels are interleaved in the log, so one window reads the events of many.

use std::time::Duration;

use kubemq_broker::{AddPack, ChannelId, PackOperation, PackShare, PackSummary};
use kubemq_formats::packs::{Batches, EncodedPack, MAX_BLOCK_BYTES, PackedEvent, count_for_pack};
use kubemq_status::PackJob;

use super::due::Due;
use super::error::PackingError;
use super::gather::{Gathered, gather, read_bodies};
use super::tally::Tally;
use super::writer::{Writer, describe};
use super::{Packer, nanos};

/// About how much is read in one pass over the log, and held in memory until it is packed.
pub const SWEEP_WINDOW_BYTES: u64 = 16 << 20;
/// The least that a topic gets of a window.
const MIN_QUOTA_BYTES: u64 = 128 << 10;
/// Events do not compress if that leaves this percentage of their size.
const INCOMPRESSIBLE_PERCENT: u64 = 90;
/// Events of this size cost the index too little to be packed for its sake.
const LARGE_EVENT_BYTES: u64 = 4 << 10;
/// How long a channel is left alone after its events did not compress.
const INCOMPRESSIBLE_BACKOFF: Duration = Duration::from_secs(600);
/// How many of a channel's newest events show whether it has become compressible.
const SAMPLE_EVENTS: u64 = 16;

impl Packer {
    /// Packs some events of each topic. Returns the topics that have more.
    pub(super) async fn pack_round(&self, all: Vec<Due>) -> Vec<Due> {
        let quota = (SWEEP_WINDOW_BYTES / all.len().max(1) as u64).max(MIN_QUOTA_BYTES);
        let mut unfinished = Vec::new();

        for window in all.chunks(usize::try_from(SWEEP_WINDOW_BYTES / quota).unwrap_or(1)) {
            let results = match self.take_turn().await {
                Ok(mut writer) => self.pack_window(&mut writer, window, quota).await,
                Err(error) => {
                    window.iter().for_each(|due| self.report(PackJob::Packing, &due.topic, &error));
                    continue;
                }
            };

            for (due, result) in window.iter().zip(results) {
                match result {
                    Ok(true) => unfinished.push(due.clone()),
                    Ok(false) => self.node_status.packing().finish(PackJob::Packing, due.topic.id),
                    Err(error) => self.report(PackJob::Packing, &due.topic, &error),
                }
            }
        }
        unfinished
    }

    /// Packs up to `quota` bytes of each topic. Returns for each whether it has more.
    pub(super) async fn pack_window(
        &self,
        writer: &mut Writer,
        window: &[Due],
        mut quota: u64,
    ) -> Vec<Result<bool, PackingError>> {
        if window.iter().any(|due| due.is_urgent) {
            writer.hurry();
        }
        if window.iter().any(|due| due.is_draining) {
            // Events that do not compress must still fit, or they would never leave a small disk.
            quota = quota.min(MIN_QUOTA_BYTES.max(writer.max_draining_bytes() / 2));
        }

        let mut results = Vec::with_capacity(window.len());
        while results.len() < window.len() {
            let rest = &window[results.len()..];
            for (due, gathered) in rest.iter().zip(self.read_some(rest, quota).await) {
                results.push(match gathered {
                    Ok(gathered) => self.store(writer, due, gathered).await,
                    Err(error) => Err(error),
                });
            }
        }
        results
    }

    /// Reads the events of the first topics. A batch or a large event may exceed its topic's quota, so not all may fit.
    async fn read_some(&self, topics: &[Due], quota: u64) -> Vec<Result<Gathered, PackingError>> {
        let mut all = Vec::with_capacity(topics.len());
        let mut weight = 0;

        for due in topics {
            let gathered = gather(&self.messages, due, quota).await;
            weight += gathered.as_ref().map_or(0, |gathered| gathered.weight);
            all.push(gathered);
            if weight > SWEEP_WINDOW_BYTES {
                break;
            }
        }

        read_bodies(&self.messages, &mut all).await;
        all
    }

    /// Stores a topic's gathered events as packs. Returns whether it has more.
    async fn store(&self, writer: &mut Writer, due: &Due, gathered: Gathered) -> Result<bool, PackingError> {
        let Gathered { events, batches, topic_start, partitions, has_more, .. } = gathered;
        let mut topic_end = topic_start;
        let mut partition_ends: Vec<u64> = partitions.iter().map(|(_, start)| *start).collect();
        let mut rest = events.as_slice();

        while let Some(events @ [first, ..]) = rest.split_off(..count_for_pack(rest)) {
            for event in events {
                topic_end = topic_end.max(event.topic_sequence + 1);
                if let Some(end) = event.partition.and_then(|number| partition_ends.get_mut(usize::from(number))) {
                    *end = event.partition_sequence + 1;
                }
            }

            let pack = EncodedPack::with_batches(events, &batches, partition_ends.clone())?;
            if !due.is_required
                && !compresses(log_bytes(events, &batches), &pack)
                && !self.is_worthwhile(due, events).await?
            {
                let until = self.time.now().0.saturating_add(nanos(INCOMPRESSIBLE_BACKOFF));
                self.node_status.packing().mark_incompressible(due.topic.id, until);
                return Ok(false);
            }

            let last = &events[events.len() - 1];
            let cover =
                PackSummary { end: topic_end, last_body: last.body, last_time: last.time, ..PackSummary::default() };
            let shares = shares_of(&pack, due.topic.id, &partitions);
            let add =
                AddPack { topic: due.topic.id, first_body: first.body, pack: describe(&pack, events, cover), shares };
            if due.is_draining {
                writer.commit_draining(add, pack).await?;
            } else {
                writer.commit(PackOperation::Add(add), Some(pack)).await?;
            }

            let due_since = last.time.saturating_add(nanos(self.pack_after.unwrap_or_default()));
            self.node_status.packing().record_progress(PackJob::Packing, due.topic.id, due_since);
        }

        if let Err(error) = self.merge_small_packs(writer, due.topic.id).await {
            self.report(PackJob::Cleanup, &due.topic, &error);
        }
        Ok(has_more)
    }

    /// Returns whether a pack that saves no disk space is written all the same.
    async fn is_worthwhile(&self, due: &Due, events: &[PackedEvent]) -> Result<bool, PackingError> {
        if self.space.is_short_of_disk() {
            return Ok(false);
        }

        let bytes: u64 = events.iter().map(|event| event.bytes.len() as u64).sum();
        // Packs cover a prefix, so later events that compress can only be packed after these.
        Ok(bytes < LARGE_EVENT_BYTES * events.len() as u64 || self.newest_events_compress(due.topic.id).await?)
    }

    async fn newest_events_compress(&self, topic: ChannelId) -> Result<bool, PackingError> {
        let end = self.shared_state.read(|state| state.channel_by_id(topic).map(|it| it.next_sequence()));
        let end = end.ok_or(PackingError::Outdated)?;
        let plan = self.messages.events().plan(topic, end.saturating_sub(SAMPLE_EVENTS)..end, MAX_BLOCK_BYTES).await?;

        let read = self.messages.events().read(&plan).await.or_error()?;
        let contents = read.events.into_iter().filter_map(|event| event.event);
        let events: Vec<PackedEvent> = contents.map(|bytes| PackedEvent { bytes, ..PackedEvent::default() }).collect();
        Ok(compresses(log_bytes(&events, &Batches::new()), &EncodedPack::encode(&events, Vec::new())?))
    }
}

/// Returns how much of the log these events take before they are packed.
fn log_bytes(events: &[PackedEvent], batches: &Batches) -> u64 {
    let bytes_of_part = |events: &[PackedEvent]| match batches.get(&events[0].body) {
        Some(batch) => batch.part().len() as u64,
        None => events.iter().map(|event| event.bytes.len() as u64).sum(),
    };

    events.chunk_by(|one, next| one.body == next.body).map(bytes_of_part).sum()
}

fn compresses(bytes: u64, pack: &EncodedPack) -> bool {
    pack.stored_bytes() * 100 < bytes * INCOMPRESSIBLE_PERCENT
}

fn shares_of(pack: &EncodedPack, topic: ChannelId, partitions: &[(ChannelId, u64)]) -> Vec<PackShare> {
    let channel_of = |partition: Option<u16>| partition.map_or(topic, |number| partitions[usize::from(number)].0);

    let shares = Tally::of(&pack.decoded).0.into_iter().map(|(partition, share)| PackShare {
        channel: channel_of(partition),
        end: share.sequences.end,
        size: share.size,
    });
    shares.collect()
}
