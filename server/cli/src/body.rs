//! Reads message bodies from an argument, a file or standard input.
#![expect(clippy::disallowed_types, reason = "reads the user's files; never runs in a node")]

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};

use bytes::Bytes;
use kubemq_cli_text::rows::{Format, MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, Rows};
use kubemq_schema::home;

use super::client::MAX_MESSAGE_BYTES;
use super::flags::FlagError;
use super::output::{self, Failure};

/// What to send.
#[derive(Debug, clap::Args)]
pub(super) struct BodyFlags {
    /// The body: text, @FILE to read a file, or - to read standard input (use @@ for text that starts with @)
    body: String,
    /// Send each line of the body as a separate message; of a .csv file, each row
    #[arg(long, conflicts_with = "messages")]
    lines: bool,
    /// Like --lines, for CSV from a pipe or any file: a line break within quotes stays in its row
    #[arg(long, conflicts_with = "messages")]
    csv: bool,
}

impl BodyFlags {
    /// Returns the bodies to send: the same body `copies` times, or one body per line.
    ///
    /// # Errors
    ///
    /// Fails if the body cannot be read or exceeds the max message size.
    pub(super) fn open(&self, copies: u32) -> Result<Bodies, Failure> {
        if !self.lines && !self.csv {
            return Ok(Bodies::Copies(read_body(&self.body)?, copies));
        }

        let source = Source::of(&self.body);
        let format = match source {
            _ if self.csv => Format::Csv,
            Source::File(path) if path.to_lowercase().ends_with(".csv") => Format::Csv,
            Source::File(_) | Source::Text(_) => Format::Lines,
            Source::Stdin => Format::RawLines,
        };

        let rows = || source.open().map(|input| Rows::new(input, format, MAX_MESSAGE_BYTES, output::note));

        // An error halfway would leave the first rows sent.
        if let Source::File(path) = source
            && home::expand(path).is_file()
        {
            rows()?.check().map_err(|error| unreadable(path, &error))?;
        }
        Ok(Bodies::Lines(rows()?, source.name().to_owned()))
    }
}

/// Yields message bodies in batches that fit in one request.
pub(super) enum Bodies {
    /// One body, and the number of copies that remain to be sent.
    Copies(Bytes, u32),
    /// One body per non-empty line, and the name of the input.
    Lines(Rows, String),
}

impl Iterator for Bodies {
    type Item = Result<Vec<Bytes>, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        let bodies = match self {
            Self::Copies(body, remaining) => {
                let fitting = u32::try_from(MAX_BATCH_BYTES / body.len().max(1)).unwrap_or(u32::MAX);
                let count = fitting.clamp(1, MAX_BATCH_MESSAGES as u32).min(*remaining);
                *remaining -= count;
                Ok((0..count).map(|_| body.clone()).collect())
            }
            Self::Lines(rows, name) => rows.next_batch().map_err(|error| unreadable(name, &error)),
        };
        Some(bodies).filter(|bodies| !bodies.as_ref().is_ok_and(Vec::is_empty))
    }
}

/// The source that a body argument refers to.
enum Source<'a> {
    Text(&'a str),
    Stdin,
    File(&'a str),
}

impl<'a> Source<'a> {
    fn of(argument: &'a str) -> Self {
        match argument.strip_prefix('@') {
            _ if argument == "-" => Self::Stdin,
            Some(text) if text.starts_with('@') => Self::Text(text),
            Some(path) => Self::File(path),
            None => Self::Text(argument),
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Text(_) => "the argument",
            Self::Stdin => "standard input",
            Self::File(path) => path,
        }
    }

    fn open(&self) -> Result<Box<dyn Read>, Failure> {
        Ok(match *self {
            Self::Text(text) => Box::new(io::Cursor::new(text.to_owned())),
            Self::Stdin => Box::new(io::stdin()),
            Self::File(path) => Box::new(File::open(home::expand(path)).map_err(|error| unreadable(path, &error))?),
        })
    }
}

/// Returns the body that `argument` refers to. An oversized body is rejected without being read to its end.
///
/// # Errors
///
/// Fails if the body cannot be read or is too large.
pub fn read_body(argument: &str) -> Result<Bytes, Failure> {
    let source = Source::of(argument);
    let name = source.name();

    let mut body = Vec::new();
    source
        .open()?
        .take(MAX_MESSAGE_BYTES as u64 + 1)
        .read_to_end(&mut body)
        .map_err(|error| unreadable(name, &error))?;
    if body.len() > MAX_MESSAGE_BYTES {
        return Err(Failure::Usage(format!("the body from {name} is larger than {MAX_MESSAGE_BYTES} bytes")));
    }
    Ok(body.into())
}

fn unreadable(name: &str, error: &dyn Display) -> Failure {
    Failure::Usage(format!("could not read the body from {name}: {error}"))
}

/// Parses a tag of the form NAME=VALUE.
///
/// # Errors
///
/// Fails if it has another form.
pub fn parse_tag(text: &str) -> Result<(String, String), FlagError> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or(FlagError::NotTag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_text_or_a_file() {
        assert_eq!(read_body("text").ok(), Some(Bytes::from("text")));
        assert_eq!(read_body("@@home").ok(), Some(Bytes::from("@home")));
        let manifest = concat!("@", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        assert!(read_body(manifest).is_ok_and(|body| body.starts_with(b"[package]")));
        assert!(read_body("@/no/such/file").is_err());
    }

    #[test]
    fn lines_and_copies_are_batched_within_the_limits() {
        let requests = |text: &str, copies| {
            let bodies = BodyFlags { body: text.to_owned(), lines: copies == 0, csv: false }.open(copies).unwrap();
            bodies.map(Result::unwrap).collect::<Vec<_>>()
        };
        assert_eq!(requests("a\r\n\n b \nc", 0), [["a", " b "].map(Bytes::from).to_vec(), vec!["c".into()]]);
        assert_eq!(requests("\n\n", 0).len(), 0);
        let counts = |size: usize, copies| requests(&"x".repeat(size), copies).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(counts(1, 2500), [1000, 1000, 500]);
        assert_eq!(counts(MAX_BATCH_BYTES / 2, 5), [2, 2, 1]);
        assert_eq!((counts(2 * MAX_BATCH_BYTES, 2), counts(0, 1)), (vec![1, 1], vec![1]));
    }
}
