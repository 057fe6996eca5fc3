//! The configuration that an operator gives a node.

use std::sync::Arc;

use kubemq_node::membership::{ClusterSetup, Identity, Topology};
use kubemq_node::{Formation, Options};
use kubemq_raft::network::{NoPeers, Peers};

use super::transport::Transport;
use crate::cluster::Boot;
use crate::nodes_scenario::{MAX_NODES, NODES};

/// How a node is started.
#[derive(Clone)]
pub(in crate::nodes_scenario) enum Launch {
    /// Without peers.
    Standalone,
    /// With the addresses of its peers.
    Member(Addresses),
}

/// The addresses of a cluster's nodes. Two clusters with the same domain use the same addresses for different machines,
/// as two Kubernetes namespaces do.
#[derive(Clone)]
pub(in crate::nodes_scenario) struct Addresses {
    domain: &'static str,
    /// The number of the first node.
    first: usize,
    /// How often each node has moved.
    moves: [u64; NODES],
}

impl Addresses {
    pub(super) fn new(domain: &'static str, first: usize) -> Self {
        Self { domain, first, moves: [0; NODES] }
    }

    pub(super) fn of(&self, node: usize) -> String {
        let index = node - self.first;
        format!("{}.{}.{index}", self.domain, self.moves[index])
    }

    /// Gives a node an address that was never used.
    pub(super) fn renew(&mut self, node: usize) {
        self.moves[node - self.first] += 1;
    }

    /// Returns the node that has or had an address, or `None` for the address of another cluster.
    pub(super) fn node_at(&self, address: &str) -> Option<usize> {
        let index: usize = address.strip_prefix(self.domain)?.rsplit('.').next()?.parse().ok()?;
        Some(self.first + index)
    }

    fn topology(&self, node: usize) -> Topology {
        let name = |node: usize| format!("node-{}", node - self.first);
        let nodes = (self.first..self.first + NODES).map(|node| (name(node), self.of(node))).collect();
        Topology { name: name(node), nodes, is_replica: false, founds_alone: false }
    }
}

impl Launch {
    /// Completes the options of a starting node, and returns its transport.
    pub(in crate::nodes_scenario) async fn configure(
        self,
        boot: &Boot,
        options: &mut Options,
    ) -> Result<Arc<dyn Peers>, String> {
        // An empty directory gets a random id, from which the model can still tell the node.
        options.id = Some(boot.runtime.random.branch("raft id").below(1 << 40) * MAX_NODES + boot.node as u64);
        let Self::Member(addresses) = self else {
            options.formation = Formation::Standalone;
            return Ok(Arc::new(NoPeers));
        };
        let identity = Identity::load(Arc::new(boot.disk.clone()), options.data.clone(), &boot.runtime).await;
        let (identity, topology) = (identity.map_err(|error| error.to_string())?, addresses.topology(boot.node));
        let transport = Arc::new(Transport::new(boot, addresses, identity.clone()));
        options.profile.name.clone_from(&topology.name);
        options.formation =
            Formation::Discover(ClusterSetup { topology, discovery: Arc::clone(&transport) as _, identity });
        Ok(transport)
    }
}
