//! The snapshot file format, and how files are written, renamed into place, verified and pruned to the last two.
//!
//! A file consists of a header with the caller's metadata, the chunks, and a trailer. Each has its own checksum, and a
//! chunk's checksum covers its number, so a file with a missing, repeated or reordered chunk fails verification.
//!
//! The functions here do blocking disk I/O, so they may be called only on a dedicated thread.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Poll;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_runtime::chain;
use parking_lot::Mutex;

use super::reserve::{Reserve, Reserves, TakenReserve};
use super::{MAX_CHUNK_BYTES, MAX_META_BYTES, SnapshotFile};
use crate::Error;
use crate::fs::{Disk, File, LentSpace};

/// The format version that this program writes.
const FORMAT_VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"kmqsnap\n";
/// Magic, version, metadata length, and a checksum of these fields and the metadata.
const HEADER_BYTES: usize = 8 + 4 + 4 + 4;
/// Length and checksum.
const CHUNK_HEADER_BYTES: usize = 4 + 4;
/// Takes the place of a chunk length to mark the start of the trailer.
const END_MARKER: u32 = u32::MAX;
/// End marker, checksum, chunk count, and the total size of the chunks.
const TRAILER_BYTES: usize = 4 + 4 + 8 + 8;
/// The number of snapshot files to keep.
pub const KEPT_SNAPSHOTS: usize = 2;
/// Chunks are buffered up to this many bytes or buffers before they are written.
const WRITE_BUFFER_BYTES: usize = 1024 * 1024;
const MAX_WRITE_BUFFERS: usize = 256;
/// The size of each read.
const READ_BYTES: usize = 1024 * 1024;

const SUFFIX: &str = ".snapshot";
const TEMPORARY_SUFFIX: &str = ".temporary";

impl SnapshotFile {
    fn new(number: u64) -> Self {
        Self { number, name: format!("{number:020}{SUFFIX}") }
    }

    fn parse(name: &str) -> Option<Self> {
        let number = name.strip_suffix(SUFFIX)?.parse().ok()?;
        Some(Self { number, name: name.to_owned() })
    }
}

/// The snapshot files of one directory.
#[derive(Clone)]
pub(super) struct Files(Arc<FilesInner>);

struct FilesInner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    reserves: Reserves,
    state: Mutex<Directory>,
}

struct Directory {
    /// Complete files, oldest first.
    files: Vec<SnapshotFile>,
    /// The numbers of the files that failed verification.
    corrupt: BTreeSet<u64>,
    next_number: u64,
    next_temporary: u64,
    /// The size of the newest snapshot.
    newest_bytes: u64,
}

impl Files {
    /// Opens `dir`, creating it if necessary, and removes the leftovers of unfinished writes.
    pub(super) async fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, Error> {
        disk.create_dir_all(&dir).await?;
        let files = Self::list(disk, dir).await?;
        let FilesInner { disk, dir, reserves, state } = &*files.0;
        let names = disk.list(dir).await?;
        for name in names.iter().filter(|name| name.ends_with(TEMPORARY_SUFFIX)) {
            disk.remove(&dir.join(name)).await?;
        }
        reserves.load(&names).await?;
        let newest = files.files().pop();
        if let Some(newest) = newest {
            let bytes = disk.open(&dir.join(newest.name)).await?.len().await?;
            state.lock().newest_bytes = bytes;
        }
        Ok(files)
    }

    /// Opens `dir` without modifying it. A missing directory is treated as empty.
    pub(super) async fn list(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, Error> {
        let names = match disk.list(&dir).await {
            Err(error) if error.is_missing() => Vec::new(),
            names => names?,
        };
        let mut files: Vec<_> = names.iter().filter_map(|name| SnapshotFile::parse(name)).collect();
        files.sort_by_key(|file| file.number);
        let next_number = files.last().map_or(1, |file| file.number + 1);
        let corrupt = BTreeSet::new();
        let state = Directory { files, corrupt, next_number, next_temporary: 1, newest_bytes: 0 };
        let reserves = Reserves::new(Arc::clone(&disk), dir.clone());
        Ok(Self(Arc::new(FilesInner { disk, dir, reserves, state: Mutex::new(state) })))
    }

    /// Returns the complete files, oldest first, whether verified or not.
    #[must_use]
    pub(super) fn files(&self) -> Vec<SnapshotFile> {
        self.0.state.lock().files.clone()
    }

    /// Starts writing a snapshot chunk by chunk. If the writer is dropped unfinished, it leaves a temporary file that
    /// the next open removes; [`Writer::abandon`] removes it immediately.
    pub(super) async fn begin(&self, max: Reserve, meta: Bytes) -> Result<Writer, Error> {
        if meta.len() > MAX_META_BYTES {
            return Err(Error::Rejected { reason: "the snapshot's metadata exceeds the size limit" });
        }
        let number = {
            let mut state = self.0.state.lock();
            state.next_temporary += 1;
            state.next_temporary - 1
        };
        let path = self.0.dir.join(format!("{number}{TEMPORARY_SUFFIX}"));
        let (file, reserve) = self.0.reserves.take(self.0.reserves.largest(max), &path).await?;
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        header.put_slice(&MAGIC);
        header.put_u32_le(FORMAT_VERSION);
        header.put_u32_le(length(&meta));
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &meta);
        header.put_u32_le(checksum);
        let mut writer = Writer {
            files: self.clone(),
            file,
            path,
            reserve,
            offset: 0,
            buffers: Vec::new(),
            buffered_bytes: 0,
            chunks: 0,
            chunk_bytes: 0,
            checksum,
        };
        writer.push_buffer(header.freeze());
        writer.push_buffer(meta);
        Ok(writer)
    }

