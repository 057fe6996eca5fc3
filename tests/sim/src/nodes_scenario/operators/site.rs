//! A cluster as an operator runs it: its addresses, and what happens to a node that cannot continue on its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt as _;
use kubemq_node::membership::{ClusterId, Refusal, Verdict};
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_storage::LogId;
use kubemq_storage::fs::{Disk as _, MemoryDisk};
use parking_lot::Mutex;

use super::POLL_INTERVAL;
use super::launch::{Addresses, Launch};
use crate::cluster::Cluster;
use crate::nodes_scenario::{NODES, Nodes, Running};

/// The verdict that a node may reach after a mistake. Any other verdict fails the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowed {
    /// It may discard its files.
    Resync,
    /// It may refuse the directory of another cluster.
    Refusal,
}

/// What identifies the data in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contents {
    cluster_id: Option<ClusterId>,
    raft_id: u64,
    last: Option<LogId>,
}

impl Contents {
    pub(super) fn of(running: &Running) -> Self {
        let cluster_id = running.node.membership().and_then(|membership| membership.identity().cluster_id());
        Self { cluster_id, raft_id: running.node.id(), last: running.node.log().state().last }
    }
}

/// A simulated cluster that is looked after as an operator would. Dropping it leaves the nodes running.
pub(super) struct Site {
    pub(super) cluster: Cluster<Nodes>,
    pub(super) addresses: Addresses,
    verdicts: Arc<Mutex<Verdicts>>,
    _handler: AbortOnDrop<()>,
}

#[derive(Default)]
struct Verdicts {
    allowed: BTreeMap<usize, Allowed>,
    /// What the directory of each node held when the node refused to run.
    refused: BTreeMap<usize, Contents>,
    resyncs: u64,
}

impl Site {
    /// Configures the nodes of `cluster` as members, without starting them.
    pub(super) fn new(cluster: Cluster<Nodes>, domain: &'static str) -> Self {
        let addresses = Addresses::new(domain, cluster.nodes().first().copied().unwrap_or(1));
        let (verdicts, tasks) = (Arc::default(), cluster.world().runtime(cluster.harness()).tasks);
        let handling = handle_verdicts(cluster.clone(), Arc::clone(&verdicts));
        let handler = tasks.spawn("verdicts", OnFailure::StopNode, handling).abort_on_drop();
        let site = Self { cluster, addresses, verdicts, _handler: handler };
        site.configure_members();
        site
    }

    /// Returns a second cluster on other machines.
    pub(super) fn beside(&self, domain: &'static str) -> Self {
        Self::new(self.cluster.beside(NODES + 1..=2 * NODES, Nodes::new(self.cluster.program().sizes)), domain)
    }

    /// Gives all nodes the current addresses. Each reads them at its next start.
    pub(super) fn configure_members(&self) {
        self.configure(&Launch::Member(self.addresses.clone()));
    }

    pub(super) fn configure(&self, launch: &Launch) {
        let launches = self.cluster.nodes().into_iter().map(|node| (node, launch.clone())).collect();
        *self.cluster.program().launches.lock() = launches;
    }

    pub(super) fn start_all(&self) {
        self.cluster.nodes().into_iter().for_each(|node| self.cluster.resume(node));
    }

    pub(super) fn stop_all(&self) {
        self.cluster.nodes().into_iter().for_each(|node| self.cluster.stop(node));
    }

    /// Sets the verdict that a node may reach.
    pub(super) fn allow(&self, node: usize, allowed: Option<Allowed>) {
        self.cluster.allow_mismatch(node, allowed.is_some());
        let verdicts = &mut self.verdicts.lock().allowed;
        match allowed {
            Some(allowed) => verdicts.insert(node, allowed),
            None => verdicts.remove(&node),
        };
    }

    /// Returns what a node's directory held, if the node has refused to run since the last call.
    pub(super) fn take_refusal(&self, node: usize) -> Option<Contents> {
        self.verdicts.lock().refused.remove(&node)
    }

