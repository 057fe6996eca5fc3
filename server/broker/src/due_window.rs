//! A bounded, sorted window over the delayed messages that are due next, which the leader uses to release them. It is
//! filled from resident blocks, stops at the first evicted block, and reports the blocks that must be reloaded. It is
//! not part of the replicated state: the result of `apply` never depends on it.

use std::collections::{BTreeMap, BinaryHeap};

use crate::effect::BlockKey;
use crate::limits::DUE_WINDOW_TIMERS;
use crate::reference::Reference;
use crate::timer::{Scheduled, Timer, TimerKey, TimerRef};

/// Max number of evicted blocks to request at once.
pub(crate) const MAX_RELOAD_BLOCKS: usize = 256;

/// The delayed messages that are due first.
#[derive(Debug, Default)]
pub(crate) struct DueWindow {
    /// The exclusive end of the window. Every unreleased timer before this key is in the window.
    until: TimerKey,
    /// The time up to which the last scan looked.
    limit: u64,
    timers: BTreeMap<TimerKey, Scheduled>,
    /// Evicted blocks that must be reloaded before the window can advance, in the order in which they are needed.
    evicted: Vec<BlockKey>,
}

impl DueWindow {
    /// Adds a new timer if it falls within the window.
    pub(crate) fn add(&mut self, timer: &Timer) {
        if timer.key() >= self.until {
            return;
        }
        self.timers.insert(timer.key(), timer.scheduled);
        if self.timers.len() > 2 * DUE_WINDOW_TIMERS {
            while self.timers.len() > DUE_WINDOW_TIMERS
                && let Some((last, _)) = self.timers.pop_last()
            {
                self.until = last;
            }
            // The window has shrunk, so the range after it must be scanned again.
            self.evicted.clear();
        }
    }

    /// Removes a released timer.
    pub(crate) fn remove(&mut self, key: TimerKey) {
        self.timers.remove(&key);
    }

    /// Returns up to `max` timers that are due at `now`.
    pub(crate) fn due(&self, now: u64, max: usize) -> Vec<TimerRef> {
        let due = self.timers.iter().take_while(|((due, _), _)| *due <= now).take(max);
        due.map(|(key, scheduled)| scheduled.reference(*key)).collect()
    }

    /// Returns the due time of the first timer.
    pub(crate) fn first(&self) -> Option<u64> {
        self.timers.first_key_value().map(|((due, _), _)| *due)
    }

    /// Returns the exclusive end of the window.
    pub(crate) fn until(&self) -> TimerKey {
        self.until
    }

    /// Returns the blocks that must be reloaded.
    pub(crate) fn evicted(&self) -> &[BlockKey] {
        &self.evicted
    }

    /// Whether the window is less than half full.
    pub(crate) fn has_capacity(&self) -> bool {
        self.timers.len() < DUE_WINDOW_TIMERS / 2
    }

    /// Whether the window should be refilled: it has capacity, and it does not reach beyond `now` plus half of `ahead`.
    pub(crate) fn needs_refill(&self, now: u64, ahead: u64) -> bool {
        self.has_capacity() && self.until.0 <= now.saturating_add(ahead / 2)
    }

    /// Whether a block whose timers are due between `earliest` and `latest` will be scanned soon.
    pub(crate) fn needs(&self, earliest: u64, latest: u64) -> bool {
        earliest < self.limit && latest >= self.until.0
    }

    /// Starts a scan for timers that are due before `limit`.
    pub(crate) fn start_scan(&mut self, limit: u64) -> WindowScan {
        self.limit = limit;
        self.evicted.clear();
        let capacity = DUE_WINDOW_TIMERS.saturating_sub(self.timers.len());
        WindowScan { from: self.until, limit, capacity, found: BinaryHeap::new(), evicted: Vec::new(), stop: None }
    }

    /// Adds the results of a scan to the window.
    pub(crate) fn finish_scan(&mut self, scan: WindowScan) {
        let WindowScan { from, limit, capacity, found, evicted, stop } = scan;
        let full = found.len() >= capacity;
        let last = found.peek().map(|(key, _)| (key.0, Reference::from_word(key.1.word().saturating_add(1))));
        let end = if full { last.unwrap_or(from) } else { (limit, Reference::default()) };
        let end = stop.map_or(end, |stop| end.min(stop)).max(from);
        self.timers.extend(found.into_iter().filter(|(key, _)| *key < end));
        self.until = end;
        self.evicted = evicted;
    }
}

/// A scan for the timers that follow the window.
#[derive(Debug)]
pub(crate) struct WindowScan {
    from: TimerKey,
    limit: u64,
    capacity: usize,
    /// A max-heap, so the latest timer found so far is on top.
    found: BinaryHeap<(TimerKey, Scheduled)>,
    evicted: Vec<BlockKey>,
    /// Timers at or after this key cannot be added, because an evicted block may hold earlier ones.
    stop: Option<TimerKey>,
}

impl WindowScan {
    /// Whether timers at or after `key` may still belong in the result.
    pub(crate) fn wants(&self, key: TimerKey) -> bool {
        let is_beyond_capacity =
            self.found.len() >= self.capacity && self.found.peek().is_none_or(|(last, _)| *last < key);
        key.0 < self.limit && !is_beyond_capacity && self.evicted.len() < MAX_RELOAD_BLOCKS
    }

    /// Whether an earlier scan already covered everything up to the time `latest`.
    pub(crate) fn already_covers(&self, latest: u64) -> bool {
        latest < self.from.0
    }

    /// Offers an unreleased timer to the scan.
    pub(crate) fn offer(&mut self, timer: &Timer) {
        let key = timer.key();
        let stopped = self.stop.is_some_and(|stop| key >= stop);
        if key < self.from || stopped || !self.wants(key) {
            return;
        }
        self.found.push((key, timer.scheduled));
        if self.found.len() > self.capacity {
            self.found.pop();
        }
    }

    /// Records an evicted block that holds no timer before `first`.
    pub(crate) fn record_evicted(&mut self, block: BlockKey, first: TimerKey) {
        self.stop = Some(self.stop.map_or(first, |stop| stop.min(first)));
        self.evicted.push(block);
    }
}
