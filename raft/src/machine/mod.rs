//! Adapts our state machine to openraft's.
//!
//! The adapter collects the committed entries that are ready into one call of [`StateMachine::apply`], tracks what
//! openraft needs (the last applied entry and the membership), and then responds to the proposers. Snapshots are
//! written outside openraft (see `maintenance`), which is told about them only once they exist.

pub(crate) mod meta;
pub(crate) mod reclaim;
pub(crate) mod snapshot;
pub(crate) mod snapshot_file;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use kubemq_runtime::{Instant, OnFailure, Runtime, chain, sync};
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::{OpenSnapshot, Snapshots};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{AsyncRuntime, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;

pub(crate) use self::meta::Meta;
use self::snapshot::{Incoming, Outgoing};
use crate::entry_format;
use crate::error::Error;
use crate::leader_check::LeaderCheck;
use crate::options::Options;
use crate::resync::Resyncs;
use crate::state_machine::{CommittedEntry, PartRange, RestoreError, SnapshotSource, StateMachine};
use crate::time::Stamp;
use crate::types::{self, Entry, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Types};
use crate::walk::{BackgroundWalk, Walk};

/// Max entries applied per lock acquisition.
const MAX_CHUNK_ENTRIES: usize = 1024;
/// Max bytes applied per lock acquisition, unless a single entry is larger.
const MAX_CHUNK_BYTES: usize = 16 << 20;

/// The writes since the last snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WritesSinceSnapshot {
    /// The total size of the entries.
    pub(crate) bytes: u64,
    /// Whether any entry carried operations, as opposed to only a timestamp.
    pub(crate) has_operations: bool,
    /// When the last operation was applied.
    pub(crate) last: Instant,
}

/// The parts of the adapter that do not depend on the runtime's type.
pub(crate) struct Shared {
    pub(crate) log: Log,
    pub(crate) snapshots: Snapshots,
    pub(crate) runtime: Runtime,
    /// See [`Options`].
    pub(crate) max_compaction_ranges: usize,
    pub(crate) tracker: Mutex<SnapshotTracker>,
    /// Held while a snapshot is written or installed, so that the snapshot pointer never moves backward.
    pub(crate) writing: sync::Mutex<()>,
    pub(crate) leaders: LeaderCheck,
    pub(crate) resyncs: Resyncs,
    /// Whether the last attempt to store entries or a snapshot failed for lack of space.
    lacks_space: AtomicBool,
}

#[derive(Default)]
pub(crate) struct SnapshotTracker {
    /// Startup is over, and openraft now applies the entries.
    pub(crate) running: bool,
    pub(crate) written: WritesSinceSnapshot,
    /// The newest durable snapshot. It holds the data that the state machine has evicted from memory, so it changes
    /// only while the state is locked.
    pub(crate) durable: Option<DurableSnapshot>,
    /// A snapshot that has been written but not yet reported to openraft.
    pub(crate) prepared: Option<Meta>,
    /// What each snapshot transfer and backup in progress still needs.
    pub(crate) leases: BTreeMap<u64, Retained>,
    /// Those leases retain segments that could otherwise be reclaimed.
    pub(crate) is_reclaim_delayed: bool,
    pub(crate) next_lease: u64,
    /// The number of parts that the last snapshot references but no local file contains.
    pub(crate) missing_parts: u64,
    /// The sparse segments that the last plan could not compact completely.
    pub(crate) unfinished_segments: BTreeSet<u64>,
    /// A snapshot was installed over older files, which the last plan knows nothing about.
    pub(crate) is_plan_outdated: bool,
    /// How long it took to write the last local snapshot.
    pub(crate) last_duration: Duration,
    /// The number of failed snapshot writes.
    pub(crate) failures: u64,
}

/// What a lease keeps on the disk.
#[derive(Clone, Copy)]
pub(crate) struct Retained {
    /// The entries after this index are not purged.
    pub(crate) entries_after: u64,
    /// The bodies from this entry on are not reclaimed.
    bodies_from: u64,
}

impl SnapshotTracker {
    /// Returns the first entry whose bodies a lease retains, or `u64::MAX`.
    pub(crate) fn first_leased_entry(&self) -> u64 {
        self.leases.values().map(|lease| lease.bodies_from).min().unwrap_or(u64::MAX)
    }

