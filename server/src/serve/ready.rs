//! Announces that the server is ready: it prints one line with its addresses to standard output, and notifies systemd
//! if that is waiting.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_access::Admission;
use kubemq_access::port::Listening;
use kubemq_cli::output;
use kubemq_node::Node;
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_telemetry as telemetry;
use kubemq_telemetry::LogFormat;
use serde::{Serialize, Serializer};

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
    let replica = node.replica();
    let runtime = replica.runtime().clone();
    let status = replica.status();
    let leadership = replica.leadership().clone();
    let catalog = Catalog::new(replica);
    let config = config.clone();

    let task = async move {
        while admission.security.why_not_ready().is_some() {
            status.protections().set_incomplete(true);
            runtime.clock.sleep(SECURITY_POLL_INTERVAL).await;
        }
        status.protections().set_incomplete(false);

        if let Some(membership) = admission.membership.get() {
            membership.admitted().await;
        }
        leadership.wait_until_serving().await;
        // A node that waited long for its first leader has closed them.
        admission.wait_for_open_ports().await;

        if catalog.is_on_hold() {
            tracing::warn!(
                "the broker is on hold: bindings, schedules, jobs, retention and expiry are suspended until you \
                 run `kubemq cluster resume`"
            );
        }
        let ready = Ready::new(&config, addresses, &runtime);
        // Print on a separate thread, because standard output may block.
        let printing = async move { ready.announce(config.log.format) };
        drop(runtime.tasks.spawn_thread("ready-line", OnFailure::Log, printing));
    };
    drop(replica.runtime().tasks.spawn("ready", OnFailure::Log, task));
}

/// The contents of the ready line.
#[derive(Serialize)]
struct Ready {
    level: &'static str,
    message: &'static str,
    version: &'static str,
    #[serde(flatten, serialize_with = "serialize_listeners")]
    clients: Vec<Listening>,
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
    /// The listeners for clients.
    pub(super) clients: Vec<Listening>,
    /// The management port.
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

/// Writes the address of each listener under its key, and the one that it advertises under `KEY_advertised`.
fn serialize_listeners<S: Serializer>(listeners: &[Listening], serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = Vec::new();
    for Listening { key, address, advertised, .. } in listeners {
        fields.push(((*key).to_owned(), address.to_string()));
        fields.extend(advertised.clone().map(|advertised| (format!("{key}_advertised"), advertised)));
    }

    serializer.collect_map(fields)
}

/// Returns a listener's part of the ready line.
fn listener_text(listener: &Listening) -> String {
    let Listening { name, address, advertised, .. } = listener;
    let advertised = advertised.as_ref().map(|address| format!(" (advertised as {address})")).unwrap_or_default();

    format!("{name} {address}{advertised}, ")
}

impl Ready {
    fn new(config: &Config, addresses: Addresses, runtime: &Runtime) -> Self {
        let Addresses { clients, http } = addresses;
        let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
        Self {
            level: "INFO",
            message: "ready",
            version: env!("CARGO_PKG_VERSION"),
            clients,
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
            let clients: String = self.clients.iter().map(listener_text).collect();
            let notice = self.notice.map(|notice| format!(" ({notice})")).unwrap_or_default();

            output::line(format_args!(
                "kubemq {} is ready: {clients}HTTP {}, data in {}, durability {}, dashboard at {}{notice}",
                self.version, self.http, self.data, self.durability, self.dashboard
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
