//! Where a data directory was last used, which reveals most copies.
//!
//! A directory that is renamed, or a volume that is mounted elsewhere, keeps its creation time. Pods keep their
//! addresses, because those are host names. A clone of a volume at the same addresses cannot be told from its source.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::time::UNIX_EPOCH;

use kubemq_storage::fs::{Disk, small};
use serde::{Deserialize, Serialize};

const ORIGIN_FILE: &str = "ORIGIN";

/// A data directory's creation time, and the addresses of its cluster's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    directory: Option<u64>,
    peers: BTreeSet<String>,
}

impl Origin {
    /// Returns the present one. A standalone node has no `peers`.
    pub(crate) fn current(data: &Path, peers: BTreeSet<String>) -> Self {
        Self { directory: directory_id(data), peers }
    }

    /// Returns the recorded one, if there is one.
    pub(crate) async fn read(disk: &dyn Disk, data: &Path) -> Result<Option<Self>, Box<dyn Error + Send + Sync>> {
        let text = small::read(disk, &data.join(ORIGIN_FILE)).await?;

        Ok(text.map(|text| serde_json::from_str(&text)).transpose()?)
    }

    /// Records this one. A node also runs without that, for example on a full disk.
    pub(crate) async fn write(&self, disk: &dyn Disk, data: &Path) {
        let json = serde_json::to_string(self).unwrap_or_default();

        if let Err(error) = small::write(disk, data, ORIGIN_FILE, json).await {
            tracing::debug!(%error, "could not record where the data directory is used");
        }
    }

    /// Returns why a directory that was used at `earlier` may be a copy.
    pub(crate) fn sign_of_copy(&self, earlier: &Self) -> Option<&'static str> {
        if self.directory.zip(earlier.directory).is_some_and(|(now, then)| now != then) {
            return Some("the data directory was copied");
        }

        let are_clusters = !self.peers.is_empty() && !earlier.peers.is_empty();
        (are_clusters && self.peers.is_disjoint(&earlier.peers)).then_some("all peer addresses have changed")
    }
}

/// Returns when a directory was created. On Linux, a copy cannot keep that time, while a rename or a new mount does.
pub(crate) fn directory_id(directory: &Path) -> Option<u64> {
    let created = std::fs::metadata(directory).ok()?.created().ok()?;
    u64::try_from(created.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_directory_or_entirely_new_addresses_are_signs_of_a_copy() {
        let origin =
            |directory, peers: &str| Origin { directory, peers: peers.split_whitespace().map(str::to_owned).collect() };
        let earlier = origin(Some(1), "a b c");

        for same in [origin(Some(1), "a b c"), origin(None, "a b c"), origin(Some(1), "a x y"), origin(Some(1), "")] {
            assert_eq!(same.sign_of_copy(&earlier), None, "{same:?}");
        }
        for copy in [origin(Some(2), "a b c"), origin(Some(1), "x y z")] {
            assert!(copy.sign_of_copy(&earlier).is_some(), "{copy:?}");
        }
    }
}
