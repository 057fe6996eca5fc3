//! The queue of one subscriber. It is bounded in bytes, and an overflow affects no other subscriber.
//!
//! A sender never waits. A message that does not fit is dropped for this subscriber only and counted. Drops are logged
//! once for each episode, which starts with the first drop and ends when the queue is at most half full. The subscriber
//! takes frames in batches, so that one wake-up serves many frames.
//!
//! A frame counts in full against each subscriber's limit, but only once against the node's budget. When the budget is
//! exhausted, each subscriber may still queue an equal fraction of it, so that slow subscribers do not cause drops for
//! fast ones.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use kubemq_broker::Kind;
use kubemq_policy::access::{Access, Action};
use kubemq_proto::frame::Frame;
use parking_lot::Mutex;

use super::interests::MemberStatus;

/// The bytes charged for each queued frame in addition to its size.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 128;
/// The maximum number of frames that a subscriber takes at once.
const MAX_BATCH_FRAMES: usize = 512;
/// The maximum bytes that a subscriber takes at once, plus one frame. A batch frees no capacity until all of it is
/// written.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// An empty queue shrinks its allocation to this many frames.
const IDLE_CAPACITY: usize = 4 * MAX_BATCH_FRAMES;

/// The memory budget of all inboxes of a node.
#[derive(Debug)]
pub(super) struct Budget {
    max_bytes: usize,
    used: AtomicUsize,
    inboxes: AtomicUsize,
}

impl Budget {
    pub(super) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { max_bytes, used: AtomicUsize::new(0), inboxes: AtomicUsize::new(0) })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns how many bytes one inbox may hold: unlimited while the budget lasts, and otherwise an equal fraction of
    /// it.
    fn inbox_limit(&self) -> usize {
        if self.used() <= self.max_bytes {
            return usize::MAX;
        }
        self.max_bytes / self.inboxes.load(Ordering::Relaxed).max(1)
    }
}

/// A frame that is queued for one or more subscribers. Dropping the last reference returns its memory to the budget.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    frame: Frame,
    size: usize,
    budget: Arc<Budget>,
}

impl QueuedFrame {
    pub(super) fn new(frame: Frame, budget: &Arc<Budget>) -> Arc<Self> {
        let size = frame.len() + FRAME_OVERHEAD_BYTES;
        budget.used.fetch_add(size, Ordering::Relaxed);
        Arc::new(Self { frame, size, budget: Arc::clone(budget) })
    }

    /// Returns the frame, and clones it unless this is the last reference.
    fn take(mut held: Arc<Self>) -> Frame {
        match Arc::get_mut(&mut held) {
            Some(last) => std::mem::take(&mut last.frame),
            None => held.frame.clone(),
        }
    }
}

impl Drop for QueuedFrame {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.size, Ordering::Relaxed);
    }
}

/// The identity of a subscriber.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub(super) client: Box<str>,
    pub(super) channel: Box<str>,
    pub(super) group: Box<str>,
    /// The authorization policy.
    pub(super) access: Access,
    /// Whether it starts as a standby, which the other members of its group are preferred to.
    pub(super) is_standby: bool,
}

/// The queue of one subscriber.
#[derive(Debug)]
pub(super) struct Inbox {
    owner: Owner,
    max_bytes: usize,
    budget: Arc<Budget>,
    queue: Mutex<InboxQueue>,
    /// `None` outside a cluster.
    status: Option<MemberStatus>,
}

#[derive(Debug, Default)]
struct InboxQueue {
    frames: VecDeque<Arc<QueuedFrame>>,
    /// The size of all frames that are not written yet, including the batch that the subscriber has taken.
    bytes: usize,
    waker: Option<Waker>,
    closed: bool,
    /// The number of frames dropped in the current episode.
    dropped: u64,
    /// Whether the other nodes were told that the subscriber is behind.
    is_announced_behind: bool,
    /// A standby counts as behind until it is activated.
    is_standby: bool,
}

/// How many frames an inbox accepted and dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PushOutcome {
    pub(super) taken: u64,
    pub(super) dropped: u64,
}

