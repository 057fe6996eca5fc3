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
//! [`failover`] has those steps.

mod failover;
mod lanes;
mod submitted;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Operation, Outcome, Sequences};
use kubemq_raft::batch::{MAX_BYTES, MAX_OPERATION_BYTES, MAX_OPERATIONS, exceeds_limits};
use kubemq_raft::{Batch, Origin};
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Notify, oneshot};
use kubemq_runtime::{Clock, Instant, Random};
use parking_lot::Mutex;

pub(crate) use self::lanes::COMMON;
use self::lanes::Lanes;
pub use self::submitted::Submitted;
use self::submitted::{Outcomes, SubmitResult};
use crate::replication::disk_space::RecentRejection;
use crate::replication::leader::LEADER_TIMEOUT;
use crate::replication::leader::LeaderConnection;
use crate::replication::unavailable::Unavailable;

/// The maximum number of unconfirmed batches. A deeper window only makes the batches smaller.
pub const WINDOW: usize = 2;
/// The window while at least `DEEP_WINDOW_OPERATIONS` operations are queued, so that the log can sync several batches
/// together. Large operations would gain nothing from it, and would delay the operations after them.
pub const DEEP_WINDOW: usize = 4;
/// See [`DEEP_WINDOW`].
const DEEP_WINDOW_OPERATIONS: usize = MAX_OPERATIONS / 2;
/// With fewer queued operations than this and [`SLOW_COMMIT_LATENCY`] commits, only one batch is in flight. With two,
/// publishers would split into two groups, and each would wait for both its own commit and the other's.
const SINGLE_BATCH_OPERATIONS: usize = 256;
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
/// The largest operation that a single sender sends itself. That copies it, perhaps while the sender holds a lock.
const MAX_DIRECT_BYTES: usize = 64 * 1024;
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
pub enum LeaderScope {
    /// Only the current leader, because the operations are based on its view.
    Current,
    /// Any leader.
    Any,
}

/// This node's operations whose outcomes are not known yet.
pub struct Outbox {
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

impl Outbox {
    /// Returns an empty outbox that submits the batches of `node` through `leader`.
    pub fn new(leader: LeaderConnection, clock: Clock, random: Random, node: u64) -> Arc<Self> {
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

    /// Queues `operations` after everything submitted earlier in the same lane. They are in the queue when this
    /// returns.
    pub fn submit(self: &Arc<Self>, mut operations: Vec<Bytes>, lane: u64, scope: LeaderScope) -> Submitted {
        let mut submitted = Submitted::empty();
        while !operations.is_empty() {
            let (count, bytes) = first_chunk(&operations);
            let rest = operations.split_off(count);
            let responder = submitted.add_chunk();
            self.enqueue(Submission { operations, bytes, responder, scope, deadline: None }, lane);
            operations = rest;
        }
        submitted
    }

    /// Queues `operations` for one batch. The caller keeps them near the limits of a batch.
    pub fn submit_together(self: &Arc<Self>, operations: Vec<Bytes>) -> Submitted {
        self.submit_chunk(operations, LeaderScope::Any)
    }

    /// Returns a future that completes when everything submitted earlier in the common lane is applied.
    pub fn applied(self: &Arc<Self>) -> Submitted {
        self.submit_chunk(Vec::new(), LeaderScope::Current)
    }

    fn submit_chunk(self: &Arc<Self>, operations: Vec<Bytes>, scope: LeaderScope) -> Submitted {
        let mut submitted = Submitted::empty();
        let responder = submitted.add_chunk();

        let bytes = operations.iter().map(Bytes::len).sum();
        self.enqueue(Submission { operations, bytes, responder, scope, deadline: None }, COMMON);
        submitted
    }

    fn enqueue(self: &Arc<Self>, mut submission: Submission, lane: u64) {
        let mut inner = self.inner.lock();
        if let Err(error) = inner.check_acceptable(&submission) {
            inner.record_unsettled(&submission.operations);
            drop(inner);
            submission.responder.send(Err(error)).ok();
            return;
        }

        if !inner.is_open {
            submission.deadline = Some(self.clock.now() + LEADER_TIMEOUT);
        }
        let is_single_sender = inner.is_open
            && inner.is_idle()
            && inner.single_batches >= SINGLE_SENDER_BATCHES
            && submission.operations.len() == 1
            && submission.bytes <= MAX_DIRECT_BYTES;

        inner.pending_operations += submission.operations.len();
        inner.pending_bytes += submission.bytes;
        inner.pending.push(lane, submission.bytes, submission);

        if is_single_sender {
            drop(inner);
            return self.advance();
        }

        // While the window is full, the next confirmation wakes the sender task instead.
        if inner.has_window() || !inner.is_open {
            self.work.notify_one();
        }
        if inner.has_enough() {
            self.enough.notify_waiters();
        }
    }

    /// Sends batches until the node stops. The outbox accepts nothing after that.
    pub(crate) async fn send_batches(self: Arc<Self>) {
        let _guard = ClosedOnDrop(&self);
        let mut deadline = None;
        loop {
            match deadline {
                Some(deadline) => self.clock.timeout_at(deadline, self.work.notified()).await.unwrap_or(()),
                None => self.work.notified().await,
            }

            // A batch has a fixed cost: an fsync, and a wake-up of each thread on its path. So yield twice, first to
            // the runnable tasks and then to those whose requests arrived in the meantime. With a single sender there
            // is nothing to wait for.
            let turns = if self.inner.lock().single_batches >= SINGLE_SENDER_BATCHES { 0 } else { 2 };
            let yield_to_runnable = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                () = self.enough.notified() => {}
                () = yield_to_runnable => {}
            }

            self.advance();
            deadline = self.expire_waiting();
        }
    }

