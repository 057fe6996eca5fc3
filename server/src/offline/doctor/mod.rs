//! `kubemq doctor`: measures the disk, checks a stopped node's files for corruption, and gives advice.
//!
//! It writes only temporary files, and removes them. If a server is using the files, it measures the disk but does not
//! check them. `export` dumps the stored messages, even from corrupt files.

mod advice;
mod disk_speed;
mod export;
mod files;
pub(crate) mod recovery;
mod wrong_path;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use kubemq_cli::client;
use kubemq_cli::output::{self, CommandOutcome, Failure, Format, units};
use kubemq_runtime::{OnFailure, Runtime, chain};
use kubemq_storage::fs::{Disk, RealDisk};
use kubemq_storage::log::{self, Salvage};
use serde::Serialize;

use self::advice::FreeSpace;
use self::disk_speed::FsyncLatency;
use self::export::ExportLine;
use self::files::Files;
use self::recovery::{ObjectReader, RecoveredState};
use crate::config::Config;
use crate::config::flags::{self, Settings};

/// The exit code when stored data is corrupt or missing.
const EXIT_CORRUPT: u8 = 70;

/// Measure the disk and check a stopped node's files
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq doctor
  kubemq doctor --data /var/lib/kubemq --output json
  kubemq doctor --config /etc/kubemq/config.yaml
  kubemq doctor --data /backups/kubemq --files-only
  kubemq doctor export > messages.jsonl

The command changes nothing. To check a node's files, stop its server first.
With --files-only, the path must be a data directory with a log.

Exit codes: 0 no problems found, 1 the files could not be checked, 2 usage
error, 70 stored data is corrupt or missing.")]
pub struct Doctor {
    #[command(subcommand)]
    command: Option<DoctorCommand>,
    /// The node's data directory [default: the configured one, ./kubemq-data]
    #[arg(long, value_name = "DIR", global = true)]
    data: Option<String>,
    /// Configuration file that sets the data directory, as for `kubemq server`
    #[arg(long, value_name = "FILE", global = true, value_parser = kubemq_cli::flags::path())]
    config: Option<PathBuf>,
    /// Check the files, fail if there are none, and do not measure the disk
    #[arg(long)]
    files_only: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

/// Subcommands of `doctor`.
#[derive(Debug, clap::Subcommand)]
enum DoctorCommand {
    Export(Export),
}

/// Export a stopped node's messages to standard output, even from corrupt files
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq doctor export > messages.jsonl
  kubemq doctor export --data /var/lib/kubemq --channel orders

Writes one line of JSON for each queue message and stored event: its channel,
kind, sequence, times in Unix nanoseconds, metadata, tags, and base64 body. The
line for an unreadable message, or for a block of compressed events, gives the
reason. The records of open Kafka transactions are left out. Warnings about data
that may be wrong go to standard error. Offloaded events are read from the
configured bucket. The command changes nothing.

Exit codes: 0 everything was exported, 1 the files could not be read, 2 usage
error, 70 some data is missing or may be wrong.")]
struct Export {
    /// Export only this channel; may be repeated
    #[arg(long = "channel", value_name = "NAME")]
    channels: Vec<String>,
}

/// The results of the checks.
#[derive(Debug, Serialize)]
struct Diagnosis {
    data: PathBuf,
    durability: String,
    speed: Option<FsyncLatency>,
    free_bytes: Option<u64>,
    files: Files,
    advice: Vec<String>,
}

impl Doctor {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let config = match Settings::for_data(self.config, self.data).load() {
            Ok(config) => config,
            Err(invalid) => {
                flags::print_errors(&invalid);
                return ExitCode::FAILURE;
            }
        };
        let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
        let mut verdict = ExitCode::SUCCESS;
        let exit_code = &mut verdict;
        let printed = client::run(|runtime| async move {
            if let Some(DoctorCommand::Export(Export { channels })) = self.command {
                if !export_messages(&runtime, data, &config, channels).await? {
                    *exit_code = ExitCode::from(EXIT_CORRUPT);
                }
                return Ok(CommandOutcome::Done);
            }
            let diagnosis = diagnose(&runtime, data, &config, self.files_only).await?;
            *exit_code = diagnosis.exit_code(self.files_only);
            diagnosis.print(self.output)?;
            Ok(CommandOutcome::Done)
        });
        match printed {
            // Return the verdict even if the reader closed the pipe early.
            Err(failure) if !failure.is_closed_pipe() => output::finish(Err(failure)),
            _ => verdict,
        }
    }
}

