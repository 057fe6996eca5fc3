//! Builds Prometheus metric families from plain numbers.

use std::time::Duration;

use kubemq_runtime::latency::{BUCKETS, LatencySnapshot};
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

/// Returns a family with one gauge.
pub(super) fn gauge(name: &str, help: &str, labels: &[(&str, &str)], value: u64) -> MetricFamily {
    family(name, help, MetricType::GAUGE, vec![metric(MetricType::GAUGE, labels, value)])
}

/// Returns a family with one counter.
pub(super) fn counter(name: &str, help: &str, labels: &[(&str, &str)], value: u64) -> MetricFamily {
    family(name, help, MetricType::COUNTER, vec![metric(MetricType::COUNTER, labels, value)])
}

/// Returns a family with one duration, or an empty family for `None`.
pub(super) fn seconds(name: &str, help: &str, value: Option<Duration>) -> MetricFamily {
    let metrics = value.map(|value| gauge_metric(&[], value.as_secs_f64()));
    family(name, help, MetricType::GAUGE, metrics.into_iter().collect())
}

/// Returns a histogram for each set of labels.
pub(super) fn histogram(name: &str, help: &str, all: &[(Vec<(&str, &str)>, LatencySnapshot)]) -> MetricFamily {
    let metrics = all.iter().map(|(labels, observed)| {
        let mut count = 0;
        let buckets = observed.buckets.iter().enumerate().take(BUCKETS - 1).map(|(index, samples)| {
            count += samples;
            let mut bucket = Bucket::default();
            bucket.set_cumulative_count(count);
            bucket.set_upper_bound(Duration::from_micros(1 << index).as_secs_f64());
            bucket
        });
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(observed.buckets.iter().sum());
        histogram.set_sample_sum(observed.sum.as_secs_f64());
        let mut metric = labeled(labels);
        metric.set_histogram(histogram);
        metric
    });
    family(name, help, MetricType::HISTOGRAM, metrics.collect())
}

/// Returns a family of metrics.
pub(super) fn family(name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(metrics);
    family
}

fn labeled(labels: &[(&str, &str)]) -> Metric {
    let labels = labels.iter().map(|(name, value)| {
        let mut label = LabelPair::default();
        label.set_name((*name).to_owned());
        label.set_value((*value).to_owned());
        label
    });
    Metric::from_label(labels.collect())
}

/// Returns a counter or a gauge.
#[expect(clippy::cast_precision_loss, reason = "Prometheus values are floating-point numbers")]
pub(super) fn metric(kind: MetricType, labels: &[(&str, &str)], value: u64) -> Metric {
    if kind != MetricType::COUNTER {
        return gauge_metric(labels, value as f64);
    }
    let mut metric = labeled(labels);
    let mut counter = Counter::default();
    counter.set_value(value as f64);
    metric.set_counter(counter);
    metric
}

/// Returns a gauge with a floating-point value.
pub(super) fn gauge_metric(labels: &[(&str, &str)], value: f64) -> Metric {
    let mut metric = labeled(labels);
    let mut gauge = Gauge::default();
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}
