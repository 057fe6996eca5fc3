//! Sends one message, to try a consumer or to replace a bad message.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{ChannelKind, MessagePolicy, NewMessage, SentMessage};
use kubemq_management::audit::{self, AuditEvent};
use kubemq_node::session::{Enqueue, Error, Message, Policy};

use super::extract::{ChannelPath, Json, Path, broker_kind};
use super::routes::{Routes, routes};
use super::{Call, Problem};

/// The client id of a sender that has no name.
const ANONYMOUS_CLIENT_ID: &str = "management-api";
/// The length at which the audit trail cuts the id of a message.
const MAX_RECORDED_ID_BYTES: usize = 256;

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/messages" => send_message,
    }
}

/// Sends a message to a queue, or an event.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/channels/{kind}/{name}/messages",
    tag = "messages",
    params(ChannelPath),
    request_body(content = NewMessage, example = json!({"body": "hello", "tags": {"region": "eu"}})),
    security(("token" = ["write"])),
    responses((status = OK, body = SentMessage)),
))]
async fn send_message(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    Json(new): Json<NewMessage>,
) -> Result<Json<SentMessage>, Problem> {
    let body = match (new.body, new.body_base64) {
        (Some(_), Some(_)) => return Err(Problem::invalid("/bodyBase64", "give either this or `body`")),
        (None, Some(text)) => {
            // The `base64` program wraps its lines.
            let text: String = text.split_ascii_whitespace().collect();
            STANDARD.decode(text).map_err(|error| Problem::invalid("/bodyBase64", format!("is not Base64: {error}")))?
        }
        (text, None) => text.unwrap_or_default().into_bytes(),
    };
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
        ChannelKind::Queues => call.session.send(Enqueue { policy: new.policy.map(policy), ..message.into() }).await,
        ChannelKind::EventsStore => {
            call.require_leader().await?;
            call.session.store_event(message).await?
        }
        ChannelKind::Events => call.session.send_event(message)?,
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
    published.result?;
    Ok(Json(SentMessage { id: published.id }))
}

pub(super) fn policy(policy: MessagePolicy) -> Policy {
    let MessagePolicy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue } = policy;
    Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }
}
