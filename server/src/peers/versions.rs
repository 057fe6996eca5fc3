//! Which version of their protocol the members speak, so that a cluster can be upgraded one node at a time.
//!
//! Two nodes agree on the lower of their versions with each greeting. What concerns all members, as a new request or a new
//! operation in the log does, is used only once [all of them](Versions::common) speak the version that brought it.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// What every release speaks.
pub const FIRST: u32 = 1;
/// From here on a node has the others pause and resume their bindings.
pub const PAUSES_BINDINGS: u32 = 2;
/// The newest that this program speaks.
pub const NEWEST: u32 = PAUSES_BINDINGS;

/// The version of this node, and what it agreed on with others.
pub(super) struct Versions {
    own: u32,
    /// By address. Each member has a link to every other one, which is opened anew when that one restarts.
    agreed: Mutex<BTreeMap<String, u32>>,
}

impl Versions {
    pub(super) fn new(own: u32) -> Self {
        Self { own, agreed: Mutex::default() }
    }

    /// Returns the newest that this node speaks.
    pub(super) fn own(&self) -> u32 {
        self.own
    }

    /// Notes what the node at `address` answered to a greeting.
    pub(super) fn note(&self, address: &str, version: u32) {
        self.agreed.lock().insert(address.to_owned(), version);
    }

    /// Returns the newest that this node and those at the addresses of `others` speak. One that never answered may be old.
    pub(super) fn common<'a>(&self, others: impl IntoIterator<Item = &'a str>) -> u32 {
        let agreed = self.agreed.lock();
        others.into_iter().map(|address| agreed.get(address).copied().unwrap_or(FIRST)).fold(self.own, u32::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_member_decides() {
        let versions = Versions::new(3);
        versions.note("b", 3);
        assert_eq!((versions.common(["b"]), versions.common(["b", "c"])), (3, FIRST));
        versions.note("c", 3);
        assert_eq!(versions.common(["b", "c"]), 3);
        versions.note("b", 2);
        assert_eq!(versions.common(["b", "c"]), 2, "it went back");
    }
}
