//! The state of Kafka's transactional ids: for each, its producer and its open transaction.
//!
//! Records are stored when they are produced, and offsets wait in their partitions. A transaction only remembers where
//! they are, so that one operation can end it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::effect::OperationError;
use crate::name::{ChannelId, Name};
use crate::operation::{ProducerEpoch, RequestOrigin};
use crate::options::KeyHash;
use crate::reference::Reference;
use crate::timer::after;

/// Memory used by an id apart from its name and its topics: the struct and its slots in three trees.
const ID_BYTES: u64 = 432;
/// Memory used per channel or partition of a transaction, including what the channel keeps about it.
const CHANNEL_BYTES: u64 = 160;
/// Memory used per offset of a transaction, with a group name of typical length.
const OFFSET_BYTES: u64 = 128;

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Its producer committed it.
    Committed,
    /// Its producer aborted it.
    Aborted,
    /// A producer initialized the same transactional id.
    Fenced,
    /// Its deadline passed.
    TimedOut,
    /// An operator aborted it, or restored the cluster.
    ByOperator,
}

impl Ending {
    /// All endings, in the order of their numbers.
    pub const ALL: [Self; 5] = [Self::Committed, Self::Aborted, Self::Fenced, Self::TimedOut, Self::ByOperator];

    /// The ending's name in metrics and in the management API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Fenced => "fenced",
            Self::TimedOut => "timed_out",
            Self::ByOperator => "by_operator",
        }
    }
}

/// The records of a transaction in one channel.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// Where the first one is in the log.
    pub(crate) first_body: Reference,
    /// Their sequences, in ascending order; never none.
    pub(crate) ranges: Vec<Range<u64>>,
}

/// A request that delayed ones must not undo. The default stands for none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AppliedRequest {
    pub(crate) connection: u64,
    pub(crate) entry: u64,
}

impl AppliedRequest {
    pub(crate) fn new(origin: RequestOrigin, at: Reference) -> Self {
        Self { connection: origin.connection, entry: at.entry() }
    }

    /// Checks that another request was sent after this one.
    pub(crate) fn check_next(self, next: RequestOrigin) -> Result<(), OperationError> {
        let is_newer = next.connection == self.connection || next.applied >= self.entry;

        if is_newer { Ok(()) } else { Err(OperationError::OlderConnection) }
    }
}

/// A transaction that has begun and not ended.
#[derive(Clone, Debug, Default)]
pub struct OpenTransaction {
    /// The log entry at which it began.
    pub first_entry: u64,
    /// When it began, in nanoseconds.
    pub began_at: u64,
    /// The connection that began it.
    pub(crate) connection: u64,
    /// The topics and partitions to which it has written.
    pub(crate) partitions: BTreeSet<(ChannelId, u16)>,
    /// Its records, by the channel of a topic or of a partition.
    written: BTreeMap<ChannelId, Written>,
    /// The number of ranges in `written`.
    range_count: usize,
    /// The topic, partition and group of each offset that it has sent.
    pub(crate) offsets: BTreeSet<(ChannelId, u16, Box<str>)>,
}

impl OpenTransaction {
    pub(crate) fn new(first_entry: u64, began_at: u64, connection: u64) -> Self {
        Self { first_entry, began_at, connection, ..Self::default() }
    }

