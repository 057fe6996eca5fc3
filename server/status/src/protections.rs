//! Whether the protections that a node was configured with are in force.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The max length of a reported cause. The log has all of it.
const MAX_CAUSE_CHARS: usize = 1000;

/// The state of one node's protections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProtectionReport {
    /// What the node cannot load, by a description such as "the policy".
    pub load_failures: BTreeMap<String, LoadFailure>,
    /// The checksum of the policy in force.
    pub policy_checksum: Option<u32>,
    /// The bindings that accept messages from anyone on the network, although the broker authenticates its clients.
    pub open_bindings: BTreeSet<String>,
    /// Whether the node cannot admit any client, because it has no token keys or no policy yet.
    pub is_incomplete: bool,
}

/// A file or URL that is unreadable or invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadFailure {
    /// The error. It may quote the contents.
    pub cause: String,
    /// Whether an earlier version stays in use.
    pub has_earlier_version: bool,
}

/// Where the program records what the node then reports. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ProtectionStatus(Arc<Mutex<ProtectionReport>>);

impl ProtectionStatus {
    /// Records that `what` could not be loaded.
    pub fn set_failed(&self, what: &str, cause: &str, has_earlier_version: bool) {
        let cause = cause.chars().take(MAX_CAUSE_CHARS).collect();
        self.0.lock().load_failures.insert(what.to_owned(), LoadFailure { cause, has_earlier_version });
    }

    /// Records that the current version of `what` is in use.
    pub fn set_loaded(&self, what: &str) {
        self.0.lock().load_failures.remove(what);
    }

    /// Sets `policy_checksum` of the [report](Self::report).
    pub fn set_policy_checksum(&self, checksum: u32) {
        self.0.lock().policy_checksum = Some(checksum);
    }

    /// Sets `open_bindings` of the [report](Self::report).
    pub fn set_open_bindings(&self, names: BTreeSet<String>) {
        self.0.lock().open_bindings = names;
    }

    /// Sets `is_incomplete` of the [report](Self::report).
    pub fn set_incomplete(&self, is_incomplete: bool) {
        self.0.lock().is_incomplete = is_incomplete;
    }

    /// Returns the current state.
    #[must_use]
    pub fn report(&self) -> ProtectionReport {
        self.0.lock().clone()
    }
}
