//! Tracks the leader's attempts to send a snapshot to a member: how far they are, why they fail, and when to try again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kubemq_runtime::Backoff;
use parking_lot::Mutex;

use crate::error::PeerError;

/// The backoff after the first failed transfer.
const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The max backoff between failed transfers.
pub const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(10);

/// The progress of a member that gets a snapshot instead of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResyncProgress {
    /// How many of the referenced parts the member already had or has been sent.
    pub parts: u64,
    /// About how many there are.
    pub total_parts: u64,
    /// How many transfers in a row have failed.
    pub failures: u32,
    /// Why the last of them failed.
    pub error: Option<String>,
}

/// `None` while the member does not respond.
type Slot = Mutex<Option<ResyncProgress>>;

/// The resyncs that this node serves.
#[derive(Default)]
pub(crate) struct Resyncs(Mutex<BTreeMap<u64, Weak<Slot>>>);

impl Resyncs {
    /// Lists a member until the returned value and its clones are dropped.
    pub(crate) fn track(&self, member: u64) -> Resync {
        let slot = Arc::default();

        let mut slots = self.0.lock();
        slots.retain(|_, slot| slot.strong_count() > 0);
        slots.insert(member, Arc::downgrade(&slot));
        Resync(slot)
    }

    pub(crate) fn progress(&self) -> BTreeMap<u64, ResyncProgress> {
        self.0.lock().iter().filter_map(|(member, slot)| Some((*member, slot.upgrade()?.lock().clone()?))).collect()
    }
}

/// The resync of one member, over all its transfers.
#[derive(Clone)]
pub(crate) struct Resync(Arc<Slot>);

impl Resync {
    /// Records that the member has accepted a transfer.
    pub(crate) fn begin(&self, total_parts: u64) {
        let mut slot = self.0.lock();
        let progress = slot.get_or_insert_default();
        progress.parts = 0;
        progress.total_parts = total_parts;
    }

    pub(crate) fn advance(&self, parts: u64) {
        if let Some(progress) = &mut *self.0.lock() {
            progress.parts += parts;
            progress.total_parts = progress.total_parts.max(progress.parts);
        }
    }

    /// Records a failed transfer, and returns the backoff. There is none for a member that is down, because such an
    /// attempt costs nothing, and the member should catch up as soon as it is back.
    pub(crate) fn fail(&self, error: &PeerError) -> Option<Duration> {
        let mut slot = self.0.lock();
        let reason = match error {
            PeerError::Unreachable(_) | PeerError::Gone(_) => {
                *slot = None;
                return None;
            }
            PeerError::Network(_) | PeerError::Timeout if slot.is_none() => return None,
            PeerError::Rejected(reason) => reason.clone(),
            other => other.to_string(),
        };

        let progress = slot.get_or_insert_default();
        progress.failures = progress.failures.saturating_add(1);
        progress.error = Some(reason);
        Some(Backoff::new(MIN_RETRY_BACKOFF, MAX_RETRY_BACKOFF).delay_after(progress.failures))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_of_a_resync_is_bounded() {
        let resync = Resyncs::default().track(1);
        let error = PeerError::Rejected("the disk is full".to_owned());

        let backoffs: Vec<Duration> = (0..100).map(|_| resync.fail(&error).unwrap()).collect();

        assert_eq!(backoffs[0], MIN_RETRY_BACKOFF);
        assert_eq!(backoffs.iter().max(), Some(&MAX_RETRY_BACKOFF));
    }
}
