//! Polls sources and applies their changes. If a source is unreadable or invalid, the previous version stays in use,
//! the overview shows the error, and it is logged once rather than on every poll.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::{Notify, watch};
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_status::ProtectionStatus;

use super::source::{Source, SourceError};

/// How often files are polled.
pub const FILE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The min time between a poll and an on-demand reload, so that callers cannot make the node flood a web server.
pub(crate) const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long a caller waits for an on-demand reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Handle of a reload task, which runs until the process exits.
pub struct Reload {
    runtime: Runtime,
    requested: Arc<Notify>,
    /// When the last poll finished.
    last_poll: watch::Receiver<Instant>,
}

/// The sources that a reload task watches.
pub struct WatchedSources {
    /// A description for log lines.
    pub what: &'static str,
    /// Where the contents are read from.
    pub sources: Vec<Source>,
    /// The contents last read, or `None` if they have never been read.
    pub loaded: Option<Vec<String>>,
    /// The time between polls.
    pub reload_interval: Duration,
    /// Where failures are reported.
    pub status: ProtectionStatus,
}

impl Reload {
    /// Starts a task that passes the contents of all sources to the callback whenever one of them changes.
    pub fn start(
        runtime: &Runtime,
        last_poll: WatchedSources,
        apply: impl FnMut(&[String]) -> Result<(), String> + Send + 'static,
    ) -> Self {
        let (sender, receiver) = watch::channel(runtime.clock.now());
        let requested = Arc::new(Notify::new());
        let task = poll_sources(runtime.clone(), last_poll, apply, Arc::clone(&requested), sender);
        drop(runtime.tasks.spawn("reload", OnFailure::Log, task));
        Self { runtime: runtime.clone(), requested, last_poll: receiver }
    }

    /// Reloads now and waits for the result. Returns immediately if the last poll was recent.
    pub async fn reload_now(&self) {
        let requested_at = self.runtime.clock.now();
        if requested_at.since(*self.last_poll.borrow()) < MIN_RELOAD_INTERVAL {
            return;
        }
        self.requested.notify_one();
        let mut last_poll = self.last_poll.clone();
        // After a timeout, the caller continues with the current version.
        self.runtime.clock.timeout(RELOAD_TIMEOUT, last_poll.wait_for(|at| *at >= requested_at)).await.ok();
    }
}

async fn poll_sources(
    runtime: Runtime,
    watched: WatchedSources,
    mut apply: impl FnMut(&[String]) -> Result<(), String> + Send + 'static,
    requested: Arc<Notify>,
    last_poll: watch::Sender<Instant>,
) {
    let WatchedSources { what, sources, mut loaded, reload_interval, status } = watched;
    let mut logged_error = None;
    let mut has_version = loaded.is_some();
    // Why the contents in `loaded` were rejected.
    let mut invalid: Option<String> = None;

    loop {
        // Retry more often until the first successful load.
        let interval = if has_version { reload_interval } else { reload_interval.min(FILE_POLL_INTERVAL) };
        tokio::select! {
            biased;
            () = runtime.clock.sleep(interval) => {}
            () = requested.notified() => {}
        }

        let problem = match read(&sources, &runtime).await {
            Err(error) => Some(error.to_string()),
            Ok(texts) if loaded.as_ref() == Some(&texts) => invalid.clone(),
            Ok(texts) => {
                invalid = apply(&texts).err();
                loaded = Some(texts);
                if invalid.is_none() {
                    tracing::info!("reloaded {what}");
                    logged_error = None;
                    has_version = true;
                }
                invalid.clone()
            }
        };

        match &problem {
            Some(problem) => status.set_failed(what, problem, has_version),
            None => status.set_loaded(what),
        }
        if let Some(problem) = problem
            && logged_error.as_ref() != Some(&problem)
        {
            if has_version {
                tracing::error!("cannot reload {what}; keeping the previous version: {problem}");
            } else {
                tracing::error!("cannot load {what}; calls are rejected until a retry succeeds: {problem}");
            }
            logged_error = Some(problem);
        }
        last_poll.send(runtime.clock.now());
    }
}

/// Reads all sources.
///
/// # Errors
///
/// The error of the first source that cannot be read.
pub async fn read(sources: &[Source], runtime: &Runtime) -> Result<Vec<String>, SourceError> {
    let mut texts = Vec::with_capacity(sources.len());
    for source in sources {
        texts.push(source.read(runtime).await?);
    }
    Ok(texts)
}
