//! The gateway's counters of rejections and duplicates.

use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_broker::Kind;
use kubemq_status::traffic::{Side, TrafficKind};

/// The counters. Each update is one atomic addition.
#[derive(Debug, Default)]
pub struct GatewayCounters {
    /// By pattern and direction.
    rejected: [[AtomicU64; Side::ALL.len()]; TrafficKind::COUNT],
    /// By pattern.
    duplicates: [AtomicU64; TrafficKind::COUNT],
}

impl GatewayCounters {
    /// Counts rejected messages or requests.
    pub fn count_rejected(&self, kind: Kind, side: Side, count: usize) {
        if count > 0 {
            let count = u64::try_from(count).unwrap_or(u64::MAX);
            self.rejected[TrafficKind::from(kind).index()][side as usize].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Returns the numbers of rejections, by pattern and direction.
    #[must_use]
    pub fn rejected(&self) -> Vec<(TrafficKind, Side, u64)> {
        let load =
            |kind: TrafficKind, side| (kind, side, self.rejected[kind.index()][side as usize].load(Ordering::Relaxed));
        TrafficKind::all().flat_map(|kind| Side::ALL.map(|side| load(kind, side))).collect()
    }

    /// Counts a send that stored nothing because of its de-duplication key.
    pub(super) fn count_duplicate(&self, kind: Kind) {
        self.duplicates[TrafficKind::from(kind).index()].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of such sends to channels of a kind.
    #[must_use]
    pub fn duplicates(&self, kind: Kind) -> u64 {
        self.duplicates[TrafficKind::from(kind).index()].load(Ordering::Relaxed)
    }
}