    fn lease(&mut self, index: u64) -> u64 {
        let number = self.next_lease;
        self.next_lease += 1;
        debug_assert!(!self.leases.contains_key(&number), "two transfers would share a lease");
        self.leases.insert(number, Retained { entries_after: index, bodies_from: 0 });
        number
    }
}

/// A snapshot that this node can restart from.
#[derive(Clone, Debug)]
pub(crate) struct DurableSnapshot {
    pub(crate) meta: Meta,
    /// The total size of its chunks.
    pub(crate) bytes: u64,
    /// Its file.
    pub(crate) handle: OpenSnapshot,
}

impl DurableSnapshot {
    pub(crate) fn index(&self) -> u64 {
        self.meta.index()
    }
}

/// The state machine and its progress. Lock it before [`SnapshotTracker`].
pub(crate) struct State {
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) meta: Meta,
}

/// Presents the application's state machine to openraft.
pub(crate) struct MachineAdapter<R> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: Arc<Mutex<State>>,
    runtime: PhantomData<fn() -> R>,
}

impl<R> Clone for MachineAdapter<R> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), state: Arc::clone(&self.state), runtime: PhantomData }
    }
}

/// openraft's snapshot data type. It refers to the data and never contains it.
pub(crate) enum SnapshotHandle {
    /// Only the metadata is needed.
    MetadataOnly,
    /// A snapshot to send.
    Outgoing(Box<Outgoing>),
    /// A received snapshot to install.
    Incoming(Box<Incoming>),
}

/// A point-in-time view of the state.
pub(crate) struct StateView {
    pub(crate) meta: Meta,
    pub(crate) source: Box<dyn SnapshotSource>,
    /// The newest durable snapshot when the view was taken. It holds the part of the state that was not in memory.
    previous: Option<OpenSnapshot>,
}

/// The state as of one entry, for a backup. The bodies that it references stay on disk until they are released, or it
/// is dropped.
pub struct Export {
    /// The metadata that a snapshot file of this state needs.
    pub meta: Bytes,
    /// The index of the last entry that it includes.
    pub entry: u64,
    /// The state machine's digest.
    pub digest: u64,
    /// The encoded state.
    pub chunks: BackgroundWalk<Bytes>,
    /// The log parts that the state references, in log order.
    pub referenced: BackgroundWalk<Vec<PartRange>>,
    /// About how many parts those are.
    pub estimated_parts: u64,
    lease: RetentionLease,
}

impl Export {
    /// Lets the node reclaim the bodies before this entry, which the caller has finished reading.
    pub fn release_before(&mut self, entry: u64) {
        let retained = Retained { entries_after: entry.saturating_sub(1), bodies_from: entry };
        self.lease.shared.tracker.lock().leases.insert(self.lease.number, retained);
    }
}

impl StateView {
    /// Returns a walk over the encoded state.
    pub(crate) fn chunks(&self) -> Walk<Bytes> {
        Walk::new(self.source.chunks(), self.previous.clone())
    }

    /// Returns a walk over the log parts that the state references.
    pub(crate) fn referenced_parts(&self) -> Walk<Vec<PartRange>> {
        Walk::new(self.source.referenced_parts(), self.previous.clone())
    }
}

impl<R: AsyncRuntime> MachineAdapter<R> {
    pub(crate) fn new(
        machine: Box<dyn StateMachine>,
        log: Log,
        snapshots: Snapshots,
        runtime: Runtime,
        options: &Options,
    ) -> Self {
        let state = State { machine, meta: Meta::default() };
        Self {
            shared: Arc::new(Shared {
                log,
                snapshots,
                runtime,
                max_compaction_ranges: options.max_compaction_ranges,
                tracker: Mutex::default(),
                writing: sync::Mutex::new(()),
                leaders: LeaderCheck::default(),
                resyncs: Resyncs::default(),
                lacks_space: AtomicBool::new(false),
            }),
            state: Arc::new(Mutex::new(state)),
            runtime: PhantomData,
        }
    }

    /// Returns a view of the current state, to be written or sent.
    pub(crate) fn state_view(&self) -> StateView {
        self.view_of(&mut self.state.lock())
    }

