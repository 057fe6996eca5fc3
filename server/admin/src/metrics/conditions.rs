//! `kubemq_condition`: the conditions of channels that the overview lists, for alert rules.

use std::collections::BTreeSet;

use kubemq_api::Finding;
use prometheus::TextEncoder;
use prometheus::proto::MetricType;

use super::families::{family, metric};

/// Renders one series for each code and channel.
pub(crate) fn render(findings: &[Finding]) -> String {
    let mut series = BTreeSet::new();
    for found in findings {
        let code = serde_json::json!(found.code).as_str().unwrap_or_default().to_owned();
        series.insert((code, found.kind.map_or("", |kind| kind.name()), found.subject.as_deref().unwrap_or_default()));
    }
    let metrics = series.iter().map(|(code, kind, channel)| {
        metric(MetricType::GAUGE, &[("code", code.as_str()), ("type", *kind), ("channel", *channel)], 1)
    });
    let help = "1 while the overview lists this condition of a channel";
    let family = family("kubemq_condition", help, MetricType::GAUGE, metrics.collect());
    // Encoding fails only for an empty family, of which nothing is to be shown.
    TextEncoder::new().encode_to_string(&[family]).unwrap_or_default()
}
