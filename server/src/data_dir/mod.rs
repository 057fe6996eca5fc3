//! The data directory as a whole: its lock, which admits one process at a time, and its format version. The
//! markers that reveal a power loss or a copy and the quarantine of unusable files belong here too.
//!
//! The contents belong to the log, the snapshots and the index. This module rejects a directory that is in use by
//! another process, contains another program's files, or has an unknown format version.

pub(crate) mod origin;
pub(crate) mod power;
pub(crate) mod quarantine;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::real::LOCK_FILE_NAME;
use kubemq_storage::fs::{Anchor, DirLock, Disk, small};
use kubemq_storage::snapshot::Reserve;

/// The format version that this program writes.
pub const FORMAT_VERSION: u32 = 9;
/// The oldest supported version. An older directory is upgraded to [`FORMAT_VERSION`] when a node starts on it. Every
/// component can read the older formats, and the log adds the footers that older body files lack. The marker keeps out
/// older programs, which would not understand newly written data.
const OLDEST_FORMAT_VERSION: u32 = 1;

pub(crate) const FORMAT_FILE: &str = "FORMAT";
const FORMAT_TEMP_FILE: &str = "FORMAT.temporary";
/// The file that names the node's cluster. A standalone node has none.
const CLUSTER_FILE: &str = "CLUSTER";
/// The file that exists while a backup is being restored.
pub(crate) const RESTORING_FILE: &str = "RESTORING";
/// The prefix of the `FORMAT` file, followed by the version.
const FORMAT_PREFIX: &str = "kubemq data directory, format ";
/// Subdirectories that hold durable state.
const DURABLE_DIRS: [&str; 2] = ["log", "snapshots"];
/// The other subdirectories that a node or a new file system creates.
const OTHER_DIRS: [&str; 3] = ["index", "inodes", "lost+found"];
/// How often an idle node checks that its directory is still there. The log checks before each write.
const PRESENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a data directory cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process is using it.
    #[error(
        "the data directory {} is in use by another process: stop that process, or choose another directory with \
         --data",
        dir.display()
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// Its format version is not supported.
    #[error(
        "the data directory {} has format version {found}, but this program supports up to version {FORMAT_VERSION}: \
         use the version of kubemq that wrote it",
        dir.display()
    )]
    UnknownVersion {
        /// The directory.
        dir: PathBuf,
        /// The directory's format version.
        found: u32,
    },
    /// It is not a kubemq data directory.
    #[error("{} is not a kubemq data directory: {reason}; choose another directory with --data", dir.display())]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// What was found instead.
        reason: String,
    },
    /// It holds part of a backup.
    #[error("a restore into {} did not finish: run `kubemq backup restore` again", dir.display())]
    PartlyRestored {
        /// The directory.
        dir: PathBuf,
    },
    /// It belongs to a different cluster, or it belongs to a cluster and the node is configured as standalone.
    #[error(
        "the data directory {} belongs to a node of the cluster {found}: {}",
        dir.display(),
        if *is_standalone { "list the cluster's nodes with --peers, or choose another directory with --data; if the \
        other nodes are lost for good, see `kubemq cluster recover --help`" }
        else { "cluster.name names a different cluster; choose another directory with --data" }
    )]
    Cluster {
        /// The directory.
        dir: PathBuf,
        /// The name of the directory's cluster.
        found: String,
        /// Whether the node is configured as standalone.
        is_standalone: bool,
    },
    /// It cannot be read or written.
    #[error("the data directory {} cannot be used", dir.display())]
    Disk {
        /// The directory.
        dir: PathBuf,
        /// The I/O error.
        #[source]
        cause: kubemq_storage::Error,
    },
}

/// A data directory, locked for this process until this value is dropped.
pub struct DataDir {
    _lock: Box<dyn DirLock>,
    /// The lock file, if a node runs on the directory and the disk is a real one.
    anchor: Option<Anchor>,
    /// Whether it had an older format when it was opened.
    pub(crate) was_upgraded: bool,
}

impl DataDir {
    /// Locks the directory for this process, creating it if necessary. This does blocking I/O, so run it on a dedicated
    /// thread.
    ///
    /// # Errors
    ///
    /// [`DataDirError`], which names the directory and says what to do.
    pub async fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, DataDirError> {
        let failed = |cause| DataDirError::Disk { dir: dir.clone(), cause };
        disk.create_dir_all(&dir).await.map_err(failed)?;
        // Check before creating the lock file, so that a rejected directory is left unchanged.
        let found = read_format(&*disk, &dir).await?;
        if found.is_none() {
            reject_foreign_files(&*disk, &dir).await?;
        }
        let lock = lock(&*disk, &dir).await?;
        // Read again under the lock, because another process may have just written the format.
        let found = read_format(&*disk, &dir).await?;
        if found.is_none() {
            ignore_in_git(&*disk, &dir).await;
        }
        if found != Some(FORMAT_VERSION) {
            write_format(&*disk, &dir).await.map_err(failed)?;
        }
        let older = found.filter(|found| *found < FORMAT_VERSION);
        if let Some(older) = older {
            tracing::info!(from = older, to = FORMAT_VERSION, "upgraded the data directory format");
        }
        Ok(Self { _lock: lock, anchor: Anchor::new(&dir.join(LOCK_FILE_NAME)).ok(), was_upgraded: older.is_some() })
    }

