//! Counters of pub/sub channels by name, for metrics and channel lists.
//!
//! Clients choose the names, so their number is limited and the remaining channels are counted together. The counters
//! are atomic, and are looked up once for each route instead of for each message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_runtime::UnixNanos;
use kubemq_status::ChannelCounters;
use parking_lot::Mutex;

/// The maximum number of channels of one pattern that are counted by name.
pub const MAX_NAMED_CHANNELS: usize = 10_000;
/// Channels with longer names are counted under `OTHERS`.
pub const MAX_NAME_BYTES: usize = 256;
/// The name under which the remaining channels are counted.
pub const OTHERS: &str = "_other";

/// The counters of one channel.
#[derive(Debug, Default)]
pub(super) struct AtomicCounters {
    sent: AtomicU64,
    sent_bytes: AtomicU64,
    delivered: AtomicU64,
    delivered_bytes: AtomicU64,
    dropped: AtomicU64,
    responses: AtomicU64,
    subscribers: AtomicU64,
    last_seen: AtomicU64,
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

impl AtomicCounters {
    pub(super) fn sent(&self, messages: u64, bytes: u64, now: UnixNanos) {
        add(&self.sent, messages);
        add(&self.sent_bytes, bytes);
        self.last_seen.store(now.0, Ordering::Relaxed);
    }

    pub(super) fn delivered(&self, messages: u64, bytes: u64, dropped: u64) {
        add(&self.delivered, messages);
        add(&self.delivered_bytes, bytes);
        if dropped > 0 {
            add(&self.dropped, dropped);
        }
    }

    pub(super) fn responded(&self) {
        add(&self.responses, 1);
    }

    pub(super) fn subscribed(&self) {
        add(&self.subscribers, 1);
    }

    pub(super) fn unsubscribed(&self) {
        self.subscribers.fetch_sub(1, Ordering::Relaxed);
    }

    fn read(&self) -> ChannelCounters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ChannelCounters {
            sent: read(&self.sent),
            sent_bytes: read(&self.sent_bytes),
            delivered: read(&self.delivered),
            delivered_bytes: read(&self.delivered_bytes),
            dropped: read(&self.dropped),
            responses: read(&self.responses),
            subscribers: read(&self.subscribers),
            last_seen: read(&self.last_seen),
        }
    }
}

/// The counters of all channels of one kind.
#[derive(Debug, Default)]
pub(super) struct CountedChannels {
    named: Mutex<BTreeMap<Box<str>, Arc<AtomicCounters>>>,
    others: Arc<AtomicCounters>,
}

impl CountedChannels {
    /// Returns the counters of `channel`, or the shared overflow counters if the limit is reached.
    pub(super) fn for_channel(&self, channel: &str) -> Arc<AtomicCounters> {
        let mut named = self.named.lock();
        if let Some(counters) = named.get(channel) {
            return Arc::clone(counters);
        }
        if named.len() >= MAX_NAMED_CHANNELS || channel.len() > MAX_NAME_BYTES {
            return Arc::clone(&self.others);
        }
        Arc::clone(named.entry(channel.into()).or_default())
    }

    /// The maximum number of channels that are counted by name.
    pub(super) const MAX_NAMED: usize = MAX_NAMED_CHANNELS;

    /// Returns whether `channel` is counted by name.
    pub(super) fn has(&self, channel: &str) -> bool {
        self.named.lock().contains_key(channel)
    }

    /// Returns how many channels are counted by name.
    pub(super) fn named(&self) -> usize {
        self.named.lock().len()
    }

    /// Drops the counters of `channel`, unless it has subscribers. A cached route updates the dropped counters until it
    /// is looked up again.
    pub(super) fn forget(&self, channel: &str) {
        let mut named = self.named.lock();
        if named.get(channel).is_some_and(|counters| counters.read().subscribers == 0) {
            named.remove(channel);
        }
    }

    /// Returns the counters by name, followed by the overflow counters if they were used.
    pub(super) fn read(&self) -> Vec<(Box<str>, ChannelCounters)> {
        let named = self.named.lock();
        let mut all: Vec<_> = named.iter().map(|(name, counters)| (name.clone(), counters.read())).collect();
        let others = self.others.read();
        if others != ChannelCounters::default() {
            all.push((OTHERS.into(), others));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bounded_and_nothing_is_lost() {
        let counters = CountedChannels::default();
        for number in 0..MAX_NAMED_CHANNELS + 50 {
            counters.for_channel(&number.to_string()).sent(1, 10, UnixNanos(1));
        }
        counters.for_channel(&"n".repeat(MAX_NAME_BYTES + 1)).sent(1, 10, UnixNanos(1));
        let read = counters.read();
        assert_eq!(read.len(), MAX_NAMED_CHANNELS + 1);
        assert_eq!(read.iter().map(|(_, counted)| counted.sent).sum::<u64>(), MAX_NAMED_CHANNELS as u64 + 51);
        assert_eq!(read.last().unwrap().0.as_ref(), OTHERS);
        assert_eq!(read.last().unwrap().1.sent, 51);
    }

    #[test]
    fn a_channel_is_forgotten_unless_it_has_subscribers() {
        let counters = CountedChannels::default();
        counters.for_channel("a").sent(1, 1, UnixNanos(1));
        counters.for_channel("b").subscribed();
        counters.forget("a");
        counters.forget("b");
        assert_eq!(counters.read().iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>(), ["b"]);
        counters.for_channel("b").unsubscribed();
        counters.forget("b");
        assert!(counters.read().is_empty());
    }
}
