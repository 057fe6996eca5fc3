//! Notices that this process has stalled, because it was stopped, got no CPU time, or its machine was suspended.
//!
//! A node could not look for a leader during its own stall, so the wait for one starts again after it.

use std::time::Duration;

use kubemq_runtime::Clock;

/// How often a task that watches for stalls records that it is running.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The gap between two such records that counts as a stall.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(1500);

/// Completes once this process has run for `time` without a stall.
pub(super) async fn run_without_stall(clock: &Clock, time: Duration) {
    let mut now = clock.now();
    let mut deadline = now + time;

    while now < deadline {
        clock.sleep_until(deadline.min(now + STALL_CHECK_INTERVAL)).await;

        let previous = std::mem::replace(&mut now, clock.now());
        if now.since(previous) >= STALL_THRESHOLD {
            deadline = now + time;
        }
    }
}
