//! The disk and the data directory that a node runs on.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use kubemq_management::backup::{Directory, Survivor};
use kubemq_node::NodeResources;
use kubemq_peers::StartupProgress;
use kubemq_raft::Peers;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_status::CertificateExpiries;
use kubemq_storage::fs::{Disk, RealDisk, SpareInodes};
use kubemq_storage::index::{IndexWriter, SledIndex, SledOptions};
use kubemq_storage::log::SyncPolicy;

use super::ServerError;
use crate::config::Config;
use crate::data_dir::power::{self, RunningMarker};
use crate::data_dir::{self, DataDir, DataDirError};

/// The environment that a node runs in.
#[derive(Clone)]
pub(super) struct NodeEnvironment {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data: PathBuf,
    pub(super) runtime: Runtime,
    pub(super) certificates: CertificateExpiries,
    pub(super) startup: StartupProgress,
    /// The machine's boot id.
    boot_id: String,
    /// Whether the node uses interval durability.
    syncs_at_intervals: bool,
}

/// Makes a path absolute and resolves its `..`, which would stop working once the directory before it is removed. Later
/// symbolic links stay.
fn absolute_path(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let mut resolved = PathBuf::new();

    for component in path.components() {
        resolved.push(component);
        if component == Component::ParentDir {
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    Ok(resolved)
}

impl NodeEnvironment {
    pub(super) fn new(config: &Config, runtime: Runtime) -> Self {
        let data = absolute_path(&config.data).unwrap_or_else(|_| config.data.clone());

        Self {
            disk: Arc::new(SpareInodes::new(Arc::new(RealDisk), data.join("inodes"))),
            data,
            boot_id: runtime.clock.boot().map(|boot_id| boot_id.id).unwrap_or_default(),
            syncs_at_intervals: config.flush != SyncPolicy::EveryGroup,
            runtime,
            certificates: CertificateExpiries::default(),
            startup: StartupProgress::default(),
        }
    }

    pub(super) fn index_dir(&self) -> PathBuf {
        self.data.join("index")
    }

    /// Records in the data directory that a node is running.
    pub(super) async fn mark_running(&self) -> Result<RunningMarker, ServerError> {
        let Self { disk, data, boot_id, syncs_at_intervals, runtime, .. } = self.clone();
        let marking = async move { RunningMarker::begin(disk, &data, &boot_id, syncs_at_intervals).await };
        let marked = runtime.tasks.spawn_thread("note", OnFailure::Log, marking).await;
        marked.map_err(|_| ServerError::Task { task: "note" })?.map_err(ServerError::Log)
    }

    /// Returns the runtime, disk, peers and index for a node, optionally clearing the on-disk index first.
    pub(super) fn resources(&self, peers: Arc<dyn Peers>, clear_index: bool) -> NodeResources {
        let dir = self.index_dir();
        let open = if clear_index { SledIndex::open_empty } else { SledIndex::open };
        let index = IndexWriter::start(move || open(&dir, SledOptions::default()), &self.runtime);
        NodeResources { runtime: self.runtime.clone(), disk: Arc::clone(&self.disk), peers, index }
    }
}

/// A locked data directory.
pub(super) struct OpenedDataDir {
    pub(super) data_dir: DataDir,
    /// Whether it belongs to a node of the cluster.
    pub(super) is_in_cluster: bool,
    /// Whether the node may have lost recently acknowledged writes.
    pub(super) may_lack_entries: bool,
}

/// Locks the data directory and checks it against the cluster, which is given by its name and whether it was configured
/// explicitly. Warns if the node may have lost recently acknowledged writes.
pub(super) async fn open(
    environment: NodeEnvironment,
    cluster: Option<(String, bool)>,
) -> Result<OpenedDataDir, ServerError> {
    let NodeEnvironment { disk, data, boot_id, runtime, .. } = environment;
    if let Some((name, _)) = &cluster {
        data_dir::repair_markers(&*disk, &data, name).await?;
    }

    let is_new = !data.exists();
    let data_dir = DataDir::open(Arc::clone(&disk), data.clone()).await?;
    if is_new {
        crate::permissions::make_private(&data);
    }
    let loss = power::detect_loss(&disk, &data, &boot_id).await.map_err(ServerError::Log)?;
    let is_in_cluster = match &cluster {
        Some((name, is_explicit)) => data_dir::enter_cluster(&*disk, &data, name, *is_explicit).await?,
        None => {
            let log = kubemq_storage::log::Options::default();
            leave_cluster(&Directory { disk: Arc::clone(&disk), data: data.clone(), log, runtime }).await?;
            false
        }
    };
    if cluster.is_some() && !is_in_cluster {
        tracing::warn!(
            "the node has run standalone so far and stays standalone: set cluster.size or --peers to make it the \
             first node of its cluster"
        );
    }
    if let Some(loss) = loss {
        tracing::warn!(
            "{loss} while this node was running with durability interval: recently acknowledged messages may be lost"
        );
    }
    Ok(OpenedDataDir { data_dir, is_in_cluster, may_lack_entries: loss.is_some() })
}

/// Prepares a directory for a standalone node. A node can leave its cluster only if it is the last member.
async fn leave_cluster(directory: &Directory) -> Result<(), DataDirError> {
    let Directory { disk, data, .. } = directory;
    let Some(found) = data_dir::cluster_name(&**disk, data).await? else { return Ok(()) };
    if !Survivor::read(directory).await.is_ok_and(|own| own.members.keys().eq([&own.node])) {
        return Err(DataDirError::Cluster { dir: data.clone(), found, is_standalone: true });
    }
    tracing::info!("this node was the last member of the cluster {found} and now runs standalone");
    data_dir::leave_cluster(&**disk, data).await
}
