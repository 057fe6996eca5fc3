//! Cluster bootstrap, and how a node that lost its data rejoins.
//!
//! A node that is already a member simply resumes. A node with an empty data directory contacts all the others. If any
//! of them belongs to a cluster, it asks to join, replacing the member that previously had its address. A new cluster
//! is formed only if all nodes respond and all are empty; the node whose name sorts first does that. A node that lists
//! no other nodes waits until it is added, unless it is configured as a cluster of one.
//!
//! A node with corrupt files rejoins like one that lost them, as soon as the others [have a
//! leader](wait_for_other_leader). So does a node that may have lost recently acknowledged entries in a power loss. If
//! that happened to so many nodes that the rest cannot elect a leader, all nodes [compare their logs](compare_logs) and
//! continue from the longest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_node::node::Endpoint;
use kubemq_raft::{Error, LeftBehind, LogEnd, Member, Node, PeerError, Status};
use kubemq_runtime::Runtime;
use kubemq_storage::LogId;

use super::sockets::Sockets;
use super::wire::{HandshakeResponse, JoinRequest};

/// How long to wait before contacting the other nodes again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the others must have had a leader. After that, the leader no longer relies on any response from this node's
/// previous incarnation.
const MIN_LEADER_TENURE: Duration = Duration::from_secs(1);

/// The health problem reported by a node with corrupt files.
pub const HEALTH_CORRUPT: &str = "its files are corrupt";
/// The health problem reported by a node that lost power before everything was fsynced.
pub const HEALTH_MAY_HAVE_LOST_WRITES: &str = "it may have lost recently acknowledged writes";

/// The configured nodes of a cluster. The list is the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The name of this node.
    pub name: String,
    /// The peer address of every node, including this one, by name.
    pub nodes: BTreeMap<String, String>,
    /// Whether this node is configured as a non-voting replica.
    pub is_replica: bool,
    /// Whether this node founds a cluster of one if it is empty, instead of waiting until it is added to a cluster.
    pub founds_alone: bool,
}

impl Topology {
    fn address(&self) -> &str {
        self.nodes.get(&self.name).map_or("", String::as_str)
    }
}

/// Joins the cluster. Returns once this node is a member under its configured address, as a voter unless it is a
/// replica.
pub async fn join(node: &Endpoint, topology: &Topology, sockets: &Sockets, runtime: &Runtime) {
    let mut status = node.raft().watch();
    let has_joined = |status: &Status| {
        let same_role = if topology.is_replica { &status.learners } else { &status.voters };
        // A joint configuration may still be lost if its leader fails.
        !status.is_joint && same_role.get(&status.node).is_some_and(|own| own.address == topology.address())
    };
    let mut last_logged = None;
    while !has_joined(&node.raft().status()) {
        let blocker = try_to_join(node, topology, sockets).await;
        if blocker.is_some() && blocker != last_logged {
            tracing::info!("waiting for the cluster: {}", blocker.as_deref().unwrap_or_default());
            last_logged = blocker;
        }
        runtime.clock.timeout(RETRY_INTERVAL, status.wait_for(has_joined)).await.ok();
    }
}

