//! `kubemq bench`: a load generator for any server that implements this API. It measures without coordinated omission.
//!
//! Start reading at `load`. A load consists of several connections. Each has a `flow` that decides when the next
//! request may be sent and from which time its latency is measured. `upstream`, `unary`, `stored` and `events`
//! send; `end_to_end`, `events` and `responder` receive. The benchmarks in `tests/bench` use the same code as
//! their client.

mod end_to_end;
mod events;
mod flow;
mod load;
mod meter;
pub mod process;
mod pubsub;
mod report;
mod responder;
mod running;
mod stored;
mod streams;
mod unary;
mod upstream;
mod wire;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_cli::channels;
use kubemq_cli::client::{self, Client, Connection, MAX_MESSAGE_BYTES, Token};
use kubemq_cli::flags::{integer, time as time_flag};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_runtime::Runtime;
use kubemq_schema::quantities;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

pub use kubemq_schema::quantities::grouped;
pub use load::{Load, Mode, Progress};
pub use report::{Latency, Report, grouped_rate, time};

/// The gRPC service that a load sends its calls through.
type Service = InterceptedService<Channel, Token>;

/// Default limit of messages in flight for an open loop.
const OPEN_LOOP_IN_FLIGHT: u64 = 16_384;

/// Max duration of a load.
const MAX_DURATION: Duration = Duration::from_secs(86_400);

/// Min duration of a measurement.
const MIN_DURATION: Duration = Duration::from_millis(1);

/// Default number of messages in flight for a closed loop.
const CLOSED_LOOP_IN_FLIGHT: u64 = 64;

/// Max attempts to delete a channel that still has subscribers.
const DELETE_ATTEMPTS: u32 = 20;

/// The pause after each of those attempts.
const DELETE_BACKOFF: Duration = Duration::from_millis(50);

/// Measure a broker's throughput and latency
#[derive(Debug, clap::Args)]
pub struct Bench {
    #[command(subcommand)]
    command: BenchCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum BenchCommand {
    #[command(visible_aliases = ["queues", "q"])]
    Queue(Queue),
    #[command(name = "events_store", visible_aliases = ["es", "events-store"])]
    EventsStore(EventsStoreLoad),
    #[command(visible_aliases = ["event", "e"])]
    Events(pubsub::EventsLoad),
    #[command(visible_aliases = ["command", "cmd"])]
    Commands(pubsub::Requests),
    #[command(visible_aliases = ["query", "qry"])]
    Queries(pubsub::Requests),
}

/// Measure the events store: publishing events, or replaying them from the start
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bench events_store --in-flight 1024
  kubemq bench events_store --rate 20000 --duration 30
  kubemq bench events_store --replay --events 1000000

With --rate, the load is an open loop. A replay first stores its events and then
reads them repeatedly; its channels must be empty at the start.

The channels <prefix>.0, <prefix>.1, … are deleted afterward, except those that
already existed.

Exit codes: 0 success, 1 unreachable or messages rejected, 2 usage error.")]
struct EventsStoreLoad {
    /// Measure reading stored events instead of publishing them
    #[arg(long)]
    replay: bool,
    /// Number of events that a replay stores on each connection and then reads repeatedly
    #[arg(long, value_name = "COUNT", default_value_t = 200_000, value_parser = integer::<u64>("events", 1..=u64::MAX))]
    events: u64,
    /// Number of channels to publish to, round-robin; a replay reads one channel per connection
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u32>("channels", 1..=100_000))]
    channels: u32,
    /// Prefix of the channel names
    #[arg(long, value_name = "NAME", default_value = "bench.events_store")]
    prefix: String,
    #[command(flatten)]
    pace: LoadFlags,
}

/// Measure queues: throughput, and latency from each message's scheduled send time
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bench queue
  kubemq bench queue --in-flight 1024 --connections 4
  kubemq bench queue --rate 20000 --duration 30
  kubemq bench queue --mode unary --in-flight 64
  kubemq bench queue --mode end-to-end --in-flight 1024 --channels 16
  kubemq bench queue --output json > result.json

With --rate, the load is an open loop: it does not slow down when the broker
does, and the time that a message waits to be sent counts as latency. Without
--rate, it is a closed loop of --in-flight messages. The channels <prefix>.0,
<prefix>.1, … are deleted afterward, except those that already existed. In
end-to-end mode, any messages already in these channels are consumed.

Exit codes: 0 success, 1 unreachable or messages rejected, 2 usage error.")]
struct Queue {
    /// What to do with each message
    #[arg(long, value_enum, default_value = "upstream")]
    mode: Mode,
    /// Number of channels to send to, round-robin
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u32>("channels", 1..=100_000))]
    channels: u32,
    /// Prefix of the channel names
    #[arg(long, value_name = "NAME", default_value = "bench.queue")]
    prefix: String,
    /// Messages per request
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u64>("messages", 1..=10_000))]
    batch: u64,
    /// Messages per Get in end-to-end mode [default: half of a channel's share of --in-flight, but up to 4 if the share
    /// is small; 1 with --rate]
    #[arg(long, value_name = "COUNT", value_parser = integer::<u32>("messages", 1..=100_000))]
    items: Option<u32>,
    #[command(flatten)]
    pace: LoadFlags,
}

