//! The impact of a stress test on other clients: their latency with and without it.

use kubemq_load::{Load, time};

use super::fixture::Fixture;
use crate::table::median;

/// The factor by which other clients' latency may grow during a stress test.
const FACTOR: f64 = 2.0;

/// 99th percentile latencies, in microseconds.
pub(super) struct P99Latency {
    /// The median of the per-second values.
    ///
    /// This is the figure that is checked. A shared disk occasionally stalls for up to 100 ms, for example every five
    /// seconds, even if only its own flush is in progress. One or two such stalls determine the percentile of a whole
    /// run, whatever the broker does.
    median_second: f64,
    overall: f64,
}

impl P99Latency {
    /// Runs a load with a fixed rate.
    pub(super) async fn measure(fixture: &Fixture, load: &Load) -> anyhow::Result<Self> {
        let mut seconds = Vec::new();
        let report = fixture.run_with_progress(load, |progress| {
            if !progress.warming_up {
                seconds.push(progress.p99_us);
            }
        });
        let overall = report.await?.latency.p99_us;
        Ok(Self { median_second: median(seconds.into_iter()), overall })
    }
}

/// Records the impact of a stress test on other clients.
pub(super) fn check_other_clients(fixture: &mut Fixture, quiet: &P99Latency, busy: &P99Latency) {
    let [second, quiet_second, all, quiet_all] =
        [busy.median_second, quiet.median_second, busy.overall, quiet.overall].map(time);
    fixture.require(
        format!("p99 of other clients in the median second ≤ {FACTOR} ×"),
        format!("{second} against {quiet_second}; over the whole run {all} against {quiet_all}"),
        busy.median_second <= FACTOR * quiet.median_second,
    );
}
