//! What the clients have sent, and what readers got. The model never looks into a node.
//!
//! A reader that gets a record of a transaction that may not commit fails the run at once. Gaps are judged at the end,
//! when the outcome of every transaction is known.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use kubemq_port_kafka::types::TransactionalProducer;
use kubemq_proto::kafka::Record;

use super::{INPUT, Partition};

pub(super) type RecordId = usize;
pub(super) type TransactionId = usize;

/// What a reader reads. Its positions are the offsets of a partition, or the sequences of a topic's channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Log {
    Partition(Partition),
    Topic(&'static str),
}

/// A node between two restarts. After a restart, it may have applied less than before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Process {
    pub(super) node: usize,
    pub(super) incarnation: u64,
}

/// What a producer knows about its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// It is open or aborted: no commit that could succeed was sent.
    Uncommitted,
    /// A commit was sent, and may or may not take effect.
    Unknown,
    /// The commit was acknowledged.
    Committed,
}

struct Transaction {
    producer: TransactionalProducer,
    outcome: Outcome,
    /// Whether a reader got one of its records as committed.
    was_read: bool,
    records: Vec<RecordId>,
    /// The partition for which it has sent the offset of its [own group](group_of).
    offset_in: Option<Partition>,
}

struct Sent {
    transaction: Option<TransactionId>,
    to: Partition,
    key: Option<Bytes>,
    value: Bytes,
    /// The input record of which it is a copy.
    source: Option<RecordId>,
}

#[derive(Default)]
struct Positions {
    records: BTreeMap<i64, RecordId>,
    of_record: BTreeMap<RecordId, i64>,
    /// The positions that a reader has passed without a record, each with the first node at which that happened.
    skipped: BTreeMap<i64, usize>,
}

/// What readers find after the faults, when no transaction is open.
pub(super) struct Contents {
    pub(super) records: BTreeSet<RecordId>,
    /// The transactions whose own group has its offset.
    pub(super) offsets: BTreeSet<TransactionId>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    /// Requests that arrived after their connection was abandoned.
    pub(super) delayed: u64,
    /// Requests of a live producer that were rejected for their epoch.
    pub(super) fenced: u64,
}

#[derive(Default)]
pub(super) struct Model {
    transactions: Vec<Transaction>,
    records: Vec<Sent>,
    logs: BTreeMap<Log, Positions>,
    partition_counts: BTreeMap<&'static str, i32>,
    deleted: BTreeMap<Partition, i64>,
    stable_offsets: BTreeMap<(Process, Partition), i64>,
    /// The producer ids and epochs that each transactional id has had.
    epochs: BTreeMap<String, BTreeSet<(i64, i16)>>,
    delivered_to_group: BTreeSet<RecordId>,
    first_unexpected: Option<String>,
    pub(super) stats: Stats,
}

/// Returns the group whose offset only this transaction sends.
pub(super) fn group_of(transaction: TransactionId) -> String {
    format!("transaction-{transaction}")
}

/// What producers and administrators report.
impl Model {
    pub(super) fn partition_count(&self, topic: &str) -> i32 {
        self.partition_counts.get(topic).copied().unwrap_or(1)
    }

    pub(super) fn grow_to(&mut self, topic: &'static str, count: i32) {
        self.partition_counts.insert(topic, count);
    }

    pub(super) fn deleting(&mut self, from: Partition, before: i64) {
        self.deleted.insert(from, before.max(self.deleted_before(from)));
    }

    pub(super) fn deleted_before(&self, partition: Partition) -> i64 {
        self.deleted.get(&partition).copied().unwrap_or(0)
    }

    pub(super) fn initialized(&mut self, producer: &TransactionalProducer) -> Result<(), String> {
        let is_new = self.epochs.entry(producer.name.clone()).or_default().insert((producer.id, producer.epoch));

        if is_new { Ok(()) } else { Err(format!("{producer:?} was issued twice")) }
    }

