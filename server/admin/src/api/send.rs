//! Sends one message, to try a consumer or to correct another.

use axum::body::Bytes;
use kubemq_api::{ChannelKind, CorrectedMessage, Correction, NewMessage, SentMessage};
use kubemq_api_codec::fields::{broker_body, broker_partition, broker_policy};
use kubemq_formats::{Enqueue, Message};
use kubemq_gateway::Error;
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::correct::{self, Corrected};
use kubemq_management::scan::Position;

use super::browse::MessagePath;
use super::extract::{ChannelPath, Json, Path, as_of};
use super::routes::{Routes, routes};
use super::uploads::parse_upload;
use super::{Call, Problem};
use crate::describe::broker_kind;

/// The client id of a sender that has no name.
pub(super) const ANONYMOUS_CLIENT_ID: &str = "management-api";
/// The length at which the audit trail cuts the id of a message.
const MAX_RECORDED_ID_BYTES: usize = 256;

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/messages" => send_message,
        post "/channels/{kind}/{name}/messages/{sequence}/correct" => correct_dead_letter,
    }
}

/// Sends a message to a queue, or an event.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/messages",
    tag = "messages",
    params(ChannelPath),
    request_body(content = NewMessage, example = json!({"body": "hello", "tags": {"region": "eu"}})),
    security(("token" = ["send"])),
    responses((status = OK, body = SentMessage)),
))]
async fn send_message(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    request: Bytes,
) -> Result<Json<SentMessage>, Problem> {
    let (new, body) = call.blocking("send", move || read_message(&request)).await??;
    if new.partition_hints.is_some() && kind != ChannelKind::Queues {
        return Err(Problem::invalid(
            "/partitionHints",
            "only a queue message has them; use the tag `kafka.partition`",
        ));
    }
    if new.policy.is_some() && kind != ChannelKind::Queues {
        return Err(Problem::invalid("/policy", "only a queue message has a policy"));
    }
    let event = AuditEvent::on_channel("message.send", broker_kind(kind), &name).with("bytes", body.len());
    let message = Message {
        id: new.id.unwrap_or_default(),
        client: call.session.caller.identity.client().unwrap_or(ANONYMOUS_CLIENT_ID).to_owned(),
        channel: name,
        metadata: new.metadata,
        body: body.into(),
        tags: new.tags,
    };
    let published = match kind {
        ChannelKind::Queues => {
            let partition = broker_partition(new.partition_hints);
            call.session
                .sender()
                .send(Enqueue { policy: new.policy.map(broker_policy), partition, ..message.into() })
                .await
        }
        ChannelKind::EventsStore => {
            call.require_leader().await?;
            call.session.events().store_event(message).await?
        }
        ChannelKind::Events => call.session.events().send_event(message).await?,
        ChannelKind::Exchanges => return Err(Problem::invalid("kind", "send to one of the exchange's queues")),
        ChannelKind::Commands | ChannelKind::Queries => {
            return Err(Problem::invalid(
                "kind",
                "send commands and queries through gRPC or REST, which return the response",
            ));
        }
    };
    // The message may also be stored if its outcome is unknown.
    if matches!(published.result, Ok(_) | Err(Error::Unconfirmed)) {
        let id = &published.id[..published.id.floor_char_boundary(MAX_RECORDED_ID_BYTES)];
        audit::record(&call.session, event.with("id", id)).await;
    }
    Ok(Json(SentMessage { duplicate: published.result?.is_duplicate, id: published.id }))
}

/// Parses a message to send, and takes out its body.
fn read_message(request: &[u8]) -> Result<(NewMessage, Vec<u8>), Problem> {
    let mut new: NewMessage = parse_upload(request)?;
    let body = broker_body(new.body.take(), new.body_base64.take())?;

    Ok((new, body.unwrap_or_default()))
}

/// Stores a changed message at the tail and removes the original, both or neither. It keeps its id and its policy, and is
/// never a duplicate. A dead letter is returned to work. For a message in flight: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/messages/{sequence}/correct",
    tag = "messages",
    params(MessagePath),
    request_body(content = Correction, example = json!({"body": "{\"amount\": \"5.00\"}"})),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = CorrectedMessage)),
))]
async fn correct_dead_letter(
    call: Call,
    Path(MessagePath { kind, name, sequence }): Path<MessagePath>,
    request: Bytes,
) -> Result<Json<CorrectedMessage>, Problem> {
    if kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue message can be corrected"));
    }
    correct(&call, &name, sequence.into(), request).await.map(Json)
}

/// Corrects a stored or a delayed message.
pub(super) async fn correct(
    call: &Call,
    queue: &str,
    position: Position,
    request: Bytes,
) -> Result<CorrectedMessage, Problem> {
    let correction = call.blocking("correction", move || read_correction(&request)).await??;
    let Corrected { id, queue } = correct::correct(&call.session, queue, position, correction).await?;

    Ok(CorrectedMessage { id, queue })
}

fn read_correction(request: &[u8]) -> Result<correct::Correction, Problem> {
    let request: Correction = parse_upload(request)?;

    Ok(correct::Correction {
        to: request.to,
        body: broker_body(request.body, request.body_base64)?.map(Into::into),
        metadata: request.metadata,
        tags: request.tags,
        as_of: as_of(request.as_of, "/asOf")?,
    })
}
