//! The workloads that the same client runs against the floor and against the broker.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kubemq_load::{Load, Mode, Progress, Report};
use kubemq_runtime::Runtime;

use crate::floor::KEPT_PREFIX;
use crate::process::Server;
use crate::rest;

/// The default body size.
const DEFAULT_BODY_BYTES: u32 = 1024;

/// The number of events that a replay reads repeatedly: three times what the broker caches in memory.
pub(crate) const REPLAY_EVENTS: u64 = 200_000;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// The name in the table.
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
    pub(crate) in_flight: u64,
    pub(crate) channels: usize,
    pub(crate) connections: usize,
    /// Subscribers per event.
    pub(crate) receivers: usize,
    /// The body size in bytes.
    pub(crate) body: u32,
    /// Whether messages are sent with `POST /queue/send`, with one connection per message in flight.
    pub(crate) over_rest: bool,
}

/// The workloads of the single-node table.
pub(crate) const WORKLOADS: [Workload; 18] = [
    workload("one synchronous sender", Mode::Upstream, 1),
    workload("upstream stream, 64 in flight", Mode::Upstream, 64),
    workload("upstream stream, 1024 in flight", Mode::Upstream, 1024),
    Workload { channels: 10_000, ..workload("upstream stream, 1024, 10,000 channels", Mode::Upstream, 1024) },
    Workload { channels: 16, ..workload("upstream stream, 1024, 16 channels", Mode::Upstream, 1024) },
    // About half of the in-flight messages are in transit at any time, so this row shows the log at saturation.
    workload("upstream stream, 4096 in flight", Mode::Upstream, 4096),
    workload("publish + get + ack, 64 in flight", Mode::EndToEnd, 64),
    workload("publish + get + ack, 1024 in flight", Mode::EndToEnd, 1024),
    Workload {
        channels: 16,
        connections: 4,
        ..workload("publish + get + ack, 64, 16 channels, 4 connections", Mode::EndToEnd, 64)
    },
    Workload {
        channels: 16,
        connections: 4,
        ..workload("publish + get + ack, 1024, 16 channels, 4 connections", Mode::EndToEnd, 1024)
    },
    workload("unary send, 64 in flight", Mode::Unary, 64),
    Workload { over_rest: true, ..workload("REST send, 64 connections", Mode::Unary, 64) },
    workload("events-store publish, 1024 in flight", Mode::EventsStore, 1024),
    workload("events-store replay", Mode::Replay, 1),
    Workload { body: 128, ..workload("events 1→1, 4096 in flight, 128 B", Mode::Events, 4096) },
    Workload {
        body: 128,
        receivers: 8,
        ..workload("events 1→8, deliveries, 8192 in flight, 128 B", Mode::Events, 8192)
    },
    Workload { body: 256, ..workload("commands, 150 concurrent, 256 B", Mode::Commands, 150) },
    Workload { body: 256, ..workload("commands, sequential, 256 B", Mode::Commands, 1) },
];

/// Returns a workload with one channel and one connection.
pub(crate) const fn workload(name: &'static str, mode: Mode, in_flight: u64) -> Workload {
    Workload {
        name,
        mode,
        in_flight,
        channels: 1,
        connections: 1,
        receivers: 1,
        body: DEFAULT_BODY_BYTES,
        over_rest: false,
    }
}

/// How long each measurement takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Messages per second.
    pub(crate) rate: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    /// The client's CPU time per message, in microseconds.
    pub(crate) client_us: f64,
    /// The server's CPU time per message, in microseconds.
    pub(crate) server_us: f64,
    /// Bytes that the server wrote to disk per byte of message body.
    pub(crate) amplification: f64,
    /// Syncs of the broker's log per second. NaN for other servers and light loads.
    pub(crate) syncs: f64,
}

/// A sample in which nothing was measured.
pub(crate) const NO_SAMPLE: Sample = Sample {
    rate: f64::NAN,
    p50_us: f64::NAN,
    p99_us: f64::NAN,
    p999_us: f64::NAN,
    client_us: f64::NAN,
    server_us: f64::NAN,
    amplification: f64::NAN,
    syncs: f64::NAN,
};

/// Counters sampled during a load, at the end of its warm-up and at its last progress report.
#[derive(Default)]
struct CounterSamples {
    first: Option<Counts>,
    last: Option<Counts>,
}

#[derive(Clone, Copy)]
struct Counts {
    at: Duration,
    syncs: Option<f64>,
}

