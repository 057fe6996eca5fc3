//! Checks a stopped node's data directory by reading all of it, without changing anything.

use std::path::Path;
use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_management::backup::OffloadedTotals;
use kubemq_runtime::{Runtime, chain};
use kubemq_storage::Error;
use kubemq_storage::fs::Disk;
use kubemq_storage::index::{OpenOutcome, SledIndex};
use kubemq_storage::log::{self, Salvage};
use kubemq_storage::snapshot::Snapshots;
use serde::Serialize;

use super::recovery::{MessageCount, MessageCounts, RecoveredState};
use crate::data_dir::{DataDir, DataDirError};

/// Checking the index requires a copy, so an index larger than this is not checked.
const MAX_CHECKED_INDEX_BYTES: u64 = 1 << 30;
/// The file that holds the cluster's id, as one line of hex.
const CLUSTER_ID_FILE: &str = "CLUSTER_ID";
/// The max bytes read from that file.
const MAX_CLUSTER_ID_BYTES: usize = 256;

/// The result of checking the files.
#[derive(Debug, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(super) enum Files {
    /// There is no data directory.
    None,
    /// The files could not be read.
    Unreadable {
        /// The cause.
        reason: String,
    },
    /// All files were read.
    Checked(FilesReport),
}

/// The results of reading the files.
#[derive(Debug, Default, Serialize)]
pub(super) struct FilesReport {
    pub(super) segments: u64,
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// `None` if the log is missing or empty.
    pub(super) last_entry: Option<LastEntry>,
    /// `None` if the directory has no id yet.
    pub(super) cluster_id: Option<String>,
    pub(super) snapshots: usize,
    pub(super) whole_snapshots: usize,
    pub(super) findings: Vec<FileFinding>,
    /// The condition of the index.
    pub(super) index: String,
    /// Message counts by channel kind.
    pub(super) holds: Vec<KindTotals>,
    /// The number of records of open Kafka transactions, which `holds` leaves out.
    pub(super) uncommitted_records: u64,
    /// The objects in the bucket. They are not read, and `holds` leaves out their events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) offloaded: Option<OffloadedTotals>,
    /// Warnings about recovered data that may be wrong.
    pub(super) doubts: Vec<String>,
}

/// The end of the log. Of two logs, the one with the higher term is longer, and then the one with the higher index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct LastEntry {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// Message counts for the channels of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct KindTotals {
    pub(super) kind: &'static str,
    pub(super) channels: u64,
    pub(super) messages: u64,
    /// How many of the messages are unreadable.
    pub(super) unreadable: u64,
}

impl KindTotals {
    fn new(counts: &MessageCounts, kind: Kind) -> Self {
        let kind = kind.name();
        let (channels, MessageCount { messages, unreadable }) = counts.totals(kind);
        Self { kind, channels, messages, unreadable }
    }
}

/// A problem found in a file.
#[derive(Debug, Serialize)]
pub(super) struct FileFinding {
    pub(super) file: String,
    pub(super) offset: u64,
    pub(super) what: String,
    /// A write that a crash interrupted and that was never acknowledged.
    pub(super) torn: bool,
    /// The affected data can be rebuilt from other files.
    pub(super) harmless: bool,
}

impl FilesReport {
    pub(super) fn is_corrupt(&self) -> bool {
        self.findings.iter().any(|finding| !finding.torn) || self.is_missing_data()
    }

    /// Returns whether any corruption costs only time, and no data.
    pub(super) fn is_harmless(&self) -> bool {
        self.files_are_intact() && !self.is_missing_data()
    }

    /// Returns whether data is missing although the files present are intact, which means that a file is missing.
    pub(super) fn is_missing_a_file(&self) -> bool {
        self.files_are_intact() && self.is_missing_data()
    }

    /// Returns whether no file has lost data that cannot be rebuilt.
    fn files_are_intact(&self) -> bool {
        self.findings.iter().all(|finding| finding.torn || finding.harmless)
    }

    /// Returns whether any messages are unreadable or may be wrong.
    fn is_missing_data(&self) -> bool {
        let has_lost_its_log = self.has_no_log() && self.snapshots > 0;
        has_lost_its_log || !self.doubts.is_empty() || self.holds.iter().any(|holds| holds.unreadable > 0)
    }

    /// Returns whether the log is missing or has no entries.
    pub(super) fn has_no_log(&self) -> bool {
        self.last_entry.is_none()
    }

    pub(super) fn has_torn_tail(&self) -> bool {
        self.findings.iter().any(|finding| finding.torn)
    }

