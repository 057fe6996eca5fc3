//! The documents from which consumers of topics learn that records which they have read are lost.
//!
//! Only a restore or a recovery loses applied entries. Each starts an epoch for all partitions at once, by writing a
//! document whose revision is the log entry at which the epoch starts.

/// The prefix of the documents. Each is named by its cluster id, and holds its time in seconds since 1970.
pub const EPOCH_PREFIX: &str = "cluster/epochs/";
/// The document that counts the changes of the leader within the current epoch.
pub const LEADER_CHANGES: &str = "cluster/leader-changes";
