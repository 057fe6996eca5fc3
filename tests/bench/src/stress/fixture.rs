//! The fixture for every stress test: a new broker under a memory limit, its resource use, its restarts and its result
//! row.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use kubemq_cli::output::note;
use kubemq_load::process::{peak_resident_bytes, resident_bytes};
use kubemq_load::{Load, Mode, Progress, Report, grouped, grouped_rate};
use kubemq_runtime::{Instant, Runtime};
use kubemq_tests::small_disk::SmallDisk;
use tempfile::TempDir;

use super::cgroup::Cgroup;
use super::row::{Restart, Row};
use super::traffic;
use crate::process::{Server, server_command};

/// Bytes in a mebibyte.
pub(crate) const MIB: u64 = 1 << 20;

/// The interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Settings shared by all stress tests.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The broker binary.
    pub(crate) broker: PathBuf,
    /// A directory on the disk to use.
    pub(crate) directory: PathBuf,
    /// The fraction of the full test size to run.
    pub(crate) scale: f64,
    /// The duration of the soak test.
    pub(crate) soak: Duration,
}

impl Plan {
    /// Returns `full` multiplied by the scale.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts are far below 2^52 and not negative"
    )]
    pub(crate) fn scaled(&self, full: u64) -> u64 {
        ((full as f64 * self.scale).round() as u64).max(1)
    }
}

/// A broker under stress.
pub(crate) struct Fixture {
    pub(crate) plan: Plan,
    pub(crate) runtime: Runtime,
    // Fields drop in this order, so the process exits before its cgroup and files are removed.
    server: Option<Server>,
    group: Option<Cgroup>,
    data: TempDir,
    small_disk: Option<SmallDisk>,
    settings: &'static [&'static str],
    begin: Instant,
    row: Row,
}

