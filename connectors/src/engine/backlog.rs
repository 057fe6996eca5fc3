//! The messages that a source holds for the target, and which of them may be sent next without breaking their order.
//!
//! A message that cannot be sent when its turn comes is *set aside*: it is blocked by an earlier message of its key, or
//! postponed by a `Retry-After`. Finding the next message therefore does not depend on the backlog of any key.

use std::collections::{BTreeMap, VecDeque};

use super::job::{Job, Payload, Rank};
use crate::binding::Order;
use crate::runtime::Instant;
use crate::{Batching, transform};

/// Fetching stops while this many messages are backing off or waiting to be settled.
pub const MAX_PENDING_MESSAGES: usize = 1024;

pub(super) struct Backlog<P> {
    order: Order,
    batching: Batching,
    /// The messages that wait for their turn, by priority and position.
    waiting: VecDeque<Job<P>>,
    waiting_bytes: usize,
    /// Failed batches, by the time of their retry and their position.
    backing_off: BTreeMap<(Instant, u64), Vec<Job<P>>>,
    /// The messages that must not be sent before a time, by that time and their position.
    postponed: BTreeMap<(Instant, u64), Job<P>>,
    /// The messages behind an earlier one of their key, by key. That one is either busy or in `waiting`.
    blocked: BTreeMap<String, BTreeMap<Rank, Job<P>>>,
    /// The postponed and the blocked messages. Their size includes their tags.
    set_aside: Volume,
    /// How many messages of each ordering key are in flight, backing off or postponed.
    busy_keys: BTreeMap<String, usize>,
}

/// A number of messages and their size.
#[derive(Clone, Copy, Default)]
pub(super) struct Volume {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Volume {
    fn add(&mut self, job: &Job<impl Payload>) {
        self.messages += 1;
        self.bytes += transform::size(job.payload.message());
    }

    fn remove(&mut self, job: &Job<impl Payload>) {
        self.messages -= 1;
        self.bytes -= transform::size(job.payload.message());
    }
}

impl<P: Payload> Backlog<P> {
    pub(super) fn new(order: Order, batching: Batching) -> Self {
        Self {
            order,
            batching,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            backing_off: BTreeMap::new(),
            postponed: BTreeMap::new(),
            blocked: BTreeMap::new(),
            set_aside: Volume::default(),
            busy_keys: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.backing_off.is_empty() && self.set_aside.messages == 0
    }

    pub(super) fn waiting(&self) -> Volume {
        Volume { messages: self.waiting.len(), bytes: self.waiting_bytes }
    }

    pub(super) fn backing_off(&self) -> Volume {
        let jobs = || self.backing_off.values().flatten();
        Volume { messages: jobs().count(), bytes: jobs().map(Job::bytes).sum() }
    }

    pub(super) fn set_aside(&self) -> Volume {
        self.set_aside
    }

    pub(super) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Returns the messages that are backing off or postponed, each with the time of its retry.
    pub(super) fn retries(&self) -> impl Iterator<Item = (&Job<P>, Instant)> {
        let backing_off =
            self.backing_off.iter().flat_map(|((retry_at, _), jobs)| jobs.iter().map(move |job| (job, *retry_at)));
        backing_off.chain(self.postponed.iter().map(|((end, _), job)| (job, *end)))
    }

    /// Adds a message at its position.
    pub(super) fn insert(&mut self, job: Job<P>) {
        self.waiting_bytes += job.bytes();
        match self.waiting.back() {
            Some(last) if last.rank() > job.rank() => {
                let index = self.waiting.partition_point(|other| other.rank() < job.rank());
                self.waiting.insert(index, job);
            }
            _ => self.waiting.push_back(job),
        }
    }

    /// Returns messages that were taken to their positions, so that they form new batches.
    pub(super) fn put_back(&mut self, jobs: Vec<Job<P>>) {
        for job in jobs.into_iter().rev() {
            self.release(&job);
            self.insert(job);
        }
    }

    /// Keeps a batch that was taken until its retry. The messages that must stay behind it keep waiting.
    pub(super) fn back_off(&mut self, jobs: Vec<Job<P>>, retry_at: Instant) {
        if let Some(first) = jobs.first() {
            self.backing_off.insert((retry_at, first.position), jobs);
        }
    }

    /// Keeps messages that were taken until `end`. The messages that must stay behind them keep waiting.
    pub(super) fn postpone(&mut self, jobs: Vec<Job<P>>, end: Instant) {
        for job in jobs {
            self.set_aside.add(&job);
            self.postponed.insert((end, job.position), job);
        }
    }

    /// Returns the postponed messages whose time has come to their positions.
    pub(super) fn resume_due(&mut self, now: Instant) {
        let jobs = self.postponed.extract_if(..=(now, u64::MAX), |_, _| true).map(|(_, job)| job).collect();
        self.resume(jobs);
    }

    /// Returns the postponed messages that match to their positions early.
    pub(super) fn resume_matching(&mut self, matches: impl Fn(&Job<P>) -> bool) {
        let jobs = self.postponed.extract_if(.., |_, job| matches(job)).map(|(_, job)| job).collect();
        self.resume(jobs);
    }

    fn resume(&mut self, jobs: Vec<Job<P>>) {
        if jobs.is_empty() {
            return;
        }

        for job in &jobs {
            self.set_aside.remove(job);
            self.release(job);
            self.waiting_bytes += job.bytes();
        }

        // They may be thousands, which are too many to insert one by one.
        self.waiting.extend(jobs);
        self.waiting.make_contiguous().sort_by_key(Job::rank);
    }

    /// Returns when the first postponed message is due.
    pub(super) fn next_resumption(&self) -> Option<Instant> {
        self.postponed.first_key_value().map(|((end, _), _)| *end)
    }

    /// Lets the messages proceed that had to stay behind one that was taken.
    pub(super) fn release(&mut self, job: &Job<P>) {
        let Some(key) = job.ordering_key(&self.order) else { return };
        if let Some(count) = self.busy_keys.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.busy_keys.remove(key);
            }
        }
        self.unblock(key);
    }

