//! The messages that a source holds for the target, and which of them may be sent next without breaking their order.

use std::collections::{BTreeMap, VecDeque};

use super::job::{Job, Payload};
use crate::Batching;
use crate::binding::Order;
use crate::runtime::Instant;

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
    /// How many messages of each ordering key are in flight or backing off.
    busy_keys: BTreeMap<String, usize>,
}

/// A number of messages and the size of their bodies.
#[derive(Clone, Copy)]
pub(super) struct Volume {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl<P: Payload> Backlog<P> {
    pub(super) fn new(order: Order, batching: Batching) -> Self {
        let waiting = VecDeque::new();
        let backing_off = BTreeMap::new();
        let busy_keys = BTreeMap::new();
        Self { order, batching, waiting, waiting_bytes: 0, backing_off, busy_keys }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.backing_off.is_empty()
    }

    pub(super) fn waiting(&self) -> Volume {
        Volume { messages: self.waiting.len(), bytes: self.waiting_bytes }
    }

    pub(super) fn backing_off(&self) -> Volume {
        let jobs = || self.backing_off.values().flatten();
        Volume { messages: jobs().count(), bytes: jobs().map(Job::bytes).sum() }
    }

    /// Returns the messages that are backing off, each with the time of its retry.
    pub(super) fn retries(&self) -> impl Iterator<Item = (&Job<P>, Instant)> {
        self.backing_off.iter().flat_map(|((retry_at, _), jobs)| jobs.iter().map(move |job| (job, *retry_at)))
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

    /// Lets the messages proceed that had to stay behind one that was taken.
    pub(super) fn release(&mut self, job: &Job<P>) {
        let Some(key) = job.ordering_key(&self.order) else { return };
        if let Some(count) = self.busy_keys.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.busy_keys.remove(key);
            }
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
        let mut index = 0;
        let mut max_messages = self.batching.max_messages;
        while let Some(job) = self.waiting.get(index).filter(|_| jobs.len() < max_messages) {
            if job.ordering_key(&self.order).is_some_and(|key| self.busy_keys.contains_key(key)) {
                index += 1;
                continue;
            }
            if !jobs.is_empty() && (jobs.len() >= job.max_batch || bytes + job.bytes() > self.batching.max_bytes) {
                break;
            }
            max_messages = max_messages.min(job.max_batch);
            bytes += job.bytes();
            jobs.extend(self.waiting.remove(index));
        }
        self.waiting_bytes -= bytes;
        for key in jobs.iter().filter_map(|job| job.ordering_key(&self.order)) {
            *self.busy_keys.entry(key.to_owned()).or_default() += 1;
        }
        (!jobs.is_empty()).then_some(jobs)
    }

    /// Takes one message that is backing off or waiting, and lets those behind it proceed.
    pub(super) fn take_one(&mut self, matches: impl Fn(&Job<P>) -> bool) -> Option<Job<P>> {
        let found = self.backing_off.iter().find_map(|(key, jobs)| Some((*key, jobs.iter().position(&matches)?)));
        if let Some((key, index)) = found {
            let mut jobs = self.backing_off.remove(&key)?;
            let job = jobs.remove(index);
            self.back_off(jobs, key.0);
            self.release(&job);
            return Some(job);
        }
        let index = self.waiting.iter().position(matches)?;
        self.waiting.remove(index).inspect(|job| self.waiting_bytes -= job.bytes())
    }

    /// Returns the waiting messages that do not have to stay behind one that is in flight or backing off.
    pub(super) fn unblocked(&self) -> impl Iterator<Item = &Job<P>> {
        self.waiting
            .iter()
            .filter(|job| !job.ordering_key(&self.order).is_some_and(|key| self.busy_keys.contains_key(key)))
    }

    /// Returns the priority of the first waiting message.
    pub(super) fn first_priority(&self) -> Option<u8> {
        self.waiting.front().map(|job| job.priority)
    }

    /// Takes the last waiting messages until the others fit in `max`. The first one stays, as do those that were tried.
    pub(super) fn take_excess(&mut self, max: Volume) -> Vec<Job<P>> {
        let mut jobs = Vec::new();
        while self.waiting.len() > 1 && (self.waiting.len() > max.messages || self.waiting_bytes > max.bytes) {
            if self.waiting.back().is_some_and(Job::has_failed) {
                break;
            }
            jobs.extend(self.waiting.pop_back().inspect(|job| self.waiting_bytes -= job.bytes()));
        }

        jobs
    }

    /// Takes all messages that are waiting or backing off.
    pub(super) fn take_all(&mut self) -> Vec<Job<P>> {
        let mut jobs: Vec<Job<P>> = std::mem::take(&mut self.backing_off).into_values().flatten().collect();
        for job in &jobs {
            self.release(job);
        }
        self.waiting_bytes = 0;
        jobs.extend(self.waiting.drain(..));
        jobs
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
