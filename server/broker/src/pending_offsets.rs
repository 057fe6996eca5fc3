//! The offsets that open transactions have sent for one partition.

use std::collections::BTreeMap;

/// Memory used per pending offset, including its share of the tree nodes but excluding its texts.
const PENDING_BYTES: u64 = 176;

/// What a Kafka commit stores beside the group's cursor. It ends when anything else moves the cursor.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    /// Unlike the cursor, it may be beyond the end of the channel.
    pub(crate) offset: u64,
    pub(crate) metadata: Box<str>,
}

/// The group offsets of one partition that take effect when their transactions commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingOffsets {
    /// For each group, the producer id and the offset of each transaction, oldest first; never none.
    groups: BTreeMap<Box<str>, Vec<(u64, Commit)>>,
    bytes: u64,
}

impl PendingOffsets {
    pub(crate) fn contains(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(|group| &**group)
    }

    /// Returns the group, the producer id and the content of each offset.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, u64, &Commit)> {
        self.groups.iter().flat_map(|(group, all)| all.iter().map(|(producer, commit)| (&**group, *producer, commit)))
    }

    /// Adds a producer's offset, or replaces it.
    pub(crate) fn set(&mut self, group: &str, producer: u64, commit: Commit) {
        self.discard(group, producer);

        self.bytes += bytes_of(group, &commit);
        self.groups.entry(group.into()).or_default().push((producer, commit));
    }

    /// Removes a producer's offset.
    pub(crate) fn discard(&mut self, group: &str, producer: u64) {
        if let Some(index) = self.position(group, producer) {
            self.remove(group, index..index + 1);
        }
    }

    /// Removes and returns a producer's offset. The older ones go too, because the offset that was sent last wins.
    pub(crate) fn take(&mut self, group: &str, producer: u64) -> Option<Commit> {
        let index = self.position(group, producer)?;

        self.remove(group, 0..index + 1)
    }

    /// Removes all offsets of a group.
    pub(crate) fn clear(&mut self, group: &str) {
        let count = self.groups.get(group).map_or(0, Vec::len);

        self.remove(group, 0..count);
    }

    /// Returns the memory used, with that of the cursors that the offsets may add.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.bytes
    }

    fn position(&self, group: &str, producer: u64) -> Option<usize> {
        self.groups.get(group)?.iter().position(|(owner, _)| *owner == producer)
    }

    /// Removes some offsets of a group, and returns the last of them.
    fn remove(&mut self, group: &str, indexes: std::ops::Range<usize>) -> Option<Commit> {
        let all = self.groups.get_mut(group)?;
        let mut last = None;
        for (_, commit) in all.drain(indexes) {
            self.bytes -= bytes_of(group, &commit);
            last = Some(commit);
        }

        if all.is_empty() {
            self.groups.remove(group);
        }
        last
    }
}

fn bytes_of(group: &str, commit: &Commit) -> u64 {
    PENDING_BYTES + (group.len() + commit.metadata.len()) as u64
}
