//! The bucket that holds offloaded events and scheduled backups.

use serde::{Deserialize, Serialize};

/// The state of the bucket, as far as the nodes know it without a request to the bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BucketStatus {
    /// The URL of the responding node's bucket, or null if it has none.
    pub url: Option<String>,
    /// Whether this cluster may write to the bucket and delete from it.
    pub owned: bool,
    /// Why it may not. A check also gives a recent failure to read an object here.
    pub reason: Option<String>,
    /// The names of the nodes that have not found this cluster's marker in their bucket. Offloading waits for them.
    pub nodes_without_access: Vec<String>,
    /// The size of the stored events in the log of each node.
    pub local_bytes: u64,
    /// The size of the stored events in the bucket.
    pub offloaded_bytes: u64,
    /// The number of objects that hold them.
    pub objects: u64,
    /// The objects that are no longer in use, and wait for `bucket.deleteDelay` or for a backup to expire.
    pub retired_objects: u64,
    /// The objects of offloaded events that the bucket lacked at the latest check or at the adoption.
    #[serde(default)]
    pub missing_objects: u64,
}

/// What a check of the bucket may change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BucketCheckRequest {
    /// Deletes the unknown objects, for up to half a minute. Only the bucket's owner can.
    #[serde(default)]
    pub delete_unknown: bool,
}

/// How the bucket's objects compare with what the cluster expects. Each list has at most 1,000 entries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BucketCheck {
    /// The state of the bucket, after reading its marker.
    pub status: BucketStatus,
    /// The operations that the responding node tried, in order. There are none if the bucket may be another cluster's.
    #[serde(default)]
    pub operations: Vec<TriedOperation>,
    /// The number of needed objects that are missing or have the wrong size.
    pub faulty_count: u64,
    /// Those objects.
    pub faulty: Vec<FaultyObject>,
    /// What each incomplete backup lacks, the newest first.
    #[serde(default)]
    pub incomplete_backups: Vec<String>,
    /// The number of remaining objects that neither this cluster nor a kept backup knows.
    pub unknown_count: u64,
    /// Their size.
    pub unknown_bytes: u64,
    /// Their names.
    pub unknown: Vec<String>,
    /// The number of objects that only a kept backup knows.
    pub kept_for_backups: u64,
    /// The number of unknown objects that this check has deleted.
    pub deleted: u64,
}

/// An operation that the broker needs of its bucket, and whether it works.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TriedOperation {
    /// `write`, `list`, `read`, `read missing`, `replace`, `large upload` or `delete`.
    pub name: String,
    /// Whether a retention policy forbids it for a while. The broker works with such a bucket.
    pub retained: bool,
    /// What happened and what to do, if it failed.
    pub failure: Option<String>,
}

impl TriedOperation {
    /// Describes the failure, if there is one.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.failure.as_ref().map(|failure| format!("the operation `{}` failed, because {failure}", self.name))
    }
}

/// An object whose events cannot be read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct FaultyObject {
    /// Its name, after the bucket's prefix.
    pub name: String,
    /// The channel or topic of its events.
    pub channel: String,
    /// The sequence of its first event in that channel.
    pub first_sequence: u64,
    /// The first sequence after its events.
    pub next_sequence: u64,
    /// The size that it should have.
    pub expected_bytes: u64,
    /// Its size, or null if it is missing.
    pub actual_bytes: Option<u64>,
}
