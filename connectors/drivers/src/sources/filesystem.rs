//! Ingests the files that appear in local folders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use cap_std::fs::Metadata;
use cap_std::time::SystemTime;
use futures_util::FutureExt as _;
use kubemq_connectors::describe::Placement;
use kubemq_connectors::{Failure, Field, KindInfo, OnError, Settings, Sink, Source, SourceKind};
use kubemq_runtime::Clock;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::exclusions::{EXCLUDE, EXCLUDE_TOOL_FILES, Exclusions};
use super::file;
use crate::folder::{Folder, FolderEntry, WriteState};

/// How long a file that was moved aside is checked for further writes.
const WATCH_ASIDE_FOR: Duration = Duration::from_secs(3600);
/// Maximum number of such files that are checked. The oldest ones drop out first.
const MAX_WATCHED_ASIDE: usize = 1000;

/// The `storage.filesystem` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "storage.filesystem",
        about: "Ingests the files that appear in local folders.",
        fields: &[
            Field::list("folders", "the folders to watch, including their subfolders")
                .path()
                .required()
                .example("/tmp"),
            file::BUCKET_TYPE_FIELD,
            Field::text(
                "bucket_name",
                "the bucket named in the generated requests, for `bucket_type: aws`, `gcp` and `minio`; for `azure`, \
                 the container or share",
            ),
            Field::text(
                "backup_folder",
                "the folder that ingested files are moved to; by default they are deleted. If a name is taken \
                 there, the file gets a number, as in `a-1.txt`",
            )
            .path(),
            Field::seconds("scan_interval", 1, 1_314_000, "seconds between scans of the folders").default("5"),
            Field::seconds(
                "quiet_seconds",
                0,
                86_400,
                "how long a file must stay unchanged if the broker cannot tell whether it is open for writing",
            )
            .default("60"),
            Field::number(
                "concurrency",
                1,
                1024,
                "maximum number of files in flight; with 1, the oldest file goes first",
            )
            .default("1"),
            Field::number("max_file_bytes", 1, 104_857_600, "maximum file size; larger files are left in place")
                .default("67108864"),
            EXCLUDE,
            EXCLUDE_TOOL_FILES,
        ],
        tested_with: "local folders",
        notes: "A file is ingested once two consecutive scans find it unchanged, and no process has it open for \
             writing. It is deleted or moved only after its message is stored, so it is ingested again if the broker \
             stops between these two steps. The broker can tell whether a file is open only on a local disk in Linux, \
             and only if it owns the file or has the capability `CAP_LEASE`. Any other file must stay unchanged for \
             `quiet_seconds`, and is never deleted: it is copied to `backup_folder`, if that is set, and moved to the \
             subfolder `.kubemq-ingested` next to it, which you have to clean up. If it changes there within an hour, \
             while the binding runs and before 1,000 others follow it, it is ingested again as a whole. A writer that \
             gives up leaves a file that looks complete, unless it writes under a name such as `a.part` and renames \
             the file at the end. Symbolic links and subfolders that the broker may not read are skipped.",
        example: "folders: /tmp/incoming\nbackup_folder: /tmp/taken",
        uses_server_files: true,
        local_placement: Some(Placement::OneNode),
        warnings: |values| {
            let may_collide = values.list("folders").len() > 1 && values.text(file::BUCKET_TYPE_FIELD.name) != "raw";
            let text = "a file's path does not include which of `folders` it is in, so files with the same path replace \
                        each other at the target; watch their common parent instead";
            may_collide.then(|| text.to_owned()).into_iter().collect()
        },
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(FilesystemSource::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

struct FilesystemSource {
    folders: Vec<(String, Folder)>,
    /// One for each folder.
    exclusions: Vec<Exclusions>,
    backup: Option<Folder>,
    form: String,
    bucket: String,
    interval: Duration,
    quiet_period: Duration,
    concurrency: usize,
    max_file_bytes: u64,
    clock: Clock,
    seen: BTreeMap<FileKey, SeenFile>,
    /// The subfolders that the last scan could not read, so that each is logged once.
    unreadable: BTreeSet<PathBuf>,
    /// The files that were found open for writing, so that each is logged once.
    open: Mutex<BTreeSet<FileKey>>,
    /// The files that were recently moved aside, oldest first.
    aside: Mutex<VecDeque<AsideFile>>,
}

/// Identifies a file by the index of its folder and its path within it.
type FileKey = (usize, PathBuf);

/// The size and modification time, which reveal a change.
type FileVersion = (u64, Option<SystemTime>);

struct SeenFile {
    state: FileVersion,
    /// Whether the file is ignored until it changes.
    is_settled: bool,
    /// When a scan first found this version.
    found_at: Instant,
}

/// An ingested file that a process may still be writing to.
struct AsideFile {
    original: FileKey,
    path: PathBuf,
    ingested: FileVersion,
    moved_at: Instant,
}

impl FilesystemSource {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let exclusions =
            values.list("folders").into_iter().map(|path| Exclusions::read(values, path)).collect::<Result<_, _>>()?;
        let backup = values.optional("backup_folder");
        let mut folders = Vec::new();
        for path in values.list("folders") {
            let folder = Folder::open(path).await?;
            if backup.is_some_and(|backup| is_inside(backup, path)) {
                return Err(Failure::permanent(format_args!(
                    "`backup_folder` is inside {path}, so its files would be ingested again"
                )));
            }
            folders.push((path.to_owned(), folder));
        }
        Ok(Self {
            folders,
            exclusions,
            backup: match backup {
                Some(path) => Some(Folder::open(path).await?),
                None => None,
            },
            form: values.text("bucket_type").to_owned(),
            bucket: values.text("bucket_name").to_owned(),
            interval: values.seconds("scan_interval"),
            quiet_period: values.seconds("quiet_seconds"),
            concurrency: values.count("concurrency"),
            max_file_bytes: values.count("max_file_bytes") as u64,
            clock: Clock::real(),
            seen: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            open: Mutex::default(),
            aside: Mutex::default(),
        })
    }

    /// Scans the folders and returns the files that are unchanged since the last scan, oldest first.
    async fn scan(&mut self) -> Result<Vec<(FileKey, FileVersion)>, Failure> {
        let mut found = BTreeMap::new();
        let mut ready = Vec::new();
        let mut unreadable = BTreeSet::new();
        for (index, (name, folder)) in self.folders.iter().enumerate() {
            let exclusions = self.exclusions[index].clone();
            let files = folder.list(PathBuf::new(), move |path| exclusions.matches(path)).await?;
            unreadable
                .extend(files.iter().filter(|file| file.is_unreadable).map(|file| Path::new(name).join(&file.path)));
            for FolderEntry { path, metadata, .. } in files.into_iter().filter(|file| file.metadata.is_file()) {
                let file_key = (index, path);
                let state = state(&metadata);
                let before = self.seen.remove(&file_key).filter(|seen| seen.state == state);
                if before.as_ref().is_some_and(|seen| !seen.is_settled) {
                    ready.push((file_key.clone(), state));
                }
                found.insert(
                    file_key,
                    before.unwrap_or(SeenFile { state, is_settled: false, found_at: Instant::now() }),
                );
            }
        }
        for folder in unreadable.difference(&self.unreadable) {
            tracing::warn!(folder = %folder.display(), "subfolder is not readable and is skipped");
        }
        self.open.get_mut().retain(|file_key| found.contains_key(file_key));
        self.seen = found;
        self.unreadable = unreadable;
        ready.sort_by(|(a, (_, a_time)), (b, (_, b_time))| (a_time, a).cmp(&(b_time, b)));
        Ok(ready)
    }

    /// Delivers a file, then deletes or moves it. Returns whether it needs no more processing unless it changes.
    async fn ingest(&self, sink: &Sink, file_key: &FileKey, before: FileVersion) -> Result<bool, Failure> {
        let (name, folder) = &self.folders[file_key.0];
        let path = &file_key.1;
        let shown = Path::new(name).join(path);
        let shown = shown.display();
        if before.0 > self.max_file_bytes {
            tracing::warn!(file = %shown, bytes = before.0, max_bytes = self.max_file_bytes, "file exceeds `max_file_bytes` and is left in place");
            return Ok(true);
        }
        if !self.is_complete(file_key).await? {
            return Ok(false);
        }

        let is_unchanged = async || folder.metadata(path.clone()).await.is_ok_and(|now| state(&now) == before);
        let data = folder.load(path.clone(), self.max_file_bytes).await?;
        if !is_unchanged().await {
            return Ok(false);
        }
        let modified = before.1.and_then(|time| time.into_std().duration_since(std::time::UNIX_EPOCH).ok());
        let id = format!("file:{shown}:{}:{}", modified.unwrap_or_default().as_nanos(), before.0);
        sink.deliver(file::item(&self.form, &self.bucket, &path.to_string_lossy(), data, id)).await?;

        let write_state = folder.write_state(path.clone()).await.unwrap_or(WriteState::Unknown);
        if write_state == WriteState::Open || !is_unchanged().await {
            // The file is being modified. The new version is ingested too.
            return Ok(false);
        }

        let removed = match (write_state, &self.backup) {
            (WriteState::Closed, Some(backup)) => folder.move_to(path.clone(), backup).await,
            (WriteState::Closed, None) => folder.remove(path.clone()).await,
            _ => self.move_aside(file_key, before).await,
        };
        if let Err(error) = removed {
            tracing::warn!(file = %shown, %error, "file was ingested but cannot be removed; it will be ingested again after a restart");
        }
        Ok(true)
    }

    /// Returns whether the writer of an unchanged file has finished, as far as that can be known.
    async fn is_complete(&self, file_key: &FileKey) -> Result<bool, Failure> {
        let (name, folder) = &self.folders[file_key.0];
        let is_quiet = |seen: &SeenFile| seen.found_at.elapsed() >= self.quiet_period;

        match folder.write_state(file_key.1.clone()).await? {
            WriteState::Closed => Ok(true),
            WriteState::Unknown => Ok(self.seen.get(file_key).is_some_and(is_quiet)),
            WriteState::Open => {
                if self.open.lock().insert(file_key.clone()) {
                    let file = Path::new(name).join(&file_key.1);
                    tracing::info!(file = %file.display(), "file is open for writing; waiting until it is closed");
                }
                Ok(false)
            }
        }
    }

    /// Takes an ingested file out of the watched ones without deleting it, because a process may still write to it.
    async fn move_aside(&self, file_key: &FileKey, ingested: FileVersion) -> Result<(), Failure> {
        let (_, folder) = &self.folders[file_key.0];
        if let Some(backup) = &self.backup {
            folder.copy_to(file_key.1.clone(), backup).await?;
        }
        let path = folder.move_aside(file_key.1.clone()).await?;

        let mut aside = self.aside.lock();
        if aside.len() == MAX_WATCHED_ASIDE {
            aside.pop_front();
        }
        aside.push_back(AsideFile { original: file_key.clone(), path, ingested, moved_at: Instant::now() });
        Ok(())
    }

    /// Moves the files back that have changed since they were moved aside, so that they are ingested again.
    async fn restore_changed(&mut self) {
        for file in std::mem::take(self.aside.get_mut()) {
            let (name, folder) = &self.folders[file.original.0];
            let shown = Path::new(name).join(&file.path);

            let has_changed = folder.metadata(file.path.clone()).await.is_ok_and(|now| state(&now) != file.ingested);
            if !has_changed {
                if file.moved_at.elapsed() < WATCH_ASIDE_FOR {
                    self.aside.get_mut().push_back(file);
                }
                continue;
            }

            match folder.rename(file.path, file.original.1).await {
                Ok(_) => tracing::warn!(
                    file = %shown.display(),
                    "file has changed after it was ingested, and is ingested again; raise `quiet_seconds`"
                ),
                Err(error) => tracing::warn!(
                    file = %shown.display(),
                    %error,
                    "file has changed after it was ingested, and cannot be moved back; move it back to ingest all of it"
                ),
            }
        }
    }
}

