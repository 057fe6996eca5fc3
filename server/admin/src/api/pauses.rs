//! Pausing and resuming the deliveries of a queue, or of one of its keys.

use kubemq_api::{Channel, ChannelKind, PauseQuery};
use kubemq_broker::Kind;
use kubemq_management::pauses;

use super::channel_list::ChannelsView;
use super::extract::{ChannelPath, Json, Path, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/pause" => pause_queue,
        post "/channels/{kind}/{name}/resume" => resume_queue,
    }
}

/// Stops the deliveries of a queue or key, also across restarts. Sends and settlements go on.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/pause",
    tag = "channels",
    params(ChannelPath, PauseQuery),
    security(("token" = ["write"])),
    responses((status = OK, body = Channel)),
))]
async fn pause_queue(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<PauseQuery>,
) -> Result<Json<Channel>, Problem> {
    set_paused(&call, &path, &query, true).await.map(Json)
}

/// Ends the pause and the waits of a queue or key. Resuming a queue leaves its keys paused.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/resume",
    tag = "channels",
    params(ChannelPath, PauseQuery),
    security(("token" = ["write"])),
    responses((status = OK, body = Channel)),
))]
async fn resume_queue(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<PauseQuery>,
) -> Result<Json<Channel>, Problem> {
    set_paused(&call, &path, &query, false).await.map(Json)
}

async fn set_paused(call: &Call, path: &ChannelPath, query: &PauseQuery, is_paused: bool) -> Result<Channel, Problem> {
    if path.kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue can be paused"));
    }
    pauses::set_paused(&call.session, &path.name, query.key.as_deref(), is_paused).await?;
    let view = ChannelsView::new(call).await;
    let deleted = || Problem::not_found(format!("the queue {:?} was deleted in the meantime", path.name));
    let figures = view.inventory.channel(Kind::Queue, &path.name).await.ok_or_else(deleted)?;
    Ok(view.describe(&figures, view.oldest_at(&figures).await))
}
