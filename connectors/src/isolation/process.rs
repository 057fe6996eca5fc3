//! Starts and supervises a driver's process.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::CHILD_ARGUMENTS;
use super::link::{Handling, Link};
use super::wire::{Body, Endpoint};
use crate::{Failure, Settings};

/// How long a process may take to exit once its socket is closed. Then it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A running driver. Dropping this ends its process.
pub(super) struct Process {
    pub(super) link: Arc<Link>,
    _stop: DropGuard,
}

impl Process {
    /// Starts a process, and creates an endpoint in it with the call `create`. `handle` serves the process's own calls.
    pub(super) async fn start(
        kind: &'static str,
        settings: &Settings,
        create: fn(Endpoint) -> Body,
        handle: impl Fn(Body) -> Handling + Send + 'static,
    ) -> Result<Self, Failure> {
        let (mut child, socket) = spawn()
            .map_err(|error| Failure::unavailable(format_args!("cannot start a process for `{kind}`: {error}")))?;
        let link = Arc::new(Link::default());
        let stop = CancellationToken::new();
        let process = Self { link: Arc::clone(&link), _stop: stop.clone().drop_guard() };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = link.run(socket, handle) => {}
                () = link.unresponsive() => {}
            }
            let cause = wait_or_kill(&mut child).await;
            link.close(&Failure::unavailable(format_args!(
                "the process of the `{kind}` driver ended ({cause}) and will be restarted; a malformed response can \
                 cause this, so check that the addresses lead to the right system"
            )));
        });
        let endpoint = Endpoint {
            kind: kind.to_owned(),
            binding: settings.binding.to_string(),
            values: settings.values.export(),
            cluster_id: settings.local_channels.cluster_id.clone(),
            local_channels: settings.local_channels.names.clone(),
            defined_at_ms: settings.baseline.as_ref().map(|baseline| baseline.defined_at_ms),
            old_topics: settings.baseline.as_ref().map(|baseline| baseline.topics.clone()).unwrap_or_default(),
        };
        process.link.call(create(endpoint)).await?.into_single()?;
        Ok(process)
    }
}

fn spawn() -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut command = Command::new(own_program()?);
    command.arg0("kubemq").args(CHILD_ARGUMENTS.get().into_iter().flatten());
    command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).kill_on_drop(true);
    // If the broker dies, the kernel continues a stopped process whose group is orphaned, so that it can exit.
    command.process_group(0);
    Ok((command.spawn()?, UnixStream::from_std(ours)?))
}

fn own_program() -> io::Result<PathBuf> {
    // This link still leads to the running version after a package upgrade has replaced the file.
    let link = Path::new("/proc/self/exe");
    if link.exists() { Ok(link.to_owned()) } else { std::env::current_exe() }
}

/// Returns how the process ended.
async fn wait_or_kill(child: &mut Child) -> String {
    match tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await {
        Ok(Ok(status)) => status.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => child.kill().await.map_or_else(|error| error.to_string(), |()| "it stopped responding".to_owned()),
    }
}
