//! The output and exit codes of the client commands. Only this module and the screen of `top` write to standard output.
//!
//! Results go to standard output and everything else (progress, errors) to standard error, so that a script can read
//! them separately. Control characters are escaped in both. This module knows nothing about queues.

use std::fmt;
use std::io::{self, IsTerminal as _, Write};
use std::process::ExitCode;

use kubemq_cli_text::escape;
use serde::Serialize;

pub use self::progress::Progress;

pub(crate) mod progress;
pub mod units;

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable tables and headings.
    #[default]
    Table,
    /// One JSON document per line, for scripts.
    Json,
}

/// The outcome of a command that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The command succeeded: exit code 0.
    Done,
    /// The broker responded, but there was nothing to receive: exit code 3.
    NothingReceived,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The broker rejected the request or could not be reached: exit code 1.
    #[error("{0}")]
    Failed(String),
    /// The command line is invalid: exit code 2, as for a misspelled flag.
    #[error("{0}")]
    Usage(String),
    /// Standard output is closed or full: exit code 1.
    #[error("could not write to standard output: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    /// Returns whether the reader of standard output has exited, as `head` does once it has read enough.
    #[must_use]
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Prints the error, if there is one, and returns the exit code of the process.
#[must_use]
pub fn finish(result: Result<CommandOutcome, Failure>) -> ExitCode {
    match result {
        Ok(CommandOutcome::Done) => ExitCode::SUCCESS,
        Ok(CommandOutcome::NothingReceived) => ExitCode::from(3),
        Err(failure) if failure.is_closed_pipe() => ExitCode::SUCCESS,
        Err(failure) => {
            note(format_args!("error: {failure}"));
            ExitCode::from(if matches!(failure, Failure::Usage(_)) { 2 } else { 1 })
        }
    }
}

/// Prints a line to standard output.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn line(text: impl fmt::Display) -> io::Result<()> {
    // With its line feed, the text takes a single system call.
    io::stdout().lock().write_all(escape::lines(&format!("{text}\n")).as_bytes())
}

/// Prints `value` as one line of JSON.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn json(value: &impl Serialize) -> io::Result<()> {
    line(serde_json::to_string(value)?)
}

/// Writes `bytes` to standard output: unchanged to a file or a pipe, and as escaped text to a terminal.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn bytes(bytes: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    if output.is_terminal() {
        output.write_all(escape::lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
    } else {
        output.write_all(bytes)?;
    }
    output.flush()
}

/// Prints the result of an action: a sentence for table output, and a value for JSON output.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn result(format: Format, view: &impl Serialize, text: impl fmt::Display) -> io::Result<()> {
    match format {
        Format::Table => line(text),
        Format::Json => json(view),
    }
}

/// Prints a list: one line of JSON for each item, or a [`sparse_table`], or a note if that would be empty.
pub(crate) fn items<T: Serialize>(
    format: Format,
    items: &[T],
    header: &[&str],
    if_empty: &str,
    row: impl Fn(&T) -> Vec<String>,
) -> io::Result<()> {
    match format {
        Format::Json => items.iter().try_for_each(json)?,
        Format::Table if items.is_empty() => note(format_args!("{if_empty}")),
        Format::Table => sparse_table(header, &items.iter().map(row).collect::<Vec<_>>())?,
    }
    Ok(())
}

/// Prints one value as JSON: indented for table output, and on one line for JSON output.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn show(format: Format, view: &impl Serialize) -> io::Result<()> {
    match format {
        Format::Table => pretty(view),
        Format::Json => json(view),
    }
}

/// Prints `value` as JSON, indented by four spaces.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn pretty(value: &impl Serialize) -> io::Result<()> {
    line(indented(value)?)
}

/// Returns `value` as JSON, indented by four spaces.
pub(crate) fn indented(value: &impl Serialize) -> serde_json::Result<String> {
    let mut text = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, formatter))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Prints a line to standard error. If standard error is closed, the line is silently dropped.
