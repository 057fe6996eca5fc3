//! The metrics of packing and compaction.

use std::time::Duration;

use kubemq_status::{PackBacklog, PackJob};
use kubemq_telemetry::{ChannelStats, StateStats};
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, gauge_metric, metric};
use super::pubsub;

/// Returns the sizes of the events store channels, and what compaction has removed from them.
pub(super) fn channel_families(state: &StateStats, host: &str) -> [MetricFamily; 5] {
    let of_channels = |name: &str, help: &str, kind: MetricType, read: fn(&ChannelStats) -> u64| {
        let labels = |channel| pubsub::labels(host, "events_store", "send", channel);
        let metrics = state.events_store.iter().map(|(channel, stats)| metric(kind, &labels(channel), read(stats)));
        family(name, help, kind, metrics.collect())
    };
    let gauge = |name, help, read| of_channels(name, help, MetricType::GAUGE, read);

    [
        gauge("kubemq_events_original_bytes", "size of the stored events before compression", |it| it.sizes.original),
        gauge("kubemq_events_stored_bytes", "size of the stored events in the log", |it| it.sizes.stored),
        gauge("kubemq_events_offloaded_bytes", "size of the stored events in the bucket", |it| it.sizes.offloaded),
        gauge("kubemq_events_unpacked_bytes", "size of the stored events that are not packed", |it| it.sizes.unpacked),
        of_channels("kubemq_events_compacted_total", "events that compaction has removed", MetricType::COUNTER, |it| {
            it.compacted
        }),
    ]
}

/// Returns the lag of each job. Its label is not called `job`, because Prometheus sets that one.
pub(super) fn lag_family(backlogs: &[PackBacklog]) -> MetricFamily {
    let metrics = PackJob::ALL.map(|job| {
        let lag = backlogs.iter().filter(|backlog| backlog.job == job).map(|backlog| backlog.lag).max();
        gauge_metric(&[("task", job.name())], lag.unwrap_or(Duration::ZERO).as_secs_f64())
    });

    let help = "longest time for which this task has been due in a channel; 0 unless this node leads";
    family("kubemq_packing_lag_seconds", help, MetricType::GAUGE, metrics.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_job_has_the_lag_of_its_slowest_channel() {
        let jobs = [(PackJob::Packing, 5), (PackJob::Compaction, 7), (PackJob::Packing, 9)];
        let backlogs = jobs.map(|(job, seconds)| PackBacklog {
            job,
            channel: "log".into(),
            lag: Duration::from_secs(seconds),
            problem: None,
        });

        let text = prometheus::TextEncoder::new().encode_to_string(&[lag_family(&backlogs)]).unwrap();

        for series in [r#"{task="packing"} 9"#, r#"{task="cleanup"} 0"#, r#"{task="compaction"} 7"#] {
            assert!(text.contains(series), "{text}");
        }
    }
}
