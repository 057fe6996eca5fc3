//! Combines batches into log entries.
//!
//! The submitter proposes an entry itself while fewer than two are in flight, and each completed entry proposes the
//! next. An entry therefore holds whatever arrived during the previous commit; there is no timer, linger or background
//! task. Full entries do not wait for that, because the log fsyncs all queued entries together. If the leader rejects
//! an entry because it has no lease yet, its batches return to their positions in the queue and are proposed again
//! after 2 ms, until their deadlines. Any other error is reported to the submitter. Batches also stay queued while the
//! leader's own disk is too far [behind](crate::backlog), and while the next entry is [parked](parking) because it may
//! not fit on the disks.

mod parking;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_storage::log::Log;
use kubemq_storage::{LogId, Parts};
use parking_lot::Mutex;

pub(crate) use self::parking::ParkedEntry;
use self::parking::Parking;
use crate::admission::Admit;
use crate::backlog::Backlog;
use crate::batch::{self, Batch};
use crate::entry_format;
use crate::error::ProposeError;
use crate::state_machine::RejectSends;
use crate::time::ClusterTime;
use crate::types::Proposal;

/// Max entries that are proposed but not yet committed.
pub const MAX_IN_FLIGHT: usize = 2;
/// The higher limit that applies while the next entry is full of small operations.
pub const MAX_FULL_IN_FLIGHT: usize = 4;
/// Max operations queued for an entry.
pub const MAX_QUEUED_OPERATIONS: usize = 16 * 1024;
/// Max bytes queued for an entry, unless a single batch is larger. Entries in flight do not count: they have their own
/// limit, and a submitter may learn of their commit before the batcher does.
pub const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// The backoff before proposing again while a new leader has no lease yet.
const LEASE_RETRY_BACKOFF: Duration = Duration::from_millis(2);

/// Receives the reason why a batch failed. Not called if the batch was committed.
pub type OnError = Box<dyn FnOnce(ProposeError) + Send>;

/// Takes batches for the log: the leader's [`Batcher`], or a connection to it from another node.
pub trait Submit {
    /// Queues a batch to be proposed after all earlier ones.
    ///
    /// The state machine reports the result of a committed batch through its own channels. `on_error` is called at most
    /// once, for any other outcome. It may run on any thread and before this function returns, so it must not block on
    /// anything that the caller holds. If the leader has no lease, the batch waits until `deadline`.
    ///
    /// # Errors
    ///
    /// Fails if the batch was not accepted. `on_error` is not called in that case.
    fn submit(&self, batch: Batch, deadline: Instant, on_error: OnError) -> Result<(), ProposeError>;
}

/// The result of a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// Committed and applied on this node.
    Committed(LogId),
    /// Not proposed: this node is not the leader.
    NotLeader(Option<u64>),
    /// Not proposed: this node is the leader, but no quorum has confirmed that recently.
    NoLease,
    /// Proposed, but leadership was lost before the result was known.
    Unknown,
    /// Consensus has stopped.
    Stopped,
}

/// Passes an entry's payload to consensus.
pub(crate) trait Proposer: Send + Sync + 'static {
    /// Proposes an entry. `done` is completed exactly once, or dropped if consensus has stopped. Returns a future if
    /// the proposal could not be enqueued immediately; nothing else may be proposed until that future completes.
    fn propose(&self, proposal: Proposal, done: Completion) -> Option<BoxFuture<'static, ()>>;
}

struct QueuedBatch {
    batch: Batch,
    bytes: usize,
    deadline: Instant,
    on_error: OnError,
    /// The position in submission order.
    sequence: u64,
}

struct BatcherState {
    queue: VecDeque<QueuedBatch>,
    in_flight: usize,
    /// An entry is being passed to consensus right now.
    proposing: bool,
    /// An entry was rejected because there is no lease, and the backoff has not ended yet.
    backing_off: bool,
    /// How many callers keep the batches in the queue.
    holds: usize,
    parking: Parking,
    stopped: bool,
    next_sequence: u64,
    /// When the last entry was proposed.
    last_proposed: Instant,
}

struct BatcherInner {
    state: Mutex<BatcherState>,
    proposer: Box<dyn Proposer>,
    disk: DiskLimits,
    /// Notified when a parked entry may be examined.
    parked: Notify,
    time: ClusterTime,
    runtime: Runtime,
}

/// What keeps the batcher from proposing more than the disks can take.
pub(crate) struct DiskLimits {
    pub(crate) backlog: Backlog,
    pub(crate) admission: Arc<dyn Admit>,
    pub(crate) reject_sends: RejectSends,
}

