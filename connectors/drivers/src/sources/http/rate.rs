//! Token-bucket rate limiting of requests.
//!
//! Callers choose their keys, so the number of buckets needs a bound. `governor` has none, and cannot say whether a key has
//! a bucket, so with it a flood of new keys would either exhaust the memory or lock out the known callers.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_connectors::{Failure, Values};
use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// Maximum number of callers with their own bucket. Further callers share one.
const MAX_CALLERS: usize = 10_000;

/// A per-caller limit on requests per second.
pub(super) struct RateLimiter {
    pub(super) per_second: f64,
    burst: f64,
    pub(super) key: Key,
    pub(super) waits: bool,
    callers: Mutex<BTreeMap<String, TokenBucket>>,
}

/// What requests are grouped by.
pub(super) enum Key {
    Route,
    Address,
    Consumer,
    Header(String),
}

/// One caller's remaining tokens, and when they were last updated.
#[derive(Clone, Copy)]
struct TokenBucket {
    tokens: f64,
    updated_at: Instant,
}

/// The rate limiter's decision on a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RateDecision {
    /// How long until the request can be admitted; zero if it was admitted.
    pub(super) wait: Duration,
    /// How many more requests would be admitted now.
    pub(super) remaining: f64,
    /// How long until the bucket is full again.
    pub(super) until_full: Duration,
}

impl RateLimiter {
    /// Reads the settings. Returns `None` if there is no limit.
    pub(super) fn read(values: &Values) -> Result<Option<Self>, Failure> {
        let per_second = values.number("rate_per_second") as f64;
        let key = match values.text("rate_key") {
            "route" => Key::Route,
            "ip" => Key::Address,
            "consumer" => Key::Consumer,
            other => match other.strip_prefix("header:").map(str::trim) {
                Some(name) if !name.is_empty() => Key::Header(name.to_ascii_lowercase()),
                _ => {
                    return Err(Failure::permanent(format_args!(
                        "`rate_key: {other}` is not route, ip, consumer or header:NAME"
                    )));
                }
            },
        };
        let burst = if values.has("rate_burst") { values.number("rate_burst") as f64 } else { per_second };
        let waits = values.text("rate_limit_mode") == "wait";
        Ok((per_second > 0.0).then(|| Self { per_second, burst, key, waits, callers: Mutex::default() }))
    }

    /// Takes a token for a request, if one is available.
    pub(super) fn try_acquire(&self, caller: &str, now: Instant) -> RateDecision {
        let mut callers = self.callers.lock();
        let refilled = |bucket: &TokenBucket| {
            (bucket.tokens + now.since(bucket.updated_at).as_secs_f64() * self.per_second).min(self.burst)
        };
        let mut caller = caller;
        if callers.len() >= MAX_CALLERS && !callers.contains_key(caller) {
            // A full bucket is equivalent to none, so it can be dropped.
            callers.retain(|_, bucket| refilled(bucket) < self.burst);
            if callers.len() >= MAX_CALLERS {
                caller = "";
            }
        }
        let mut tokens = callers.get(caller).map_or(self.burst, refilled);
        let wait = Duration::from_secs_f64((1.0 - tokens).max(0.0) / self.per_second);
        if wait.is_zero() {
            tokens -= 1.0;
        }
        callers.insert(caller.to_owned(), TokenBucket { tokens, updated_at: now });
        RateDecision {
            wait,
            remaining: tokens,
            until_full: Duration::from_secs_f64((self.burst - tokens) / self.per_second),
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_runtime::Clock;

    use super::*;

    fn rate(burst: f64) -> RateLimiter {
        RateLimiter { per_second: 50.0, burst, key: Key::Address, waits: false, callers: Mutex::default() }
    }

    #[test]
    fn admits_a_burst_and_then_the_steady_rate() {
        let rate = rate(10.0);
        let start = Clock::real().now();
        let admitted =
            (0..200).filter(|n| rate.try_acquire("a", start + Duration::from_millis(5 * n)).wait.is_zero()).count();
        assert!((58..=62).contains(&admitted), "{admitted}");
        assert!(rate.try_acquire("b", start).wait.is_zero(), "each caller has its own bucket");
    }

    #[test]
    fn rejection_reports_when_to_retry() {
        let rate = rate(1.0);
        let start = Clock::real().now();
        assert!(rate.try_acquire("a", start).wait.is_zero());
        let rejected = rate.try_acquire("a", start);
        assert_eq!(rejected.wait, Duration::from_millis(20));
        assert!(rate.try_acquire("a", start + rejected.wait + Duration::from_millis(1)).wait.is_zero());
    }

    #[test]
    fn callers_beyond_the_limit_share_a_bucket() {
        let rate = rate(1.0);
        let start = Clock::real().now();
        for caller in 0..MAX_CALLERS {
            rate.try_acquire(&caller.to_string(), start);
        }
        assert!(rate.try_acquire("one", start).wait.is_zero());
        assert!(!rate.try_acquire("another", start).wait.is_zero());
        assert!(rate.callers.lock().len() <= MAX_CALLERS + 1);
        assert!(rate.try_acquire("another", start + Duration::from_secs(1)).wait.is_zero());
    }
}
