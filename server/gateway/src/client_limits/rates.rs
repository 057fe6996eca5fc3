//! Measures each client's sends with a leaky bucket. A send of any size passes while the bucket does not overflow, and
//! later sends wait until the excess has drained.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{QuotaExceeded, QuotaLimit, QuotaName};
use kubemq_policy::quotas::ClientLimits;
use kubemq_proto::validate::MAX_NAME_BYTES;
use kubemq_runtime::Instant;
use kubemq_runtime::sync::{OwnedSemaphorePermit, Semaphore};
use parking_lot::Mutex;

/// A client may be ahead of its rate by this much.
pub const SEND_BURST: Duration = Duration::from_secs(1);
/// A batch that the broker forms holds at most what a rate allows in this part of a second.
const BATCHES_PER_SECOND: u64 = 10;
/// The max number of clients whose rates a node measures at once.
pub const MAX_METERED_CLIENTS: usize = 100_000;
/// The max size of one client's calls that wait for its rates. They hold memory that all clients share. A single call
/// may be larger.
pub const MAX_DELAYED_BYTES: usize = 16 << 20;
/// How often idle clients are forgotten, while new ones arrive.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// What counts against a client's rates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// The number of messages.
    pub messages: usize,
    /// Their size.
    pub bytes: usize,
}

impl Sent {
    /// Returns one message of this size.
    #[inline]
    #[must_use]
    pub fn one(bytes: usize) -> Self {
        Self { messages: 1, bytes }
    }

    /// Returns whether this is small enough for one batch. A larger one would hold up the client's other sends.
    pub(crate) fn fits_batch(self, limits: &ClientLimits) -> bool {
        let fits = |amount: usize, rate: Option<(u64, QuotaName)>| {
            rate.is_none_or(|(rate, _)| amount as u64 <= rate / BATCHES_PER_SECOND)
        };

        fits(self.messages, limits.message_rate) && fits(self.bytes, limits.byte_rate)
    }
}

/// How long a client's next send has to wait, and the limit that it waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delay {
    pub(super) duration: Duration,
    pub(super) cause: QuotaExceeded,
}

/// The meters of a node's clients.
#[derive(Default)]
pub(super) struct Meters {
    by_client: BTreeMap<Box<str>, Arc<Meter>>,
    swept_at: Option<Instant>,
}

impl Meters {
    pub(super) fn of(&mut self, client: &str, now: Instant) -> Arc<Meter> {
        let client = &client[..client.floor_char_boundary(MAX_NAME_BYTES)];
        if let Some(meter) = self.by_client.get(client) {
            return Arc::clone(meter);
        }

        if self.swept_at.is_none_or(|swept_at| now.since(swept_at) >= SWEEP_INTERVAL) {
            self.swept_at = Some(now);
            self.by_client.retain(|_, meter| Arc::strong_count(meter) > 1 || meter.levels.lock().empty_at > now);
        }
        if self.by_client.len() >= MAX_METERED_CLIENTS {
            self.by_client.pop_first();
        }

        let levels = Levels { messages: Level(0), bytes: Level(0), measured_at: now, empty_at: now };
        let meter = Arc::new(Meter {
            levels: Mutex::new(levels),
            turn: Semaphore::new(1),
            delayed_bytes: Arc::new(Semaphore::new(MAX_DELAYED_BYTES)),
        });
        self.by_client.insert(client.into(), Arc::clone(&meter));
        meter
    }
}

/// One client's recent sends.
pub(super) struct Meter {
    levels: Mutex<Levels>,
    /// Makes the client's calls pass one at a time, in the order of their arrival.
    pub(super) turn: Semaphore,
    /// Has a permit for each byte that may wait for a turn.
    delayed_bytes: Arc<Semaphore>,
}

struct Levels {
    messages: Level,
    bytes: Level,
    measured_at: Instant,
    empty_at: Instant,
}

impl Meter {
    /// Reserves memory for a request that waits, unless too much waits already.
    pub(super) fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.delayed_bytes).try_acquire_many_owned(bytes.min(MAX_DELAYED_BYTES) as u32).ok()
    }

    /// Counts sends, and returns the delay of the next one, which may be zero. `None` means that there is no rate.
    pub(super) fn add(&self, sent: Sent, limits: &ClientLimits, now: Instant) -> Option<Delay> {
        let mut levels = self.levels.lock();
        let elapsed = now.since(levels.measured_at);

        let for_messages = levels.messages.advance(elapsed, sent.messages, limits.message_rate);
        let for_bytes = levels.bytes.advance(elapsed, sent.bytes, limits.byte_rate);
        let until_empty = for_messages.max(for_bytes);

        levels.measured_at = levels.measured_at.max(now);
        levels.empty_at = now + until_empty;

        let (rate, limit) = if for_bytes > for_messages || limits.message_rate.is_none() {
            (limits.byte_rate, QuotaLimit::SendByteRate)
        } else {
            (limits.message_rate, QuotaLimit::SendRate)
        };
        let (_, quota) = rate?;
        Some(Delay { duration: until_empty.saturating_sub(SEND_BURST), cause: QuotaExceeded { quota, limit } })
    }
}

/// The content of a bucket, in billionths of a message or byte. It is not kept as a time, so that a new rate applies to it.
struct Level(u128);

impl Level {
    /// Drains the bucket for `elapsed`, and then adds to it. Returns how long it now takes to drain.
    fn advance(&mut self, elapsed: Duration, added: usize, rate: Option<(u64, QuotaName)>) -> Duration {
        let Some(rate) = rate.map(|(max, _)| u128::from(max)) else {
            self.0 = 0;
            return Duration::ZERO;
        };

        self.0 = self.0.saturating_sub(elapsed.as_nanos() * rate) + added as u128 * NANOS_PER_SECOND;
        Duration::from_nanos(u64::try_from(self.0.div_ceil(rate)).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(byte_rate: u64) -> ClientLimits {
        let limit = |max: u64, quota: &str| Some((max, QuotaName::new(quota).unwrap()));

        ClientLimits { connections: None, message_rate: limit(10, "count"), byte_rate: limit(byte_rate, "size") }
    }

    fn second(number: u64) -> Instant {
        Instant::from_nanos(number * 1_000_000_000)
    }

    #[test]
    fn the_excess_over_the_burst_delays_the_next_send() {
        let meter = Meters::default().of("a", second(0));
        let delay = |messages, bytes, byte_rate, at| {
            let Delay { duration, cause } =
                meter.add(Sent { messages, bytes }, &limits(byte_rate), second(at)).unwrap();
            format!("{duration:?} {} {}", cause.quota, cause.limit.setting())
        };

        assert_eq!(delay(10, 10, 1000, 0), "0ns count maxSendRate");
        assert_eq!(delay(25, 10, 1000, 0), "2.5s count maxSendRate");
        assert_eq!(delay(0, 0, 1000, 2), "500ms count maxSendRate");
        assert_eq!(delay(1, 6000, 1000, 100), "5s size maxSendByteRate", "idle time is not saved up");
        assert_eq!(delay(0, 0, 3000, 100), "1s size maxSendByteRate");
    }

    #[test]
    fn only_clients_whose_sends_have_drained_are_forgotten() {
        let mut meters = Meters::default();
        meters.of("idle", second(0)).add(Sent::one(1), &limits(1000), second(0));
        meters.of("ahead", second(0)).add(Sent::one(100_000), &limits(1000), second(0));

        meters.of("new", second(60));
        assert_eq!(meters.by_client.keys().map(|client| &**client).collect::<Vec<&str>>(), ["ahead", "new"]);
    }
}
