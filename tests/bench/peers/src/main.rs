//! `kubemq-peers`: measures another broker under the loads that `kubemq-bench` applies to this one.
//!
//! It starts the servers in new directories on free ports. For each line of its input, it runs every workload with a
//! commonly used client, and prints one line of JSON for each: its figures, or why there are none. Then it prints an empty
//! line, and the servers use no CPU time until the next round. `kubemq-bench peers` calls it for every broker and
//! builds the table.
//!
//! This program installs nothing; `install` does. A rejected message invalidates a measurement.

#[path = "../../src/flushes.rs"]
mod flushes;
mod go_clients;
mod kafka;
mod load;
mod meter;
mod nats;
#[path = "../../../../server/load/src/process.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with another program, which uses more of it")]
mod process;
mod rabbitmq;
mod redis_streams;
mod server;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser as _;
use load::{Load, Work, Workload};
use meter::Meter;
use serde::Serialize;
use server::Server;

/// Kafka is loaded in steps of this time plus one measurement, until Java has compiled its hot code.
const JAVA_WARM_UP_STEP: Duration = Duration::from_secs(5);
/// Its rate is steady after this many steps in a row that exceed the best earlier one by less than [`STEADY_RATIO`].
const STEADY_STEPS: usize = 3;
const STEADY_RATIO: f64 = 1.05;
const MAX_WARM_UP_STEPS: usize = 30;
/// The time in which suspended Kafka nodes reconnect and run their overdue timers.
const KAFKA_RESUME_TIME: Duration = Duration::from_secs(2);

/// Measure another broker and print the results as JSON
#[derive(Clone, clap::Parser)]
struct Arguments {
    /// The broker to measure
    system: System,
    /// The workloads, each as WORK:IN_FLIGHT:CHANNELS, or with @RATE added; the work is publish, end-to-end, go-clients
    /// or worker
    #[arg(required = true)]
    workloads: Vec<Workload>,
    /// Flush to disk before each acknowledgement, instead of using the broker's default
    #[arg(long)]
    synced: bool,
    /// Number of nodes, each with a copy of every message
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Message size in bytes
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(16..=1 << 20))]
    size: u32,
    /// Seconds to measure each workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Seconds to run each workload before measuring
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=600))]
    warm_up: u64,
    /// Directory for the servers' data
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Directory where `install` put the servers
    #[arg(long)]
    servers: PathBuf,
    /// The program that is built from tests/bench/go
    #[arg(long)]
    go_clients: Option<PathBuf>,
}