#[async_trait]
impl Source for FilesystemSource {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        while !stop.is_cancelled() {
            self.restore_changed().await;
            let ready = self.scan().await?;
            let this = &*self;
            let (settled, outcome) = file::ingest_all(ready, self.concurrency, &stop, |(file_key, state)| {
                let sink = sink.clone();
                let file_key = file_key.clone();
                let state = *state;
                async move { this.ingest(&sink, &file_key, state).await }
            })
            .await;
            for (file_key, _) in settled {
                if let Some(seen) = self.seen.get_mut(&file_key) {
                    seen.is_settled = true;
                }
            }
            outcome?;
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.clock.sleep(self.interval) => {}
            }
        }
        Ok(())
    }
}

fn state(metadata: &Metadata) -> FileVersion {
    (metadata.len(), metadata.modified().ok())
}

/// Returns whether `folder` is `other` or inside it, after resolving symbolic links.
fn is_inside(folder: &str, other: &str) -> bool {
    match (std::fs::canonicalize(folder), std::fs::canonicalize(other)) {
        (Ok(folder), Ok(other)) => folder.starts_with(other),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use kubemq_connectors::{Response, Values};

    use super::*;

    async fn on_a_share(properties: &[(&str, &str)]) -> FilesystemSource {
        let values = Values::check(&[KIND.about.fields], properties.iter().copied()).unwrap();
        let settings = Settings::standalone("test", values);

        let mut source = FilesystemSource::open(&settings).await.unwrap();
        source.folders[0].1.hide_write_states();
        source
    }

    /// Scans twice, and returns the bodies that are delivered.
    async fn deliveries(source: &mut FilesystemSource) -> Vec<bytes::Bytes> {
        let delivered = Arc::new(Mutex::new(Vec::new()));
        let bodies = Arc::clone(&delivered);
        let sink = Sink::new(move |item| {
            bodies.lock().push(item.data);
            async { Ok(Response::done()) }.boxed()
        });

        for _ in 0..2 {
            source.restore_changed().await;
            for (file_key, version) in source.scan().await.unwrap() {
                source.ingest(&sink, &file_key, version).await.unwrap();
            }
        }
        delivered.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn file_with_an_unknown_writer_waits_is_kept_and_comes_again_if_it_grows() {
        let watched = tempfile::tempdir().unwrap();
        let backup = tempfile::tempdir().unwrap();
        let properties =
            [("folders", watched.path().to_str().unwrap()), ("backup_folder", backup.path().to_str().unwrap())];
        let mut source = on_a_share(&properties).await;
        let mut upload = std::fs::File::create(watched.path().join("a.csv")).unwrap();

        for (piece, whole) in [("first", "first"), (" second", "first second")] {
            upload.write_all(piece.as_bytes()).unwrap();
            assert!(deliveries(&mut source).await.is_empty());

            tokio::time::advance(source.quiet_period).await;
            assert_eq!(deliveries(&mut source).await, [whole]);
            assert_eq!(std::fs::read_to_string(watched.path().join(".kubemq-ingested/a.csv")).unwrap(), whole);
        }

        tokio::time::advance(WATCH_ASIDE_FOR).await;
        assert!(deliveries(&mut source).await.is_empty() && source.aside.lock().is_empty());
        assert_eq!(std::fs::read_to_string(backup.path().join("a-1.csv")).unwrap(), "first second");
    }
}
