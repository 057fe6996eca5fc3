//! Finds the delayed messages that the leader releases next.
//!
//! A queue that has no memory for more released messages is held back. Its timers would fill the common window, so it
//! gets a window of its own until none of them is due any more.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Bucket, SealedTimers, Timers};
use crate::due_window::{DueWindow, MAX_RELOAD_BLOCKS};
use crate::effect::BlockKey;
use crate::limits::MAX_HELD_BACK_QUEUES;
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::timer::{BUCKET_NANOS, TimerRef};

type Buckets = BTreeMap<u64, Arc<Bucket>>;

/// The delayed messages to release now, and the blocks needed to continue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// The due messages, in the order in which they should be released. No evicted timer of its queue comes before any.
    pub timers: Vec<TimerRef>,
    /// When to poll again if nothing is due, in nanoseconds. `None` if there are no delayed messages. While messages are
    /// held back, it may be in the past, and does not say when they can go on.
    pub next_poll: Option<u64>,
    /// The blocks that must be reloaded before any later message can be released, in the order in which they are
    /// needed.
    pub evicted: Vec<BlockKey>,
    /// Whether due messages are left out, because their queue may not take any.
    pub holds_back: bool,
}

impl Timers {
    /// Returns up to `max` timers that are due at `now`, of the queues that `may_release` accepts. Also looks `ahead`
    /// nanoseconds into the future for evicted blocks that must be reloaded.
    pub(crate) fn due(&mut self, now: u64, ahead: u64, max: usize, may_release: impl Fn(ChannelId) -> bool) -> Due {
        self.rejoin_queues(now, ahead);
        let has_blocked_timers = self.split_off_queues(now, ahead, max, &may_release);

        let releasable = self.held_back.iter().filter(|(queue, _)| may_release(**queue)).map(|(_, window)| window);
        let ready = std::iter::once(&self.window).chain(releasable);
        let ready: Vec<&DueWindow> = ready.filter(|window| window.due(now).next().is_some()).collect();
        // Equal shares keep a long backlog from holding up the other queues.
        let share = max.div_ceil(ready.len().max(1));
        let due = ready.iter().flat_map(|window| window.due(now).filter(|(queue, _)| may_release(*queue)).take(share));

        let windows = std::iter::once(&self.window).chain(self.held_back.values());
        Due {
            timers: due.map(|(_, timer)| timer).take(max).collect(),
            next_poll: self.next_poll(ahead),
            evicted: windows.flat_map(|window| awaited_blocks(&self.buckets, window)).take(MAX_RELOAD_BLOCKS).collect(),
            holds_back: has_blocked_timers || self.held_back.keys().any(|queue| !may_release(*queue)),
        }
    }

    /// Refills the windows of the queues that were held back, and returns those with nothing due to the common one.
    fn rejoin_queues(&mut self, now: u64, ahead: u64) {
        self.held_back.retain(|queue, window| {
            refill(&self.buckets, window, now, ahead);

            let has_caught_up = window.until().0 > now && window.due(now).next().is_none();
            if has_caught_up {
                self.window.rejoin(*queue, (now + 1, Reference::default()));
            }
            !has_caught_up
        });
    }

    /// Refills the common window until its first `max` due timers may be released. Returns true if some of them may not,
    /// because too many queues are held back already.
    fn split_off_queues(&mut self, now: u64, ahead: u64, max: usize, may_release: impl Fn(ChannelId) -> bool) -> bool {
        loop {
            refill(&self.buckets, &mut self.window, now, ahead);

            let blocked = self.window.due(now).take(max).find(|(queue, _)| !may_release(*queue));
            let Some((queue, first)) = blocked else { return false };
            if self.held_back.len() >= MAX_HELD_BACK_QUEUES {
                return true;
            }

            let window = self.window.split_off(queue, (first.due, Reference::new(first.entry, first.part)));
            self.held_back.insert(queue, window);
        }
    }

    /// Returns the window that is responsible for the timers of a queue.
    pub(super) fn window_of(&mut self, queue: ChannelId) -> &mut DueWindow {
        self.held_back.get_mut(&queue).unwrap_or(&mut self.window)
    }

    /// Continues the scans that wait for an evicted block.
    pub(super) fn continue_scans(&mut self) {
        for window in std::iter::once(&mut self.window).chain(self.held_back.values_mut()) {
            continue_scan(&self.buckets, window);
        }
    }

    /// Returns when to poll next: when the first timer in the window is due, or somewhat before a timer that still has
    /// to be scanned is due.
    fn next_poll(&self, ahead: u64) -> Option<u64> {
        let until = self.window.until().0;
        let first = self.window.first();
        if first.is_some() && !self.window.has_capacity() {
            return first;
        }
        let beyond = self.buckets.range(until / BUCKET_NANOS..).find_map(|(_, bucket)| bucket.earliest());
        let beyond = beyond.map(|earliest| earliest.max(until).saturating_sub(ahead / 2));
        first.into_iter().chain(beyond).min()
    }
}

/// Continues the scan of a window, and starts the next one if that is needed.
fn refill(buckets: &Buckets, window: &mut DueWindow, now: u64, ahead: u64) {
    continue_scan(buckets, window);
    if window.needs_refill(now, ahead) {
        window.start_scan(now.saturating_add(ahead));
        continue_scan(buckets, window);
    }
}

/// Fills a window, until its scan is complete or reaches an evicted block.
fn continue_scan(buckets: &Buckets, window: &mut DueWindow) {
    let Some(cursor) = window.cursor() else { return };

    for (number, bucket) in buckets.range(cursor.0 / BUCKET_NANOS..) {
        if !window.wants((number * BUCKET_NANOS, Reference::default())) {
            break;
        }
        if let Some(evicted) = bucket.scan_into(window, cursor) {
            return window.wait_at(evicted);
        }
    }
    window.finish_scan();
}

/// Returns the evicted blocks among those that the scan of a window reads next.
fn awaited_blocks(buckets: &Buckets, window: &DueWindow) -> Vec<BlockKey> {
    let Some(cursor) = window.cursor() else { return Vec::new() };
    let number = cursor.0 / BUCKET_NANOS;
    let Some(bucket) = buckets.get(&number) else { return Vec::new() };

    let is_awaited = |block: &SealedTimers| block.timers.is_none() && !window.covers(block.latest);
    let next = bucket.order.range(cursor..).take(MAX_RELOAD_BLOCKS).take_while(|key| window.wants(**key));
    let awaited = next.filter(|(_, first)| bucket.sealed.get(first).is_some_and(is_awaited));
    awaited.map(|(_, first)| BlockKey::Timers { bucket: number, first: first.word() }).collect()
}