impl Arguments {
    /// Returns the number of nodes that must have a message before it is acknowledged.
    fn majority(&self) -> u8 {
        self.nodes / 2 + 1
    }
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum System {
    /// NATS JetStream, file storage
    Nats,
    /// RabbitMQ, quorum queues
    Rabbitmq,
    /// Redis Streams, append-only file
    Redis,
    /// Kafka in KRaft mode
    Kafka,
}

/// The result of one measurement. A cost that is not measured is NaN, which JSON shows as null.
#[derive(Serialize)]
struct Sample {
    /// Messages per second.
    rate: f64,
    p50_us: f64,
    p99_us: f64,
    /// This program's CPU time per message.
    client_us: f64,
    /// The CPU time of all nodes per message.
    server_us: f64,
    /// Disk flushes per second, across all processes.
    flushes: f64,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            writeln!(std::io::stderr(), "error: {error:#}").ok();
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let mut suspended: Option<Vec<Server>> = None;
    for (round, request) in std::io::stdin().lines().enumerate() {
        request?;
        let nodes = match suspended.take() {
            Some(nodes) => resume(nodes)?,
            None => start(arguments)?,
        };
        run_round(arguments, &nodes, round)?;
        // Kafka takes minutes to warm up, so its processes are kept.
        if arguments.system == System::Kafka {
            kafka::delete_topics(&nodes)?;
            nodes.iter().try_for_each(|node| node.signal("STOP"))?;
            suspended = Some(nodes);
        } else {
            drop(nodes);
        }
        writeln!(std::io::stdout())?;
    }
    Ok(())
}

fn start(arguments: &Arguments) -> anyhow::Result<Vec<Server>> {
    match arguments.system {
        System::Nats => nats::start(arguments),
        System::Rabbitmq => rabbitmq::start(arguments),
        System::Redis => redis_streams::start(arguments),
        System::Kafka => {
            let nodes = kafka::start(arguments)?;
            warm_up_java(arguments, &nodes)?;
            Ok(nodes)
        }
    }
}

fn resume(nodes: Vec<Server>) -> anyhow::Result<Vec<Server>> {
    nodes.iter().try_for_each(|node| node.signal("CONT"))?;
    std::thread::sleep(KAFKA_RESUME_TIME);
    Ok(nodes)
}

fn run_round(arguments: &Arguments, nodes: &[Server], round: usize) -> anyhow::Result<()> {
    for (number, workload) in arguments.workloads.iter().enumerate() {
        let load = Load::new(arguments, &format!("bench-{round}-{number}"), *workload)?;
        let line = match measure(arguments, nodes, &load, Duration::from_secs(arguments.warm_up)) {
            Ok(sample) => serde_json::to_value(sample)?,
            Err(error) => serde_json::json!({"error": format!("{error:#}")}),
        };
        writeln!(std::io::stdout(), "{line}")?;
    }
    Ok(())
}

/// Loads the servers until their rate has stopped rising.
fn warm_up_java(arguments: &Arguments, nodes: &[Server]) -> anyhow::Result<()> {
    let workload = Workload { work: Work::EndToEnd, in_flight: 4, channels: 1, rate: None };
    let mut best = 0.0;
    let mut steady_steps = 0;
    for step in 0..MAX_WARM_UP_STEPS {
        let load = Load::new(arguments, &format!("warm-up-{step}"), workload)?;
        let rate = measure(arguments, nodes, &load, JAVA_WARM_UP_STEP)?.rate;
        steady_steps = if rate < best * STEADY_RATIO { steady_steps + 1 } else { 0 };
        if steady_steps == STEADY_STEPS {
            return Ok(());
        }
        best = rate.max(best);
    }
    anyhow::bail!("its rate was still rising after {MAX_WARM_UP_STEPS} steps of warm-up")
}

/// Runs one load on an executor of its own, so that its connections and consumers end with it.
fn measure(arguments: &Arguments, nodes: &[Server], load: &Load<'_>, warm_up: Duration) -> anyhow::Result<Sample> {
    let address = nodes[0].address();
    if load.workload.work == Work::GoClients {
        return go_clients::measure(&address, load, warm_up);
    }

    let running = async {
        match arguments.system {
            System::Nats => nats::run(&address, load).await,
            System::Rabbitmq => rabbitmq::run(&address, load).await,
            System::Redis => redis_streams::run(&address, load).await,
            System::Kafka => kafka::run(&address, load).await,
        }
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::select! {
            biased;
            sample = watch(arguments, nodes, &load.meter, warm_up) => sample,
            ended = running => Err(ended.err().context("the load ended unexpectedly")?),
        }
    })
}

/// Waits for the first message, the warm-up and the measurement period, and returns the result.
async fn watch(arguments: &Arguments, nodes: &[Server], meter: &Meter, warm_up: Duration) -> anyhow::Result<Sample> {
    meter.begun().await?;
    tokio::time::sleep(warm_up).await;
    let before = Used::of(nodes, &arguments.directory)?;
    meter.start_over();
    // The period ends early if a worker has emptied its queue.
    tokio::time::timeout(Duration::from_secs(arguments.seconds), meter.finished()).await.ok();
    let seen = meter.seen();
    let after = Used::of(nodes, &arguments.directory)?;
    anyhow::ensure!(seen.messages > 0, "no message completed after the warm-up");
    let per_message = |time: Duration| 1e6 * time.as_secs_f64() / seen.messages as f64;
    Ok(Sample {
        rate: seen.messages as f64 / seen.seconds,
        p50_us: seen.latencies.value_at_quantile(0.5) as f64 / 1e3,
        p99_us: seen.latencies.value_at_quantile(0.99) as f64 / 1e3,
        client_us: per_message(after.client.saturating_sub(before.client)),
        server_us: per_message(after.servers.saturating_sub(before.servers)),
        flushes: (after.flushes - before.flushes) as f64 / seen.seconds,
    })
}

struct Used {
    client: Duration,
    servers: Duration,
    flushes: u64,
}

impl Used {
    fn of(nodes: &[Server], directory: &Path) -> anyhow::Result<Self> {
        let cpu_time = |id| process::cpu_time(id).context("a server has exited");
        Ok(Self {
            client: cpu_time(None)?,
            servers: nodes.iter().map(|node| cpu_time(Some(node.id()))).sum::<anyhow::Result<_>>()?,
            flushes: flushes::completed(directory).unwrap_or(0),
        })
    }
}
