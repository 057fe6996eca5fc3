//! Every event that was ever sent to one topic, and the rules by which a reader may miss one.
//!
//! The topic has one idempotent producer with one batch in flight, so each event's offset and sequence are known before
//! it is sent.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use kubemq_formats::DeliveredEvent;
use kubemq_proto::kafka::Record;

/// The tag by which a rule compacts.
pub(super) const KEY_TAG: &str = "user";
/// How long a tombstone stays, in milliseconds.
pub(super) const TOMBSTONE_TTL_MILLIS: u64 = 1_500;

/// What removes a topic's events, besides `DeleteRecords`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleanup {
    /// `cleanup.policy=compact`.
    CompactByKey,
    /// The rule `compactBy`.
    CompactByTag,
    /// The rule `maxMessages`.
    MaxEvents(u64),
    /// `retention.bytes`.
    MaxBytes(u64),
}

impl Cleanup {
    pub(super) fn compacts(self) -> bool {
        matches!(self, Self::CompactByKey | Self::CompactByTag)
    }
}

struct Event {
    partition: usize,
    record: Record,
    key: Option<u64>,
    /// When it was first sent, in true nanoseconds.
    sent_at: u64,
    /// The size of the topic's values up to its own.
    total_bytes: u64,
    /// The sequence of the previous event with its partition and key.
    previous: Option<u64>,
    is_superseded: bool,
    /// Its timestamp, as the first subscriber saw it.
    stored_at: Option<u64>,
    /// An entry by which compaction is known to have removed it, or the tombstone after it.
    removed_by: u64,
}

/// What is known about the state from which a reader got its events.
#[derive(Clone, Copy)]
pub(super) struct View {
    /// It had applied at least this entry.
    pub(super) min_entry: u64,
    /// It had applied at most this entry.
    pub(super) max_entry: u64,
    /// The true time of the response, in nanoseconds.
    pub(super) now: u64,
}

/// Counters for the report.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub(super) read: u64,
    pub(super) superseded: u64,
    pub(super) expired: u64,
    pub(super) trimmed: u64,
}

/// The expected content of one topic, against which reads are checked.
pub(super) struct Model {
    cleanup: Cleanup,
    /// By sequence, from 1.
    events: Vec<Event>,
    /// For each partition, the sequence of each offset.
    partitions: Vec<Vec<u64>>,
    /// For each partition, the highest offset that `DeleteRecords` was called with.
    deleted_before: BTreeMap<usize, i64>,
    last_of_key: BTreeMap<(usize, u64), u64>,
    pub(super) stats: Stats,
}

fn index(number: impl TryInto<usize>) -> usize {
    number.try_into().unwrap_or(usize::MAX)
}

impl Model {
    pub(super) fn new(cleanup: Cleanup) -> Self {
        Self {
            cleanup,
            events: Vec::new(),
            partitions: vec![Vec::new()],
            deleted_before: BTreeMap::new(),
            last_of_key: BTreeMap::new(),
            stats: Stats::default(),
        }
    }

