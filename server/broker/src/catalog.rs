//! The current protocol level and the catalog: named documents that the core replicates but does not read.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::clock_history::ClockHistory;
use crate::effect::{OperationError, Outcome};
use crate::levels::{FIRST_LEVEL, Feature};
use crate::limits::{
    MAX_BACKUP_RECORD_BYTES, MAX_CATALOG_BYTES, MAX_DOCUMENT_BYTES, MAX_DOCUMENTS, RESERVED_CATALOG_BYTES,
    RESERVED_DOCUMENTS,
};

/// The prefix of the documents that hold the configuration of topics. Deleting a channel removes its document.
pub const TOPIC_PREFIX: &str = "topics/";
/// The document that records the backups in the bucket.
pub const BACKUPS: &str = "cluster/backups";
/// The prefixes of the cluster's own records, which are written even if definitions have filled the catalog.
const RESERVED_PREFIXES: [&str; 3] = ["bucket/", "cluster/", "members/"];

/// The limits that apply to a write.
#[derive(Clone, Copy)]
struct Capacity {
    documents: usize,
    total_bytes: usize,
    document_bytes: usize,
}

impl Capacity {
    const COMMON: Self =
        Self { documents: MAX_DOCUMENTS, total_bytes: MAX_CATALOG_BYTES, document_bytes: MAX_DOCUMENT_BYTES };
    const RESERVED: Self = Self {
        documents: MAX_DOCUMENTS + RESERVED_DOCUMENTS,
        total_bytes: MAX_CATALOG_BYTES + RESERVED_CATALOG_BYTES,
        document_bytes: MAX_DOCUMENT_BYTES,
    };
    const LARGEST: Self = Self { document_bytes: MAX_BACKUP_RECORD_BYTES, ..Self::RESERVED };

    fn of(name: &str) -> Self {
        if name == BACKUPS {
            Self::LARGEST
        } else if RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            Self::RESERVED
        } else {
            Self::COMMON
        }
    }
}

/// Returns the name of the channel of a topic's partition.
pub(crate) fn partition_name(topic: &str, number: usize) -> String {
    format!("{topic}~{number}")
}

/// One document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The index of the entry that last wrote it.
    pub revision: u64,
    /// Its content, which is never empty.
    pub value: Bytes,
}

/// The current protocol level and all documents as of one entry. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Documents {
    level: u32,
    all: Arc<BTreeMap<Arc<str>, Document>>,
    /// The total size of the names and values.
    bytes: usize,
    /// The partition count of each topic that has several. It repeats what the channels say, so that permission checks
    /// can map a partition to its topic without the lock that guards the state.
    partition_counts: Arc<BTreeMap<Arc<str>, u16>>,
    /// It is kept here because every delivery reads it, also without that lock.
    pub(crate) clock: ClockHistory,
}

impl Default for Documents {
    fn default() -> Self {
        Self {
            level: FIRST_LEVEL,
            all: Arc::default(),
            bytes: 0,
            partition_counts: Arc::default(),
            clock: ClockHistory::default(),
        }
    }
}

impl Documents {
    /// Returns the protocol level. An operation may be proposed only if it belongs to this level or a lower one.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Returns whether the cluster has reached the level of `feature`.
    #[must_use]
    pub fn supports(&self, feature: Feature) -> bool {
        self.level >= feature.level()
    }

    /// Returns the clock offsets of the entries so far.
    #[must_use]
    pub fn clock(&self) -> &ClockHistory {
        &self.clock
    }

