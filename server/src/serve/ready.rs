//! Announces that the server is ready: it prints one line with its addresses to standard output, and notifies systemd
//! if that is waiting.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_cli::output;
use kubemq_node::catalog::Catalog;
use kubemq_node::node::Node;
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_wire::admission::Admission;
use kubemq_wire::telemetry::{self, LogFormat};
use serde::Serialize;

use super::kafka::KafkaAddresses;
use crate::config::Config;

/// What the ready line and `bench` say in a debug build.
pub(crate) const BUILD_NOTICE: Option<&str> = if cfg!(debug_assertions) {
    Some("this is an unoptimized debug build; `cargo install` builds a much faster program")
} else {
    None
};

/// How often a node that lacks its token keys or its policy checks whether they have arrived.
const SECURITY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Announces readiness once the token keys and the policy are loaded, and a leader is known.
pub(super) fn announce_when_ready(node: &Node, admission: Arc<Admission>, config: &Config, addresses: Addresses) {
    let replica = node.replica().clone();
    let config = config.clone();
    let tasks = replica.runtime().tasks.clone();
    let task = async move {
        while admission.security.why_not_ready().is_some() {
            replica.protections().set_incomplete(true);
            replica.runtime().clock.sleep(SECURITY_POLL_INTERVAL).await;
        }
        replica.protections().set_incomplete(false);

        if let Some(membership) = admission.membership.get() {
            membership.admitted().await;
        }
        replica.leadership().wait_until_serving().await;
        // A node that waited long for its first leader has closed them.
        admission.wait_for_open_ports().await;

        if Catalog::new(&replica).is_on_hold() {
            tracing::warn!(
                "the broker is on hold: bindings, schedules, jobs, retention and expiry are suspended until you \
                 run `kubemq cluster resume`"
            );
        }
        let ready = Ready::new(&config, addresses, replica.runtime());
        // Print on a separate thread, because standard output may block.
        let printing = async move { ready.announce(config.log.format) };
        drop(replica.runtime().tasks.spawn_thread("ready-line", OnFailure::Log, printing));
    };
    drop(tasks.spawn("ready", OnFailure::Log, task));
}

/// The contents of the ready line.
#[derive(Serialize)]
struct Ready {
    level: &'static str,
    message: &'static str,
    version: &'static str,
    grpc: SocketAddr,
    #[serde(skip_serializing_if = "Option::is_none")]
    rest: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_advertised: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_external: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_external_advertised: Option<String>,
    http: SocketAddr,
    dashboard: String,
    data: String,
    durability: String,
    host: String,
    started_in_ms: u128,
    #[serde(skip_serializing_if = "Option::is_none")]
    notice: Option<&'static str>,
}

/// The addresses that the server listens on.
#[derive(Clone)]
pub(super) struct Addresses {
    pub(super) grpc: SocketAddr,
    pub(super) rest: Option<SocketAddr>,
    pub(super) kafka: Option<KafkaAddresses>,
    pub(super) kafka_external: Option<KafkaAddresses>,
    pub(super) http: SocketAddr,
}

/// Returns the address at which a browser on this machine finds the dashboard.
fn dashboard_url(config: &Config, http: SocketAddr) -> String {
    let scheme = if config.security.certificates.is_some() { "https" } else { "http" };
    if http.ip().is_unspecified() {
        format!("{scheme}://localhost:{}/", http.port())
    } else {
        format!("{scheme}://{http}/")
    }
}

/// Returns the part of the ready line for a Kafka port, which is empty if the port is off.
fn kafka_text(bound: Option<SocketAddr>, advertised: Option<&str>) -> String {
    let advertised = advertised.map(|address| format!(" (advertised as {address})")).unwrap_or_default();
    bound.map(|bound| format!("Kafka {bound}{advertised}, ")).unwrap_or_default()
}

impl Ready {
    fn new(config: &Config, addresses: Addresses, runtime: &Runtime) -> Self {
        let Addresses { grpc, rest, kafka, kafka_external, http } = addresses;
        let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
        Self {
            level: "INFO",
            message: "ready",
            version: env!("CARGO_PKG_VERSION"),
            grpc,
            rest,
            kafka: kafka.as_ref().map(|kafka| kafka.bound),
            kafka_advertised: kafka.and_then(|kafka| kafka.advertised()),
            kafka_external: kafka_external.as_ref().map(|kafka| kafka.bound),
            kafka_external_advertised: kafka_external.and_then(|kafka| kafka.advertised()),
            http,
            dashboard: dashboard_url(config, http),
            data: data.display().to_string(),
            durability: config.durability(),
            host: config.host.clone(),
            started_in_ms: runtime.clock.now().since(Instant::default()).as_millis(),
            notice: BUILD_NOTICE,
        }
    }

    fn announce(&self, format: LogFormat) {
        // Notify systemd first, because printing may block.
        super::systemd::notify("ready");
        let printed = if telemetry::is_text(format, io::stdout().is_terminal()) {
            let rest = self.rest.map(|rest| format!("REST {rest}, ")).unwrap_or_default();
            let mut kafka = kafka_text(self.kafka, self.kafka_advertised.as_deref());
            kafka.push_str(&kafka_text(self.kafka_external, self.kafka_external_advertised.as_deref()));
            let notice = self.notice.map(|notice| format!(" ({notice})")).unwrap_or_default();

            output::line(format_args!(
                "kubemq {} is ready: gRPC {}, {rest}{kafka}HTTP {}, data in {}, durability {}, dashboard at {}{notice}",
                self.version, self.grpc, self.http, self.data, self.durability, self.dashboard
            ))
        } else {
            output::json(self)
        };
        if let Err(error) = printed {
            // Nothing reads standard output, but the node keeps serving.
            tracing::warn!(%error, "could not print the ready line");
        }
    }
}
