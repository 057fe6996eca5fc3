//! The Raft invariants that relate a node's status to its earlier ones.

use std::collections::BTreeMap;

use kubemq_raft::{Role, Status};

use crate::world::Incarnation;

/// After this many entries from a leader, an incarnation certainly knows the cluster time. The first entry may carry no
/// time.
const ENTRIES_TO_LEARN_TIME: u64 = 3;
/// Nanoseconds after that until it has certainly saved the time.
const TIME_SAVE_DELAY_NANOS: u64 = 1_000_000_000;

/// The history needed to check the invariants, such as values that must never decrease.
#[derive(Default)]
pub(crate) struct Invariants {
    /// Per node: the term, which must survive every kind of restart.
    terms: BTreeMap<usize, u64>,
    /// Per node and incarnation: the committed index.
    committed: BTreeMap<(usize, u64), u64>,
    /// Per term and leader: the incarnation that was leader.
    leaderships: BTreeMap<(u64, usize), u64>,
    /// Per node and incarnation: its last log index when first observed, and how many entries it has received from a
    /// leader since.
    received: BTreeMap<(usize, u64), (u64, u64)>,
    /// Per node and incarnation: since when it has known the cluster time.
    knows_time_since: BTreeMap<(usize, u64), u64>,
    /// Per node: the machine boot during which it has certainly saved the cluster time for its next incarnation.
    time_saved_in_boot: BTreeMap<usize, u64>,
    /// A node became leader without having learned the cluster time from another leader in this incarnation, and
    /// without a saved time.
    cold_start: bool,
}

impl Invariants {
    /// Returns whether any node has been seen to commit an entry.
    pub(crate) fn has_committed(&self) -> bool {
        self.committed.values().any(|index| *index > 0)
    }

    /// Forgets what `node` knew only from its disk.
    pub(crate) fn forget_disk(&mut self, node: usize) {
        self.terms.remove(&node);
        self.time_saved_in_boot.remove(&node);
        self.leaderships.retain(|(_, leader), _| *leader != node);
    }

    /// Returns whether there was a cold start since the last call.
    pub(crate) fn take_cold_start(&mut self) -> bool {
        std::mem::take(&mut self.cold_start)
    }

    /// Records whether the next incarnation of `node` will know the cluster time.
    pub(crate) fn track_saved_time(&mut self, node: usize, incarnation: &Incarnation, now: u64) {
        if self.received.get(&(node, incarnation.number)).is_some_and(|received| received.1 >= ENTRIES_TO_LEARN_TIME) {
            let since = *self.knows_time_since.entry((node, incarnation.number)).or_insert(now);
            if now >= since + TIME_SAVE_DELAY_NANOS {
                self.time_saved_in_boot.insert(node, incarnation.boot);
            }
        }
    }

    pub(crate) fn check(&mut self, node: usize, incarnation: &Incarnation, status: &Status) -> Result<(), String> {
        let Incarnation { number: incarnation_number, boot, .. } = *incarnation;
        let term = self.terms.entry(node).or_default();
        if status.term < *term {
            return Err(format!("node {node} went back from term {term} to {}", status.term));
        }
        *term = status.term;
        let index = |id: Option<kubemq_storage::LogId>| id.map_or(0, |id| id.index);
        let (committed, applied) = (index(status.committed), index(status.applied));
        let (purged, snapshot) = (index(status.purged), index(status.snapshot));
        let before = self.committed.entry((node, incarnation_number)).or_default();
        if committed < *before {
            return Err(format!("node {node} went back from committed index {before} to {committed}"));
        }
        *before = committed;
        if purged > snapshot || snapshot > applied || applied > committed {
            return Err(format!(
                "node {node}: purged {purged} ≤ snapshot {snapshot} ≤ applied {applied} ≤ committed {committed} does \
                 not hold"
            ));
        }
        let last = status.last.unwrap_or(0);
        let received = self.received.entry((node, incarnation_number)).or_insert((last, 0));
        if status.role == Role::Leader {
            self.cold_start |= received.1 < ENTRIES_TO_LEARN_TIME && self.time_saved_in_boot.get(&node) != Some(&boot);
            // From now on this node is the source of cluster time.
            received.1 = ENTRIES_TO_LEARN_TIME;
        } else if status.leader.is_some() {
            received.1 = received.1.max(last.saturating_sub(received.0));
        }
        if status.role == Role::Leader {
            let first = *self.leaderships.entry((status.term, node)).or_insert(incarnation_number);
            if first != incarnation_number {
                return Err(format!(
                    "node {node} is leader of term {} in incarnation {incarnation_number}, and already was in \
                     incarnation {first}",
                    status.term
                ));
            }
        }
        Ok(())
    }
}
