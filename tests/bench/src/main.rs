//! `kubemq-bench`: measures the broker's performance against the limits of the machine.
//!
//! [`floor`] and [`disk`] measure the machine's baselines, [`log`] the storage log alone, and [`table`] the broker
//! under the loads of `kubemq bench` (the library `kubemq_load`). [`stress`] tests the broker at its limits.
//! Figures mean little without the baselines of the same run, so both are always printed. These are not tests: no speed
//! is ever asserted.

mod api;
mod bindings;
mod cluster;
mod disk;
mod floor;
mod go_clients;
mod log;
mod machine;
mod process;
mod profile;
mod quotas;
mod rest;
mod results;
mod rules;
mod stress;
mod table;
mod workload;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser as _;
use kubemq_cli::output;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::oneshot;

use workload::{Times, WORKLOADS};

/// Benchmark the broker against the baselines of this machine
#[derive(clap::Parser)]
#[command(after_help = "Examples (nothing else should run on the machine):
  cargo build --release -p kubemq-server -p kubemq-bench --features kubemq-server/full,kubemq-bench/cassandra
  target/release/kubemq-bench table --write
  target/release/kubemq-bench table --only 'upstream stream, 64' --rounds 1
  target/release/kubemq-bench cluster --write
  target/release/kubemq-bench api --write
  target/release/kubemq-bench rules --write
  target/release/kubemq-bench quotas --write
  tests/bench/bindings target/release/kubemq-bench --write
  target/release/kubemq-bench push --list
  target/release/kubemq-bench push backlog-in-batches --scale 0.1
  target/release/kubemq-bench push --write
  target/release/kubemq-bench profile --seconds 5
  target/release/kubemq-bench floors
  target/release/kubemq-bench log")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// A directory on the disk to measure
    #[arg(long, global = true, default_value = ".")]
    directory: PathBuf,
    /// Number of times to repeat each measurement; medians are shown
    #[arg(long, global = true, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Duration of each measurement in seconds
    #[arg(long, global = true, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    seconds: u8,
}

/// Selects the broker binary and the rows to measure.
#[derive(clap::Args)]
struct Selection {
    /// Path of the broker binary [default: `kubemq` next to this program]
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Measure only rows whose name contains this text
    #[arg(long, default_value = "", hide_default_value = true)]
    only: String,
    /// Also write the table to its section of tests/bench/RESULTS.md
    #[arg(long, conflicts_with = "only")]
    write: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Measure the machine's baselines: bare servers that store nothing, and fdatasync
    Floors,
    /// Measure the storage log alone
    Log,
    /// Measure all single-node workloads and print the table
    Table(Selection),
    /// Profile the cost per message on the hot paths: system calls, wake-ups, allocations and functions
    Profile(Selection),
    /// Compare three nodes on this machine with a single node
    Cluster(Selection),
    /// Measure the management API: long lists, a redrive, and the cost of an open dashboard
    Api(Selection),
    /// Compare queues that have channel rules with queues that have none
    Rules(Selection),
    /// Compare sends to 10,000 queues with and without 100 quotas
    Quotas(Selection),
    /// Compare bindings with their drivers alone; the external systems must be running
    Bindings {
        #[command(flatten)]
        systems: bindings::Systems,
        /// Path of a broker binary with all features [default: `kubemq` next to this program]
        #[arg(long)]
        broker: Option<PathBuf>,
        /// Measure only these rows [default: all]
        #[arg(long, value_delimiter = ',', value_name = "ROWS")]
        only: Vec<bindings::RowName>,
        /// Also write the table to its section of tests/bench/RESULTS.md
        #[arg(long, conflicts_with = "only")]
        write: bool,
    },
    /// Run stress tests: push a broker far beyond normal load under a memory limit
    Push {
        /// The stress tests to run [default: all]
        names: Vec<String>,
        /// List the stress tests
        #[arg(long)]
        list: bool,
        /// Fraction of the full test size to run
        #[arg(long, default_value_t = 1.0, value_parser = scale)]
        scale: f64,
        /// Duration of the soak test in minutes
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=1440))]
        minutes: u16,
        /// Path of the broker binary [default: `kubemq` next to this program]
        #[arg(long)]
        broker: Option<PathBuf>,
        /// Also write the rows to tests/bench/RESULTS.md
        #[arg(long)]
        write: bool,
    },
    /// Run the floor server until killed; the other commands start it automatically
    #[command(hide = true)]
    ServeFloor,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let serves = matches!(arguments.command, Command::ServeFloor);
    // The floor server has as many workers as the broker has by default. The client needs only one.
    let executor = if serves {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
        tokio::runtime::Builder::new_multi_thread().worker_threads((cores / 8).max(1)).enable_all().build()
    } else {
        tokio::runtime::Builder::new_current_thread().enable_all().build()
    };
    executor.context("could not start the async runtime")?.block_on(async { command(arguments, Runtime::real()).await })
}

