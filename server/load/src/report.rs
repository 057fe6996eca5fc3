//! The results of a load, as text and as JSON.

use std::time::Duration;

use hdrhistogram::Histogram;
use kubemq_schema::quantities::grouped;
use serde::Serialize;

use super::load::{Load, Mode};
use super::process::Usage;

/// The results of one load.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The kind of load.
    pub mode: Mode,
    /// The requested rate in messages per second; `None` for a closed loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_rate: Option<f64>,
    /// Max number of messages in flight.
    pub in_flight: u64,
    /// Size of a body in bytes.
    pub size: usize,
    /// Number of channels.
    pub channels: usize,
    /// Number of publishing connections.
    pub connections: usize,
    /// Messages per request.
    pub batch: u64,
    /// Duration of the measurement.
    pub seconds: f64,
    /// Number of messages that completed during the measurement.
    pub messages: u64,
    /// Messages per second.
    pub rate: f64,
    /// Body bytes per second.
    pub bytes_per_second: f64,
    /// The time from a message's intended send time to its completion.
    pub latency: Latency,
    /// Number of messages that the broker rejected.
    pub refused: u64,
    /// The error message of the first rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_refusal: Option<String>,
    /// Number of messages that were still in flight when the load ended.
    pub unanswered: u64,
    /// CPU time of this client, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_cpu_seconds: Option<f64>,
    /// CPU time of the broker in seconds, if its process is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_cpu_seconds: Option<f64>,
    /// Bytes that the broker caused to be written to disk, if its process is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_written_bytes: Option<u64>,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Latency {
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The maximum.
    pub max_us: f64,
    /// The mean.
    pub mean_us: f64,
}

impl Latency {
    /// Summarizes a histogram of nanoseconds.
    #[must_use]
    pub fn of(nanos: &Histogram<u64>) -> Self {
        let at = |quantile| micros(nanos.value_at_quantile(quantile));
        Self {
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: micros(nanos.max()),
            mean_us: round(nanos.mean() / 1000.0),
        }
    }
}

impl Report {
    #[expect(clippy::cast_precision_loss, reason = "a run's counts are far below 2^52")]
    pub(super) fn new(load: &Load, measured: &Measured) -> Self {
        let seconds = measured.time.as_secs_f64();
        let rate = measured.messages as f64 / seconds;
        Self {
            mode: load.mode,
            target_rate: load.rate,
            in_flight: load.in_flight,
            size: load.size,
            channels: load.channels,
            connections: load.connections,
            batch: load.batch,
            seconds,
            messages: measured.messages,
            rate: round(rate),
            bytes_per_second: round(rate * load.size as f64),
            latency: Latency::of(&measured.latencies),
            refused: measured.rejected,
            first_refusal: measured.first_rejection.clone(),
            unanswered: measured.unanswered,
            client_cpu_seconds: measured.client.map(|used| used.cpu.as_secs_f64()),
            broker_cpu_seconds: measured.broker.map(|used| used.cpu.as_secs_f64()),
            broker_written_bytes: measured.broker.map(|used| used.written_bytes),
        }
    }

    /// Returns the report as human-readable text.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a run's byte counts are far below 2^52")]
    pub fn text(&self) -> String {
        let Latency { p50_us, p90_us, p99_us, p999_us, max_us, .. } = self.latency;
        let mut lines = vec![
            format!(
                "{} messages in {:.1} s: {} msg/s, {:.1} MiB/s",
                grouped(self.messages),
                self.seconds,
                grouped_rate(self.rate),
                self.bytes_per_second / f64::from(1 << 20)
            ),
            format!(
                "Latency    p50 {}  p90 {}  p99 {}  p99.9 {}  max {}",
                time(p50_us),
                time(p90_us),
                time(p99_us),
                time(p999_us),
                time(max_us)
            ),
        ];
        for (name, cpu) in [("Client", self.client_cpu_seconds), ("Broker", self.broker_cpu_seconds)] {
            if let Some(cpu) = cpu {
                let cores = cpu / self.seconds;
                lines.push(format!(
                    "{name}     {cpu:.2} s of CPU time, {cores:.2} cores, {:.2} µs per message",
                    1e6 * cpu / self.seconds / self.rate
                ));
            }
        }
        if let Some(bytes) = self.broker_written_bytes {
            lines.push(format!(
                "Disk       {} bytes written, {:.2} per body byte",
                grouped(bytes),
                bytes as f64 / (self.bytes_per_second * self.seconds)
            ));
        }
        if self.refused > 0 {
            let reason = self.first_refusal.as_deref().unwrap_or("no reason given");
            lines.push(format!("Rejected   {}, first error: {reason}", grouped(self.refused)));
        }
        if self.unanswered > 0 {
            lines.push(format!("Unanswered {}", grouped(self.unanswered)));
        }
        lines.join("\n")
    }
}

/// The counts of the measurement period.
pub(super) struct Measured {
    pub(super) time: Duration,
    pub(super) messages: u64,
    pub(super) rejected: u64,
    pub(super) first_rejection: Option<String>,
    pub(super) unanswered: u64,
    pub(super) latencies: Histogram<u64>,
    pub(super) client: Option<Usage>,
    pub(super) broker: Option<Usage>,
}

#[expect(clippy::cast_precision_loss, reason = "latencies are far below 2^52 ns")]
pub(super) fn micros(nanos: u64) -> f64 {
    round(nanos as f64 / 1000.0)
}

fn round(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Formats microseconds with a suitable unit.
#[must_use]
pub fn time(micros: f64) -> String {
    match micros {
        ..1000.0 => format!("{micros:.0} µs"),
        1000.0..1_000_000.0 => format!("{:.2} ms", micros / 1000.0),
        _ => format!("{:.2} s", micros / 1_000_000.0),
    }
}

/// Formats a rate as a whole number with thousands separators.
#[must_use]
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rate is not negative and below 2^52")]
pub fn grouped_rate(rate: f64) -> String {
    grouped(rate.round().max(0.0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        assert_eq!([0, 999, 1000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([12.0, 1234.0, 2_500_000.0].map(time), ["12 µs", "1.23 ms", "2.50 s"]);
    }
}
