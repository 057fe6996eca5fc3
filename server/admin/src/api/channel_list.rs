//! The list of channels, and the figures that all views of a channel share.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kubemq_api::{Channel, ChannelKind, ChannelOrder, ChannelQuery, ChannelTotals, Page};
use kubemq_api_codec::time;
use kubemq_formats::names::is_forward_queue;
use kubemq_management::inventory::{ChannelFigures, Inventory};

use super::extract::{Json, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::api_kind;

/// How many times of oldest messages are read from the log at once.
const CONCURRENT_READS: usize = 16;
/// How long a list waits for those times. It leaves out the ones that are not read by then.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Routes {
    routes! {
        get "/channels" => list_channels,
    }
}

/// Lists the channels that the caller may see. A queue `NAME..forward` is listed only while it has messages.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels",
    tag = "channels",
    params(ChannelQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Channel>)),
))]
async fn list_channels(call: Call, Query(query): Query<ChannelQuery>) -> Result<Json<Page<Channel>>, Problem> {
    let mut pager = Pager::<(u64, Arc<str>, ChannelKind), _>::new(query.limit, query.cursor.as_deref())?;
    let view = ChannelsView::new(&call).await;
    let search = query.search.unwrap_or_default().to_lowercase();
    let inventory = &view.inventory;
    let select = |channel: ChannelFigures| {
        let kind = api_kind(channel.kind);
        if query.kind.is_some_and(|wanted| wanted != kind)
            || channel.waiting == 0 && is_forward_queue(&channel.name)
            || query.dead_letters && channel.dead_letters == 0
            || !search.is_empty() && !channel.name.to_lowercase().contains(&search)
        {
            return;
        }
        let rank = match query.sort {
            ChannelOrder::Name => 0,
            ChannelOrder::Oldest => {
                let oldest = channel.oldest.filter(|_| kind == ChannelKind::Queues);
                oldest.map_or(u64::MAX, |oldest| inventory.age_rank(oldest))
            }
            ChannelOrder::Messages if query.dead_letters => u64::MAX - channel.dead_letters,
            ChannelOrder::Messages => u64::MAX - channel.waiting,
            ChannelOrder::Bytes => u64::MAX - channel.sizes.original,
        };
        pager.offer((rank, Arc::clone(&channel.name), kind), channel);
    };
    inventory.for_each(select).await;
    let Page { items, next, total, .. } = pager.finish();
    let mut items = view.describe_all(&call, items).await;
    if query.sort == ChannelOrder::Oldest {
        // The rank of a message that was stored again is only approximate. Times in UTC sort as text.
        let aged = items.iter().take_while(|item| item.kind == ChannelKind::Queues && item.oldest_at.is_some()).count();
        items[..aged].sort_by(|one, other| one.oldest_at.cmp(&other.oldest_at));
    }
    let missing = call.node_names().of_all(&inventory.reports.missing);
    Ok(Json(Page { items, next, total, stale: inventory.is_stale, missing }))
}

/// The caller's inventory, as the API describes it.
pub(super) struct ChannelsView {
    pub(super) inventory: Inventory,
}

impl ChannelsView {
    pub(super) async fn new(call: &Call) -> Self {
        Self { inventory: call.management.reports.inventory(&call.session).await }
    }

    async fn describe_all(&self, call: &Call, channels: Vec<ChannelFigures>) -> Vec<Channel> {
        let clock = &call.gateway.runtime().clock;
        let deadline = call.session.after(READ_TIMEOUT);
        let describe = |channel: ChannelFigures| async move {
            let oldest_at = clock.timeout_at(deadline, self.oldest_at(&channel)).await.ok().flatten();
            self.describe(&channel, oldest_at)
        };
        stream::iter(channels).map(describe).buffered(CONCURRENT_READS).collect().await
    }

    /// Returns when a channel's oldest message was stored, in nanoseconds since the Unix epoch.
    pub(super) async fn oldest_at(&self, channel: &ChannelFigures) -> Option<u64> {
        self.inventory.stored_at(channel.oldest?).await
    }

    pub(super) fn describe(&self, channel: &ChannelFigures, oldest_at: Option<u64>) -> Channel {
        let counts = channel.counts();

        Channel {
            kind: api_kind(channel.kind),
            name: channel.name.as_ref().to_owned(),
            ready: counts.ready,
            in_flight: counts.in_flight,
            backing_off: channel.backlog.backing_off,
            behind_key: counts.behind_key,
            limited: counts.limited,
            paused: channel.is_paused,
            paused_keys: channel.backlog.paused_keys,
            wait_until: self.inventory.wait_end(channel).map(time::format),
            mirror: channel.is_mirror,
            delayed: channel.totals.delayed,
            bytes: channel.sizes.original,
            stored_bytes: channel.sizes.stored,
            offloaded_bytes: channel.sizes.offloaded,
            unpacked_bytes: channel.sizes.unpacked,
            oldest_at: oldest_at.map(time::format),
            consumers: channel.activity.consumers,
            dead_letters: channel.dead_letters > 0,
            dead_letter_count: channel.dead_letters,
            totals: ChannelTotals {
                sent: channel.sent(),
                delivered: channel.delivered(),
                redelivered: channel.totals.redelivered,
                dead_lettered: channel.totals.dead_lettered,
                expired: channel.totals.expired,
                compacted: channel.compacted,
                dropped: channel.activity.dropped,
            },
        }
    }
}
