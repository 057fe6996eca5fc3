//! Reads a whole backup and checks it: its checksums, the digest of its state, and that no body is missing.

use std::io::{ErrorKind, Read};

use kubemq_broker::{Kind, SnapshotLoader, State, WalkStep};
use serde::Serialize;

use super::BackupError;
use super::format::{BATCH_BYTES, Decoder, FormatError, Header, Record};

/// What a backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Where and when it was saved.
    #[serde(flatten)]
    pub header: Header,
    /// Its size.
    pub bytes: u64,
    /// Its queues.
    pub queues: KindTotals,
    /// Its channels of stored events.
    pub events_store: KindTotals,
}

/// The totals of the channels of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct KindTotals {
    /// The number of channels.
    pub channels: u64,
    /// The number of messages, including delayed ones.
    pub messages: u64,
}

impl KindTotals {
    fn of(state: &State, kind: Kind) -> Self {
        state.channels(kind).fold(Self::default(), |sum, channel| Self {
            channels: sum.channels + 1,
            messages: sum.messages + channel.waiting() + channel.totals().delayed,
        })
    }
}

/// Checks a backup and returns what it holds.
///
/// # Errors
///
/// [`BackupError`] if it cannot be read or could not be restored.
pub fn verify(input: impl Read) -> Result<Summary, BackupError> {
    let mut reader = CheckingReader::new(input);
    while reader.next_record()?.is_some() {}
    reader.finish()
}

/// Returns the records of a backup, and collects what the final check needs.
pub(super) struct CheckingReader<R> {
    input: R,
    buffer: Vec<u8>,
    decoder: Decoder,
    header: Option<Header>,
    state: SnapshotLoader,
    /// The bodies that were seen, as half-open ranges of [`position`]s.
    bodies: Vec<(u64, u64)>,
}

/// Numbers the parts of all entries in log order.
fn position(entry: u64, part: u16) -> u64 {
    entry << 16 | u64::from(part)
}

impl<R: Read> CheckingReader<R> {
    pub(super) fn new(input: R) -> Self {
        let buffer = vec![0; BATCH_BYTES];
        let state = SnapshotLoader::new(u64::MAX);
        Self { input, buffer, decoder: Decoder::default(), header: None, state, bodies: Vec::new() }
    }

    /// Returns the next record, or `None` at the end of the input.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, BackupError> {
        let record = loop {
            if let Some(record) = self.decoder.next_record()? {
                break record;
            }
            match self.input.read(&mut self.buffer) {
                Ok(0) => return Ok(None),
                Ok(read) => self.decoder.push(&self.buffer[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        };
        match &record {
            Record::Header(header) => self.header = Some(header.clone()),
            Record::Meta(_) => {}
            Record::State(chunk) => self.state.push(chunk.clone())?,
            Record::Bodies(bodies) => {
                for at in bodies.iter().map(|body| position(body.entry, body.part)) {
                    match self.bodies.last_mut() {
                        Some((_, end)) if *end == at => *end = at.saturating_add(1),
                        _ => self.bodies.push((at, at.saturating_add(1))),
                    }
                }
            }
        }
        Ok(Some(record))
    }

    /// Makes the final check, after the last record has been read.
    pub(super) fn finish(mut self) -> Result<Summary, BackupError> {
        let bytes = self.decoder.finish()?;
        let header = self.header.ok_or(FormatError::NotABackup)?;
        let state = self.state.finish()?;
        if state.digest() != header.digest {
            return Err(BackupError::Digest);
        }
        self.bodies.sort_unstable();
        self.bodies.dedup_by(|range, before| {
            let is_adjacent = range.0 <= before.1;
            before.1 = if is_adjacent { before.1.max(range.1) } else { before.1 };
            is_adjacent
        });
        let mut referenced = state.snapshot().referenced();
        // The whole state is in memory, so the walk never needs input.
        while let WalkStep::Next(ranges) = referenced.next_step()? {
            for range in ranges {
                let first = position(range.entry, range.first_part);
                let candidate = self.bodies[..self.bodies.partition_point(|(start, _)| *start <= first)].last();
                if candidate.is_none_or(|(_, end)| *end < first + u64::from(range.count)) {
                    return Err(BackupError::MissingBody { entry: range.entry, part: range.first_part });
                }
            }
        }
        let queues = KindTotals::of(&state, Kind::Queue);
        let events_store = KindTotals::of(&state, Kind::EventsStore);
        Ok(Summary { header, bytes, queues, events_store })
    }
}
