//! Pausing and resuming the deliveries of a queue.

use kubemq_api::{Channel, ChannelKind};
use kubemq_broker::Kind;
use kubemq_management::pauses;

use super::channel_list::ChannelsView;
use super::extract::{ChannelPath, Json, Path};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/pause" => pause_queue,
        post "/channels/{kind}/{name}/resume" => resume_queue,
    }
}

/// Stops the deliveries of a queue, also across restarts. Sends go on, and messages in flight can still be settled.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/pause",
    tag = "channels",
    params(ChannelPath),
    security(("token" = ["write"])),
    responses((status = OK, body = Channel)),
))]
async fn pause_queue(call: Call, Path(path): Path<ChannelPath>) -> Result<Json<Channel>, Problem> {
    set_paused(&call, &path, true).await.map(Json)
}

/// Lets a paused queue deliver again.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/resume",
    tag = "channels",
    params(ChannelPath),
    security(("token" = ["write"])),
    responses((status = OK, body = Channel)),
))]
async fn resume_queue(call: Call, Path(path): Path<ChannelPath>) -> Result<Json<Channel>, Problem> {
    set_paused(&call, &path, false).await.map(Json)
}

async fn set_paused(call: &Call, path: &ChannelPath, is_paused: bool) -> Result<Channel, Problem> {
    if path.kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue can be paused"));
    }
    pauses::set_paused(&call.session, &path.name, is_paused).await?;
    let view = ChannelsView::new(call).await;
    let deleted = || Problem::not_found(format!("the queue {:?} was deleted in the meantime", path.name));
    let figures = view.inventory.channel(Kind::Queue, &path.name).await.ok_or_else(deleted)?;
    Ok(ChannelsView::describe(&figures, view.oldest_at(&figures).await))
}
