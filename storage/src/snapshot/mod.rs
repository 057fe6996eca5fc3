//! Snapshot files. A new one is written next to the previous one, committed by a rename, and verified before it is
//! used.
//!
//! The last two are kept, so that the caller can fall back to the previous one if the newest is corrupt. A dedicated
//! thread does all disk I/O and interleaves the jobs, so any task may call this API and none waits behind a long write.
//! The metadata and the chunks are opaque to this module.
//!
//! A snapshot may be larger than memory, so it is written and read chunk by chunk and never held as a whole.

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kubemq_runtime::sync::{mpsc, oneshot};
use kubemq_runtime::{OnFailure, Runtime};

use self::files::{Files, Reader, SnapshotFileHandle, Writer};
pub use self::reserve::Reserve;
use crate::Error;
use crate::fs::{Disk, LentSpace};

pub(crate) mod files;
mod reserve;

/// The max size of a chunk, which is the unit that must fit in memory.
pub const MAX_CHUNK_BYTES: usize = 64 * 1024 * 1024;
/// The max size of a snapshot's metadata.
pub const MAX_META_BYTES: usize = 1024 * 1024;

/// Max jobs queued for the thread. Callers wait when the queue is full.
const MAX_QUEUED_JOBS: usize = 64;

/// A complete snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The snapshot number. Higher is newer.
    pub number: u64,
    /// The file name within the directory.
    pub name: String,
}

type Job = BoxFuture<'static, ()>;

/// The snapshot files of one directory. Clones share their state.
#[derive(Clone)]
pub struct Snapshots {
    files: Files,
    thread: IoThread,
}

impl fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshots").field("files", &self.files()).finish_non_exhaustive()
    }
}

impl Snapshots {
    /// Opens `dir`, creating it if necessary, removes the leftovers of unfinished writes, and starts the I/O thread.
    /// The thread exits when the last clone, reader and writer are dropped.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn open(disk: Arc<dyn Disk>, dir: PathBuf, runtime: &Runtime) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let thread = IoThread::start(runtime);
            let files = thread.run(Files::open(disk, dir)).await??;
            Ok(Self { files, thread })
        })
    }

    /// Opens `dir` for inspection without modifying it. A missing directory is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn open_read_only(disk: Arc<dyn Disk>, dir: PathBuf, runtime: &Runtime) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let thread = IoThread::start(runtime);
            let files = thread.run(Files::list(disk, dir)).await??;
            Ok(Self { files, thread })
        })
    }

    /// Returns the complete files, oldest first, whether verified or not.
    #[must_use]
    pub fn files(&self) -> Vec<SnapshotFile> {
        self.files.files()
    }

    /// Returns the file with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<SnapshotFile> {
        self.files().into_iter().find(|file| file.name == name)
    }

    /// Refills the reserves from `min` on, so that a snapshot can be written even when the disk is full. That snapshot
    /// is what allows other space to be reclaimed. Call this at startup and about once a second. It reserves as much as
    /// is available, and does nothing if enough is already reserved.
    ///
    /// # Errors
    ///
    /// Fails on any I/O error other than a full disk.
    pub async fn reserve_space(&self, min: Reserve) -> Result<(), Error> {
        let files = self.files.clone();
        self.thread.run(async move { files.reserve_space(min).await }).await?
    }

    /// Returns the space that the next [refill](Self::reserve_space) takes back.
    #[must_use]
    pub fn lent_space(&self) -> LentSpace {
        self.files.lent_space()
    }

    /// Frees the space of the reserves up to `max` until they are [refilled](Self::reserve_space).
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub async fn release(&self, max: Reserve) -> Result<(), Error> {
        let files = self.files.clone();
        self.thread.run(async move { files.release(max).await }).await?
    }

    /// Starts writing a snapshot chunk by chunk. If the writer is dropped unfinished, it leaves a temporary file that
    /// the next open removes; [`SnapshotWriter::abandon`] removes it immediately.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or with [`Error::Rejected`] if the metadata is too large.
    pub async fn begin(&self, meta: Bytes) -> Result<SnapshotWriter, Error> {
        self.begin_using(Reserve::Normal, meta).await
    }

    /// Like [`Self::begin`], but may use any reserve up to `max`.
    ///
    /// # Errors
    ///
    /// As for [`Self::begin`].
    pub async fn begin_using(&self, max: Reserve, meta: Bytes) -> Result<SnapshotWriter, Error> {
        let files = self.files.clone();
        let writer = self.thread.run(async move { files.begin(max, meta).await }).await??;
        Ok(SnapshotWriter { writer: Some(writer), thread: self.thread.clone() })
    }

    /// Verifies a snapshot by reading all of it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Corrupt`] if it is corrupt, [`Error::UnknownVersion`] if its format is unknown, or an I/O
    /// error.
    pub async fn verify(&self, file: &SnapshotFile) -> Result<(), Error> {
        let mut reader = self.open_snapshot(file).await?.reader().await?;
        while reader.next_chunk().await?.is_some() {}
        Ok(())
    }

    /// Opens a snapshot so that it can be read now or later.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. Corruption is detected only when the snapshot is read.
    pub async fn open_snapshot(&self, file: &SnapshotFile) -> Result<OpenSnapshot, Error> {
        let files = self.files.clone();
        let file = file.clone();
        let handle = self.thread.run(async move { files.open_snapshot(&file).await }).await??;
        Ok(OpenSnapshot { handle, thread: self.thread.clone() })
    }
}

