//! Implements openraft's log storage on top of our log.
//!
//! An append returns as soon as its entries are readable. Its callback fires, in order, after the group commit's fsync.
//! Votes, appends, truncations and purges all go through the log's single write queue, so they are never reordered.
//! Errors are returned to openraft, which stops; the log also rejects further writes by itself.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, OnceLock};

use futures_util::Stream;
use futures_util::stream;
use kubemq_storage as storage;
use kubemq_storage::log::Log;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{AsyncRuntime, LogState, OptionalSend, RaftLogReader};

use crate::backlog::Backlog;
use crate::elections::election_state::ElectionState;
use crate::entry_format;
use crate::time::ClusterTime;
use crate::types::{self, Entry, LogId, Types, Vote};

/// Max bytes per read when entries are applied.
const MAX_APPLY_READ_BYTES: u64 = 4 << 20;
/// The memory that an unwritten entry takes in addition to its parts.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// openraft's log storage.
pub(crate) struct LogStore<R> {
    log: Log,
    time: ClusterTime,
    elections: ElectionState,
    append_bytes: u64,
    backlog: Backlog,
    /// The index after the last entry that this clone has read for replication.
    next_to_send: Option<u64>,
    corruption: Arc<OnceLock<storage::Error>>,
    runtime: PhantomData<fn() -> R>,
}

impl<R> LogStore<R> {
    pub(crate) fn new(log: Log, time: ClusterTime, elections: ElectionState, append_bytes: u64) -> Self {
        Self {
            log,
            time,
            elections,
            append_bytes,
            next_to_send: None,
            backlog: Backlog::default(),
            corruption: Arc::default(),
            runtime: PhantomData,
        }
    }

    /// Returns the count of the appended bytes that are not on disk yet.
    pub(crate) fn backlog(&self) -> Backlog {
        self.backlog.clone()
    }

    /// Returns the cell that receives the first corruption error that a read by openraft runs into.
    pub(crate) fn corruption(&self) -> Arc<OnceLock<storage::Error>> {
        Arc::clone(&self.corruption)
    }

    async fn entries(&self, from: u64, to: u64, bytes: u64) -> Result<Vec<Entry>, io::Error> {
        if from >= to {
            return Ok(Vec::new());
        }
        let entries = self.log.entries(from, to, bytes).await.map_err(|error| {
            if error.is_corruption() {
                self.corruption.get_or_init(|| error.clone());
            }
            io::Error::other(error)
        })?;
        entries.into_iter().map(|entry| entry_format::raft_entry(entry).map_err(io::Error::other)).collect()
    }

    /// Returns the index of the first entry, or the index that it would have.
    fn first_index(&self) -> u64 {
        match self.log.state().purged {
            Some(purged) => purged.index + 1,
            None => self.log.segments().iter().filter_map(|segment| segment.first).min().unwrap_or(0),
        }
    }

    /// Returns whether the entry at `index` is neither purged nor truncated.
    fn contains(&self, index: u64) -> bool {
        self.first_index() <= index && self.log.state().last.is_some_and(|last| index <= last.index)
    }

    /// Returns the bounds of `range`, clamped to the end of the log.
    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = self.log.state().last.map_or(0, |last| last.index + 1);
        let to = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(to) => *to,
            Bound::Unbounded => end,
        };
        (from, to.min(end))
    }
}

/// Returns the underlying storage error, if any.
fn storage_error(error: &io::Error) -> Option<&storage::Error> {
    error.get_ref()?.downcast_ref()
}

impl<R> Clone for LogStore<R> {
    fn clone(&self) -> Self {
        let corruption = Arc::clone(&self.corruption);
        Self {
            corruption,
            backlog: self.backlog(),
            ..Self::new(self.log.clone(), self.time.clone(), self.elections.clone(), self.append_bytes)
        }
    }
}

impl<R: AsyncRuntime> RaftLogReader<Types<R>> for LogStore<R> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        loop {
            let (from, to) = self.bounds(&range);
            // Skip missing entries, including those that are removed during the read.
            let from = from.max(self.first_index());
            let entries = self.entries(from, to, u64::MAX).await;
            if entries.is_ok() || self.contains(from) {
                return entries;
            }
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        // A read that does not continue the previous one is usually a probe, whose entries are not sent.
        let bytes = if self.next_to_send == Some(start) { self.append_bytes } else { 0 };
        let read = self.entries(start, end, bytes).await;
        self.next_to_send = read.as_ref().ok().and_then(|entries| entries.last()).map(|last| last.log_id.index + 1);
        match read {
            // Corruption is not fatal here: the node transfers leadership and repairs its files from its peers.
            // openraft retries the read.
            Err(error) if storage_error(&error).is_some_and(storage::Error::is_corruption) => Ok(Vec::new()),
            // Missing entries are not fatal either: this node lost leadership, and the new leader truncated them or
            // replaced them with a snapshot.
            Err(_) if !self.contains(start) => Ok(Vec::new()),
            entries => entries,
        }
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.bounds(&range);
        let state = (self.clone(), from, to, Vec::new().into_iter());
        Box::pin(stream::try_unfold(state, |(store, mut from, to, mut read)| async move {
            loop {
                if let Some(entry) = read.next() {
                    return Ok(Some((entry, (store, from, to, read))));
                }
                if from >= to {
                    return Ok(None);
                }
                let entries = store.entries(from, to, MAX_APPLY_READ_BYTES).await?;
                let Some(last) = entries.last() else { return Ok(None) };
                from = last.log_id.index + 1;
                read = entries.into_iter();
            }
        }))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state().vote;
        Ok((vote != storage::Vote::default()).then(|| types::raft_vote(vote)))
    }
}

impl<R: AsyncRuntime> RaftLogStorage<Types<R>> for LogStore<R> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<R>>, io::Error> {
        let state = self.log.state();
        let purged = state.purged.map(types::raft_id);
        Ok(LogState { last_purged_log_id: purged, last_log_id: state.last.map(types::raft_id).or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let _saving = self.elections.begin_save(*vote);
        self.log.save_vote(types::stored_vote(vote)).await.map_err(io::Error::other)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.save_committed(types::stored_id(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log.state().committed.map(types::raft_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<R>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(entry_format::stored_entry).collect();
        let stamp = entry_format::last_stamp(&entries);
        let bytes: usize = entries.iter().map(|entry| entry.parts.as_bytes().len() + ENTRY_OVERHEAD_BYTES).sum();
        let backlog = self.backlog();
        backlog.add(bytes);
        let on_written = move |result: Result<(), storage::Error>| {
            backlog.remove(bytes);
            callback.io_completed(result.map_err(io::Error::other));
        };
        self.log.append(entries, Box::new(on_written));
        // The order matters: an older snapshot that arrives between these two steps sees the entries and leaves cluster
        // time unchanged.
        if let Some(stamp) = stamp {
            self.time.observe_entry(stamp);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(types::stored_id);
        self.log.truncate_after(last).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let upto = types::stored_id(&upto);
        if self.log.state().last.is_none_or(|last| last.index < upto.index) {
            // This completes the installation of a snapshot, which replaces the whole log.
            return self.log.purge(upto).await.map_err(io::Error::other);
        }
        // openraft does nothing else until this returns, so a leader whose disk stalls could not commit with its
        // followers. A purge that a crash undoes only leaves entries that a snapshot already covers.
        self.log.start_purge(upto);
        Ok(())
    }
}
