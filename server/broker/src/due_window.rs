//! A bounded, sorted window over the delayed messages that are due next, which the leader uses to release them. It is
//! not part of the replicated state: the result of `apply` never depends on it.
//!
//! A scan fills it from the blocks, in the order of their earliest due times. The scan waits at an evicted block and
//! continues from there once that is reloaded, so it never needs two blocks in memory at once.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::DUE_WINDOW_TIMERS;
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::timer::{BUCKET_NANOS, Scheduled, Timer, TimerKey, TimerRef};

/// Max number of evicted blocks to request at once.
pub(crate) const MAX_RELOAD_BLOCKS: usize = 256;

/// The queues whose timers a window has.
#[derive(Debug)]
enum Scope {
    Except(BTreeSet<ChannelId>),
    Only(ChannelId),
}

impl Default for Scope {
    fn default() -> Self {
        Self::Except(BTreeSet::new())
    }
}

/// The delayed messages that are due first.
#[derive(Debug, Default)]
pub(crate) struct DueWindow {
    scope: Scope,
    /// The exclusive end of the window. Every unreleased timer of its queues before this key is in `timers`.
    until: TimerKey,
    /// Where the window will end once the scan is complete.
    goal: TimerKey,
    /// The first block that the scan has not read.
    cursor: TimerKey,
    /// The window, followed by the timers before `goal` that the scan has found so far.
    timers: BTreeMap<TimerKey, Scheduled>,
}

impl DueWindow {
    /// Adds a new or a scanned timer if it comes before the goal. A full window gives up its last timer.
    pub(crate) fn add(&mut self, timer: &Timer) {
        if timer.key() >= self.goal || !self.includes(timer.scheduled.channel) {
            return;
        }

        self.timers.insert(timer.key(), timer.scheduled);
        if self.timers.len() > self.max_timers()
            && let Some((last, _)) = self.timers.pop_last()
        {
            self.goal = last;
            self.until = self.until.min(last);
        }
    }

    /// Removes a released timer.
    pub(crate) fn remove(&mut self, key: TimerKey) {
        self.timers.remove(&key);
    }

    fn includes(&self, queue: ChannelId) -> bool {
        match &self.scope {
            Scope::Except(others) => !others.contains(&queue),
            Scope::Only(own) => *own == queue,
        }
    }

    fn max_timers(&self) -> usize {
        match self.scope {
            Scope::Except(_) => DUE_WINDOW_TIMERS,
            Scope::Only(_) => DUE_WINDOW_TIMERS / 4,
        }
    }

    /// Leaves out a queue from now on, and returns a window for that queue alone. It has no timer before `first`.
    pub(crate) fn split_off(&mut self, queue: ChannelId, first: TimerKey) -> Self {
        if let Scope::Except(others) = &mut self.scope {
            others.insert(queue);
        }
        self.timers.retain(|_, scheduled| scheduled.channel != queue);

        Self { scope: Scope::Only(queue), until: first, goal: first, ..Self::default() }
    }

    /// Includes a queue again. It has no timer before `first`, from where the next scan continues.
    pub(crate) fn rejoin(&mut self, queue: ChannelId, first: TimerKey) {
        if let Scope::Except(others) = &mut self.scope {
            others.remove(&queue);
        }

        self.until = self.until.min(first);
        self.goal = self.until;
        self.timers.split_off(&self.until);
    }

    /// Returns the timers that are due at `now`, each with its queue.
    pub(crate) fn due(&self, now: u64) -> impl Iterator<Item = (ChannelId, TimerRef)> + '_ {
        let due = self.timers.range(..self.until).take_while(move |((due, _), _)| *due <= now);
        due.map(|(key, scheduled)| (scheduled.channel, scheduled.reference(*key)))
    }

    /// Returns the due time of the first timer.
    pub(crate) fn first(&self) -> Option<u64> {
        self.timers.range(..self.until).next().map(|((due, _), _)| *due)
    }

    /// Returns the exclusive end of the window.
    pub(crate) fn until(&self) -> TimerKey {
        self.until
    }

    /// Returns the first block that the scan has not read, or `None` if the scan is complete.
    pub(crate) fn cursor(&self) -> Option<TimerKey> {
        (self.until < self.goal).then_some(self.cursor)
    }

    /// Whether the window is less than half full.
    pub(crate) fn has_capacity(&self) -> bool {
        self.timers.len() < self.max_timers() / 2
    }

    /// Whether a scan should start: the last one is complete, the window has capacity, and it does not reach beyond
    /// `now` plus half of `ahead`.
    pub(crate) fn needs_refill(&self, now: u64, ahead: u64) -> bool {
        self.cursor().is_none() && self.has_capacity() && self.until.0 <= now.saturating_add(ahead / 2)
    }

    /// Whether the scan looks for timers with this key.
    pub(crate) fn wants(&self, key: TimerKey) -> bool {
        key < self.goal
    }

    /// Whether the window has all timers that are due up to the time `latest`.
    pub(crate) fn covers(&self, latest: u64) -> bool {
        latest < self.until.0
    }

    /// Whether a block whose timers are due between `earliest` and `latest` will be scanned soon.
    pub(crate) fn needs(&self, earliest: u64, latest: u64) -> bool {
        earliest <= self.goal.0 && !self.covers(latest)
    }

    /// Starts a scan for timers that are due before `limit`.
    pub(crate) fn start_scan(&mut self, limit: u64) {
        self.goal = self.until.max((limit, Reference::default()));
        self.cursor = (self.until.0 - self.until.0 % BUCKET_NANOS, Reference::default());
    }

    /// Interrupts the scan at an evicted block. That holds no timer before its key, and neither do the later ones.
    pub(crate) fn wait_at(&mut self, block: TimerKey) {
        debug_assert!(self.wants(block));
        self.cursor = block;
        self.until = self.until.max(block);
    }

    /// Records that the scan has read every block that it wants.
    pub(crate) fn finish_scan(&mut self) {
        self.until = self.goal;
    }
}
