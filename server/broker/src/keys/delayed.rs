//! The delivery order and the key of those delayed messages that have either. A timer has no room for them.

use bytes::{BufMut, Bytes, BytesMut};

use super::dedup::DedupClaim;
use super::table::{ChannelKey, SHARDS, Table};
use crate::codec::{put_number, take_byte, take_number, take_number_u32};
use crate::name::ChannelId;
use crate::options::{DeliveryOrder, KeyHash};
use crate::reference::Reference;
use crate::timer::{Expiration, Scheduled, Timer};

#[derive(Clone, Copy, Debug)]
struct Options {
    order: DeliveryOrder,
    owner: Owner,
}

/// What leads from an entry to its queue.
#[derive(Clone, Copy, Debug)]
enum Owner {
    /// Nothing, because the message has no key and was sent below level 5.
    Unknown,
    /// The entry of this key in `by_key`.
    Key(KeyHash),
    /// The queue's id.
    Queue(ChannelId),
}

/// The tags of [`Owner`] in a snapshot.
const UNKNOWN: u8 = 0;
const KEY: u8 = 1;
const QUEUE: u8 = 2;
/// The tag of an entry that holds a [`DedupClaim`] instead. Needs level 9.
const CLAIM: u8 = 3;

/// The delivery orders and keys of delayed messages, kept beside their timers.
#[derive(Clone, Debug, Default)]
pub(crate) struct DelayedOptions {
    by_body: Table<Reference, Options>,
    /// The whole timer, so that it can be removed even if its block is evicted.
    by_key: Table<ChannelKey, Timer>,
    /// The de-duplication windows that the messages in `by_key` have started.
    claims: Table<ChannelKey, DedupClaim>,
}

impl DelayedOptions {
    /// Records the options of a new timer. No other timer of its channel may have the key. `records_queue` tells
    /// whether all members can read a snapshot that has the queue of a message without a key.
    pub(crate) fn add(&mut self, timer: Timer, order: DeliveryOrder, key: Option<KeyHash>, records_queue: bool) {
        if order == DeliveryOrder::Arrival && key.is_none() {
            return;
        }
        let without_key = if records_queue { Owner::Queue(timer.scheduled.channel) } else { Owner::Unknown };
        self.by_body.insert(timer.body, Options { order, owner: key.map_or(without_key, Owner::Key) });
        if let Some(key) = key {
            self.by_key.insert((key, timer.scheduled.channel), timer);
        }
    }

    /// Returns the timer that has this key.
    pub(crate) fn find(&self, channel: ChannelId, key: KeyHash) -> Option<Timer> {
        self.by_key.get(&(key, channel))
    }

    /// Returns the delivery order of a delayed message.
    pub(crate) fn order(&self, timer: &Timer) -> DeliveryOrder {
        self.by_body.get(&timer.body).map(|options| options.order).unwrap_or_default()
    }

    /// Records the de-duplication window of a new timer, if it has both that and a key.
    pub(crate) fn set_claim(&mut self, channel: ChannelId, key: Option<KeyHash>, claim: Option<DedupClaim>) {
        if let Some((key, claim)) = key.zip(claim) {
            self.claims.insert((key, channel), claim);
        }
    }

    /// Returns the de-duplication window of the timer that has this key.
    pub(super) fn claim(&self, channel: ChannelId, key: KeyHash) -> Option<DedupClaim> {
        self.claims.get(&(key, channel))
    }

    /// Returns the key of the timer with this body.
    pub(super) fn key_of(&self, body: Reference) -> Option<KeyHash> {
        if let Owner::Key(key) = self.by_body.get(&body)?.owner { Some(key) } else { None }
    }

    /// Forgets a timer that was released or canceled, and returns its delivery order.
    pub(crate) fn remove(&mut self, timer: &Timer) -> DeliveryOrder {
        let Some(Options { order, owner }) = self.by_body.remove(&timer.body) else { return DeliveryOrder::Arrival };
        if let Owner::Key(key) = owner {
            self.by_key.remove(&(key, timer.scheduled.channel));
            self.claims.remove(&(key, timer.scheduled.channel));
        }
        order
    }

