//! Shows the client that the broker is there, and notices when the client is not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::shared::{Connection, Frames};

/// A connection is lost after this many checks without input, which is twice its heartbeat timeout.
const MAX_SILENT_CHECKS: u32 = 4;
/// How often a connection without heartbeats is probed while it is not read. Only a write shows that its client has left.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// What the reader tells the heartbeats.
#[derive(Default)]
pub(super) struct Activity {
    /// Whether bytes have arrived since the last check.
    pub has_read: AtomicBool,
    /// Whether the reader waits for memory. That time does not count against the client.
    pub is_paused: AtomicBool,
}

/// Runs until the client has been silent for too long. It counts checks, so time in which this node was frozen does not count.
pub(super) async fn run(connection: Arc<Connection>, activity: Arc<Activity>, timeout: Option<Duration>) {
    let output = &connection.output;
    let mut last_end = output.end();
    let mut silent_checks = 0;

    while silent_checks <= MAX_SILENT_CHECKS {
        connection.amqp.clock().sleep(timeout.map_or(PROBE_INTERVAL, |timeout| timeout / 2)).await;

        let is_paused = activity.is_paused.load(Ordering::Relaxed);
        let is_silent = !activity.has_read.swap(false, Ordering::Relaxed) && !is_paused && timeout.is_some();
        silent_checks = if is_silent { silent_checks + 1 } else { 0 };

        let is_idle = output.end() == last_end && output.position() == last_end;
        if is_idle && (timeout.is_some() || is_paused) {
            output.add(Frames::heartbeat);
        }
        last_end = output.end();
    }

    let client = connection.client();
    if let Some(count) = connection.warnings.admit(connection.amqp.clock().now(), &("heartbeats", &client.name)) {
        tracing::warn!(
            client = &*client.name,
            count,
            "closed the connection of an AMQP client that missed two heartbeats"
        );
    }
    output.abort();
}