/// An open snapshot file. It can be read any number of times, even after newer snapshots have caused it to be removed
/// from the directory. Its disk space is freed when the last clone and reader are dropped.
#[derive(Clone)]
pub struct OpenSnapshot {
    handle: SnapshotFileHandle,
    thread: IoThread,
}

impl fmt::Debug for OpenSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HeldSnapshot").field(self.file()).finish()
    }
}

impl OpenSnapshot {
    /// Returns the file's number and name.
    #[must_use]
    pub fn file(&self) -> &SnapshotFile {
        self.handle.snapshot()
    }

    /// Starts reading from the beginning. Each chunk is verified before it is returned, but the snapshot as a whole is
    /// verified only when the end is reached.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Corrupt`] if the header is corrupt, [`Error::UnknownVersion`] if the format is unknown, or an
    /// I/O error.
    pub async fn reader(&self) -> Result<SnapshotReader, Error> {
        let handle = self.handle.clone();
        let reader = self.thread.run(async move { handle.reader().await }).await??;
        Ok(SnapshotReader { meta: reader.meta().clone(), reader: Some(reader), thread: self.thread.clone() })
    }
}

/// A snapshot that is being written.
pub struct SnapshotWriter {
    /// `None` during a call, and after a call was canceled or failed.
    writer: Option<Writer>,
    thread: IoThread,
}

impl SnapshotWriter {
    /// Appends a chunk. Not cancel safe: after a canceled call, the snapshot cannot be finished.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, after which the snapshot cannot be finished, or with [`Error::Rejected`] if the chunk is
    /// too large.
    pub async fn push(&mut self, chunk: Bytes) -> Result<(), Error> {
        let mut writer = self.writer.take().ok_or(Error::Closed)?;
        let push = async move {
            match writer.push(chunk).await {
                Ok(()) => Ok(writer),
                Err(error) => {
                    writer.abandon().await;
                    Err(error)
                }
            }
        };
        self.writer = Some(self.thread.run(push).await??);
        Ok(())
    }

    /// Puts the chunks on disk, so that [`Self::finish`] needs no more space. Not cancel safe.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The snapshot should then be abandoned.
    pub async fn flush(&mut self) -> Result<(), Error> {
        let mut writer = self.writer.take().ok_or(Error::Closed)?;
        let flush = async move { (writer.flush().await, writer) };

        let (flushed, writer) = self.thread.run(flush).await?;
        self.writer = Some(writer);
        flushed
    }

    /// Completes the snapshot. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. After the next open, the snapshot then either exists completely or not at all.
    pub async fn finish(mut self) -> Result<SnapshotFile, Error> {
        let writer = self.writer.take().ok_or(Error::Closed)?;
        self.thread.run(writer.finish()).await?
    }

    /// Removes the unfinished snapshot.
    pub async fn abandon(mut self) {
        if let Some(writer) = self.writer.take() {
            // If it cannot be removed now, the next open removes it.
            self.thread.run(writer.abandon()).await.ok();
        }
    }
}

/// A snapshot that is being read.
pub struct SnapshotReader {
    meta: Bytes,
    /// `None` during a call, and after a call was canceled or failed.
    reader: Option<Reader>,
    thread: IoThread,
}

impl SnapshotReader {
    /// Returns the metadata that the snapshot was written with.
    #[must_use]
    pub const fn meta(&self) -> &Bytes {
        &self.meta
    }

    /// Returns the next chunk, or `None` once the end is reached and the whole snapshot is verified. Not cancel safe.
    ///
    /// # Errors
    ///
    /// Same as [`Snapshots::verify`]. Nothing more can be read after an error.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let mut reader = self.reader.take().ok_or(Error::Closed)?;
        let (reader, chunk) = self
            .thread
            .run(async move {
                let chunk = reader.next_chunk().await;
                (reader, chunk)
            })
            .await?;
        let chunk = chunk?;
        self.reader = Some(reader);
        Ok(chunk)
    }

    /// Reads a part of the chunks that have been returned. The offsets count through all of them. The bytes are not
    /// verified again. Such reads are many and small, so they block the calling thread, which must be a dedicated one.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or with [`Error::Rejected`] if the range goes beyond those chunks.
    pub async fn reread(&self, range: Range<u64>) -> Result<Bytes, Error> {
        self.reader.as_ref().ok_or(Error::Closed)?.reread(range).await
    }
}

/// The thread that does the disk I/O.
#[derive(Clone)]
struct IoThread(mpsc::Sender<Job>);

impl IoThread {
    fn start(runtime: &Runtime) -> Self {
        let (sender, jobs) = mpsc::channel(MAX_QUEUED_JOBS);
        drop(runtime.tasks.spawn_thread("snapshots", OnFailure::StopNode, run_jobs(jobs)));
        Self(sender)
    }