    /// Keeps only the entries of the queues for which `exists` returns true, and those whose queue is unknown.
    pub(crate) fn retain_channels(&mut self, exists: impl Fn(ChannelId) -> bool) {
        for shard in 0..SHARDS {
            self.by_key.retain(shard, |(_, channel), timer| {
                let is_kept = exists(*channel);
                if !is_kept {
                    self.by_body.remove(&timer.body);
                }
                is_kept
            });
            self.claims.retain(shard, |(_, channel), _| exists(*channel));
            self.by_body.retain(shard, |_, options| !matches!(options.owner, Owner::Queue(id) if !exists(id)));
        }
    }

    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        self.by_body.next_shard(from).into_iter().chain(self.by_key.next_shard(from)).min()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.by_body.bytes() + self.by_key.bytes() + self.claims.bytes()
    }

    /// Encodes one shard as the contents of snapshot records. Each entry starts with the tag of its owner.
    pub(crate) fn encode(&self, shard: u16) -> Vec<BytesMut> {
        let put_common = |out: &mut BytesMut, tag: u8, body: Reference, order: DeliveryOrder| {
            out.put_u8(tag);
            put_number(out, body.word());
            order.encode(out);
        };
        let mut records = self.by_body.encode(shard, |out, body, Options { order, owner }| match owner {
            Owner::Unknown => put_common(out, UNKNOWN, body, order),
            Owner::Key(_) => {}
            Owner::Queue(id) => {
                put_common(out, QUEUE, body, order);
                put_number(out, id.0);
            }
        });
        records.retain(|record| !record.is_empty());
        records.extend(self.by_key.encode(shard, |out, (key, _), Timer { due, body, scheduled }| {
            put_common(out, KEY, body, self.by_body.get(&body).map(|options| options.order).unwrap_or_default());
            key.encode(out);
            for number in [due, scheduled.channel.0, u64::from(scheduled.expiration.0), u64::from(scheduled.bytes)] {
                put_number(out, number);
            }
        }));
        records.extend(self.claims.encode(shard, |out, (key, channel), claim| {
            out.put_u8(CLAIM);
            key.encode(out);
            put_number(out, channel.0);
            claim.key.encode(out);
            put_number(out, claim.start);
        }));
        records
    }

    /// Restores the entries of one snapshot record. Returns `None` if it is malformed or repeats a body or a key.
    pub(crate) fn restore(&mut self, record: &mut Bytes) -> Option<()> {
        while !record.is_empty() {
            let tag = take_byte(record).ok()?;
            if tag == CLAIM {
                self.restore_claim(record)?;
                continue;
            }

            let body = Reference::from_word(take_number(record).ok()?);
            let order = DeliveryOrder::decode(record).ok()?;
            let owner = match tag {
                UNKNOWN => Owner::Unknown,
                KEY => Owner::Key(KeyHash::decode(record).ok()?),
                QUEUE => Owner::Queue(ChannelId(take_number(record).ok()?)),
                _ => return None,
            };
            if let Owner::Key(key) = owner {
                let due = take_number(record).ok()?;
                let channel = ChannelId(take_number(record).ok()?);
                let expiration = Expiration(take_number_u32(record).ok()?);
                let scheduled = Scheduled { channel, expiration, bytes: take_number_u32(record).ok()? };
                self.by_key.insert((key, channel), Timer { due, body, scheduled }).is_none().then_some(())?;
            }
            self.by_body.insert(body, Options { order, owner }).is_none().then_some(())?;
        }
        Some(())
    }

    /// Restores a claim, which follows the entry of its timer.
    fn restore_claim(&mut self, record: &mut Bytes) -> Option<()> {
        let key = (KeyHash::decode(record).ok()?, ChannelId(take_number(record).ok()?));
        let claim = DedupClaim { key: KeyHash::decode(record).ok()?, start: take_number(record).ok()? };

        self.by_key.get(&key)?;
        self.claims.insert(key, claim).is_none().then_some(())
    }
}
