//! Returns the free memory of mimalloc, the program's allocator, to the operating system.

use std::time::Duration;

use kubemq_runtime::{OnFailure, Runtime};

/// How often free memory is returned to the operating system.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns free memory to the operating system from now on. The allocator does that only while it is busy, so an idle
/// broker would keep the memory of its last burst.
pub(crate) fn release_periodically(runtime: &Runtime) {
    let clock = runtime.clock.clone();
    let tasks = runtime.tasks.clone();
    drop(runtime.tasks.spawn("release-memory", OnFailure::Log, async move {
        loop {
            clock.sleep(RELEASE_INTERVAL).await;
            // This fails only when the process is exiting.
            tasks.spawn_blocking("release-memory", || mimalloc::collect(true)).await.ok();
        }
    }));
}
