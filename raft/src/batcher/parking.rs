//! Holds back an entry that is not known to fit on the disks.
//!
//! Finding out may take disk I/O, so a task does that once the earlier entries have an outcome. It then admits the
//! entry, rejects its sends, or fails its batches. Batches are numbered, so none may overtake it meanwhile.

use std::sync::Arc;

use super::{Batcher, BatcherState, entry_bytes};
use crate::error::ProposeError;

/// The state of the next entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Parking {
    None,
    Parked,
    /// It consists of this many batches, and is proposed without another check.
    Admitted(usize),
}

/// The entry at the front of the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ParkedEntry {
    batches: usize,
    /// The space that it takes in the log.
    pub(crate) bytes: u64,
    pub(crate) has_sends: bool,
}

impl Batcher {
    /// Waits until an entry is parked and none is in flight. Cancel safe.
    pub(crate) async fn wait_for_parked(&self) -> ParkedEntry {
        loop {
            {
                let mut state = self.0.state.lock();
                if state.may_examine_parked() {
                    let entry = state.next_entry();
                    debug_assert!(!entry.is_empty(), "a parked entry must keep its batches");
                    return ParkedEntry {
                        batches: entry.len(),
                        bytes: entry_bytes(entry),
                        has_sends: self.has_sends(entry),
                    };
                }
            }
            self.0.parked.notified().await;
        }
    }

    /// Returns whether an entry is parked.
    pub(crate) fn has_parked(&self) -> bool {
        self.0.state.lock().parking == Parking::Parked
    }

    /// Proposes the parked entry.
    pub(crate) fn admit(&self, entry: ParkedEntry) {
        let mut state = self.0.state.lock();
        debug_assert_eq!(state.parking, Parking::Parked, "only a parked entry may skip the check for space");
        state.parking = Parking::Admitted(entry.batches);
        drop(state);

        self.propose_queued();
    }

    /// Replaces the sends of the parked entry with rejections, and checks it again.
    pub(crate) fn reject_sends(&self, entry: ParkedEntry) {
        let mut state = self.0.state.lock();
        for queued in state.queue.iter_mut().take(entry.batches) {
            if let Some(operations) = (self.0.disk.reject_sends)(&queued.batch.operations) {
                queued.batch.operations = Arc::new(operations);
                queued.bytes = queued.batch.bytes();
            }
        }
        state.parking = Parking::None;
        drop(state);

        self.propose_queued();
    }

    /// Fails the batches of the parked entry and all after them.
    pub(crate) fn fail_parked(&self, error: ProposeError) {
        let mut state = self.0.state.lock();
        let queue = std::mem::take(&mut state.queue);
        state.parking = Parking::None;
        drop(state);

        for queued in queue {
            (queued.on_error)(error);
        }
    }
}

impl BatcherState {
    pub(super) fn may_examine_parked(&self) -> bool {
        self.parking == Parking::Parked && self.in_flight == 0 && !self.stopped
    }
}
