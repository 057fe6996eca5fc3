//! The named interfaces of a replica. A service keeps those that it needs. Only the code that assembles a node holds
//! the whole [`Replica`](super::replica::Replica).
//!
//! Each is a handle that is cheap to clone. None checks permissions, so code that acts for a caller asks the caller's
//! session first.

pub(crate) mod backup;
pub(crate) mod proposer;
pub(crate) mod releases;
pub(crate) mod state;
pub(crate) mod status;

pub use self::backup::BackupSource;
pub use self::proposer::Proposer;
pub use self::releases::Releases;
pub use self::state::StateReader;
pub use self::status::NodeStatus;
pub use super::reads::store::MessageStore;
pub use super::time::ClusterClock;
