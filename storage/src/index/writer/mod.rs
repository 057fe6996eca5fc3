//! The thread that owns the index. It writes sealed blocks and serves reads.
//!
//! The code that seals a block must never wait for the disk, so a put only pushes into a bounded queue. If the queue is
//! full, the block is rejected and stays in memory. A read keeps a consumer waiting, so reads have priority over queued
//! requests, and a read that misses is retried after them. If the index fails at run time, it is cleared once and this
//! is reported through [`IndexWriter::state`], so that its owner stores every block again.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use kubemq_runtime::sync::{mpsc, oneshot, watch};
use kubemq_runtime::{OnFailure, Runtime};

use super::{BlockKey, Index, IndexError, KeySpace, OpenOutcome};

/// Max requests queued for the index thread.
pub const MAX_QUEUED_REQUESTS: usize = 4096;
/// Max reads queued for the index thread. The same number may be deferred until earlier requests have been served.
const MAX_QUEUED_READS: usize = 64;
/// Max bytes of blocks queued for the index thread.
pub const MAX_QUEUED_BYTES: usize = 16 * 1024 * 1024;
/// Disk usage is refreshed once per this many requests, because it costs system calls and is only informational.
const REQUESTS_PER_DISK_USAGE_REFRESH: u64 = 1024;

/// The index's queue is full. The block stays in memory and may be submitted again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the index's write queue is full")]
pub struct IndexQueueFull;

/// The state of the index, as far as the owner of the blocks needs to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexState {
    /// The index is being opened and verified.
    Opening,
    /// The index is in use. If the generation has increased and the index started empty, every block must be stored
    /// again.
    Open {
        /// How many times this process has opened or cleared the index.
        generation: u64,
        /// The result of the last open or clear.
        outcome: OpenOutcome,
    },
    /// The index is disabled until the next start. Blocks stay in memory.
    Failed(IndexError),
    /// Closed by its owner.
    Closed,
}

/// Index statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexStats {
    /// Blocks in the index.
    pub blocks: u64,
    /// Disk usage in bytes.
    pub disk_bytes: u64,
    /// Blocks written since startup.
    pub written: u64,
    /// Requests rejected because the queue was full.
    pub rejected: u64,
}

#[derive(Default)]
struct WriterCounters {
    blocks: AtomicU64,
    disk_bytes: AtomicU64,
    written: AtomicU64,
    rejected: AtomicU64,
    queued_bytes: AtomicUsize,
}

enum Request {
    Put(BlockKey, Bytes),
    Remove(KeySpace, u64, RangeInclusive<u64>),
    Missing(Vec<BlockKey>, oneshot::Sender<Result<Vec<BlockKey>, IndexError>>),
    Shrink,
    Close(oneshot::Sender<()>),
}

/// A pending read of a block.
struct Read {
    key: BlockKey,
    responder: oneshot::Sender<Result<Option<Bytes>, IndexError>>,
}

/// A handle to the index thread. Cheap to clone.
#[derive(Clone)]
pub struct IndexWriter {
    inbox: mpsc::Sender<Request>,
    reads: mpsc::Sender<Read>,
    state: watch::Receiver<IndexState>,
    counters: Arc<WriterCounters>,
}

impl std::fmt::Debug for IndexWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IndexWriter").field("state", &self.state).finish_non_exhaustive()
    }
}

