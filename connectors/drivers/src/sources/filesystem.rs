//! Ingests the files that appear in local folders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use cap_std::fs::Metadata;
use cap_std::time::SystemTime;
use futures_util::FutureExt as _;
use kubemq_connectors::describe::Placement;
use kubemq_connectors::{Failure, Field, KindInfo, OnError, Settings, Sink, Source, SourceKind};
use kubemq_runtime::Clock;
use tokio_util::sync::CancellationToken;

use super::exclusions::{EXCLUDE, EXCLUDE_TOOL_FILES, Exclusions};
use super::file;
use crate::folder::{Folder, FolderEntry};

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
        notes: "A file is ingested once two consecutive scans find it unchanged. It is deleted or moved only after \
             its message is stored, so it is ingested again if the broker stops between these two steps. A slow \
             writer should write to another folder on the same disk, and move the file here when it is complete. \
             Symbolic links and subfolders that the broker may not read are skipped.",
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
    concurrency: usize,
    max_file_bytes: u64,
    clock: Clock,
    seen: BTreeMap<FileKey, SeenFile>,
    /// The subfolders that the last scan could not read, so that each is logged once.
    unreadable: BTreeSet<PathBuf>,
}

/// Identifies a file by the index of its folder and its path within it.
type FileKey = (usize, PathBuf);

/// The size and modification time, which reveal a change.
type FileVersion = (u64, Option<SystemTime>);

struct SeenFile {
    state: FileVersion,
    /// Whether the file is ignored until it changes.
    is_settled: bool,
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
            concurrency: values.count("concurrency"),
            max_file_bytes: values.count("max_file_bytes") as u64,
            clock: Clock::real(),
            seen: BTreeMap::new(),
            unreadable: BTreeSet::new(),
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
                found.insert(file_key, before.unwrap_or(SeenFile { state, is_settled: false }));
            }
        }
        for folder in unreadable.difference(&self.unreadable) {
            tracing::warn!(folder = %folder.display(), "subfolder is not readable and is skipped");
        }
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
        let is_unchanged = async || folder.metadata(path.clone()).await.is_ok_and(|now| state(&now) == before);
        let data = folder.load(path.clone(), self.max_file_bytes).await?;
        if !is_unchanged().await {
            return Ok(false);
        }
        let modified = before.1.and_then(|time| time.into_std().duration_since(std::time::UNIX_EPOCH).ok());
        let id = format!("file:{shown}:{}:{}", modified.unwrap_or_default().as_nanos(), before.0);
        sink.deliver(file::item(&self.form, &self.bucket, &path.to_string_lossy(), data, id)).await?;
        if !is_unchanged().await {
            // The file was modified in the meantime. The new version is ingested too.
            return Ok(false);
        }
        let removed = match &self.backup {
            Some(backup) => folder.move_to(path.clone(), backup).await,
            None => folder.remove(path.clone()).await,
        };
        if let Err(error) = removed {
            tracing::warn!(file = %shown, %error, "file was ingested but cannot be removed; it will be ingested again after a restart");
        }
        Ok(true)
    }
}

#[async_trait]
impl Source for FilesystemSource {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        while !stop.is_cancelled() {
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