    /// Returns the current state for a backup.
    pub(crate) fn export(&self) -> Export {
        let lease = self.shared.lease(0);
        let (view, digest) = {
            let mut state = self.state.lock();
            (self.view_of(&mut state), state.machine.digest())
        };
        let tasks = &self.shared.runtime.tasks;
        Export {
            meta: view.meta.encode(),
            entry: view.meta.index(),
            digest,
            chunks: view.chunks().in_background(tasks, "export-state"),
            referenced: view.referenced_parts().in_background(tasks, "export-parts"),
            estimated_parts: view.source.estimated_parts(),
            lease,
        }
    }

    fn view_of(&self, state: &mut State) -> StateView {
        // Take both under the same lock: data that is evicted from memory later may exist only in a later snapshot.
        let previous = self.shared.tracker.lock().durable.as_ref().map(|durable| durable.handle.clone());
        StateView { source: state.machine.snapshot(), previous, meta: state.meta.clone() }
    }

    /// Records the newest durable snapshot and lets the state machine evict the data that it holds.
    pub(crate) fn set_durable_snapshot(&self, durable: DurableSnapshot) {
        let index = durable.index();
        let mut state = self.state.lock();
        let before = self.shared.tracker.lock().durable.replace(durable);
        state.machine.on_snapshot_durable(index);
        drop(state);
        // Drop this outside the lock: it may be the last handle to a file that is due for removal.
        drop(before);
    }

    /// Reads a whole snapshot and then replaces the state with it. The state is unchanged until then.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or corruption, and with [`RestoreError`] if the content cannot be decoded.
    pub(crate) async fn restore(&self, meta: Meta, handle: OpenSnapshot) -> Result<(), Error> {
        let machine = self.clone();
        let read = async move { machine.read(meta, handle).await };
        let read = self.shared.runtime.tasks.spawn_thread("snapshot-restore", OnFailure::Log, read);
        read.await.map_err(|_| RestoreError("the restore task panicked".to_owned()))?
    }

    async fn read(self, meta: Meta, handle: OpenSnapshot) -> Result<(), Error> {
        let mut reader = handle.reader().await?;
        let mut restoring = self.state.lock().machine.begin_restore();
        let mut bytes = 0;
        while let Some(chunk) = reader.next_chunk().await? {
            bytes += chunk.len() as u64;
            restoring.push(chunk)?;
        }
        let mut state = self.state.lock();
        state.machine.restore(restoring)?;
        state.meta = meta.clone();
        self.shared.leaders.set_history(meta.history.clone());
        // The data that the new state keeps out of memory exists only in this file.
        let before = self.shared.tracker.lock().durable.replace(DurableSnapshot { meta, bytes, handle });
        drop(state);
        drop(before);
        Ok(())
    }

    fn apply_chunk(&self, chunk: &mut Chunk<R>) -> Result<(), io::Error> {
        debug_assert!(
            chunk.leader_changes.last().map(|id| id.leader_id) == chunk.last.map(|id| id.leader_id),
            "the history needs the first entry of each leader"
        );
        let committed = std::mem::take(&mut chunk.committed);
        let written = WritesSinceSnapshot {
            bytes: chunk.bytes as u64,
            has_operations: chunk.has_operations,
            last: Instant::default(),
        };
        {
            let mut state = self.state.lock();
            let state = &mut *state;
            if let Err(error) = state.machine.check(&committed) {
                tracing::error!(%error, "stopping, because skipping the entry would make this node diverge");
                self.shared.runtime.tasks.fail("apply");
                return Err(io::Error::other(error));
            }
            if !committed.is_empty() {
                let last =
                    committed.last().map(|last| Stamp { time: last.time, offset: entry_format::offset(&last.parts) });
                // A panic leaves the state machine in an unknown state, so nothing may be applied after it.
                let applied = std::panic::catch_unwind(AssertUnwindSafe(|| state.machine.apply(committed)));
                if applied.is_err() {
                    self.shared.runtime.tasks.fail("apply");
                    return Err(io::Error::other("the state machine panicked"));
                }
                state.meta.last = last.unwrap_or(state.meta.last);
            }
            if let Some(membership) = chunk.membership.take() {
                state.meta.raft.last_membership = membership;
            }
            state.meta.raft.last_log_id = chunk.last.or(state.meta.raft.last_log_id);
            for id in chunk.leader_changes.iter().chain(&chunk.last) {
                state.meta.history.record(types::stored_id(id));
            }
            self.shared.leaders.set_history(state.meta.history.clone());
        }
        if let Some(last) = chunk.last.take() {
            self.shared.log.applied(last.index);
        }
        self.shared.record_writes(written);
        for responder in chunk.responders.drain(..) {
            responder.send(());
        }
        chunk.bytes = 0;
        chunk.has_operations = false;
        Ok(())
    }
}

