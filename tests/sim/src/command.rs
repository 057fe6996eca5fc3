//! The simulation's command line: runs one seed, the checked-in seeds, or as many new seeds as fit in a time limit.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::run::{PlantedBug, RunConfig, Scenario};
use crate::runner::{DEFAULT_SECONDS, SeedRunner, now, print_line, report, run_on_new_thread};
use crate::seeds::{self, Seed};

const USAGE: &str = "usage:
  kubemq-sim run --seed N [--seconds 60] [--scene SCENE] [--plant BUG] [--trace FILE]
  kubemq-sim fixed [--seconds 30] [--scene SCENE] [--jobs CORES] [--failures 1]
  kubemq-sim sweep [--minutes 3] [--from N] [--count N] [--seconds 30] [--scene SCENE] [--jobs 1] [--failures 1]
SCENE is nodes, raft, operators, management, rules, jobs, kafka, bindings, streams, transactions, mirrors, disks,
buckets or amqp";

struct Arguments {
    command: String,
    seed: Option<u64>,
    seconds: Option<u64>,
    scenario: Option<Scenario>,
    planted_bug: PlantedBug,
    trace: Option<String>,
    minutes: f64,
    from: Option<u64>,
    count: Option<u64>,
    jobs: Option<usize>,
    failures: usize,
}

fn arguments() -> anyhow::Result<Arguments> {
    let mut args = std::env::args().skip(1);
    let command = args.next().context(USAGE)?;
    let mut arguments = Arguments {
        command,
        seed: None,
        seconds: None,
        scenario: None,
        planted_bug: PlantedBug::Nothing,
        trace: None,
        minutes: 3.0,
        from: None,
        count: None,
        jobs: None,
        failures: 1,
    };
    while let Some(name) = args.next() {
        let value = args.next().with_context(|| format!("{name} needs a value\n{USAGE}"))?;
        match name.as_str() {
            "--seed" => arguments.seed = Some(value.parse()?),
            "--seconds" => arguments.seconds = Some(value.parse()?),
            "--scene" => {
                arguments.scenario =
                    Some(Scenario::from_name(&value).with_context(|| format!("unknown scene\n{USAGE}"))?)
            }
            "--plant" => arguments.planted_bug = PlantedBug::from_name(&value).context("unknown planted bug")?,
            "--trace" => arguments.trace = Some(value),
            "--minutes" => arguments.minutes = value.parse()?,
            "--from" => arguments.from = Some(value.parse()?),
            "--count" => arguments.count = Some(value.parse()?),
            "--failures" => arguments.failures = value.parse()?,
            "--jobs" => arguments.jobs = Some(value.parse()?),
            _ => bail!("unknown argument {name}\n{USAGE}"),
        }
    }
    Ok(arguments)
}

/// Runs the command in the arguments of this process.
///
/// # Errors
///
/// When an argument is invalid, or the output cannot be written.
pub fn main() -> anyhow::Result<ExitCode> {
    let arguments = arguments()?;
    let passed = match arguments.command.as_str() {
        "run" => run_single(&arguments)?,
        "fixed" => fixed(&arguments)?,
        "sweep" => sweep(&arguments)?,
        _ => bail!("{USAGE}"),
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_single(arguments: &Arguments) -> anyhow::Result<bool> {
    let seed = arguments.seed.context("--seed is required")?;
    let mut config = RunConfig::new(arguments.scenario.unwrap_or_default(), seed, arguments.seconds.unwrap_or(60));
    config.trace = arguments.trace.is_some();
    config.planted_bug = arguments.planted_bug;
    if arguments.trace.is_some() {
        // The nodes' logs go to standard error.
        let filter = Targets::new().with_default(LevelFilter::INFO).with_target("kubemq", LevelFilter::DEBUG);
        tracing_subscriber::registry()
            .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
            .with(filter)
            .init();
    }
    let start = now();
    let run_report = run_on_new_thread(&config)?;
    if let Some(path) = &arguments.trace {
        std::fs::write(path, &run_report.trace).with_context(|| format!("cannot write {path}"))?;
    }
    print_line(&format!("faults: {}", config.plan()))?;
    let passed = report(&config, &run_report, start.elapsed())?;
    print_line(&run_report.excuses.to_string())?;
    Ok(passed)
}

fn fixed(arguments: &Arguments) -> anyhow::Result<bool> {
    let defaults = SeedRunner::default();
    let runner = SeedRunner {
        seconds: arguments.seconds.unwrap_or(defaults.seconds),
        jobs: arguments.jobs.unwrap_or(defaults.jobs),
        max_failures: arguments.failures,
        ..defaults
    };

    let mut seeds = seeds::all()?;
    seeds.retain(|seed| arguments.scenario.is_none_or(|only| only == seed.scenario));
    runner.run_checked_in(seeds)
}

#[expect(clippy::disallowed_methods, reason = "this code drives the simulation and is not simulated itself")]
fn sweep(arguments: &Arguments) -> anyhow::Result<bool> {
    let from = match arguments.from {
        Some(from) => from,
        None => std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs() * 1000,
    };
    print_line(&format!("starting at seed {from}"))?;
    let (start, limit) = (now(), Duration::from_secs_f64(arguments.minutes * 60.0));
    let end = arguments.count.map_or(u64::MAX, |count| from.saturating_add(count));
    let seeds = (from..end).take_while(|_| arguments.count.is_some() || start.elapsed() < limit).map(|seed| {
        let scenario = arguments.scenario.unwrap_or(match seed % 4 {
            3 if seed % 16 == 15 => Scenario::Bindings,
            3 if seed % 16 == 11 => Scenario::Transactions,
            // Raft alone is faster, and its state machine reveals more.
            3 => Scenario::Raft,
            1 if seed % 8 == 5 => Scenario::Management,
            1 if seed % 16 == 9 => Scenario::Buckets,
            1 => Scenario::Operators,
            2 if seed % 16 == 2 => Scenario::Jobs,
            2 if seed % 8 == 6 => Scenario::Rules,
            0 if seed % 32 == 12 => Scenario::Mirrors,
            0 if seed % 8 == 4 => Scenario::Kafka,
            2 if seed % 16 == 10 => Scenario::Streams,
            0 if seed % 16 == 8 => Scenario::Disks,
            0 if seed % 32 == 16 => Scenario::Amqp,
            _ => Scenario::Nodes,
        });
        Seed { scenario, seed }
    });

    let runner = SeedRunner {
        seconds: arguments.seconds.unwrap_or(DEFAULT_SECONDS),
        jobs: arguments.jobs.unwrap_or(1),
        max_failures: arguments.failures,
        report_each: false,
    };
    runner.run(seeds)
}