    /// Returns the topics and partitions to which it has written. Some may have been deleted since.
    pub fn partitions(&self) -> impl Iterator<Item = (ChannelId, u16)> + '_ {
        self.partitions.iter().copied()
    }

    /// Returns the topic, partition and group of each offset that it has sent.
    pub fn offsets(&self) -> impl Iterator<Item = (ChannelId, u16, &str)> {
        self.offsets.iter().map(|(topic, partition, group)| (*topic, *partition, &**group))
    }

    /// Returns the sequences of its records in a channel, in ascending order.
    #[must_use]
    pub fn sequences_in(&self, channel: ChannelId) -> &[Range<u64>] {
        self.written.get(&channel).map_or(&[], |written| &written.ranges)
    }

    pub(crate) fn written(&self) -> &BTreeMap<ChannelId, Written> {
        &self.written
    }

    pub(crate) fn range_count(&self) -> usize {
        self.range_count
    }

    /// Adds records that follow its others in a channel. Returns whether they are its first there.
    pub(crate) fn add_range(&mut self, channel: ChannelId, body: Reference, sequences: Range<u64>) -> bool {
        let written = self.written.entry(channel).or_insert(Written { first_body: body, ranges: Vec::new() });
        let is_first = written.ranges.is_empty();

        match written.ranges.last_mut() {
            Some(last) if last.end == sequences.start => last.end = sequences.end,
            _ => {
                written.ranges.push(sequences);
                self.range_count += 1;
            }
        }
        is_first
    }

    fn index_bytes(&self) -> u64 {
        (self.written.len() + self.partitions.len()) as u64 * CHANNEL_BYTES
            + (self.range_count * size_of::<Range<u64>>()) as u64
            + self.offsets.len() as u64 * OFFSET_BYTES
    }
}

/// What is known about one transactional id.
#[derive(Clone, Debug)]
pub struct TransactionalId {
    /// The id.
    pub name: Arc<str>,
    /// The only producer whose requests are accepted.
    pub producer: ProducerEpoch,
    /// The producer that may ask for the current epoch: it has initialized or ended its epoch, or it has timed out.
    pub(crate) previous: Option<ProducerEpoch>,
    /// How long a transaction may stay open, in milliseconds.
    pub timeout_ms: u32,
    /// When it was initialized or its last transaction ended, in nanoseconds.
    pub last_used: u64,
    /// How its last transaction ended, unless a producer has initialized it since.
    pub last_ending: Option<Ending>,
    /// The log entry at which the producer last aborted a transaction, or 0.
    pub(crate) last_abort: u64,
    pub(crate) last_init: AppliedRequest,
    pub(crate) last_end: AppliedRequest,
    pub(crate) last_offset: AppliedRequest,
    /// The hash of the client id that initialized it last.
    pub client: KeyHash,
    /// The first topics of the last transaction that had records. They protect the id from other tenants.
    pub topics: Vec<ChannelId>,
    /// The same for offsets.
    pub offset_topics: Vec<ChannelId>,
    /// Its open transaction.
    pub open: Option<OpenTransaction>,
}

impl TransactionalId {
    pub(crate) fn new(name: &Name, producer: ProducerEpoch) -> Self {
        Self {
            name: name.as_str().into(),
            producer,
            previous: None,
            timeout_ms: 0,
            last_used: 0,
            last_ending: None,
            last_abort: 0,
            last_init: AppliedRequest::default(),
            last_end: AppliedRequest::default(),
            last_offset: AppliedRequest::default(),
            client: KeyHash::default(),
            topics: Vec::new(),
            offset_topics: Vec::new(),
            open: None,
        }
    }

    /// Returns when the open transaction times out, in nanoseconds.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.open.as_ref().map(|open| after(open.began_at, self.timeout_ms.into()))
    }

    fn index_bytes(&self) -> u64 {
        let lists = self.name.len() + (self.topics.len() + self.offset_topics.len()) * size_of::<ChannelId>();

        ID_BYTES + lists as u64 + self.open.as_ref().map_or(0, OpenTransaction::index_bytes)
    }
}

#[derive(Clone, Debug, Default)]
struct Table {
    by_producer: BTreeMap<u64, Arc<TransactionalId>>,
    producers: BTreeMap<Arc<str>, u64>,
    /// The deadline and the producer id of each open transaction.
    open: BTreeSet<(u64, u64)>,
    /// The time of the last use and the producer id of the others.
    idle: BTreeSet<(u64, u64)>,
    bytes: u64,
}

impl Table {
    fn add_to_indexes(&mut self, id: &TransactionalId) {
        match id.deadline() {
            Some(deadline) => self.open.insert((deadline, id.producer.id)),
            None => self.idle.insert((id.last_used, id.producer.id)),
        };
        self.bytes += id.index_bytes();
    }