impl Fixture {
    /// Starts a broker with `settings` (as `key=value`) and the given memory limit in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not start.
    pub(crate) fn open(
        name: &'static str,
        memory_limit: u64,
        settings: &'static [&'static str],
        plan: &Plan,
        runtime: &Runtime,
    ) -> anyhow::Result<Self> {
        let group = match Cgroup::new(memory_limit) {
            Ok(group) => Some(group),
            Err(error) => {
                note(format_args!("{name}: no cgroup, so the memory limit is checked but not enforced: {error:#}"));
                None
            }
        };
        let data = new_data_directory(&plan.directory)?;
        let mut fixture = Self {
            plan: plan.clone(),
            runtime: runtime.clone(),
            server: None,
            data,
            small_disk: None,
            settings,
            begin: runtime.clock.now(),
            row: Row::new(name, plan.scale, memory_limit, group.is_some()),
            group,
        };
        fixture.launch()?;
        Ok(fixture)
    }

    fn launch(&mut self) -> anyhow::Result<()> {
        let program = &self.plan.broker;
        let command = self.group.as_ref().map_or_else(|| Command::new(program), |group| group.command(program));
        let mut command = server_command(command, &self.data.path().join("data"));
        for setting in self.settings {
            command.args(["--set", setting]);
        }
        self.server = Some(Server::start(command, None, &self.runtime.clock)?);
        Ok(())
    }

    /// Returns the broker's gRPC address.
    pub(crate) fn address(&self) -> anyhow::Result<&str> {
        Ok(&self.server()?.address)
    }

    /// Returns the broker's process.
    pub(crate) fn server(&self) -> anyhow::Result<&Server> {
        self.server.as_ref().context("no broker is running")
    }

    /// Returns the [default load](Server::load) for the current server.
    pub(crate) fn load(&self, mode: Mode, prefix: &str) -> anyhow::Result<Load> {
        self.server()?.load(mode, prefix)
    }

    /// Runs a load to completion and prints its progress.
    ///
    /// # Errors
    ///
    /// Fails if the broker ends the load, rejects a message or does not respond to one.
    pub(crate) async fn run(&self, load: &Load) -> anyhow::Result<Report> {
        let process = Some(self.server()?.id());
        let mut seconds = 0;
        let show = |progress: &Progress| {
            seconds += 1;
            if seconds % 10 == 0 {
                let rate = grouped_rate(progress.rate);
                let resident = mebibytes(resident_bytes(process).unwrap_or(0));
                note(format_args!("  {:>4.0} s  {rate:>9} msg/s  RSS {resident}", progress.elapsed.as_secs_f64()));
            }
        };
        self.run_with_progress(load, show).await
    }

    /// Like [`Fixture::run`], but reports progress to `show`.
    pub(crate) async fn run_with_progress(&self, load: &Load, show: impl FnMut(&Progress)) -> anyhow::Result<Report> {
        let report = load.run(&self.runtime, show).await.map_err(|failure| anyhow!("{failure}"))?;
        if report.refused > 0 || report.unanswered > 0 {
            let reason = report.first_refusal.unwrap_or_default();
            bail!("{} rejected, {} without a response {reason}", report.refused, report.unanswered);
        }
        Ok(report)
    }

    /// Returns the broker's resident memory in bytes.
    pub(crate) fn resident(&self) -> anyhow::Result<u64> {
        resident_bytes(Some(self.server()?.id())).context("the broker has exited")
    }

    /// Returns the peak resident memory of the current broker process, in bytes.
    pub(crate) fn peak(&self) -> anyhow::Result<u64> {
        peak_resident_bytes(Some(self.server()?.id())).context("the broker has exited")
    }

    /// Returns the sum of a metric over all its labels, or 0 if there is no such metric.
    pub(crate) fn metric(&self, name: &str) -> anyhow::Result<f64> {
        self.server()?.metric(name)
    }

    /// Returns the number of delayed and pending messages.
    pub(crate) fn stored_messages(&self) -> anyhow::Result<f64> {
        self.server()?.metrics(&["kubemq_messages_delayed", "kubemq_messages_pending"])
    }

    /// Waits until the condition holds or the timeout expires. Returns whether the condition held.
    pub(crate) async fn wait_until(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        let deadline = self.runtime.clock.now() + timeout;
        while self.runtime.clock.now() < deadline {
            if condition(self)? {
                return Ok(true);
            }
            self.runtime.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Returns the disk space that the broker's files use, in bytes.
    pub(crate) fn disk(&self) -> u64 {
        allocated(self.data.path())
    }

    /// Kills the broker, restarts it on the same files, and receives one message from `channel` if given.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not start or has no message.
    pub(crate) async fn kill_and_restart(&mut self, channel: Option<&str>) -> anyhow::Result<Restart> {
        self.kill()?;
        let begin = self.runtime.clock.now();
        self.launch()?;
        let server = self.server()?;
        let ready = server.start_up;
        let mut first = None;
        if let Some(channel) = channel {
            let mut client = traffic::connect(&server.address).await?;
            traffic::receive_one(&mut client, channel).await?;
            first = Some(self.runtime.clock.now().since(begin));
        }
        let restart = Restart { ready, first };
        self.row.restart = Some(restart);
        Ok(restart)
    }

    /// Replaces the broker with one that has an empty data directory.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not start.
    pub(crate) fn start_over(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        self.data = new_data_directory(&self.plan.directory)?;
        self.launch()
    }

    /// Replaces the broker with one that has an empty data directory on a private disk of the given size.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be mounted or the broker does not start.
    pub(crate) fn start_over_on_small_disk(&mut self, bytes: u64) -> anyhow::Result<()> {
        let disk = SmallDisk::new(bytes).context("could not mount a small disk")?;
        self.plan.directory = disk.path().to_owned();
        self.small_disk = Some(disk);
        self.start_over()
    }

    /// Returns the broker's small disk.
    pub(crate) fn small_disk(&self) -> anyhow::Result<&SmallDisk> {
        self.small_disk.as_ref().context("the broker is not on a small disk")
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        self.row.peak = self.row.peak.max(self.peak()?);
        self.server = None;
        Ok(())
    }

    /// Records a description of the load and its duration.
    pub(crate) fn record_load(&mut self, description: String, time: Duration) {
        self.row.load = description;
        self.row.time = time;
    }

    /// Records a requirement, the measured value and whether the requirement is met.
    pub(crate) fn require(&mut self, requirement: impl Into<String>, found: impl Into<String>, is_met: bool) {
        let (requirement, found) = (requirement.into(), found.into());
        note(format_args!("  {requirement}: {found}{}", if is_met { "" } else { " (not met)" }));
        self.row.requirements.push((requirement, found, is_met));
    }

    /// Ends the stress test and returns its row, also if the test failed.
    pub(crate) fn finish(mut self, result: anyhow::Result<()>) -> Row {
        let kills = self.group.as_ref().map_or(0, Cgroup::kills);
        let ended = self.server.as_mut().is_none_or(Server::has_exited);
        if kills > 0 {
            let at = mebibytes(self.row.memory_limit);
            self.require("stays within the memory limit", format!("killed by the kernel at {at}"), false);
        } else if ended {
            self.require("runs to completion", "the broker exited", false);
        }
        if let Err(error) = result {
            self.require("runs to completion", format!("{error:#}"), false);
        }
        if self.row.time.is_zero() {
            self.row.time = self.runtime.clock.now().since(self.begin);
        }
        self.row.peak = self.row.peak.max(self.peak().unwrap_or(0));
        self.row.end = self.resident().unwrap_or(0);
        self.row.disk = self.disk();
        if self.group.is_none() {
            let found = mebibytes(self.row.peak);
            let memory_limit = self.row.memory_limit;
            self.require(format!("RSS ≤ {}", mebibytes(memory_limit)), found, self.row.peak <= memory_limit);
        }
        self.row
    }
}

fn new_data_directory(directory: &Path) -> anyhow::Result<TempDir> {
    TempDir::new_in(directory).context("could not create a data directory")
}

/// Returns the disk space used under `path`. Files that are deleted in the meantime count as empty.
fn allocated(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}

/// Formats bytes as MiB.
pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", grouped(bytes.div_ceil(MIB)))
}