impl IndexWriter {
    /// Starts the thread, which first opens the index by calling `open`.
    pub fn start<I, F>(open: F, runtime: &Runtime) -> Self
    where
        I: Index,
        F: FnOnce() -> Result<(I, OpenOutcome), IndexError> + Send + 'static,
    {
        let (inbox, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (reads, read) = mpsc::channel(MAX_QUEUED_READS);
        let (state, receiver) = watch::channel(IndexState::Opening);
        let counters = Arc::new(WriterCounters::default());
        let worker = Worker {
            state,
            counters: Arc::clone(&counters),
            generation: 0,
            served: 0,
            deferred_reads: VecDeque::new(),
        };
        // The index is not essential, so a failure of its thread is only logged. Its owner sees a closed queue.
        drop(runtime.tasks.spawn_thread("index", OnFailure::Log, worker.run(open, read, requests)));
        Self { inbox, reads, state: receiver, counters }
    }

    /// Queues a sealed block for writing. Never blocks.
    ///
    /// # Errors
    ///
    /// Returns [`IndexQueueFull`] if the queue is full. The block must then stay in memory.
    pub fn put(&self, key: BlockKey, block: Bytes) -> Result<(), IndexQueueFull> {
        let bytes = block.len();
        let queued = self.counters.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if queued <= MAX_QUEUED_BYTES && self.push(Request::Put(key, block)).is_ok() {
            return Ok(());
        }
        self.counters.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.counters.rejected.fetch_add(1, Ordering::Relaxed);
        Err(IndexQueueFull)
    }

    /// Queues the removal of the blocks of `owner` whose position is in `range`. Never blocks.
    ///
    /// # Errors
    ///
    /// Returns [`IndexQueueFull`] if the queue is full. Retry later, or the blocks keep using disk space.
    pub fn remove(&self, space: KeySpace, owner: u64, range: RangeInclusive<u64>) -> Result<(), IndexQueueFull> {
        self.push(Request::Remove(space, owner, range)).inspect_err(|_| {
            self.counters.rejected.fetch_add(1, Ordering::Relaxed);
        })
    }

    /// Requests compaction if the files are mostly garbage. Call this periodically; it is skipped if the queue is full.
    pub fn shrink(&self) {
        // The caller repeats this request periodically, so dropping one does no harm.
        self.push(Request::Shrink).ok();
    }

    /// Returns a block, or `None` if it is missing or corrupt.
    ///
    /// # Errors
    ///
    /// On any error, the caller must get the block from another source.
    pub async fn get(&self, key: BlockKey) -> Result<Option<Bytes>, IndexError> {
        let (responder, result) = oneshot::channel();
        self.reads.send(Read { key, responder }).await.map_err(|_| IndexError::Closed)?;
        result.await.map_err(|_| IndexError::Closed)?
    }

    /// Returns the `keys` whose blocks are missing or corrupt.
    ///
    /// # Errors
    ///
    /// On any error, treat all of them as missing.
    pub async fn missing(&self, keys: Vec<BlockKey>) -> Result<Vec<BlockKey>, IndexError> {
        self.call(|responder| Request::Missing(keys, responder)).await?
    }

    /// Returns a watch on the state of the index.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<IndexState> {
        self.state.clone()
    }

    /// Returns index statistics.
    #[must_use]
    pub fn stats(&self) -> IndexStats {
        IndexStats {
            blocks: self.counters.blocks.load(Ordering::Relaxed),
            disk_bytes: self.counters.disk_bytes.load(Ordering::Relaxed),
            written: self.counters.written.load(Ordering::Relaxed),
            rejected: self.counters.rejected.load(Ordering::Relaxed),
        }
    }

    /// Writes the queued blocks and stops the thread.
    pub async fn close(&self) {
        // An error means that the thread has already exited.
        self.call(Request::Close).await.ok();
    }

    fn push(&self, request: Request) -> Result<(), IndexQueueFull> {
        self.inbox.try_send(request).map_err(|_| IndexQueueFull)
    }

    async fn call<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, IndexError> {
        let (responder, result) = oneshot::channel();
        self.inbox.send(request(responder)).await.map_err(|_| IndexError::Closed)?;
        result.await.map_err(|_| IndexError::Closed)
    }
}

enum Next {
    Read(Read),
    Request(Request),
}

struct Worker {
    state: watch::Sender<IndexState>,
    counters: Arc<WriterCounters>,
    generation: u64,
    /// The number of requests served.
    served: u64,
    /// Reads that missed, each with the request count after which it is retried.
    deferred_reads: VecDeque<(u64, Read)>,
}

