//! KubeMQ's own management routes: the statistics that `kubemqctl … list` reads, and the configuration.

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_api_codec::time;
use kubemq_broker::Kind;
use kubemq_gateway::channels::ChannelView;
use kubemq_management::inventory::Inventory;
use serde_json::{Value, json};

use super::access;
use super::api::{Call, Problem};
use crate::conventions::json_response;
use crate::shared::Shared;

pub(super) async fn queues(call: Result<Call, Problem>) -> Response {
    respond(call, Kind::Queue).await.unwrap_or_else(|problem| envelope(Err(problem)))
}

pub(super) async fn events_stores(call: Result<Call, Problem>) -> Response {
    respond(call, Kind::EventsStore).await.unwrap_or_else(|problem| envelope(Err(problem)))
}

/// `kubemqctl … attach` prints this response. Its traffic viewer would need a tap in every send.
pub(super) async fn attach() -> (StatusCode, &'static str) {
    (StatusCode::NOT_IMPLEMENTED, "this broker has no traffic viewer: use `kubemq events attach` or the dashboard\n")
}

/// KubeMQ's clients test the flag in the body, so the status is always 200.
fn envelope(result: Result<Value, Problem>) -> Response {
    let body = match result {
        Ok(data) => json!({"error": false, "error_string": "", "data": data}),
        Err(problem) => json!({"error": true, "error_string": problem.detail(), "data": null}),
    };
    json_response(StatusCode::OK, &body)
}

async fn respond(call: Result<Call, Problem>, kind: Kind) -> Result<Response, Problem> {
    let call = call?;
    let channels = call.session.channel_admin().channels("", kind, |_| true).await?;
    let inventory = call.management.reports.inventory(&call.session).await;
    let now = call.now();

    // The response has no pages, and encoding that many channels would hold a worker thread for seconds.
    let encode = move || envelope(Ok(statistics(kind, &channels.stored, &inventory, now)));
    call.blocking("encoding of the statistics", encode).await
}

fn statistics(kind: Kind, channels: &[ChannelView], inventory: &Inventory, now: u64) -> Value {
    let consumers = |name: &str| inventory.consumers(kind, name);
    let rows: Vec<Value> = channels.iter().map(|channel| row(kind, channel, consumers(&channel.name))).collect();
    let sum = |field: &str| rows.iter().filter_map(|row| row[field].as_u64()).sum::<u64>();
    json!({
        "now": time::format(now),
        "total": rows.len(),
        "total_queues": rows.len(),
        "sent": sum("sent"),
        "waiting": sum("waiting"),
        "delivered": sum("delivered"),
        "queues": rows,
    })
}

fn row(kind: Kind, channel: &ChannelView, consumers: u64) -> Value {
    let client = |id: &str, sequence: u64, pending: u64| {
        json!({
            "client_id": id,
            "active": consumers > 0,
            "last_sequence_sent": sequence,
            "is_stalled": false,
            "pending": pending,
        })
    };
    let lags = &channel.subscriber_lags;
    let (clients, waiting, delivered) = match kind {
        // KubeMQ shows all consumers of a queue as one client.
        Kind::Queue => {
            let delivered = channel.totals.sent.saturating_sub(channel.waiting);
            let clients = (consumers > 0 || delivered > 0).then(|| client(&channel.name, delivered, channel.waiting));
            (Vec::from_iter(clients), channel.waiting, delivered)
        }
        _ => {
            let clients = lags.iter().map(|lag| client(&lag.name, lag.sequence, lag.lag)).collect();
            (clients, lags.iter().map(|lag| lag.lag).min().unwrap_or(channel.waiting), channel.totals.settled)
        }
    };
    json!({
        "name": &*channel.name,
        "messages": channel.waiting,
        "bytes": channel.sizes.original,
        "first_sequence": channel.first.unwrap_or(0),
        "last_sequence": channel.last.unwrap_or(0),
        "sent": channel.totals.sent,
        "subscribers": consumers,
        "waiting": waiting,
        "delivered": delivered,
        "clients": clients,
    })
}

/// Responds with the effective configuration as nested JSON. Secrets are masked.
pub(super) async fn config(State(shared): State<Shared>, parts: Parts) -> Result<Response, access::Denied> {
    access::require_admin(&shared, &parts)?;
    let mut config = json!({});
    for line in &shared.setup.settings {
        let node = line.key.split('.').fold(&mut config, |node, name| &mut node[name]);
        *node = line.typed_value();
    }
    Ok(json_response(StatusCode::OK, &config))
}