impl CounterSamples {
    fn record(&mut self, progress: &Progress, syncs: Option<f64>) {
        let counts = Counts { at: progress.elapsed, syncs };
        // The last warm-up report marks the end of the warm-up.
        if progress.warming_up { self.first = Some(counts) } else { self.last = Some(counts) }
    }

    /// Returns the syncs per second, or NaN if they are unavailable.
    fn syncs_per_second(&self) -> f64 {
        let (Some(first), Some(last)) = (self.first, self.last) else { return f64::NAN };
        let rise = last.syncs.zip(first.syncs).map(|(last, first)| last - first);
        rise.unwrap_or(f64::NAN) / (last.at - first.at).as_secs_f64()
    }
}

impl Workload {
    /// Returns the load that runs this workload against `server`.
    pub(crate) fn load(&self, server: &Server, times: Times) -> anyhow::Result<Load> {
        let prefix = if matches!(self.mode, Mode::EndToEnd | Mode::Replay) { KEPT_PREFIX } else { "bench" };
        Ok(Load {
            in_flight: self.in_flight,
            size: self.body as usize,
            channels: self.channels,
            connections: self.connections,
            events: REPLAY_EVENTS,
            receivers: self.receivers,
            duration: times.duration,
            warm_up: times.warm_up,
            ..server.load(self.mode, prefix)?
        })
    }

    /// Runs a load. The progress callback is called about once per second, at the end of the warm-up and at the end. A
    /// rejected or lost message invalidates the measurement.
    pub(crate) async fn run(
        &self,
        load: &Load,
        runtime: &Runtime,
        on_progress: impl FnMut(&Progress),
    ) -> anyhow::Result<Report> {
        let report = load.run(runtime, on_progress).await.map_err(|failure| anyhow!("{}: {failure}", self.name))?;
        if report.refused > 0 || report.unanswered > 0 {
            bail!("{}: {} rejected, {} without a response", self.name, report.refused, report.unanswered);
        }
        Ok(report)
    }

    /// Measures this workload on `server`.
    pub(crate) async fn measure(&self, server: &Server, times: Times, runtime: &Runtime) -> anyhow::Result<Sample> {
        if self.over_rest {
            return self.measure_rest(server, times, runtime).await;
        }
        let mut counted = CounterSamples::default();
        // A scrape stops this client for milliseconds, which would be the tail of a light load's latency.
        let is_light = self.in_flight == 1;
        let syncs = || if is_light { None } else { server.metric("kubemq_log_fdatasync_total").ok() };
        let on_progress = |progress: &Progress| counted.record(progress, syncs());
        let report = self.run(&self.load(server, times)?, runtime, on_progress).await?;
        let per_message = |used: Option<f64>| used.unwrap_or(f64::NAN) / (report.rate * report.seconds);
        #[expect(clippy::cast_precision_loss, reason = "bytes of a run are far below 2^52")]
        let written = report.broker_written_bytes.map(|bytes| bytes as f64);
        // A replayed event has no send time.
        let latency = |micros: f64| if self.mode == Mode::Replay { f64::NAN } else { micros };
        Ok(Sample {
            rate: report.rate,
            p50_us: latency(report.latency.p50_us),
            p99_us: latency(report.latency.p99_us),
            p999_us: latency(report.latency.p999_us),
            client_us: 1e6 * per_message(report.client_cpu_seconds),
            server_us: 1e6 * per_message(report.broker_cpu_seconds),
            amplification: per_message(written) / f64::from(self.body),
            syncs: counted.syncs_per_second(),
        })
    }

    #[expect(clippy::cast_precision_loss, reason = "messages, bytes and times of a run are far below 2^52")]
    async fn measure_rest(&self, server: &Server, times: Times, runtime: &Runtime) -> anyhow::Result<Sample> {
        let connections = usize::try_from(self.in_flight)?;
        let counted = rest::send(server, connections, self.body as usize, times, runtime).await?;
        let (messages, written) = (counted.latencies.len() as f64, counted.server.written_bytes as f64);
        let micros = |quantile| counted.latencies.value_at_quantile(quantile) as f64 / 1e3;
        Ok(Sample {
            rate: messages / counted.took.as_secs_f64(),
            p50_us: micros(0.5),
            p99_us: micros(0.99),
            p999_us: micros(0.999),
            client_us: 1e6 * counted.client.cpu.as_secs_f64() / messages,
            server_us: 1e6 * counted.server.cpu.as_secs_f64() / messages,
            amplification: written / messages / f64::from(self.body),
            ..NO_SAMPLE
        })
    }
}
