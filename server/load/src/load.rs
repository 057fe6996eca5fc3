//! Runs one load from start to end: checks its settings, warms up, measures and reports.

use std::time::Duration;

use hdrhistogram::Histogram;
use kubemq_cli::client::Token;
use kubemq_cli::output::Failure;
use kubemq_runtime::Runtime;
use serde::Serialize;
use tonic::transport::Endpoint;

use super::meter::Meter;
use super::process::Usage;
use super::report::{Measured, Report, micros};
use super::running::RunningLoad;

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Publish on upstream streams; a message is complete when it is confirmed
    Upstream,
    /// Send each message in a separate call; a message is complete when the call returns
    Unary,
    /// Publish, get and ack at the same time; a message is complete when its consumer receives it
    EndToEnd,
    /// Publish events on a stream; each delivery counts as a message and is complete when its subscriber receives it
    #[value(skip)]
    Events,
    /// Send commands; a command is complete when its response arrives
    #[value(skip)]
    Commands,
    /// Send queries; a query is complete when its response arrives
    #[value(skip)]
    Queries,
    /// Store events; an event is complete when its result arrives
    #[value(skip)]
    EventsStore,
    /// Read stored events; an event is complete when it is received
    #[value(skip)]
    Replay,
}

impl Mode {
    /// Returns the name that the command line and reports use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Upstream => "upstream",
            Self::Unary => "unary",
            Self::EndToEnd => "end-to-end",
            Self::Events => "events",
            Self::Commands => "commands",
            Self::Queries => "queries",
            Self::EventsStore => "events-store",
            Self::Replay => "replay",
        }
    }
}

/// The configuration of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// The broker's address, as shown to the user.
    pub address: String,
    /// The endpoint to connect to.
    pub endpoint: Endpoint,
    /// Another node of the cluster for consumers, subscribers and responders to connect to.
    pub receiver_endpoint: Option<Endpoint>,
    /// Access token.
    pub token: Token,
    /// The client id.
    pub client_id: String,
    /// The kind of load.
    pub mode: Mode,
    /// Messages per second; `None` for a closed loop.
    pub rate: Option<f64>,
    /// Max number of messages in flight across all connections.
    pub in_flight: u64,
    /// Size of a body in bytes.
    pub size: usize,
    /// Number of channels. Each name is `prefix` plus a number.
    pub channels: usize,
    /// Prefix of the channel names.
    pub prefix: String,
    /// Number of publishing connections.
    pub connections: usize,
    /// Messages per request.
    pub batch: u64,
    /// Messages per Get. The default is half of a channel's share of the messages in flight, all of a small share, or
    /// one if there is a rate.
    pub items: Option<u32>,
    /// Number of events that a replay stores first and then reads repeatedly.
    pub events: u64,
    /// Number of subscribers that receive each pub/sub event.
    pub receivers: usize,
    /// If set, the load ends after this many messages, and the duration is only an upper limit.
    pub messages: Option<u64>,
    /// How long to measure.
    pub duration: Duration,
    /// How long to run before measuring.
    pub warm_up: Duration,
    /// The broker's process id if it runs on this machine, for reporting its resource usage.
    pub broker_process: Option<u32>,
}

/// The statistics since the previous progress report, produced about once a second.
#[derive(Clone, Debug)]
pub struct Progress {
    /// Time since the load started.
    pub elapsed: Duration,
    /// Whether the load is still warming up.
    pub warming_up: bool,
    /// Messages per second.
    pub rate: f64,
    /// Median latency in microseconds.
    pub p50_us: f64,
    /// 99th percentile latency in microseconds.
    pub p99_us: f64,
    /// Number of rejected messages.
    pub rejected: u64,
    /// Number of messages in flight.
    pub in_flight: u64,
}

impl Load {
    /// Returns the name of a channel.
    #[must_use]
    pub fn channel(&self, number: usize) -> String {
        format!("{}.{number}", self.prefix)
    }

    /// Runs the load, and reports its progress about once a second.
    ///
    /// # Errors
    ///
    /// Fails if the broker cannot be reached or ends a stream or call, or if the settings are inconsistent.
    pub async fn run(&self, runtime: &Runtime, mut show: impl FnMut(&Progress)) -> Result<Report, Failure> {
        self.check()?;
        let meter = Meter::new().map_err(|error| Failure::Failed(format!("could not create a histogram: {error}")))?;
        let mut running = RunningLoad::start(self, runtime, &meter).await?;
        let mut measured = self.measure(runtime, &meter, &mut running, &mut show).await?;
        running.drain(runtime).await?;
        let late = meter.take();
        measured.latencies.add(&late.latencies).ok();
        measured.rejected += late.rejected;
        measured.first_rejection = measured.first_rejection.take().or(late.error);
        measured.unanswered = running.in_flight();
        Ok(Report::new(self, &measured))
    }

