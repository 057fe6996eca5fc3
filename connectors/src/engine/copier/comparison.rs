//! Searches a compacted mirror for a key that its source has deleted.
//!
//! Compaction removes a record only if a later one has the same key. So if the source lacks a record that is the last of
//! its key in the mirror, and the mirror has caught up since, that later record was a tombstone that the copy never saw.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::{Range, RangeInclusive};

use super::CHECK_INTERVAL;
use super::partition::{STALL_THRESHOLD, START_OVER};
use crate::Failure;
use crate::mirror::{Batch, LogReader, Mirrors, Partition, Record};
use crate::runtime::{self, Instant};

/// How many keys are tracked at once. More of them take further passes.
const KEYS_PER_PASS: usize = if cfg!(test) { 2 } else { 500_000 };

/// Compares one partition with its source.
pub(super) struct Comparison<'a> {
    /// A reader that nothing else uses.
    pub(super) reader: &'a dyn LogReader,
    pub(super) mirrors: &'a dyn Mirrors,
    pub(super) source: &'a Partition,
    pub(super) mirror: &'a Partition,
}

/// The keys whose last record so far has a value, and is only in the mirror.
struct Suspects {
    /// The offset of that record, by the hash of its key.
    offsets: BTreeMap<u64, i64>,
    /// The hashes that this pass covers. It shrinks when there are too many.
    hashes: RangeInclusive<u64>,
}

impl Suspects {
    /// Notes the mirror's next record.
    fn add(&mut self, record: &Record, is_only_in_mirror: bool) {
        let Some(key) = &record.key else { return };
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let hash = hasher.finish();

        if is_only_in_mirror && record.value.is_some() && self.hashes.contains(&hash) {
            self.offsets.insert(hash, record.offset);
        } else {
            self.offsets.remove(&hash);
        }

        if self.offsets.len() > KEYS_PER_PASS
            && let Some((highest, _)) = self.offsets.pop_last()
        {
            self.hashes = *self.hashes.start()..=highest - 1;
        }
    }
}

impl Comparison<'_> {
    /// Returns the problem if the mirror has a deleted key.
    pub(super) async fn run(&self) -> Result<Option<Failure>, Failure> {
        let mut first_hash = Some(0);

        while let Some(first) = first_hash {
            let mut suspects = Suspects { offsets: BTreeMap::new(), hashes: first..=u64::MAX };
            let compared = self.compare(&mut suspects).await?;
            self.follow_copy(&mut suspects, compared).await?;

            // The mirror's own compaction may have removed a record together with its tombstone.
            for offset in suspects.offsets.into_values() {
                if !self.mirrors.first_records(self.mirror, offset..offset + 1).await?.is_empty() {
                    return Ok(Some(self.deleted_key(offset)));
                }
            }
            first_hash = suspects.hashes.end().checked_add(1);
        }
        Ok(None)
    }

    fn deleted_key(&self, offset: i64) -> Failure {
        Failure::setup(format_args!(
            "partition {}: the source has deleted the key of the record at offset {offset}, and removed its tombstone \
             before that was copied; {START_OVER}",
            self.source.number
        ))
    }

    /// Reads both sides as far as both reach, and returns that offset.
    async fn compare(&self, suspects: &mut Suspects) -> Result<i64, Failure> {
        let available = self.source_offsets().await?;
        let end = available.end.min(self.mirror_end().await?);
        let mut position = available.start;
        if position >= end {
            return Ok(end);
        }

        self.reader.assign(vec![(self.source.clone(), position)]).await?;
        while position < end {
            let batch = runtime::timeout(STALL_THRESHOLD, self.next_batch()).await;
            let batch = batch.map_err(|_| Failure::unavailable("the source has sent no record for a minute"))??;
            let records = batch.records.decode();
            let records = records.ok_or_else(|| Failure::unavailable("the driver sent malformed records"))?;

            let next = batch.next_offset.clamp(position, end);
            let is_missing = |offset| records.binary_search_by_key(&offset, |record| record.offset).is_err();
            self.read_mirror(position..next, |record| suspects.add(record, is_missing(record.offset))).await?;
            position = next;
        }

        self.reader.unassign(vec![self.source.clone()]).await?;
        Ok(end)
    }

    async fn next_batch(&self) -> Result<Batch, Failure> {
        loop {
            let batches = self.reader.read().await?;
            let Some(batch) = batches.into_iter().find(|batch| batch.partition == *self.source) else { continue };

            return match &batch.problem {
                Some(problem) => Err(Failure::unavailable(problem)),
                None => Ok(batch),
            };
        }
    }

    /// Clears the suspects whose keys get a record from `position` on. That record too may have been replaced before it was
    /// copied, so this goes on for as long as it clears any.
    async fn follow_copy(&self, suspects: &mut Suspects, mut position: i64) -> Result<(), Failure> {
        let mut before = usize::MAX;

        while (1..before).contains(&suspects.offsets.len()) {
            before = suspects.offsets.len();
            let end = self.wait_for_copy(self.source_offsets().await?.end).await?;
            self.read_mirror(position..end, |record| suspects.add(record, false)).await?;
            position = end;
        }
        Ok(())
    }

    /// Returns the mirror's end, once that has reached `goal`.
    async fn wait_for_copy(&self, goal: i64) -> Result<i64, Failure> {
        let mut end = self.mirror_end().await?;
        let mut progressed_at = Instant::now();

        while end < goal {
            runtime::sleep(CHECK_INTERVAL).await;
            let before = std::mem::replace(&mut end, self.mirror_end().await?);
            if end != before {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_THRESHOLD {
                return Err(Failure::unavailable("the copy has made no progress for a minute"));
            }
        }
        Ok(end)
    }

    async fn read_mirror(&self, mut offsets: Range<i64>, mut visit: impl FnMut(&Record)) -> Result<(), Failure> {
        while !offsets.is_empty() {
            let records = self.mirrors.first_records(self.mirror, offsets.clone()).await?;
            records.iter().for_each(&mut visit);
            offsets.start = records.last().map_or(offsets.end, |last| last.offset + 1);
        }
        Ok(())
    }

    async fn source_offsets(&self) -> Result<Range<i64>, Failure> {
        let topics = self.reader.topics().await?;
        let topic = topics.into_iter().find(|topic| topic.name == self.source.topic);

        let offsets = topic.and_then(|topic| topic.partitions.into_iter().nth(self.index())).flatten();
        offsets.ok_or_else(|| Failure::unavailable("the source does not report the offsets of a partition"))
    }

    async fn mirror_end(&self) -> Result<i64, Failure> {
        Ok(self.mirrors.ends(&self.mirror.topic).await?.get(self.index()).copied().unwrap_or(0))
    }

    fn index(&self) -> usize {
        self.source.number.unsigned_abs() as usize
    }
}