async fn diagnose(runtime: &Runtime, data: PathBuf, config: &Config, files_only: bool) -> Result<Diagnosis, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let examination = examine(disk, runtime.clone(), data, config.clone(), files_only);
    // It does blocking file I/O throughout, so it needs a dedicated thread.
    let examined = runtime.tasks.spawn_thread("doctor", OnFailure::Log, examination).await;
    examined.map_err(|_| Failure::Failed("the check was aborted".to_owned()))
}

/// Exports the stored messages. Returns whether all were readable and there were no warnings.
async fn export_messages(
    runtime: &Runtime,
    data: PathBuf,
    config: &Config,
    channels: Vec<String>,
) -> Result<bool, Failure> {
    let objects = ObjectReader::new(config, runtime);
    let task_runtime = runtime.clone();
    let writing = async move {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let to_failure = |reason: String| Failure::Failed(format!("{}: {reason}", data.display()));
        let _lock = files::lock(&disk, &data).await.map_err(to_failure)?;
        let failed = |error: kubemq_storage::Error| to_failure(chain(&error).to_string());
        let salvage = Salvage::open(Arc::clone(&disk), &data.join("log")).await.map_err(failed)?;
        let mut recovered = RecoveredState::open(&disk, &task_runtime, &data, salvage).await.map_err(failed)?;
        let (mut written, mut unreadable) = (0_u64, 0_u64);
        let wanted = |channel: &str| channels.is_empty() || channels.iter().any(|wanted| wanted == channel);
        recovered
            .for_each_message_of(&wanted, Some(&objects), |item| {
                let line = ExportLine::new(&item);
                let count = if line.is_readable() { &mut written } else { &mut unreadable };
                *count += item.count;
                output::json(&line)
            })
            .await?;
        for warning in recovered.warnings() {
            output::note(format_args!("{warning}"));
        }
        let uncommitted = recovered.uncommitted_records(wanted);
        if uncommitted > 0 {
            output::note(format_args!("left out {} of open transactions", units::count(uncommitted, "record")));
        }
        output::note(format_args!("{written} messages written, {unreadable} unreadable"));
        Ok(unreadable == 0 && recovered.warnings().is_empty())
    };
    let written = runtime.tasks.spawn_thread("doctor", OnFailure::Log, writing).await;
    written.map_err(|_| Failure::Failed("the export was aborted".to_owned()))?
}

async fn examine(disk: Arc<dyn Disk>, runtime: Runtime, data: PathBuf, config: Config, files_only: bool) -> Diagnosis {
    // If the directory does not exist yet, measure its nearest existing ancestor.
    let existing_dir = data.ancestors().find(|dir| dir.is_dir()).unwrap_or(&data).to_owned();
    let speed = if files_only { None } else { measure(&*disk, &runtime, &existing_dir).await };
    let free = free(&*disk, &existing_dir, &config).await;
    let files = match files_only.then(|| wrong_path::explain(&data)).flatten() {
        Some(reason) => Files::Unreadable { reason },
        None => files::check(&disk, &runtime, &data).await,
    };
    let advice = advice::advice(config.flush, speed.as_ref(), free, &files);
    let free_bytes = free.map(|free| free.bytes);
    Diagnosis { data, durability: config.durability(), speed, free_bytes, files, advice }
}

/// Returns the free space on the disk, and the threshold below which a server rejects sends.
async fn free(disk: &dyn Disk, existing_dir: &Path, config: &Config) -> Option<FreeSpace> {
    let options = log::Options {
        segment_bytes: config.segment_bytes,
        reserve_bytes: config.memory.free_disk_bytes,
        ..log::Options::default()
    };
    let (bytes, total) = (disk.free_space(existing_dir).await.ok()?, disk.total_space(existing_dir).await.ok()?);
    Some(FreeSpace { bytes, reserve: options.reserve_for(total) })
}