    /// Resends the batches that the current leader does not have, then forms and sends new ones while the window
    /// allows. Only one thread sends at a time, so that batches arrive in order; it also sends what is queued meanwhile.
    fn advance(self: &Arc<Self>) {
        if std::mem::replace(&mut self.inner.lock().is_sending, true) {
            return;
        }

        loop {
            let now = self.clock.now();
            let mut inner = self.inner.lock();
            inner.check_invariants();

            let was_full = inner.is_full();
            let Some(batch) = inner.next_batch(self.node, now) else {
                inner.is_sending = false;
                return;
            };
            if was_full && !inner.is_full() {
                self.drained.notify_waiters();
            }

            // Release the lock before submitting, because the rejection callback may run synchronously.
            let generation = inner.generation;
            drop(inner);

            // Weak, because Raft keeps the callback while the batch is queued, and the outbox owns Raft.
            let outbox = Arc::downgrade(self);
            let number = batch.number;
            let rejection = Box::new(move |rejection| {
                if let Some(outbox) = outbox.upgrade() {
                    outbox.on_rejected(generation, number, rejection);
                }
            });

            if let Err(rejection) = self.leader.current().batcher().submit(batch, now + LEASE_TIMEOUT, rejection) {
                self.on_rejected(generation, number, rejection);
            }
        }
    }

