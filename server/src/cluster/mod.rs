//! The cluster as the program sees it: its settings, and the credentials of its nodes ([`secret`]).
//!
//! The transport and the administration are in `kubemq_peers`. How a node finds its cluster is in `kubemq_node`.

mod certificates;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod secret;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kubemq_node::membership::{Identity, Topology};
use kubemq_peers::{ClusterSettings, Secret, Sockets, pods};
use kubemq_runtime::{Runtime, chain};
use kubemq_status::{CertificateExpiries, ProtectionStatus};
use kubemq_storage::fs::RealDisk;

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

    /// Asks the running nodes for the members' addresses, as the node with the directory `data`. An error says why none
    /// listed them.
    pub(crate) async fn running_members(&self, data: &Path, runtime: &Runtime) -> Result<Vec<String>, String> {
        let secret = secret::load(
            &self.protection,
            &self.name,
            &CertificateExpiries::default(),
            &ProtectionStatus::default(),
            runtime,
        )
        .await;
        let secret = secret.map_err(|error| chain(&error).to_string())?;
        let identity = Identity::load(Arc::new(RealDisk), data.to_owned(), runtime).await;
        let identity = identity.map_err(|error| chain(&error).to_string())?;
        let sockets = self.clone().into_sockets(identity, secret, runtime);

        pods::running_members(&sockets, &self.plan).await.map_err(|error| error.to_string())
    }
}
