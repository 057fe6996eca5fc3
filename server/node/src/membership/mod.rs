//! Which cluster a node belongs to, and how it becomes and stays a member.
//!
//! Nodes [probe](Discovery) each other at their configured addresses. From the [reports](Report), each node decides
//! whether to found a cluster, join one, wait, discard its files and resync, or refuse to run. Start reading in
//! `decide`, which holds these rules as pure functions; `supervise.rs` carries them out.
//!
//! The simulation runs the same rules. Raft never truncates an applied entry: a follower checks each leader's history
//! first, and reports a mismatch instead.
//!
//! A new log operation needs a new protocol level (the manual's *protocol version*), which the leader raises in the log
//! once all members support it.

mod changes;
mod contents;
mod decide;
mod identity;
pub(crate) mod level;
mod no_leader;
pub(crate) mod profile;
mod report;
pub(crate) mod routes;
pub mod startup;
mod supervise;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use kubemq_raft::{Node as Raft, PeerError, Status};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::Links;
use kubemq_replica::{Leadership, NodeStatus, Replica};
use kubemq_runtime::sync::{Mutex, SyncArc, watch};
use kubemq_runtime::{Clock, Runtime, Tasks};
use kubemq_storage::log::Log;

pub use self::changes::ChangeError;
pub(crate) use self::contents::Contents;
pub use self::decide::{Refusal, Resync, Verdict};
pub use self::identity::{ClusterId, Identity, Incompatible};
pub use self::profile::{Difference, Profile};
pub(crate) use self::report::Stage;
pub use self::report::{HEALTH_CORRUPT, HEALTH_MAY_HAVE_LOST_WRITES, JoinRequest, Report};
use self::routes::Routes;

/// The max number of unlisted nodes that a node remembers for having called it.
const MAX_CALLERS: usize = 8;

/// The configured nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The name of this node.
    pub name: String,
    /// The peer address of every node, including this one, by name.
    pub nodes: BTreeMap<String, String>,
    /// Whether this node is configured as a non-voting replica.
    pub is_replica: bool,
    /// Whether this node founds a cluster of one if it is empty and lists no other node. Otherwise it waits to be
    /// added.
    pub founds_alone: bool,
}

impl Topology {
    /// Returns the configured address of this node.
    #[must_use]
    pub fn address(&self) -> &str {
        self.nodes.get(&self.name).map_or("", String::as_str)
    }

    /// Returns the names and addresses of the other nodes.
    pub fn others(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        let others = self.nodes.iter().filter(|(name, _)| **name != self.name);
        others.map(|(name, address)| (name.as_str(), address.as_str()))
    }

    /// Returns the name under which an address is listed.
    #[must_use]
    pub fn name_at(&self, address: &str) -> Option<&str> {
        self.nodes.iter().find(|(_, listed)| *listed == address).map(|(name, _)| name.as_str())
    }
}

/// Reaches nodes by address, whatever cluster they belong to.
#[async_trait]
pub trait Discovery: Send + Sync + 'static {
    /// Returns the report of the node at an address. [`PeerError::Rejected`] means that it runs, but is too old.
    async fn probe(&self, address: &str) -> Result<Report, PeerError>;

    /// Asks the node at an address to [admit](Membership::admit) this node. Returns before that has happened.
    async fn request_join(&self, address: &str, request: JoinRequest) -> Result<(), PeerError>;
}

/// What a node needs in order to find its cluster.
#[derive(Clone)]
pub struct ClusterSetup {
    /// The configured nodes.
    pub topology: Topology,
    /// Reaches them.
    pub discovery: Arc<dyn Discovery>,
    /// The identity of the data directory, which the transport checks in every handshake.
    pub identity: Identity,
}

impl fmt::Debug for ClusterSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSetup").field("topology", &self.topology).finish_non_exhaustive()
    }
}

/// Returns a random node id.
#[must_use]
pub fn new_node_id(runtime: &Runtime) -> u64 {
    runtime.random.branch("node id").u64() >> 1 | 1
}

/// What a node may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Until this is [`Stage::Cleared`], the node responds only to probes.
    stage: Stage,
    /// Whether it has asked a leader to add it.
    is_joining: bool,
    /// Whether it was removed from its cluster, and so serves no clients.
    is_removed: bool,
    /// Why it is not a working member, if there is a known reason.
    problem: Option<String>,
}

impl Standing {
    /// Returns the standing of a node that has not checked its data directory yet.
    pub(crate) fn unchecked() -> Self {
        Self { stage: Stage::Checking, ..Self::default() }
    }

    fn may_serve(&self) -> bool {
        self.stage == Stage::Cleared && !self.is_removed
    }
}

/// A node's membership in its cluster. Clones share it.
#[derive(Clone)]
pub struct Membership(SyncArc<Inner>);