    pub(super) fn log_verdict(&self) -> &'static str {
        let log = self.findings.iter().filter(|finding| finding.file.starts_with("log"));
        match log.map(|finding| finding.torn).reduce(|a, b| a && b) {
            None if self.segments == 0 => "MISSING",
            None if self.has_no_log() => "EMPTY",
            None => "intact",
            Some(true) => "intact, except for an incomplete last write",
            Some(false) => "CORRUPT",
        }
    }

    pub(super) fn snapshot_verdict(&self) -> String {
        match (self.snapshots, self.whole_snapshots) {
            (0, _) => "none yet".to_owned(),
            (all, intact) if all == intact => format!("{all}, intact"),
            (all, intact) => format!("{all}, {} of them CORRUPT", all - intact),
        }
    }
}

/// A stopped node's data directory, locked so that no server can start on it.
pub(super) struct LockedDir {
    _data_dir: DataDir,
    /// The error in the `FORMAT` file, if any.
    format_error: Option<String>,
}

/// Locks the data directory, or returns why it cannot. A corrupt `FORMAT` file is tolerated if the directory contains a
/// log.
pub(super) async fn lock(disk: &Arc<dyn Disk>, data: &Path) -> Result<LockedDir, String> {
    match DataDir::open_existing(Arc::clone(disk), data.to_owned()).await {
        Ok(data_dir) => Ok(LockedDir { _data_dir: data_dir, format_error: None }),
        Err(DataDirError::InUse { .. }) => Err("a server is using the files; stop it to check them".to_owned()),
        Err(error @ DataDirError::Foreign { .. }) => {
            let names = disk.list(&data.join("log")).await.unwrap_or_default();
            if !names.iter().any(|name| name.ends_with(".seg")) {
                return Err(chain(&error).to_string());
            }
            match DataDir::open_without_format(Arc::clone(disk), data.to_owned()).await {
                Ok(data_dir) => Ok(LockedDir { _data_dir: data_dir, format_error: Some(chain(&error).to_string()) }),
                Err(error) => Err(chain(&error).to_string()),
            }
        }
        Err(error) => Err(chain(&error).to_string()),
    }
}

/// Checks the files in the data directory.
pub(super) async fn check(disk: &Arc<dyn Disk>, runtime: &Runtime, data: &Path) -> Files {
    match disk.list(data).await {
        Err(error) if error.is_missing() => return Files::None,
        Ok(names) if names.is_empty() => return Files::None,
        _ => {}
    }
    let locked = match lock(disk, data).await {
        Ok(locked) => locked,
        Err(reason) => return Files::Unreadable { reason },
    };
    match examine(disk, runtime, data, &locked).await {
        Ok(report) => Files::Checked(report),
        Err(error) => Files::Unreadable { reason: chain(&error).to_string() },
    }
}

async fn examine(
    disk: &Arc<dyn Disk>,
    runtime: &Runtime,
    data: &Path,
    locked: &LockedDir,
) -> Result<FilesReport, Error> {
    let mut report = FilesReport::default();
    if let Some(what) = &locked.format_error {
        let (file, what) = ("FORMAT".to_owned(), what.clone());
        report.findings.push(FileFinding { file, offset: 0, what, torn: false, harmless: false });
    }
    let salvage = match Salvage::open(Arc::clone(disk), &data.join("log")).await {
        Err(error) if error.is_missing() => None,
        salvage => Some(salvage?),
    };
    if let Some(salvage) = &salvage {
        add_log_findings(salvage.report(), data, &mut report);
        report.last_entry = salvage.last_id().map(|id| LastEntry { term: id.term, index: id.index });
    }
    read_cluster_id(&**disk, data, &mut report).await?;
    read_snapshots(disk, runtime, data, &mut report).await?;
    read_index(data, &mut report);
    if let Some(salvage) = salvage {
        let mut recovered = RecoveredState::open(disk, runtime, data, salvage).await?;
        let mut counts = MessageCounts::default();
        let counted: Result<(), std::convert::Infallible> = recovered
            .for_each_message(|item| {
                counts.count(&item);
                Ok(())
            })
            .await;
        counted.unwrap_or_else(|never| match never {});
        report.holds = [Kind::Queue, Kind::EventsStore].map(|kind| KindTotals::new(&counts, kind)).to_vec();
        report.uncommitted_records = recovered.uncommitted_records(|_| true);
        report.offloaded = recovered.offloaded();
        report.doubts = recovered.warnings().to_vec();
    }
    Ok(report)
}

fn add_log_findings(read: &log::Report, data: &Path, report: &mut FilesReport) {
    (report.segments, report.entries, report.bytes) = (read.segments, read.entries, read.bytes);
    for finding in &read.findings {
        let log::Finding { path, offset, reason: what, torn, harmless } = finding;
        let (file, what) = (relative(path, data), what.clone());
        report.findings.push(FileFinding { file, offset: *offset, what, torn: *torn, harmless: *harmless });
    }
}

