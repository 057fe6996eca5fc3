//! Sends one message, to try a consumer or to correct a dead letter.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{ChannelKind, CorrectedMessage, Correction, MessagePolicy, NewMessage, SentMessage};
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::correct::{self, Corrected};
use kubemq_node::session::{Enqueue, Error, Message, Policy};

use super::browse::MessagePath;
use super::extract::{ChannelPath, Json, Path, broker_kind};
use super::routes::{Routes, routes};
use super::{Call, Problem};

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
    Json(new): Json<NewMessage>,
) -> Result<Json<SentMessage>, Problem> {
    let body = body(new.body, new.body_base64)?.unwrap_or_default();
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
            call.session.sender().send(Enqueue { policy: new.policy.map(policy), ..message.into() }).await
        }
        ChannelKind::EventsStore => {
            call.require_leader().await?;
            call.session.events().store_event(message).await?
        }
        ChannelKind::Events => call.session.events().send_event(message).await?,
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

/// Returns a changed dead letter to work and removes the original, both or neither. It keeps its id and its policy, and
/// is never a duplicate.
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
    Json(request): Json<Correction>,
) -> Result<Json<CorrectedMessage>, Problem> {
    if kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only `queues` hold dead letters"));
    }
    let body = body(request.body, request.body_base64)?.map(Into::into);
    let correction = correct::Correction { to: request.to, body, metadata: request.metadata, tags: request.tags };
    let Corrected { id, queue } = correct::correct(&call.session, &name, sequence, correction).await?;
    Ok(Json(CorrectedMessage { id, queue }))
}

/// Returns the body that a request gives as text or in Base64.
pub(super) fn body(text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(Problem::invalid("/bodyBase64", "give either this or `body`")),
        (None, Some(text)) => {
            // The `base64` program wraps its lines.
            let text: String = text.split_ascii_whitespace().collect();
            let invalid = |error| Problem::invalid("/bodyBase64", format!("is not Base64: {error}"));
            STANDARD.decode(text).map(Some).map_err(invalid)
        }
        (text, None) => Ok(text.map(String::into_bytes)),
    }
}

pub(super) fn policy(policy: MessagePolicy) -> Policy {
    let MessagePolicy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue } = policy;
    Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }
}
