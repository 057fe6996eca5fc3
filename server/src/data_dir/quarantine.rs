//! Quarantines the files of a node that must resync because they are corrupt, outdated or not its own.
//!
//! The files are moved aside, not deleted, before the node restarts empty. They are deleted once it has received all
//! stored data from its peers, unless they may hold messages that the peers do not have. `kubemq doctor` can read them
//! like any data directory.

use std::path::{Path, PathBuf};

use kubemq_status::Quarantine;
use kubemq_storage::Error;
use kubemq_storage::fs::{Disk, small};
use kubemq_storage::snapshot::Reserve;

use crate::data_dir::write_format;

/// The directories that are moved. The log comes last, because its absence is what lets a node start empty.
const QUARANTINED_DIRS: [&str; 2] = ["snapshots", "log"];

/// How long quarantined files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Until the node has resynced.
    UntilResynced,
    /// Until an operator deletes them.
    Forever,
}

impl Keep {
    /// Returns the name prefix of the quarantine directories.
    const fn prefix(self) -> &'static str {
        match self {
            Self::UntilResynced => "quarantine-",
            Self::Forever => "diverged-",
        }
    }
}

/// Moves the node's stored data into a quarantine directory and returns that directory's path.
pub(crate) async fn move_aside(disk: &dyn Disk, data: &Path, keep: Keep) -> Result<PathBuf, Error> {
    let quarantine_dir = |number: u64| data.join(format!("{}{number}", keep.prefix()));
    let mut number = 1;
    // A quarantine directory without a log is left over from an interrupted move, and is reused.
    while has_files(disk, &quarantine_dir(number).join("log")).await? {
        number += 1;
    }
    // They hold no data, and on a full disk nothing else has space for the new log.
    for reserve in Reserve::ALL {
        small::remove(disk, &data.join("snapshots").join(reserve.file_name())).await?;
    }

    let quarantine = quarantine_dir(number);
    disk.create_dir_all(&quarantine).await?;
    write_format(disk, &quarantine).await?;
    for name in QUARANTINED_DIRS {
        let from = data.join(name);
        let to = quarantine.join(name);
        if has_files(disk, &from).await? {
            disk.rename(&from, &to).await?;
        }
    }
    disk.sync_dir(&quarantine).await?;
    disk.sync_dir(data).await?;
    Ok(quarantine)
}

/// Returns the quarantine directories in a data directory.
pub(crate) async fn list(disk: &dyn Disk, data: &Path) -> Result<Vec<Quarantine>, Error> {
    let describe = |name: String| {
        let keep = [Keep::UntilResynced, Keep::Forever].into_iter().find(|keep| name.starts_with(keep.prefix()))?;
        Some(Quarantine { path: data.join(name).display().to_string(), has_diverged: keep == Keep::Forever })
    };

    Ok(disk.list_dirs(data).await?.into_iter().filter_map(describe).collect())
}

/// Deletes the quarantine directories that are kept only until the node has resynced.
pub(crate) fn delete_all(data: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(data)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(Keep::UntilResynced.prefix()) && entry.file_type()?.is_dir()
        {
            std::fs::remove_dir_all(entry.path())?;
            tracing::info!(path = %entry.path().display(), "resync complete; deleted the quarantined files");
        }
    }
    Ok(())
}

async fn has_files(disk: &dyn Disk, dir: &Path) -> Result<bool, Error> {
    match disk.list(dir).await {
        Err(error) if error.is_missing() => Ok(false),
        names => Ok(!names?.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_storage::fs::RealDisk;

    use super::*;

    fn write(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    #[tokio::test]
    async fn interrupted_move_loses_nothing_and_only_quarantine_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        write(&data.join("log/1.seg"), "one");
        write(&data.join("snapshots/1.snapshot"), "state");
        write(&data.join("FORMAT"), "format");
        // Simulate a move that was interrupted after the snapshots.
        std::fs::create_dir_all(data.join("quarantine-1")).unwrap();
        std::fs::rename(data.join("snapshots"), data.join("quarantine-1/snapshots")).unwrap();
        std::fs::create_dir_all(data.join("snapshots")).unwrap();
        assert_eq!(move_aside(&RealDisk, data, Keep::UntilResynced).await.unwrap(), data.join("quarantine-1"));
        let read = |path: &str| std::fs::read_to_string(data.join(path)).unwrap();
        assert_eq!(
            (read("quarantine-1/log/1.seg"), read("quarantine-1/snapshots/1.snapshot")),
            ("one".into(), "state".into())
        );
        assert!(!data.join("log").exists() && read("quarantine-1/FORMAT").starts_with("kubemq data directory"));

        write(&data.join("log/2.seg"), "two");
        assert_eq!(move_aside(&RealDisk, data, Keep::UntilResynced).await.unwrap(), data.join("quarantine-2"));
        write(&data.join("log/3.seg"), "three");
        move_aside(&RealDisk, data, Keep::Forever).await.unwrap();
        let has_diverged =
            async || list(&RealDisk, data).await.unwrap().iter().map(|it| it.has_diverged).collect::<Vec<_>>();
        assert_eq!(has_diverged().await, [true, false, false]);

        delete_all(data).unwrap();
        assert_eq!(has_diverged().await, [true]);
        assert_eq!(read("diverged-1/log/3.seg"), "three");
        assert_eq!(read("FORMAT"), "format");
        assert!(!data.join("quarantine-1").exists() && !data.join("quarantine-2").exists());
    }
}
