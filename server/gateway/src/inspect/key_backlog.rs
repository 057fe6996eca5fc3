//! Finds out for operators which messages wait behind an earlier one of their key.
//!
//! The leader's dispatcher knows that only as far as consumers have polled. So this scans the replicated state instead,
//! a part at a time, which works on any node and costs the message path nothing.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, DeliveryOrder};
use kubemq_replica::limits::rules::MAX_SKIPPED_PER_TURN;
use kubemq_runtime::{FixedHashSet, Instant};
use parking_lot::Mutex;

use super::Inspector;

/// How long a count is reused if its queue is too long for one turn under the lock.
const COUNT_TTL: Duration = Duration::from_secs(5);

/// The counts of such queues, each with its time.
#[derive(Default)]
pub(super) struct RecentCounts(Mutex<BTreeMap<ChannelId, (Instant, u64)>>);

/// An unsettled message with a key.
#[derive(Clone, Copy)]
struct Keyed {
    sequence: u64,
    key: u32,
    is_backing_off: bool,
}

impl Inspector {
    /// Counts the messages of a queue that wait behind their key and are not in backoff. The count of a long queue may be
    /// a few seconds old.
    #[must_use]
    pub fn count_behind_keys(&self, queue: ChannelId) -> BoxFuture<'_, u64> {
        async move {
            let clock = &self.runtime.clock;
            {
                let mut recent = self.key_backlogs.0.lock();
                let now = clock.now();
                recent.retain(|_, (time, _)| now.since(*time) < COUNT_TTL);
                if let Some((_, count)) = recent.get(&queue) {
                    return *count;
                }
            }
            let mut keys = FixedHashSet::default();
            let mut count = 0;
            let visit = |message: Keyed| {
                count += u64::from(!keys.insert(message.key) && !message.is_backing_off);
                ControlFlow::Continue(())
            };
            if self.scan_keys(queue, visit).await > 1 {
                self.key_backlogs.0.lock().insert(queue, (clock.now(), count));
            }
            count
        }
        .boxed()
    }

    /// Returns those of `sequences` that wait behind their key, each with the oldest message of that key.
    #[must_use]
    pub fn key_heads<'a>(&'a self, queue: ChannelId, sequences: &'a [u64]) -> BoxFuture<'a, BTreeMap<u64, u64>> {
        async move {
            let keyed: Vec<(u64, u32)> = self.shared_state.read(|state| {
                let key = |sequence: &u64| Some((*sequence, key_of(state.channel_by_id(queue)?.order(*sequence))?));
                sequences.iter().filter_map(key).collect()
            });
            let mut missing: FixedHashSet<u32> = keyed.iter().map(|(_, key)| *key).collect();
            let mut heads = BTreeMap::new();
            if !missing.is_empty() {
                let visit = |message: Keyed| {
                    if missing.remove(&message.key) {
                        heads.insert(message.key, message.sequence);
                    }
                    if missing.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                };
                self.scan_keys(queue, visit).await;
            }
            let with_heads = keyed.into_iter().filter_map(|(sequence, key)| Some((sequence, *heads.get(&key)?)));
            with_heads.filter(|(sequence, head)| head < sequence).collect()
        }
        .boxed()
    }

    /// Visits the messages with a key that a queue holds now, the oldest first. Returns how many turns that took.
    async fn scan_keys(&self, queue: ChannelId, mut visit: impl FnMut(Keyed) -> ControlFlow<()> + Send) -> usize {
        let now = self.time.now().0;
        let end = self.shared_state.read(|state| state.channel_by_id(queue).map_or(0, |it| it.next_sequence()));
        let mut next = Some(0);
        let mut turns = 0;
        while let Some(from) = next.take() {
            let mut messages = Vec::new();
            self.shared_state.read(|state| {
                let Some(channel) = state.channel_by_id(queue) else { return };
                let mut copies = channel.copies_from(from).take_while(|copy| copy.sequence < end);
                messages.extend(copies.by_ref().take(MAX_SKIPPED_PER_TURN).filter_map(|copy| {
                    let is_backing_off = channel.not_before(copy.sequence) > now;
                    Some(Keyed { sequence: copy.sequence, key: key_of(copy.order())?, is_backing_off })
                }));
                next = copies.next().map(|copy| copy.sequence);
            });
            turns += 1;
            if messages.into_iter().try_for_each(&mut visit).is_break() {
                break;
            }
            tokio::task::yield_now().await;
        }
        turns
    }
}

fn key_of(order: DeliveryOrder) -> Option<u32> {
    match order {
        DeliveryOrder::Key(key) => Some(key),
        DeliveryOrder::Arrival | DeliveryOrder::Priority(_) => None,
    }
}