impl Inbox {
    pub(super) fn new(owner: Owner, max_bytes: usize, budget: Arc<Budget>, status: Option<MemberStatus>) -> Self {
        budget.inboxes.fetch_add(1, Ordering::Relaxed);
        let is_standby = owner.is_standby;
        let queue = InboxQueue { is_standby, is_announced_behind: is_standby, ..InboxQueue::default() };

        Self { owner, max_bytes, budget, queue: Mutex::new(queue), status }
    }

    /// Makes a standby an ordinary member of its group.
    pub(super) fn activate(&self) {
        let mut queue = self.queue.lock();
        queue.is_standby = false;
        self.announce_backlog(&mut queue);
    }

    /// Returns whether the subscriber may read a channel. With a wildcard subscription it may be allowed only some of
    /// the matching channels.
    pub(super) fn may_read(&self, kind: Kind, channel: &str) -> bool {
        self.owner.access.allows(&self.owner.client, kind, channel, Action::Read)
    }

    pub(super) fn client(&self) -> &str {
        &self.owner.client
    }

    pub(super) fn group(&self) -> &str {
        &self.owner.group
    }

    /// Appends the `frames` that fit and drops the others.
    pub(super) fn push(&self, frames: impl Iterator<Item = Arc<QueuedFrame>>) -> PushOutcome {
        let mut outcome = PushOutcome::default();
        let (waker, starts_episode) = {
            let mut queue = self.queue.lock();
            if queue.closed {
                return outcome;
            }
            for frame in frames {
                if self.append(&mut queue, frame) {
                    outcome.taken += 1;
                } else {
                    outcome.dropped += 1;
                }
            }
            self.announce_backlog(&mut queue);
            let starts_episode = queue.dropped == 0 && outcome.dropped > 0;
            queue.dropped += outcome.dropped;
            (if outcome.taken > 0 { queue.waker.take() } else { None }, starts_episode)
        };
        if starts_episode {
            let Owner { client, channel, group, .. } = &self.owner;
            tracing::warn!(
                client,
                channel,
                group,
                "subscriber is too slow; dropping the messages that do not fit into its buffer"
            );
        }
        if let Some(waker) = waker {
            waker.wake();
        }
        outcome
    }

    fn append(&self, queue: &mut InboxQueue, frame: Arc<QueuedFrame>) -> bool {
        let bytes = queue.bytes + frame.size;
        // An empty queue accepts any frame, even one that is larger than the limit.
        let fits = queue.bytes == 0 || bytes <= self.max_bytes.min(self.budget.inbox_limit());
        if fits {
            queue.bytes = bytes;
            queue.frames.push_back(frame);
        }
        fits
    }

    /// Returns whether the queue is so full that another member of the group should be preferred.
    pub(super) fn is_behind(&self) -> bool {
        let queue = self.queue.lock();
        queue.closed || queue.is_standby || queue.bytes > self.max_bytes / 2
    }

    /// Tells the other nodes when the subscriber falls behind, and when it has worked off half of that backlog.
    fn announce_backlog(&self, queue: &mut InboxQueue) {
        let Some(status) = &self.status else { return };
        let threshold = if queue.is_announced_behind { self.max_bytes / 4 } else { self.max_bytes / 2 };
        let is_behind = queue.is_standby || queue.bytes > threshold;

        if std::mem::replace(&mut queue.is_announced_behind, is_behind) != is_behind {
            status.set_behind(is_behind);
        }
    }