/// Combines batches into log entries. Cheap to clone.
#[derive(Clone)]
pub struct Batcher(Arc<BatcherInner>);

/// Reports the outcome of one entry, exactly once. Dropping it reports that consensus has stopped.
pub(crate) struct Completion {
    batcher: Batcher,
    entry: Option<Vec<QueuedBatch>>,
}

impl Completion {
    pub(crate) fn complete(mut self, outcome: Outcome) {
        if let Some(entry) = self.entry.take() {
            self.batcher.on_outcome(entry, outcome);
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            self.batcher.on_outcome(entry, Outcome::Stopped);
        }
    }
}

/// Keeps all batches in the queue until it is dropped.
pub(crate) struct Hold(Batcher);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.release_hold();
    }
}

impl Submit for Batcher {
    fn submit(&self, batch: Batch, deadline: Instant, on_error: OnError) -> Result<(), ProposeError> {
        let bytes = batch.bytes();
        let count = batch.operations.len();
        if count == 0 || count > batch::MAX_ATOMIC_OPERATIONS || bytes > batch::MAX_OPERATION_BYTES {
            return Err(ProposeError::Malformed);
        }

        {
            let mut state = self.0.state.lock();
            if state.stopped {
                return Err(ProposeError::Stopped);
            }

            let (queued, queued_bytes) = state.queued();
            let full =
                queued + counted_operations(&batch) > MAX_QUEUED_OPERATIONS || queued_bytes + bytes > MAX_QUEUED_BYTES;
            // An empty queue takes any batch, or a large one would never get in.
            if full && queued > 0 {
                return Err(ProposeError::Overloaded);
            }

            let sequence = state.next_sequence;
            state.next_sequence += 1;
            state.queue.push_back(QueuedBatch { batch, bytes, deadline, on_error, sequence });
        }

        self.propose_queued();
        Ok(())
    }
}

impl Batcher {
    pub(crate) fn new(proposer: Box<dyn Proposer>, disk: DiskLimits, time: ClusterTime, runtime: Runtime) -> Self {
        let state = BatcherState {
            queue: VecDeque::new(),
            in_flight: 0,
            proposing: false,
            backing_off: false,
            holds: 0,
            parking: Parking::None,
            stopped: false,
            next_sequence: 0,
            last_proposed: runtime.clock.now(),
        };
        Self(Arc::new(BatcherInner { state: Mutex::new(state), proposer, disk, parked: Notify::new(), time, runtime }))
    }

    /// Proposes an entry that carries only a timestamp, if no entry was proposed for `idle` or if the time that clients
    /// see has drifted from the wall clock.
    pub(crate) fn propose_tick(&self, idle: Duration) {
        let offset_is_stale = self.0.time.is_offset_stale();
        {
            let mut state = self.0.state.lock();
            let due = offset_is_stale || self.0.runtime.clock.now() >= state.last_proposed + idle;
            if !due || !state.may_propose() || state.in_flight > 0 || self.0.disk.backlog.is_full() {
                return;
            }

            let bytes = entry_bytes(&[]);
            if !self.0.disk.admission.fits(bytes, &|| false) {
                return;
            }

            self.0.disk.admission.reserve(bytes);
            state.begin_proposal();
        }

        if self.propose_entry(Vec::new()) {
            self.propose_queued();
        }
    }

    /// Returns the number of queued operations and their bytes, each paired with its limit.
    pub(crate) fn queue_usage(&self) -> [(usize, usize); 2] {
        let (operations, bytes) = self.0.state.lock().queued();
        [(operations, MAX_QUEUED_OPERATIONS), (bytes, MAX_QUEUED_BYTES)]
    }