impl Shared {
    /// Returns whether this node stores no entries, because its disk has no space for them.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed) || self.log.is_waiting_for_space()
    }

    pub(crate) fn set_disk_full(&self, is_full: bool) {
        match (self.lacks_space.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => {
                tracing::error!("the disk is full; this node stores nothing until space is reclaimed or freed")
            }
            (true, false) => tracing::info!("this node stores entries again"),
            _ => {}
        }
    }

    fn record_writes(&self, written: WritesSinceSnapshot) {
        let mut tracker = self.tracker.lock();
        tracker.written.bytes += written.bytes;
        if written.has_operations {
            tracker.written.has_operations = true;
            tracker.written.last = self.runtime.clock.now();
        }
    }

    /// Retains all entries after `index`, and all bodies, until the lease is dropped.
    pub(crate) fn lease(self: &Arc<Self>, index: u64) -> RetentionLease {
        let number = self.tracker.lock().lease(index);
        RetentionLease { shared: Arc::clone(self), number }
    }

    /// Retains everything referenced by a view that was taken after the durable snapshot of entry `durable`. Returns
    /// `None` if there is a newer snapshot, because parts that became unreferenced since the view may already be
    /// removed.
    pub(crate) fn lease_since(self: &Arc<Self>, durable: u64) -> Option<RetentionLease> {
        let mut tracker = self.tracker.lock();
        let newest = tracker.durable.as_ref().is_some_and(|newest| newest.index() == durable);
        let number = newest.then(|| tracker.lease(durable))?;
        Some(RetentionLease { shared: Arc::clone(self), number })
    }
}

/// Retains the bodies of a snapshot during its transfer.
pub(crate) struct RetentionLease {
    shared: Arc<Shared>,
    number: u64,
}

impl Drop for RetentionLease {
    fn drop(&mut self) {
        let retained = self.shared.tracker.lock().leases.remove(&self.number);
        debug_assert!(retained.is_some(), "a lease must retain its bodies until it is dropped");
    }
}

/// Entries that are applied together.
struct Chunk<R: AsyncRuntime> {
    committed: Vec<CommittedEntry>,
    responders: Vec<ApplyResponder<Types<R>>>,
    membership: Option<StoredMembership>,
    last: Option<LogId>,
    /// The entries whose leader is not that of the entry before them in this chunk, and the first entry.
    leader_changes: Vec<LogId>,
    entries: usize,
    bytes: usize,
    has_operations: bool,
}

impl<R: AsyncRuntime> Chunk<R> {
    fn new() -> Self {
        Self {
            committed: Vec::new(),
            responders: Vec::new(),
            membership: None,
            last: None,
            leader_changes: Vec::new(),
            entries: 0,
            bytes: 0,
            has_operations: false,
        }
    }

    fn push(&mut self, (entry, responder): EntryResponder<Types<R>>) {
        debug_assert!(!self.is_full(), "a full chunk would hold the lock of the state for too long");
        let Entry { log_id, payload } = entry;
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(proposal) => {
                self.bytes += proposal.parts.as_bytes().len();
                self.has_operations |= proposal.parts.count() > 1;
                let id = types::stored_id(&log_id);
                self.committed.push(CommittedEntry { id, time: proposal.time, parts: proposal.parts });
            }
            EntryPayload::Membership(membership) => {
                self.membership = Some(StoredMembership::new(Some(log_id), membership));
            }
        }
        self.responders.extend(responder);
        if self.last.is_none_or(|last| last.leader_id != log_id.leader_id) {
            self.leader_changes.push(log_id);
        }
        self.last = Some(log_id);
        self.entries += 1;
    }

    fn is_full(&self) -> bool {
        self.entries >= MAX_CHUNK_ENTRIES || self.bytes >= MAX_CHUNK_BYTES
    }
}

