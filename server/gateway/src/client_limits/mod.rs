//! Enforces the limits that quotas set on a client's connections and send rates. They count per client and node.
//!
//! A unary call or a Kafka request waits for its turn and is counted then, so one that times out or that its client gives
//! up costs nothing. The requests of a stream wait in `streams`, and are counted when they are staged.

pub(crate) mod rates;
pub(crate) mod streams;
pub(crate) mod throttled;

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{QuotaExceeded, QuotaLimit};
use kubemq_policy::quotas::{ClientLimits, ClientQuotas};
use kubemq_proto::validate::MAX_NAME_BYTES;
use kubemq_replica::{Replica, StateReader};
use kubemq_runtime::{Clock, Instant};
use kubemq_status::LogLimiter;
use kubemq_status::report::ThrottledClient;
use parking_lot::Mutex;

pub use self::rates::Sent;
use self::rates::{Delay, Meter, Meters};
pub use self::streams::RequestSummary;
use self::throttled::{Effect, ThrottledClients};
use super::{Deadline, Error, Session};

/// Shorter waits would break a fast stream into tiny batches.
const MIN_WAIT: Duration = Duration::from_millis(10);
/// How often a waiting send checks whether its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A send stops waiting up to this long before its timeout, so that its result or its error still reaches the client.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);

/// Measures the clients of one node against their quotas, and remembers which of them it has throttled.
pub(super) struct ClientLimiter {
    quotas: ClientQuotas,
    state: StateReader,
    clock: Clock,
    meters: Mutex<Meters>,
    throttled: ThrottledClients,
    warnings: LogLimiter,
}

impl ClientLimiter {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            quotas: replica.client_quotas().clone(),
            state: replica.state(),
            clock: replica.runtime().clock.clone(),
            meters: Mutex::default(),
            throttled: ThrottledClients::default(),
            warnings: LogLimiter::default(),
        }
    }

    /// Returns the clients that were throttled in the last minute, under the quotas that still exist.
    pub(super) fn throttled_clients(&self) -> Vec<ThrottledClient> {
        let mut clients = self.throttled.recent(self.clock.now());

        self.state.read_local(|state| {
            let quotas = state.quotas();
            clients.retain(|client| quotas.iter().any(|quota| quota.name.as_str() == client.quota));
        });
        clients
    }

    fn meter(&self, client: &str) -> Arc<Meter> {
        self.meters.lock().of(client, self.clock.now())
    }

    /// Logs that a limit has affected a client, and remembers it for operators.
    fn record_throttling(&self, client: &str, cause: QuotaExceeded, effect: Effect) {
        let client = &client[..client.floor_char_boundary(MAX_NAME_BYTES)];
        let now = self.clock.now();
        self.throttled.record(client, cause, effect, now);

        let quota = cause.quota.as_str();
        let limit = cause.limit.setting();
        if let Some(count) = self.warnings.admit(now, &(client, limit, effect)) {
            tracing::warn!(client, quota, limit, ?effect, count, "a client has reached a limit of its quota");
        }
    }
}

