//! Lets one node at a time run a binding. The server and the simulation each provide the calls between the nodes.
//!
//! Three things keep two nodes from running one binding. The engine does nothing after its node's lease
//! (`connectors/src/engine/lease.rs`). The leader lists a silent node as live until its messages are back. A node
//! starts a binding only when no other claims it (`handover.rs`).
//!
//! The previous owner's outbox can still deliver acknowledgements, offsets and saved values after all that. Each run of
//! a binding therefore writes a document before it reads, and sends those operations in chains that require its
//! revision (`state/takeover.rs`). Its requests to a database can be late too, so
//! a run ends the earlier sessions there before it writes (`connectors/drivers/src/targets/writer.rs`).

mod grant;
mod handover;
mod liveness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;

pub use self::grant::{Grant, poll_live_members};
pub use self::handover::{HANDOVER_DELAY, HANDOVER_POLL_INTERVAL, Handover};
pub use self::liveness::{LiveMembers, MEMBER_TIMEOUT};

/// How a node reaches the other members.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Returns this node's id.
    fn own_id(&self) -> u64;

    /// Returns `timeout` adapted only to the configuration, on which the nodes agree.
    fn scale(&self, timeout: Duration) -> Duration;

    /// Sends a heartbeat to the leader. Returns the live members, if it responds and knows them.
    async fn live_members(&self) -> Option<BTreeSet<u64>>;

    /// Returns the bindings that each other member claims, if it responds in time.
    async fn claims(&self, timeout: Duration) -> BTreeMap<u64, BTreeSet<String>>;
}
