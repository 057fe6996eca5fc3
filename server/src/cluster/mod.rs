//! The cluster as the program sees it: its settings, the credentials of its nodes ([`secret`]), and the requests that
//! administer it ([`control`], [`members`]).
//!
//! The transport is in [`kubemq_wire::peers`]. How a node finds its cluster is in [`kubemq_node::membership`].

mod certificates;
pub mod control;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod members;
pub(crate) mod pods;
pub mod secret;
pub(crate) mod startup;

use std::net::SocketAddr;
use std::time::Duration;

use kubemq_node::membership::Identity;
pub use kubemq_node::membership::Topology;
use kubemq_runtime::Runtime;
use kubemq_wire::peers::{ClusterSettings, Secret, Sockets};

pub use self::secret::PeerAuth;

/// The cluster that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's name.
    pub name: String,
    /// The configured nodes.
    pub plan: Topology,
    /// The address on which this node listens for its peers.
    pub address: SocketAddr,
    /// The highest peer protocol version that this node uses.
    pub version: u32,
    /// The election timeout, with which all timeouts between nodes grow.
    pub election_timeout: Duration,
    /// How the nodes authenticate each other.
    pub protection: PeerAuth,
    /// Whether membership was configured explicitly, rather than implied by the environment that the node runs in. A
    /// node that has run standalone stays standalone until it is.
    pub is_explicit: bool,
}

impl Cluster {
    /// Creates the transport of a node with the given identity and credentials.
    pub(crate) fn into_sockets(self, identity: Identity, secret: Secret, runtime: &Runtime) -> Sockets {
        let settings = ClusterSettings {
            name: self.name,
            plan: self.plan,
            version: self.version,
            election_timeout: self.election_timeout,
        };
        Sockets::new(settings, identity, secret, runtime.clone())
    }
}
