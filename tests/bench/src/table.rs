//! The single-node results: the broker's figures, and the floors of the same run.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use kubemq_cli::output;
use kubemq_load::process::{cpu_time, private_bytes, resident_bytes};
use kubemq_load::{grouped_rate, time};
use kubemq_runtime::{Clock, Runtime};

use crate::disk;
use crate::go_clients;
use crate::log;
use crate::machine::conditions;
use crate::process::Server;
use crate::workload::{NO_SAMPLE, Sample, Times, WORKLOADS};

/// How long an idle broker is measured, after it has settled.
const IDLE_DURATION: Duration = Duration::from_secs(10);

/// How long an idle broker gets to settle.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The number of starts that are timed.
const STARTS: usize = 7;

const GO_SDK_ROW: &str = "publish + get + ack, 1024 in flight, Go SDK";

/// What to measure.
pub(crate) struct Plan<'a> {
    pub(crate) broker: &'a Path,
    pub(crate) directory: &'a Path,
    pub(crate) rounds: usize,
    pub(crate) times: Times,
    /// Only rows whose name contains this text are measured.
    pub(crate) only: &'a str,
}

/// The figures of a workload.
struct Row {
    workload: &'static str,
    floor: Sample,
    broker: Sample,
}

/// The name and the value of a figure that has no floor.
type Figure = (&'static str, String);

/// Measures everything and returns the text of the results.
pub(crate) async fn run(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<String> {
    let conditions = conditions(plan.directory, plan.broker);
    let sync = sync_latency(plan, &runtime.clock).await?;
    let cached = disk::page_cache(plan.directory, &runtime.clock).await?;

    let mut figures = Vec::new();
    // Measure the log first, because the disk is slow for a while after the gigabytes written by the brokers are
    // deleted.
    if "log alone".contains(plan.only) {
        figures.extend(log_figures(plan, runtime).await?);
    }

    let mut rows = Vec::new();
    for workload in WORKLOADS.iter().filter(|workload| workload.name.contains(plan.only)) {
        output::note(format_args!("{}", workload.name));
        let run = async |server: &Server| workload.measure(server, plan.times, runtime).await;
        rows.push(measure(workload.name, run, plan, runtime).await?);
    }
    if GO_SDK_ROW.contains(plan.only) {
        rows.push(go_sdk_row(plan, runtime).await?);
    }
    if "program".contains(plan.only) {
        figures.extend(program_figures(plan, &runtime.clock).await?);
    }

    Ok(introduction(&conditions, &sync, cached, plan) + &tables(&rows, &figures))
}

/// The fdatasync latency of a 4 KiB append on this machine.
struct SyncLatency {
    p50_us: f64,
    p99_us: f64,
    rate: f64,
}

async fn sync_latency(plan: &Plan<'_>, clock: &Clock) -> anyhow::Result<SyncLatency> {
    let mut samples = Vec::new();
    for _ in 0..plan.rounds {
        let latencies =
            disk::synced_appends(plan.directory, clock, disk::SMALL_APPEND_BYTES, Duration::from_secs(1)).await?;
        samples.push((
            micros(latencies.value_at_quantile(0.5)),
            micros(latencies.value_at_quantile(0.99)),
            1e9 / latencies.mean(),
        ));
    }
    let of = |pick: fn(&(f64, f64, f64)) -> f64| median(samples.iter().map(pick));
    Ok(SyncLatency { p50_us: of(|sample| sample.0), p99_us: of(|sample| sample.1), rate: of(|sample| sample.2) })
}

/// Measures the floor and the broker alternately, each time in a new process, and returns the medians.
async fn measure(
    workload: &'static str,
    run: impl AsyncFn(&Server) -> anyhow::Result<Sample>,
    plan: &Plan<'_>,
    runtime: &Runtime,
) -> anyhow::Result<Row> {
    let (mut floors, mut brokers) = (Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        let server = Server::floor(&runtime.clock)?;
        floors.push(run(&server).await?);
        drop(server);
        let server = Server::broker(plan.broker, plan.directory, &runtime.clock)?;
        brokers.push(run(&server).await?);
    }
    Ok(Row { workload, floor: medians(&floors), broker: medians(&brokers) })
}

/// Returns the median of each figure separately.
pub(crate) fn medians(samples: &[Sample]) -> Sample {
    let of = |pick: fn(&Sample) -> f64| median(samples.iter().map(pick));
    Sample {
        rate: of(|sample| sample.rate),
        p50_us: of(|sample| sample.p50_us),
        p99_us: of(|sample| sample.p99_us),
        p999_us: of(|sample| sample.p999_us),
        client_us: of(|sample| sample.client_us),
        server_us: of(|sample| sample.server_us),
        amplification: of(|sample| sample.amplification),
        syncs: of(|sample| sample.syncs),
    }
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The names of the columns that [`cells`] fills.
const COLUMNS: &str = "Messages/s | p50 | p99 | p99.9 | Server CPU, µs | Client CPU, µs";

/// Formats a figure, or a dash if it was not measured or does not apply.
fn cell(figure: f64, format: impl Fn(f64) -> String) -> String {
    if figure.is_finite() && figure > 0.0 { format(figure) } else { "–".to_owned() }
}

fn decimal(figure: f64, places: usize) -> String {
    cell(figure, |figure| format!("{figure:.places$}"))
}

/// Returns the figures that the broker and the floor both have.
fn cells(sample: &Sample) -> String {
    let latencies = [sample.p50_us, sample.p99_us, sample.p999_us].map(|latency| cell(latency, time)).join(" | ");
    let cpu_times = [sample.server_us, sample.client_us].map(|micros| decimal(micros, 1)).join(" | ");
    format!("{} | {latencies} | {cpu_times}", cell(sample.rate, grouped_rate))
}

/// Returns the head of a table with these columns. All but the first are figures.
fn head(columns: &str) -> String {
    format!("| {columns} |\n|---|{}\n", "--:|".repeat(columns.matches('|').count()))
}

/// Returns the head of the table of floors.
pub(crate) fn floor_head() -> String {
    head(&format!("Floor | {COLUMNS}"))
}

/// Returns a line of the table of floors.
pub(crate) fn floor_line(workload: &str, floor: &Sample) -> String {
    format!("| {workload} | {} |\n", cells(floor))
}

fn broker_line(Row { workload, floor, broker }: &Row) -> String {
    let ratio = decimal(broker.rate / floor.rate, 2);
    let amplification = decimal(broker.amplification, 2);
    let per_sync = decimal(broker.rate / broker.syncs, 0);
    format!("| {workload} | {ratio} | {} | {amplification} | {per_sync} |\n", cells(broker))
}

/// Returns the tables of the broker, of the floor, and of the other figures.
fn tables(rows: &[Row], figures: &[Figure]) -> String {
    let mut text = head(&format!("Broker | ÷ floor | {COLUMNS} | Bytes written per byte | Messages per fdatasync"));
    text.extend(rows.iter().map(broker_line));

    text.push('\n');
    text.push_str(&floor_head());
    text.extend(rows.iter().map(|row| floor_line(row.workload, &row.floor)));

    text.push('\n');
    text.push_str(&head("Figure | Result"));
    text.extend(figures.iter().map(|(name, value)| format!("| {name} | {value} |\n")));
    text
}

/// Without Go, the row has no figures.
async fn go_sdk_row(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Row> {
    output::note(format_args!("{}", GO_SDK_ROW));
    let program = match go_clients::Program::build() {
        Ok(program) => program,
        Err(error) => {
            output::note(format_args!("{error:#}"));
            return Ok(Row { workload: GO_SDK_ROW, floor: NO_SAMPLE, broker: NO_SAMPLE });
        }
    };

    measure(GO_SDK_ROW, async |server: &Server| program.measure(server, plan.times), plan, runtime).await
}

async fn log_figures(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Vec<Figure>> {
    let mut runs = Vec::new();
    for _ in 0..plan.rounds {
        runs.push(log::groups(plan.directory, runtime, plan.times.duration).await?);
    }

    let of = |pick: fn(&log::Figures) -> f64| median(runs.iter().map(pick));
    Ok(vec![
        ("log alone, 64 × 1 KiB per group: messages/s", grouped_rate(of(|run| run.messages_per_second))),
        ("the same: bytes written per byte", decimal(of(|run| run.amplification), 3)),
        ("log alone, one 1 KiB append at a time: p50", time(of(|run| run.single_p50_us))),
        ("the same: p99", time(of(|run| run.single_p99_us))),
        ("the same: p99.9", time(of(|run| run.single_p999_us))),
    ])
}

async fn program_figures(plan: &Plan<'_>, clock: &Clock) -> anyhow::Result<Vec<Figure>> {
    let mut starts = Vec::new();
    for _ in 0..STARTS {
        starts.push(Server::broker(plan.broker, plan.directory, clock)?.start_up.as_secs_f64() * 1e3);
    }
    let start = median(starts.into_iter());
    let server = Server::broker(plan.broker, plan.directory, clock)?;
    let process = Some(server.id());
    clock.sleep(SETTLE_TIME).await;
    let before = cpu_time(process).context("the broker has exited")?;
    clock.sleep(IDLE_DURATION).await;
    let used = cpu_time(process).context("the broker has exited")?.saturating_sub(before);
    let cpu_percent = 100.0 * used.as_secs_f64() / IDLE_DURATION.as_secs_f64();
    let resident = mebibytes(resident_bytes(process).context("the broker has exited")?);
    let private = mebibytes(private_bytes(process).context("the broker has exited")?);

    Ok(vec![
        ("start to ready, empty directory", format!("{start:.1} ms")),
        ("idle: resident memory", format!("{resident:.1} MiB")),
        ("idle: private memory", format!("{private:.1} MiB")),
        ("idle: CPU", format!("{cpu_percent:.2} % of a core")),
        ("stripped binary size", format!("{:.1} MB", file_megabytes(plan.broker)?)),
    ])
}

#[expect(clippy::cast_precision_loss, reason = "a file has far fewer than 2^52 bytes")]
fn file_megabytes(path: &Path) -> anyhow::Result<f64> {
    Ok(std::fs::metadata(path).context("could not read the size of the broker binary")?.len() as f64 / 1e6)
}

#[expect(clippy::cast_precision_loss, reason = "a process has far fewer than 2^52 bytes")]
fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[expect(clippy::cast_precision_loss, reason = "latencies are far below 2^52 ns")]
fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1000.0
}

fn introduction(conditions: &str, sync: &SyncLatency, [new, overwrite]: [f64; 2], plan: &Plan<'_>) -> String {
    let mut text = String::from("# Single-node performance\n\n");
    text.push_str(
        "Generated by `kubemq-bench table`. Messages are 1 KiB unless a row says otherwise, and durability \
         is `group`. The broker, the floor and the client share the machine. ",
    );
    let times = plan.times;
    writeln!(
        text,
        "The floor is a bare tonic server (axum for REST) with the same API and client that stores nothing. Figures \
         are medians of {} runs, alternating between floor and broker. Each run measures {} s after a {} s warm-up, \
         in a new process and directory. CPU times are per message.\n",
        plan.rounds,
        times.duration.as_secs_f64(),
        times.warm_up.as_secs_f64()
    )
    .ok();
    text.push_str(conditions);
    writeln!(
        text,
        "- fdatasync after a 4 KiB append to a preallocated file: p50 {}, p99 {}, {}/s",
        time(sync.p50_us),
        time(sync.p99_us),
        grouped_rate(sync.rate)
    )
    .ok();
    writeln!(
        text,
        "- writing without a flush: {:.0} MB/s to a new file, {:.0} MB/s when overwriting it\n",
        new / 1e6,
        overwrite / 1e6
    )
    .ok();
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(rate: f64, p50_us: f64, p99_us: f64) -> Sample {
        Sample { rate, p50_us, p99_us, ..NO_SAMPLE }
    }

    #[test]
    fn each_figure_has_a_column_and_a_missing_one_is_a_dash() {
        let broker =
            Sample { p999_us: 2500.0, server_us: 2.75, amplification: 1.5, syncs: 50.0, ..sample(2000.0, 0.0, 900.0) };
        let row = Row { workload: "send", floor: sample(8000.0, 60.0, 100.0), broker };
        let text = tables(&[row], &[("start", "5 ms".to_owned())]);

        assert!(text.contains("| send | 0.25 | 2,000 | – | 900 µs | 2.50 ms | 2.8 | – | 1.50 | 40 |\n"), "{text}");
        for table in text.split("\n\n") {
            let columns: Vec<usize> = table.lines().map(|line| line.matches('|').count()).collect();
            assert_eq!(columns, [columns[0]; 3], "{table}");
        }
    }

    #[test]
    fn the_published_tables_have_the_generated_heads() {
        let published = crate::results::section("# Single-node performance").unwrap();
        for head in tables(&[], &[]).split("\n\n") {
            assert!(published.contains(head), "{head}");
        }
    }

    #[test]
    fn medians_are_taken_figure_by_figure() {
        let medians = medians(&[sample(1.0, 9.0, 5.0), sample(3.0, 7.0, 6.0), sample(2.0, 8.0, 4.0)]);
        assert_eq!((medians.rate, medians.p50_us, medians.p99_us), (2.0, 8.0, 5.0));
    }
}
