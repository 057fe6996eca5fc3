//! `kubemq queues import` and `kubemq events_store import`: send the messages of an exported file.
#![expect(clippy::disallowed_types, reason = "reads the user's file; never runs in a node")]

mod lines;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kubemq_api::{ChannelKind, ImportResult, MessageImport, Problem, RejectedMessage};
use serde_json::json;

use self::lines::{Lines, RequestLines};
use crate::flags::integer;
use crate::management::{Management, Method, RequestError, encode};
use crate::output::{self, CommandOutcome, Failure, Progress, units};

/// The max number of rejections that an error lists. Consecutive lines with the same error are one.
const MAX_LISTED_REJECTIONS: usize = 20;

/// Send the messages of a file that `export` has written
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues import orders dead.jsonl
  kubemq queues import orders dead.jsonl --dry-run
  kubemq events_store export prices | kubemq events_store import prices-copy -

A file is checked first, so nothing is sent if a line is malformed. Input from a
pipe is checked as it is sent. Exits with code 3 if there is no message.")]
pub(crate) struct Import {
    /// The channel that gets the messages
    channel: String,
    /// The file, with one message on each line, or - for standard input
    #[arg(value_parser = crate::flags::path())]
    file: PathBuf,
    /// Start at this line, to continue an import that has stopped
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = integer::<u64>("lines", 1..=u64::MAX))]
    from_line: u64,
    /// Only check the file and the permission
    #[arg(long)]
    dry_run: bool,
}

/// How far a pass over the file has come.
#[derive(Default)]
struct Totals {
    read: u64,
    stored: u64,
    duplicates: u64,
    /// The line before which every message was stored or rejected.
    next_line: u64,
}

impl Import {
    pub(crate) async fn run(&self, kind: ChannelKind, broker: &Management) -> Result<CommandOutcome, Failure> {
        let path = format!("/api/v1/channels/{}/{}/import", kind.name(), encode(&self.channel));
        let mut totals = Totals::default();
        if self.dry_run || !self.is_stdin() && self.file.is_file() {
            let checked = self.send_all(broker, &format!("{path}?dryRun=true"), "checked", &mut totals).await;
            checked.map_err(|error| Failure::Failed(format!("nothing was imported: {error}")))?;
        }
        if !self.dry_run {
            totals = Totals { next_line: self.from_line, ..Totals::default() };
            let sent = self.send_all(broker, &path, "imported", &mut totals).await;
            sent.map_err(|error| Failure::Failed(format!("{error}\n{}", totals.stopped())))?;
        }
        let Totals { read, stored, duplicates, .. } = totals;
        let text = match self.dry_run {
            true => format!("This would import {} into '{}'.", units::count(read, "message"), self.channel),
            false => format!("Imported {} into '{}'.", totals.imported(), self.channel),
        };
        let view = json!({"messages": read, "stored": stored, "duplicates": duplicates, "dryRun": self.dry_run});
        output::result(broker.output(), &view, text)?;
        Ok(if read == 0 { CommandOutcome::NothingReceived } else { CommandOutcome::Done })
    }

    fn is_stdin(&self) -> bool {
        self.file == Path::new("-")
    }

    fn open(&self) -> Result<Lines, String> {
        let unreadable = |error| format!("could not read {}: {error}", self.file.display());
        let input: Box<dyn Read> =
            if self.is_stdin() { Box::new(io::stdin()) } else { Box::new(File::open(&self.file).map_err(unreadable)?) };
        Lines::new(input, self.from_line).map_err(unreadable)
    }

    /// Sends the file in batches, and stops after the first in which a message fails.
    async fn send_all(&self, broker: &Management, path: &str, verb: &str, totals: &mut Totals) -> Result<(), String> {
        let mut lines = self.open()?;
        let mut progress = Progress::default();
        while let Some(RequestLines { numbers, messages }) = lines.next_batch()? {
            let response = broker.send(Method::POST, path, &MessageImport { messages }).await;
            let result: ImportResult = response.map_err(|error| match error {
                RequestError::Rejected(problem) if problem.status < 500 || problem.status == 503 => {
                    located(&problem, &numbers)
                }
                error if path.ends_with("dryRun=true") => error.to_string(),
                error => format!("{error}\nThe messages of {} may have been stored.", range(&numbers)),
            })?;
            totals.read += numbers.len() as u64;
            totals.stored += result.stored;
            totals.duplicates += result.duplicates;
            totals.next_line = numbers.last().map_or(totals.next_line, |last| last + 1);
            if !result.rejected.is_empty() {
                return Err(rejections(&result, &numbers, totals));
            }
            progress.show(format_args!("{verb} {} messages", totals.read));
        }
        Ok(())
    }
}

impl Totals {
    fn imported(&self) -> String {
        let stored = units::count(self.stored, "message");
        match self.duplicates {
            0 => stored,
            duplicates => format!("{stored} (and skipped {})", units::count(duplicates, "duplicate")),
        }
    }

    fn stopped(&self) -> String {
        format!("Stopped after importing {}; continue with --from-line {}.", self.imported(), self.next_line)
    }
}

/// Describes a problem of a request, with the line in place of the index of a message.
fn located(problem: &Problem, numbers: &[u64]) -> String {
    let locate = || {
        let field = problem.errors.first()?;
        let pointer = field.pointer.strip_prefix("/messages/")?;
        let (index, name) = pointer.split_once('/').unwrap_or((pointer, ""));
        let line = numbers.get(index.parse::<usize>().ok()?)?;
        let name = if name.is_empty() { String::new() } else { format!(", `{name}`:") };
        Some(format!("line {line}{name} {}", field.detail))
    };
    locate().unwrap_or_else(|| problem.detail.clone())
}

/// Lists the rejected lines of a batch. If they are its last, as when a queue is full, the import continues with them.
fn rejections(result: &ImportResult, numbers: &[u64], totals: &mut Totals) -> String {
    let runs: Vec<_> = result.rejected.chunk_by(|a, b| a.index + 1 == b.index && a.error == b.error).collect();
    let lines_of = |run: &[RejectedMessage]| -> Vec<u64> {
        run.iter().filter_map(|rejected| numbers.get(rejected.index).copied()).collect()
    };
    let last_run = runs.last().map(|run| lines_of(run)).filter(|lines| lines.last() == numbers.last());
    totals.next_line = last_run.and_then(|lines| lines.first().copied()).unwrap_or(totals.next_line);
    let mut text = format!("the broker did not accept {}:", units::count(result.rejected.len() as u64, "message"));
    for run in runs.iter().take(MAX_LISTED_REJECTIONS) {
        text += &format!("\n  {}: {}", range(&lines_of(run)), run[0].error);
    }
    let others: Vec<String> = runs.iter().skip(MAX_LISTED_REJECTIONS).map(|run| range(&lines_of(run))).collect();
    if !others.is_empty() {
        text += &format!("\n  and {}", others.join(", "));
    }
    text
}

fn range(numbers: &[u64]) -> String {
    match numbers {
        [first, .., last] => format!("lines {first} to {last}"),
        _ => format!("line {}", numbers.first().unwrap_or(&0)),
    }
}