    pub(super) fn begin(&mut self, producer: &TransactionalProducer) -> TransactionId {
        self.transactions.push(Transaction {
            producer: producer.clone(),
            outcome: Outcome::Uncommitted,
            was_read: false,
            records: Vec::new(),
            offset_in: None,
        });
        self.transactions.len() - 1
    }

    /// Makes a record, whose value starts with its id.
    pub(super) fn sending(
        &mut self,
        transaction: Option<TransactionId>,
        to: Partition,
        key: Option<Bytes>,
        source: Option<RecordId>,
        bytes: usize,
    ) -> (RecordId, Record) {
        let id = self.records.len();
        let value = Bytes::from(format!("{id} ").repeat(bytes / 4));

        self.records.push(Sent { transaction, to, key: key.clone(), value: value.clone(), source });
        if let Some(transaction) = transaction {
            self.transactions[transaction].records.push(id);
        }
        (id, Record { key, value: Some(value), ..Record::default() })
    }

    pub(super) fn sending_offset(&mut self, transaction: TransactionId, partition: Partition) {
        self.transactions[transaction].offset_in = Some(partition);
    }

    pub(super) fn acknowledged(&mut self, records: &[RecordId], first_offset: i64) -> Result<(), String> {
        let mut located = records.iter().zip(first_offset..);

        located.try_for_each(|(id, offset)| self.locate(Log::Partition(self.records[*id].to), offset, *id))
    }

    /// The producer is about to commit. That cannot succeed if its successor has an epoch already.
    pub(super) fn committing(&mut self, id: TransactionId) {
        let transaction = &mut self.transactions[id];
        let TransactionalProducer { name, id, epoch } = &transaction.producer;

        if self.epochs.get(name).and_then(BTreeSet::last) == Some(&(*id, *epoch)) {
            transaction.outcome = Outcome::Unknown;
        }
    }

    pub(super) fn committed(&mut self, id: TransactionId) -> Result<(), String> {
        if self.transactions[id].outcome == Outcome::Uncommitted {
            return Err(format!("a fenced producer has committed {}", self.describe(id)));
        }

        self.transactions[id].outcome = Outcome::Committed;
        Ok(())
    }

    /// The only attempt to end a transaction was rejected.
    pub(super) fn rejected(&mut self, id: TransactionId) -> Result<(), String> {
        self.transactions[id].outcome = Outcome::Uncommitted;

        match self.transactions[id].was_read {
            true => Err(format!("aborted read: a reader got a record of {}", self.describe(id))),
            false => Ok(()),
        }
    }

    pub(super) fn is_acknowledged(&self, id: TransactionId) -> bool {
        self.transactions[id].outcome == Outcome::Committed
    }

    /// Notes an error that a producer must not get. It fails the run last, because its effect on readers says more.
    pub(super) fn unexpected(&mut self, error: String) {
        self.first_unexpected.get_or_insert(error);
    }

    fn describe(&self, id: TransactionId) -> String {
        let Transaction { producer, outcome, .. } = &self.transactions[id];

        format!("transaction {id} ({outcome:?}, {} in epoch {})", producer.name, producer.epoch)
    }
}

/// What readers report.
impl Model {
    /// A reader got a value. With `is_stable`, the broker has presented it as committed.
    pub(super) fn read(&mut self, log: Log, position: i64, value: &[u8], is_stable: bool) -> Result<RecordId, String> {
        let id = std::str::from_utf8(value).ok().and_then(|text| text.split(' ').next()?.parse::<RecordId>().ok());
        let id = id.filter(|id| self.records.get(*id).is_some_and(|sent| sent.value == value && log.has(sent.to)));
        let id = id.ok_or_else(|| format!("{log:?} has a value at {position} that was not sent to it"))?;
        self.locate(log, position, id)?;

        if let Some(transaction) = self.records[id].transaction.filter(|_| is_stable) {
            if self.transactions[transaction].outcome == Outcome::Uncommitted {
                return Err(format!("aborted read: {position} of {log:?} belongs to {}", self.describe(transaction)));
            }
            self.transactions[transaction].was_read = true;
        }
        Ok(id)
    }

