//! Cancels a delayed message by its key.

use kubemq_api::{Cancellation, ChannelKind};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::{Json, Path};
use super::{Call, Problem};
use crate::admin::Shared;

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(cancel_delayed))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct DelayedPath {
    /// The kind of the channel, which must be `queues`.
    #[param(inline)]
    kind: ChannelKind,
    /// The name of the queue, percent-encoded.
    name: String,
    /// The value of the tag that the queue's `delayKey` rule names, percent-encoded.
    key: String,
}

/// Cancels the delayed message that has this key.
#[utoipa::path(
    delete,
    path = "/channels/{kind}/{name}/delayed/{key}",
    tag = "messages",
    params(DelayedPath),
    security(("token" = ["write"])),
    responses((status = OK, body = Cancellation)),
)]
async fn cancel_delayed(call: Call, Path(path): Path<DelayedPath>) -> Result<Json<Cancellation>, Problem> {
    if path.kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue has delayed messages"));
    }
    Ok(Json(Cancellation { cancelled: call.session.cancel_delayed_audited(&path.name, &path.key).await? }))
}
