//! The delivery order and the key of those delayed messages that have either. A timer has no room for them.

use bytes::{BufMut, Bytes, BytesMut};

use super::table::{ChannelKey, Table};
use crate::codec::{put_number, take_byte, take_number, take_number_u32};
use crate::name::ChannelId;
use crate::options::{DeliveryOrder, KeyHash};
use crate::reference::Reference;
use crate::timer::{Expiration, Scheduled, Timer};

#[derive(Clone, Copy, Debug)]
struct Options {
    order: DeliveryOrder,
    key: Option<KeyHash>,
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub(crate) struct DelayedOptions {
    by_body: Table<Reference, Options>,
    /// The whole timer, so that it can be removed even if its block is evicted.
    by_key: Table<ChannelKey, Timer>,
}

impl DelayedOptions {
    /// Records the options of a new timer. No other timer of its channel may have the key.
    pub(crate) fn add(&mut self, timer: Timer, order: DeliveryOrder, key: Option<KeyHash>) {
        if order == DeliveryOrder::Arrival && key.is_none() {
            return;
        }
        self.by_body.insert(timer.body, Options { order, key });
        if let Some(key) = key {
            self.by_key.insert((key, timer.scheduled.channel), timer);
        }
    }

    /// Returns the timer that has this key.
    pub(crate) fn find(&self, channel: ChannelId, key: KeyHash) -> Option<Timer> {
        self.by_key.get(&(key, channel))
    }

    /// Forgets a timer that was released or canceled, and returns its delivery order.
    pub(crate) fn remove(&mut self, timer: &Timer) -> DeliveryOrder {
        let Some(Options { order, key }) = self.by_body.remove(&timer.body) else { return DeliveryOrder::Arrival };
        if let Some(key) = key {
            self.by_key.remove(&(key, timer.scheduled.channel));
        }
        order
    }

    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        self.by_body.next_shard(from).into_iter().chain(self.by_key.next_shard(from)).min()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.by_body.bytes() + self.by_key.bytes()
    }

    /// Encodes one shard as the contents of snapshot records. Each entry starts with whether it has a key.
    pub(crate) fn encode(&self, shard: u16) -> Vec<BytesMut> {
        let put_common = |out: &mut BytesMut, has_key: bool, body: Reference, order: DeliveryOrder| {
            out.put_u8(u8::from(has_key));
            put_number(out, body.word());
            order.encode(out);
        };
        let mut records = self.by_body.encode(shard, |out, body, Options { order, key }| {
            if key.is_none() {
                put_common(out, false, body, order);
            }
        });
        records.retain(|record| !record.is_empty());
        records.extend(self.by_key.encode(shard, |out, (key, _), Timer { due, body, scheduled }| {
            put_common(out, true, body, self.by_body.get(&body).map(|options| options.order).unwrap_or_default());
            key.encode(out);
            for number in [due, scheduled.channel.0, u64::from(scheduled.expiration.0), u64::from(scheduled.bytes)] {
                put_number(out, number);
            }
        }));
        records
    }

    /// Restores the entries of one snapshot record. Returns `None` if it is malformed or repeats a body or a key.
    pub(crate) fn restore(&mut self, record: &mut Bytes) -> Option<()> {
        while !record.is_empty() {
            let has_key = take_byte(record).ok().filter(|flag| *flag <= 1)? == 1;
            let body = Reference::from_word(take_number(record).ok()?);
            let order = DeliveryOrder::decode(record).ok()?;
            let key = has_key.then(|| KeyHash::decode(record)).transpose().ok()?;
            if let Some(key) = key {
                let (due, channel) = (take_number(record).ok()?, ChannelId(take_number(record).ok()?));
                let expiration = Expiration(take_number_u32(record).ok()?);
                let scheduled = Scheduled { channel, expiration, bytes: take_number_u32(record).ok()? };
                self.by_key.insert((key, channel), Timer { due, body, scheduled }).is_none().then_some(())?;
            }
            self.by_body.insert(body, Options { order, key }).is_none().then_some(())?;
        }
        Some(())
    }
}
