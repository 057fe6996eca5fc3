//! `kubemq backup`: saves, lists, verifies, restores and deletes backups.
#![expect(clippy::disallowed_types, reason = "reads and writes the user's files; never runs in a node")]

mod destination;
mod list;
mod requests;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use kubemq_cli::client::Connection;
use kubemq_cli::management::{self, Management};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_management::backup::{self, BackupError, BackupId, Decoder, STALL_TIMEOUT, Scratch, Summary};
use kubemq_runtime::{Runtime, chain};
use kubemq_storage::fs::RealDisk;
use serde_json::json;

use self::destination::Destination;
use super::help;
use crate::config::flags::Settings;
use crate::offline;
use crate::offline::backup_file::{failed, note_offloaded, show, to_timestamp};
use crate::offline::backup_source::{BackupSource, SourceArguments, as_url};
use crate::offline::progress::Meter;

/// How long the node may send nothing. It may have to fetch a corrupt message from another node.
const IDLE_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);

/// Save, list, verify, restore and delete backups
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq backup save kubemq.backup
  kubemq backup save /var/backups/kubemq --keep 7
  kubemq backup save - | gzip > kubemq.backup.gz
  kubemq backup verify kubemq.backup
  kubemq backup restore kubemq.backup --data /var/lib/kubemq
  kubemq backup now
  kubemq backup list s3://acme/kubemq --config /etc/kubemq/config.yaml
  kubemq backup restore s3://acme/kubemq --config /etc/kubemq/config.yaml

A backup holds the whole cluster at one point in time: all messages, subscriber
offsets and pauses, users and quotas, and the rules, schedules and bindings that
were defined through the API. It holds no configuration file, and it is not
encrypted.
Offloaded events stay in the bucket: a backup only names their objects. To save
backups into the bucket regularly, set backup.interval on the server.