async fn read_cluster_id(disk: &dyn Disk, data: &Path, report: &mut FilesReport) -> Result<(), Error> {
    let bytes = match disk.open(&data.join(CLUSTER_ID_FILE)).await {
        Err(error) if error.is_missing() => return Ok(()),
        file => file?.read_at(0, MAX_CLUSTER_ID_BYTES).await?,
    };
    let id = bytes.trim_ascii();
    if !id.is_empty() && id.iter().all(u8::is_ascii_hexdigit) {
        report.cluster_id = Some(String::from_utf8_lossy(id).into_owned());
    } else {
        let (file, what) = (CLUSTER_ID_FILE.to_owned(), "the cluster id is not a hexadecimal number".to_owned());
        report.findings.push(FileFinding { file, offset: 0, what, torn: false, harmless: false });
    }
    Ok(())
}

/// Checks a copy of the index, because sled cannot open a database read-only.
fn read_index(data: &Path, report: &mut FilesReport) {
    let dir = data.join("index");
    if !dir.is_dir() {
        "none".clone_into(&mut report.index);
        return;
    }
    let scratch = std::env::temp_dir().join(format!("kubemq-doctor-index-{}", std::process::id()));
    report.index = match SledIndex::examine(&dir, &scratch, MAX_CHECKED_INDEX_BYTES) {
        Ok(Some(OpenOutcome::Kept | OpenOutcome::Fresh)) => "whole".to_owned(),
        Ok(Some(OpenOutcome::Replaced { reason })) => {
            let what = format!("the index is corrupt and will be rebuilt: {reason}");
            report.findings.push(FileFinding {
                file: "index".to_owned(),
                offset: 0,
                what,
                torn: false,
                harmless: true,
            });
            "CORRUPT, will be rebuilt at the next start".to_owned()
        }
        Ok(None) => "not checked: it is larger than 1 GiB; it is rebuilt automatically if corrupt".to_owned(),
        Err(error) => format!("not checked: {}", chain(&error)),
    };
}

async fn read_snapshots(
    disk: &Arc<dyn Disk>,
    runtime: &Runtime,
    data: &Path,
    report: &mut FilesReport,
) -> Result<(), Error> {
    let snapshots = Snapshots::open_read_only(Arc::clone(disk), data.join("snapshots"), runtime).await?;
    let files = snapshots.files();
    report.snapshots = files.len();
    for file in files {
        match snapshots.verify(&file).await {
            Ok(()) => report.whole_snapshots += 1,
            Err(Error::Corrupt { path, offset, reason: what }) => {
                let file = relative(&path, data);
                report.findings.push(FileFinding { file, offset, what, torn: false, harmless: false });
            }
            Err(Error::Unreadable { path, offset, source }) => {
                let file = relative(&path, data);
                let what = format!("the disk cannot read the data from there on: {source}");
                report.findings.push(FileFinding { file, offset, what, torn: false, harmless: false });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn relative(path: &Path, data: &Path) -> String {
    path.strip_prefix(data).unwrap_or(path).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_storage::fs::MemoryDisk;
    use std::path::PathBuf;

    fn data() -> PathBuf {
        PathBuf::from("/data")
    }

    /// Runs a node in the data directory and leaves one snapshot there.
    async fn run(disk: &MemoryDisk) {
        let data_dir = DataDir::open(Arc::new(disk.clone()), data()).await.unwrap();
        let node = crate::offline::doctor::tests::start(disk).await;
        node.raft().snapshot().await.unwrap();
        node.stop().await;
        drop(data_dir);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn intact_files_pass_and_corruption_is_reported() {
        let (memory, runtime) = (MemoryDisk::new(), Runtime::real());
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        assert!(matches!(check(&disk, &runtime, &data()).await, Files::None));
        run(&memory).await;
        let Files::Checked(report) = check(&disk, &runtime, &data()).await else { panic!("not checked") };
        assert!(!report.is_corrupt(), "{report:?}");
        assert_eq!((report.segments, report.snapshots, report.whole_snapshots), (1, 1, 1));

        let name = disk.list(&data().join("snapshots")).await.unwrap().remove(0);
        assert!(memory.flip_bit(&data().join("snapshots").join(&name), 200));
        let Files::Checked(report) = check(&disk, &runtime, &data()).await else { panic!("not checked") };
        assert!(report.is_corrupt());
        assert_eq!(report.findings[0].file, format!("snapshots/{name}"));
        assert_eq!(report.snapshot_verdict(), "1, 1 of them CORRUPT");
    }

    #[tokio::test]
    async fn directories_in_use_or_of_other_programs_are_not_checked() {
        let runtime = Runtime::real();
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let running = DataDir::open(Arc::clone(&disk), data()).await.unwrap();
        let Files::Unreadable { reason } = check(&disk, &runtime, &data()).await else { panic!("judged") };
        assert!(reason.contains("a server is using the files"), "{reason}");
        drop(running);
        assert!(matches!(check(&disk, &runtime, &data()).await, Files::Checked(_)));
        let other = PathBuf::from("/other");
        disk.create_dir_all(&other).await.unwrap();
        disk.create(&other.join("letter")).await.unwrap();
        assert!(matches!(check(&disk, &runtime, &other).await, Files::Unreadable { .. }));
    }
}
