//! The metrics of schedules. They come from the catalog, so every node reports the same.

use kubemq_management::schedules::{ScheduleState, ScheduleView, Schedules};
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, metric};

pub(super) fn families(schedules: &Schedules) -> Vec<MetricFamily> {
    let all = schedules.all();
    let gauges = |name: &str, help: &str, value: fn(&ScheduleView) -> Option<u64>| {
        let metrics = all.iter().filter_map(|view| {
            let schedule = &view.schedule;
            let channel = view.schedule.spec().channel.as_str();
            let labels = [("schedule", schedule.name()), ("type", schedule.kind().name()), ("channel", channel)];
            Some(metric(MetricType::GAUGE, &labels, value(view)?))
        });
        family(name, help, MetricType::GAUGE, metrics.collect())
    };
    let mut families = vec![
        gauges("kubemq_schedule_waiting", "1 while a schedule cannot send its ticks", |view| {
            Some(matches!(view.state, ScheduleState::Waiting(_)).into())
        }),
        gauges("kubemq_schedule_last_tick_timestamp_seconds", "when the last tick that was sent was due", |view| {
            u64::try_from(view.last_tick?).ok()
        }),
    ];
    families.retain(|family| !family.get_metric().is_empty());
    families
}
