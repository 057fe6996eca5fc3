//! Starts a cluster node and keeps it a member, even if its files are corrupt, outdated or not its own.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_bindings::BindingRequests;
use kubemq_management::Management;
use kubemq_node::membership::{
    ClusterSetup, HEALTH_CORRUPT, HEALTH_MAY_HAVE_LOST_WRITES, Identity, Membership, Resync, Verdict,
};
use kubemq_node::{Formation, Node, Options};
use kubemq_peers as peers;
use kubemq_peers::{Members, Sockets};
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, chain};
use tokio::net::TcpListener;

use super::ServerError;
use super::environment::NodeEnvironment;
use super::layers::Layers;
use crate::cluster::{Cluster, secret};
use crate::data_dir::power::RunningMarker;
use crate::data_dir::quarantine::{self, Keep};

/// How often a node that waits for a leader tries its corrupt files again. Its disk may have failed only briefly, and
/// the other nodes may need it for a majority.
const REOPEN_INTERVAL: Duration = Duration::from_secs(20);

/// What a cluster node has in addition to a standalone one.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) members: Members,
    pub(super) binding_requests: Arc<BindingRequests>,
    verdict: watch::Receiver<Option<Verdict>>,
}

impl Member {
    /// Waits until the node cannot continue on its data directory.
    pub(super) async fn verdict(&self) -> Verdict {
        let mut verdict = self.verdict.clone();
        verdict.wait_for(Option::is_some).await.ok();
        let verdict = verdict.borrow().clone();
        match verdict {
            Some(verdict) => verdict,
            // The supervisor has panicked, which stops the node.
            None => std::future::pending().await,
        }
    }
}

/// Starts a cluster node, which listens for its peers and joins in the background. If the node may have lost
/// acknowledged writes, this returns only once it is a member with complete data.
pub(super) async fn start(
    cluster: Cluster,
    listener: TcpListener,
    environment: &NodeEnvironment,
    options: Options,
    layers: &Layers<'_>,
    may_lack_entries: bool,
) -> Result<(Node, Management, Member, RunningMarker), ServerError> {
    let runtime = &environment.runtime;
    let identity = Identity::load(Arc::clone(&environment.disk), environment.data.clone(), runtime).await;
    let identity = identity.map_err(ServerError::Log)?;
    let topology = cluster.plan.clone();
    let protocol = cluster.version;
    let secret =
        secret::load(&cluster.protection, &cluster.name, &environment.certificates, &options.protections, runtime)
            .await?;
    let sockets = Arc::new(cluster.into_sockets(identity.clone(), secret, runtime));
    environment.startup.set_transport(Arc::clone(&sockets), topology.clone());
    // Keep the old marker until the node has recovered, so that the next start detects the loss too.
    let running = if may_lack_entries { None } else { Some(environment.mark_running().await?) };
    let setup = ClusterSetup { topology, discovery: Arc::clone(&sockets) as _, identity };
    super::systemd::notify_if_waiting(environment.startup.clone(), runtime);
    let mut options = Options { formation: Formation::Discover(setup), protocol, ..options };
    options.raft.may_lack_entries = may_lack_entries;
    let (node, management) = tokio::select! {
        biased;
        node = start_node(options, layers, environment, &sockets) => node?,
        () = peers::serve_during_startup(&listener, &sockets, runtime) => {
            return Err(ServerError::Task { task: "peers" });
        }
    };
    let membership = node.membership().cloned().ok_or(ServerError::Task { task: "membership" })?;
    environment.startup.set_membership(membership.clone());
    let members = Members::new(node.replica(), membership.clone(), Arc::clone(&sockets));
    let binding_requests = Arc::new(BindingRequests::new(node.replica(), members.clone()));
    let handler = Arc::clone(&binding_requests);
    let serving = peers::serve(listener, sockets, node.endpoint().clone(), members.clone(), handler, runtime.clone());
    drop(runtime.tasks.spawn("peers", OnFailure::StopNode, serving));
    drop(runtime.tasks.spawn("resync", OnFailure::Log, end_quarantine(&node, membership.clone(), environment)));
    let (conclude, verdict) = watch::channel(None);
    let supervising = async move { conclude.send(Some(membership.supervise().await)) };
    drop(runtime.tasks.spawn("membership", OnFailure::StopNode, supervising));
    let member = Member { members, binding_requests, verdict };
    let running = match running {
        Some(running) => running,
        None => {
            tokio::select! {
                biased;
                () = node.ready() => {}
                verdict = member.verdict() => if let Verdict::Refuse(refusal) = verdict {
                    return Err(refusal.into());
                },
            }
            environment.mark_running().await?
        }
    };
    Ok((node, management, member, running))
}

