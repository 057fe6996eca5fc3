//! Tracks stored messages that this node cannot read. Each is logged once, counted and skipped.
//!
//! Nothing is deleted. The message stays in the replicated state, and another node may have its body. That node
//! delivers it once it becomes the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kubemq_runtime::{Instant, chain};
use kubemq_storage::Error as StorageError;
use parking_lot::Mutex;

/// The maximum number of logged messages that are remembered. Further ones are counted but not logged.
pub const MAX_REPORTED: usize = 64 * 1024;
/// How long a disk must have failed a read before the message is skipped. A volume that is briefly unavailable returns
/// the same error as a bad sector.
const DISK_ERROR_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// A failure this long after the first one belongs to another outage, which gets its own grace period.
const DISK_ERROR_MEMORY: Duration = Duration::from_secs(600);

/// Why this node cannot deliver a stored message.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unreadable {
    /// Reading it from the log failed.
    #[error("could not read it from the log")]
    Log(#[from] StorageError),
    /// The log returned intact data that is not a message.
    #[error("the log holds {0} instead of the message")]
    Content(String),
}

impl Unreadable {
    /// Returns whether the data on disk is at fault, as opposed to a log that is closed or temporarily out of file
    /// descriptors.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, Self::Log(error) if matches!(error, StorageError::Closed) || error.is_out_of_files())
    }
}

/// Identifies a stored message.
#[derive(Clone, Copy, Debug)]
pub struct MessageLocation<'a> {
    /// Its channel.
    pub channel: &'a str,
    /// Its sequence in the channel.
    pub sequence: u64,
    /// The entry that carries its body.
    pub entry: u64,
    /// The part of that entry.
    pub part: u16,
}

/// The status of repairs from other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repairs {
    /// Whether a repair is in progress, during which the node neither votes nor leads.
    pub is_corrupt: bool,
    /// How many messages and stored events were fetched from other nodes.
    pub messages: u64,
}

/// The record of stored messages that are unreadable on this node.
#[derive(Debug, Default)]
pub struct CorruptionTracker {
    is_repairing: AtomicBool,
    repaired: AtomicU64,
    skipped: AtomicU64,
    reported: Mutex<BTreeSet<(u64, u16, u64)>>,
    /// When the disk first failed a read, by file and offset. Holds at most [`MAX_REPORTED`] entries.
    failing_since: Mutex<BTreeMap<(PathBuf, u64), Instant>>,
}

impl CorruptionTracker {
    /// Returns whether a message that no other node has may be skipped. If not, the read must fail and be retried.
    pub fn may_skip(&self, cause: &Unreadable, now: Instant) -> bool {
        let location = match cause {
            Unreadable::Log(StorageError::Unreadable { path, offset, .. }) => (path.clone(), *offset),
            Unreadable::Log(error @ StorageError::Disk { path, .. }) if !error.is_missing() => (path.clone(), 0),
            _ => return true,
        };
        let mut failing_since = self.failing_since.lock();
        if let Some(since) = failing_since.get(&location).filter(|since| now.since(**since) < DISK_ERROR_MEMORY) {
            return now.since(*since) >= DISK_ERROR_GRACE_PERIOD;
        }
        if failing_since.len() >= MAX_REPORTED {
            failing_since.clear();
        }
        failing_since.insert(location, now);
        drop(failing_since);
        tracing::error!(
            error = %chain(cause),
            "the disk fails to read a stored message, and no other node has a copy; its consumers get errors, and it is \
             skipped if the disk does not recover"
        );
        false
    }

    /// Counts and logs a skipped message, unless it was already reported.
    pub fn record_skipped(&self, location: &MessageLocation<'_>, cause: &Unreadable) {
        self.record_skipped_from(location, 1, cause);
    }

    /// Like [`Self::record_skipped`], for a part that holds `count` events from this one on.
    pub(crate) fn record_skipped_from(&self, location: &MessageLocation<'_>, count: u64, cause: &Unreadable) {
        let MessageLocation { channel, sequence, entry, part } = *location;
        let should_log = {
            let mut reported = self.reported.lock();
            if reported.contains(&(entry, part, sequence)) {
                return;
            }
            reported.len() < MAX_REPORTED && reported.insert((entry, part, sequence))
        };
        self.skipped.fetch_add(count, Ordering::Relaxed);
        if should_log {
            let error = chain(cause);
            tracing::error!(channel, sequence, count, entry, part, %error, "skipping a stored message that is corrupt on this node");
        }
    }

    /// Returns how many messages were skipped since the node started.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }

    /// Returns whether a repair is in progress, and how many messages were repaired since the node started.
    #[must_use]
    pub fn repairs(&self) -> Repairs {
        Repairs {
            is_corrupt: self.is_repairing.load(Ordering::Relaxed),
            messages: self.repaired.load(Ordering::Relaxed),
        }
    }

    /// Marks the start or the end of a repair. The node is not ready for clients in between.
    pub fn set_repairing(&self, is_repairing: bool) {
        self.is_repairing.store(is_repairing, Ordering::Relaxed);
    }

    /// Counts messages that were fetched from other nodes to replace corrupt ones.
    pub fn count_repaired(&self, messages: u64) {
        self.repaired.fetch_add(messages, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