async fn measure(disk: &dyn Disk, runtime: &Runtime, existing_dir: &Path) -> Option<FsyncLatency> {
    match disk_speed::measure(disk, &runtime.clock, existing_dir).await {
        Ok(speed) => Some(speed),
        Err(error) => {
            output::note(format_args!("cannot measure the disk: {}", chain(&error)));
            None
        }
    }
}

impl Diagnosis {
    fn exit_code(&self, files_only: bool) -> ExitCode {
        match &self.files {
            Files::Unreadable { .. } => ExitCode::FAILURE,
            Files::Checked(report) if report.is_corrupt() => ExitCode::from(EXIT_CORRUPT),
            Files::Checked(report) if files_only && report.has_no_log() => ExitCode::from(EXIT_CORRUPT),
            Files::None if files_only => ExitCode::FAILURE,
            Files::None | Files::Checked(_) => ExitCode::SUCCESS,
        }
    }

    fn print(&self, format: Format) -> std::io::Result<()> {
        if format == Format::Json {
            return output::json(self);
        }
        output::line(format_args!("Data directory  {}", self.data.display()))?;
        output::line(format_args!("Durability      {}", self.durability))?;
        if let Some(speed) = &self.speed {
            output::line(format_args!(
                "Fsync of 4 KiB  p50 {} µs, p99 {} µs, max {} µs, over {} fsyncs",
                speed.p50_us, speed.p99_us, speed.longest_us, speed.flushes
            ))?;
        }
        if let Some(free) = self.free_bytes {
            output::line(format_args!("Free space      {} MiB", free >> 20))?;
        }
        match &self.files {
            Files::None => output::line("Files           none: no node has used this directory")?,
            Files::Unreadable { reason } => output::line(format_args!("Files           not checked: {reason}"))?,
            Files::Checked(report) => {
                output::line(format_args!(
                    "Log             {} files, {} MiB, {} entries: {}",
                    report.segments,
                    report.bytes >> 20,
                    report.entries,
                    report.log_verdict()
                ))?;
                if let Some(files::LastEntry { term, index }) = report.last_entry {
                    output::line(format_args!("Last entry      term {term}, index {index}"))?;
                }
                output::line(format_args!("Cluster id      {}", report.cluster_id.as_deref().unwrap_or("none")))?;
                output::line(format_args!("Snapshots       {}", report.snapshot_verdict()))?;
                output::line(format_args!("Index           {}", report.index))?;
                for totals in &report.holds {
                    let files::KindTotals { kind, channels, messages, unreadable } = totals;
                    let unreadable =
                        if *unreadable == 0 { String::new() } else { format!(", {unreadable} UNREADABLE") };
                    output::line(format_args!(
                        "Contents        {channels} {kind} with {messages} messages{unreadable}"
                    ))?;
                }
                if let Some(offloaded) = report.offloaded {
                    output::line(format_args!(
                        "Offloaded       {} more in {}, not checked: use `kubemq bucket check`",
                        units::size(offloaded.bytes),
                        units::count(offloaded.objects, "object")
                    ))?;
                }
                if report.uncommitted_records > 0 {
                    let records = units::count(report.uncommitted_records, "record");
                    output::line(format_args!("Uncommitted     {records} of open transactions"))?;
                }
                for warning in &report.doubts {
                    output::line(format_args!("  warning: {warning}"))?;
                }
                for finding in &report.findings {
                    output::line(format_args!("  {} at byte {}: {}", finding.file, finding.offset, finding.what))?;
                }
            }
        }
        output::line("")?;
        self.advice.iter().try_for_each(|advice| output::line(format_args!("- {advice}")))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use kubemq_node::{Node, NodeResources, Options};
    use kubemq_raft::network::NoPeers;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};

    use super::*;

    /// Starts a node on an in-memory disk, with small segments that fill up quickly.
    pub(crate) async fn start(disk: &MemoryDisk) -> Node {
        start_with(disk, Options::new("/data")).await
    }

    pub(crate) async fn start_with(disk: &MemoryDisk, options: Options) -> Node {
        let runtime = Runtime::real();
        let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
        let log = log::Options { segment_bytes: 32 << 10, tail_cache_bytes: 0, ..Default::default() };
        let resources = NodeResources { runtime, disk: Arc::new(disk.clone()), peers: Arc::new(NoPeers), index };
        Node::start(Options { log, ..options }, resources).await.unwrap()
    }
}
