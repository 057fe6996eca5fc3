//! Shows on standard error how far a backup command is: in one line on a terminal, and in occasional lines in a log.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_cli::output::{self, Progress, units};
use kubemq_management::backup::{BackupError, Input};
use kubemq_runtime::{Clock, Instant};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Counts the bytes of a backup, and reports them.
pub(crate) struct Meter {
    activity: &'static str,
    clock: Clock,
    /// `None` unless standard error is a terminal.
    line: Option<Progress>,
    last_shown: Instant,
    bytes: u64,
}

impl Meter {
    pub(crate) fn new(activity: &'static str, clock: &Clock) -> Self {
        let line = io::stderr().is_terminal().then(Progress::default);
        Self { activity, clock: clock.clone(), line, last_shown: clock.now(), bytes: 0 }
    }

    /// Adds bytes, after which this percentage is done.
    pub(crate) fn advance(&mut self, bytes: usize, percent: Option<u64>) {
        self.bytes += bytes as u64;

        let now = self.clock.now();
        let interval = if self.line.is_some() { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        if now.since(self.last_shown) < interval {
            return;
        }
        self.last_shown = now;

        let percent = percent.map(|percent| format!(" ({percent}%)")).unwrap_or_default();
        let text = format!("{}: {}{percent}", self.activity, units::size(self.bytes));
        match &mut self.line {
            Some(line) => line.show(format_args!("{text}")),
            None => output::note(format_args!("{text}")),
        }
    }
}

/// A backup that reports how much of it has been read.
pub(crate) struct MeteredInput {
    pub(crate) input: Box<dyn Input>,
    /// 0 for a pipe.
    pub(crate) size: u64,
    pub(crate) meter: Meter,
}

impl Input for MeteredInput {
    fn next_bytes(&mut self) -> BoxFuture<'_, Result<Bytes, BackupError>> {
        Box::pin(async move {
            let bytes = self.input.next_bytes().await?;

            let percent = ((self.meter.bytes + bytes.len() as u64) * 100).checked_div(self.size);
            self.meter.advance(bytes.len(), percent);
            Ok(bytes)
        })
    }
}
