//! Copies one partition.
//!
//! A source that was truncated or restored can have other records at offsets that are already copied. So each start
//! reads the mirror's last records from the source again, and continues only if those that it still has are the same.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::time::Duration;

use super::Copier;
use crate::Failure;
use crate::mirror::{Batch, Partition, Record};
use crate::runtime::Instant;

/// The advice for a mirror that cannot follow its source any more.
pub(super) const START_OVER: &str = "delete the mirror and create it again to copy the topic from its start";

/// The status reports a partition that is behind and has got nothing for this long.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    New,
    Reading,
    /// The reader still has the partition, but its batches are ignored.
    Stopping,
    StoppedAt(Instant),
}

/// The copy of one partition.
pub(super) struct PartitionCopy {
    pub(super) source: Partition,
    pub(super) mirror: Partition,
    phase: Phase,
    /// The mirror's next offset.
    end: i64,
    /// The offsets that the source last reported.
    available: Range<i64>,
    /// Whether they are from the latest listing.
    is_online: bool,
    /// The fingerprints of the mirror's last records at the start, by offset.
    expected: BTreeMap<i64, u64>,
    /// When it last got a batch, or had none to wait for.
    progressed_at: Instant,
    /// The last failure, until the copy has got past it.
    failure: Option<Failure>,
    /// Whether it has read past offsets without records, since that was last cleared.
    pub(super) has_passed_gap: bool,
}

impl PartitionCopy {
    pub(super) fn new(source: Partition, mirror: Partition) -> Self {
        Self {
            source,
            mirror,
            phase: Phase::New,
            end: 0,
            available: 0..0,
            is_online: false,
            expected: BTreeMap::new(),
            progressed_at: Instant::now(),
            failure: None,
            has_passed_gap: false,
        }
    }

    pub(super) fn lag(&self) -> u64 {
        u64::try_from(self.available.end - self.end.max(self.available.start)).unwrap_or(0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end == 0
    }

    pub(super) fn has_reached(&self, offset: i64) -> bool {
        self.end >= offset
    }

    /// Returns the first offset that the source last reported.
    pub(super) fn source_start(&self) -> i64 {
        self.available.start
    }

    /// Returns the source's end, if the latest listing has it.
    pub(super) fn source_end(&self) -> Option<i64> {
        self.is_online.then_some(self.available.end)
    }

    /// Returns the offsets that its next start must skip. Until it has stopped, the reader may still deliver them.
    pub(super) fn missed(&self) -> Option<Range<i64>> {
        let offsets = self.end..self.available.start;
        (self.is_stopped() && !self.is_empty() && !offsets.is_empty()).then_some(offsets)
    }

    pub(super) fn progress(&self) -> Option<(Partition, i64)> {
        (self.phase == Phase::Reading).then(|| (self.source.clone(), self.end))
    }

    pub(super) fn problem(&self) -> Option<Failure> {
        let problem = match &self.failure {
            _ if !self.is_online => Failure::unavailable("its leader in the source does not respond"),
            Some(failure) => failure.clone(),
            None if self.lag() > 0 && self.progressed_at.elapsed() > STALL_THRESHOLD => {
                Failure::unavailable("the source has more records, but has sent none for a minute")
            }
            None => return None,
        };
        Some(problem.with_context(format_args!("partition {}", self.source.number)))
    }

    /// Takes note of both sides' offsets. No copy may be in flight.
    pub(super) fn observe(&mut self, available: Option<Range<i64>>, end: i64) {
        if self.lag() == 0 {
            self.progressed_at = Instant::now();
        }

        // The mirror was recreated, or another binding writes to it.
        if end != self.end {
            self.stop();
            self.end = end;
        }

        self.is_online = available.is_some();
        if let Some(available) = available {
            self.available = available;
        }
    }

    pub(super) fn stop(&mut self) {
        if self.phase == Phase::Reading {
            self.phase = Phase::Stopping;
        }
    }

    /// Returns the partition if the reader must now give it up.
    pub(super) fn finish_stopping(&mut self) -> Option<Partition> {
        if self.phase != Phase::Stopping {
            return None;
        }

        self.phase = Phase::StoppedAt(Instant::now());
        Some(self.source.clone())
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.phase, Phase::New | Phase::StoppedAt(_))
    }

