//! The executor of the child process that runs an isolated driver. Its scheduler loop is generic, so it is compiled by
//! the crate that starts it.

use std::io;

use futures_util::future::LocalBoxFuture;
use kubemq_runtime::Runtime;
use kubemq_telemetry as telemetry;
use kubemq_telemetry::{LogWriterThread, Logging};

/// Starts logging, and runs `serving` on this thread.
///
/// # Errors
///
/// The error of `serving`, or why the executor could not be created.
pub fn run_driver(logging: &Logging, serving: LocalBoxFuture<'_, io::Result<()>>) -> io::Result<()> {
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = executor.block_on(async {
        let runtime = Runtime::real();
        let log_writer = LogWriterThread::start(&runtime);
        telemetry::start(logging, log_writer.lines());
        let served = serving.await;
        log_writer.finish(&runtime.clock).await;
        served
    });
    executor.shutdown_background();
    served
}