impl Session {
    /// Counts the caller's connection for its identity, or for `client_id` if it has none.
    ///
    /// # Errors
    ///
    /// If the connection is not counted yet, and would exceed a quota.
    pub fn admit_connection(&self, client_id: &str) -> Result<(), Error> {
        let limit = self.client_limits(client_id).connections;
        let max = limit.and_then(|(max, _)| usize::try_from(max).ok()).unwrap_or(usize::MAX);
        let is_counted = self.count_connection(client_id, max);

        match limit {
            Some((_, quota)) if !is_counted => {
                let exceeded = QuotaExceeded { quota, limit: QuotaLimit::Connections };
                self.record_throttling(client_id, exceeded, Effect::Rejected);
                Err(exceeded.into())
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::admit_connection`], for a request that names its client. It is cheap while no quota applies.
    #[inline]
    pub(super) fn check_connection(&self, client_id: &str) -> Result<(), Error> {
        if self.may_be_limited() { self.admit_connection(client_id) } else { Ok(()) }
    }

    /// Waits until the client is within its rates, and then counts `sent`. Returns how long it waited. Cancel safe.
    ///
    /// # Errors
    ///
    /// If too much waits already, or the wait would outlast `timeout` or the caller's deadline. Nothing is counted then.
    pub async fn pace(&self, client_id: &str, sent: Sent, timeout: Option<Duration>) -> Result<Duration, Error> {
        if !self.client_limits(client_id).has_rate() {
            return Ok(Duration::ZERO);
        }

        let now = self.runtime().clock.now();
        let timeout = timeout.map(|timeout| Deadline::after(timeout, now)).unwrap_or_default();
        let reserved = self.meter(client_id).reserve(sent.bytes);
        let until = if reserved.is_some() { self.latest_turn(timeout) } else { Some(now) };

        Box::pin(self.wait_for_turn(client_id, sent, until)).await
    }

    /// Returns how long the client has to pause before its next send, and records that it was told to.
    #[must_use]
    pub fn throttle_time(&self, client_id: &str) -> Duration {
        let Some(delay) = self.count_sends(client_id, Sent::default()) else { return Duration::ZERO };

        self.record_throttling(client_id, delay.cause, Effect::Delayed);
        delay.duration
    }

    /// Returns until when a send with this timeout may wait.
    fn latest_turn(&self, timeout: Deadline) -> Option<Instant> {
        let latest = |deadline: Deadline| Some(deadline.limit_wait(deadline.expires_at()?, RESPONSE_MARGIN));

        [timeout, self.caller.deadline].into_iter().filter_map(latest).min()
    }

    /// Counts sends without waiting. Returns the delay of the client's next send, if it has to wait.
    fn count_sends(&self, client_id: &str, sent: Sent) -> Option<Delay> {
        self.measure(client_id, sent).filter(|delay| !delay.duration.is_zero())
    }

    /// Like [`Self::count_sends`], but also returns a delay of zero.
    fn measure(&self, client_id: &str, sent: Sent) -> Option<Delay> {
        let limits = self.client_limits(client_id);
        if !limits.has_rate() {
            return None;
        }

        self.meter(client_id).add(sent, &limits, self.runtime().clock.now())
    }

    /// Waits behind the client's earlier sends until it is within its rates, and then counts `sent`. Returns how long it
    /// waited. Fails as soon as it is clear that the turn does not come by `until`. Cancel safe.
    async fn wait_for_turn(&self, client_id: &str, sent: Sent, until: Option<Instant>) -> Result<Duration, Error> {
        let clock = &self.runtime().clock;
        let meter = self.meter(client_id);
        let started = clock.now();
        let mut turn = meter.turn.try_acquire().ok();
        let mut queued = std::pin::pin!(meter.turn.acquire());
        let mut is_delayed = false;

        while let Some(Delay { duration, cause }) = self.measure(client_id, Sent::default()) {
            let now = clock.now();
            is_delayed |= !duration.is_zero();
            if is_delayed && until.is_some_and(|until| now + duration > until) {
                self.record_throttling(client_id, cause, Effect::Rejected);
                return Err(cause.into());
            }
            if !duration.is_zero() {
                self.record_throttling(client_id, cause, Effect::Delayed);
            } else if turn.is_some() {
                break;
            }

            let left = until.map_or(RECHECK_INTERVAL, |until| until.since(now));
            let pause = if turn.is_some() { duration } else { left };
            tokio::select! {
                biased;
                () = self.caller.stop.raised() => break,
                acquired = &mut queued, if turn.is_none() => match acquired {
                    Ok(permit) => turn = Some(permit),
                    Err(_) => break,
                },
                () = clock.sleep(pause.clamp(MIN_WAIT, RECHECK_INTERVAL)) => is_delayed = true,
            }
        }

        self.count_sends(client_id, sent);
        Ok(clock.now().since(started))
    }

    #[inline]
    fn limiter(&self) -> &ClientLimiter {
        &self.gateway.0.limiter
    }

    #[inline]
    pub(crate) fn may_be_limited(&self) -> bool {
        self.caller.socket.is_some() && !self.limiter().quotas.is_empty()
    }

    pub(crate) fn client_limits(&self, client_id: &str) -> ClientLimits {
        if !self.may_be_limited() {
            return ClientLimits::default();
        }

        self.limiter().quotas.limits_of(self.effective_client_id(client_id), &self.caller.access.groups())
    }

    fn meter(&self, client_id: &str) -> Arc<Meter> {
        self.limiter().meter(self.effective_client_id(client_id))
    }

    fn record_throttling(&self, client_id: &str, cause: QuotaExceeded, effect: Effect) {
        self.limiter().record_throttling(self.effective_client_id(client_id), cause, effect);
    }
}

/// The sends of one request that are not counted yet. All count for the client of the first.
#[derive(Default)]
pub(super) struct UncountedSends {
    client: String,
    sent: Sent,
}

impl UncountedSends {
    #[inline]
    pub(super) fn add(&mut self, session: &Session, client_id: &str, bytes: usize) {
        if !session.may_be_limited() {
            return;
        }

        if self.sent.messages == 0 {
            client_id.clone_into(&mut self.client);
        }
        self.sent.messages += 1;
        self.sent.bytes += bytes;
    }

    /// Waits until their client is within its rates, and counts them.
    pub(super) async fn pace(&mut self, session: &Session) -> Result<(), Error> {
        if self.sent.messages == 0 {
            return Ok(());
        }

        session.pace(&self.client, std::mem::take(&mut self.sent), None).await.map(drop)
    }

    /// Counts them at once. Returns their client if it now has to wait.
    #[inline]
    pub(super) fn count(&mut self, session: &Session) -> Option<String> {
        if self.sent.messages == 0 {
            return None;
        }

        session.count_sends(&self.client, std::mem::take(&mut self.sent)).map(|_| self.client.clone())
    }
}
