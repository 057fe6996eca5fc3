//! One delayed message, and the encoding of a block of 64 of them for the on-disk index.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::codec::{Checksum, append_checksum, verify_block};
use crate::limits::TIMERS_PER_BLOCK;
use crate::name::ChannelId;
use crate::reference::Reference;

pub(crate) const SECOND: u64 = 1_000_000_000;

/// The time span of one bucket.
pub(crate) const BUCKET_NANOS: u64 = 60 * SECOND;

/// Format version of a block in the on-disk index.
const BLOCK_VERSION: u8 = 2;

/// A delayed message's due time and body reference. Messages are released in this order.
pub(crate) type TimerKey = (u64, Reference);

/// 64 delayed messages.
pub(crate) type TimerBlock = [Timer; TIMERS_PER_BLOCK];

/// A delayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    /// When it is due, in nanoseconds.
    pub(crate) due: u64,
    /// The location of its body.
    pub(crate) body: Reference,
    /// Its channel, TTL and size.
    pub(crate) scheduled: Scheduled,
}

const _: () = assert!(size_of::<Timer>() == 32, "the memory budget assumes 32 bytes per timer");

impl Timer {
    pub(crate) fn key(&self) -> TimerKey {
        (self.due, self.body)
    }

    /// Returns the number of its bucket.
    pub(crate) fn bucket(&self) -> u64 {
        self.due / BUCKET_NANOS
    }

    /// Returns a hash of all its fields.
    pub(crate) fn digest(&self) -> u64 {
        let Scheduled { channel, expiration, bytes } = self.scheduled;
        let mut sum = Checksum::new();
        for number in [self.due, self.body.word(), channel.0, u64::from(expiration.0), u64::from(bytes)] {
            sum.word(number);
        }
        sum.value()
    }
}

/// Identifies one delayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerRef {
    /// When it is due, in nanoseconds.
    pub due: u64,
    /// The entry that contains it.
    pub entry: u64,
    /// The part of that entry.
    pub part: u16,
    /// Its channel, TTL and size, as the proposer looked them up. They are included because a node that applies the
    /// release may have evicted the block that holds them. Version 1 did not have this field.
    pub scheduled: Option<Scheduled>,
}

/// Returns the time that is `millis` after `time`, in nanoseconds.
pub(crate) fn after(time: u64, millis: u64) -> u64 {
    time.saturating_add(millis.saturating_mul(1_000_000))
}

/// The data needed to store a delayed message when it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scheduled {
    pub(crate) channel: ChannelId,
    pub(crate) expiration: Expiration,
    pub(crate) bytes: u32,
}

impl Scheduled {
    /// Describes a message of the given size that will be stored in `channel` and then expire after the given number of
    /// milliseconds (0 means never).
    #[must_use]
    pub fn new(channel: ChannelId, expiration_ms: u64, bytes: u32) -> Self {
        Self { channel, expiration: Expiration::from_ms(expiration_ms), bytes }
    }

    /// Returns the reference by which a release identifies this delayed message.
    pub(crate) fn reference(self, (due, body): TimerKey) -> TimerRef {
        TimerRef { due, entry: body.entry(), part: body.part(), scheduled: Some(self) }
    }
}

/// A TTL in 32 bits: milliseconds up to 24 days, and whole seconds (rounded up) beyond that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiration(pub(crate) u32);

const IN_SECONDS: u32 = 1 << 31;

impl Expiration {
    /// Encodes a TTL; 0 means no expiration.
    pub(crate) fn from_ms(ms: u64) -> Self {
        match u32::try_from(ms) {
            Ok(ms) if ms < IN_SECONDS => Self(ms),
            _ => Self(IN_SECONDS | u32::try_from(ms.div_ceil(1000)).unwrap_or(u32::MAX)),
        }
    }

    /// Returns when a message that became visible at `time` expires; 0 means never.
    pub(crate) fn expires_at(self, time: u64) -> u64 {
        if self.0 == 0 {
            return 0;
        }
        let nanos = if self.0 & IN_SECONDS == 0 {
            u64::from(self.0) * 1_000_000
        } else {
            u64::from(self.0 & !IN_SECONDS) * SECOND
        };
        time.saturating_add(nanos)
    }
}

/// Encodes a block for the on-disk index: version, timers, checksum. Also returns the low half of the checksum, which
/// is kept in memory.
pub(crate) fn encode_timer_block(timers: &TimerBlock) -> (Bytes, u32) {
    let mut out = BytesMut::with_capacity(1 + size_of::<TimerBlock>() + 8);
    out.put_u8(BLOCK_VERSION);
    for timer in timers {
        out.put_u64_le(timer.due);
        out.put_u64_le(timer.body.word());
        out.put_u64_le(timer.scheduled.channel.0);
        out.put_u32_le(timer.scheduled.expiration.0);
        out.put_u32_le(timer.scheduled.bytes);
    }
    append_checksum(out)
}

/// Decodes a block. Returns `None` if it is corrupt or has a different version.
pub(crate) fn decode_timer_block(block: &Bytes) -> Option<Box<TimerBlock>> {
    let mut rest = verify_block(block, BLOCK_VERSION)?;
    let mut timers = Vec::with_capacity(TIMERS_PER_BLOCK);
    for _ in 0..TIMERS_PER_BLOCK {
        timers.push(take_timer(&mut rest)?);
    }
    let timers: Box<TimerBlock> = timers.into_boxed_slice().try_into().ok()?;
    rest.is_empty().then_some(timers)
}

fn take_timer(from: &mut Bytes) -> Option<Timer> {
    let due = from.try_get_u64_le().ok()?;
    let body = Reference::from_word(from.try_get_u64_le().ok()?);
    let channel = ChannelId(from.try_get_u64_le().ok()?);
    let expiration = Expiration(from.try_get_u32_le().ok()?);
    let bytes = from.try_get_u32_le().ok()?;
    Some(Timer { due, body, scheduled: Scheduled { channel, expiration, bytes } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_survive_the_32_bit_encoding() {
        for (ms, nanos) in [
            (1, 1_000_000),
            (43_200_000, 43_200 * SECOND),
            (u64::from(IN_SECONDS) - 1, (u64::from(IN_SECONDS) - 1) * 1_000_000),
            (u64::from(IN_SECONDS), 2_147_484 * SECOND),
            (u64::MAX, u64::from(IN_SECONDS - 1) * SECOND),
        ] {
            assert_eq!(Expiration::from_ms(ms).expires_at(5), 5 + nanos, "{ms}");
        }
        assert_eq!(Expiration::from_ms(0).expires_at(5), 0);
    }

    #[test]
    fn a_block_round_trips_and_corruption_is_detected() {
        let scheduled = Scheduled::new(ChannelId(7), 9_000, 12);
        let timers: TimerBlock =
            std::array::from_fn(|index| Timer { due: 5, body: Reference::new(index as u64 + 1, 2), scheduled });
        let (block, _) = encode_timer_block(&timers);
        assert_eq!(decode_timer_block(&block).as_deref(), Some(&timers));
        for bit in 0..block.len() * 8 {
            let mut corrupt = block.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_timer_block(&corrupt.into()), None, "bit {bit}");
        }
        for length in 0..block.len() {
            assert_eq!(decode_timer_block(&block.slice(..length)), None, "{length} bytes");
        }
    }
}