    /// Completes the submissions of batch `number`, and triggers the sending of what was queued in the meantime.
    pub fn confirm(&self, epoch: u64, number: u64, outcomes: &Arc<[Outcome]>) {
        let now = self.clock.now();
        let mut inner = self.inner.lock();

        // A batch that was resent is confirmed twice, and one that was abandoned may still be applied.
        let is_this_batch = |first: &mut Unconfirmed| first.batch.origin.epoch == epoch && first.batch.number == number;
        let Some(confirmed) = inner.unconfirmed.pop_front_if(is_this_batch) else { return };
        debug_assert_eq!(outcomes.len(), confirmed.operations(), "callers find their outcomes by position");
        debug_assert_eq!(
            confirmed.waiting.iter().map(|(count, _)| count).sum::<usize>(),
            confirmed.operations(),
            "each operation must belong to one submission"
        );

        // A batch that was sent to an earlier leader may be applied before it is resent to this one.
        inner.sent = inner.sent.saturating_sub(1);

        let took = now.since(confirmed.sent);
        if confirmed.is_latency_sample() {
            // The estimate falls at once and rises slowly, so that one slow flush does not shrink the window.
            inner.commit_latency = took.min(inner.commit_latency + took / 32);
        }

        if inner.is_idle() {
            self.idle.notify_waiters();
        } else {
            self.work.notify_one();
        }
        drop(inner);

        self.recent_rejection.observe(confirmed.bytes, outcomes, now);
        self.latency.observe(took);
        self.confirmed.fetch_add(u64::try_from(confirmed.operations()).unwrap_or(u64::MAX), Ordering::Relaxed);

        let mut start = 0;
        for (count, responder) in confirmed.waiting {
            let range = start..(start + count).min(outcomes.len());
            start = range.end;
            responder.send(Ok(Outcomes { batch: Arc::clone(outcomes), range })).ok();
        }
    }

    /// Returns whether there is a leader to send to.
    #[inline]
    pub fn is_open(&self) -> bool {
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
    pub fn latency(&self) -> &Arc<Latency> {
        &self.latency
    }

    pub(crate) fn recent_rejection(&self) -> &RecentRejection {
        &self.recent_rejection
    }

    /// Returns how many operations were confirmed.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Returns the number and the bytes of the queued operations, each with its limit.
    pub fn queue_usage(&self) -> [(usize, usize); 2] {
        let inner = self.inner.lock();
        [(inner.pending_operations, MAX_PENDING_OPERATIONS), (inner.pending_bytes, MAX_PENDING_BYTES)]
    }

    /// Waits until a batch is rejected. Cancel safe.
    pub async fn broken(&self) {
        self.broken.notified().await;
    }

    /// Waits until nothing is queued or in flight. Cancel safe.
    pub async fn idle(&self) {
        loop {
            let idle = self.idle.notified();
            if self.inner.lock().is_idle() {
                return;
            }
            idle.await;
        }
    }

    /// Waits until the queue has capacity for more operations. Cancel safe.
    pub async fn wait_for_capacity(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.inner.lock().is_full() {
                return;
            }
            drained.await;
        }
    }