    /// Returns whether a waiting message must stay behind another one that is not waiting.
    fn is_blocked(&self, job: &Job<P>) -> bool {
        let Some(key) = job.ordering_key(&self.order) else { return false };
        let first_blocked = self.blocked.get(key).and_then(|jobs| jobs.keys().next());

        self.busy_keys.contains_key(key) || first_blocked.is_some_and(|first| *first < job.rank())
    }

    fn block(&mut self, job: Job<P>) {
        let key = job.ordering_key(&self.order).unwrap_or_default().to_owned();

        self.set_aside.add(&job);
        self.blocked.entry(key).or_default().insert(job.rank(), job);
    }

    /// Returns one batch of a key's blocked messages to their positions, unless the key is busy.
    fn unblock(&mut self, key: &str) {
        let Some(blocked) = self.blocked.get_mut(key).filter(|_| !self.busy_keys.contains_key(key)) else { return };
        let first = std::iter::from_fn(|| blocked.pop_first()).take(self.batching.max_messages);
        let jobs: Vec<Job<P>> = first.map(|(_, job)| job).collect();
        if blocked.is_empty() {
            self.blocked.remove(key);
        }

        for job in jobs.into_iter().rev() {
            self.set_aside.remove(&job);
            self.insert(job);
        }
    }

    /// Takes a batch whose backoff has elapsed.
    pub(super) fn take_retry(&mut self, now: Instant) -> Option<Vec<Job<P>>> {
        self.backing_off.first_entry().filter(|entry| entry.key().0 <= now).map(|entry| entry.remove())
    }

    /// Takes the first messages that do not have to stay behind others, as many as fit in a batch.
    pub(super) fn take_waiting(&mut self, now: Instant) -> Option<Vec<Job<P>>> {
        if self.order == Order::Strict && !self.busy_keys.is_empty() || self.collects_until(now).is_some() {
            return None;
        }
        let mut jobs = Vec::new();
        let mut bytes = 0;
        let mut max_messages = self.batching.max_messages;
        while jobs.len() < max_messages
            && let Some(job) = self.waiting.pop_front()
        {
            if self.is_blocked(&job) {
                self.waiting_bytes -= job.bytes();
                self.block(job);
                continue;
            }
            if !jobs.is_empty() && (jobs.len() >= job.max_batch || bytes + job.bytes() > self.batching.max_bytes) {
                self.waiting.push_front(job);
                break;
            }
            max_messages = max_messages.min(job.max_batch);
            bytes += job.bytes();
            jobs.push(job);
        }
        self.waiting_bytes -= bytes;
        for key in jobs.iter().filter_map(|job| job.ordering_key(&self.order)) {
            *self.busy_keys.entry(key.to_owned()).or_default() += 1;
        }
        (!jobs.is_empty()).then_some(jobs)
    }