    /// Starts the copy if it is stopped and can continue. Returns the offset from which to read.
    pub(super) async fn start(&mut self, copier: &Copier, listed_at: Instant) -> Option<i64> {
        let is_due = match self.phase {
            Phase::New => true,
            // In an older listing, the source may seem to end before the mirror.
            Phase::StoppedAt(time) => time < listed_at,
            Phase::Reading | Phase::Stopping => false,
        };
        if !is_due || !self.is_online {
            return None;
        }

        let offset = self.prepare(copier).await.map_err(|failure| self.fail(copier, &failure)).ok()?;
        self.phase = Phase::Reading;
        self.progressed_at = Instant::now();
        Some(offset)
    }

    async fn prepare(&mut self, copier: &Copier) -> Result<i64, Failure> {
        if self.available.end < self.end {
            return Err(Failure::setup(format_args!(
                "the source ends before the mirror's offset {}, so it has lost records; if they do not return, \
                 {START_OVER}",
                self.end
            )));
        }

        self.expected.clear();
        if self.end < self.available.start {
            self.skip_deleted(copier).await?;
        } else if self.end > self.available.start {
            let records = copier.mirrors.last_records(&self.mirror, self.end).await?;
            self.expected.extend(records.iter().map(|record| (record.offset, fingerprint(record))));
        }

        Ok(self.expected.range(self.available.start..).next().map_or(self.end, |(offset, _)| *offset))
    }

    /// Moves the mirror's end to the source's start.
    async fn skip_deleted(&mut self, copier: &Copier) -> Result<(), Failure> {
        let start = self.available.start;
        copier.mirrors.skip_deleted(&self.mirror, self.end..start).await?;

        if self.end > 0 {
            tracing::warn!(
                binding = &*copier.binding.name,
                topic = self.source.topic,
                partition = self.source.number,
                first = self.end,
                last = start - 1,
                "the source deleted offsets before they were copied; the mirror has a gap there"
            );
        }
        self.end = start;
        Ok(())
    }

    pub(super) async fn store(&mut self, copier: &Copier, batch: Batch) {
        if self.phase != Phase::Reading {
            return;
        }

        self.progressed_at = Instant::now();
        if let Err(failure) = self.append(copier, batch).await {
            self.fail(copier, &failure);
        }
    }

    async fn append(&mut self, copier: &Copier, batch: Batch) -> Result<(), Failure> {
        let Batch { records, next_offset, problem, .. } = batch;
        let mut records = records.decode().ok_or_else(|| Failure::unavailable("the driver sent malformed records"))?;

        let repeated = records.partition_point(|record| record.offset < self.end);
        records.drain(..repeated).try_for_each(|record| self.verify(&record))?;

        let is_new = next_offset > self.end;
        if is_new {
            self.has_passed_gap |= self.end + (records.len() as i64) < next_offset;
            let bytes = records.iter().filter_map(|record| record.value.as_ref()).map(bytes::Bytes::len).sum();
            let in_flight = copier.metrics.begin_batch(records.len());
            copier.mirrors.copy(&self.mirror, self.end..next_offset, records).await?;
            in_flight.confirm_all(bytes);
            self.end = next_offset;
        }

        if let Some(problem) = problem {
            return Err(Failure::unavailable(problem));
        }
        if is_new || next_offset >= self.available.end {
            self.failure = None;
        }
        Ok(())
    }

    fn verify(&self, record: &Record) -> Result<(), Failure> {
        if self.expected.get(&record.offset).is_none_or(|expected| *expected == fingerprint(record)) {
            return Ok(());
        }

        Err(Failure::setup(format_args!(
            "the source and the mirror have different records at offset {}, so the source was truncated, restored or \
             replaced; {START_OVER}",
            record.offset
        )))
    }

    fn fail(&mut self, copier: &Copier, failure: &Failure) {
        let error = failure.one_line();
        if self.failure.as_ref().is_none_or(|before| before.one_line() != error) {
            tracing::warn!(
                binding = &*copier.binding.name,
                topic = self.source.topic,
                partition = self.source.number,
                error,
                "cannot copy a partition; will retry"
            );
        }

        copier.metrics.count_failed_request();
        self.failure = Some(failure.clone());
        self.stop();
    }
}

fn fingerprint(record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.timestamp, &record.key, &record.value).hash(&mut hasher);
    hasher.finish()
}
