//! The cluster id and the protocol level, which are checked in every handshake.
//!
//! The id is created in the log, by the first leader. Each node copies it to the file `CLUSTER_ID` when it has
//! caught up, so that it knows its cluster even while its log is unreadable.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use kubemq_broker::MIN_LEVEL;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::Error;
use kubemq_storage::fs::{Disk, small};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const CLUSTER_ID_FILE: &str = "CLUSTER_ID";

/// The random id of a cluster. It is shown and stored as 16 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterId(pub(crate) u64);

impl ClusterId {
    /// Returns a new id.
    #[must_use]
    pub fn random(runtime: &Runtime) -> Self {
        Self(runtime.random.branch("cluster id").u64())
    }

    /// Records this id in a data directory.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub async fn write(self, disk: &dyn Disk, data: &Path) -> Result<(), Error> {
        small::write(disk, data, CLUSTER_ID_FILE, format!("{self}\n")).await
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ClusterId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(text.trim(), 16).map(Self)
    }
}

/// Why two nodes must not work together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Incompatible {
    /// They belong to different clusters.
    #[error("the nodes belong to different clusters, {own} and {other}")]
    OtherCluster {
        /// This node's cluster.
        own: ClusterId,
        /// The other node's cluster.
        other: ClusterId,
    },
    /// The other node is older than the previous release, or its setting makes it act like that.
    #[error(
        "a node uses protocol version {0}, and this release needs at least {MIN_LEVEL}: upgrade the older nodes to \
         0.7.0 and finalize, or stop all nodes and start the new program on each"
    )]
    TooOld(u32),
    /// The other node could not apply this cluster's log.
    #[error("the cluster uses protocol version {level}, but the node supports only version {version}: upgrade it")]
    Outdated {
        /// The cluster's protocol level.
        level: u32,
        /// The highest version that the other node supports.
        version: u32,
    },
}

/// What identifies a node's data directory and process. Clones share it.
#[derive(Clone)]
pub struct Identity(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    runtime: Runtime,
    process: u64,
    cluster_id: Mutex<Option<ClusterId>>,
    level: AtomicU32,
}

impl Identity {
    /// Reads the identity of a data directory.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub async fn load(disk: Arc<dyn Disk>, data: PathBuf, runtime: &Runtime) -> Result<Self, Error> {
        let process = runtime.random.branch("process").u64() | 1;
        let runtime = runtime.clone();
        let identity =
            Self(Arc::new(Inner { disk, data, runtime, process, cluster_id: Mutex::default(), level: 0.into() }));

        // If the file is corrupt, the id is taken from the log again.
        let stored = match identity.read(CLUSTER_ID_FILE).await {
            Err(error) if error.is_corruption() => {
                tracing::warn!(%error, "the cluster id is unreadable; restoring it from the log. Check the disk");
                None
            }
            text => text?.and_then(|text| ClusterId::try_from(text).ok()),
        };
        *identity.0.cluster_id.lock() = stored;
        Ok(identity)
    }

    /// Returns the id of the node's cluster, if the cluster has one and the node has caught up with it once.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        *self.0.cluster_id.lock()
    }

    /// Returns the lowest protocol version that a member must support.
    #[must_use]
    pub fn required_version(&self) -> u32 {
        self.0.level.load(Ordering::Relaxed).max(MIN_LEVEL)
    }

    /// Checks what another node said about itself in a handshake.
    ///
    /// # Errors
    ///
    /// [`Incompatible`] if the two nodes may do no more than probe each other.
    pub fn check(&self, version: u32, cluster_id: Option<ClusterId>) -> Result<(), Incompatible> {
        match (self.cluster_id(), cluster_id, self.required_version()) {
            (Some(own), Some(other), _) if own != other => Err(Incompatible::OtherCluster { own, other }),
            (_, _, level) if version < level => Err(Incompatible::Outdated { level, version }),
            _ => Ok(()),
        }
    }

    /// Returns a random number that tells this process from another one that runs on a copy of its directory.
    pub(super) fn process(&self) -> u64 {
        self.0.process
    }

    pub(crate) fn set_level(&self, level: u32) {
        self.0.level.store(level, Ordering::Relaxed);
    }

    /// Sets the cluster id, and records it in the directory.
    pub(crate) async fn set_cluster_id(&self, id: Option<ClusterId>) -> Result<(), Error> {
        if std::mem::replace(&mut *self.0.cluster_id.lock(), id) == id {
            return Ok(());
        }
        self.write(CLUSTER_ID_FILE, id.map(|id| format!("{id}\n"))).await
    }

    /// Reads a small file in the data directory.
    pub(super) async fn read(&self, name: &'static str) -> Result<Option<String>, Error> {
        let inner = Arc::clone(&self.0);
        self.on_thread(async move { small::read(&*inner.disk, &inner.data.join(name)).await }).await
    }

    /// Replaces a small file in the data directory, or removes it for `None`.
    pub(super) async fn write(&self, name: &'static str, text: Option<String>) -> Result<(), Error> {
        let inner = Arc::clone(&self.0);
        self.on_thread(async move {
            let Inner { disk, data, .. } = &*inner;
            match text {
                Some(text) => small::write(&**disk, data, name, text).await,
                None => {
                    small::remove(&**disk, &data.join(name)).await?;
                    disk.sync_dir(data).await
                }
            }
        })
        .await
    }

    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        self.0.runtime.tasks.spawn_thread("identity", OnFailure::Log, work).await.unwrap_or(Err(Error::Closed))
    }
}