    /// Waits until the directory has been deleted, emptied, moved or replaced.
    pub(crate) async fn displaced(&self, runtime: &Runtime) -> kubemq_storage::Error {
        let Some(anchor) = &self.anchor else { return std::future::pending().await };

        loop {
            runtime.clock.sleep(PRESENCE_CHECK_INTERVAL).await;
            let anchor = anchor.clone();
            if let Ok(Err(error)) = runtime.tasks.spawn_blocking("data-directory", move || anchor.check()).await {
                return error;
            }
        }
    }

    /// Locks an existing data directory for inspection, without changing it.
    ///
    /// # Errors
    ///
    /// As for [`DataDir::open`], and [`DataDirError::Foreign`] if it is not a data directory.
    pub async fn open_existing(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, DataDirError> {
        if read_format(&*disk, &dir).await?.is_none() {
            return Err(DataDirError::Foreign { dir, reason: "it has no FORMAT file".to_owned() });
        }
        Ok(Self { _lock: lock(&*disk, &dir).await?, anchor: None, was_upgraded: false })
    }

    /// Locks a directory whose `FORMAT` file is unreadable, so that its data can be exported. Nothing in it is changed.
    ///
    /// # Errors
    ///
    /// [`DataDirError::InUse`], or an I/O error.
    pub async fn open_without_format(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, DataDirError> {
        Ok(Self { _lock: lock(&*disk, &dir).await?, anchor: None, was_upgraded: false })
    }
}

/// Returns whether a directory already has the format that this program writes.
pub(crate) async fn has_newest_format(disk: &dyn Disk, dir: &Path) -> bool {
    matches!(read_format(disk, dir).await, Ok(Some(FORMAT_VERSION)))
}

/// Returns the name of the cluster that the directory belongs to, if any.
///
/// # Errors
///
/// An I/O error.
pub async fn cluster_name(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, DataDirError> {
    let text = small::read(disk, &dir.join(CLUSTER_FILE)).await.map_err(disk_error(dir))?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// Records that the directory belongs to a cluster, and rejects a directory that belongs to a different one. Returns
/// whether the node is part of the cluster. A node that has run standalone joins a cluster only if that was configured
/// explicitly.
///
/// # Errors
///
/// [`DataDirError::Cluster`], or an I/O error.
pub async fn enter_cluster(disk: &dyn Disk, dir: &Path, name: &str, is_explicit: bool) -> Result<bool, DataDirError> {
    match cluster_name(disk, dir).await? {
        Some(found) if found == name => return Ok(true),
        Some(found) => return Err(DataDirError::Cluster { dir: dir.to_owned(), found, is_standalone: false }),
        None => {}
    }
    let has_log = disk.list(&dir.join("log")).await.is_ok_and(|files| !files.is_empty());
    if has_log && !is_explicit {
        return Ok(false);
    }
    small::write(
        disk,
        dir,
        CLUSTER_FILE,
        format!(
            "{name}
"
        ),
    )
    .await
    .map_err(disk_error(dir))?;
    Ok(true)
}

/// Rewrites the files `CLUSTER` and `FORMAT` of a node of the cluster `name`, if they are corrupt. Neither is the only
/// guard: the peers check the cluster id and the history, and the log and the snapshots have format versions too.
///
/// # Errors
///
/// [`DataDirError::InUse`], or an I/O error while rewriting. Other faults are left to [`DataDir::open`].
pub async fn repair_markers(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), DataDirError> {
    let is_unreadable =
        |error: &DataDirError| matches!(error, DataDirError::Disk { cause, .. } if cause.is_corruption());
    let is_name_corrupt = match cluster_name(disk, dir).await {
        Ok(Some(found)) if found == name => false,
        Err(error) if is_unreadable(&error) => true,
        _ => return Ok(()),
    };
    let is_format_corrupt = match read_format(disk, dir).await {
        Ok(Some(_)) if is_name_corrupt => false,
        Err(DataDirError::Foreign { .. }) => true,
        Err(error) if is_unreadable(&error) => true,
        _ => return Ok(()),
    };

    let _lock = lock(disk, dir).await?;
    let warn = |file| tracing::warn!(file, "rewrote a corrupt file of the data directory. Check the disk");
    if is_name_corrupt {
        small::write(disk, dir, CLUSTER_FILE, format!("{name}\n")).await.map_err(disk_error(dir))?;
        warn(CLUSTER_FILE);
    }
    if is_format_corrupt {
        write_format(disk, dir).await.map_err(disk_error(dir))?;
        warn(FORMAT_FILE);
    }
    Ok(())
}

/// Records that the directory belongs to a standalone node again.
///
/// # Errors
///
/// An I/O error.
pub async fn leave_cluster(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    small::remove(disk, &dir.join(CLUSTER_FILE)).await.map_err(disk_error(dir))
}

fn disk_error(dir: &Path) -> impl Fn(kubemq_storage::Error) -> DataDirError {
    move |cause| DataDirError::Disk { dir: dir.to_owned(), cause }
}

async fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DirLock>, DataDirError> {
    disk.lock_dir(dir).await.map_err(|error| match error {
        kubemq_storage::Error::Locked { .. } => DataDirError::InUse { dir: dir.to_owned() },
        cause => DataDirError::Disk { dir: dir.to_owned(), cause },
    })
}

/// Returns the directory's format version, or `None` if it has no `FORMAT` file. An unknown version is an error.
async fn read_format(disk: &dyn Disk, dir: &Path) -> Result<Option<u32>, DataDirError> {
    let Some(text) = small::read(disk, &dir.join(FORMAT_FILE)).await.map_err(disk_error(dir))? else { return Ok(None) };
    let version =
        text.lines().next().and_then(|line| line.strip_prefix(FORMAT_PREFIX)).and_then(|text| text.parse().ok());
    match version {
        Some(known @ OLDEST_FORMAT_VERSION..=FORMAT_VERSION) => Ok(Some(known)),
        Some(found) => Err(DataDirError::UnknownVersion { dir: dir.to_owned(), found }),
        None => {
            let reason = "its FORMAT file has unexpected contents".to_owned();
            Err(DataDirError::Foreign { dir: dir.to_owned(), reason })
        }
    }
}

/// Rejects a non-empty directory that has no `FORMAT` file. This avoids writing among another program's files, and
/// mistaking a log that lost its `FORMAT` file for a new directory.
async fn reject_foreign_files(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    let foreign = |reason| Err(DataDirError::Foreign { dir: dir.to_owned(), reason });
    let names = disk.list(dir).await.map_err(|cause| DataDirError::Disk { dir: dir.to_owned(), cause })?;
    if names.iter().any(|name| name == RESTORING_FILE) {
        return Err(DataDirError::PartlyRestored { dir: dir.to_owned() });
    }
    // An interrupted first start leaves the lock file, and perhaps a temporary format file.
    let ours = |name: &str| name == FORMAT_TEMP_FILE || name.eq_ignore_ascii_case(LOCK_FILE_NAME);
    if let Some(name) = names.iter().find(|name| !ours(name) && !is_hidden(name)) {
        return foreign(format!("it contains the file {name} but no FORMAT file"));
    }
    if let Some(name) = names.iter().find(|name| is_hidden(name))
        && has_foreign_dirs(disk, dir).await
    {
        return foreign(format!("it contains the file {name} but no FORMAT file, and looks like a project or a home"));
    }
    for part in DURABLE_DIRS {
        match disk.list(&dir.join(part)).await {
            Ok(names) if !names.is_empty() => return foreign(format!("it has files in {part} but no FORMAT file")),
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether a name is that of a hidden file, such as `.gitkeep` or `.DS_Store`.
pub(crate) fn is_hidden(name: &str) -> bool {
    name.starts_with('.')
}

/// Returns whether the directory is a git repository, or has visible subdirectories that are not a node's.
async fn has_foreign_dirs(disk: &dyn Disk, dir: &Path) -> bool {
    let is_ours = |name: &str| DURABLE_DIRS.contains(&name) || OTHER_DIRS.contains(&name);
    let is_foreign = |name: &String| name == ".git" || !(is_hidden(name) || is_ours(name));

    disk.list_dirs(dir).await.is_ok_and(|names| names.iter().any(is_foreign))
}

/// Makes git ignore a new data directory, unless it has a `.gitignore` or holds something else too.
pub(crate) async fn ignore_in_git(disk: &dyn Disk, dir: &Path) {
    if has_foreign_dirs(disk, dir).await {
        return;
    }

    // The node does not need the file, so it is not synced, and a failure does not count.
    if let Ok(file) = disk.create(&dir.join(".gitignore")).await {
        file.write_at(0, &[Bytes::from_static(b"*\n")]).await.ok();
    }
}

pub(crate) async fn write_format(disk: &dyn Disk, dir: &Path) -> Result<(), kubemq_storage::Error> {
    let write = || small::write(disk, dir, FORMAT_FILE, format!("{FORMAT_PREFIX}{FORMAT_VERSION}\n"));

    // A full disk must not block an upgrade. The node refills its reserves.
    for reserve in [Reserve::Normal, Reserve::Compaction] {
        match write().await {
            Err(error) if error.is_disk_full() => {
                small::remove(disk, &dir.join("snapshots").join(reserve.file_name())).await?
            }
            written => return written,
        }
    }
    write().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_runtime::Random;
    use kubemq_storage::fs::memory::Observer;
    use kubemq_storage::fs::{MemoryDisk, RealDisk};

    async fn write(disk: &dyn Disk, path: &Path, text: &'static str) {
        let file = disk.create(path).await.unwrap();
        file.write_at(0, &[Bytes::from_static(text.as_bytes())]).await.unwrap();
    }

    #[tokio::test]
    async fn the_format_is_upgraded_on_a_full_disk() {
        let disk = MemoryDisk::new();
        let old = "kubemq data directory, format 5\n";
        disk.create_dir_all(Path::new("/data/snapshots")).await.unwrap();
        write(&disk, Path::new("/data/FORMAT"), old).await;
        write(&disk, Path::new("/data/snapshots/room.free"), old).await;
        disk.set_capacity(2 * old.len() as u64);

        DataDir::open(Arc::new(disk.clone()), "/data".into()).await.unwrap();

        assert_eq!(read_format(&disk, Path::new("/data")).await.unwrap(), Some(FORMAT_VERSION));
    }

    #[tokio::test]
    async fn one_process_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("a/b");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let first = DataDir::open(Arc::clone(&disk), dir.clone()).await.unwrap();
        let error = DataDir::open(Arc::clone(&disk), dir.clone()).await.err().unwrap();
        assert!(matches!(error, DataDirError::InUse { .. }) && error.to_string().contains(&*dir.to_string_lossy()));
        let error = DataDir::open_existing(Arc::clone(&disk), dir.clone()).await.err().unwrap();
        assert!(matches!(error, DataDirError::InUse { .. }));
        drop(first);
        DataDir::open_existing(Arc::clone(&disk), dir.clone()).await.unwrap();
        DataDir::open(disk, dir).await.unwrap();
    }

    #[tokio::test]
    async fn foreign_directories_are_rejected_and_left_unchanged() {
        let dir = PathBuf::from("/data");
        let rows = [
            (
                "FORMAT",
                "kubemq data directory, format 10\n",
                "has format version 10, but this program supports up to version 9",
            ),
            ("FORMAT", "something\n", "its FORMAT file has unexpected contents"),
            ("FORMAT", "", "its FORMAT file has unexpected contents"),
            ("RESTORING", "", "run `kubemq backup restore` again"),
            ("letter.txt", "dear", "it contains the file letter.txt"),
            ("log/1.seg", "frames", "it has files in log"),
        ];
        for (name, text, expected) in rows {
            let memory = MemoryDisk::new();
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            let path = dir.join(name);
            disk.create_dir_all(path.parent().unwrap()).await.unwrap();
            write(&*disk, &path, text).await;
            let before = disk.list(&dir).await.unwrap();
            let error = DataDir::open(Arc::clone(&disk), dir.clone()).await.err().unwrap().to_string();
            assert!(error.contains(expected) && error.contains("/data"), "{name}: {error}");
            assert_eq!(disk.list(&dir).await.unwrap(), before, "{name}");
        }
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let error = DataDir::open_existing(disk, dir).await.err().unwrap();
        assert!(matches!(error, DataDirError::Foreign { .. }));
    }

    #[tokio::test]
    async fn first_start_survives_a_crash_at_any_point() {
        let found = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let disk = MemoryDisk::new();
        let observer: Observer = {
            let found = Arc::clone(&found);
            Arc::new(move |_, disk: &MemoryDisk| {
                let mut found = found.lock();
                let seed = found.len() as u64;
                found.push(disk.process_crash());
                found.extend((0..8).map(|n| disk.power_loss(&Random::from_seed(seed * 8 + n))));
            })
        };
        disk.observe(observer);
        DataDir::open(Arc::new(disk.clone()), PathBuf::from("/data")).await.unwrap();
        let found = std::mem::take(&mut *found.lock());
        assert!(found.len() >= 30, "{}", found.len());
        for (n, disk) in found.into_iter().enumerate() {
            let again = DataDir::open(Arc::new(disk), PathBuf::from("/data")).await;
            assert!(again.is_ok(), "crash {n}: {:?}", again.err());
        }
    }
}