    /// Takes a batch of queued frames. Returns `None` if the inbox is closed and empty.
    fn poll_take(&self, batch: &mut TakenFrames, cx: &mut Context<'_>) -> Poll<Option<()>> {
        let mut queue = self.queue.lock();
        queue.bytes -= std::mem::take(&mut batch.bytes);
        self.announce_backlog(&mut queue);
        if queue.frames.is_empty() {
            if queue.closed {
                return Poll::Ready(None);
            }
            if !queue.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                queue.waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        if queue.frames.len() <= MAX_BATCH_FRAMES && queue.bytes <= MAX_BATCH_BYTES {
            std::mem::swap(&mut queue.frames, &mut batch.frames);
            batch.bytes = queue.bytes;
        }
        while batch.frames.len() < MAX_BATCH_FRAMES && batch.bytes < MAX_BATCH_BYTES {
            let Some(frame) = queue.frames.pop_front() else { break };
            batch.bytes += frame.size;
            batch.frames.push_back(frame);
        }
        if queue.frames.is_empty() && queue.frames.capacity() > IDLE_CAPACITY {
            queue.frames.shrink_to(IDLE_CAPACITY);
        }
        let ends_episode = queue.dropped > 0 && queue.bytes <= self.max_bytes / 2;
        let dropped = if ends_episode { std::mem::take(&mut queue.dropped) } else { 0 };
        drop(queue);
        if ends_episode {
            let Owner { client, channel, group, .. } = &self.owner;
            tracing::warn!(client, channel, group, dropped, "slow subscriber has caught up");
        }
        Poll::Ready(Some(()))
    }

    /// Rejects further frames. Queued frames can still be read.
    pub(super) fn close(&self) {
        let waker = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Discards the queued frames, because the subscriber is gone.
    fn discard(&self) {
        let frames = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.bytes = 0;
            std::mem::take(&mut queue.frames)
        };
        // Drop them outside the lock. There may be very many, and senders must not wait.
        drop(frames);
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.budget.inboxes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The frames that a subscriber has taken and not written yet.
#[derive(Debug, Default)]
struct TakenFrames {
    frames: VecDeque<Arc<QueuedFrame>>,
    bytes: usize,
}

/// The single receiving end of an inbox. Dropping it discards the queued frames.
#[derive(Debug)]
pub(super) struct InboxReader {
    inbox: Arc<Inbox>,
    batch: TakenFrames,
}

impl InboxReader {
    pub(super) fn new(inbox: Arc<Inbox>) -> Self {
        Self { inbox, batch: TakenFrames::default() }
    }

    pub(super) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// Returns the next frame, or `None` if the inbox is closed and empty.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        loop {
            if let Some(frame) = self.batch.frames.pop_front() {
                return Poll::Ready(Some(QueuedFrame::take(frame)));
            }
            match self.inbox.poll_take(&mut self.batch, cx) {
                Poll::Ready(Some(())) => {}
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl Drop for InboxReader {
    fn drop(&mut self) {
        self.inbox.discard();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::task::noop_waker_ref;
    use kubemq_formats::codec::EventRecord;

    use super::*;

    fn frame(number: usize, size: usize) -> Frame {
        let body = Bytes::from(vec![7; size]);
        Frame::event(EventRecord { event_id: number.to_string(), body, ..EventRecord::default() })
    }

    fn inbox(max_bytes: usize, budget: &Arc<Budget>) -> InboxReader {
        let access = Access::default();
        let owner = Owner { client: "c".into(), channel: "a".into(), group: "".into(), access, is_standby: false };
        InboxReader::new(Arc::new(Inbox::new(owner, max_bytes, Arc::clone(budget), None)))
    }

    fn next(reader: &mut InboxReader) -> Poll<Option<Frame>> {
        reader.poll_next(&mut Context::from_waker(noop_waker_ref()))
    }

    fn give(reader: &InboxReader, frames: impl IntoIterator<Item = Frame>) -> (u64, u64) {
        let frames = frames.into_iter().map(|frame| QueuedFrame::new(frame, &reader.inbox.budget));
        let PushOutcome { taken, dropped } = reader.inbox.push(frames);
        (taken, dropped)
    }

    #[test]
    fn frames_are_read_in_order_and_free_their_memory() {
        let budget = Budget::new(usize::MAX);
        let mut reader = inbox(1 << 20, &budget);
        assert_eq!(next(&mut reader), Poll::Pending);
        assert_eq!(give(&reader, (0..2000).map(|number| frame(number, 10))), (2000, 0));
        for number in 0..2000 {
            assert_eq!(next(&mut reader), Poll::Ready(Some(frame(number, 10))));
        }
        assert!(reader.inbox.queue.lock().bytes > 0, "frames count until they are known to be written");
        assert_eq!(next(&mut reader), Poll::Pending);
        assert_eq!((budget.used(), reader.inbox.queue.lock().bytes), (0, 0));
    }

    #[test]
    fn an_overflow_affects_only_the_slow_subscriber() {
        let budget = Budget::new(usize::MAX);
        let mut slow = inbox(4096, &budget);
        let mut quick = inbox(4096, &budget);
        let mut dropped = 0;
        for number in 0..100 {
            dropped += give(&slow, [frame(number, 512)]).1;
            assert_eq!(give(&quick, [frame(number, 512)]), (1, 0));
            assert_eq!(next(&mut quick), Poll::Ready(Some(frame(number, 512))));
            assert_eq!(next(&mut quick), Poll::Pending);
        }
        let each = frame(10, 512).len() + FRAME_OVERHEAD_BYTES;
        assert_eq!(dropped, 100 - (4096 / each) as u64);
        assert!(slow.inbox.is_behind() && !quick.inbox.is_behind());
        assert!(slow.inbox.queue.lock().bytes <= 4096);
        assert_eq!(next(&mut slow), Poll::Ready(Some(frame(0, 512))), "the oldest are kept");
    }

    #[test]
    fn a_drop_episode_ends_when_the_queue_drains() {
        let budget = Budget::new(usize::MAX);
        let mut reader = inbox(4096, &budget);
        assert!(give(&reader, (0..100).map(|number| frame(number, 512))).1 > 0);
        assert!(reader.inbox.queue.lock().dropped > 0);
        while next(&mut reader).is_ready() {}
        assert_eq!(give(&reader, [frame(1, 512)]), (1, 0));
        assert!(next(&mut reader).is_ready());
        assert_eq!(reader.inbox.queue.lock().dropped, 0);
    }

    #[test]
    fn one_frame_fits_whatever_its_size() {
        let budget = Budget::new(usize::MAX);
        let mut reader = inbox(4096, &budget);
        assert_eq!(give(&reader, [frame(0, 100_000), frame(1, 1)]), (1, 1));
        assert_eq!(next(&mut reader), Poll::Ready(Some(frame(0, 100_000))));
    }

    #[test]
    fn each_inbox_keeps_a_fraction_of_an_exhausted_budget() {
        let budget = Budget::new(40_000);
        let stalled: Vec<InboxReader> = (0..9).map(|_| inbox(20_000, &budget)).collect();
        let mut quick = inbox(20_000, &budget);
        let mut dropped = 0;
        for number in 0..100 {
            dropped += stalled.iter().map(|reader| give(reader, [frame(number, 512)]).1).sum::<u64>();
            assert_eq!(give(&quick, [frame(number, 512)]), (1, 0), "a fast subscriber loses nothing");
            assert!(next(&mut quick).is_ready() && next(&mut quick).is_pending());
        }
        assert!(dropped > 0);
        // At most the budget, plus a tenth of it for each inbox.
        assert!(budget.used() <= 2 * 40_000, "{}", budget.used());
        drop(stalled);
        assert_eq!(budget.used(), 0, "dropping a subscriber frees its queued frames");
    }

    #[test]
    fn a_shared_frame_is_charged_once() {
        let budget = Budget::new(100_000);
        let mut readers: Vec<InboxReader> = (0..1000).map(|_| inbox(1 << 20, &budget)).collect();
        let held = QueuedFrame::new(frame(0, 50_000), &budget);
        for reader in &readers {
            assert_eq!(reader.inbox.push(std::iter::once(Arc::clone(&held))), PushOutcome { taken: 1, dropped: 0 });
        }
        drop(held);
        assert_eq!(budget.used(), frame(0, 50_000).len() + FRAME_OVERHEAD_BYTES);
        for reader in &mut readers {
            assert_eq!(next(reader), Poll::Ready(Some(frame(0, 50_000))));
        }
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_closed_inbox_drains_and_accepts_nothing() {
        let budget = Budget::new(usize::MAX);
        let mut reader = inbox(4096, &budget);
        give(&reader, [frame(0, 1)]);
        reader.inbox.close();
        assert_eq!(give(&reader, [frame(1, 1)]), (0, 0));
        assert_eq!(next(&mut reader), Poll::Ready(Some(frame(0, 1))));
        assert_eq!(next(&mut reader), Poll::Ready(None));
    }
}
