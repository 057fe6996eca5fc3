//! Loads the routing table, and reloads it when it changes.

use kubemq_access::tokens::decode_json_list;
use kubemq_policy::routing::{RouteTable, Routing, TableError};
use kubemq_runtime::Runtime;
use kubemq_security::{Reload, Source, SourceError, WatchedSources};
use kubemq_status::ProtectionStatus;

use crate::config::RoutingOptions;

/// The routing table is unusable, so the node does not start.
#[derive(Debug, thiserror::Error)]
pub enum RoutingError {
    /// The table cannot be read.
    #[error("cannot read the routing table: {0}")]
    Unreadable(SourceError),
    /// The table is invalid.
    #[error(transparent)]
    Invalid(#[from] TableError),
}

/// Returns the node's routing, which is off without `options`. A URL that does not respond does not prevent a start.
pub(super) async fn start(
    options: Option<&RoutingOptions>,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Routing, RoutingError> {
    let Some(options) = options else { return Ok(Routing::default()) };
    let Some(source) = &options.table else { return Ok(Routing::enabled(Some(RouteTable::default()))) };
    let text = match source.read(runtime).await {
        Ok(text) => Some(text),
        Err(reason) if matches!(source, Source::Url(_)) => {
            tracing::error!("cannot read the routing table; rejecting sends to `route:` until it is loaded: {reason}");
            None
        }
        Err(reason) => return Err(RoutingError::Unreadable(reason)),
    };
    let routing = Routing::enabled(text.as_deref().map(parse).transpose()?);
    let reload_interval = source.poll_interval(options.reload_interval, text.is_some());
    if let Some(reload_interval) = reload_interval {
        let shared = routing.clone();
        let sources = vec![source.clone()];
        let loaded = text.map(|text| vec![text]);
        let watched =
            WatchedSources { what: "the routing table", sources, loaded, reload_interval, status: status.clone() };
        Reload::start(runtime, watched, move |texts| {
            shared.replace(parse(texts.first().map_or("", String::as_str)).map_err(|error| error.to_string())?);
            Ok(())
        });
    }
    Ok(routing)
}

/// Reads a routing table as a start does, and returns its warnings.
pub(super) async fn check(source: &Source, runtime: &Runtime) -> Result<Vec<String>, RoutingError> {
    let text = source.read(runtime).await.map_err(RoutingError::Unreadable)?;
    Ok(parse(&text)?.warnings().to_vec())
}

fn parse(text: &str) -> Result<RouteTable, TableError> {
    let table = RouteTable::parse(&decode_json_list(text))?;
    for warning in table.warnings() {
        tracing::warn!("{warning}");
    }
    Ok(table)
}
