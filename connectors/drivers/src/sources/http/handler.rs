//! Handles one request: authenticates the caller, applies the rate limit, reads the body, delivers it to the channel,
//! and responds.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response as HttpResponse;
use ipnet::IpNet;
use kubemq_connectors::broker::PortSettings;
use kubemq_connectors::channel_target::DUPLICATE_KEY;
use kubemq_connectors::source::IDEMPOTENCY_KEY_TAG;
use kubemq_connectors::{Response, Sink};
use kubemq_listener::body::{self, BodyError, BodyLimits};
use kubemq_listener::browser;
use kubemq_runtime::Runtime;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::caller::{self, Auth};
use super::rate::{Key, RateDecision, RateLimiter};
use super::record::Recorder;
use super::response;

/// The settings and limits for a binding's requests.
pub(super) struct HandlerConfig {
    pub(super) binding: Arc<str>,
    pub(super) auth: Auth,
    pub(super) rate: Option<RateLimiter>,
    pub(super) record: Recorder,
    pub(super) proxies: Vec<IpNet>,
    /// In lower case. Empty accepts any type.
    pub(super) content_types: BTreeSet<String>,
    /// The origins that may call from a browser.
    pub(super) origins: Vec<String>,
    /// Whether only this machine can reach the port.
    pub(super) is_loopback: bool,
    /// Whether the route names its hosts, so that a request with any other `Host` never reaches it.
    pub(super) names_hosts: bool,
    pub(super) port: PortSettings,
    pub(super) body_limit: usize,
    pub(super) timeout: Duration,
    pub(super) gives_receipts: bool,
    pub(super) is_logged: bool,
    /// One permit for each request whose body is being read or stored.
    pub(super) in_flight: Semaphore,
    pub(super) max_in_flight: usize,
    pub(super) runtime: Runtime,
}

impl HandlerConfig {
    /// Waits until no request is in flight. Later requests get no permit.
    pub(super) async fn drain(&self) {
        let all = u32::try_from(self.max_in_flight).unwrap_or(u32::MAX);
        // An error means that the semaphore is already closed.
        self.in_flight.acquire_many(all).await.map(tokio::sync::SemaphorePermit::forget).ok();
        self.in_flight.close();
    }
}

/// The request handler of one binding.
pub(super) struct RouteHandler {
    pub(super) config: Arc<HandlerConfig>,
    pub(super) sink: Sink,
    pub(super) is_closing: CancellationToken,
}

/// The details of a request for the access log.
#[derive(Default)]
struct AccessRecord {
    consumer: Option<String>,
    /// Whether the body is still arriving, or waiting for memory.
    is_reading: bool,
    bytes: usize,
    id: String,
}

impl RouteHandler {
    /// Handles a request from the peer address `from`. `certificate` is the name in its client certificate.
    pub(super) async fn handle(
        &self,
        head: &Parts,
        body: Body,
        from: IpAddr,
        certificate: Option<Arc<str>>,
    ) -> HttpResponse {
        let clock = &self.config.runtime.clock;
        let started_at = clock.now();
        let mut access = AccessRecord::default();
        let outcome =
            clock.timeout(self.config.timeout, self.process(head, body, from, certificate, &mut access)).await;
        let http_response = match outcome {
            Ok(Ok(http_response) | Err(http_response)) => http_response,
            Err(_) if access.is_reading => response::rejection(StatusCode::REQUEST_TIMEOUT, BodyError::TimedOut),
            Err(_) => {
                response::rejection(StatusCode::GATEWAY_TIMEOUT, "request timed out; the message may have been stored")
            }
        };
        if self.config.is_logged {
            tracing::info!(
                binding = %self.config.binding,
                method = %head.method,
                path = head.uri.path(),
                status = http_response.status().as_u16(),
                bytes = access.bytes,
                duration_ms = u64::try_from(clock.now().since(started_at).as_millis()).unwrap_or(u64::MAX),
                consumer = access.consumer,
                message_id = access.id,
                "request"
            );
        }
        http_response
    }