    /// Returns the bytes that were appended to the log and are not on disk yet.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.0.disk.backlog.bytes()
    }

    /// Returns whether every proposed entry has an outcome.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.state.lock().in_flight == 0
    }

    /// Proposes nothing until the result is dropped.
    pub(crate) fn hold(&self) -> Hold {
        self.0.state.lock().holds += 1;
        Hold(self.clone())
    }

    /// Rejects all queued and future batches.
    pub(crate) fn stop(&self) {
        let queue = {
            let mut state = self.0.state.lock();
            state.stopped = true;
            std::mem::take(&mut state.queue)
        };
        for queued in queue {
            (queued.on_error)(ProposeError::Stopped);
        }
    }

    /// Proposes queued batches until the in-flight limit is reached.
    fn propose_queued(&self) {
        loop {
            let entry = {
                let mut state = self.0.state.lock();
                debug_assert!(
                    !state.stopped || state.queue.is_empty(),
                    "a batch that is queued after the stop gets no outcome"
                );
                if state.may_examine_parked() {
                    self.0.parked.notify_one();
                }

                if !state.may_propose() || state.in_flight >= state.max_in_flight() {
                    return;
                }
                if self.0.disk.backlog.is_full() {
                    drop(state);
                    return self.hold_until_written();
                }

                let Some(entry) = self.take_admitted(&mut state) else { return };
                state.begin_proposal();
                entry
            };

            if !self.propose_entry(entry) {
                return;
            }
        }
    }

    /// Dequeues the batches of the next entry and counts its space, or parks it.
    fn take_admitted(&self, state: &mut BatcherState) -> Option<Vec<QueuedBatch>> {
        let count = match std::mem::replace(&mut state.parking, Parking::None) {
            Parking::Admitted(count) => count.min(state.queue.len()),
            Parking::None | Parking::Parked => {
                let entry = state.next_entry();
                if !entry.is_empty() && !self.0.disk.admission.fits(entry_bytes(entry), &|| self.has_sends(entry)) {
                    state.parking = Parking::Parked;
                    self.0.parked.notify_one();
                    return None;
                }
                entry.len()
            }
        };
        if count == 0 {
            return None;
        }

        let entry: Vec<QueuedBatch> = state.queue.drain(..count).collect();
        self.0.disk.admission.reserve(entry_bytes(&entry));
        Some(entry)
    }

    fn has_sends(&self, entry: &[QueuedBatch]) -> bool {
        entry.iter().any(|queued| (self.0.disk.reject_sends)(&queued.batch.operations).is_some())
    }

    /// Proposes nothing until the backlog of the local disk is below its limit.
    fn hold_until_written(&self) {
        // Not a `Hold`: if the runtime dropped it together with the task, it would spawn the task again.
        self.0.state.lock().holds += 1;
        let batcher = self.clone();
        self.0.runtime.tasks.spawn("batcher-backlog", OnFailure::StopNode, async move {
            batcher.0.disk.backlog.wait_for_capacity().await;
            batcher.release_hold();
        });
    }

    fn release_hold(&self) {
        let mut state = self.0.state.lock();
        debug_assert!(state.holds > 0, "a hold was released twice");
        state.holds -= 1;
        drop(state);

        self.propose_queued();
    }

    /// Passes one entry to consensus. Returns whether the next may follow immediately.
    fn propose_entry(&self, entry: Vec<QueuedBatch>) -> bool {
        debug_assert!(entry.is_sorted_by(|a, b| a.sequence < b.sequence), "batches must stay in submission order");
        {
            let mut state = self.0.state.lock();
            debug_assert!(state.proposing, "only the entry whose turn it is may get a timestamp");
            state.last_proposed = self.0.runtime.clock.now();
        }

        let stamp = self.0.time.stamp();
        let parts: Parts = entry_format::encode(stamp.offset, entry.iter().map(|queued| &queued.batch));
        debug_assert!(
            entry_format::Envelope::from_parts(&parts).is_ok(),
            "the envelope must list all operations of its entry"
        );
        debug_assert_eq!(
            Log::append_bytes([parts.as_bytes().len()]),
            entry_bytes(&entry),
            "an entry must take the space that was reserved for it"
        );

        let proposal = Proposal { time: stamp.time, parts };
        let done = Completion { batcher: self.clone(), entry: Some(entry) };

        let Some(pending) = self.0.proposer.propose(proposal, done) else {
            self.0.state.lock().end_proposal();
            return true;
        };

        let batcher = self.clone();
        self.0.runtime.tasks.spawn("batcher-hand-over", OnFailure::StopNode, async move {
            pending.await;
            batcher.0.state.lock().end_proposal();
            batcher.propose_queued();
        });
        false
    }

    fn on_outcome(&self, entry: Vec<QueuedBatch>, outcome: Outcome) {
        self.0.disk.admission.release(entry_bytes(&entry));

        let error = match outcome {
            Outcome::Committed(_) => None,
            Outcome::NoLease => return self.requeue(entry),
            Outcome::NotLeader(leader) => Some(ProposeError::NotLeader { leader }),
            Outcome::Unknown => Some(ProposeError::Unknown),
            Outcome::Stopped => Some(ProposeError::Stopped),
        };

        self.0.state.lock().record_outcome();
        if let Some(error) = error {
            for queued in entry {
                (queued.on_error)(error);
            }
        }
        if outcome == Outcome::Stopped {
            self.stop();
        }

        self.propose_queued();
    }

    /// Returns the batches of a rejected entry to their queue positions, except those whose deadline has passed, and
    /// proposes again after a backoff.
    fn requeue(&self, entry: Vec<QueuedBatch>) {
        let now = self.0.runtime.clock.now();
        let (retried, expired): (Vec<_>, Vec<_>) = entry.into_iter().partition(|queued| queued.deadline > now);

        let mut state = self.0.state.lock();
        state.record_outcome();
        for queued in retried {
            let at = state.queue.partition_point(|other| other.sequence < queued.sequence);
            state.queue.insert(at, queued);
        }
        debug_assert!(
            state.queue.iter().is_sorted_by(|a, b| a.sequence < b.sequence),
            "a batch must return to its own position, and only once"
        );

        let stopped = if state.stopped { std::mem::take(&mut state.queue) } else { VecDeque::new() };
        let starts_backoff = !std::mem::replace(&mut state.backing_off, true);
        drop(state);

        // The callbacks run without the lock, because they take the submitter's.
        for queued in expired {
            (queued.on_error)(ProposeError::Deadline);
        }
        for queued in stopped {
            (queued.on_error)(ProposeError::Stopped);
        }

        if starts_backoff {
            let batcher = self.clone();
            let backoff = self.0.runtime.clock.sleep(LEASE_RETRY_BACKOFF);
            self.0.runtime.tasks.spawn("batcher-retry", OnFailure::StopNode, async move {
                backoff.await;
                batcher.0.state.lock().end_backoff();
                batcher.propose_queued();
            });
        }
    }
}

