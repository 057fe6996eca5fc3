//! Finds out for operators how many messages each key has, and which of them wait for their key.
//!
//! The leader's dispatcher knows that only as far as consumers have polled. So this scans the replicated state instead,
//! a part at a time, which works on any node and costs the message path nothing.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_broker::{Channel, ChannelId, DeliveryOrder, MessageCopy, QueueKey};
use kubemq_policy::rules::DeliveryLimits;
use kubemq_replica::dispatch::View;
use kubemq_replica::limits::rules::MAX_SKIPPED_PER_TURN;
use kubemq_runtime::{FixedHashMap, FixedHashSet, Instant};
use parking_lot::Mutex;

use super::Inspector;
use super::restrictions::{has_key_restrictions, key_wait_end};

/// How long a count is reused if its queue is too long for one turn under the lock.
const COUNT_TTL: Duration = Duration::from_secs(5);

/// The counts of such queues, each with its time.
#[derive(Default)]
pub(super) struct RecentCounts(Mutex<BTreeMap<ChannelId, (Instant, KeyCounts)>>);

/// How many messages of a queue wait for their keys.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyCounts {
    /// Those that wait behind an earlier one, and are not in backoff.
    pub(super) behind: u64,
    /// `None` unless keys are limited, paused or waiting.
    pub(super) allowed: Option<Allowed>,
}

/// How many messages the keys of a queue allow. Unlike the number of the others, this changes little while the backlog
/// grows or shrinks, so an old count stays useful.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allowed {
    /// Those that may be in flight at the same time.
    pub(super) at_once: u64,
    /// Those of them that one period of `maxDeliveryRatePerKey` delivers.
    pub(super) in_period: u64,
    /// The messages with a key that are in backoff.
    pub(super) backing_off: u64,
}

/// The stored messages of one key.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyBacklog {
    /// Their number, including those in flight.
    pub messages: u32,
    /// The cluster time at which the oldest was stored.
    pub oldest_time: u64,
    /// The sequence of the newest.
    pub last_sequence: u64,
    backing_off: u32,
    behind: u32,
    /// As far as this node knows.
    in_flight: u32,
}

/// An unsettled message with a key.
#[derive(Clone, Copy)]
struct Keyed {
    sequence: u64,
    time: u64,
    key: QueueKey,
    is_ordered: bool,
    is_backing_off: bool,
    is_in_flight: bool,
}

/// Which messages with a key a scan visits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    All,
    /// Only those under `orderBy`, without looking up whether they are in flight.
    Ordered,
}

