//! Tells systemd when the start is complete, if it is waiting for that.
//!
//! That is normally when the node is ready, so that a rolling restart waits for each node. But a node that needs other
//! nodes or an operator must not block `systemctl`: a script that starts the nodes one by one would never get to the next.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kubemq_peers::StartupProgress;
use kubemq_runtime::{OnFailure, Runtime};
use sd_notify::NotifyState;

/// How often a starting node checks whether it depends on others.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After this many checks in a row, the wait is more than that of an election or a join.
const CHECKS_BEFORE_NOTIFYING: u32 = 3;

static HAS_NOTIFIED: AtomicBool = AtomicBool::new(false);

/// Completes the start, and sets the text that `systemctl status` shows.
pub(super) fn notify(status: &str) {
    HAS_NOTIFIED.store(true, Ordering::Relaxed);
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]) {
        tracing::warn!(%error, "could not notify systemd that the server has started");
    }
}

/// Completes the start if the node keeps waiting for its cluster.
pub(super) fn notify_if_waiting(startup: StartupProgress, runtime: &Runtime) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let clock = runtime.clock.clone();
    let task = async move {
        let mut checks = 0;
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            if HAS_NOTIFIED.load(Ordering::Relaxed) {
                return;
            }
            let reason = startup.reason();
            checks = if reason.is_some() { checks + 1 } else { 0 };
            if let Some(reason) = reason.filter(|_| checks == CHECKS_BEFORE_NOTIFYING) {
                notify(&format!("not ready: {reason}"));
            }
        }
    };
    drop(runtime.tasks.spawn("systemd", OnFailure::Log, task));
}