impl<R: AsyncRuntime> RaftStateMachine<Types<R>> for MachineAdapter<R> {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Builder<R>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.state.lock();
        Ok((state.meta.raft.last_log_id, state.meta.raft.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types<R>>, io::Error>> + Unpin + OptionalSend,
    {
        let mut ended = false;
        while !ended {
            let Some(first) = entries.next().await else { break };
            let mut chunk = Chunk::new();
            chunk.push(first?);
            while !chunk.is_full() {
                match entries.next().now_or_never() {
                    None => break,
                    Some(Some(entry)) => chunk.push(entry?),
                    Some(None) => {
                        ended = true;
                        break;
                    }
                }
            }
            self.apply_chunk(&mut chunk)?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<R>> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        self.shared.tracker.lock().prepared.take().map(Builder::Prepared)
    }

    async fn get_snapshot_builder(&mut self) -> Builder<R> {
        // openraft calls this only during startup, when all applied entries were read from disk.
        Builder::Pending(self.clone(), Box::new(Mutex::new(Some(self.state_view()))))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> Result<(), io::Error> {
        let SnapshotHandle::Incoming(incoming) = snapshot else {
            return Err(io::Error::other("only a received snapshot can be installed"));
        };
        self.install(meta.clone(), *incoming).await.map_err(|error| {
            tracing::error!(error = %chain(&error), "failed to install the snapshot");
            io::Error::other(error)
        })
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<LeaderId, Membership, SnapshotHandle>>, io::Error> {
        let (running, durable) = {
            let tracker = self.shared.tracker.lock();
            (tracker.running, tracker.durable.as_ref().map(|durable| durable.meta.clone()))
        };
        let Some(durable) = durable else { return Ok(None) };
        if !running {
            return Ok(Some(Snapshot { meta: durable.raft, snapshot: SnapshotHandle::MetadataOnly }));
        }
        // Send the current state: it is committed, and its bodies are on this node. They are retained from the moment
        // the peer responds.
        let state_view = self.state_view();
        let meta = state_view.meta.raft.clone();
        let outgoing = Outgoing { view: state_view, durable: durable.index(), shared: Arc::clone(&self.shared) };
        Ok(Some(Snapshot { meta, snapshot: SnapshotHandle::Outgoing(Box::new(outgoing)) }))
    }
}

impl<R: AsyncRuntime> MachineAdapter<R> {
    /// Replaces this node's state with a received snapshot. The snapshot pointer is saved last, so a crash before that
    /// leaves the old state.
    async fn install(&self, raft: SnapshotMeta, incoming: Incoming) -> Result<(), Error> {
        let _writing = self.shared.writing.lock().await;
        let writer = incoming.writer.lock().take();
        let writer = writer.ok_or(kubemq_storage::Error::Closed)?;
        let file = writer.finish().await?;
        let handle = self.shared.snapshots.open_snapshot(&file).await?;
        let mut meta = incoming.meta;
        meta.raft = raft;
        self.restore(meta.clone(), handle).await?;
        if let Some(id) = &meta.raft.last_log_id {
            self.shared.log.save_snapshot_pointer(types::stored_id(id), &file.name).await?;
            self.shared.log.applied(id.index);
        }
        self.shared.tracker.lock().written = WritesSinceSnapshot::default();
        self.state.lock().machine.on_snapshot_durable(meta.index());
        Ok(())
    }
}

/// Provides a snapshot to openraft.
pub(crate) enum Builder<R> {
    /// The snapshot has already been written.
    Prepared(Meta),
    /// The snapshot still has to be written.
    Pending(MachineAdapter<R>, Box<Mutex<Option<StateView>>>),
}

impl<R: AsyncRuntime> RaftSnapshotBuilder<Types<R>> for Builder<R> {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<Snapshot<LeaderId, Membership, SnapshotHandle>, io::Error> {
        let meta = match self {
            Self::Prepared(meta) => meta.clone(),
            Self::Pending(machine, state_view) => {
                let state_view =
                    state_view.lock().take().ok_or_else(|| io::Error::other("the snapshot has already been built"))?;
                let written = snapshot_file::write(&machine.shared, state_view).await;
                let (durable, _) = written.map_err(io::Error::other)?;
                let meta = durable.meta.clone();
                machine.set_durable_snapshot(durable);
                meta
            }
        };
        Ok(Snapshot { meta: meta.raft, snapshot: SnapshotHandle::MetadataOnly })
    }
}