    /// A reader moved across these positions without getting a record.
    pub(super) fn passed(&mut self, log: Log, gap: Range<i64>, node: usize) -> Result<(), String> {
        if gap.end < gap.start {
            return Err(format!("a reader of {log:?} went back from {} to {}", gap.start, gap.end));
        }

        let skipped = &mut self.logs.entry(log).or_default().skipped;
        for position in gap {
            skipped.entry(position).or_insert(node);
        }
        Ok(())
    }

    pub(super) fn delivered_to_group(&mut self, record: RecordId) {
        self.delivered_to_group.insert(record);
    }

    /// Returns the highest stable offset that a process has reported.
    pub(super) fn stable_offset(&self, process: Process, partition: Partition) -> i64 {
        self.stable_offsets.get(&(process, partition)).copied().unwrap_or(0)
    }

    pub(super) fn raise_stable_offset(&mut self, process: Process, partition: Partition, offset: i64) {
        self.stable_offsets.insert((process, partition), offset.max(self.stable_offset(process, partition)));
    }

    pub(super) fn last_position(&self, log: Log) -> Option<i64> {
        self.logs.get(&log)?.records.last_key_value().map(|(position, _)| *position)
    }

    /// Returns the offset after the last record that was acknowledged or read.
    pub(super) fn known_end(&self, partition: Partition) -> i64 {
        self.last_position(Log::Partition(partition)).map_or(0, |offset| offset + 1)
    }

    fn locate(&mut self, log: Log, position: i64, id: RecordId) -> Result<(), String> {
        let positions = self.logs.entry(log).or_default();

        if let Some(other) = positions.of_record.insert(id, position).filter(|other| *other != position) {
            return Err(format!("duplicate: record {id} is at {other} and at {position} of {log:?}"));
        }
        match positions.records.insert(position, id).filter(|other| *other != id) {
            Some(other) => Err(format!("{position} of {log:?} held record {other}, and now holds record {id}")),
            None => Ok(()),
        }
    }

    fn offset_of(&self, id: RecordId) -> Option<i64> {
        self.logs.get(&Log::Partition(self.records[id].to))?.of_record.get(&id).copied()
    }
}

/// The checks after the faults.
impl Model {
    /// Returns the transactions that have sent the offset of their own group, each with the partition.
    pub(super) fn sent_offsets(&self) -> Vec<(TransactionId, Partition)> {
        self.transactions.iter().enumerate().filter_map(|(id, it)| Some((id, it.offset_in?))).collect()
    }

    /// Checks that each transaction has taken effect wholly or not at all, and that no reader has missed a record.
    pub(super) fn check_contents(&self, contents: &Contents) -> Result<(), String> {
        let removable = self.removable(contents);
        let is_missing = |id: &RecordId| !contents.records.contains(id) && !removable.contains(id);

        for (id, transaction) in self.transactions.iter().enumerate() {
            let has_offset = contents.offsets.contains(&id);
            if has_offset && transaction.outcome == Outcome::Uncommitted {
                return Err(format!("torn transaction: the offset of {} is committed", self.describe(id)));
            }

            let missing: Vec<RecordId> = transaction.records.iter().copied().filter(is_missing).collect();
            let lacks_offset = transaction.offset_in.is_some() && !has_offset;
            if self.has_committed(id, contents) && (lacks_offset || !missing.is_empty()) {
                let anomaly = if transaction.was_read || has_offset { "torn transaction" } else { "lost write" };
                let offset = if lacks_offset { " and its offset" } else { "" };
                return Err(format!("{anomaly}: {} lacks the records {missing:?}{offset}", self.describe(id)));
            }
        }

        let mut plain = (0..self.records.len()).filter(|id| self.records[*id].transaction.is_none());
        if let Some(id) = plain.find(is_missing) {
            return Err(format!("lost write: record {id}, which belongs to no transaction"));
        }
        self.check_gaps(contents, &removable)
    }