struct Inner {
    node: u64,
    clock: Clock,
    tasks: Tasks,
    raft: Raft,
    log: Log,
    links: Links,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    catalog: Catalog,
    node_status: NodeStatus,
    topology: Topology,
    discovery: Arc<dyn Discovery>,
    identity: Identity,
    routes: Routes,
    standing: watch::Sender<Standing>,
    /// The addresses of nodes that are not configured here, but list this node and have called it.
    callers: parking_lot::Mutex<BTreeSet<String>>,
    /// Serializes membership changes. Each change lists all voters, so it would undo a concurrent one.
    change_lock: Mutex<()>,
}

impl Membership {
    pub(crate) fn new(
        replica: &Replica,
        setup: ClusterSetup,
        routes: Routes,
        standing: watch::Sender<Standing>,
    ) -> Self {
        let ClusterSetup { topology, discovery, identity } = setup;
        replica.links().set_configured_names(topology.nodes.clone());

        Self(SyncArc::new(Inner {
            node: replica.node(),
            clock: replica.runtime().clock.clone(),
            tasks: replica.runtime().tasks.clone(),
            raft: replica.raft().clone(),
            log: replica.log().clone(),
            links: replica.links().clone(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            node_status: replica.status(),
            topology,
            discovery,
            identity,
            routes,
            standing,
            callers: parking_lot::Mutex::default(),
            change_lock: Mutex::default(),
        }))
    }

    /// Returns the configured nodes.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        &self.0.topology
    }

    /// Returns the identity of the data directory.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// Returns why this node is not a working member, if there is a known reason.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.0.standing.borrow().problem.clone()
    }

    /// Returns whether this node has learned that it was removed from its cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.0.standing.borrow().is_removed
    }

    /// Returns whether this node has become a voter, unless it is a replica, and the member that it replaces no longer
    /// is one. Until then, the cluster cannot tolerate losing another node.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        let status = self.status();
        let has_unique_address = |own| status.voters.values().filter(|member| *member == own).count() == 1;
        let has_role = self.0.topology.is_replica || status.voters.get(&status.node).is_some_and(has_unique_address);

        has_role && self.0.standing.borrow().may_serve()
    }

    /// Waits until [`Self::is_admitted`] is true.
    pub async fn admitted(&self) {
        let mut status = self.0.raft.watch();
        let mut standing = self.0.standing.subscribe();
        while !self.is_admitted() {
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed,
                changed = standing.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns the name of each member that has published one, or whose address is configured here.
    #[must_use]
    pub fn names(&self) -> BTreeMap<u64, String> {
        let catalog = &self.0.catalog;
        let status = self.status();
        let name = |id: u64, address: &str| match catalog.of_member::<Profile>(id, profile::DOCUMENT) {
            Some(profile) => Some(profile.name),
            None => self.0.topology.name_at(address).map(str::to_owned),
        };
        status.members().filter_map(|(id, member)| Some((id, name(id, &member.address)?))).collect()
    }

    /// Returns the settings in which the members differ.
    #[must_use]
    pub fn differences(&self) -> Vec<Difference> {
        profile::differences(&self.0.catalog)
    }

    /// Returns the address at which to reach a member, which differs from the stored one just after it has moved.
    ///
    /// # Errors
    ///
    /// If there is no such member, or this node must not dial its address.
    pub fn address_of(&self, member: u64) -> Result<Arc<str>, PeerError> {
        let status = self.status();
        let stored = status.member(member).ok_or_else(|| PeerError::Unreachable("it is not a member".to_owned()))?;
        self.0.routes.resolve(member, &stored.address)
    }

    /// Probes a member.
    ///
    /// # Errors
    ///
    /// If it does not respond, or this node must not dial its address.
    pub async fn probe(&self, member: u64) -> Result<Report, PeerError> {
        self.0.discovery.probe(&self.address_of(member)?).await
    }

    /// Records that a node of this cluster has connected, and the address that it gave as its own.
    pub fn on_handshake(&self, address: &str) {
        self.0.routes.allow(address);
        let mut callers = self.0.callers.lock();
        if callers.len() < MAX_CALLERS && self.0.topology.name_at(address).is_none() {
            callers.insert(address.to_owned());
        }
    }

    /// Takes the node through its leader changes while it may serve clients. Runs until the node stops.
    pub(crate) async fn follow_leadership(self) {
        let leadership = &self.0.leadership;
        let mut standing = self.0.standing.subscribe();
        while standing.wait_for(Standing::may_serve).await.is_ok() {
            tokio::select! {
                biased;
                _ = standing.wait_for(|standing| !standing.may_serve()) => {}
                () = leadership.follow_leadership() => return,
            }
            leadership.depose();
        }
    }

    /// Returns whether the node takes part in consensus and links, rather than only responding to probes.
    pub(crate) fn is_cleared(&self) -> bool {
        self.0.standing.borrow().stage == Stage::Cleared
    }

    fn status(&self) -> Status {
        self.0.raft.status()
    }
}