    pub(super) fn last_sequence(&self) -> u64 {
        self.events.len() as u64
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn end_offset(&self, partition: usize) -> i64 {
        self.partitions[partition].len() as i64
    }

    pub(super) fn grow_to(&mut self, partitions: usize) {
        self.partitions.resize(partitions, Vec::new());
    }

    pub(super) fn deleting(&mut self, partition: usize, before: i64) {
        let highest = self.deleted_before.entry(partition).or_default();
        *highest = before.max(*highest);
    }

    /// Adds an event that is about to be sent, and returns its record. Without a value it is a tombstone.
    pub(super) fn sending(&mut self, partition: usize, key: Option<u64>, value: Option<Bytes>, now: u64) -> Record {
        let sequence = self.last_sequence() + 1;
        let name = key.map(|key| Bytes::from(key.to_string()));
        let total_bytes =
            self.events.last().map_or(0, |last| last.total_bytes) + value.as_ref().map_or(0, Bytes::len) as u64;

        let mut record =
            Record { offset: self.end_offset(partition), timestamp: sequence as i64, value, ..Record::default() };
        match self.cleanup {
            Cleanup::CompactByTag => record.headers.extend(name.map(|name| (KEY_TAG.to_owned(), Some(name)))),
            _ => record.key = name,
        }

        let key = key.filter(|_| self.cleanup.compacts());
        let previous = key.and_then(|key| self.last_of_key.insert((partition, key), sequence));
        if let Some(previous) = previous {
            self.events[index(previous - 1)].is_superseded = true;
        }

        self.partitions[partition].push(sequence);
        self.events.push(Event {
            partition,
            record: record.clone(),
            key,
            sent_at: now,
            total_bytes,
            previous,
            is_superseded: false,
            stored_at: None,
            removed_by: u64::MAX,
        });
        record
    }

    fn event(&self, sequence: u64) -> Result<&Event, String> {
        self.events.get(index(sequence.wrapping_sub(1))).ok_or_else(|| format!("event {sequence} was never sent"))
    }

    fn sequence_at(&self, partition: usize, offset: i64) -> Result<u64, String> {
        let sequence = self.partitions[partition].get(index(offset)).copied();
        sequence.ok_or_else(|| format!("offset {offset} of partition {partition} was never sent"))
    }

    /// Checks the records of a fetch that covered `offsets`. A fetch reports a trim as an error, never as a gap.
    pub(super) fn fetched(
        &mut self,
        partition: usize,
        offsets: Range<i64>,
        records: &[Record],
        view: View,
    ) -> Result<(), String> {
        let mut records = records.iter().peekable();

        for offset in offsets {
            let sequence = self.sequence_at(partition, offset)?;
            let Some(record) = records.next_if(|record| record.offset == offset) else {
                self.skipped(sequence, false, view)?;
                continue;
            };
            if *record != self.event(sequence)?.record {
                return Err(format!("offset {offset} of partition {partition} has changed to {record:?}"));
            }
            self.seen(sequence, view)?;
        }
        records.next().map_or(Ok(()), |record| Err(format!("a fetch has offset {} out of order", record.offset)))
    }

    /// Checks an event that a subscriber got, with this timestamp.
    pub(super) fn delivered(&mut self, delivered: &DeliveredEvent, time: u64, view: View) -> Result<(), String> {
        let sequence = delivered.sequence;
        if delivered.message.body != self.event(sequence)?.record.value.clone().unwrap_or_default() {
            return Err(format!("event {sequence} has changed to {delivered:?}"));
        }

        let first_time = *self.events[index(sequence - 1)].stored_at.get_or_insert(time);
        if first_time != time {
            return Err(format!("the time of event {sequence} has changed from {first_time} to {time}"));
        }
        self.seen(sequence, view)
    }

    fn seen(&mut self, sequence: u64, view: View) -> Result<(), String> {
        let Event { key, removed_by, .. } = *self.event(sequence)?;
        if removed_by <= view.min_entry {
            return Err(format!(
                "event {sequence} with key {key:?} has returned at entry {}, although it or its key's tombstone was \
                 gone by entry {removed_by}",
                view.min_entry
            ));
        }

        self.stats.read += 1;
        Ok(())
    }

    /// Checks that a reader may miss an event. `may_be_trim` is false if it is certain that no trim is the reason.
    pub(super) fn skipped(&mut self, sequence: u64, may_be_trim: bool, view: View) -> Result<(), String> {
        if may_be_trim && self.may_be_trimmed(sequence)? {
            self.stats.trimmed += 1;
            return Ok(());
        }

        let event = self.event(sequence)?;
        let Event { partition, key, is_superseded, .. } = *event;
        let what = format_args!("event {sequence} (partition {partition}, key {key:?})");
        if is_superseded {
            self.stats.superseded += 1;
        } else if key.is_none() || event.record.value.is_some() {
            return Err(format!("{what} is lost: it was skipped, but neither superseded nor trimmed"));
        } else if view.now - event.sent_at < TOMBSTONE_TTL_MILLIS * 1_000_000 {
            return Err(format!("the tombstone {what} was removed early"));
        } else if event.record.offset + 1 == self.end_offset(partition) {
            return Err(format!("the tombstone {what} was removed, although it ends its partition"));
        } else {
            self.stats.expired += 1;
        }

        // The older values of a key go first.
        let mut gone = Some(sequence);
        while let Some(event) = gone.map(|sequence| &mut self.events[index(sequence - 1)])
            && view.max_entry < event.removed_by
        {
            event.removed_by = view.max_entry;
            gone = event.previous;
        }
        Ok(())
    }

    /// Checks a partition's first offset.
    pub(super) fn starts_at(&self, partition: usize, offset: i64) -> Result<(), String> {
        if offset == 0 || self.may_be_trimmed(self.sequence_at(partition, offset - 1)?)? {
            return Ok(());
        }
        Err(format!("partition {partition} starts at offset {offset}, but nothing allows a trim up to there"))
    }

    fn may_be_trimmed(&self, sequence: u64) -> Result<bool, String> {
        let event = self.event(sequence)?;
        let later_bytes = self.event(self.last_sequence())?.total_bytes - event.total_bytes;
        let own_bytes = event.record.value.as_ref().map_or(0, Bytes::len) as u64;

        let exceeds_limit = match self.cleanup {
            Cleanup::MaxEvents(count) => sequence + count <= self.last_sequence(),
            // The limit measures compressed events by estimates, and the model knows only their values.
            Cleanup::MaxBytes(bytes) => later_bytes + own_bytes > bytes / 2,
            Cleanup::CompactByKey | Cleanup::CompactByTag => false,
        };
        Ok(exceeds_limit || self.deleted_before.get(&event.partition).is_some_and(|end| event.record.offset < *end))
    }

    /// Returns whether compaction must remove a record in the end, unless it is the last of its partition.
    pub(super) fn is_obsolete(&self, partition: usize, offset: i64) -> bool {
        let event = self.sequence_at(partition, offset).and_then(|sequence| self.event(sequence));

        event.is_ok_and(|event| event.is_superseded || (event.key.is_some() && event.record.value.is_none()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: u64 = TOMBSTONE_TTL_MILLIS * 1_000_000;

    fn view(entry: u64, now: u64) -> View {
        View { min_entry: entry, max_entry: entry, now }
    }

    /// Returns a topic with a value, its tombstone, and a value of another key.
    fn deleted_key() -> (Model, [Record; 3]) {
        let mut model = Model::new(Cleanup::CompactByKey);
        let records = [(1, Some("a")), (1, None), (2, Some("b"))]
            .map(|(key, value)| model.sending(0, Some(key), value.map(Bytes::from), 0));

        (model, records)
    }

    #[test]
    fn a_lost_value_an_early_expiry_and_a_changed_record_are_detected() {
        let (mut model, records) = deleted_key();
        let changed = Record { timestamp: 9, ..records[2].clone() };
        model.fetched(0, 0..3, &records[1..], view(1, 0)).unwrap();

        assert!(model.fetched(0, 0..3, &records[1..2], view(1, LATE)).unwrap_err().contains("is lost"));
        assert!(model.fetched(0, 0..3, &records[2..], view(1, LATE - 1)).unwrap_err().contains("removed early"));
        assert!(model.fetched(0, 2..3, &[changed], view(1, 0)).unwrap_err().contains("has changed"));
        assert!(model.starts_at(0, 1).is_err());
    }

    #[test]
    fn a_deleted_key_may_be_read_only_from_a_state_before_its_tombstone_expired() {
        let (mut model, records) = deleted_key();
        model.fetched(0, 1..3, &records[2..], view(7, LATE)).unwrap();

        model.fetched(0, 0..1, &records[..1], view(6, LATE)).unwrap();
        assert!(model.fetched(0, 0..1, &records[..1], view(7, LATE)).unwrap_err().contains("has returned"));
    }
}