    /// Returns how many times a node has discarded its files.
    pub(super) fn resyncs(&self) -> u64 {
        self.verdicts.lock().resyncs
    }

    /// Checks that every node is a ready voter under its configured address, and that there are no other members.
    pub(super) fn check_healthy(&self) -> Result<(), String> {
        let nodes = self.cluster.nodes();
        let expected: BTreeMap<u64, String> =
            nodes.iter().map(|node| (self.cluster.raft_id(*node), self.addresses.of(*node))).collect();
        let mut cluster_ids = BTreeSet::new();
        for node in nodes {
            let checked = self.cluster.inspect(node, |running| check_member(running, &expected));
            let checked = checked.unwrap_or_else(|| Err("is down".to_owned()));
            cluster_ids.insert(checked.map_err(|reason| format!("node {node} {reason}"))?);
        }
        if cluster_ids.len() > 1 {
            return Err(format!("the nodes belong to different clusters: {cluster_ids:?}"));
        }
        Ok(())
    }
}

/// Checks one node, and returns the id of its cluster.
fn check_member(running: &Running, expected: &BTreeMap<u64, String>) -> Result<ClusterId, String> {
    let (membership, raft) = (running.node.membership().ok_or("is standalone")?, running.node.raft());
    let status = raft.status();
    if let Some(problem) = membership.problem() {
        return Err(format!("has a problem: {problem}"));
    }
    if let Some((leader, mismatch)) = raft.mismatches().pop_first() {
        return Err(format!("rejects leader {leader}: {mismatch}; {status:?}"));
    }
    let voters = status.voters.iter().map(|(id, member)| (id, &member.address));
    if !voters.eq(expected) || expected.len() != NODES || status.is_joint || !status.learners.is_empty() {
        return Err(format!("does not have the members {expected:?}: {status:?}"));
    }
    if !membership.is_admitted() || !running.node.gateway().status().is_ready() {
        return Err(format!("is not ready: {status:?}"));
    }
    membership.identity().cluster_id().ok_or_else(|| "has no cluster id".to_owned())
}

/// Does what the server does with a verdict: it exits, or discards its files and restarts.
async fn handle_verdicts(cluster: Cluster<Nodes>, verdicts: Arc<Mutex<Verdicts>>) {
    let world = cluster.world();
    loop {
        world.sleep(POLL_INTERVAL).await;
        for node in cluster.nodes() {
            let concluded = |running: Running| Some((running.verdict.get()?.clone(), Contents::of(&running)));
            let Some((verdict, contents)) = cluster.running(node).and_then(concluded) else { continue };
            world.trace(node, format_args!("verdict {verdict:?}"));
            cluster.stop(node);
            let mut verdicts = verdicts.lock();
            match (&verdict, verdicts.allowed.get(&node)) {
                (Verdict::Resync(_), Some(Allowed::Resync)) => {
                    verdicts.resyncs += 1;
                    discard_files(&cluster, node);
                    cluster.resume(node);
                }
                (Verdict::Refuse(Refusal::OtherCluster { .. }), Some(Allowed::Refusal)) => {
                    verdicts.refused.insert(node, contents);
                }
                (_, allowed) => world.fail(format!("node {node} concluded {verdict:?}, but may only: {allowed:?}")),
            }
        }
    }
}

/// Removes the snapshots and the log of a stopped node. The other files stay, as they do in a quarantine.
pub(super) fn discard_files(cluster: &Cluster<Nodes>, node: usize) {
    let disk: MemoryDisk = cluster.copy_disk(node);
    let removing = async {
        for dir in ["data/snapshots", "data/log"].map(Path::new) {
            for name in disk.list(dir).await? {
                disk.remove(&dir.join(name)).await?;
            }
            disk.sync_dir(dir).await?;
        }
        Ok::<(), kubemq_storage::Error>(())
    };
    match removing.now_or_never() {
        Some(Ok(())) => cluster.replace_disk(node, disk),
        other => cluster.world().fail(format!("could not discard the files of node {node}: {other:?}")),
    }
}