    /// Returns how many messages one request counts as.
    pub(super) fn messages_per_request(&self) -> u64 {
        if self.mode == Mode::Events { self.receivers as u64 } else { self.batch }
    }

    /// Returns whether each publishing connection is paired with a receiving one.
    pub(super) fn has_receivers(&self) -> bool {
        matches!(self.mode, Mode::EndToEnd | Mode::Events | Mode::Commands | Mode::Queries)
    }

    fn check(&self) -> Result<(), Failure> {
        let connections = self.connections as u64;
        let problem = if self.in_flight < connections * self.messages_per_request() {
            "the in-flight limit must allow one request per connection; raise --in-flight, or lower --connections or \
             --batch"
        } else if self.has_receivers() && self.channels < self.connections {
            "each connection needs at least one channel; raise --channels or lower --connections"
        } else if self.mode == Mode::Replay && self.channels != self.connections {
            "a replay reads one channel per connection; omit --channels"
        } else if self.messages.is_some() && !self.warm_up.is_zero() {
            "a fixed number of messages is measured without a warm-up; omit --warmup"
        } else if !matches!(self.mode, Mode::Upstream | Mode::EndToEnd) && self.batch > 1 {
            "in this mode, each call or event carries one message; omit --batch"
        } else {
            return Ok(());
        };
        Err(Failure::Usage(problem.to_owned()))
    }

    async fn measure(
        &self,
        runtime: &Runtime,
        meter: &Meter,
        running: &mut RunningLoad,
        show: &mut impl FnMut(&Progress),
    ) -> Result<Measured, Failure> {
        let begin = running.start;
        let from = begin + self.warm_up;
        let to = begin + self.warm_up + self.duration;
        let mut done: Option<(Measured, ResourceUsage)> = None;
        let mut last = begin;
        loop {
            let warming_up = done.is_none();
            let next = (last + Duration::from_secs(1)).min(if warming_up { from } else { to });
            running.until_or_drained(runtime, next).await?;
            let now = runtime.clock.now();
            let to = if running.is_drained() { now } else { to };
            let mut counters = meter.take();
            if let Some((measured, _)) = &mut done {
                measured.latencies.add(&counters.latencies).ok();
                measured.messages += counters.messages;
                measured.rejected += counters.rejected;
                measured.first_rejection = measured.first_rejection.take().or(counters.error.take());
            }
            if now.since(last) >= Duration::from_millis(500) {
                show(&Progress {
                    elapsed: now.since(begin),
                    warming_up,
                    rate: per_second(counters.messages, now.since(last)),
                    p50_us: micros(counters.latencies.value_at_quantile(0.5)),
                    p99_us: micros(counters.latencies.value_at_quantile(0.99)),
                    rejected: counters.rejected,
                    in_flight: running.in_flight(),
                });
            }
            last = now;
            if now >= from && warming_up {
                meter.restart(now);
                done = Some((Measured::empty(counters.latencies), self.resource_usage()));
            }
            if let Some((mut measured, before)) = done.take_if(|_| now >= to) {
                measured.time = now.since(from);
                let after = self.resource_usage();
                measured.client = after.client.zip(before.client).map(|(after, before)| after.since(before));
                measured.broker = after.broker.zip(before.broker).map(|(after, before)| after.since(before));
                return Ok(measured);
            }
        }
    }
}

/// The resource usage of the client and the broker so far.
struct ResourceUsage {
    client: Option<Usage>,
    broker: Option<Usage>,
}

impl Load {
    fn resource_usage(&self) -> ResourceUsage {
        let broker = self.broker_process.and_then(|process| Usage::of(Some(process)));
        ResourceUsage { client: Usage::of(None), broker }
    }
}

impl Measured {
    fn empty(mut latencies: Histogram<u64>) -> Self {
        latencies.reset();
        let time = Duration::ZERO;
        Self {
            time,
            messages: 0,
            rejected: 0,
            first_rejection: None,
            unanswered: 0,
            latencies,
            client: None,
            broker: None,
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "per-second counts are far below 2^52")]
fn per_second(messages: u64, time: Duration) -> f64 {
    messages as f64 / time.as_secs_f64()
}
