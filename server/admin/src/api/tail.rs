//! Streams the events of a channel as they arrive, without consuming them.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use kubemq_api::{TailEvent, TailRequest, TailUpdate};
use kubemq_gateway::Session;
use kubemq_management::browse::{Browse, Tail};
use kubemq_management::scan::StoredMessage;
use kubemq_runtime::OnFailure;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Sender, channel};

use super::extract::{ChannelPath, Json, Path};
use super::routes::{Routes, routes};
use super::{Call, Problem, browse, send};
use crate::describe::broker_kind;

/// An idle tail sends an empty update this often, so that proxies keep it open and a client notices a dead connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A tail ends if its client reads nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How many updates may wait for the client. The events of further ones count as skipped.
const MAX_PENDING_UPDATES: usize = 4;

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/tail" => tail_events,
    }
}

/// Streams the new events of `events` or `events_store`, with one update on each line. It consumes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/tail",
    tag = "messages",
    params(ChannelPath),
    request_body(content = TailRequest, example = json!({"text": "timeout"})),
    security(("token" = ["read"])),
    responses((status = OK, body = TailUpdate, content_type = "application/x-ndjson", description = "The updates.")),
))]
async fn tail_events(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    Json(TailRequest { filter, text }): Json<TailRequest>,
) -> Result<Response, Problem> {
    let search = Browse { filter: browse::filter(filter)?, text, ..Browse::default() };
    let client = call.session.caller.identity.client().unwrap_or(send::ANONYMOUS_CLIENT_ID);
    let tail = call.management.browser.tail(&call.session, client, broker_kind(kind), &name, &search).await?;
    let (sender, receiver) = channel(MAX_PENDING_UPDATES);
    // This is a task of its own, so that it keeps up with the events while the client does not read.
    let forwarding = forward(call.session.clone(), name, tail, sender);
    drop(call.gateway.runtime().tasks.spawn("live-tail", OnFailure::Log, forwarding));
    let lines = stream::unfold(receiver, async |mut receiver| {
        let update: TailUpdate = receiver.recv().await?;
        let line = serde_json::to_string(&update).unwrap_or_default() + "\n";
        Some((Ok::<_, Infallible>(line), receiver))
    });
    // Without the second header, nginx holds the lines back until its buffer is full.
    let headers =
        [(header::CONTENT_TYPE, "application/x-ndjson"), (HeaderName::from_static("x-accel-buffering"), "no")];
    Ok((headers, Body::from_stream(lines)).into_response())
}

/// Passes updates on until the client leaves or stalls, the tail fails, or the node stops.
async fn forward(session: Session, name: String, mut tail: Tail, client: Sender<TailUpdate>) {
    let clock = &session.runtime().clock;
    client.try_send(TailUpdate::default()).ok();
    let mut sent_at = clock.now();
    let mut skipped = 0;
    while clock.now().since(sent_at) < STALL_TIMEOUT {
        let batch = tokio::select! {
            biased;
            () = session.caller.stop.raised() => return,
            () = client.closed() => return,
            batch = tail.next_batch() => batch,
        };
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => {
                client.try_send(TailUpdate { skipped, error: Some(error.to_string()), ..TailUpdate::default() }).ok();
                return;
            }
        };
        skipped += batch.skipped;
        if batch.events.is_empty() && skipped == 0 && clock.now().since(sent_at) < HEARTBEAT_INTERVAL {
            continue;
        }
        let items = batch.events.into_iter().map(|event| describe(event, &name)).collect();
        match client.try_send(TailUpdate { items, skipped, error: None }) {
            Ok(()) => {
                sent_at = clock.now();
                skipped = 0;
            }
            Err(TrySendError::Full(update)) => skipped += update.items.len() as u64,
            Err(TrySendError::Closed(_)) => return,
        }
    }
}

fn describe(event: StoredMessage, name: &str) -> TailEvent {
    let channel = if event.message.channel.is_empty() { name } else { &event.message.channel }.to_owned();
    TailEvent { channel, message: browse::describe_content(event) }
}