    /// Returns a new lane for one sender.
    pub fn lane(&self) -> u64 {
        self.lane.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl OutboxInner {
    fn check_acceptable(&self, submission: &Submission) -> Result<(), Unavailable> {
        if submission.bytes > MAX_OPERATION_BYTES {
            return Err(Unavailable::TooLarge);
        }

        let needs_leader_now = submission.scope == LeaderScope::Current;
        if self.has_ended || (needs_leader_now && !self.is_open) {
            return Err(Unavailable::NotLeader);
        }
        Ok(())
    }

    /// Returns whether the window allows another batch in flight.
    fn has_window(&self) -> bool {
        let in_flight: usize = self.unconfirmed.iter().map(|batch| batch.bytes).sum();
        let next = self.pending.front().map_or(0, |next| next.bytes);
        self.unconfirmed.is_empty()
            || self.unconfirmed.len() < self.window() && in_flight + next.max(MAX_BYTES) <= MAX_UNCONFIRMED_BYTES
    }

    /// Returns how many batches may be in flight.
    fn window(&self) -> usize {
        match self.pending_operations {
            DEEP_WINDOW_OPERATIONS.. => DEEP_WINDOW,
            ..SINGLE_BATCH_OPERATIONS if self.commit_latency >= SLOW_COMMIT_LATENCY => 1,
            _ => WINDOW,
        }
    }

    /// Returns whether to send at once, without waiting for other runnable tasks to submit.
    fn has_enough(&self) -> bool {
        self.unconfirmed.is_empty()
            && self.pending_operations >= EAGER_SEND_OPERATIONS
            && self.commit_latency < SLOW_COMMIT_LATENCY
    }

    /// Returns the next batch that the leader does not have, if one may be sent now.
    fn next_batch(&mut self, node: u64, now: Instant) -> Option<Batch> {
        if !self.is_open {
            return None;
        }
        debug_assert!(self.is_sending || self.has_ended, "batches would be sent out of order by two threads");

        if self.sent == self.unconfirmed.len() {
            if !self.has_window() {
                return None;
            }
            let formed = self.form_batch(node, now)?;
            self.unconfirmed.push_back(formed);
        }

        let next = self.unconfirmed.get_mut(self.sent)?;
        next.deadline = None;
        self.sent += 1;
        Some(next.batch.clone())
    }

    fn form_batch(&mut self, node: u64, now: Instant) -> Option<Unconfirmed> {
        let epoch = self.epoch?;
        let mut operations = Vec::new();
        let mut waiting = Vec::new();
        let mut bytes = 0;

        while let Some(next) = self.pending.front() {
            let over = exceeds_limits(operations.len() + next.operations.len(), bytes + next.bytes);
            if over && !operations.is_empty() {
                break;
            }

            let Some(next) = self.pending.pop() else { break };
            debug_assert!(
                next.scope == LeaderScope::Any || next.deadline.is_none(),
                "a submission for one leader has waited for the next"
            );

            bytes += next.bytes;
            waiting.push((next.operations.len(), next.responder));
            if operations.is_empty() {
                // This saves a copy.
                operations = next.operations;
            } else {
                operations.extend(next.operations);
            }
        }

        if operations.is_empty() {
            // Empty submissions complete with the batch before them.
            match self.unconfirmed.back_mut() {
                Some(last) => last.waiting.append(&mut waiting),
                None => waiting.into_iter().for_each(|(_, responder)| drop(responder.send(Ok(Outcomes::default())))),
            }
            return None;
        }

        debug_assert!(bytes <= MAX_OPERATION_BYTES, "every leader would reject this batch");
        debug_assert!(
            !exceeds_limits(operations.len(), bytes) || waiting.iter().filter(|(count, _)| *count > 0).count() == 1,
            "a submission that exceeds the limits must have a batch of its own"
        );

        self.pending_operations -= operations.len();
        self.pending_bytes -= bytes;
        self.single_batches =
            if operations.len() == 1 && self.unconfirmed.is_empty() { self.single_batches + 1 } else { 0 };

        let number = self.next_number;
        self.next_number += 1;
        let batch = Batch { origin: Origin { node, epoch }, number, operations: operations.into() };
        Some(Unconfirmed { batch, bytes, sent: now, waiting, deadline: None })
    }

    fn check_invariants(&self) {
        debug_assert!(self.unconfirmed.len() <= DEEP_WINDOW, "the state machine remembers only a window of outcomes");
        debug_assert!(!self.is_open || self.sent <= self.unconfirmed.len(), "an abandoned batch counts as sent");
        debug_assert!(!self.is_open || !self.needs_new_epoch, "a batch would follow an abandoned one");
        debug_assert!(!self.is_open || self.epoch.is_some(), "an open outbox without an epoch would send nothing");
        debug_assert!(!self.needs_new_epoch || self.unconfirmed.is_empty(), "a batch has outlived its epoch");
        debug_assert!(!self.has_ended || self.is_idle(), "a caller would wait for an outbox that has stopped");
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

/// Returns how many of `operations` fit into one batch, at least one, and their bytes. An atomic group is never split:
/// one that exceeds the limits gets a batch of its own, as a large operation does.
fn first_chunk(operations: &[Bytes]) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    while let Some(first) = operations.get(count) {
        let end = (count + 1 + Operation::followers(first)).min(operations.len());
        let more = bytes + operations[count..end].iter().map(Bytes::len).sum::<usize>();
        if count > 0 && exceeds_limits(end, more) {
            break;
        }
        count = end;
        bytes = more;
    }
    (count, bytes)
}

/// Stops the outbox however its task ends.
struct ClosedOnDrop<'a>(&'a Outbox);

impl Drop for ClosedOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

#[cfg(test)]
mod tests;