/// The flags that all loads share.
#[derive(Debug, clap::Args)]
struct LoadFlags {
    /// Messages per second (open loop); by default, a message is sent whenever an earlier one completes (closed loop)
    #[arg(long, value_name = "PER_SECOND", value_parser = positive_rate)]
    rate: Option<f64>,
    /// Max messages in flight across all connections [default: 64, or 16384 with --rate]
    #[arg(long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=1 << 24))]
    in_flight: Option<u64>,
    /// Size of each message body
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = size)]
    size: u64,
    /// Number of sending connections; end-to-end mode opens as many again for receiving
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u32>("connections", 1..=10_000))]
    connections: u32,
    /// How long to measure
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time_flag(MIN_DURATION..=MAX_DURATION))]
    duration: Duration,
    /// Send this many messages (rounded up to fill the last request) instead of measuring for a fixed time
    #[arg(long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX), conflicts_with_all = ["duration", "warmup"])]
    messages: Option<u64>,
    /// How long to run before measuring
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = time_flag(Duration::ZERO..=MAX_DURATION))]
    warmup: Duration,
    /// Number of client threads
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u16>("threads", 1..=256))]
    threads: u16,
    /// Process id of the broker, if it runs on this machine; adds its CPU time and disk writes to the report
    #[arg(long, value_name = "PID")]
    broker_pid: Option<u32>,
    /// Delete the channels afterward, including those that already existed
    #[arg(long, conflicts_with = "keep")]
    delete: bool,
    /// Keep the channels and their messages afterward
    #[arg(long)]
    keep: bool,
}

impl Bench {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let threads = usize::from(self.command.flags().threads);
        let mut executor = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        output::finish(client::run_in(executor.worker_threads(threads), async move {
            let runtime = Runtime::real();
            let client = self.connection.connect(&runtime).await?;
            let load = match &self.command {
                BenchCommand::Queue(queue) => queue.load(&self.connection)?,
                BenchCommand::EventsStore(events) => events.load(&self.connection)?,
                BenchCommand::Events(events) => events.load(&self.connection)?,
                BenchCommand::Commands(requests) => requests.load(Mode::Commands, &self.connection)?,
                BenchCommand::Queries(requests) => requests.load(Mode::Queries, &self.connection)?,
            };
            self.command.flags().run(load, client, self.connection.output, &runtime).await
        }))
    }
}

impl BenchCommand {
    fn flags(&self) -> &LoadFlags {
        match self {
            Self::Queue(queue) => &queue.pace,
            Self::EventsStore(events) => &events.pace,
            Self::Events(events) => &events.pace,
            Self::Commands(requests) | Self::Queries(requests) => &requests.pace,
        }
    }
}

impl LoadFlags {
    async fn run(
        &self,
        load: Load,
        mut client: Client,
        format: Format,
        runtime: &Runtime,
    ) -> Result<CommandOutcome, Failure> {
        let is_table = format == Format::Table;
        if is_table {
            output::line(heading(&load))?;
        }
        let kept = if self.delete { Vec::new() } else { load.existing(&mut client, runtime).await? };

        let mut terminate = signal(SignalKind::terminate())
            .map_err(|error| Failure::Failed(format!("cannot handle signals: {error}")))?;
        let report = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Failure::Failed("interrupted".to_owned())),
            _ = terminate.recv() => Err(Failure::Failed("interrupted".to_owned())),
            report = load.run(runtime, |progress| output::note(format_args!("{}", progress_line(progress)))) => report,
        };
        if !self.keep {
            load.clean_up(&mut client, runtime, &kept).await?;
        }
        let report = report?;
        if is_table {
            output::line(report.text())?;
        } else {
            output::json(&report)?;
        }
        match report.first_refusal {
            None => Ok(CommandOutcome::Done),
            Some(text) => Err(Failure::Failed(format!("the broker rejected {} messages: {text}", report.refused))),
        }
    }

    /// Returns a load with the shared settings. The caller fills in the rest.
    fn load(&self, connection: &Connection, mode: Mode) -> Result<Load, Failure> {
        let default_in_flight = if self.rate.is_some() { OPEN_LOOP_IN_FLIGHT } else { CLOSED_LOOP_IN_FLIGHT };
        Ok(Load {
            address: connection.address(),
            endpoint: connection.endpoint_at(&connection.address())?,
            receiver_endpoint: None,
            token: connection.token()?,
            client_id: connection.client_id(),
            mode,
            rate: self.rate,
            in_flight: self.in_flight.unwrap_or(default_in_flight),
            size: usize::try_from(self.size).unwrap_or(usize::MAX),
            channels: 1,
            prefix: String::new(),
            connections: count(self.connections),
            batch: 1,
            items: None,
            events: 0,
            receivers: 1,
            messages: self.messages,
            duration: if self.messages.is_some() { MAX_DURATION } else { self.duration },
            warm_up: if self.messages.is_some() { Duration::ZERO } else { self.warmup },
            broker_process: self.broker_pid,
        })
    }
}

