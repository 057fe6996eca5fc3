//! Turns HTTP requests with any path and body into messages. An API gateway in front of the broker needs nothing more.
//!
//! Bindings with the same address share one `listener`. Each has its own `handler`, which
//! authenticates callers, limits their rate and builds the responses.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use axum::http::Method;
use futures_util::FutureExt as _;
use kubemq_connectors::describe::Placement;
use kubemq_connectors::{Failure, Field, KindInfo, Settings, Sink, Source, SourceKind, Values};
use kubemq_listener::bind::is_reachable_remotely;
use tokio_util::sync::CancellationToken;

use self::access::Listen;
use self::caller::Auth;
use self::handler::{HandlerConfig, RouteHandler};
use self::listener::Registration;
use self::rate::RateLimiter;
use self::record::Recorder;
use self::route::Route;
use self::tls::Tls;

mod access;
mod caller;
mod handler;
mod keys;
mod listener;
mod rate;
mod record;
mod response;
mod route;
mod signature;
mod tls;

/// The `http` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "http",
        about: "Accepts HTTP requests. Each request body becomes a message, whatever its content.",
        fields: FIELDS,
        tested_with: "the test suite's HTTP clients",
        notes: "A 2xx status means that the message is stored. Retry after 408, 429, 502, 503 and 504. After a 408 or a \
             503 the message is not stored. After a 504 or a broken connection it may be stored, and a retry then \
             creates a second message, unless the channel has a `dedupBy` rule and both requests have the same \
             `Idempotency-Key`; the response then has `Idempotent-Replayed: true`. `Authorization`, `Cookie` and similar headers are never stored.",
        example: "methods: post\npath: /orders\nlisten: 127.0.0.1:8083",
        local_placement: Some(Placement::EveryNode),
        warnings: keys::warnings,
        is_open: access::is_open,
        missing_protection: access::missing_protection,
        conflict: route_conflict,
        ..KindInfo::DEFAULTS
    },
    on_error: &[],
    open: |settings| async move { Ok(Box::new(HttpSource::new(&settings)?) as Box<dyn Source>) }.boxed(),
};

const FIELDS: &[Field] = &[
    Field::list("methods", "the accepted methods: GET, POST, PUT, PATCH, DELETE").required().example("post"),
    Field::text("path", "the path; `:name` matches any one segment, and a trailing `*` matches the rest")
        .required()
        .example("/orders"),
    Field::list(
        "hosts",
        "the host names to handle, such as `shop.example` or `*.shop.example`; by default any. On a shared listener, a \
         request goes to the binding with the most specific host, and then with the most specific path",
    )
    .aliases(&["host"]),
    Field::flag(
        "dynamic_mapping",
        "whether to append the path to the channel name: path `/a/b` and channel `q` give `q.a.b`",
    ),
    Field::text("listen", "the address and port to listen on; bindings with the same value share one listener. Without an \
         address, the source follows `grpc.bindAddress`, and listens on 127.0.0.1 if the broker serves only its own machine")
        .default(":8083")
        .example("127.0.0.1:8083"),
    Field::text("tls_certificate", "the server certificate, in PEM; if unset, TLS is off"),
    Field::text("tls_key", "private key of the server certificate, in PEM").secret(),
    Field::text("client_authority", "CA certificate for verifying client certificates, in PEM; for `auth: mtls`"),
    Field::bytes("body_limit", 1, 104_857_600, "maximum body size in bytes; a larger body is rejected with 413")
        .default("104857600"),
    Field::list("content_types", "the accepted content types; others are rejected with 415"),
    Field::list(
        "allowed_origins",
        "the origins of web pages that may call, such as `https://shop.example`; `local` allows pages on localhost, \
         and `*` all. Other origins are rejected with 403",
    )
    .default("local"),
    Field::choice("auth", &["none", "api-key", "basic", "jwt", "hmac", "mtls"], "how callers authenticate. If the broker has authentication, it must be given, unless `listen` names a \
         loopback address")
        .default("none"),
    Field::text(
        "auth_header",
        "the header that carries the key for `api-key` (default `X-Api-Key`), or the signature \
         for `hmac` (default `X-Signature`)",
    ),
    Field::list(
        "auth_keys",
        "for `api-key`: the keys; for `basic`: `NAME:PASSWORD` pairs. Separate them with commas or line breaks. In place \
         of a key or password, you may write `sha256:` and its SHA-256 in hex. For `hmac`: the comma-separated keys \
         that bodies are signed with (HMAC-SHA256)",
    )
    .secret(),
    Field::choice(
        "signature_scheme",
        &["plain", "github", "stripe", "shopify", "slack", "standard"],
        "for `hmac`: how the sender signs, and in which header. `plain` is the HMAC of the body in hex, and `standard` \
         is Standard Webhooks",
    )
    .default("plain"),
    Field::number(
        "signature_tolerance_seconds",
        1,
        86_400,
        "for `stripe`, `slack` and `standard`: how far the signed timestamp may be from this node's clock",
    )
    .default("300"),
    Field::text(
        "jwt_key",
        "for `jwt`: the key that verifies tokens, which is a shared secret, a public key in PEM or a key set in JSON",
    )
    .secret(),
    Field::text("jwt_algorithm", "the tokens' signature algorithm, such as HS256; only a key set names its own"),
    Field::list("jwt_issuer", "the accepted token issuers; by default any issuer that has the key"),
    Field::list("jwt_audience", "the accepted token audiences; by default any"),
    Field::list(
        "trusted_proxies",
        "the networks whose `X-Forwarded-For` and `X-Consumer-Username` headers are trusted",
    )
    .example("10.0.0.0/8"),
    Field::number("rate_per_second", 0, 1_000_000, "maximum requests per second; 0 means no limit")
        .aliases(&["rate_per_seconds"])
        .default("0"),
    Field::number(
        "rate_burst",
        1,
        1_000_000,
        "maximum burst of requests after an idle period; defaults to `rate_per_second`",
    ),
    Field::text("rate_key", "what the rate limit is counted by: `route`, `ip`, `consumer` or `header:NAME`")
        .default("route"),
    Field::choice(
        "rate_limit_mode",
        &["reject", "wait"],
        "whether a request over the rate limit is rejected with 429, or waits",
    )
    .default("reject"),
    Field::choice(
        "response_mode",
        &["orig", "receipt"],
        "`orig`: respond with 200 and no body; `receipt`: respond \
         with 202 and a JSON object that identifies the message",
    )
    .default("orig"),
    Field::choice(
        "metadata_mode",
        &["raw", "json", "none"],
        "how the request line and headers are stored in the message's metadata",
    )
    .default("raw"),
    Field::choice("tags_mode", &["headers", "none"], "whether headers and query parameters become tags")
        .default("headers"),
    Field::list("tag_headers", "the headers that become tags; `Content-Type` and `Content-Encoding` always do")
        .default("content-type,x-request-id,traceparent,tracestate,idempotency-key"),
    Field::flag(
        "policy_headers",
        "whether callers may set their message's queue policy with the headers `X-KubeMQ-Delay-Seconds`, \
         `-Expiration-Seconds`, `-Max-Receive-Count` and `-Dead-Letter-Queue`",
    ),
    Field::number(
        "request_timeout_ms",
        1,
        3_600_000,
        "request timeout; a request that exceeds it gets a 504, or a 408 if its body was not read",
    )
    .default("10000"),
    Field::number("concurrency", 1, 10_000, "maximum number of requests in flight; further requests wait")
        .aliases(&["max_inflight"])
        .default("256"),
    Field::flag("access_log", "whether to log each request").default("true"),
];

