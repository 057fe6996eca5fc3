//! Says what a cluster node is waiting for while it cannot serve the management port's routes yet.

use std::sync::Arc;

use futures_util::future::join_all;
use kubemq_node::membership::{Discovery as _, Membership, Topology};
use parking_lot::Mutex;

use super::sockets::Sockets;

/// How far a cluster node has got with its start. Clones share it.
#[derive(Clone, Default)]
pub struct StartupProgress(Arc<Mutex<Option<Progress>>>);

#[derive(Clone)]
struct Progress {
    sockets: Arc<Sockets>,
    topology: Topology,
    /// `None` until Raft has started.
    membership: Option<Membership>,
}

impl StartupProgress {
    /// Records that the node can reach its peers.
    pub fn set_transport(&self, sockets: Arc<Sockets>, topology: Topology) {
        *self.0.lock() = Some(Progress { sockets, topology, membership: None });
    }

    /// Records that Raft has started.
    pub fn set_membership(&self, membership: Membership) {
        if let Some(progress) = &mut *self.0.lock() {
            progress.membership = Some(membership);
        }
    }

    /// Returns why the node is waiting, if it is.
    pub fn reason(&self) -> Option<String> {
        let progress = self.0.lock().clone()?;
        match progress.membership {
            Some(membership) => membership.problem(),
            None => {
                progress.sockets.startup_problem().map(|problem| format!("it waits for its peers because {problem}"))
            }
        }
    }

    /// Returns the reason, and the peers that do not respond.
    pub async fn describe(&self) -> String {
        let mut text = "this node is still starting".to_owned();
        let Some(reason) = self.reason() else { return text };
        text += &format!(": {reason}");
        let Some(progress) = self.0.lock().clone() else { return text };
        let peers: Vec<(&str, &str)> = progress.topology.others().collect();
        let probes: Vec<_> = peers.iter().map(|(_, address)| progress.sockets.probe(address)).collect();
        for ((name, _), outcome) in peers.iter().zip(join_all(probes).await) {
            if let Err(error) = outcome {
                text += &format!("; {name} does not respond ({error})");
            }
        }
        text
    }
}
