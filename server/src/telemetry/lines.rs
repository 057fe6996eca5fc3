//! What the server says on standard error. A thread of its own writes it, so that nobody waits for who reads it.
//!
//! What waits has a bound. Behind it lines are dropped and counted, and one line says how many once there is room again.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::task::TaskGone;
use kubemq_runtime::{Clock, OnFailure, Runtime, Task};
use parking_lot::{Condvar, Mutex};

/// Bytes of lines that wait to be written.
const WAITING: usize = 1 << 20;
/// How long the end of the process waits for what was said last to be read.
const LAST: Duration = Duration::from_secs(2);

/// Where lines are put; clones lead to the same thread.
#[derive(Clone)]
pub struct Lines(Arc<LinesInner>);

#[derive(Default)]
struct LinesInner {
    waiting: Mutex<Backlog>,
    /// There is more to write, or nothing more will come.
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    bytes: Vec<u8>,
    /// Lines that were dropped, and how many of them were told of.
    dropped: u64,
    told: u64,
    /// Nothing more will come.
    ended: bool,
}

/// The thread that writes lines.
pub struct Writing {
    lines: Lines,
    thread: Task<()>,
}

impl Writing {
    /// Starts the thread.
    #[must_use]
    pub fn start(runtime: &Runtime) -> Self {
        let lines = Lines(Arc::default());
        let writing = lines.clone();
        let thread = runtime.tasks.dedicated("log-lines", OnFailure::StopNode, async move {
            writing.write_to(&mut io::stderr());
        });
        Self { lines, thread }
    }

    /// Returns where lines are put.
    #[must_use]
    pub fn lines(&self) -> &Lines {
        &self.lines
    }

    /// Waits until everything is written, unless nobody reads it.
    pub async fn end(self, clock: &Clock) {
        let Self { lines, thread } = self;
        lines.0.waiting.lock().ended = true;
        lines.0.changed.notify_one();
        if clock.timeout(LAST, thread).await == Ok(Err(TaskGone)) {
            // There is no thread, and the reason is among the lines.
            lines.write_to(&mut io::stderr());
        }
    }
}

impl Lines {
    /// Says something that is no log line.
    pub fn say(&self, text: impl fmt::Display) {
        self.put(format!("{text}\n").as_bytes());
    }

    /// Returns how many lines were dropped because those before them were not read.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.0.waiting.lock().dropped
    }

    /// Returns the bytes that wait, and how many may.
    #[must_use]
    pub fn fill(&self) -> (usize, usize) {
        (self.0.waiting.lock().bytes.len(), WAITING)
    }

    fn put(&self, line: &[u8]) {
        let mut waiting = self.0.waiting.lock();
        if waiting.bytes.len() + line.len() > WAITING {
            waiting.dropped += 1;
            return;
        }
        waiting.bytes.extend_from_slice(line);
        drop(waiting);
        self.0.changed.notify_one();
    }

    /// Writes what comes until nothing more will.
    fn write_to(&self, output: &mut impl Write) {
        // Whoever takes nothing cannot be told of it, either.
        let mut is_taken = true;
        loop {
            let (bytes, dropped) = {
                let mut waiting = self.0.waiting.lock();
                while waiting.bytes.is_empty() && !waiting.ended {
                    self.0.changed.wait(&mut waiting);
                }
                let dropped = if is_taken { waiting.dropped - waiting.told } else { 0 };
                waiting.told += dropped;
                (std::mem::take(&mut waiting.bytes), dropped)
            };
            if dropped > 0 {
                // Nothing waits now, so there is room for it, behind what was said before those lines.
                tracing::warn!(dropped, "log lines were dropped: standard error took nothing more");
            } else if bytes.is_empty() {
                return;
            }
            is_taken = output.write_all(&bytes).is_ok();
            if !is_taken {
                // Closed, or a file on a full disk.
                self.0.waiting.lock().dropped += count(&bytes);
            }
        }
    }
}

fn count(lines: &[u8]) -> u64 {
    lines.iter().map(|byte| u64::from(*byte == b'\n')).sum()
}

/// Each call is one line.
impl Write for Lines {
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
    fn what_has_no_room_is_dropped_and_counted() {
        let lines = Lines(Arc::default());
        let long = "x".repeat(WAITING / 4);
        (0..5).for_each(|_| lines.say(&long));
        lines.say("short");
        assert_eq!(lines.dropped(), 2, "three long ones and a short one have room");
        lines.0.waiting.lock().ended = true;
        let mut written = Vec::new();
        lines.write_to(&mut written);
        assert_eq!((count(&written), lines.fill().0), (4, 0));
        assert!(written.ends_with(b"\nshort\n"));
    }

    #[test]
    fn what_cannot_be_written_is_counted() {
        let lines = Lines(Arc::default());
        (0..3).for_each(|_| lines.say("lost"));
        lines.0.waiting.lock().ended = true;
        // A buffer without room.
        lines.write_to(&mut [0_u8; 4].as_mut_slice());
        assert_eq!(lines.dropped(), 3);
    }
}
