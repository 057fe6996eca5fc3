//! Metrics of the export of traces.

use std::sync::atomic::Ordering;

use kubemq_telemetry::SpanCounters;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{counter, family, metric};

/// Returns the metric families for the span counters.
pub(super) fn families(counters: &SpanCounters) -> [MetricFamily; 2] {
    let SpanCounters { exported, queue_full, export_failed } = counters;
    let dropped = [("queue_full", queue_full), ("export_failed", export_failed)]
        .map(|(reason, count)| metric(MetricType::COUNTER, &[("reason", reason)], count.load(Ordering::Relaxed)));
    let exported = exported.load(Ordering::Relaxed);
    [
        counter("kubemq_spans_exported_total", "spans that the collector accepted", &[], exported),
        family("kubemq_spans_dropped_total", "spans that were not exported", MetricType::COUNTER, dropped.into()),
    ]
}
