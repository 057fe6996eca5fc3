//! Why a job on packs stops. Its events then stay as they are.

use std::fmt::Display;

use kubemq_broker::ObjectId;
use kubemq_formats::packs::PackError;
use kubemq_replica::Unavailable;
use kubemq_replica::bucket::NotOwner;
use kubemq_storage::bucket::BucketError;

#[derive(Debug, thiserror::Error)]
pub(super) enum PackingError {
    /// The channel, its settings or the leader changed. The next check starts from the new state.
    #[error("the channel or the leader changed")]
    Outdated,
    #[error("it waits for a backup or for the resync of a node, which delays the reclamation of disk space")]
    ReclaimPaused,
    #[error("the disk is nearly full; free some space")]
    DiskFull,
    /// Dropping the event would make the loss final, although a repair of the disk or a backup may bring it back.
    #[error("{0}; if that lasts, run `kubemq doctor`, or let retention or DeleteRecords remove the unreadable event")]
    Unreadable(String),
    #[error(transparent)]
    Format(#[from] PackError),
    #[error("the state rejected a pack: {0}")]
    Rejected(kubemq_broker::OperationError),
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    #[error("node {0} has not confirmed that it can read the bucket; start it, and check its `bucket` settings")]
    MemberLacksBucket(u64),
    #[error("too many objects wait for their deletion; shorten `bucket.deleteDelay`, or keep fewer backups")]
    TooManyUnusedObjects,
    #[error("could not {action} the object {id}: {cause}")]
    Object { action: &'static str, id: ObjectId, cause: String },
    #[error("could not list the backups that may need the objects: {0}")]
    UnknownBackups(BucketError),
    #[error(
        "offloaded events cannot be compacted; turn compaction off, or remove those events with `maxAge` or a purge"
    )]
    HasObjects,
}

impl PackingError {
    pub(super) fn object(action: &'static str, id: ObjectId, cause: &dyn Display) -> Self {
        Self::Object { action, id, cause: cause.to_string() }
    }

    /// Names the event that could not be read.
    pub(super) fn about(self, sequence: u64) -> Self {
        match self {
            Self::Unreadable(cause) if sequence > 0 => Self::Unreadable(format!("event {sequence}: {cause}")),
            other => other,
        }
    }

    /// Returns whether the job only waits.
    pub(super) fn is_pause(&self) -> bool {
        matches!(self, Self::ReclaimPaused | Self::DiskFull | Self::NotOwner(_) | Self::MemberLacksBucket(_))
    }
}

impl From<Unavailable> for PackingError {
    fn from(error: Unavailable) -> Self {
        if matches!(error, Unavailable::Unreadable(_) | Unavailable::Offloaded(_)) {
            Self::Unreadable(error.to_string())
        } else {
            Self::Outdated
        }
    }
}
