//! Buffered output to standard error. A dedicated thread writes it, so that a slow reader never blocks the server.
//!
//! The buffer is bounded. When it is full, lines are dropped and counted, and their number is logged once there is
//! space again.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::task::TaskGone;
use kubemq_runtime::{Clock, OnFailure, Runtime, Task};
use parking_lot::{Condvar, Mutex};

/// The max bytes of buffered lines.
pub const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// How long the process waits at exit for the last lines to be read.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The log buffer. Clones feed the same thread.
#[derive(Clone)]
pub struct LogBuffer(Arc<LogBufferInner>);

#[derive(Default)]
struct LogBufferInner {
    backlog: Mutex<Backlog>,
    /// Signaled when there is more to write or the buffer is closed.
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    bytes: Vec<u8>,
    /// The number of dropped lines. The next field counts those already reported.
    dropped: u64,
    reported: u64,
    /// No more lines will be added.
    is_closed: bool,
}

/// The thread that writes lines.
pub struct LogWriterThread {
    lines: LogBuffer,
    thread: Task<()>,
}

impl LogWriterThread {
    /// Starts the thread.
    #[must_use]
    pub fn start(runtime: &Runtime) -> Self {
        let lines = LogBuffer(Arc::default());
        let buffer = lines.clone();
        let thread = runtime.tasks.spawn_thread("log-lines", OnFailure::StopNode, async move {
            buffer.write_to(&mut io::stderr());
        });
        Self { lines, thread }
    }

    /// Returns the log buffer.
    #[must_use]
    pub fn lines(&self) -> &LogBuffer {
        &self.lines
    }

    /// Waits until all lines are written, or times out if nothing reads them.
    pub async fn finish(self, clock: &Clock) {
        let Self { lines, thread } = self;
        lines.0.backlog.lock().is_closed = true;
        lines.0.changed.notify_one();
        if clock.timeout(FLUSH_TIMEOUT, thread).await == Ok(Err(TaskGone)) {
            // The thread is gone, and the reason is in the buffered lines.
            lines.write_to(&mut io::stderr());
        }
    }
}

impl LogBuffer {
    /// Writes a plain line without log formatting.
    pub fn write_line(&self, text: impl fmt::Display) {
        self.put(format!("{text}\n").as_bytes());
    }

    /// Returns the number of lines dropped because earlier ones were not read.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.0.backlog.lock().dropped
    }

    /// Returns the buffered bytes and the capacity.
    #[must_use]
    pub fn usage(&self) -> (usize, usize) {
        (self.0.backlog.lock().bytes.len(), MAX_BUFFERED_BYTES)
    }

    fn put(&self, line: &[u8]) {
        let mut backlog = self.0.backlog.lock();
        if backlog.bytes.len() + line.len() > MAX_BUFFERED_BYTES {
            backlog.dropped += 1;
            return;
        }
        backlog.bytes.extend_from_slice(line);
        drop(backlog);
        self.0.changed.notify_one();
    }

    /// Writes lines until the buffer is closed and empty.
    fn write_to(&self, output: &mut impl Write) {
        // While the output fails, there is no point in reporting drops to it.
        let mut is_writable = true;
        loop {
            let (bytes, dropped) = {
                let mut backlog = self.0.backlog.lock();
                while backlog.bytes.is_empty() && !backlog.is_closed {
                    self.0.changed.wait(&mut backlog);
                }
                let dropped = if is_writable { backlog.dropped - backlog.reported } else { 0 };
                backlog.reported += dropped;
                (std::mem::take(&mut backlog.bytes), dropped)
            };
            if dropped > 0 {
                // The buffer is empty now, so this fits. It follows the lines that came before the dropped ones.
                tracing::warn!(dropped, "dropped log lines because standard error was not accepting output");
            } else if bytes.is_empty() {
                return;
            }
            is_writable = output.write_all(&bytes).is_ok();
            if !is_writable {
                // The output is closed, or is a file on a full disk.
                self.0.backlog.lock().dropped += count(&bytes);
            }
        }
    }
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().map(|byte| u64::from(*byte == b'\n')).sum()
}

/// Each `write` call is one line.
impl Write for LogBuffer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.put(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted() {
        let lines = LogBuffer(Arc::default());
        let long = "x".repeat(MAX_BUFFERED_BYTES / 4);
        (0..5).for_each(|_| lines.write_line(&long));
        lines.write_line("short");
        assert_eq!(lines.dropped(), 2, "three long lines and a short one fit");
        lines.0.backlog.lock().is_closed = true;
        let mut written = Vec::new();
        lines.write_to(&mut written);
        assert_eq!((count(&written), lines.usage().0), (4, 0));
        assert!(written.ends_with(b"\nshort\n"));
    }

    #[test]
    fn unwritable_lines_are_counted() {
        let lines = LogBuffer(Arc::default());
        (0..3).for_each(|_| lines.write_line("lost"));
        lines.0.backlog.lock().is_closed = true;
        // An output that is too small.
        lines.write_to(&mut [0_u8; 4].as_mut_slice());
        assert_eq!(lines.dropped(), 3);
    }
}
