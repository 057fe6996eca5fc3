//! Records which leader wrote each applied entry, also for entries that were purged long ago.
//!
//! Raft assumes that a node never loses what it stored, and so never checks committed entries. Restored backups break
//! that assumption. Two nodes that disagree about the leader of an applied entry have diverged.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_storage::LogId;

use crate::types::{self, Malformed};

/// How many leaderships are remembered. The oldest are forgotten first.
const MAX_LEADERSHIPS: usize = 1024;

/// Which leader wrote each range of the log. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The first known entry of each leadership, oldest first.
    starts: Arc<Vec<LogId>>,
    /// The index of the last applied entry.
    end: u64,
}

impl History {
    /// Records the next applied entry. Entries of the same leader may be left out before it.
    pub(crate) fn record(&mut self, id: LogId) {
        if self.starts.last().is_none_or(|start| (start.term, start.node) != (id.term, id.node)) {
            let starts = Arc::make_mut(&mut self.starts);
            if starts.len() >= MAX_LEADERSHIPS {
                starts.remove(0);
            }
            starts.push(id);
        }
        self.end = id.index;
    }

    /// Returns the last applied entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.starts.last().map(|start| LogId { index: self.end, ..*start })
    }

    /// Returns whether a different entry is known to have been applied at the index of `id`.
    pub(crate) fn contradicts(&self, id: LogId) -> bool {
        id.index <= self.end
            && self
                .starts
                .iter()
                .rfind(|start| start.index <= id.index)
                .is_some_and(|start| (start.term, start.node) != (id.term, id.node))
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(types::length(self.starts.len()));
        for start in self.starts.iter() {
            [start.term, start.node, start.index].into_iter().for_each(|number| out.put_u64_le(number));
        }
    }

    /// Decodes the history of a snapshot that ends with `last`. A snapshot of version 0.2.0 has none, so its history
    /// starts at its last entry.
    pub(crate) fn decode(bytes: &mut Bytes, last: Option<LogId>) -> Result<Self, Malformed> {
        let mut history = Self::default();
        let count = if bytes.is_empty() { 0 } else { bytes.try_get_u32_le()? };
        for _ in 0..count {
            let term = bytes.try_get_u64_le()?;
            let node = bytes.try_get_u64_le()?;
            history.record(LogId { term, node, index: bytes.try_get_u64_le()? });
        }
        last.into_iter().for_each(|last| history.record(last));
        Ok(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, node: 1, index }
    }

    #[test]
    fn only_known_applied_entries_can_be_contradicted() {
        let mut history = History::default();
        [id(1, 5), id(1, 6), id(3, 7), id(3, 9)].into_iter().for_each(|id| history.record(id));
        let mut encoded = BytesMut::new();
        history.encode(&mut encoded);
        assert_eq!(History::decode(&mut encoded.freeze(), history.last()), Ok(history.clone()));
        for agreeing in [id(9, 4), id(1, 5), id(1, 6), id(3, 8), id(2, 10)] {
            assert!(!history.contradicts(agreeing), "{agreeing:?}");
        }
        for differing in [id(2, 6), id(1, 7), id(4, 9), LogId { node: 2, ..id(3, 8) }] {
            assert!(history.contradicts(differing), "{differing:?}");
        }
    }

    #[test]
    fn the_oldest_leaderships_are_forgotten() {
        let mut history = History::decode(&mut Bytes::new(), Some(id(0, 0))).unwrap();
        (1..=MAX_LEADERSHIPS as u64).for_each(|term| history.record(id(term, term)));
        assert!(!history.contradicts(id(7, 0)) && history.contradicts(id(7, 1)));
    }
}