Exit codes: 0 success, 1 failed or corrupt, 2 usage error.")]
pub struct BackupArguments {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Save a backup from any running node; this needs admin rights
    Save {
        /// The file to write, `-` for standard output, or a directory for a file named after the time
        #[arg(value_parser = kubemq_cli::flags::path())]
        path: PathBuf,
        /// After saving to a directory, delete all but the newest N backups in it
        #[arg(long, value_name = "N")]
        keep: Option<NonZeroUsize>,
    },
    /// Save a backup into the cluster's bucket, and wait for it; this needs admin rights
    Now,
    /// Delete backups from the cluster's bucket; this needs admin rights
    Delete {
        /// The backups, as `backup list` shows them
        #[arg(value_name = "ID", required_unless_present = "inherited")]
        ids: Vec<BackupId>,
        /// Delete all backups from other clusters and from before the last `bucket adopt`
        #[arg(long)]
        inherited: bool,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// List the backups in a bucket, the oldest first
    #[command(args = help::hidden_connection_flags())]
    List {
        /// The bucket with its prefix, as in `bucket.url`
        #[arg(value_name = "URL")]
        bucket: String,
        /// Configuration file with the bucket's endpoint and credentials, as for `kubemq server`
        #[arg(long, value_name = "FILE", value_parser = kubemq_cli::flags::path())]
        config: Option<PathBuf>,
    },
    /// Check that a backup is complete and intact, and print what it holds
    #[command(args = help::hidden_connection_flags())]
    Verify {
        #[command(flatten)]
        source: SourceArguments,
        /// Configuration file with the bucket's endpoint and credentials, as for `kubemq server`
        #[arg(long, value_name = "FILE", value_parser = kubemq_cli::flags::path())]
        config: Option<PathBuf>,
    },
    /// Restore a backup into an empty data directory, as the first node of a new cluster
    #[command(args = help::hidden_connection_flags())]
    Restore {
        #[command(flatten)]
        source: SourceArguments,
        /// The data directory [default: the configured one, ./kubemq-data]
        #[arg(long, value_name = "DIR")]
        data: Option<String>,
        /// Configuration file that sets the data directory and the bucket's credentials, as for `kubemq server`
        #[arg(long, value_name = "FILE", value_parser = kubemq_cli::flags::path())]
        config: Option<PathBuf>,
    },
}

impl BackupArguments {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let Self { command, connection } = self;
        management::run(connection, async |management| {
            match command {
                BackupCommand::Save { path, keep } => save(management, &path, keep).await?,
                BackupCommand::Now => requests::back_up_now(management).await?,
                BackupCommand::Delete { ids, inherited, yes } => {
                    let mut ids: Vec<String> = ids.iter().map(BackupId::to_string).collect();
                    if inherited {
                        ids.extend(requests::inherited(management).await?);
                    }
                    requests::delete(management, ids, yes).await?;
                }
                BackupCommand::List { bucket, config } => list::list(management, &bucket, config).await?,
                BackupCommand::Verify { source, config } => {
                    let runtime = management.runtime();
                    let source = source.find(config, runtime).await?;
                    let summary = offline::on_thread(runtime, verify(source.clone(), runtime.clone())).await?;
                    source.check_objects(&summary).await?;
                    show(&summary, management.output())?;
                }
                BackupCommand::Restore { source, data, config } => {
                    let source = source.find(config.clone(), management.runtime()).await?;
                    let (_, directory) = offline::load(Settings::for_data(config, data), management.runtime())?;
                    offline::restore::run(source, directory, management.output()).await?;
                }
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn save(management: &Management, path: &Path, keep: Option<NonZeroUsize>) -> Result<(), Failure> {
    if as_url(path).is_some() {
        let advice = "this command writes a file; for the bucket, use `kubemq backup now` or set `backup.interval`";
        return Err(Failure::Usage(advice.to_owned()));
    }

    let runtime = management.runtime();
    let now = Duration::from_nanos(runtime.clock.wall().0).as_secs();
    let mut destination = Destination::create(path, keep, to_timestamp(now))?;
    let mut body = management.download("/api/v1/backup").await?;
    let incomplete = |why: String| Failure::Failed(format!("the backup was not saved: {why}; see the node's log"));
    let stalled = |_| incomplete(format!("the node sent nothing for {} s", IDLE_TIMEOUT.as_secs()));

    let mut decoder = Decoder::default();
    let mut meter = Meter::new("saving", &runtime.clock);
    while let Some(frame) = runtime.clock.timeout(IDLE_TIMEOUT, body.frame()).await.map_err(stalled)? {
        let frame = frame.map_err(|status| incomplete(format!("the download was cut off ({})", status.message())))?;
        let bytes = frame.into_data().unwrap_or_default();
        decoder.check(&bytes).map_err(|error| incomplete(error.to_string()))?;
        destination.write(&bytes)?;
        meter.advance(bytes.len(), decoder.percent_checked());
    }
    drop(meter);

    let bytes = decoder.finish().map_err(|error| incomplete(error.to_string()))?;
    match (destination.finish()?, management.output()) {
        (None, _) => output::note(format_args!("saved {bytes} bytes")),
        (Some(file), Format::Json) => output::json(&json!({"file": file.to_string_lossy(), "bytes": bytes}))?,
        (Some(file), _) => output::line(format_args!("saved {} ({bytes} bytes)", file.display()))?,
    }
    note_offloaded(decoder.offloaded());
    Ok(())
}

async fn verify(source: BackupSource, runtime: Runtime) -> Result<Summary, Failure> {
    let mut input = source.open("verifying", &runtime).await?;

    // Other users share the temporary directory.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let path = std::env::temp_dir().join(format!("kubemq-verify-{:016x}", runtime.random.u64()));

    let verified = backup::verify(&mut input, Scratch { disk: Arc::new(RealDisk), path }).await;
    verified.map_err(|error| match error {
        BackupError::Scratch(_) => {
            Failure::Failed(format!("{}; set TMPDIR to a writable directory with free space", chain(&error)))
        }
        _ => failed(&source.name, &error),
    })
}