async fn command(arguments: &Arguments, runtime: Runtime) -> anyhow::Result<()> {
    let Arguments { command, directory, rounds, seconds } = arguments;
    let times = Times { warm_up: Duration::from_secs(1), duration: Duration::from_secs(u64::from(*seconds)) };
    let rounds = usize::from(*rounds);
    match command {
        Command::Floors => floors(directory, rounds, times, &runtime).await,
        Command::Log => {
            for _ in 0..rounds {
                sync_floor(directory, disk::SMALL_APPEND_BYTES, times, &runtime).await?;
                sync_floor(directory, log::GROUP_BYTES, times, &runtime).await?;
                let figures = log::groups(directory, &runtime, times.duration).await?;
                output::line(&figures)?;
            }
            Ok(())
        }
        Command::Table(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&table::run(&plan, &runtime).await?, *write)
        }
        Command::Profile(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&profile::run(&plan, &runtime).await?, *write)
        }
        Command::Cluster(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&cluster::run(&plan, &runtime).await?, *write)
        }
        Command::Api(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&api::run(&plan).await?, *write)
        }
        Command::Quotas(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&quotas::run(&plan).await, *write)
        }
        Command::Rules(Selection { broker, only, write }) => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = table::Plan { broker: &broker, directory, rounds, times, only };
            show(&rules::run(&plan).await, *write)
        }
        Command::Bindings { systems, broker, only, write } => {
            let broker = broker.clone().map_or_else(default_broker_path, Ok)?;
            let plan = bindings::Plan { broker: &broker, directory, rounds, duration: times.duration, systems, only };
            show(&bindings::run(&plan, &runtime).await?, *write)
        }
        Command::Push { list: true, .. } => stress::list(),
        Command::Push { names, list: _, scale, minutes, broker, write } => {
            let plan = stress::Plan {
                broker: broker.clone().map_or_else(default_broker_path, Ok)?,
                directory: directory.clone(),
                scale: *scale,
                soak: Duration::from_secs(60 * u64::from(*minutes)),
            };
            if !stress::run(names, &plan, *write, &runtime).await? {
                anyhow::bail!("some stress tests did not meet their requirements");
            }
            Ok(())
        }
        Command::ServeFloor => {
            let (rest_sender, rest) = oneshot::channel();
            let announce = async move |grpc: SocketAddr| {
                let rest: SocketAddr = rest.await?;
                let ready =
                    serde_json::json!({ "message": "ready", "grpc": grpc.to_string(), "rest": rest.to_string() });
                anyhow::Ok(output::json(&ready)?)
            };
            let announce_rest =
                |address| rest_sender.send(address).map_err(|_| anyhow::anyhow!("the floor server stopped"));
            tokio::try_join!(floor::serve(runtime, announce), rest::serve_floor(announce_rest)).map(|_| ())
        }
    }
}

/// Prints a section of the results, and also saves it if `write` is set.
fn show(section: &str, write: bool) -> anyhow::Result<()> {
    output::line(section)?;
    if write { results::save(section) } else { Ok(()) }
}

async fn sync_floor(directory: &Path, size: usize, times: Times, runtime: &Runtime) -> anyhow::Result<()> {
    let latencies = disk::synced_appends(directory, &runtime.clock, size, times.duration).await?;
    output::line(format_args!(
        "fdatasync after an append of {size} bytes to a preallocated file: {}",
        disk::text(&latencies)
    ))?;
    Ok(())
}

async fn floors(directory: &Path, rounds: usize, times: Times, runtime: &Runtime) -> anyhow::Result<()> {
    sync_floor(directory, disk::SMALL_APPEND_BYTES, times, runtime).await?;
    output::line(format_args!("\n{}", table::floor_head().trim_end()))?;
    for workload in WORKLOADS {
        let mut samples = Vec::new();
        for _ in 0..rounds {
            let server = process::Server::floor(&runtime.clock)?;
            samples.push(workload.measure(&server, times, runtime).await?);
        }
        output::line(table::floor_line(workload.name, &table::medians(&samples)).trim_end())?;
    }
    Ok(())
}

fn scale(text: &str) -> Result<f64, String> {
    let scale: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.0001..=10.0).contains(&scale) { Ok(scale) } else { Err("not between 0.0001 and 10".to_owned()) }
}

fn default_broker_path() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("could not find the path of this program")?;
    Ok(program.with_file_name("kubemq"))
}
