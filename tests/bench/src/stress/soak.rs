//! A long run of all five patterns together, which exposes leaks.

use std::time::Duration;

use futures_util::future;
use kubemq_cli::output::note;
use kubemq_load::{Load, Mode, Report, time};

use super::fixture::{Fixture, MIB, mebibytes};

/// How long the loads run before a sample is taken and they restart.
const SLICE_DURATION: Duration = Duration::from_secs(20);

/// The measurements of one slice.
struct Slice {
    resident: u64,
    disk: u64,
    /// Open files and connections.
    open: u64,
    /// The p99 latency of each pattern, in microseconds.
    p99: Vec<f64>,
}

/// Runs all five patterns at a moderate rate for the planned duration.
pub(super) async fn all_patterns(fixture: &mut Fixture) -> anyhow::Result<()> {
    let begin = fixture.runtime.clock.now();
    let end = begin + fixture.plan.soak;
    let mut slices = Vec::new();
    while fixture.runtime.clock.now() < end || slices.len() < 3 {
        let slice = slice(fixture).await?;
        let [resident, disk] = [slice.resident, slice.disk].map(mebibytes);
        note(format_args!(
            "  {:>4.0} s  RSS {resident}  disk {disk}",
            fixture.runtime.clock.now().since(begin).as_secs_f64()
        ));
        slices.push(slice);
    }
    let time = fixture.runtime.clock.now().since(begin);
    fixture.record_load(PATTERNS.map(|(mode, rate)| format!("{} {rate}/s", mode.name())).join(", "), time);
    // Ignore the first third, which includes start-up growth: one-time allocations and the first snapshots.
    let third = slices.len() / 3;
    let (early, late) = (&slices[third..slices.len() - third], &slices[slices.len() - third..]);
    let peak = |slices: &[Slice], pick: fn(&Slice) -> u64| slices.iter().map(pick).max().unwrap_or(0);
    let [before, after] = [early, late].map(|slices| peak(slices, |slice| slice.resident));
    let found = format!("{} and {}", mebibytes(before), mebibytes(after));
    fixture.require("RSS in the last third ≤ the middle third + 16 MiB", found, after <= before + 16 * MIB);
    let [before, after] = [early, late].map(|slices| peak(slices, |slice| slice.disk));
    let found = format!("{} and {}", mebibytes(before), mebibytes(after));
    fixture.require("disk in the last third ≤ the middle third + 2 segments", found, after <= before + 128 * MIB);
    let [before, after] = [early, late].map(|slices| peak(slices, |slice| slice.open));
    let found = format!("{before} and {after}");
    fixture.require("files and connections in the last third ≤ the middle third + 8", found, after <= before + 8);
    for (pattern, (mode, _)) in PATTERNS.iter().enumerate() {
        let [before, after] = [early, late].map(|slices| median_p99(slices, pattern));
        let found = format!("{} and {}", self::time(before), self::time(after));
        fixture.require(format!("p99 of {} ≤ 1.5 × the middle third", mode.name()), found, after <= 1.5 * before);
    }
    Ok(())
}

/// Channels per pattern, so that a single sequential consumer is not the bottleneck.
const CHANNELS: usize = 16;

/// The patterns, with their rates in messages per second.
const PATTERNS: [(Mode, u32); 5] = [
    (Mode::EndToEnd, 2000),
    (Mode::Events, 2000),
    (Mode::EventsStore, 500),
    (Mode::Commands, 200),
    (Mode::Queries, 200),
];

async fn slice(fixture: &Fixture) -> anyhow::Result<Slice> {
    let loads = PATTERNS.map(|(mode, rate)| {
        anyhow::Ok(Load {
            rate: Some(f64::from(rate)),
            duration: SLICE_DURATION,
            channels: CHANNELS,
            ..fixture.load(mode, mode.name())?
        })
    });
    let loads: Vec<Load> = loads.into_iter().collect::<anyhow::Result<_>>()?;
    let reports = future::try_join_all(loads.iter().map(|load| fixture.run_with_progress(load, |_| {}))).await?;
    let p99 = |report: &Report| report.latency.p99_us;
    let open = fixture.metric("process_open_fds")? as u64;
    Ok(Slice { resident: fixture.resident()?, disk: fixture.disk(), open, p99: reports.iter().map(p99).collect() })
}

/// Returns the median of a pattern's 99th percentiles.
fn median_p99(slices: &[Slice], pattern: usize) -> f64 {
    crate::table::median(slices.iter().filter_map(|slice| slice.p99.get(pattern).copied()))
}
