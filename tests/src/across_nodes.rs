//! Runs a test that was written for one node on three, if `KUBEMQ_ACROSS_NODES` is set.
//!
//! The test's server is then one follower, and its client sends through that node. The client receives and responds
//! through the other follower, and the members of each group connect to all three nodes in turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use parking_lot::Mutex;
use tonic::transport::Channel;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::process::Server;

/// The connections through which a client receives.
pub(crate) struct Receivers {
    /// To the receiver's node, the sender's node and the leader.
    nodes: Vec<KubemqClient<Channel>>,
    /// How many members have joined each group.
    members: Mutex<BTreeMap<String, usize>>,
}

impl Receivers {
    /// Returns the connection for a receiver, which has no group if `group` is empty.
    pub(crate) fn connection(&self, group: &str) -> KubemqClient<Channel> {
        let mut members = self.members.lock();
        let joined = members.entry(group.to_owned()).or_default();
        let node = *joined % self.nodes.len();

        *joined += usize::from(!group.is_empty());
        self.nodes[node].clone()
    }
}

pub(crate) fn is_requested() -> bool {
    std::env::var_os("KUBEMQ_ACROSS_NODES").is_some()
}

pub(crate) async fn connected() -> (Server, Client) {
    let mut cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    let leader = cluster.leader().await;
    let receiver = (leader + 1) % 3;
    let sender = (leader + 2) % 3;

    let mut nodes = Vec::new();
    for node in [receiver, sender, leader] {
        nodes.push(Client::connect(&cluster.nodes[node].grpc()).await.api);
    }
    let mut client = Client::connect(&cluster.nodes[sender].grpc()).await;
    client.receivers = Some(Arc::new(Receivers { nodes, members: Mutex::default() }));

    let mut server = cluster.nodes.remove(sender);
    server.other_nodes = Some(Box::new(cluster));
    (server, client)
}
