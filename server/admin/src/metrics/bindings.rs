//! Binding metrics. They use the names of KubeMQ's connectors, plus some that KubeMQ lacks.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_bindings::LocalBindings;
use kubemq_broker::Kind;
use kubemq_connectors::engine::{Phase, Status};
use kubemq_gateway::Gateway;
use prometheus::TextEncoder;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, histogram, metric};
use crate::viewer::Viewer;

/// A metric's name suffix, help text, type and accessor.
type BindingMetric = (&'static str, &'static str, MetricType, fn(&Status) -> u64);

/// The metrics reported for each binding.
const BINDING_METRICS: [BindingMetric; 13] = [
    ("requests_count", "requests sent to the target", MetricType::COUNTER, |of| of.stats.requests.0),
    ("requests_volume", "bytes of data in requests to the target", MetricType::COUNTER, |of| of.stats.requests.1),
    ("responses_count", "responses from the target", MetricType::COUNTER, |of| of.stats.responses.0),
    ("responses_volume", "bytes of data in responses from the target", MetricType::COUNTER, |of| of.stats.responses.1),
    ("errors_count", "requests that failed after all attempts", MetricType::COUNTER, |of| of.stats.errors),
    ("retries_total", "retried attempts", MetricType::COUNTER, |of| of.stats.retries),
    (
        "dead_letters_total",
        "messages dead-lettered because the target never accepted them",
        MetricType::COUNTER,
        |of| of.stats.dead_letters,
    ),
    ("unapplied_writes_total", "writes acknowledged without their full effect", MetricType::COUNTER, |of| {
        of.stats.unapplied_writes
    }),
    ("dropped_total", "messages for which the transform had no output", MetricType::COUNTER, |of| of.stats.dropped),
    ("in_flight", "requests in flight to the target", MetricType::GAUGE, |of| of.stats.in_flight),
    (
        "rejected_in_a_row",
        "different messages that the target has rejected since it last accepted one",
        MetricType::GAUGE,
        |of| of.rejected_in_a_row,
    ),
    ("ready", "1 while the binding is running", MetricType::GAUGE, |of| u64::from(of.phase == Phase::Running)),
    ("paused", "1 while the binding is paused", MetricType::GAUGE, |of| u64::from(of.phase == Phase::Paused)),
];

/// Renders the metrics of the bindings that the viewer may see in the Prometheus text format. Those in `blocked` wait
/// behind a transaction.
pub(crate) fn render(local: &LocalBindings, gateway: &Gateway, viewer: &Viewer, blocked: &BTreeSet<String>) -> String {
    let engine = local.engine();
    let mut by_name: BTreeMap<&str, Vec<Status>> = BTreeMap::new();
    let may_see =
        |name: &str| viewer.may_see_binding(name, engine.running(name).as_ref().map(|(binding, _)| &**binding));

    let mut all = engine.status();
    let rejected = local.rejected().into_iter().filter(|name| engine.running(name).is_none());
    all.extend(rejected.map(Status::invalid));

    for mut status in all.into_iter().filter(|status| may_see(&status.name)) {
        if blocked.contains(&status.name) {
            status.phase = Phase::Waiting;
        }
        by_name.entry(status.family).or_default().push(status);
    }
    let families = by_name.iter().flat_map(|(name, all)| families(name, all, gateway));
    let families: Vec<MetricFamily> = families.filter(|family| !family.get_metric().is_empty()).collect();
    // Encoding fails only for an empty family, and those were removed.
    TextEncoder::new().encode_to_string(&families).unwrap_or_default()
}

fn families(name: &str, all: &[Status], gateway: &Gateway) -> Vec<MetricFamily> {
    let rows = BINDING_METRICS.iter().map(|(suffix, help, kind, number)| {
        // A counter is reported only once it is above zero.
        let reported = all
            .iter()
            .map(|binding| (binding, number(binding)))
            .filter(|(_, number)| *kind == MetricType::GAUGE || *number > 0);
        let metrics = reported.map(|(binding, number)| metric(*kind, &labels(binding), number)).collect();
        family(&format!("kubemq_{name}_{suffix}"), help, *kind, metrics)
    });
    let lag_of = |binding: &Status| binding.queue.as_deref().map(|queue| waiting(gateway, queue)).or(binding.lag);
    let lags = all.iter().filter_map(|binding| Some((binding, lag_of(binding)?)));
    let lags = lags.map(|(binding, waiting)| metric(MetricType::GAUGE, &labels(binding), waiting)).collect();
    let lag = family(
        &format!("kubemq_{name}_lag"),
        "messages waiting in the binding's source queue, or offsets that its mirrors are behind",
        MetricType::GAUGE,
        lags,
    );
    let observed = all
        .iter()
        .filter(|binding| binding.stats.requests.0 > 0)
        .map(|binding| (labels(binding).to_vec(), binding.stats.latency));
    let help = "request latency, including retries";
    let latency = histogram(&format!("kubemq_{name}_duration_seconds"), help, &observed.collect::<Vec<_>>());
    rows.chain([lag, latency]).collect()
}

fn labels(binding: &Status) -> [(&str, &str); 3] {
    [("binding", &binding.name), ("source_kind", binding.source), ("target_kind", binding.target)]
}

fn waiting(gateway: &Gateway, queue: &str) -> u64 {
    gateway.state().view(|view| view.state().channel(Kind::Queue, queue).map_or(0, kubemq_broker::Channel::waiting))
}
