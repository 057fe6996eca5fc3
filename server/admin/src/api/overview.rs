//! The state of the whole broker in one response.

use kubemq_api::{Overview, OverviewTotals};
use kubemq_api_codec::time;
use kubemq_broker::Kind;
use kubemq_formats::names::is_forward_queue;
use kubemq_management::inventory::ChannelFigures;

use super::channel_list::ChannelsView;
use super::extract::Json;
use super::findings::{self, Suspects};
use super::routes::{Routes, routes};
use super::{Call, backup_status, bucket, cluster, protections, quotas, throttling, transactions};

pub(super) fn routes() -> Routes {
    routes! {
        get "/overview" => get_overview,
    }
}

/// Returns what needs attention, the totals of all channels, and their history.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/overview",
    tag = "broker",
    security(("token" = ["view"])),
    responses((status = OK, body = Overview)),
))]
async fn get_overview(call: Call) -> Json<Overview> {
    let (view, status, bindings) =
        tokio::join!(ChannelsView::new(&call), cluster::probe(&call), findings::of_bindings(&call));
    let mut totals = OverviewTotals::default();
    let mut suspects = Suspects::default();
    let count = |channel: ChannelFigures| {
        add(&mut totals, &channel);
        suspects.consider(channel);
    };
    view.inventory.for_each(count).await;

    let reports = &view.inventory.reports;
    let stale = view.inventory.is_stale;
    let names = call.node_names();
    let cluster = cluster::describe(&call, status, reports, stale);
    let backup_status = call.management.backups.status();
    let backups = backup_status.as_ref().map(|status| backup_status::describe(&call, status));
    let mut problems = findings::of_cluster(&cluster, reports, &names);
    problems.extend(findings::of_removal(&call));
    problems.extend(findings::of_clocks(&call, &names));
    problems.extend(findings::of_certificates(reports, &names, call.gateway.runtime().clock.wall()));
    problems.extend(bucket::findings(&call, reports, &names));
    problems.extend(protections::findings(&call, reports, &names));
    problems.extend(findings::of_files(&call, &names));
    problems.extend(findings::of_rules(&call));
    problems.extend(quotas::findings(&call).await);
    problems.extend(throttling::findings(&call, reports));
    problems.extend(findings::of_schedules(&call));
    problems.extend(backups.as_ref().and_then(backup_status::problem));
    problems.extend(backup_status.iter().flat_map(backup_status::gaps));
    problems.extend(findings::of_kafka_groups(call.kafka.usage()));
    problems.extend(transactions::findings(&call, &mut suspects.omitted));
    problems.extend(bindings);
    problems.extend(suspects.findings(&view, call.now()).await);
    problems.extend(call.shared.conditions.visible(call.is_admin(), |kind, name| call.session.may_see(kind, name)));
    problems.sort_by_key(|problem| problem.severity);
    let problems = findings::shorten(problems, suspects.omitted);
    Json(Overview {
        node: names.of(call.gateway.node_id()),
        leader: cluster.leader,
        nodes: cluster.members.len() as u64,
        now: time::format(call.now()),
        problems,
        totals,
        history: if call.session.caller.access.is_limited() { Vec::new() } else { call.shared.history.of_broker() },
        has_bucket: backup_status.is_some(),
        backups: backups.filter(|_| backup_status.is_some_and(|status| status.is_in_use)),
        stale,
        missing: names.of_all(&reports.missing),
    })
}

fn add(totals: &mut OverviewTotals, channel: &ChannelFigures) {
    // The broker consumes a forward queue itself, and lists it only while it has messages.
    let is_private = is_forward_queue(&channel.name);
    totals.channels += u64::from(!is_private || channel.waiting > 0);
    totals.consumers += if is_private { 0 } else { channel.activity.consumers };

    totals.delayed += channel.totals.delayed;
    totals.bytes += channel.sizes.original;
    totals.stored_bytes += channel.sizes.stored;
    totals.offloaded_bytes += channel.sizes.offloaded;
    totals.sent += channel.sent();
    totals.delivered += channel.delivered();
    if channel.kind == Kind::Queue {
        let counts = channel.counts();
        totals.ready += counts.ready;
        totals.backing_off += channel.backlog.backing_off;
        totals.behind_key += counts.behind_key;
        totals.limited += counts.limited;
        totals.in_flight += counts.in_flight;
        totals.dead_letters += channel.dead_letters;
    }
}
