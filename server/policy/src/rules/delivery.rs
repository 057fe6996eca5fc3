//! The settings that limit the deliveries of a queue, and the combinations of them that contradict each other.

use std::time::Duration;

use super::settings::{OrderSource, Settings};

/// The highest number of deliveries in a [`Rate`].
pub const MAX_RATE_COUNT: u64 = 1_000_000;

/// The units of a [`Rate`], with their seconds.
const PERIODS: [(&str, u64); 3] = [("s", 1), ("m", 60), ("h", 3600)];

/// A number of deliveries in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The number; at least 1.
    pub count: u64,
    /// The period.
    pub period: Duration,
}

impl Rate {
    /// Parses a rate such as `20/s`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('/').and_then(|(count, unit)| {
            let count = count.trim().parse().ok().filter(|count| (1..=MAX_RATE_COUNT).contains(count))?;
            let (_, seconds) = PERIODS.into_iter().find(|(name, _)| *name == unit.trim())?;
            Some(Self { count, period: Duration::from_secs(seconds) })
        });

        parsed.ok_or_else(|| {
            format!("{text:?} is not a rate such as 20/s, 100/m or 5000/h, with a number from 1 to {MAX_RATE_COUNT}")
        })
    }

    fn exceeds(self, other: Self) -> bool {
        self.count * other.period.as_secs() > other.count * self.period.as_secs()
    }
}

/// The limits that the leader puts on the deliveries of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryLimits {
    /// `maxInFlight`.
    pub max_in_flight: Option<u64>,
    /// `maxInFlightPerKey`.
    pub max_in_flight_per_key: Option<u64>,
    /// `maxDeliveryRate`.
    pub rate: Option<Rate>,
    /// `maxDeliveryRatePerKey`.
    pub rate_per_key: Option<Rate>,
}

impl DeliveryLimits {
    /// Returns whether any limit is set.
    #[must_use]
    #[inline]
    pub fn is_any(self) -> bool {
        self != Self::default()
    }
}

/// Returns a setting of one rule that the others leave without an effect, and what to do about it.
pub(super) fn contradiction(settings: &Settings) -> Option<(&'static str, String)> {
    let limits = settings.delivery_limits;
    let order_by = match &settings.order {
        Some(OrderSource::Key(tag)) => Some(tag),
        Some(OrderSource::Priority(_)) | None => None,
    };

    if order_by.zip(settings.fair_by.as_ref()).is_some_and(|(one, other)| one != other) {
        return Some(("fairBy", "a queue has one kind of key; name the same tag as orderBy, or remove one".into()));
    }
    if order_by.is_some() && limits.max_in_flight_per_key.is_some_and(|max| max > 1) {
        return Some(("maxInFlightPerKey", "orderBy allows one message of a key in flight; remove one".into()));
    }
    if settings.lease.zip(settings.processing_timeout).is_some_and(|(lease, timeout)| lease > timeout) {
        return Some(("lease", "is longer than processingTimeout, which ends every lease; shorten it".into()));
    }

    let exceeds = |per_key: Option<u64>, all: Option<u64>| per_key.map(|per_key| all.is_some_and(|all| per_key > all));
    let rate_exceeds = limits.rate_per_key.map(|per_key| limits.rate.is_some_and(|all| per_key.exceeds(all)));
    let per_key = [
        ("maxInFlightPerKey", "maxInFlight", exceeds(limits.max_in_flight_per_key, limits.max_in_flight)),
        ("maxMessagesPerKey", "maxMessages", exceeds(settings.max_messages_per_key, settings.max_messages)),
        ("maxDeliveryRatePerKey", "maxDeliveryRate", rate_exceeds),
    ];

    per_key.into_iter().find_map(|(name, of_queue, is_higher)| {
        if is_higher? {
            return Some((name, format!("is higher than {of_queue}, so it could never apply; lower it")));
        }
        settings.key_by().is_none().then(|| (name, "needs fairBy or orderBy in the same rule, to name the key".into()))
    })
}
