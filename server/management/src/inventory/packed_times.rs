//! Remembers when the oldest events of packed channels were stored, because reading that takes the decoding of a block.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::Reference;
use parking_lot::Mutex;

/// At this number of times, all are forgotten. Most are then of events that retention has removed.
const MAX_TIMES: usize = 10_000;

/// A pack and a sequence in it. A pack never changes, so a time cannot become wrong.
pub(super) type PackedSequence = (Reference, u64);

/// A cache of the times at which packed events were stored. Clones share the times.
#[derive(Clone, Default)]
pub(super) struct PackedTimes(Arc<Mutex<BTreeMap<PackedSequence, u64>>>);

impl PackedTimes {
    /// Returns the time that is remembered, or else the one that `read` finds.
    pub(super) async fn get_or_read(&self, at: PackedSequence, read: impl Future<Output = Option<u64>>) -> Option<u64> {
        let known = self.0.lock().get(&at).copied();
        if known.is_some() {
            return known;
        }

        let time = read.await?;
        let mut times = self.0.lock();
        if times.len() >= MAX_TIMES {
            times.clear();
        }
        times.insert(at, time);
        Some(time)
    }
}