    /// An unknown outcome counts as a commit if any part of the transaction has shown.
    fn has_committed(&self, id: TransactionId, contents: &Contents) -> bool {
        self.is_acknowledged(id) || self.transactions[id].was_read || contents.offsets.contains(&id)
    }

    /// Returns the records that were deleted, or that a committed record with the same key follows.
    fn removable(&self, contents: &Contents) -> BTreeSet<RecordId> {
        let mut latest = BTreeMap::new();
        for id in &contents.records {
            if let Some(key) = &self.records[*id].key {
                let offset = latest.entry(key).or_insert(None);
                *offset = self.offset_of(*id).max(*offset);
            }
        }

        let is_removable = |id: &RecordId| {
            let Sent { to, key, .. } = &self.records[*id];
            let superseded_before = key.as_ref().and_then(|key| *latest.get(key)?).unwrap_or(0);
            self.offset_of(*id).is_some_and(|offset| offset < superseded_before.max(self.deleted_before(*to)))
        };
        (0..self.records.len()).filter(is_removable).collect()
    }

    fn check_gaps(&self, contents: &Contents, removable: &BTreeSet<RecordId>) -> Result<(), String> {
        for (log, positions) in &self.logs {
            for (position, node) in &positions.skipped {
                let record = positions.records.get(position);
                if record.is_some_and(|id| contents.records.contains(id) && !removable.contains(id)) {
                    return Err(format!("lost write: a reader at node {node} skipped {position} of {log:?}"));
                }
            }
        }
        Ok(())
    }

    /// Checks that the output has one copy of each input record before the processors' offsets, and no other.
    pub(super) fn check_output(&self, contents: &Contents, offsets: &BTreeMap<Partition, i64>) -> Result<(), String> {
        let mut copies = BTreeMap::<RecordId, usize>::new();
        for source in contents.records.iter().filter_map(|id| self.records[*id].source) {
            *copies.entry(source).or_default() += 1;
        }

        for (id, Sent { to, .. }) in self.records.iter().enumerate().filter(|(_, sent)| sent.to.topic == INPUT) {
            let offset = self.offset_of(id);
            let consumed = offsets.get(to).copied();
            let expected = usize::from(contents.records.contains(&id) && offset < consumed);
            let count = copies.get(&id).copied().unwrap_or(0);

            if count != expected {
                return Err(format!(
                    "the output has {count} copies of {offset:?} of {to:?}, where the group's offset is {consumed:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns an input record that the native group has yet to get.
    pub(super) fn missed_by_group(&self, contents: &Contents) -> Option<RecordId> {
        let mut input = contents.records.iter().copied().filter(|id| self.records[*id].to.topic == INPUT);

        input.find(|id| !self.delivered_to_group.contains(id))
    }

    /// Returns the record that was last sent to a topic.
    pub(super) fn last_sent(&self, topic: &str) -> Option<RecordId> {
        self.records.iter().rposition(|sent| sent.to.topic == topic)
    }

    /// Fails if a producer got an unexpected error. Otherwise returns a summary of the work done.
    pub(super) fn conclude(&self, contents: &Contents) -> Result<String, String> {
        if let Some(error) = &self.first_unexpected {
            return Err(error.clone());
        }

        let with = |outcome| (0..self.transactions.len()).filter(move |id| self.transactions[*id].outcome == outcome);
        Ok(format!(
            "{} committed, {} aborted, {} unknown of which {} committed, {} records, {} copied, {:?}",
            with(Outcome::Committed).count(),
            with(Outcome::Uncommitted).count(),
            with(Outcome::Unknown).count(),
            with(Outcome::Unknown).filter(|id| self.has_committed(*id, contents)).count(),
            self.records.len(),
            contents.records.iter().filter(|id| self.records[**id].source.is_some()).count(),
            self.stats
        ))
    }
}

impl Log {
    fn has(self, partition: Partition) -> bool {
        self == Self::Partition(partition) || self == Self::Topic(partition.topic)
    }
}
