//! The metrics of quotas. Every node reports the same usage, and the clients that it throttles itself.

use kubemq_gateway::Gateway;
use kubemq_management::quotas::{self, QuotaView};
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, metric};
use crate::viewer::Viewer;

pub(super) async fn families(gateway: &Gateway, viewer: &Viewer) -> Vec<MetricFamily> {
    let mut all = quotas::all(gateway).await;
    all.retain(|view| !view.spec.channels.patterns.is_empty() && view.is_visible_to(&viewer.client, &viewer.access));

    let gauges = |name: &str, help: &str, value: fn(&QuotaView) -> Option<u64>| {
        let metrics = all
            .iter()
            .filter_map(|view| Some(metric(MetricType::GAUGE, &[("quota", view.name.as_str())], value(view)?)));
        family(name, help, MetricType::GAUGE, metrics.collect())
    };

    let mut families = vec![
        gauges("kubemq_quota_bytes", "the stored size of a quota's channels", |view| Some(view.usage.bytes)),
        gauges("kubemq_quota_limit_bytes", "a quota's maxBytes", |view| view.spec.channels.max_bytes),
        gauges("kubemq_quota_channels", "the number of a quota's channels", |view| Some(view.usage.channels)),
        gauges("kubemq_quota_limit_channels", "a quota's maxChannels", |view| view.spec.channels.max_channels),
        throttled(gateway, viewer),
    ];
    families.retain(|family| !family.get_metric().is_empty());
    families
}

fn throttled(gateway: &Gateway, viewer: &Viewer) -> MetricFamily {
    let clients = gateway.inspector().throttled_clients();
    let visible = clients.iter().filter(|it| quotas::may_see_throttling(it, &viewer.client, &viewer.access));
    let metrics = visible
        .map(|it| metric(MetricType::GAUGE, &[("client", &it.client), ("limit", &it.limit), ("quota", &it.quota)], 1));

    let help = "1 if a limit of a quota has delayed or rejected the client on this node in the last minute";
    family("kubemq_quota_throttled", help, MetricType::GAUGE, metrics.collect())
}