    /// Takes one message that is backing off, postponed or waiting, and lets those behind it proceed.
    pub(super) fn take_one(&mut self, matches: impl Fn(&Job<P>) -> bool) -> Option<Job<P>> {
        let found = self.backing_off.iter().find_map(|(key, jobs)| Some((*key, jobs.iter().position(&matches)?)));
        if let Some((key, index)) = found {
            let mut jobs = self.backing_off.remove(&key)?;
            let job = jobs.remove(index);
            self.back_off(jobs, key.0);
            self.release(&job);
            return Some(job);
        }

        let postponed = self.postponed.extract_if(.., |_, job| matches(job)).next();
        if let Some((_, job)) = postponed {
            self.set_aside.remove(&job);
            self.release(&job);
            return Some(job);
        }

        let index = self.waiting.iter().position(matches)?;
        let job = self.waiting.remove(index)?;
        self.forget_waiting(&job);
        Some(job)
    }

    /// Returns the waiting messages that do not have to stay behind one that is in flight or backing off.
    pub(super) fn unblocked(&self) -> impl Iterator<Item = &Job<P>> {
        self.waiting.iter().filter(|job| !self.is_blocked(job))
    }

    /// Returns the priority of the first waiting message.
    pub(super) fn first_priority(&self) -> Option<u8> {
        self.waiting.front().map(|job| job.priority)
    }

    /// Takes the last waiting messages until the others fit in `max`. The first one stays, as do those that were tried
    /// and those that precede blocked ones.
    pub(super) fn take_excess(&mut self, max: Volume) -> Vec<Job<P>> {
        let mut jobs = Vec::new();
        while self.waiting.len() > 1 && (self.waiting.len() > max.messages || self.waiting_bytes > max.bytes) {
            if self.waiting.back().is_some_and(|job| job.has_failed() || self.precedes_blocked(job)) {
                break;
            }
            jobs.extend(self.waiting.pop_back().inspect(|job| self.waiting_bytes -= job.bytes()));
        }

        jobs
    }

    fn precedes_blocked(&self, job: &Job<P>) -> bool {
        let blocked = job.ordering_key(&self.order).and_then(|key| self.blocked.get(key));
        blocked.and_then(BTreeMap::last_key_value).is_some_and(|(last, _)| job.rank() < *last)
    }

    /// Takes all messages that match and are not in flight, and lets those behind them proceed.
    pub(super) fn take_matching(&mut self, matches: impl Fn(&Job<P>) -> bool) -> Vec<Job<P>> {
        let mut busy = Vec::new();
        self.backing_off.retain(|_, jobs| {
            busy.extend(jobs.extract_if(.., |job| matches(job)));
            !jobs.is_empty()
        });
        for (_, job) in self.postponed.extract_if(.., |_, job| matches(job)) {
            self.set_aside.remove(&job);
            busy.push(job);
        }

        let mut blocked = Vec::new();
        self.blocked.retain(|_, jobs| {
            blocked.extend(jobs.extract_if(.., |_, job| matches(job)).map(|(_, job)| job));
            !jobs.is_empty()
        });
        blocked.iter().for_each(|job| self.set_aside.remove(job));

        let (waiting, kept): (VecDeque<Job<P>>, _) = self.waiting.drain(..).partition(&matches);
        self.waiting = kept;
        waiting.iter().for_each(|job| self.forget_waiting(job));
        busy.iter().for_each(|job| self.release(job));

        busy.into_iter().chain(waiting).chain(blocked).collect()
    }

    /// Accounts for a message that has left `waiting` without being sent.
    fn forget_waiting(&mut self, job: &Job<P>) {
        self.waiting_bytes -= job.bytes();
        if let Some(key) = job.ordering_key(&self.order) {
            self.unblock(key);
        }
    }

    /// Returns the next time at which a batch becomes ready by itself.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let retry_at = self.backing_off.first_key_value().map(|((retry_at, _), _)| *retry_at);
        retry_at.into_iter().chain(self.collects_until(now)).min()
    }

    /// Returns when the waiting messages are old enough, if the target collects messages and its batch is not full.
    fn collects_until(&self, now: Instant) -> Option<Instant> {
        let Batching { max_messages, max_bytes, max_age } = self.batching;
        let first = self.waiting.front().filter(|first| !max_age.is_zero() && first.max_batch == usize::MAX)?;
        let is_full = self.waiting.len() >= max_messages || self.waiting_bytes >= max_bytes;
        Some(first.arrived_at + max_age).filter(|deadline| !is_full && *deadline > now)
    }
}
