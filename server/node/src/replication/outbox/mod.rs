//! Sends this node's operations to the leader in ordered batches, with a few of them in flight.
//!
//! One task forms the batches ([`Outbox::send_batches`]) and uses no timer. After a submission or a confirmation it
//! yields to all runnable tasks and then sends what is queued. A batch therefore holds the operations that arrived
//! together, or while earlier batches were being committed. Senders share it fairly ([`Lanes`]). The number of batches
//! in flight depends on the commit latency ([`SLOW_COMMIT_LATENCY`]). A single sender does not wake that task, and sends
//! its batch itself.
//!
//! The outbox hides failovers from its callers. It keeps a batch until the outcomes are known, and resends it to the
//! next leader in order and under the same number. The state machine returns the remembered outcomes of a batch that it
//! already applied. If there is no leader for `LEADER_TIMEOUT`, callers get an error: either nothing was done, or
//! the outcome is unknown. The batches in flight are then abandoned, and later ones start a new epoch.

mod batching;
mod failover;
mod lanes;
mod send;
mod submit;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Outcome, Sequences};
use kubemq_raft::Batch;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Notify, oneshot};
use kubemq_runtime::{Clock, Instant, Random};
use parking_lot::Mutex;

pub(crate) use self::lanes::COMMON;
use self::lanes::Lanes;
pub use self::submit::Submitted;
use crate::replication::disk_space::RecentRejection;
use crate::replication::leader::LeaderConnection;
use crate::replication::replica::Unavailable;

/// The maximum number of unconfirmed batches. A deeper window only makes the batches smaller.
pub const WINDOW: usize = 2;
/// The window while at least `DEEP_WINDOW_OPERATIONS` operations are queued, so that the log can sync several batches
/// together. Large operations would gain nothing from it, and would delay the operations after them.
pub const DEEP_WINDOW: usize = 4;
/// The latency from which a commit counts as slow: longer than publishers need to submit their next operations.
const SLOW_COMMIT_LATENCY: Duration = Duration::from_micros(800);
/// The maximum operations and bytes of a batch that is used to measure the commit latency. Larger batches add time of
/// their own.
const MAX_SAMPLE_BATCH: (usize, usize) = (64, 128 * 1024);
/// While the log is idle and commits are fast, this many operations are sent at once. The log then works while the
/// other runnable tasks submit more.
const EAGER_SEND_OPERATIONS: usize = 32;
/// After this many consecutive single-operation batches with no other batch in flight, the outbox assumes that there is
/// only one sender.
const SINGLE_SENDER_BATCHES: usize = 8;
/// The maximum unconfirmed bytes, unless a single batch is larger.
pub const MAX_UNCONFIRMED_BYTES: usize = 64 * 1024 * 1024;
/// How long a batch may wait for the lease of a new leader.
pub const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The queued bytes at which publishers get backpressure.
pub const MAX_PENDING_BYTES: usize = 64 * 1024 * 1024;
/// The queued operations at which publishers get backpressure.
pub const MAX_PENDING_OPERATIONS: usize = 64 * 1024;

/// Which leaders may execute a submission. This applies only until it is put into a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderScope {
    /// Only the current leader, because the operations are based on its view.
    Current,
    /// Any leader.
    Any,
}

/// This node's operations whose outcomes are not known yet.
pub(crate) struct Outbox {
    leader: LeaderConnection,
    clock: Clock,
    random: Random,
    node: u64,
    inner: Mutex<OutboxInner>,
    /// Notified when there may be a batch to send.
    work: Notify,
    /// Notified when [`EAGER_SEND_OPERATIONS`] operations are queued.
    enough: Notify,
    /// Notified when the queue falls below its limits.
    drained: Notify,
    /// Notified when nothing is queued or in flight.
    idle: Notify,
    /// Notified when a batch was rejected, so the leader connection must be reestablished.
    broken: Notify,
    /// The time from forming a batch to its confirmation.
    latency: Arc<Latency>,
    /// The number of confirmed operations.
    confirmed: AtomicU64,
    /// The id of the newest lane.
    lane: AtomicU64,
    recent_rejection: RecentRejection,
}

#[derive(Default)]
struct OutboxInner {
    /// Whether there is a leader to send to.
    is_open: bool,
    /// Set when batches in flight were abandoned, so the next leader gets a new epoch.
    needs_new_epoch: bool,
    /// Set when the outbox has stopped and accepts nothing more.
    has_ended: bool,
    /// How many times the outbox was opened. Used to ignore rejections from an earlier leader.
    generation: u64,
    /// This node's epoch as an origin. `None` until the outbox is first opened.
    epoch: Option<u64>,
    next_number: u64,
    pending: Lanes<Submission>,
    pending_operations: usize,
    pending_bytes: usize,
    unconfirmed: VecDeque<Unconfirmed>,
    /// How many of the unconfirmed batches were sent to the current leader.
    sent: usize,
    /// Messages whose settlements were abandoned since the list was last taken.
    unsettled: Vec<(ChannelId, Sequences)>,
    /// When the timeouts for finding a leader were last checked.
    checked_at: Instant,
    /// The commit latency: that of the fastest recent small batch.
    commit_latency: Duration,
    /// The number of consecutive single-operation batches; see [`SINGLE_SENDER_BATCHES`].
    single_batches: usize,
    /// Set while a thread is in [`Outbox::advance`].
    is_sending: bool,
}

