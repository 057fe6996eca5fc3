//! The metrics of quotas. They come from the replicated state, so every node reports the same.

use kubemq_management::quotas::{self, QuotaView};
use kubemq_node::session::Gateway;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, metric};
use crate::viewer::Viewer;

pub(super) fn families(gateway: &Gateway, viewer: &Viewer) -> Vec<MetricFamily> {
    let mut all = quotas::all(gateway);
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
    ];
    families.retain(|family| !family.get_metric().is_empty());
    families
}