impl Queue {
    fn load(&self, connection: &Connection) -> Result<Load, Failure> {
        let load = self.pace.load(connection, self.mode)?;
        let channels = count(self.channels);
        let prefix = self.prefix.clone();
        Ok(Load { channels, prefix, batch: self.batch, items: self.items, ..load })
    }
}

impl EventsStoreLoad {
    fn load(&self, connection: &Connection) -> Result<Load, Failure> {
        let mode = if self.replay { Mode::Replay } else { Mode::EventsStore };
        let load = self.pace.load(connection, mode)?;
        let channels = if self.replay { load.connections } else { count(self.channels) };
        Ok(Load { channels, prefix: self.prefix.clone(), events: self.events, ..load })
    }
}

fn count(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn heading(load: &Load) -> String {
    let pace = load.rate.map_or_else(
        || format!("{} in flight", grouped(load.in_flight)),
        |rate| format!("{} msg/s, at most {} in flight", grouped_rate(rate), grouped(load.in_flight)),
    );
    let receivers = if load.mode == Mode::Events { format!(", receivers {}", load.receivers) } else { String::new() };
    let time = load.messages.map_or_else(
        || format!("for {} s after a {} s warm-up", load.duration.as_secs_f64(), load.warm_up.as_secs_f64()),
        |messages| format!("{} messages", grouped(messages)),
    );
    format!(
        "Load {} on {}: {pace}, {} bytes, {} per request, channels {}, connections {}{receivers}, {time}",
        load.mode.name(),
        load.address,
        load.size,
        load.batch,
        load.channels,
        load.connections
    )
}

fn progress_line(progress: &Progress) -> String {
    let mut line = format!(
        "{:>4.0} s  {:>9} msg/s  p50 {:>8}  p99 {:>8}  in flight {}",
        progress.elapsed.as_secs_f64(),
        grouped_rate(progress.rate),
        time(progress.p50_us),
        time(progress.p99_us),
        grouped(progress.in_flight)
    );
    if progress.rejected > 0 {
        line.push_str(&format!("  rejected {}", grouped(progress.rejected)));
    }
    if progress.warming_up {
        line.push_str("  (warm-up)");
    }
    line
}

impl Load {
    /// Returns those of the load's channels that already exist.
    async fn existing(&self, client: &mut Client, runtime: &Runtime) -> Result<Vec<String>, Failure> {
        let mut names = channels::names(client, runtime, &self.client_id, self.kind()).await?;
        let own: BTreeSet<_> = (0..self.channels).map(|number| self.channel(number)).collect();
        names.retain(|name| own.contains(name));
        Ok(names)
    }

    /// Deletes the load's channels with all their messages, except those in `kept`.
    async fn clean_up(&self, client: &mut Client, runtime: &Runtime, kept: &[String]) -> Result<(), Failure> {
        for channel in kept {
            output::note(format_args!("keeping {channel} because it existed before this run"));
        }

        let mut channels: Vec<String> = (0..self.channels).map(|number| self.channel(number)).collect();
        for _ in 0..DELETE_ATTEMPTS {
            channels.retain(|channel| !kept.contains(channel));
            for channel in &channels {
                let tags = [("channel_type", self.kind().name()), ("channel", channel.as_str())];
                channels::manage(client, runtime, &self.client_id, "delete-channel", &tags).await?;
            }

            if channels.is_empty() || matches!(self.kind(), Kind::Queue | Kind::EventsStore) {
                break;
            }

            // The other kinds stay listed while they have subscribers, and the broker may not have seen ours leave yet.
            runtime.clock.sleep(DELETE_BACKOFF).await;
            channels = self.existing(client, runtime).await.unwrap_or_default();
        }
        Ok(())
    }

    fn kind(&self) -> Kind {
        match self.mode {
            Mode::EventsStore | Mode::Replay => Kind::EventsStore,
            Mode::Events => Kind::Events,
            Mode::Commands => Kind::Commands,
            Mode::Queries => Kind::Queries,
            Mode::Upstream | Mode::Unary | Mode::EndToEnd => Kind::Queue,
        }
    }
}

fn stream_ended() -> Failure {
    Failure::Failed("the broker closed the stream".to_owned())
}

fn positive_rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.01..=1e9).contains(&rate) { Ok(rate) } else { Err("must be between 0.01 and 1000000000".to_owned()) }
}

/// Parses a body size.
fn size(text: &str) -> Result<u64, String> {
    let max = MAX_MESSAGE_BYTES as u64 / 2;
    let size = quantities::size(text)?;
    if (1..=max).contains(&size) {
        Ok(size)
    } else {
        Err(format!("{text} is out of range; it must be between 1 and {max}"))
    }
}
