//! Receives librdkafka's callbacks.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kubemq_connectors::{Failure, Settings};
use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::client::OAuthToken;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use tokio_util::sync::CancellationToken;

use super::config;
use super::gate::Gate;
use super::tokens::Tokens;

/// How long a connection error is cited as the likely cause of a timeout.
const CAUSE_TTL: Duration = Duration::from_secs(60);

/// The state that a client's callbacks use. `R` is what only a producer or only a consumer needs.
pub(super) struct Context<R> {
    pub(super) role: R,
    pub(super) gate: Gate,
    binding: Arc<str>,
    tokens: Option<Tokens>,
    /// The library retries by itself and then reports only a timeout. This is the error behind it.
    last_error: Mutex<Option<(Instant, String)>>,
    /// Why the gate last kept the library from connecting, which it reports only as an error number.
    last_rejection: Mutex<Option<(Instant, String)>>,
    login_failed: CancellationToken,
}

impl<R> Context<R> {
    pub(super) async fn new(settings: &Settings, gate: Gate, role: R) -> Result<Self, Failure> {
        let values = &settings.values;
        let tokens = if config::uses_oauth(values) { Some(Tokens::fetch(values).await?) } else { None };
        let binding = Arc::clone(&settings.binding);
        let login_failed = CancellationToken::new();
        Ok(Self {
            role,
            gate,
            binding,
            tokens,
            last_error: Mutex::default(),
            last_rejection: Mutex::default(),
            login_failed,
        })
    }

    pub(super) fn record_rejection(&self, reason: &Failure) {
        let mut last = self.last_rejection.lock();
        if last.as_ref().is_none_or(|(time, _)| time.elapsed() >= CAUSE_TTL) {
            tracing::warn!(binding = &*self.binding, %reason, "not connecting to a Kafka address; will retry");
            *last = Some((Instant::now(), reason.to_string()));
        }
    }

    /// Adds the most recent connection error to a failure.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let recent = |error: &Mutex<Option<(Instant, String)>>| {
            error.lock().clone().filter(|(time, _)| time.elapsed() < CAUSE_TTL)
        };
        let Some((_, cause)) = recent(&self.last_rejection).or_else(|| recent(&self.last_error)) else {
            return failure;
        };
        let text = format!("{failure}; last error: {cause}");
        failure.with_message(text)
    }

    /// Waits for a new client's first request, but not any longer once Kafka has rejected the login.
    pub(super) async fn first_contact<T>(
        &self,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let result = self.login_failed.run_until_cancelled(request).await;
        let result = result.unwrap_or_else(|| Err(Failure::unavailable("the login failed")));
        result.map_err(|failure| self.explain(failure.with_context("cannot connect to Kafka")))
    }
}

impl<R: Send + Sync> ClientContext for Context<R> {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, _: RDKafkaLogLevel, facility: &str, text: &str) {
        tracing::debug!(binding = &*self.binding, facility, text, "librdkafka");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        // This one only sums up the errors before it.
        if code != Some(Code::AllBrokersDown) {
            *self.last_error.lock() = Some((Instant::now(), reason.to_owned()));
        }
        if matches!(code, Some(Code::Authentication | Code::SSL)) {
            self.login_failed.cancel();
        }
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        self.tokens.as_ref().map(Tokens::current).ok_or_else(|| "OAuth is not configured".into())
    }
}