impl Worker {
    async fn run<I: Index>(
        mut self,
        open: impl FnOnce() -> Result<(I, OpenOutcome), IndexError> + Send,
        // Dropped last, so that a caller who sees reads fail also sees all other requests fail.
        mut reads: mpsc::Receiver<Read>,
        mut requests: mpsc::Receiver<Request>,
    ) {
        let mut index = match open() {
            Ok((index, outcome)) => {
                self.update_stats(&index);
                self.opened(outcome);
                index
            }
            Err(error) => return self.state.send(IndexState::Failed(error)),
        };
        loop {
            let next = tokio::select! {
                biased;
                Some(read) = reads.recv() => Next::Read(read),
                Some(request) = requests.recv() => Next::Request(request),
                else => return,
            };
            if let Next::Request(Request::Close(responder)) = next {
                index.flush().ok();
                drop(index);
                self.state.send(IndexState::Closed);
                responder.send(()).ok();
                return;
            }
            let served = match next {
                Next::Read(read) => self.read(&mut index, read, requests.len() as u64),
                Next::Request(request) => self.serve_and_retry_reads(&mut index, request),
            };
            if let Err(error) = served
                && let Err(error) = self.reset(&mut index, &error)
            {
                return self.state.send(IndexState::Failed(error));
            }
            self.counters.blocks.store(index.len(), Ordering::Relaxed);
            if self.served.is_multiple_of(REQUESTS_PER_DISK_USAGE_REFRESH) {
                self.update_stats(&index);
            }
        }
    }

    /// Serves a read. On a miss, defers it until the `queued` requests ahead of it have been served, because they may
    /// store the block.
    fn read(&mut self, index: &mut impl Index, read: Read, queued: u64) -> Result<(), IndexError> {
        let block = index.get(read.key);
        if block == Ok(None) && queued > 0 && self.deferred_reads.len() < MAX_QUEUED_READS {
            self.deferred_reads.push_back((self.served + queued, read));
            return Ok(());
        }
        reply(read.responder, block)
    }

    fn serve_and_retry_reads(&mut self, index: &mut impl Index, request: Request) -> Result<(), IndexError> {
        let mut result = self.serve(index, request);
        self.served += 1;
        while let Some((_, read)) = self.deferred_reads.pop_front_if(|(retry_after, _)| *retry_after <= self.served) {
            result = result.and(self.read(index, read, 0));
        }
        result
    }

    fn serve(&self, index: &mut impl Index, request: Request) -> Result<(), IndexError> {
        match request {
            Request::Put(key, block) => {
                self.counters.queued_bytes.fetch_sub(block.len(), Ordering::Relaxed);
                match index.put(key, &block) {
                    Err(error @ IndexError::TooLarge { .. }) => {
                        tracing::error!(%error, "a block is too large and was not indexed")
                    }
                    result => {
                        result?;
                        self.counters.written.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
            Request::Remove(space, owner, range) => {
                index.remove_range(space, owner, range)?;
            }
            Request::Shrink => {
                index.shrink()?;
                self.update_stats(index);
            }
            Request::Missing(keys, responder) => {
                let missing = keys.into_iter().map(|key| Ok((key, index.contains(key)?)));
                let missing = missing.filter(|found| !matches!(found, Ok((_, true))));
                return reply(responder, missing.map(|found| found.map(|(key, _)| key)).collect());
            }
            Request::Close(responder) => drop(responder),
        }
        Ok(())
    }

    /// Clears an index that has failed. Its owner sees a new generation and stores every block again.
    fn reset(&mut self, index: &mut impl Index, error: &IndexError) -> Result<(), IndexError> {
        index.clear()?;
        self.update_stats(index);
        self.opened(OpenOutcome::Replaced { reason: error.to_string() });
        Ok(())
    }

    fn opened(&mut self, outcome: OpenOutcome) {
        self.generation += 1;
        self.state.send(IndexState::Open { generation: self.generation, outcome });
    }

    fn update_stats(&self, index: &impl Index) {
        self.counters.blocks.store(index.len(), Ordering::Relaxed);
        self.counters.disk_bytes.store(index.disk_bytes(), Ordering::Relaxed);
    }
}

/// Responds with `result`, and also returns any error to the thread's main loop.
fn reply<T>(
    responder: oneshot::Sender<Result<T, IndexError>>,
    result: Result<T, IndexError>,
) -> Result<(), IndexError> {
    let error = result.as_ref().err().cloned();
    // The requester may have stopped waiting.
    responder.send(result).ok();
    error.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