    /// Refills the reserves from `min` on, as far as the disk allows.
    pub(super) async fn reserve_space(&self, min: Reserve) -> Result<(), Error> {
        let newest_bytes = self.0.state.lock().newest_bytes;
        self.0.reserves.refill(min, newest_bytes).await
    }

    pub(super) fn lent_space(&self) -> LentSpace {
        self.0.reserves.lent.clone()
    }

    /// Frees the space of the reserves up to `max`.
    pub(super) async fn release(&self, max: Reserve) -> Result<(), Error> {
        self.0.reserves.release(max).await
    }

    /// Opens a snapshot so that it can be read now or later, even after newer ones have replaced it.
    pub(super) async fn open_snapshot(&self, snapshot: &SnapshotFile) -> Result<SnapshotFileHandle, Error> {
        let path = self.0.dir.join(&snapshot.name);
        let file = self.0.disk.open(&path).await?;
        Ok(SnapshotFileHandle { files: self.clone(), snapshot: snapshot.clone(), path, file })
    }

    /// Makes `path` the newest snapshot and removes outdated ones.
    async fn publish(&self, path: &Path) -> Result<SnapshotFile, Error> {
        let file = {
            let mut state = self.0.state.lock();
            state.next_number += 1;
            SnapshotFile::new(state.next_number - 1)
        };
        self.0.disk.rename(path, &self.0.dir.join(&file.name)).await?;
        self.0.disk.sync_dir(&self.0.dir).await?;
        let outdated = {
            let mut state = self.0.state.lock();
            state.files.push(file.clone());
            state.files.sort_by_key(|file| file.number);
            state.take_outdated()
        };
        for file in outdated {
            // A crash before this removal only wastes disk space until the next snapshot.
            if let Err(error) = self.0.disk.remove(&self.0.dir.join(&file.name)).await {
                tracing::warn!(snapshot = file.name, error = %chain(&error), "failed to remove an old snapshot");
            }
        }
        Ok(file)
    }
}

impl Directory {
    /// Removes all but the newest intact files from the list, and returns the removed ones.
    fn take_outdated(&mut self) -> Vec<SnapshotFile> {
        let intact = self.files.iter().rev().filter(|file| !self.corrupt.contains(&file.number));
        let kept: Vec<u64> = intact.take(KEPT_SNAPSHOTS).map(|file| file.number).collect();
        let (files, outdated) = self.files.drain(..).partition(|file| kept.contains(&file.number));
        self.files = files;
        outdated
    }
}

/// A snapshot that is being written.
pub(super) struct Writer {
    files: Files,
    file: Arc<dyn File>,
    path: PathBuf,
    /// The reserve that the file was made from.
    reserve: Option<TakenReserve>,
    offset: u64,
    buffers: Vec<Bytes>,
    buffered_bytes: usize,
    chunks: u64,
    chunk_bytes: u64,
    /// A checksum of all checksums so far, which ties the trailer to this file.
    checksum: u32,
}

impl Writer {
    /// Appends a chunk.
    pub(super) async fn push(&mut self, chunk: Bytes) -> Result<(), Error> {
        if chunk.len() > MAX_CHUNK_BYTES {
            return Err(Error::Rejected { reason: "a snapshot chunk exceeds the size limit" });
        }
        let checksum = chunk_checksum(self.chunks, &chunk);
        let mut header = BytesMut::with_capacity(CHUNK_HEADER_BYTES);
        header.put_u32_le(length(&chunk));
        header.put_u32_le(checksum);
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
        self.chunks += 1;
        self.chunk_bytes += u64::from(length(&chunk));
        self.push_buffer(header.freeze());
        self.push_buffer(chunk);
        if self.buffered_bytes >= WRITE_BUFFER_BYTES || self.buffers.len() >= MAX_WRITE_BUFFERS {
            self.write().await?;
        }
        Ok(())
    }

