//! Runs seeds on real threads and prints their results, for the command line and the tests.

use std::io::Write;
use std::time::Duration;

use parking_lot::Mutex;

use crate::excuses::Excuses;
use crate::run::{RunConfig, RunReport, run};
use crate::seeds::Seed;
use crate::world::Failure;

/// The simulated duration of each seed's faults. The ceilings of the excuses are set for it.
pub const DEFAULT_SECONDS: u64 = 30;
/// Seeds that are a multiple of this run twice and must produce the same trace.
const REPLAY_CHECK_EVERY: u64 = 16;
/// A batch prints its progress each time this many seeds have finished.
const PROGRESS_EVERY: u64 = 100;

/// Runs on a new thread, so that thread-local state cannot leak into the next run.
///
/// # Errors
///
/// When the thread cannot start, or the run loop panics.
#[expect(clippy::disallowed_methods, reason = "this code drives the simulation and is not simulated itself")]
pub fn run_on_new_thread(config: &RunConfig) -> anyhow::Result<RunReport> {
    let config = config.clone();
    let thread = std::thread::Builder::new().name(format!("seed {}", config.seed)).stack_size(64 << 20);
    let thread = thread.spawn(move || run(&config))?;
    thread.join().map_err(|_| anyhow::anyhow!("the run loop itself panicked"))
}

/// Returns the real time.
#[expect(clippy::disallowed_methods, reason = "measures the real time that runs take")]
#[must_use]
pub fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// Writes a line to standard output.
///
/// # Errors
///
/// When the output is closed.
pub fn print_line(text: &str) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

/// Prints the result of a run, with the command that replays it if it failed. Returns whether it passed.
///
/// # Errors
///
/// When the output is closed.
pub fn report(config: &RunConfig, run_report: &RunReport, elapsed: Duration) -> anyhow::Result<bool> {
    let simulated = Duration::from_nanos(run_report.simulated);
    let speed = simulated.as_secs_f64() / elapsed.as_secs_f64().max(1e-9);
    print_line(&format!(
        "{} seed {}: hash {:016x}, {simulated:.1?} simulated in {elapsed:.2?} ({speed:.0} s/s), {} polls, {}",
        config.scenario, config.seed, run_report.hash, run_report.polls, run_report.stats
    ))?;
    let Some(failure) = &run_report.failure else { return Ok(true) };
    print_line(&format!("FAILED: {failure}"))?;
    print_line(&format!("  faults: {}", config.plan()))?;
    print_line(&format!("  commit {}, {}", commit(), toolchain()))?;
    print_line(&format!("  replay: {}", config.command()))?;
    Ok(false)
}

/// Returns the commit of the working tree that this binary was built in.
fn commit() -> String {
    if let Ok(commit) = std::env::var("KUBEMQ_COMMIT") {
        return commit;
    }
    let git = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.git");
    let read = |name: &str| std::fs::read_to_string(git.join(name)).ok();
    let head = read("HEAD").unwrap_or_default();
    let commit = head.trim().strip_prefix("ref: ").map_or(Some(head.clone()), read);
    commit.map_or_else(|| "unknown".to_owned(), |commit| commit.trim().chars().take(12).collect())
}

fn toolchain() -> String {
    let profile = if cfg!(debug_assertions) { "with debug assertions" } else { "without debug assertions" };
    format!("rust {}, {profile}", env!("CARGO_PKG_RUST_VERSION"))
}

/// Runs many seeds on several threads.
#[derive(Clone, Copy, Debug)]
pub struct SeedRunner {
    /// The simulated duration of each seed's faults.
    pub seconds: u64,
    /// The number of threads.
    pub jobs: usize,
    /// No further seed starts once this many have failed.
    pub max_failures: usize,
    /// Whether seeds that pass are printed too.
    pub report_each: bool,
}

impl Default for SeedRunner {
    fn default() -> Self {
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        Self { seconds: DEFAULT_SECONDS, jobs, max_failures: 1, report_each: true }
    }
}

/// The sums over the runs of a batch.
#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: usize,
    simulated: Duration,
    polls: u64,
    excuses: Excuses,
}

impl SeedRunner {
    /// Runs the seeds until they end or too many have failed. Returns whether all passed.
    ///
    /// # Errors
    ///
    /// When a seed cannot be run or reported.
    pub fn run(&self, seeds: impl Iterator<Item = Seed> + Send) -> anyhow::Result<bool> {
        Ok(self.run_all(seeds)?.failed == 0)
    }

    /// Runs checked-in seeds. Returns whether all passed without too many excuses.
    ///
    /// # Errors
    ///
    /// When a seed cannot be run or reported.
    pub fn run_checked_in(&self, seeds: Vec<Seed>) -> anyhow::Result<bool> {
        let totals = self.run_all(seeds.into_iter())?;

        let excessive = if self.seconds == DEFAULT_SECONDS { totals.excuses.above_ceilings() } else { Vec::new() };
        for excess in &excessive {
            print_line(&format!("FAILED: {excess}"))?;
        }
        Ok(totals.failed == 0 && excessive.is_empty())
    }

    #[expect(clippy::disallowed_methods, reason = "these threads run simulations and are not part of one")]
    fn run_all(&self, seeds: impl Iterator<Item = Seed> + Send) -> anyhow::Result<Totals> {
        let start = now();
        let seeds = Mutex::new(seeds);
        let totals = Mutex::new(Totals::default());

        let work = || -> anyhow::Result<()> {
            while totals.lock().failed < self.max_failures {
                let Some(seed) = seeds.lock().next() else { break };
                self.run_one(seed, &totals)?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.jobs.max(1)).map(|_| scope.spawn(work)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow::anyhow!("a job panicked"))?)
        })?;

        let totals = totals.into_inner();
        let Totals { seeds, failed, simulated, polls, excuses } = &totals;
        let simulated = simulated.as_secs_f64();
        let elapsed = start.elapsed().as_secs_f64();
        print_line(&excuses.to_string())?;
        print_line(&format!(
            "{seeds} seeds, {simulated:.0} simulated s in {elapsed:.0} s ({:.0} s/s), {polls} polls, {failed} failed",
            simulated / elapsed
        ))?;
        Ok(totals)
    }

    fn run_one(&self, seed: Seed, totals: &Mutex<Totals>) -> anyhow::Result<()> {
        let config = RunConfig::new(seed.scenario, seed.seed, self.seconds);
        let start = now();
        let mut run_report = run_on_new_thread(&config)?;
        let elapsed = start.elapsed();

        if run_report.failure.is_none()
            && seed.seed.is_multiple_of(REPLAY_CHECK_EVERY)
            && run_on_new_thread(&config)?.hash != run_report.hash
        {
            let reason = "a second run gave a different trace".to_owned();
            run_report.failure = Some(Failure { seed: seed.seed, at: run_report.simulated, reason });
        }

        // The lock also keeps the lines of one report together.
        let mut totals = totals.lock();
        if self.report_each || run_report.failure.is_some() {
            totals.failed += usize::from(!report(&config, &run_report, elapsed)?);
        }
        totals.seeds += 1;
        totals.simulated += Duration::from_nanos(run_report.simulated);
        totals.polls += run_report.polls;
        totals.excuses.add(&run_report.excuses);
        if totals.seeds.is_multiple_of(PROGRESS_EVERY) {
            print_line(&format!("{} seeds, {} failed", totals.seeds, totals.failed))?;
        }
        Ok(())
    }
}