impl Inspector {
    /// Returns the backlog of each key that has stored messages, with the key in its comparable form.
    #[must_use]
    pub fn key_backlogs(&self, queue: ChannelId) -> BoxFuture<'_, FixedHashMap<QueueKey, KeyBacklog>> {
        async move {
            let mut backlogs = FixedHashMap::<QueueKey, KeyBacklog>::default();
            let visit = |message: Keyed| {
                backlogs.entry(message.key).or_default().add(message);
                ControlFlow::Continue(())
            };

            self.scan_keys(queue, Selection::All, visit).await;
            backlogs
        }
        .boxed()
    }

    /// Counts the messages that wait for their keys. The counts of a long queue may be a few seconds old.
    pub(super) fn count_keys(&self, queue: ChannelId) -> BoxFuture<'_, KeyCounts> {
        async move {
            let clock = &self.runtime.clock;
            {
                let mut recent = self.key_counts.0.lock();
                let now = clock.now();
                recent.retain(|_, (time, _)| now.since(*time) < COUNT_TTL);
                if let Some((_, counts)) = recent.get(&queue) {
                    return *counts;
                }
            }

            let now = self.time.now().0;
            let found = self.shared_state.view(|view| {
                let channel = view.state().channel_by_id(queue)?;
                Some((has_key_restrictions(view, channel, now), channel.waiting()))
            });
            let (is_restricted, messages) = found.unwrap_or_default();

            let counts = if is_restricted {
                self.count_restricted_keys(queue).await
            } else {
                KeyCounts { behind: self.count_behind_keys(queue).await, allowed: None }
            };
            if messages > MAX_SKIPPED_PER_TURN as u64 {
                self.key_counts.0.lock().insert(queue, (clock.now(), counts));
            }
            counts
        }
        .boxed()
    }

    async fn count_behind_keys(&self, queue: ChannelId) -> u64 {
        let mut keys = FixedHashSet::default();
        let mut count = 0;
        let visit = |message: Keyed| {
            count += u64::from(!keys.insert(message.key) && !message.is_backing_off);
            ControlFlow::Continue(())
        };

        self.scan_keys(queue, Selection::Ordered, visit).await;
        count
    }

    async fn count_restricted_keys(&self, queue: ChannelId) -> KeyCounts {
        let mut backlogs = self.key_backlogs(queue).await.into_iter();
        let now = self.time.now().0;
        let mut counts = KeyCounts::default();

        while backlogs.len() > 0 {
            let part: Vec<(QueueKey, KeyBacklog)> = backlogs.by_ref().take(MAX_SKIPPED_PER_TURN).collect();
            self.shared_state.view(|view| {
                let Some(channel) = view.state().channel_by_id(queue) else { return };
                let limits = view.delivery_limits(channel);

                for (key, backlog) in part {
                    let is_stopped = view.is_key_paused(queue, key) || key_wait_end(channel, key) > now;
                    counts.add(&backlog, is_stopped, limits);
                }
            });
            tokio::task::yield_now().await;
        }
        counts
    }

    /// Returns those of `sequences` that wait behind their key, each with the oldest message of that key.
    #[must_use]
    pub fn key_heads<'a>(&'a self, queue: ChannelId, sequences: &'a [u64]) -> BoxFuture<'a, BTreeMap<u64, u64>> {
        async move {
            let keyed: Vec<(u64, QueueKey)> = self.shared_state.read(|state| {
                let Some(channel) = state.channel_by_id(queue) else { return Vec::new() };
                let key = |sequence: &u64| match channel.order(*sequence) {
                    DeliveryOrder::Key(key) => Some((*sequence, channel.keyed().comparable(key))),
                    DeliveryOrder::Arrival | DeliveryOrder::Priority(_) | DeliveryOrder::Fair { .. } => None,
                };
                sequences.iter().filter_map(key).collect()
            });

            let mut missing: FixedHashSet<QueueKey> = keyed.iter().map(|(_, key)| *key).collect();
            let mut heads = BTreeMap::new();
            if !missing.is_empty() {
                let visit = |message: Keyed| {
                    if missing.remove(&message.key) {
                        heads.insert(message.key, message.sequence);
                    }
                    if missing.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                };
                self.scan_keys(queue, Selection::Ordered, visit).await;
            }

            let with_heads = keyed.into_iter().filter_map(|(sequence, key)| Some((sequence, *heads.get(&key)?)));
            with_heads.filter(|(sequence, head)| head < sequence).collect()
        }
        .boxed()
    }

    /// Visits the messages with a key that a queue holds now, the oldest first.
    async fn scan_keys(
        &self,
        queue: ChannelId,
        selection: Selection,
        mut visit: impl FnMut(Keyed) -> ControlFlow<()> + Send,
    ) {
        let now = self.time.now().0;
        let end = self.shared_state.read(|state| state.channel_by_id(queue).map_or(0, Channel::next_sequence));
        let mut next = Some(0);

        while let Some(from) = next.take() {
            let mut messages = Vec::new();
            self.shared_state.view(|view| {
                let Some(channel) = view.state().channel_by_id(queue) else { return };
                let mut copies = channel.copies_from(from).take_while(|copy| copy.sequence < end);
                let part = copies.by_ref().take(MAX_SKIPPED_PER_TURN);

                messages.extend(part.filter_map(|copy| Keyed::of(view, channel, copy, selection, now)));
                next = copies.next().map(|copy| copy.sequence);
            });

            if messages.into_iter().try_for_each(&mut visit).is_break() {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Keyed {
    fn of(view: &View<'_>, queue: &Channel, copy: &MessageCopy, selection: Selection, now: u64) -> Option<Self> {
        let order = copy.order();
        let is_ordered = matches!(order, DeliveryOrder::Key(_));
        let key = order.key().filter(|_| is_ordered || selection == Selection::All)?;

        Some(Self {
            sequence: copy.sequence,
            time: copy.time,
            key: queue.keyed().comparable(key),
            is_ordered,
            is_backing_off: queue.not_before(copy.sequence) > now,
            is_in_flight: selection == Selection::All && view.is_in_flight(queue.id(), copy.sequence),
        })
    }
}

impl KeyBacklog {
    fn add(&mut self, message: Keyed) {
        if self.messages == 0 {
            self.oldest_time = message.time;
        }

        if message.is_backing_off {
            self.backing_off += 1;
        } else if message.is_in_flight {
            self.in_flight += 1;
        } else if message.is_ordered && self.messages > 0 {
            self.behind += 1;
        }

        self.messages += 1;
        self.last_sequence = message.sequence;
    }
}

impl KeyCounts {
    /// Adds a key. One that `is_stopped`, by a pause or a wait, allows only the messages that are already in flight.
    fn add(&mut self, backlog: &KeyBacklog, is_stopped: bool, limits: DeliveryLimits) {
        let allowed = self.allowed.get_or_insert_default();
        allowed.backing_off += u64::from(backlog.backing_off);
        if is_stopped {
            allowed.at_once += u64::from(backlog.in_flight);
            return;
        }

        let unblocked = u64::from(backlog.messages - backlog.backing_off - backlog.behind);
        let at_once = unblocked.min(limits.max_in_flight_per_key.unwrap_or(u64::MAX)).max(backlog.in_flight.into());

        allowed.at_once += at_once;
        allowed.in_period += at_once.min(limits.rate_per_key.map_or(u64::MAX, |rate| rate.count));
        self.behind += u64::from(backlog.behind);
    }
}