    /// Runs `future` on the thread. It runs to completion even if the caller stops waiting.
    async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Result<T, Error> {
        let (sender, result) = oneshot::channel();
        let job = Box::pin(async move {
            // The caller may have stopped waiting.
            sender.send(future.await).ok();
        });
        self.0.send(job).await.map_err(|_| Error::Closed)?;
        result.await.map_err(|_| Error::Closed)
    }
}

/// Runs jobs concurrently until all senders are dropped.
async fn run_jobs(mut jobs: mpsc::Receiver<Job>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            job = jobs.recv(), if running.len() < MAX_QUEUED_JOBS => match job {
                Some(job) => running.push(job),
                None => break,
            },
            Some(()) = running.next() => {}
        }
    }
    while running.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{MemoryDisk, RealDisk};

    fn chunks(number: u8) -> Vec<Bytes> {
        (0..100).map(|n| Bytes::from(vec![number ^ n; 40_000])).collect()
    }

    async fn write(
        snapshots: &Snapshots,
        meta: &'static [u8],
        chunks: impl IntoIterator<Item = Bytes>,
    ) -> SnapshotFile {
        let mut writer = snapshots.begin(Bytes::from_static(meta)).await.unwrap();
        for chunk in chunks {
            writer.push(chunk).await.unwrap();
        }
        writer.finish().await.unwrap()
    }

    async fn read(snapshots: &Snapshots, file: &SnapshotFile) -> (Bytes, Vec<Bytes>) {
        let mut reader = snapshots.open_snapshot(file).await.unwrap().reader().await.unwrap();
        let mut chunks = Vec::new();
        while let Some(chunk) = reader.next_chunk().await.unwrap() {
            chunks.push(chunk);
        }
        (reader.meta().clone(), chunks)
    }

    async fn writes_and_reads(disk: Arc<dyn Disk>, dir: PathBuf) {
        let runtime = Runtime::real();
        let snapshots = Snapshots::open(Arc::clone(&disk), dir.clone(), &runtime).await.unwrap();
        assert!(snapshots.files().is_empty());
        let first = write(&snapshots, b"1", chunks(1)).await;
        let mut reader = snapshots.open_snapshot(&first).await.unwrap().reader().await.unwrap();

        let mut writer = snapshots.begin(Bytes::from_static(b"2")).await.unwrap();
        for (new_chunk, old_chunk) in chunks(2).into_iter().zip(chunks(1)) {
            writer.push(new_chunk).await.unwrap();
            assert_eq!(reader.next_chunk().await.unwrap(), Some(old_chunk));
        }
        assert_eq!(reader.next_chunk().await.unwrap(), None);
        assert_eq!(snapshots.find(&first.name), Some(first.clone()));
        let second = writer.finish().await.unwrap();
        let unfinished = snapshots.begin(Bytes::new()).await.unwrap();
        unfinished.abandon().await;

        assert_eq!(snapshots.files(), [first.clone(), second.clone()]);
        assert_eq!(read(&snapshots, &second).await, (Bytes::from_static(b"2"), chunks(2)));
        assert_eq!(read(&snapshots, &first).await.1, chunks(1));
        drop(snapshots);
        let reopened = Snapshots::open_read_only(disk, dir, &runtime).await.unwrap();
        assert_eq!(reopened.files(), [first, second.clone()]);
        assert_eq!(read(&reopened, &second).await.1, chunks(2));
        reopened.verify(&second).await.unwrap();
    }

    #[tokio::test]
    async fn works_on_a_memory_disk() {
        writes_and_reads(Arc::new(MemoryDisk::new()), PathBuf::from("/data/snapshots")).await;
    }

    #[tokio::test]
    async fn works_on_a_real_disk() {
        let dir = tempfile::tempdir().unwrap();
        writes_and_reads(Arc::new(RealDisk), dir.path().join("snapshots")).await;
    }

    #[tokio::test]
    async fn an_open_snapshot_stays_readable_after_newer_ones_replace_it() {
        let disk = Arc::new(MemoryDisk::new());
        let dir = PathBuf::from("/data");
        let snapshots = Snapshots::open(Arc::clone(&disk) as _, dir.clone(), &Runtime::real()).await.unwrap();
        let handle = snapshots.open_snapshot(&write(&snapshots, b"1", chunks(1)).await).await.unwrap();
        for _ in 0..3 {
            write(&snapshots, b"2", chunks(2)).await;
        }
        assert!(snapshots.find(&handle.file().name).is_none());
        assert_eq!(disk.list(&dir).await.unwrap().len(), 2);
        for _ in 0..2 {
            let mut reader = handle.reader().await.unwrap();
            assert_eq!(reader.meta(), &Bytes::from_static(b"1"));
            for chunk in chunks(1) {
                assert_eq!(reader.next_chunk().await.unwrap(), Some(chunk));
            }
            assert_eq!(reader.next_chunk().await.unwrap(), None);
        }
    }
}
