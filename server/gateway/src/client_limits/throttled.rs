//! Remembers for a minute which clients a quota has delayed or rejected, for operators.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::QuotaExceeded;
use kubemq_runtime::Instant;
use kubemq_status::report::ThrottledClient;
use parking_lot::Mutex;

/// How long a client is reported after its last delay or rejection.
const THROTTLING_WINDOW: Duration = Duration::from_secs(60);
/// The max number of throttled clients that a node reports. A client counts once for each limit.
pub const MAX_THROTTLED_CLIENTS: usize = 1000;

/// What a limit did to a send or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Effect {
    Delayed,
    Rejected,
}

/// The clients that this node has throttled, by client and limit.
#[derive(Default)]
pub(super) struct ThrottledClients(Mutex<BTreeMap<(String, QuotaExceeded), Latest>>);

#[derive(Default)]
struct Latest {
    throttled_at: Instant,
    rejected_at: Option<Instant>,
}

impl ThrottledClients {
    pub(super) fn record(&self, client: &str, cause: QuotaExceeded, effect: Effect, now: Instant) {
        let key = (client.to_owned(), cause);
        let mut clients = self.0.lock();
        if clients.len() >= MAX_THROTTLED_CLIENTS && !clients.contains_key(&key) {
            clients.retain(|_, latest| is_recent(latest.throttled_at, now));
            if clients.len() >= MAX_THROTTLED_CLIENTS {
                return;
            }
        }

        let latest = clients.entry(key).or_default();
        latest.throttled_at = now;
        if effect == Effect::Rejected {
            latest.rejected_at = Some(now);
        }
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<ThrottledClient> {
        let mut clients = self.0.lock();
        clients.retain(|_, latest| is_recent(latest.throttled_at, now));

        let describe = |((client, cause), latest): (&(String, QuotaExceeded), &Latest)| ThrottledClient {
            client: client.clone(),
            quota: cause.quota.to_string(),
            limit: cause.limit.setting().to_owned(),
            is_rejected: latest.rejected_at.is_some_and(|time| is_recent(time, now)),
        };
        clients.iter().map(describe).collect()
    }
}

fn is_recent(time: Instant, now: Instant) -> bool {
    now.since(time) < THROTTLING_WINDOW
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{QuotaLimit, QuotaName};

    use super::*;

    #[test]
    fn a_rejection_and_a_delay_each_end_after_a_minute() {
        let throttled = ThrottledClients::default();
        let cause = QuotaExceeded { quota: QuotaName::new("shop").unwrap(), limit: QuotaLimit::SendRate };
        let second = |number: u64| Instant::default() + Duration::from_secs(number);
        let rejections = |at| throttled.recent(second(at)).iter().map(|it| it.is_rejected).collect::<Vec<bool>>();

        throttled.record("a", cause, Effect::Rejected, second(0));
        throttled.record("a", cause, Effect::Delayed, second(30));
        assert_eq!([59, 60, 90].map(rejections), [vec![true], vec![false], vec![]]);

        for number in 0..=MAX_THROTTLED_CLIENTS {
            throttled.record(&number.to_string(), cause, Effect::Delayed, second(100));
        }
        assert_eq!(rejections(100).len(), MAX_THROTTLED_CLIENTS);
        throttled.record("new", cause, Effect::Rejected, second(160));
        assert_eq!(rejections(160), [true]);
    }
}
