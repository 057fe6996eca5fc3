//! One delayed message: reading it, correcting it, and canceling it by its key.

use axum::body::Bytes;
use kubemq_api::{AsOfQuery, Cancellation, ChannelKind, CorrectedMessage, Message};
use kubemq_management::scan::Position;
use serde::Deserialize;

use super::extract::{Json, Path, Query, as_of};
use super::routes::{Routes, routes};
use super::{Call, Problem, browse, send};

pub(super) fn routes() -> Routes {
    routes! {
        delete "/channels/{kind}/{name}/delayed" => cancel_delayed,
        get "/channels/{kind}/{name}/delayed/{delayedId}" => get_delayed,
        post "/channels/{kind}/{name}/delayed/{delayedId}/correct" => correct_delayed,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct DelayedPath {
    /// The kind of the channel, which must be `queues`.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    kind: ChannelKind,
    /// The name of the queue, percent-encoded.
    name: String,
}

/// The key is not in the path, because clients remove the segments `.` and `..` from it.
#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DelayedQuery {
    /// The value of the tag that the queue's `delayKey` rule names.
    key: String,
    /// The `asOf` of the queue. The request fails with 409 if the queue was deleted or created again since.
    as_of: Option<String>,
}

/// Cancels the delayed message that has this key.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/channels/{kind}/{name}/delayed",
    tag = "messages",
    params(DelayedPath, DelayedQuery),
    security(("token" = ["write"])),
    responses((status = OK, body = Cancellation)),
))]
async fn cancel_delayed(
    call: Call,
    Path(path): Path<DelayedPath>,
    Query(query): Query<DelayedQuery>,
) -> Result<Json<Cancellation>, Problem> {
    require_queue(path.kind)?;
    let seen = as_of(query.as_of, "asOf")?;

    let cancelled = call.session.sender().cancel_delayed_audited(&path.name, &query.key, seen).await?;
    Ok(Json(Cancellation { cancelled }))
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
#[serde(rename_all = "camelCase")]
struct DelayedMessagePath {
    /// The kind of the channel, which must be `queues`.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    kind: ChannelKind,
    /// The name of the queue, percent-encoded.
    name: String,
    /// The message's `delayedId`.
    delayed_id: String,
}

impl DelayedMessagePath {
    fn position(&self) -> Result<Position, Problem> {
        require_queue(self.kind)?;

        let position = self.delayed_id.parse().ok().filter(|position| matches!(position, Position::Delayed(_)));
        position.ok_or_else(|| Problem::invalid("delayedId", "must be the `delayedId` of a browsed message"))
    }
}

/// Returns one delayed message with its whole body.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/delayed/{delayedId}",
    tag = "messages",
    params(DelayedMessagePath, AsOfQuery),
    security(("token" = ["read"])),
    responses((status = OK, body = Message)),
))]
async fn get_delayed(
    call: Call,
    Path(path): Path<DelayedMessagePath>,
    Query(query): Query<AsOfQuery>,
) -> Result<Json<Message>, Problem> {
    browse::read(&call, path.kind, &path.name, path.position()?, query).await.map(Json)
}

/// Replaces a delayed message with a changed one, both or neither. It keeps its id, its policy and its due time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/delayed/{delayedId}/correct",
    tag = "messages",
    params(DelayedMessagePath),
    request_body(content = kubemq_api::Correction, example = json!({"body": "see you at ten"})),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = CorrectedMessage)),
))]
async fn correct_delayed(
    call: Call,
    Path(path): Path<DelayedMessagePath>,
    body: Bytes,
) -> Result<Json<CorrectedMessage>, Problem> {
    send::correct(&call, &path.name, path.position()?, body).await.map(Json)
}

fn require_queue(kind: ChannelKind) -> Result<(), Problem> {
    if kind == ChannelKind::Queues {
        Ok(())
    } else {
        Err(Problem::invalid("kind", "only a queue has delayed messages"))
    }
}
