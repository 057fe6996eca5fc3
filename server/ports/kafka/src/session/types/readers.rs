//! Which clients have used a group, and which of its topics each of them was allowed to read then.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The max size of one group's record. Further clients and topics are not recorded.
const MAX_RECORD_BYTES: usize = 32 * 1024;
/// What a topic counts for, and a client in addition to its name.
const ITEM_BYTES: usize = 16;

/// The ids of the topics' channels, by client id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Readers(BTreeMap<String, BTreeSet<u64>>);

impl Readers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, client: &str, topic: u64) -> bool {
        self.0.get(client).is_some_and(|topics| topics.contains(&topic))
    }

    /// Returns whether it is certain that no other client has used the group. A large record may have left one out.
    pub(crate) fn has_only(&self, client: &str) -> bool {
        self.0.keys().all(|other| other == client) && self.bytes() <= MAX_RECORD_BYTES / 2
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|(client, topics)| client.len() + (1 + topics.len()) * ITEM_BYTES).sum()
    }

    /// Adds as many topics of a client as fit into the record and into `free_bytes`. Returns whether any was added.
    pub(crate) fn add(&mut self, client: &str, topics: &BTreeSet<u64>, free_bytes: usize) -> bool {
        let free_bytes = free_bytes.min(MAX_RECORD_BYTES.saturating_sub(self.bytes()));
        let capacity = free_bytes.saturating_sub(client.len() + ITEM_BYTES) / ITEM_BYTES;
        let new: Vec<u64> =
            topics.iter().copied().filter(|topic| !self.contains(client, *topic)).take(capacity).collect();
        if new.is_empty() {
            return false;
        }

        self.0.entry(client.to_owned()).or_default().extend(new);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_record_of_readers_keeps_what_it_has_and_takes_no_more() {
        let topics = (0..10_000).collect();
        let mut readers = Readers::default();

        assert!(!readers.add("a", &topics, 0));
        assert!(readers.add("a", &topics, usize::MAX));
        assert!(!readers.add("b", &topics, usize::MAX));

        assert!(readers.bytes() <= MAX_RECORD_BYTES);
        assert!(readers.contains("a", 0));
        assert!(!readers.has_only("a"), "b has used the group too");
    }
}