    /// Returns the document with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Document> {
        self.all.get(name)
    }

    /// Returns the revision of a document, or 0 if there is none.
    #[must_use]
    pub fn revision(&self, name: &str) -> u64 {
        self.get(name).map_or(0, |document| document.revision)
    }

    /// Returns the documents whose names start with `prefix`, in order, each with the rest of its name.
    pub fn list<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Document)> {
        let from_prefix = self.all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.map_while(move |(name, document)| Some((name.strip_prefix(prefix)?, document)))
    }

    /// Returns whether nothing has changed since `earlier` was cloned from this value. Takes constant time.
    #[must_use]
    pub fn is_unchanged_since(&self, earlier: &Self) -> bool {
        self.level == earlier.level
            && Arc::ptr_eq(&self.all, &earlier.all)
            && Arc::ptr_eq(&self.partition_counts, &earlier.partition_counts)
            && self.clock.is_same(&earlier.clock)
    }

    /// Returns the name by which rules, retention and the policy know an events-store channel: that of its topic if it
    /// is a partition, otherwise its own.
    #[must_use]
    pub fn topic_of<'a>(&self, channel: &'a str) -> &'a str {
        let of_partition = || {
            let (topic, number) = channel.rsplit_once('~')?;
            let count = self.partition_counts.get(topic)?;
            let number: u16 = number.parse().ok().filter(|number| number < count)?;
            (partition_name(topic, number.into()) == channel).then_some(topic)
        };
        of_partition().unwrap_or(channel)
    }

    /// Records that a topic has several partitions, or with `None` that it was deleted.
    pub(crate) fn set_partition_count(&mut self, topic: &str, count: Option<u16>) {
        if let Some(count) = count {
            Arc::make_mut(&mut self.partition_counts).insert(topic.into(), count);
        } else if self.partition_counts.contains_key(topic) {
            Arc::make_mut(&mut self.partition_counts).remove(topic);
        }
    }

    /// Raises the level. It never falls.
    pub(crate) fn raise(&mut self, level: u32) {
        self.level = self.level.max(level);
    }

    /// Rejects an operation that belongs to a higher level than the current one.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), OperationError> {
        if self.supports(feature) { Ok(()) } else { Err(OperationError::Malformed) }
    }

    /// Writes or removes a document in entry `entry`, if it has the `expected` revision.
    pub(crate) fn put(
        &mut self,
        entry: u64,
        name: &str,
        expected: Option<u64>,
        value: &[u8],
    ) -> Result<Outcome, OperationError> {
        let capacity = if self.supports(Feature::BackupInventory) { Capacity::of(name) } else { Capacity::COMMON };

        self.put_within(capacity, entry, name, expected, value)
    }

    /// Adds a document of a snapshot. Those come in the order of their names, so any one may lie in the reserve.
    pub(crate) fn restore(&mut self, revision: u64, name: &str, value: &[u8]) -> Result<Outcome, OperationError> {
        self.put_within(Capacity::LARGEST, revision, name, Some(0), value)
    }

    fn put_within(
        &mut self,
        capacity: Capacity,
        entry: u64,
        name: &str,
        expected: Option<u64>,
        value: &[u8],
    ) -> Result<Outcome, OperationError> {
        self.require(Feature::Catalog)?;
        if expected.is_some_and(|expected| expected != self.revision(name)) {
            return Err(OperationError::Conflict);
        }
        let replaced = self.get(name).map(|document| name.len() + document.value.len());
        let others = self.bytes - replaced.unwrap_or(0);
        if value.is_empty() {
            Arc::make_mut(&mut self.all).remove(name);
            self.bytes = others;
            return Ok(Outcome::Written { revision: 0 });
        }
        let bytes = others + name.len() + value.len();
        let is_one_too_many = replaced.is_none() && self.all.len() >= capacity.documents;
        if value.len() > capacity.document_bytes || bytes > capacity.total_bytes || is_one_too_many {
            return Err(OperationError::CatalogFull);
        }
        // Copy the value, because a slice would keep its whole log entry in memory.
        let document = Document { revision: entry, value: Bytes::copy_from_slice(value) };
        Arc::make_mut(&mut self.all).insert(name.into(), document);
        self.bytes = bytes;
        Ok(Outcome::Written { revision: entry })
    }
}