/// Returns what a batch counts for in the queue. One that cannot be split counts as a full one, or a few of them would
/// overload the queue.
fn counted_operations(batch: &Batch) -> usize {
    batch.operations.len().min(batch::MAX_OPERATIONS)
}

/// Returns the space that an entry with these batches takes in the log.
fn entry_bytes(entry: &[QueuedBatch]) -> u64 {
    let operations = entry.iter().map(|queued| queued.batch.operations.len()).sum();
    let bytes = entry.iter().map(|queued| queued.bytes).sum();

    Log::append_bytes([entry_format::encoded_bytes(entry.len(), operations, bytes)])
}

impl BatcherState {
    fn begin_proposal(&mut self) {
        debug_assert!(self.may_propose(), "an entry could overtake one that is held, parked or being proposed");
        debug_assert!(self.in_flight < MAX_FULL_IN_FLIGHT, "too many entries are in flight");

        self.proposing = true;
        self.in_flight += 1;
    }

    fn end_proposal(&mut self) {
        debug_assert!(self.proposing, "two entries were passed to consensus at once");
        self.proposing = false;
    }

    fn record_outcome(&mut self) {
        debug_assert!(self.in_flight > 0, "an entry had two outcomes");
        self.in_flight -= 1;
    }

    fn end_backoff(&mut self) {
        debug_assert!(self.backing_off, "two backoffs ran at once");
        self.backing_off = false;
    }

    fn may_propose(&self) -> bool {
        !self.proposing && !self.backing_off && !self.stopped && self.holds == 0 && self.parking != Parking::Parked
    }

    /// Returns the number of queued operations and their bytes. The queue is short, because each submitter has few
    /// batches in flight.
    fn queued(&self) -> (usize, usize) {
        let sum = |(operations, bytes), queued: &QueuedBatch| {
            (operations + counted_operations(&queued.batch), bytes + queued.bytes)
        };
        self.queue.iter().fold((0, 0), sum)
    }

    /// Returns how many entries may be in flight. A batch that is more than half full was split from a larger backlog.
    /// Large operations gain nothing from sharing an fsync, and the next write has to wait for that fsync.
    fn max_in_flight(&self) -> usize {
        let (operations, bytes) = self.queued();
        let full = bytes > batch::MAX_BYTES / 2 || operations > batch::MAX_OPERATIONS / 2;
        if full && batch::are_small(operations, bytes) { MAX_FULL_IN_FLIGHT } else { MAX_IN_FLIGHT }
    }

    /// Returns the batches for the next entry.
    fn next_entry(&mut self) -> &[QueuedBatch] {
        let mut operations = 0;
        let mut bytes = 0;
        let mut count = 0;
        for queued in &self.queue {
            operations += queued.batch.operations.len();
            bytes += queued.bytes;
            if count > 0 && batch::exceeds_limits(operations, bytes) {
                break;
            }
            count += 1;
        }
        &self.queue.make_contiguous()[..count]
    }
}

#[cfg(test)]
mod tests;