/// Makes one attempt to join. If it is blocked on another node, returns the reason.
async fn try_to_join(node: &Endpoint, topology: &Topology, sockets: &Sockets) -> Option<String> {
    let status = node.raft().status();
    if status.is_leader() && topology.is_replica {
        return node.raft().step_down(None).await.err().map(|error| error.to_string());
    }
    if status.is_leader() {
        // The node was standalone until now, or its address has changed. Publish the address so that the others can
        // reach it.
        let moved = node.raft().set_member_address(status.node, Member { address: topology.address().to_owned() });
        return moved.await.err().map(|error| error.to_string());
    }
    let others = topology.nodes.iter().filter(|(name, _)| **name != topology.name);
    let probes = others.map(|(name, address)| async move { (name, address, sockets.probe(address).await) });
    let responses = join_all(probes).await;

    let joiner =
        JoinRequest { node: status.node, address: topology.address().to_owned(), is_replica: topology.is_replica };
    let reachable = || responses.iter().filter_map(|(_, address, response)| Some((*address, response.as_ref().ok()?)));
    if let Some((address, member)) = reachable().find(|(_, response)| response.is_member) {
        let leader = if member.leader.is_empty() { address.as_str() } else { &member.leader };
        return sockets.request_join(leader, joiner).await.err().map(|error| error.to_string());
    }
    if let Some((name, _, Err(error))) = responses.iter().find(|(_, _, response)| response.is_err()) {
        return Some(format!("{name}: {error}"));
    }
    if topology.nodes.len() == 1 && !topology.founds_alone {
        return Some(format!("run `kubemq cluster add {}` on one of its nodes to add this node", topology.address()));
    }
    // All nodes are up and none has ever been in a cluster. One of them initializes the cluster, but only if it is
    // empty too.
    let voters = responses.iter().filter(|(.., response)| response.as_ref().is_ok_and(|response| !response.is_replica));
    let is_first = voters.clone().all(|(name, ..)| **name > topology.name);
    if topology.is_replica || !is_first || !node.is_empty() {
        return None;
    }
    let others =
        voters.clone().filter_map(|(_, address, response)| Some((response.as_ref().ok()?.node, (*address).clone())));
    let all = others.chain([(status.node, topology.address().to_owned())]);
    let members: BTreeMap<u64, Member> = all.map(|(id, address)| (id, Member { address })).collect();
    if members.len() <= voters.count() {
        return Some("two names refer to the same node".to_owned());
    }
    match node.raft().initialize(members).await {
        Ok(()) | Err(Error::AlreadyFormed) => None,
        Err(error) => Some(error.to_string()),
    }
}

/// Probes the nodes at the given addresses and returns their responses.
async fn probe_all(
    sockets: &Sockets,
    addresses: impl Iterator<Item = &str>,
) -> Vec<Result<HandshakeResponse, PeerError>> {
    join_all(addresses.map(|address| sockets.probe(address))).await
}

/// Returns whether one of these nodes, or a leader that one of them names, is a leader confirmed by a quorum.
async fn have_a_leader(sockets: &Sockets, responses: &[Result<HandshakeResponse, PeerError>]) -> bool {
    let leads = |response: &HandshakeResponse| response.leads && response.is_confirmed;
    if responses.iter().flatten().any(leads) {
        return true;
    }
    let named: BTreeSet<&str> = responses.iter().flatten().map(|response| response.leader.as_str()).collect();
    probe_all(sockets, named.into_iter().filter(|address| !address.is_empty())).await.iter().flatten().any(leads)
}