struct Submission {
    operations: Vec<Bytes>,
    bytes: usize,
    responder: oneshot::Sender<SubmitResult>,
    scope: LeaderScope,
    /// The deadline for finding a leader. `None` while there is one.
    deadline: Option<Instant>,
}

struct Unconfirmed {
    batch: Batch,
    bytes: usize,
    sent: Instant,
    /// The operation count and the waiting caller of each submission, in batch order.
    waiting: Vec<(usize, oneshot::Sender<SubmitResult>)>,
    /// The deadline for finding the next leader.
    deadline: Option<Instant>,
}

impl Unconfirmed {
    fn operations(&self) -> usize {
        self.batch.operations.len()
    }

    /// Returns whether the batch is small enough to measure the commit latency.
    fn is_latency_sample(&self) -> bool {
        self.operations() <= MAX_SAMPLE_BATCH.0 && self.bytes <= MAX_SAMPLE_BATCH.1
    }
}

type SubmitResult = Result<Outcomes, Unavailable>;

/// The outcomes of one submission: a slice of those of its batch.
#[derive(Clone, Debug, Default)]
struct Outcomes {
    batch: Arc<[Outcome]>,
    range: Range<usize>,
}

impl Outbox {
    pub(crate) fn new(leader: LeaderConnection, clock: Clock, random: Random, node: u64) -> Arc<Self> {
        Arc::new(Self {
            leader,
            clock,
            random,
            node,
            inner: Mutex::default(),
            work: Notify::new(),
            enough: Notify::new(),
            drained: Notify::new(),
            idle: Notify::new(),
            broken: Notify::new(),
            latency: Arc::default(),
            confirmed: AtomicU64::new(0),
            lane: AtomicU64::new(COMMON),
            recent_rejection: RecentRejection::default(),
        })
    }

    /// Returns whether there is a leader to send to.
    pub(crate) fn is_open(&self) -> bool {
        self.inner.lock().is_open
    }

    fn notify_capacity(&self) {
        let inner = self.inner.lock();
        inner.check_invariants();
        let is_full = inner.is_full();
        let is_idle = inner.is_idle();
        drop(inner);

        if !is_full {
            self.drained.notify_waiters();
        }
        if is_idle {
            self.idle.notify_waiters();
        }
    }

    /// Returns how long batches took from being formed to being confirmed.
    pub(crate) fn latency(&self) -> &Arc<Latency> {
        &self.latency
    }

    pub(crate) fn recent_rejection(&self) -> &RecentRejection {
        &self.recent_rejection
    }

    /// Returns how many operations were confirmed.
    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Returns the number and the bytes of the queued operations, each with its limit.
    pub(crate) fn queue_usage(&self) -> [(usize, usize); 2] {
        let inner = self.inner.lock();
        [(inner.pending_operations, MAX_PENDING_OPERATIONS), (inner.pending_bytes, MAX_PENDING_BYTES)]
    }

    /// Waits until a batch is rejected. Cancel safe.
    pub(crate) async fn broken(&self) {
        self.broken.notified().await;
    }

    /// Waits until nothing is queued or in flight. Cancel safe.
    pub(crate) async fn idle(&self) {
        loop {
            let idle = self.idle.notified();
            if self.inner.lock().is_idle() {
                return;
            }
            idle.await;
        }
    }

    /// Waits until the queue has capacity for more operations. Cancel safe.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.inner.lock().is_full() {
                return;
            }
            drained.await;
        }
    }

    /// Returns a new lane for one sender.
    pub(crate) fn lane(&self) -> u64 {
        self.lane.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl OutboxInner {
    fn check_invariants(&self) {
        debug_assert!(self.unconfirmed.len() <= DEEP_WINDOW, "the state machine remembers only a window of outcomes");
        debug_assert!(!self.is_open || self.sent <= self.unconfirmed.len(), "an abandoned batch counts as sent");
        debug_assert!(!self.is_open || !self.needs_new_epoch, "a batch would follow an abandoned one");
        debug_assert!(
            self.unconfirmed.iter().rev().zip(1..).all(|(Unconfirmed { batch, .. }, age)| {
                Some(batch.origin.epoch) == self.epoch && batch.number + age == self.next_number
            }),
            "the unconfirmed batches must be the latest of this epoch, without a gap"
        );
        debug_assert!(
            !self.pending.is_empty() || (self.pending_operations == 0 && self.pending_bytes == 0),
            "an empty queue would cause backpressure"
        );
    }

    fn is_full(&self) -> bool {
        self.pending_bytes >= MAX_PENDING_BYTES || self.pending_operations >= MAX_PENDING_OPERATIONS
    }

    fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.unconfirmed.is_empty()
    }
}

#[cfg(test)]
mod tests;
