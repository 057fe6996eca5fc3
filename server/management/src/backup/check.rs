//! Reads a whole backup and checks it: its checksums, the digest of its state, and that no body is missing.
//!
//! The state is loaded with all its blocks evicted, so it takes no more memory than on the node that saved it.

use std::ops::Range;

use futures_util::future::BoxFuture;
use kubemq_broker::{Kind, SnapshotLoader, State, WalkStep};
use kubemq_storage::bucket::ObjectInfo;
use serde::Serialize;

use super::format::{Decoder, FormatError, Header, Record};
use super::legacy::{SeenBodies, SortedBodies, position};
use super::spool::{Scratch, Spool};
use super::{BackupError, Input, OffloadedTotals, offloaded};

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
    /// The offloaded objects that it names.
    #[serde(skip)]
    pub objects: Vec<ObjectInfo>,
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
pub fn verify(input: &mut dyn Input, scratch: Scratch) -> BoxFuture<'_, Result<Summary, BackupError>> {
    Box::pin(async move {
        let mut reader = CheckingReader::new(input, scratch);
        while reader.next_record().await?.is_some() {}
        reader.finish().await
    })
}

/// Reads a backup only as far as its state goes.
pub(super) async fn read_state(input: &mut dyn Input) -> Result<State, BackupError> {
    let mut decoder = Decoder::default();
    let mut state = SnapshotLoader::new(0);

    while let Some(record) = read_record(input, &mut decoder).await? {
        match record {
            Record::Header(_) | Record::Meta(_) => {}
            Record::State(chunk) => state.push(chunk)?,
            Record::Bodies(_) => break,
        }
    }
    Ok(state.finish()?)
}

async fn read_record(input: &mut dyn Input, decoder: &mut Decoder) -> Result<Option<Record>, BackupError> {
    loop {
        if let Some(record) = decoder.next_record()? {
            return Ok(Some(record));
        }

        let bytes = input.next_bytes().await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        decoder.push(&bytes);
    }
}

/// Returns the records of a backup, and collects what the final check needs.
pub(super) struct CheckingReader<'a> {
    input: &'a mut dyn Input,
    decoder: Decoder,
    header: Option<Header>,
    state: SnapshotLoader,
    /// Starts with the encoded state, because that precedes the bodies.
    spool: Spool,
    /// The offsets of the state's chunks in the spool.
    chunks: Vec<Range<u64>>,
    bodies: SeenBodies,
}

impl<'a> CheckingReader<'a> {
    pub(super) fn new(input: &'a mut dyn Input, scratch: Scratch) -> Self {
        Self {
            input,
            decoder: Decoder::default(),
            header: None,
            state: SnapshotLoader::new(0),
            spool: Spool::new(scratch),
            chunks: Vec::new(),
            bodies: SeenBodies::default(),
        }
    }

    /// Returns the next record, or `None` at the end of the input.
    pub(super) async fn next_record(&mut self) -> Result<Option<Record>, BackupError> {
        let Some(record) = read_record(self.input, &mut self.decoder).await? else { return Ok(None) };

        match &record {
            Record::Header(header) => self.header = Some(header.clone()),
            Record::Meta(_) => {}
            Record::State(chunk) => {
                self.state.push(chunk.clone())?;
                self.chunks.push(self.spool.append(chunk).await?);
            }
            Record::Bodies(bodies) => {
                for body in bodies {
                    self.bodies.add(position(body.entry, body.part), &mut self.spool).await?;
                }
            }
        }
        Ok(Some(record))
    }

    /// Makes the final check, after the last record has been read.
    pub(super) async fn finish(mut self) -> Result<Summary, BackupError> {
        let bytes = self.decoder.finish()?;
        let header = self.header.ok_or(FormatError::NotABackup)?;
        let state = self.state.finish()?;
        if state.digest() != header.digest {
            return Err(BackupError::Digest);
        }

        let bodies = self.bodies.into_sorted(&mut self.spool).await?;
        require_bodies(&state, self.chunks, bodies, &self.spool).await?;

        let queues = KindTotals::of(&state, Kind::Queue);
        let events_store = KindTotals::of(&state, Kind::EventsStore);
        let header = Header { offloaded: OffloadedTotals::of(&state), ..header };
        Ok(Summary { header, bytes, queues, events_store, objects: offloaded::objects(&state) })
    }
}

/// Fails unless every body that the state references is among `bodies`.
async fn require_bodies(
    state: &State,
    chunks: Vec<Range<u64>>,
    mut bodies: SortedBodies,
    spool: &Spool,
) -> Result<(), BackupError> {
    let mut chunks = chunks.into_iter();
    let mut walk = state.snapshot().referenced();

    loop {
        match walk.next_step()? {
            WalkStep::Next(ranges) => {
                for range in ranges {
                    let first = position(range.entry, range.first_part);
                    let wanted = first..first.saturating_add(range.count.into());
                    if let Some(missing) = bodies.first_missing(wanted, spool).await? {
                        let part = range.first_part + (missing - first) as u16;
                        return Err(BackupError::MissingBody { entry: range.entry, part });
                    }
                }
            }
            WalkStep::NeedsInput => match chunks.next() {
                Some(chunk) => walk.feed(Some(spool.read(chunk).await?)),
                None => walk.feed(None),
            },
            WalkStep::NeedsBytes(extent) => walk.feed(Some(spool.read(extent).await?)),
            WalkStep::End => return Ok(()),
        }
    }
}