/// Waits until the other nodes have a leader without this node. Meanwhile, it reports the given health problem to them.
pub async fn wait_for_other_leader(topology: &Topology, sockets: &Sockets, health_problem: &str, runtime: &Runtime) {
    sockets.set_startup_response(HandshakeResponse {
        is_member: true,
        health_problem: health_problem.to_owned(),
        ..HandshakeResponse::default()
    });
    let mut since = None;
    loop {
        let others =
            topology.nodes.iter().filter(|(name, _)| **name != topology.name).map(|(_, address)| address.as_str());
        let responses = probe_all(sockets, others).await;
        let now = runtime.clock.now();
        if !have_a_leader(sockets, &responses).await {
            since = None;
        } else if now.since(*since.get_or_insert(now)) >= MIN_LEADER_TENURE {
            return;
        }
        runtime.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Compares the logs of all voters, as described in [`kubemq_raft::Peers::compare_logs`].
pub(super) async fn compare_logs(
    own: LogEnd,
    sockets: &Sockets,
    runtime: &Runtime,
) -> Result<Option<LogId>, LeftBehind> {
    let end = own.last.unwrap_or_default();
    sockets.set_startup_response(HandshakeResponse {
        node: own.node,
        is_member: true,
        last_entry: Some((end.term, end.node, end.index)),
        health_problem: HEALTH_MAY_HAVE_LOST_WRITES.to_owned(),
        ..HandshakeResponse::default()
    });
    let mut last_logged = None;
    loop {
        let others = own.voters.iter().filter(|(id, _)| **id != own.node).map(|(_, member)| member.address.as_str());
        let responses = probe_all(sockets, others.clone()).await;
        if have_a_leader(sockets, &responses).await {
            return Err(LeftBehind);
        }
        let blocker = others.zip(&responses).find_map(|(address, response)| match response {
            Err(error) => Some(error.to_string()),
            // That leader still relies on entries that its followers may have lost.
            Ok(response) if response.leads => {
                Some(format!("{address} is a leader without a quorum and must be restarted"))
            }
            Ok(response) if response.last_entry.is_none() => Some(format!("{address} runs a different version")),
            Ok(_) => None,
        });
        let Some(blocker) = blocker else {
            let ends = responses.iter().flatten().filter_map(|response| response.last_entry);
            let ends = ends.map(|(term, node, index)| LogId { term, node, index });
            let longest = ends.chain([end]).max().filter(|end| *end != LogId::default());
            tracing::warn!(
                ?longest,
                "all nodes may have lost recently acknowledged writes; continuing from the longest log"
            );
            return Ok(longest);
        };
        if last_logged.as_ref() != Some(&blocker) {
            tracing::warn!("waiting for a leader, or for all nodes to compare their logs: {blocker}");
            last_logged = Some(blocker);
        }
        runtime.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Returns this node's handshake response.
pub(super) fn handshake_response(node: &Endpoint) -> HandshakeResponse {
    let status = node.raft().status();
    let leader = status.leader.and_then(|leader| status.voters.get(&leader));
    let last = node.last_entry().unwrap_or_default();
    HandshakeResponse {
        node: status.node,
        is_member: !node.is_empty(),
        leads: status.is_leader(),
        is_confirmed: status.is_leader() && status.quorum_contact,
        last_entry: Some((last.term, last.node, last.index)),
        health_problem: if node.is_corrupt() { HEALTH_CORRUPT.to_owned() } else { String::new() },
        leader: leader.map(|leader| leader.address.clone()).unwrap_or_default(),
        ..HandshakeResponse::default()
    }
}

/// Adds a node. It replaces the member that had its address and the explicitly named member, if any. The node catches
/// up on most of the log as a learner before it becomes a voter, unless it is a replica.
///
/// # Errors
///
/// If this node is not the leader, no quorum agreed, or the new node has not caught up yet.
pub(super) async fn add_member(node: &Node, joiner: JoinRequest, replaces: Option<u64>) -> Result<(), Error> {
    let status = node.status();
    let JoinRequest { node: id, address, is_replica } = joiner;
    let member = Member { address };
    let all = || status.voters.iter().chain(&status.learners);
    let has_same_role = if is_replica { status.learners.contains_key(&id) } else { status.voters.contains_key(&id) };
    match all().find(|(known, _)| **known == id) {
        Some((_, known)) if *known != member => return node.set_member_address(id, member).await,
        Some(_) if has_same_role && replaces.is_none() => return Ok(()),
        _ => {}
    }
    let same_address = all().filter(|(other, known)| **other != id && **known == member).map(|(other, _)| *other);
    let replaced: BTreeSet<u64> = same_address.chain(replaces).collect();
    tracing::info!(node = id, address = member.address, is_replica, ?replaced, "adding a node to the cluster");
    node.add_learner(id, member, true).await?;
    let before: BTreeSet<u64> = node.status().voters.into_keys().collect();
    let mut voters: BTreeSet<u64> = before.difference(&replaced).copied().collect();
    if is_replica {
        voters.remove(&id);
    } else {
        voters.insert(id);
    }
    if voters != before {
        // A voter that becomes a replica stays in the cluster as a learner.
        node.change_voters(voters, is_replica).await?;
    }
    let stale_learners: BTreeSet<u64> =
        node.status().learners.into_keys().filter(|other| replaced.contains(other)).collect();
    if stale_learners.is_empty() { Ok(()) } else { node.remove_learners(stale_learners).await }
}
