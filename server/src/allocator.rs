//! Settings for mimalloc, the program's allocator. A message's buffers are allocated on one thread and freed on another,
//! which the C library's allocator is slow at.

use std::time::Duration;

use kubemq_runtime::{OnFailure, Runtime};

/// The address space that the allocator reserves at a time, in KiB. Its default of 1 GiB would leave none for threads
/// under a limit such as `ulimit -v`.
const RESERVATION_KIB: std::ffi::c_long = 64 * 1024;
/// How often free memory is returned to the operating system.
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// Configures the allocator. It must run before the first allocation.
pub extern "C" fn configure() {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, RESERVATION_KIB);
}

/// Returns free memory to the operating system from now on. The allocator does that only while it is busy, so an idle
/// broker would keep the memory of its last burst.
pub(crate) fn release_periodically(runtime: &Runtime) {
    let (clock, tasks) = (runtime.clock.clone(), runtime.tasks.clone());
    drop(runtime.tasks.spawn("release-memory", OnFailure::Log, async move {
        loop {
            clock.sleep(RELEASE_INTERVAL).await;
            // This fails only when the process is exiting.
            tasks.spawn_blocking("release-memory", || mimalloc::collect(true)).await.ok();
        }
    }));
}