pub fn note(text: fmt::Arguments<'_>) {
    writeln!(io::stderr().lock(), "{}", escape::lines(&text.to_string())).ok();
}

/// Prints each warning as a line to standard error.
pub fn warn_of(warnings: impl IntoIterator<Item = impl fmt::Display>) {
    for warning in warnings {
        note(format_args!("warning: {warning}"));
    }
}

/// Asks the user a question and returns whether the reply was yes. The end of the input counts as no.
///
/// # Errors
///
/// Fails if standard input cannot be read.
pub fn ask(question: fmt::Arguments<'_>) -> io::Result<bool> {
    note(question);
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.trim().to_ascii_lowercase().starts_with('y'))
}

/// Asks the user to confirm an irreversible action. Without a terminal, the action proceeds without confirmation.
///
/// # Errors
///
/// Fails if the user declines or the reply cannot be read.
pub fn confirm(question: fmt::Arguments<'_>) -> Result<(), Failure> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() || ask(format_args!("{question} [y/N]"))? {
        return Ok(());
    }
    Err(Failure::Failed("canceled, nothing was changed; use --yes to skip the confirmation".to_owned()))
}

/// Says on standard error what a destructive action will do, and [confirms](confirm) it unless that is done already.
///
/// # Errors
///
/// As [`confirm`].
pub fn announce(plan: &str, is_confirmed: bool) -> Result<(), Failure> {
    note(format_args!("{plan}"));
    if is_confirmed { Ok(()) } else { confirm(format_args!("Continue?")) }
}

/// Asks for the confirmation of an action that deletes many things. Unlike [`confirm`], it also asks without a terminal.
///
/// # Errors
///
/// Fails unless the reply is yes.
pub fn require_yes() -> Result<(), Failure> {
    if ask(format_args!("Continue? [y/N]")).unwrap_or(false) {
        return Ok(());
    }
    Err(Failure::Failed("canceled, nothing was changed; use --yes to skip the confirmation".to_owned()))
}

/// Prints a table without the columns that are empty in all rows.
pub(crate) fn sparse_table(header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let used: Vec<usize> = (0..header.len()).filter(|&column| rows.iter().any(|row| !row[column].is_empty())).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(|row| used.iter().map(|&at| row[at].clone()).collect()).collect();
    table(&used.iter().map(|&column| header[column]).collect::<Vec<_>>(), &rows)
}

/// Prints a table. Each column is as wide as its widest cell, with two spaces between columns.
///
/// # Errors
///
/// Fails if writing to standard output fails.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    line(render_table(header, rows))
}

fn render_table(header: &[&str], rows: &[Vec<String>]) -> String {
    let escape_row = |row: &Vec<String>| row.iter().map(|cell| escape::one_line(cell).into_owned()).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(escape_row).collect();
    let mut widths: Vec<usize> = header.iter().map(|cell| cell.chars().count()).collect();
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let header: Vec<String> = header.iter().map(|&cell| cell.to_owned()).collect();
    let render = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    std::iter::once(&header).chain(&rows).map(render).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = vec![vec!["a".to_owned(), "1".to_owned()], vec!["longer".to_owned(), "22".to_owned()]];
        assert_eq!(render_table(&["NAME", "N"], &rows), "NAME    N\na       1\nlonger  22");
    }

    #[test]
    fn exit_codes_distinguish_the_outcomes() {
        let codes = [
            finish(Ok(CommandOutcome::Done)),
            finish(Ok(CommandOutcome::NothingReceived)),
            finish(Err(Failure::Failed("no".into()))),
            finish(Err(Failure::Usage("what".into()))),
            finish(Err(Failure::Output(io::ErrorKind::BrokenPipe.into()))),
            finish(Err(Failure::Output(io::ErrorKind::StorageFull.into()))),
        ];
        let expected = [0, 3, 1, 2, 0, 1].map(ExitCode::from);
        assert_eq!(format!("{codes:?}"), format!("{expected:?}"));
    }
}
