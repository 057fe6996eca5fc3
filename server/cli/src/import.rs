//! `kubemq queues import` and `kubemq events_store import`: send the messages of an exported file.
#![expect(clippy::disallowed_types, reason = "reads the user's file; never runs in a node")]

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kubemq_api::{ChannelKind, FilePartResult, RejectedLines};
use serde_json::json;

use crate::flags::integer;
use crate::management::{Management, RequestError, encode};
use crate::output::{self, CommandOutcome, Failure, Progress, units};

/// The max number of rejections that an error lists. Consecutive lines with the same error are one.
const MAX_LISTED_REJECTIONS: usize = 20;
/// The size of the first part of a file. The broker chooses the others.
const FIRST_PART_BYTES: usize = 256 << 10;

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
    /// The line before which every message was accepted.
    next_line: u64,
}

impl Import {
    pub(crate) async fn run(&self, kind: ChannelKind, broker: &Management) -> Result<CommandOutcome, Failure> {
        let channel = format!("/api/v1/channels/{}/{}", kind.name(), encode(&self.channel));
        let path = format!("{channel}/import-file?fromLine={}", self.from_line);
        let mut totals = Totals::default();
        if self.dry_run || !self.is_stdin() && self.file.is_file() {
            let checked = self.send_all(broker, &format!("{path}&dryRun=true"), "checked", &mut totals).await;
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

    fn open(&self) -> io::Result<Box<dyn Read>> {
        Ok(if self.is_stdin() { Box::new(io::stdin()) } else { Box::new(File::open(&self.file)?) })
    }

    /// Sends the file in parts, and stops after the first in which a message fails.
    async fn send_all(&self, broker: &Management, path: &str, verb: &str, totals: &mut Totals) -> Result<(), String> {
        let unreadable = |error| format!("could not read {}: {error}", self.file.display());
        let mut input = self.open().map_err(unreadable)?;
        let mut progress = Progress::default();
        let mut unsent = Vec::new();
        let mut size = FIRST_PART_BYTES;
        let mut cursor = String::new();

        loop {
            // One more byte tells whether the part is the last.
            let missing = (size + 1).saturating_sub(unsent.len());
            input.by_ref().take(missing as u64).read_to_end(&mut unsent).map_err(unreadable)?;
            let part = unsent[..size.min(unsent.len())].to_vec();

            let response = broker.upload(&format!("{path}&isLast={}{cursor}", unsent.len() <= size), part).await;
            let result: FilePartResult = response.map_err(|error| match error {
                RequestError::Rejected(problem) if problem.status < 500 || problem.status == 503 => problem.detail,
                error if path.ends_with("dryRun=true") => error.to_string(),
                error => {
                    format!("{error}\nUp to 1,000 messages from line {} on may have been stored.", totals.next_line)
                }
            })?;

            totals.add(&result);
            if !result.rejected.is_empty() {
                return Err(rejections(&result));
            }
            progress.show(format_args!("{verb} {} messages", totals.read));

            let Some(next) = result.next else { return Ok(()) };
            unsent.drain(..next.consumed.min(unsent.len()));
            size = next.bytes;
            cursor = format!("&cursor={}", encode(&next.cursor));
        }
    }
}

impl Totals {
    fn add(&mut self, result: &FilePartResult) {
        self.read += result.messages;
        self.stored += result.stored;
        self.duplicates += result.duplicates;
        self.next_line = self.next_line.max(result.resume_line);
    }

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

/// Lists the rejected lines of a part.
fn rejections(result: &FilePartResult) -> String {
    let count = result.messages.saturating_sub(result.stored + result.duplicates);
    let mut text = format!("the broker did not accept {}:", units::count(count, "message"));
    for lines in result.rejected.iter().take(MAX_LISTED_REJECTIONS) {
        text += &format!("\n  {}: {}", range(lines), lines.error);
    }

    let others: Vec<String> = result.rejected.iter().skip(MAX_LISTED_REJECTIONS).map(range).collect();
    if !others.is_empty() {
        text += &format!("\n  and {}", others.join(", "));
    }

    if result.accepted_after > 0 {
        let accepted = units::count(result.accepted_after, "later message");
        text += &format!("\nIt accepted {accepted}, which a continued import sends again.");
    }
    text
}

fn range(RejectedLines { first, last, .. }: &RejectedLines) -> String {
    if first == last { format!("line {first}") } else { format!("lines {first} to {last}") }
}
