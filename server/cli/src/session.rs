//! A command that is connected to a broker.

use std::fmt;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use kubemq_runtime::Runtime;
use serde::Serialize;

use super::client::{self, Client, Connection};
use super::message_json;
use super::output::{self, CommandOutcome, Failure, Format, units};

/// A client, together with the connection flags and the runtime that the commands need.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) connection: Connection,
    pub(super) runtime: Runtime,
    is_terminal: bool,
}

/// Connects, runs `work` with the input to send, and returns the exit code of the process. The input is checked before
/// connecting, so that a wrong path is reported as a usage error whether or not a broker is running.
pub(super) fn run<T>(
    connection: Connection,
    input: Result<T, Failure>,
    work: impl AsyncFnOnce(Session, T) -> Result<CommandOutcome, Failure>,
) -> ExitCode {
    output::finish(client::run(|runtime| async move {
        let input = input?;
        let client = connection.connect(&runtime).await?;
        work(Session { client, connection, runtime, is_terminal: io::stdout().is_terminal() }, input).await
    }))
}

impl Session {
    pub(super) fn is_table_output(&self) -> bool {
        self.connection.output == Format::Table
    }

    /// Returns whether a person reads the results. Scripts also parse table output, so only this output may change.
    pub(super) fn is_interactive(&self) -> bool {
        self.is_table_output() && self.is_terminal
    }

    /// Prints a status line if the output is for humans. It goes to standard error, so it does not mix with the
    /// results.
    pub(super) fn print_status(&self, text: fmt::Arguments<'_>) {
        if self.is_table_output() {
            output::note(text);
        }
    }

    /// Prints a message, or only the bytes of its body if `raw` is set.
    pub(super) fn print(&self, raw: bool, view: &impl Serialize, body: &[u8]) -> io::Result<()> {
        message_json::print(self.connection.output, raw, view, body)
    }
}

/// Counts sent messages, so that a terminal shows the first one and the total.
pub(super) struct SentCount {
    is_interactive: bool,
    count: u64,
}

impl SentCount {
    pub(super) fn new(session: &Session) -> Self {
        Self { is_interactive: session.is_interactive(), count: 0 }
    }

    /// Counts a message, and returns whether to print it.
    pub(super) fn add(&mut self) -> bool {
        self.count += 1;
        !self.is_interactive || self.count == 1
    }
}

/// The total matters most when an error ends the command early.
impl Drop for SentCount {
    fn drop(&mut self) {
        if self.is_interactive && self.count > 1 {
            output::note(format_args!("... {} in all; --output json prints each", units::count(self.count, "message")));
        }
    }
}