/// Starts a node on the existing files. If they are corrupt, or the cluster moved on while this node may lack entries,
/// the node restarts empty once the others have a leader. The old files are quarantined until it has resynced.
async fn start_node(
    mut options: Options,
    layers: &Layers<'_>,
    environment: &NodeEnvironment,
    sockets: &Arc<Sockets>,
) -> Result<(Node, Management), ServerError> {
    loop {
        let resources = environment.resources(Arc::clone(sockets) as _, options.raft.may_lack_entries);
        let index = resources.index.clone();
        let cause = match layers.start(options.clone(), resources).await {
            Err(cause) if cause.is_corruption() || cause.is_left_behind() => cause,
            started => return Ok(started?),
        };
        index.close().await;
        let error = chain(&cause).to_string();
        let health_problem = if cause.is_corruption() {
            tracing::error!(
                error,
                "data directory is corrupt; once the other nodes have a leader, this node quarantines its files and \
                 resyncs"
            );
            HEALTH_CORRUPT
        } else {
            tracing::warn!("this node rejoins as a new member and resyncs from the other nodes: {error}");
            HEALTH_MAY_HAVE_LOST_WRITES
        };
        let waiting = sockets.wait_for_other_leader(health_problem);
        if environment.runtime.clock.timeout(sockets.scale(REOPEN_INTERVAL), waiting).await.is_ok() {
            break;
        }
    }
    quarantine_files(environment, Keep::UntilResynced).await?;
    options.raft.may_lack_entries = false;
    Ok(layers.start(options, environment.resources(Arc::clone(sockets) as _, true)).await?)
}

/// Empties the data directory of a node that has stopped in order to resync.
pub(super) async fn prepare_resync(environment: &NodeEnvironment, reason: &Resync) -> Result<(), ServerError> {
    let index = environment.index_dir();
    let removing = environment.runtime.tasks.spawn_blocking("quarantine", move || std::fs::remove_dir_all(index));
    if let Ok(Err(error)) = removing.await {
        // A node with an empty log resets its index anyway.
        tracing::debug!(%error, "could not remove the index");
    }
    let keep = if reason.may_hold_other_messages() { Keep::Forever } else { Keep::UntilResynced };
    quarantine_files(environment, keep).await
}

async fn quarantine_files(environment: &NodeEnvironment, keep: Keep) -> Result<(), ServerError> {
    let disk = Arc::clone(&environment.disk);
    let data = environment.data.clone();
    let moving = async move { quarantine::move_aside(&*disk, &data, keep).await };
    let moved = environment.runtime.tasks.spawn_thread("quarantine", OnFailure::Log, moving).await;
    let path: PathBuf = moved.map_err(|_| ServerError::Task { task: "quarantine" })?.map_err(ServerError::Log)?;
    let path = path.display();
    match keep {
        Keep::UntilResynced => tracing::warn!(%path, "quarantined the old files until the resync is complete"),
        Keep::Forever => tracing::warn!(
            %path,
            "quarantined the old files, which may hold messages that the cluster does not have: save them with \
             `kubemq doctor export`, then delete the directory"
        ),
    }
    Ok(())
}

/// Deletes any quarantined files once the node has joined and no data is missing.
fn end_quarantine(
    node: &Node,
    membership: Membership,
    environment: &NodeEnvironment,
) -> impl Future<Output = ()> + Send + use<> {
    let replica = node.replica();
    let leadership = replica.leadership().clone();
    let raft = replica.raft().clone();
    let environment = environment.clone();
    async move {
        membership.joined().await;
        leadership.wait_until_serving().await;
        // Writing a snapshot checks for missing message bodies.
        let written = raft.snapshot().await;
        if written.is_err() || raft.missing_bodies() > 0 {
            return;
        }
        let cleanup =
            environment.runtime.tasks.spawn_blocking("quarantine", move || quarantine::delete_all(&environment.data));
        if let Ok(Err(error)) = cleanup.await {
            tracing::warn!(%error, "could not delete the quarantined files");
        }
    }
}