    fn remove_from_indexes(&mut self, id: &TransactionalId) {
        match id.deadline() {
            Some(deadline) => self.open.remove(&(deadline, id.producer.id)),
            None => self.idle.remove(&(id.last_used, id.producer.id)),
        };
        self.bytes -= id.index_bytes();
    }
}

/// All transactional ids. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    table: Arc<Table>,
    /// How many transactions have ended in each way.
    pub(crate) endings: [u64; Ending::ALL.len()],
}

impl Transactions {
    /// Returns the transactional id with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&TransactionalId> {
        self.of_producer(*self.table.producers.get(name)?)
    }

    /// Returns the transactional id that has this producer id.
    #[must_use]
    pub fn of_producer(&self, id: u64) -> Option<&TransactionalId> {
        self.table.by_producer.get(&id).map(|id| &**id)
    }

    /// Returns all transactional ids, by name.
    pub fn iter(&self) -> impl Iterator<Item = &TransactionalId> {
        self.table.producers.values().filter_map(|id| self.of_producer(*id))
    }

    /// Returns the ids that have an open transaction, by deadline.
    pub fn open(&self) -> impl Iterator<Item = (&TransactionalId, &OpenTransaction)> {
        let ids = self.table.open.iter().filter_map(|(_, id)| self.of_producer(*id));

        ids.filter_map(|id| Some((id, id.open.as_ref()?)))
    }

    /// Returns the number of transactional ids.
    #[must_use]
    pub fn count(&self) -> usize {
        self.table.by_producer.len()
    }

    /// Returns the number of open transactions.
    #[must_use]
    pub fn open_count(&self) -> usize {
        self.table.open.len()
    }

    /// Returns how many transactions have ended in this way.
    #[must_use]
    pub fn ended(&self, ending: Ending) -> u64 {
        self.endings[ending as usize]
    }

    /// Returns the id without an open transaction that has been unused for longest.
    #[must_use]
    pub fn longest_idle(&self) -> Option<&TransactionalId> {
        self.of_producer(self.table.idle.first()?.1)
    }

    /// Returns the id of a producer, unless that is fenced or unknown.
    pub(crate) fn check(&self, producer: ProducerEpoch) -> Result<&TransactionalId, OperationError> {
        let id = self.of_producer(producer.id).ok_or(OperationError::UnknownProducer)?;

        if id.producer == producer { Ok(id) } else { Err(OperationError::StaleProducerEpoch) }
    }

    /// Returns the first id whose producer id is above `producer`.
    pub(crate) fn after(&self, producer: u64) -> Option<Arc<TransactionalId>> {
        self.table.by_producer.range(producer.checked_add(1)?..).next().map(|(_, id)| Arc::clone(id))
    }

    /// Adds an id whose name and producer id are both unused.
    pub(crate) fn insert(&mut self, id: TransactionalId) {
        let table = Arc::make_mut(&mut self.table);

        table.add_to_indexes(&id);
        table.producers.insert(Arc::clone(&id.name), id.producer.id);
        table.by_producer.insert(id.producer.id, Arc::new(id));
    }

    pub(crate) fn remove(&mut self, producer: u64) -> Option<TransactionalId> {
        let table = Arc::make_mut(&mut self.table);
        let id = table.by_producer.remove(&producer)?;

        table.remove_from_indexes(&id);
        table.producers.remove(&id.name);
        Some(Arc::unwrap_or_clone(id))
    }

    /// Changes an id, except its name and its producer id.
    pub(crate) fn update<T>(&mut self, producer: u64, change: impl FnOnce(&mut TransactionalId) -> T) -> Option<T> {
        let table = Arc::make_mut(&mut self.table);
        let mut id = table.by_producer.remove(&producer)?;

        table.remove_from_indexes(&id);
        let result = change(Arc::make_mut(&mut id));
        table.add_to_indexes(&id);

        table.by_producer.insert(producer, id);
        Some(result)
    }

    /// Returns the memory used.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.table.bytes
    }
}
