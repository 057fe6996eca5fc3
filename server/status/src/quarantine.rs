//! The directories in which this node has set aside its earlier files.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A directory with files that a resync has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// Its path on the node.
    pub path: String,
    /// Whether it may hold acknowledged messages that the cluster does not have. Only an operator deletes it then.
    pub has_diverged: bool,
}

/// Where the program records the directories that the node then reports. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Quarantines(Arc<Mutex<Vec<Quarantine>>>);

impl Quarantines {
    /// Replaces the list.
    pub fn set(&self, quarantines: Vec<Quarantine>) {
        *self.0.lock() = quarantines;
    }

    /// Returns the directories.
    #[must_use]
    pub fn all(&self) -> Vec<Quarantine> {
        self.0.lock().clone()
    }
}
