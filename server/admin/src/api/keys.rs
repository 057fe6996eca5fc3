//! The keys of a queue.

use kubemq_api::{ChannelKind, KeyQuery, Page, QueueKey};
use kubemq_api_codec::time;
use kubemq_management::browse::{KeySearch, ListedKey};

use super::extract::{ChannelPath, Json, Path, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem, page};
use crate::describe::api_restriction;

pub(super) fn routes() -> Routes {
    routes! {
        get "/channels/{kind}/{name}/keys" => list_keys,
    }
}

/// Lists the keys of a queue: first those that are paused, and then those with the most messages.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/keys",
    tag = "channels",
    params(ChannelPath, KeyQuery),
    security(("token" = ["read"])),
    responses((status = OK, body = Page<QueueKey>)),
))]
async fn list_keys(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<KeyQuery>,
) -> Result<Json<Page<QueueKey>>, Problem> {
    if path.kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue has keys"));
    }

    let after = page::decode_cursor(query.cursor.as_deref())?;
    let search = KeySearch { key: query.key, after, limit: page::limit(query.limit)? };
    let found = call.management.browser.keys(&call.session, &path.name, &search).await?;

    Ok(Json(Page {
        items: found.items.into_iter().map(describe).collect(),
        next: found.next.as_ref().map(page::encode_cursor),
        total: Some(found.total),
        stale: found.is_stale,
        missing: call.node_names().of_all(&found.missing),
    }))
}

fn describe(key: ListedKey) -> QueueKey {
    QueueKey {
        key: key.text,
        keyless: key.is_keyless,
        backlog: key.backlog,
        in_flight: key.in_flight,
        oldest_at: key.oldest_at.map(time::format),
        paused: key.is_paused,
        wait_until: key.wait_end.map(time::format),
        limited_by: key.restriction.map(api_restriction),
    }
}
