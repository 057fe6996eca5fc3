//! The commands that work on a stopped node's data directory: `doctor`, `cluster recover` and `backup restore`.
//!
//! A command that talks to a running node belongs in [`commands`](crate::commands).

pub(crate) mod backup_file;
pub(crate) mod backup_source;
pub mod doctor;
pub(crate) mod progress;
pub(crate) mod recover;
pub(crate) mod restore;

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use kubemq_cli::output::{self, Failure};
use kubemq_management::backup::Directory;
use kubemq_runtime::{OnFailure, Runtime, chain};
use kubemq_storage::fs::RealDisk;
use kubemq_storage::log;

use crate::config::Config;
use crate::config::flags::Settings;
use crate::permissions;

/// What a restored or recovered cluster needs before it uses its bucket again.
const ADOPT_ADVICE: &str = "Keep the `bucket.*` settings. The new cluster reads offloaded events, but saves no backups and \
                            offloads nothing until you run `kubemq bucket adopt`. Do that only if the old cluster is gone.";

/// Loads the configuration and returns it with its data directory.
pub(crate) fn load(settings: Settings, runtime: &Runtime) -> Result<(Config, Directory), Failure> {
    let config = settings.load().map_err(|invalid| Failure::Failed(invalid.to_string()))?;
    permissions::restrict_umask(&config.data);
    let user = rustix::process::geteuid().as_raw();
    if let Some(owner) =
        std::fs::metadata(&config.data).ok().map(|found| found.uid()).filter(|owner| user == 0 && *owner != 0)
    {
        output::note(format_args!(
            "warning: the new files belong to root, but the directory to user {owner}: run `chown -R {owner} {}` afterwards",
            config.data.display()
        ));
    }
    let log = log::Options {
        segment_bytes: config.segment_bytes,
        reserve_bytes: config.memory.free_disk_bytes,
        ..log::Options::default()
    };
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    Ok((config, Directory { disk: Arc::new(RealDisk), data, log, runtime: runtime.clone() }))
}

/// Runs work that does blocking I/O on a thread of its own.
pub(crate) async fn on_thread<T: Send + 'static>(
    runtime: &Runtime,
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let done = runtime.tasks.spawn_thread("offline", OnFailure::Log, work).await;
    done.map_err(|_| Failure::Failed("the command was aborted".to_owned()))?
}

/// Turns an error and its causes into a command's failure.
pub(crate) fn failure(error: impl std::error::Error + 'static) -> Failure {
    Failure::Failed(chain(&error).to_string())
}