    /// Writes what is buffered and takes the space for the trailer, so that [`Self::finish`] needs no more.
    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        self.write().await?;
        self.file.write_at(self.offset, &[Bytes::from_static(&[0; TRAILER_BYTES])]).await?;
        self.file.sync_data().await
    }

    /// Completes the snapshot. It is durable when this returns.
    pub(super) async fn finish(mut self) -> Result<SnapshotFile, Error> {
        self.push_buffer(trailer(self.checksum, self.chunks, self.chunk_bytes));
        if let Err(error) = self.complete().await {
            self.abandon().await;
            return Err(error);
        }
        self.files.0.state.lock().newest_bytes = self.offset;
        self.files.publish(&self.path).await
    }

    async fn complete(&mut self) -> Result<(), Error> {
        self.write().await?;
        // Release the reserved space that the snapshot did not use.
        self.file.set_len(self.offset).await?;
        self.file.sync_data().await
    }

    /// Removes the unfinished snapshot, and keeps its space reserved if it was before.
    pub(super) async fn abandon(self) {
        if let Some(reserve) = self.reserve
            && matches!(self.files.0.reserves.put_back(reserve, &*self.file, &self.path).await, Ok(true))
        {
            return;
        }
        // If it cannot be removed now, the next open removes it.
        self.files.0.disk.remove(&self.path).await.ok();
    }

    fn push_buffer(&mut self, bytes: Bytes) {
        self.buffered_bytes += bytes.len();
        if !bytes.is_empty() {
            self.buffers.push(bytes);
        }
    }

    async fn write(&mut self) -> Result<(), Error> {
        self.file.write_at(self.offset, &self.buffers).await?;
        self.offset += u64::try_from(self.buffered_bytes).unwrap_or(u64::MAX);
        self.buffers.clear();
        self.buffered_bytes = 0;
        // Let other jobs on this thread run.
        yield_now().await;
        Ok(())
    }
}

