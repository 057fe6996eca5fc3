//! Enforces the limits that quotas set on a client's connections and send rates. They count per client and node.
//!
//! A unary call waits for its turn and is counted then, so one that its client gives up costs nothing. A stream or a
//! Kafka connection is counted after each request, and is not read while its client is ahead.

pub(crate) mod rates;

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{QuotaExceeded, QuotaLimit};
use kubemq_proto::validate::MAX_NAME_BYTES;

pub(crate) use self::rates::Sent;
use self::rates::{MAX_DELAYED_BYTES, Meter};
use super::{Error, Session};
use crate::policy::quotas::ClientLimits;

/// Shorter waits would break a fast stream into tiny batches.
const MIN_WAIT: Duration = Duration::from_millis(10);
/// How often a waiting send checks whether its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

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
                self.log_limit(client_id, &format!("rejected a connection: {exceeded}"));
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

    /// Waits until the client is within its rates, and then counts `sent`. Fails if too much waits already. Cancel safe.
    pub(super) async fn pace(&self, client_id: &str, sent: Sent) -> Result<(), Error> {
        if !self.client_limits(client_id).has_rate() {
            return Ok(());
        }

        let meter = self.meter(client_id);
        let reserved = meter.delayed_bytes.try_acquire_many(sent.bytes.min(MAX_DELAYED_BYTES) as u32);
        if reserved.is_err() && !self.count_sends(client_id, Sent::default()).is_zero() {
            self.log_limit(client_id, "rejected a send, because too many wait for maxSendRate or maxSendByteRate");
            return Err(Error::TooManyRequests);
        }

        Box::pin(self.wait_for_turn(client_id, sent)).await;
        Ok(())
    }

    /// Waits until the client is within its rates. Cancel safe.
    pub(crate) async fn wait_for_rates(&self, client_id: &str) {
        if self.client_limits(client_id).has_rate() {
            Box::pin(self.wait_for_turn(client_id, Sent::default())).await;
        }
    }

    /// Counts sends without waiting. Returns how long the client's next send has to wait.
    pub(crate) fn count_sends(&self, client_id: &str, sent: Sent) -> Duration {
        let limits = self.client_limits(client_id);
        if !limits.has_rate() {
            return Duration::ZERO;
        }

        self.meter(client_id).add(sent, &limits, self.runtime().clock.now())
    }

    async fn wait_for_turn(&self, client_id: &str, sent: Sent) {
        let meter = self.meter(client_id);
        let _turn = meter.turn.acquire().await;

        loop {
            let delay = self.count_sends(client_id, Sent::default());
            if delay.is_zero() {
                break;
            }

            self.log_limit(client_id, "delays its sends (maxSendRate or maxSendByteRate)");
            tokio::select! {
                biased;
                () = self.caller.stop.raised() => break,
                () = self.runtime().clock.sleep(delay.clamp(MIN_WAIT, RECHECK_INTERVAL)) => {}
            }
        }

        self.count_sends(client_id, sent);
    }

    #[inline]
    fn may_be_limited(&self) -> bool {
        self.caller.socket.is_some() && !self.gateway.replica().client_quotas().is_empty()
    }

    fn limited_client<'a>(&'a self, client_id: &'a str) -> &'a str {
        self.caller.identity.client().unwrap_or(client_id)
    }

    fn client_limits(&self, client_id: &str) -> ClientLimits {
        if !self.may_be_limited() {
            return ClientLimits::default();
        }

        self.gateway.replica().client_quotas().limits_of(self.limited_client(client_id), &self.caller.access.groups())
    }

    fn meter(&self, client_id: &str) -> Arc<Meter> {
        self.gateway.0.meters.lock().of(self.limited_client(client_id), self.runtime().clock.now())
    }

    fn log_limit(&self, client_id: &str, effect: &str) {
        let client = self.limited_client(client_id);
        let client = &client[..client.floor_char_boundary(MAX_NAME_BYTES)];

        if let Some(count) = self.gateway.0.limited_clients.admit(self.runtime().clock.now(), &(client, effect)) {
            tracing::warn!(client, effect, count, "a client has reached a limit of its quota");
        }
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

        session.pace(&self.client, std::mem::take(&mut self.sent)).await
    }

    /// Counts them at once. Returns their client if it now has to wait.
    #[inline]
    pub(super) fn count(&mut self, session: &Session) -> Option<String> {
        if self.sent.messages == 0 {
            return None;
        }

        let delay = session.count_sends(&self.client, std::mem::take(&mut self.sent));
        if delay.is_zero() { None } else { Some(self.client.clone()) }
    }
}
