//! Tracks when queue messages expire, so that they are removed even if no consumer reads them. There is one list per
//! minute and channel, in the order in which the messages were stored. Consecutive messages that expire in the same
//! second share one entry.
//!
//! The result of `apply` never depends on these lists, so they are not part of the digest that replicas compare.
//! Settling a message does not update them; the scan for expired messages removes settled entries as it goes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::State;
use crate::channel::Channel;
use crate::effect::Effect;
use crate::name::ChannelId;
use crate::sequences::Sequences;
use crate::timer::{BUCKET_NANOS, SECOND};

/// Memory used by a list, excluding its entries: its slot in a tree, and spare capacity.
const LIST_BYTES: u64 = 96;

/// Memory used per entry.
const ENTRY_BYTES: u64 = size_of::<Expiring>() as u64;

/// Consecutive messages of a channel that expire in the same second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expiring {
    /// Sequence of the first message.
    pub(crate) first: u64,
    /// Number of messages; never 0.
    pub(crate) count: u32,
    /// The second within the minute.
    pub(crate) second: u32,
}

impl Expiring {
    /// The sequence after the last message.
    pub(crate) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }
}

/// The key of the list of messages that expire in one minute in one channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiryKey {
    pub(crate) minute: u64,
    pub(crate) channel: ChannelId,
}

impl ExpiryKey {
    /// Whether this list's minute is after `now` (in nanoseconds), so that nothing in it or in any later list has
    /// expired.
    #[must_use]
    pub fn is_after(&self, now: u64) -> bool {
        self.minute > now / BUCKET_NANOS
    }

    /// Returns the smallest key after this one.
    pub(crate) fn next(self) -> Option<Self> {
        match self.channel.0.checked_add(1) {
            Some(channel) => Some(Self { channel: ChannelId(channel), ..self }),
            None => Some(Self { minute: self.minute.checked_add(1)?, channel: ChannelId::default() }),
        }
    }
}

/// The expiry lists of all channels, by minute.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expiries {
    minutes: BTreeMap<u64, Arc<BTreeMap<ChannelId, Vec<Expiring>>>>,
    lists: u64,
    entries: u64,
    /// The effects of the entry that is being applied.
    pub(super) announced: Vec<Effect>,
}

impl Expiries {
    /// Records when the newest message of a queue expires, in nanoseconds.
    pub(crate) fn add(&mut self, channel: ChannelId, sequence: u64, expires_at: u64) {
        let second = (expires_at % BUCKET_NANOS / SECOND) as u32;
        let key = ExpiryKey { minute: expires_at / BUCKET_NANOS, channel };
        let list = self.list(key);
        if let Some(last) = list.last_mut().filter(|last| last.second == second && last.end() == sequence)
            && let Some(count) = last.count.checked_add(1)
        {
            last.count = count;
            return;
        }
        list.push(Expiring { first: sequence, count: 1, second });
        self.entries += 1;
    }

    /// Reports the exact time at which the newest message of a queue expires, which the lists do not keep.
    pub(crate) fn announce(&mut self, id: ChannelId, sequence: u64, expires_at: u64) {
        match self.announced.last_mut() {
            Some(Effect::Expiring { channel, sequences, at })
                if (*channel, sequences.end, *at) == (id, sequence, expires_at) =>
            {
                sequences.end += 1
            }
            _ => {
                self.announced.push(Effect::Expiring { channel: id, sequences: sequence..sequence + 1, at: expires_at })
            }
        }
    }

    /// Returns the list to append to, creating it if needed.
    fn list(&mut self, key: ExpiryKey) -> &mut Vec<Expiring> {
        let list = Arc::make_mut(self.minutes.entry(key.minute).or_default()).entry(key.channel).or_default();
        self.lists += u64::from(list.is_empty());
        list
    }

    /// Restores an entry from a snapshot. Returns `None` if it is invalid or out of order.
    pub(crate) fn restore(&mut self, key: ExpiryKey, entry: Expiring) -> Option<()> {
        let is_valid = entry.count > 0 && u64::from(entry.second) < BUCKET_NANOS / SECOND;
        entry.first.checked_add(u64::from(entry.count)).filter(|_| is_valid)?;
        let previous = self.minutes.get(&key.minute).and_then(|lists| lists.get(&key.channel)?.last());
        if previous.is_some_and(|last| last.end() > entry.first) {
            return None;
        }
        self.list(key).push(entry);
        self.entries += 1;
        Some(())
    }

    /// Returns the first list at or after `from`.
    pub(crate) fn list_from(&self, from: ExpiryKey) -> Option<(ExpiryKey, &[Expiring])> {
        self.minutes.range(from.minute..).find_map(|(minute, lists)| {
            let first = if *minute == from.minute { from.channel } else { ChannelId::default() };
            let (channel, list) = lists.range(first..).next()?;
            Some((ExpiryKey { minute: *minute, channel: *channel }, list.as_slice()))
        })
    }

    /// Removes the settled entries from a list, and returns the remaining messages that have expired at `now`.
    fn sweep(&mut self, key: ExpiryKey, channel: Option<&Channel>, now: u64) -> Sequences {
        let mut expired = Sequences::new();
        let Some(lists) = self.minutes.get_mut(&key.minute) else { return expired };
        let Some(list) = lists.get(&key.channel) else { return expired };
        let mut kept = Vec::new();
        for entry in list {
            let Some(channel) = channel else { break };
            let mut unsettled = channel.unsettled_ranges(entry.first, entry.end()).peekable();
            if unsettled.peek().is_none() {
                continue;
            }
            kept.push(*entry);
            let deadline = (key.minute * BUCKET_NANOS).saturating_add(u64::from(entry.second + 1) * SECOND);
            if deadline <= now {
                unsettled.for_each(|(first, end)| expired.add_range(first, end - 1));
            }
        }
        if kept.len() < list.len() {
            self.entries -= (list.len() - kept.len()) as u64;
            let lists = Arc::make_mut(lists);
            if kept.is_empty() {
                self.lists -= 1;
                lists.remove(&key.channel);
            } else {
                lists.insert(key.channel, kept);
            }
            if lists.is_empty() {
                self.minutes.remove(&key.minute);
            }
        }
        expired
    }

    /// Returns the memory used by the lists.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.lists * LIST_BYTES + self.entries * ENTRY_BYTES
    }
}

impl State {
    /// Scans up to `max_lists` expiry lists starting at `from`, and removes their settled entries. Returns, by channel,
    /// the messages that have expired at `now` (in nanoseconds), and the key at which to resume unless the scan is
    /// complete. A message is reported up to a second late, never early, and repeatedly until it is settled. Dead
    /// letters are not reported.
    pub fn expired(
        &mut self,
        from: ExpiryKey,
        now: u64,
        max_lists: usize,
    ) -> (Vec<(ChannelId, Sequences)>, Option<ExpiryKey>) {
        let mut expired = Vec::new();
        let mut next = Some(from);
        for _ in 0..max_lists {
            let Some((key, _)) = next.and_then(|from| self.expiries.list_from(from)) else { return (expired, None) };
            let channel = self.channels.get(&key.channel).map(|channel| &**channel);
            let sequences = self.expiries.sweep(key, channel, now);
            if !sequences.is_empty() {
                expired.push((key.channel, sequences));
            }
            next = key.next();
        }
        (expired, next)
    }
}
