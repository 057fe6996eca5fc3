//! Starts a node on the data directory.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_access::Security;
use kubemq_management::Management;
use kubemq_node::{Node, Options};
use kubemq_policy::routing::Routing;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::{OnFailure, Runtime};
use tokio::net::TcpListener;

use super::environment::{NodeEnvironment, OpenedDataDir, open};
use super::layers::Layers;
use super::member::{self, Member};
use super::{ServerError, copies, profile, quarantines};
use crate::cluster::Cluster;
use crate::config::{Config, memory};
use crate::data_dir::DataDir;
use crate::data_dir::power::RunningMarker;
use crate::ports::Ports;

/// A temporary broker writes a snapshot, which lets it reclaim disk space, whenever this many segments have filled up.
const TEMPORARY_SNAPSHOT_SEGMENTS: u64 = 2;

/// A running node, and what it holds on its data directory.
pub(super) struct StartedNode {
    pub(super) node: Node,
    pub(super) management: Management,
    /// `None` for a standalone node.
    pub(super) member: Option<Member>,
    pub(super) data_dir: DataDir,
    pub(super) running: RunningMarker,
}

/// Locks the data directory and starts a node on it. A standalone node can serve calls when this returns, whereas a
/// cluster node continues joining in the background.
pub(super) async fn start(
    config: &Config,
    cluster: Option<(Cluster, TcpListener)>,
    environment: &NodeEnvironment,
    security: &Security,
    routing: Routing,
    ports: &Ports,
) -> Result<StartedNode, ServerError> {
    let runtime = &environment.runtime;
    let membership = cluster.as_ref().map(|(cluster, _)| (cluster.name.clone(), cluster.is_explicit));
    let opening = open(environment.clone(), membership);
    let opened = runtime.tasks.spawn_thread("data-directory", OnFailure::Log, opening).await;
    let OpenedDataDir { data_dir, is_in_cluster, may_lack_entries } =
        opened.map_err(|_| ServerError::Task { task: "data-directory" })??;

    let peers = match &cluster {
        Some((cluster, _)) if is_in_cluster => cluster.plan.nodes.values().cloned().collect(),
        _ => BTreeSet::new(),
    };
    let suspicion = copies::examine(environment, peers).await?;

    let election_timeout = cluster.as_ref().map(|(cluster, _)| cluster.election_timeout);
    let options = Options {
        routing,
        bucket: crate::bucket::of_node(&config.bucket, &environment.data, runtime).map_err(ServerError::Bucket)?,
        certificates: environment.certificates.clone(),
        protections: security.status().clone(),
        access: security.access().clone(),
        key_removed: security.key_removed(),
        ..options(config, election_timeout, environment.data.clone())
    };
    let layers = Layers { ports, management: management_options(config, security, suspicion.is_some()) };

    let starting = Box::pin(async {
        if let Some((cluster, listener)) = cluster.filter(|_| is_in_cluster) {
            let options = Options { profile: profile::profile(config, &cluster.plan.name), ..options };
            let (node, management, member, running) =
                member::start(cluster, listener, environment, options, &layers, may_lack_entries).await?;
            return Ok((node, management, Some(member), running));
        }

        let running = environment.mark_running().await?;
        // The index may refer to messages that were lost.
        let resources = environment.resources(Arc::new(NoPeers), may_lack_entries);
        let (node, management) = layers.start(options, resources).await?;
        node.ready().await;
        Ok((node, management, None, running))
    });
    let (node, management, member, running) = unless_a_task_fails(starting, runtime).await?;

    if let Some(suspicion) = suspicion {
        // With `cluster.hold`, the leader's state does not matter.
        let members = member.as_ref().filter(|_| !config.starts_on_hold).map(|member| member.members.clone());
        let settling = suspicion.settle(node.gateway().clone(), members, environment.clone());
        drop(runtime.tasks.spawn("copy", OnFailure::Log, settling));
    }

    report_problems(&node, config, environment);
    Ok(StartedNode { node, management, member, data_dir, running })
}

/// Runs `starting` until it ends or a critical task fails.
async fn unless_a_task_fails<T>(
    starting: impl Future<Output = Result<T, ServerError>>,
    runtime: &Runtime,
) -> Result<T, ServerError> {
    let started = tokio::select! {
        biased;
        task = runtime.tasks.failure() => Err(ServerError::Task { task }),
        started = starting => started,
    };

    // A failed task is the root cause, so report it rather than the errors that follow from it.
    match runtime.tasks.failure().now_or_never() {
        Some(task) => Err(ServerError::Task { task }),
        None => started,
    }
}

/// Tells the operator about events that the node cannot read, and about quarantined files.
fn report_problems(node: &Node, config: &Config, environment: &NodeEnvironment) {
    if config.bucket.url.is_none()
        && let Some(problem) = node.gateway().bucket_owner().problem()
    {
        tracing::warn!("{}, so this node cannot read them", problem.cause);
    }

    let replica = node.replica();
    let reporting = quarantines::report(replica.status(), replica.raft().clone(), environment.clone());
    drop(environment.runtime.tasks.spawn("quarantines", OnFailure::Log, reporting));
}

fn management_options(config: &Config, security: &Security, may_be_copy: bool) -> kubemq_management::Options {
    kubemq_management::Options {
        access: security.access().clone(),
        schedules: config.schedules.items.clone(),
        starts_on_hold: config.starts_on_hold,
        starts_on_local_hold: may_be_copy,
        backups: config.backups,
    }
}

fn options(config: &Config, election_timeout: Option<Duration>, data: PathBuf) -> Options {
    let index_bytes = config.memory.index_bytes.unwrap_or_else(memory::default_index_bytes);
    let mut raft = kubemq_raft::Options { snapshot_idle: config.snapshot_idle, ..kubemq_raft::Options::new(0) };
    if let Some(timeout) = election_timeout {
        raft.set_election_timeout(timeout);
    }
    if config.is_temporary {
        raft.snapshot_bytes = TEMPORARY_SNAPSHOT_SEGMENTS * config.segment_bytes;
    }

    Options {
        log: kubemq_storage::log::Options {
            segment_bytes: config.segment_bytes,
            tail_cache_bytes: config.memory.tail_cache_bytes,
            page_cache_bytes: config.memory.page_cache_bytes,
            reserve_bytes: config.memory.free_disk_bytes,
            sync_policy: config.flush,
            ..kubemq_storage::log::Options::default()
        },
        raft,
        queue: config.queue.clone(),
        pubsub: config.pubsub.clone(),
        retention: config.retention.clone(),
        pack_after: config.pack_after,
        subscriptions: config.subscriptions,
        compatibility: config.compatibility,
        index_bytes,
        max_channels: Some(config.memory.max_channels.unwrap_or_else(|| memory::default_max_channels(index_bytes))),
        key_bytes: config.memory.key_bytes.unwrap_or(index_bytes),
        rules: config.rules.items.clone(),
        index_goal_bytes: index_bytes / 2,
        scrub: config.scrub,
        stall_timeout: config.stall_timeout,
        ..Options::new(data)
    }
}
