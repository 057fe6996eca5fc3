//! Tracks the members' protocol versions, so that a cluster can be upgraded one node at a time.
//!
//! In each handshake, two nodes agree on the lower of their versions. A feature that affects all members, such as a new
//! request or a new log operation, is used only once all of them support the version that
//! introduced it.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The version that every release supports.
pub const FIRST: u32 = 1;
/// The version that added pausing and resuming bindings on other nodes.
pub const PAUSES_BINDINGS: u32 = 2;
/// The version that added the cluster id and the catalog. From here on, the version in use is recorded in the log.
pub const CATALOG: u32 = kubemq_broker::Feature::Catalog.level();
/// The highest version that this program supports.
pub const NEWEST: u32 = kubemq_broker::NEWEST_LEVEL;

/// The versions negotiated with this node's peers.
#[derive(Default)]
pub(super) struct Versions {
    /// Indexed by address. It stays current because each member has a link to every other one, and reopens it when that
    /// one restarts.
    negotiated: Mutex<BTreeMap<String, u32>>,
}

impl Versions {
    /// Records the version negotiated with the node at an address.
    pub(super) fn record(&self, address: &str, version: u32) {
        self.negotiated.lock().insert(address.to_owned(), version);
    }

    /// Returns the version negotiated with the node at an address, or the oldest one if it has never responded.
    pub(super) fn of(&self, address: &str) -> u32 {
        self.negotiated.lock().get(address).copied().unwrap_or(FIRST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_handshake_decides() {
        let versions = Versions::default();
        versions.record("b", 3);
        assert_eq!((versions.of("b"), versions.of("c")), (3, FIRST));
        versions.record("b", 2);
        assert_eq!(versions.of("b"), 2, "a node was downgraded");
    }
}