struct HttpSource {
    address: SocketAddr,
    tls: Option<Tls>,
    route: Route,
    rules: Arc<HandlerConfig>,
}

impl HttpSource {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let port = settings.local_broker.as_ref().map(|broker| broker.port_settings()).unwrap_or_default();
        let address = Listen::read(values)?.address(port.interface);
        if let Some(reason) = access::missing_protection(values, port.authenticates) {
            return Err(Failure::permanent(reason));
        }

        let tls = Tls::read(values)?;
        let auth = Auth::read(settings)?;
        if matches!(auth, Auth::Certificate) && !tls.as_ref().is_some_and(Tls::requests_client_certificates) {
            return Err(Failure::permanent("`auth: mtls` needs `tls_certificate`, `tls_key` and `client_authority`"));
        }
        let rules = HandlerConfig {
            binding: settings.binding.clone(),
            record: Recorder::read(values, auth.header())?,
            auth,
            rate: RateLimiter::read(values)?,
            proxies: caller::networks(&values.list("trusted_proxies"))?,
            content_types: values.list("content_types").into_iter().map(str::to_ascii_lowercase).collect(),
            origins: values.list("allowed_origins").into_iter().map(str::to_owned).collect(),
            is_loopback: !is_reachable_remotely(address),
            names_hosts: !values.list("hosts").is_empty(),
            port,
            body_limit: values.count("body_limit"),
            timeout: values.milliseconds("request_timeout_ms"),
            gives_receipts: values.text("response_mode") == "receipt",
            is_logged: values.flag("access_log"),
            in_flight: tokio::sync::Semaphore::new(values.count("concurrency")),
            max_in_flight: values.count("concurrency"),
            runtime: kubemq_runtime::Runtime::real(),
        };
        Ok(Self { address, tls, route: route(values)?, rules: Arc::new(rules) })
    }
}

fn route(values: &Values) -> Result<Route, Failure> {
    Route::read(&values.list("hosts"), &values.list("methods"), values.text("path"))
}

/// Returns a message if one of the other sources, each given with the name of its binding, has the route of this one.
fn route_conflict(values: &Values, other_binding: &str, other: &Values) -> Option<String> {
    let listen = Listen::read(values).ok()?;
    Listen::read(other).ok().filter(|other| listen.may_equal(*other))?;
    route(values).ok()?.conflict(&route(other).ok()?).map(|method| route_taken(other_binding, method, listen.port))
}

fn route_taken(binding: &str, method: &Method, port: u16) -> String {
    format!(
        "the binding {binding} already handles {method} for this path on port {port}: change `path`, `hosts`, \
         `methods` or `listen`"
    )
}

#[async_trait]
impl Source for HttpSource {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let handler = Arc::new(RouteHandler { config: self.rules.clone(), sink, is_closing: stop.clone() });
        let registration = Registration::new(self.address, self.tls.as_ref(), self.route.clone(), handler)?;
        if self.rules.port.authenticates && !self.rules.is_loopback && matches!(self.rules.auth, Auth::None) {
            tracing::warn!(
                binding = %self.rules.binding,
                listen = %self.address,
                "the http source accepts messages from the network without authentication, although the broker \
                 requires it: set `auth`, or listen on 127.0.0.1"
            );
        }
        stop.cancelled().await;
        // New requests are now told to retry. Requests in flight still get their response.
        self.rules.drain().await;
        registration.unregister().await;
        Ok(())
    }
}