    /// Returns the response, as `Err` if the request did not reach the channel.
    async fn process(
        &self,
        head: &Parts,
        body: Body,
        from: IpAddr,
        certificate: Option<Arc<str>>,
        access: &mut AccessRecord,
    ) -> Result<HttpResponse, HttpResponse> {
        let config = &self.config;
        let closing = || response::rejection(StatusCode::SERVICE_UNAVAILABLE, "the binding is stopping");
        if self.is_closing.is_cancelled() {
            return Err(closing());
        }
        self.check_browser(head)?;
        let caller = caller::address(from, &head.headers, &config.proxies);
        let authenticated_name = config
            .auth
            .check_headers(&head.headers, certificate.as_ref())
            .map_err(|caller| response::unauthorized(&caller))?;
        access.consumer = authenticated_name.or_else(|| self.consumer(&head.headers, from));
        let decision = self.apply_rate_limit(&head.headers, caller, access.consumer.as_deref()).await?;
        self.check_content_type(&head.headers)?;
        let _permit = config.in_flight.acquire().await.map_err(|_| closing())?;
        let limits = BodyLimits { max_bytes: config.body_limit, timeout: config.timeout };
        let mut reservation = config.port.ingest.reservation();
        access.is_reading = true;
        let body = body::read(body, limits, &mut reservation, &config.runtime.clock).await;
        access.is_reading = false;
        let body = body.map_err(|error| response::rejection(error.status(), error))?;
        // The body stays in memory until it is delivered.
        let _memory = reservation.take();
        access.bytes = body.len();

        if let Auth::Signature(signatures) = &config.auth {
            let now = Duration::from_nanos(config.runtime.clock.wall().0).as_secs();
            signatures.check(&head.headers, &body, now).map_err(|caller| response::unauthorized(&caller))?;
            if let Some(challenge) = signatures.challenge(&body) {
                return Ok(response::success(Some(challenge.into())));
            }
        }

        access.id = kubemq_proto::id::nuid(&config.runtime.random);
        let item = config.record.item(head, &caller.to_string(), body, access.id.clone());
        let mut item = item.map_err(|failure| response::from_failure(&failure))?;
        let key = head.headers.get("idempotency-key").map(|key| String::from_utf8_lossy(key.as_bytes()));
        item.tags.extend(key.map(|key| (IDEMPOTENCY_KEY_TAG.to_owned(), key.into_owned())));
        let response = self.sink.deliver(item).await.map_err(|failure| response::from_failure(&failure))?;
        let mut http_response = if config.gives_receipts && response.data.is_none() {
            let receipt = self.receipt(&access.id, &response);
            response::receipt(&receipt)
        } else {
            response::success(response.data)
        };
        if response.metadata.contains_key(DUPLICATE_KEY) {
            http_response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
        }
        if let (Some(rate), Some(decision)) = (&config.rate, decision) {
            response::add_rate_limit_headers(http_response.headers_mut(), &decision, rate.per_second);
        }
        Ok(http_response)
    }

    /// Builds the receipt for a message. Times are in nanoseconds since the Unix epoch, as in all KubeMQ responses; 0
    /// means never.
    fn receipt(&self, id: &str, response: &Response) -> Value {
        let seconds = |name: &str| response.metadata.get(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let delay: u64 = seconds("delay_seconds");
        let expiration: u64 = seconds("expiration_seconds");
        let sent = self.config.runtime.clock.wall();
        let after = |seconds: u64, is_set: bool| if is_set { (sent + Duration::from_secs(seconds)).0 } else { 0 };
        json!({
            "message_id": id,
            "channel": response.metadata.get("channel"),
            "sent_at": sent.0,
            "expires_at": after(delay.saturating_add(expiration), expiration > 0),
            "delayed_to": after(delay, delay > 0),
        })
    }

    /// Returns the consumer that an API gateway authenticated, if that gateway is a trusted proxy.
    fn consumer(&self, headers: &HeaderMap, from: IpAddr) -> Option<String> {
        let is_trusted = self.config.proxies.iter().any(|network| network.contains(&from));
        let name = ["x-consumer-username", "x-credential-identifier"].into_iter().find_map(|name| headers.get(name));
        name.filter(|_| is_trusted).and_then(|name| name.to_str().ok()).map(str::to_owned)
    }

    /// Applies the rate limit, waiting for capacity if so configured.
    async fn apply_rate_limit(
        &self,
        headers: &HeaderMap,
        from: IpAddr,
        consumer: Option<&str>,
    ) -> Result<Option<RateDecision>, HttpResponse> {
        let Some(rate) = &self.config.rate else { return Ok(None) };
        let caller = match &rate.key {
            Key::Route => String::new(),
            Key::Address => from.to_string(),
            Key::Consumer => consumer.unwrap_or_default().to_owned(),
            Key::Header(name) => headers
                .get(name)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .unwrap_or_default(),
        };
        let clock = &self.config.runtime.clock;
        loop {
            let decision = rate.try_acquire(&caller, clock.now());
            if decision.wait.is_zero() {
                return Ok(Some(decision));
            }
            if !rate.waits {
                return Err(response::too_many_requests(&decision, rate.per_second));
            }
            // The request timeout also ends this wait.
            clock.sleep(decision.wait).await;
        }
    }

    #[expect(clippy::result_large_err, reason = "the error is the response itself, which is built once and sent")]
    fn check_content_type(&self, headers: &HeaderMap) -> Result<(), HttpResponse> {
        let types = &self.config.content_types;
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let content_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        if types.is_empty() || types.contains(&content_type) {
            return Ok(());
        }
        let accepted = types.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        Err(response::rejection(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format_args!("the content type must be one of: {accepted}"),
        ))
    }

    /// Rejects a request that may come from a foreign web page.
    #[expect(clippy::result_large_err, reason = "the error is the response itself, which is built once and sent")]
    fn check_browser(&self, head: &Parts) -> Result<(), HttpResponse> {
        let config = &self.config;
        let checks_host = matches!(config.auth, Auth::None) && !config.names_hosts;
        let host = if checks_host { browser::check_host(head, &config.port.hosts) } else { Ok(()) };
        match host {
            // Browsers send `Origin` with every other method, so gateways may pass on any host name with those.
            Err(foreign) if config.is_loopback && head.method.is_safe() => {
                Err(response::rejection(StatusCode::FORBIDDEN, foreign))
            }
            host if browser::accepts_origin(head, &config.origins, host.is_ok()) => Ok(()),
            _ => Err(response::rejection(
                StatusCode::FORBIDDEN,
                "browser requests from this origin are not allowed: the source's `allowed_origins` lists the allowed ones",
            )),
        }
    }
}
