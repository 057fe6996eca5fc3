//! The list of all consumer groups.

use std::sync::Arc;

use kubemq_api::{Group, GroupOrder, GroupQuery, Page};
use kubemq_management::offsets::groups::{self, GroupFigures};
use kubemq_management::state::catch_up;

use super::extract::{Json, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        get "/groups" => list_groups,
    }
}

/// Lists the consumer groups of stored events with their lag, once for each of their channels that the caller may see.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/groups",
    tag = "subscribers",
    params(GroupQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Group>)),
))]
async fn list_groups(call: Call, Query(query): Query<GroupQuery>) -> Result<Json<Page<Group>>, Problem> {
    let mut pager = Pager::<(u64, String, Arc<str>), GroupFigures>::new(query.limit, query.cursor.as_deref())?;
    let search = query.search.unwrap_or_default().to_lowercase();
    let stale = !catch_up(&call.gateway).await;

    let select = |group: GroupFigures| {
        if !group.name.to_lowercase().contains(&search) && !group.channel.to_lowercase().contains(&search) {
            return;
        }

        let rank = match query.sort {
            GroupOrder::Name => 0,
            GroupOrder::Lag => u64::MAX - group.offset.map_or(0, |offset| offset.lag),
        };
        pager.offer((rank, group.name.clone(), Arc::clone(&group.channel)), group);
    };
    groups::for_each(&call.session, select).await;

    let Page { mut items, next, total, .. } = pager.finish();
    let missing = groups::count_native_members(&call.session, &mut items).await;

    let items = items.into_iter().map(describe).collect();
    Ok(Json(Page { items, next, total, stale, missing: call.node_names().of_all(&missing) }))
}

fn describe(group: GroupFigures) -> Group {
    Group {
        name: group.name,
        channel: group.channel.as_ref().to_owned(),
        kafka: group.is_kafka,
        lag: group.offset.map(|offset| offset.lag),
        uncommitted_partitions: group.uncommitted_partitions,
        members: group.members,
    }
}