/// A complete snapshot file that is open.
#[derive(Clone)]
pub(super) struct SnapshotFileHandle {
    files: Files,
    snapshot: SnapshotFile,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl SnapshotFileHandle {
    pub(super) fn snapshot(&self) -> &SnapshotFile {
        &self.snapshot
    }

    /// Starts reading chunk by chunk. The snapshot as a whole is verified only when the end is reached.
    pub(super) async fn reader(self) -> Result<Reader, Error> {
        Reader::open(self).await
    }
}

/// A snapshot that is being read.
pub(super) struct Reader {
    handle: SnapshotFileHandle,
    meta: Bytes,
    /// The file offset at which `buffer` starts.
    offset: u64,
    buffer: Bytes,
    chunks: u64,
    chunk_bytes: u64,
    /// The value of `chunk_bytes` after each chunk that has been read.
    chunk_ends: Vec<u64>,
    checksum: u32,
    ended: bool,
}

impl Reader {
    async fn open(handle: SnapshotFileHandle) -> Result<Self, Error> {
        let mut reader = Self {
            handle,
            meta: Bytes::new(),
            offset: 0,
            buffer: Bytes::new(),
            chunks: 0,
            chunk_bytes: 0,
            chunk_ends: Vec::new(),
            checksum: 0,
            ended: false,
        };
        let header = reader.read_exact(HEADER_BYTES, "the header is truncated").await?;
        if header[..8] != MAGIC {
            return Err(reader.corruption_error(0, "not a snapshot file"));
        }
        let mut fields = header.slice(8..);
        let version = fields.get_u32_le();
        if version != FORMAT_VERSION {
            return Err(Error::UnknownVersion { path: reader.handle.path, found: version, supported: FORMAT_VERSION });
        }
        let meta_length = fields.get_u32_le();
        let checksum = fields.get_u32_le();
        let meta_length = usize::try_from(meta_length).unwrap_or(usize::MAX);
        if meta_length > MAX_META_BYTES {
            return Err(reader.corruption_error(0, "the metadata length is invalid"));
        }
        reader.meta = reader.read_exact(meta_length, "the metadata is truncated").await?;
        reader.checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER_BYTES - 4]), &reader.meta);
        if reader.checksum != checksum {
            return Err(reader.corruption_error(0, "checksum mismatch in the header"));
        }
        Ok(reader)
    }

    /// Returns the metadata that the snapshot was written with.
    #[must_use]
    pub(super) const fn meta(&self) -> &Bytes {
        &self.meta
    }

    /// Returns the next chunk, or `None` once the end is reached and the whole snapshot is verified.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }
        let at = self.offset;
        let mut header = self.read_exact(CHUNK_HEADER_BYTES, "the file is truncated before a chunk").await?;
        let chunk_length = header.get_u32_le();
        let checksum = header.get_u32_le();
        if chunk_length == END_MARKER {
            return self.verify_trailer(at, checksum).await.map(|()| None);
        }
        let chunk_length = usize::try_from(chunk_length).unwrap_or(usize::MAX);
        if chunk_length > MAX_CHUNK_BYTES {
            return Err(self.corruption_error(at, "a chunk length is invalid"));
        }
        let chunk = self.read_exact(chunk_length, "the file is truncated inside a chunk").await?;
        if chunk_checksum(self.chunks, &chunk) != checksum {
            return Err(self.corruption_error(at, "checksum mismatch in a chunk"));
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
        self.chunks += 1;
        self.chunk_bytes += u64::from(length(&chunk));
        self.chunk_ends.push(self.chunk_bytes);
        Ok(Some(chunk))
    }

    /// Reads a part of the chunks that have been returned, without verifying it again.
    pub(super) async fn reread(&self, mut range: Range<u64>) -> Result<Bytes, Error> {
        if range.end > self.chunk_bytes {
            return Err(Error::Rejected { reason: "this part of the snapshot has not been read yet" });
        }

        let mut pieces = Vec::new();
        while !range.is_empty() {
            let chunk = self.chunk_ends.partition_point(|end| *end <= range.start);
            let end = range.end.min(self.chunk_ends[chunk]);
            let offset = range.start + (HEADER_BYTES + self.meta.len() + (chunk + 1) * CHUNK_HEADER_BYTES) as u64;
            let wanted = usize::try_from(end - range.start).unwrap_or(usize::MAX);

            let piece = self.handle.file.read_at(offset, wanted).await?;
            if piece.len() < wanted {
                return Err(self.corruption_error(offset, "the file is truncated inside a chunk"));
            }
            pieces.push(piece);
            range.start = end;
        }
        Ok(pieces.concat().into())
    }

    async fn verify_trailer(&mut self, at: u64, checksum: u32) -> Result<(), Error> {
        let rest = self.read_exact(TRAILER_BYTES - CHUNK_HEADER_BYTES, "the trailer is truncated").await?;
        let expected = trailer(self.checksum, self.chunks, self.chunk_bytes);
        if expected[4..8] != checksum.to_le_bytes() || expected[8..] != rest {
            return Err(self.corruption_error(at, "the trailer does not match the file's content"));
        }
        if self.offset != self.handle.file.len().await? {
            return Err(self.corruption_error(self.offset, "unexpected bytes after the trailer"));
        }
        self.ended = true;
        Ok(())
    }

    /// Returns the next `wanted` bytes.
    async fn read_exact(&mut self, wanted: usize, truncated_reason: &'static str) -> Result<Bytes, Error> {
        if self.buffer.len() < wanted {
            let buffered = std::mem::take(&mut self.buffer);
            let read_offset = self.offset + u64::try_from(buffered.len()).unwrap_or(u64::MAX);
            let more = self.handle.file.read_at(read_offset, (wanted - buffered.len()).max(READ_BYTES)).await?;
            yield_now().await;
            self.buffer = if buffered.is_empty() { more } else { Bytes::from([buffered, more].concat()) };
        }
        if self.buffer.len() < wanted {
            return Err(self.corruption_error(self.offset, truncated_reason));
        }
        self.offset += u64::try_from(wanted).unwrap_or(u64::MAX);
        Ok(self.buffer.split_to(wanted))
    }

    /// Marks the file as corrupt, so that it does not displace an intact one, and returns the error.
    fn corruption_error(&self, offset: u64, reason: &str) -> Error {
        let SnapshotFileHandle { files, snapshot, path, .. } = &self.handle;
        files.0.state.lock().corrupt.insert(snapshot.number);
        Error::Corrupt { path: path.clone(), offset, reason: reason.to_owned() }
    }
}

/// Lets other futures on the same thread run.
async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn chunk_checksum(number: u64, chunk: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), chunk)
}

fn trailer(checksum: u32, chunks: u64, chunk_bytes: u64) -> Bytes {
    let mut counts = [0; 16];
    counts[..8].copy_from_slice(&chunks.to_le_bytes());
    counts[8..].copy_from_slice(&chunk_bytes.to_le_bytes());
    let mut trailer = BytesMut::with_capacity(TRAILER_BYTES);
    trailer.put_u32_le(END_MARKER);
    trailer.put_u32_le(crc32c::crc32c_append(checksum, &counts));
    trailer.put_slice(&counts);
    trailer.freeze()
}

fn length(bytes: &Bytes) -> u32 {
    // Callers have already checked the length against much lower limits.
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
