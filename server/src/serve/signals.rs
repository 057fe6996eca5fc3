//! The signals that stop the process, and the end of its standard input, which can count as one.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use futures_util::future::OptionFuture;
use kubemq_runtime::{Clock, Instant, OnFailure, Runtime, Task};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A signal repeated within this time counts once. `timeout` sends it to the process and then to its group, and both a
/// terminal and a parent program may send it too.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

/// The name under which the end of standard input is reported.
const STDIN_CLOSED: &str = "standard input closed";

/// SIGTERM, SIGINT and SIGQUIT.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    /// Only for a temporary broker in a terminal, which must remove its directory when that is closed.
    hangup: Option<Signal>,
    /// Ends when standard input does. It is `None` once the shutdown has begun, which it must not interrupt.
    stdin_reader: Option<Task<()>>,
    clock: Clock,
    last: Option<(&'static str, Instant)>,
}

impl Signals {
    /// Installs the signal handlers.
    pub(super) fn install(runtime: &Runtime, stops_with_stdin: bool, is_temporary: bool) -> io::Result<Self> {
        // `nohup` leaves no terminal, and a handler would undo it.
        let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
        let read_to_end = async {
            // An input that cannot be read counts as closed.
            io::copy(&mut io::stdin(), &mut io::sink()).ok();
        };

        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hangup: (is_temporary && has_terminal).then(|| signal(SignalKind::hangup())).transpose()?,
            stdin_reader: stops_with_stdin
                .then(|| runtime.tasks.spawn_thread("stdin", OnFailure::StopNode, read_to_end)),
            clock: runtime.clock.clone(),
            last: None,
        })
    }

    /// Waits for the next signal and returns its name. Cancel safe.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                biased;
                _ = self.terminate.recv() => "SIGTERM",
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.quit.recv() => "SIGQUIT",
                Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => "SIGHUP",
                Some(_) = OptionFuture::from(self.stdin_reader.as_mut()) => STDIN_CLOSED,
            };
            self.stdin_reader = None;

            let now = self.clock.now();
            // A signal to a process group can end the parent first.
            let repeats = |last| last == name || last == STDIN_CLOSED;
            if self.last.is_none_or(|(last, at)| !repeats(last) || now.since(at) >= DUPLICATE_WINDOW) {
                self.last = Some((name, now));
                return name;
            }
        }
    }
}
