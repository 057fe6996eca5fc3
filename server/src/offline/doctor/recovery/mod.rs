//! Recovers the messages in a stopped node's files. The state is rebuilt from the newest readable snapshot and the log
//! after it, and then every message is looked up.
//!
//! Replay continues past unreadable parts of the log. As a result, settled messages may reappear, or messages may get
//! different sequences. Each such risk is reported once, as a warning, rather than per message. No files are changed.

mod objects;
mod packed;
mod released;
mod uncommitted;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{
    BatchOutcome, BatchView, Channel, Kind, Limits, LoggedMessage, MessageCopy, MessageRange, Operation,
    PACK_PART_HEADER, RestoreError, SnapshotLoader, State,
};
use kubemq_formats::batches::BatchEvents;
use kubemq_management::backup::OffloadedTotals;
use kubemq_raft::{ClockOffset, Envelope};
use kubemq_replica::WallClock;
use kubemq_runtime::{Runtime, chain};
use kubemq_storage::fs::Disk;
use kubemq_storage::log::{PartRead, Salvage};
use kubemq_storage::snapshot::{SnapshotFile, Snapshots};
use kubemq_storage::{Entry, EntryKind, Error};

pub(super) use self::objects::ObjectReader;
pub(crate) use self::released::removals_of_released;
use self::uncommitted::UncommittedRecords;

/// The max number of warnings reported.
const MAX_WARNINGS: usize = 1_000;
/// The origin used for batches whose sender is unreadable.
const UNKNOWN_ORIGIN: u64 = u64::MAX;

/// A stored message, which may be unreadable.
#[derive(Debug)]
pub(super) struct RecoveredMessage<'a> {
    pub(super) kind: Kind,
    pub(super) channel: &'a str,
    /// `None` for a delayed message.
    pub(super) sequence: Option<u64>,
    /// How many messages it stands for. That is 1, except for an unreadable batch or part of a pack.
    pub(super) count: u64,
    /// When a delayed message is due, in nanoseconds.
    pub(super) due: Option<u64>,
    pub(super) copy: Option<&'a MessageCopy>,
    pub(super) content: Result<Content, String>,
    /// Converts its times to those shown to clients.
    pub(super) clock: &'a WallClock,
}

impl<'a> RecoveredMessage<'a> {
    fn new(channel: &'a Channel, content: Result<Content, String>, clock: &'a WallClock) -> Self {
        let kind = channel.kind();

        Self { kind, channel: channel.name(), sequence: None, count: 1, due: None, copy: None, content, clock }
    }
}

/// The readable contents of a message.
#[derive(Debug)]
pub(super) struct Content {
    /// When the message was stored, in nanoseconds.
    pub(super) time: u64,
    pub(super) expiration_ms: u64,
    /// The encoded message.
    pub(super) message: Bytes,
}

/// The state recovered from a stopped node's files.
pub(super) struct RecoveredState {
    salvage: Salvage,
    state: State,
    uncommitted: UncommittedRecords,
    /// Converts times to those shown to clients.
    clock: WallClock,
    warnings: Vec<String>,
}

impl RecoveredState {
    /// Reads the files in the data directory.
    ///
    /// # Errors
    ///
    /// On an I/O error or an unknown file version. Corruption is not an error.
    pub(super) async fn open(
        disk: &Arc<dyn Disk>,
        runtime: &Runtime,
        data: &Path,
        mut salvage: Salvage,
    ) -> Result<Self, Error> {
        let snapshots = Snapshots::open_read_only(Arc::clone(disk), data.join("snapshots"), runtime).await?;
        let mut warnings = Vec::new();
        let (state, from, offset) = newest_snapshot(&snapshots, &mut warnings).await?;
        let mut replay = Replay {
            state,
            offset,
            warnings,
            shifts: BTreeMap::new(),
            shift_known: BTreeSet::new(),
            gaps: 0,
            unknown_batches: 0,
            has_lost_operations: false,
            skips_packs: false,
        };
        let mut next = from;
        while let Some(entry) = salvage.next_entry(next).await? {
            if entry.id.index > next {
                replay.record_gap(next, entry.id.index - 1);
            }
            next = entry.id.index + 1;
            replay.apply(&entry);
        }
        if let Some(last) = salvage.last_index().filter(|last| *last >= next) {
            replay.record_gap(next, last);
        }

        let uncommitted = UncommittedRecords::of(&replay.state);
        let clock = WallClock::new(replay.state.documents().clock().clone(), replay.offset);
        Ok(Self { salvage, uncommitted, state: replay.state, clock, warnings: replay.warnings })
    }

    /// Returns the warnings about data that may be wrong.
    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Counts the records of open transactions in the channels that `is_wanted` accepts.
    pub(super) fn uncommitted_records(&self, is_wanted: impl Fn(&str) -> bool) -> u64 {
        self.uncommitted.count(&self.state, is_wanted)
    }

    pub(super) fn offloaded(&self) -> Option<OffloadedTotals> {
        OffloadedTotals::of(&self.state)
    }

    /// Like [`Self::for_each_message_of`], for all channels and without offloaded events.
    pub(super) async fn for_each_message<E>(
        &mut self,
        visit: impl FnMut(RecoveredMessage<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_message_of(&|_| true, None, visit).await
    }

    /// Visits the stored messages of the wanted channels in order of channel and sequence, queues first. Delayed messages
    /// come last. The records of open transactions are left out.
    ///
    /// # Errors
    ///
    /// The first error that the callback returns.
    pub(super) async fn for_each_message_of<E>(
        &mut self,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
        objects: Option<&ObjectReader>,
        mut visit: impl FnMut(RecoveredMessage<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for kind in [Kind::Queue, Kind::EventsStore] {
            let mut channels: Vec<&Channel> = self.state.channels(kind).collect();
            channels.retain(|channel| is_wanted(channel.name()));
            channels.sort_unstable_by_key(|channel| channel.name());
            for channel in channels {
                visit_channel(&mut self.salvage, objects, channel, &self.uncommitted, &self.clock, &mut visit).await?;
            }
        }

        for delayed in self.state.delayed() {
            let Some(channel) = self.state.channel_by_id(delayed.channel) else { continue };
            if !is_wanted(channel.name()) || self.salvage.is_released(delayed.entry, delayed.part) {
                continue;
            }

            let content = content(&mut self.salvage, delayed.entry, delayed.part).await;
            visit(RecoveredMessage { due: Some(delayed.due), ..RecoveredMessage::new(channel, content, &self.clock) })?;
        }
        Ok(())
    }
}

/// Visits a channel's packed events, and then its other messages.
async fn visit_channel<E>(
    salvage: &mut Salvage,
    objects: Option<&ObjectReader>,
    channel: &Channel,
    uncommitted: &UncommittedRecords,
    clock: &WallClock,
    visit: &mut impl FnMut(RecoveredMessage<'_>) -> Result<(), E>,
) -> Result<(), E> {
    for pack in channel.packs().list() {
        if released::is_pack_released(pack, &|entry, part| salvage.is_released(entry, part)) {
            continue;
        }

        let visit_event = |packed::Recovered { sequence, count, content }| {
            visit(RecoveredMessage {
                sequence: Some(sequence),
                count,
                ..RecoveredMessage::new(channel, content, clock)
            })
        };
        packed::recover(salvage, objects, channel, pack, visit_event).await?;
    }

    let mut from = 1;
    while let Some(sequence) = channel.next_unsettled(from) {
        from = sequence + 1;
        let Some(location) = channel.locate(sequence).found() else { continue };
        if salvage.is_released(location.entry, location.part) || uncommitted.contains(channel.id(), sequence) {
            continue;
        }

        if let Some(range) = channel.next_range(sequence).found().filter(|range| range.batch.is_some()) {
            from = range.sequences().end;
            for packed::Recovered { sequence, count, content } in recover_batch(salvage, &range).await {
                visit(RecoveredMessage {
                    sequence: Some(sequence),
                    count,
                    ..RecoveredMessage::new(channel, content, clock)
                })?;
            }
            continue;
        }

        let message = RecoveredMessage::new(channel, content(salvage, location.entry, location.part).await, clock);
        visit(RecoveredMessage { sequence: Some(sequence), copy: location.copy, ..message })?;
    }
    Ok(())
}

/// Returns the state from the newest readable snapshot, the index of the first log entry after it, and its clock
/// offset.
async fn newest_snapshot(
    snapshots: &Snapshots,
    warnings: &mut Vec<String>,
) -> Result<(State, u64, ClockOffset), Error> {
    for file in snapshots.files().iter().rev() {
        let reason = match read(snapshots, file).await {
            Ok((meta, state)) => match (kubemq_raft::snapshot_end(&meta), state) {
                (Some((index, offset)), Ok(state)) => return Ok((state, index + 1, offset)),
                (_, Err(error)) => error.to_string(),
                (None, _) => "its metadata is not readable".to_owned(),
            },
            Err(error) if error.is_corruption() => chain(&error).to_string(),
            Err(error) => return Err(error),
        };
        warnings.push(format!(
            "snapshot {} cannot be read ({reason}); using an older snapshot or the whole log",
            file.name
        ));
    }
    // Sends that exceeded a limit were rejected at the time, so replay rejects nothing further.
    Ok((State::new(Limits::default()), 1, ClockOffset::default()))
}

/// Returns a snapshot's metadata and state.
async fn read(snapshots: &Snapshots, file: &SnapshotFile) -> Result<(Bytes, Result<State, RestoreError>), Error> {
    let mut reader = snapshots.open_snapshot(file).await?.reader().await?;
    let mut restoring = SnapshotLoader::new(u64::MAX);
    let mut pushed = Ok(());
    while let Some(chunk) = reader.next_chunk().await? {
        // Always read to the end, because only then is the file known to be intact.
        pushed = pushed.and_then(|()| restoring.push(chunk));
    }
    Ok((reader.meta().clone(), pushed.and_then(|()| restoring.finish())))
}

async fn content(salvage: &mut Salvage, entry: u64, part: u16) -> Result<Content, String> {
    let PartRead { time, bytes } = salvage.part(entry, part).await.map_err(|error| chain(&error).to_string())?;
    match Operation::decode_message(&bytes) {
        Ok(Some(LoggedMessage { expiration_ms, message, .. })) => Ok(Content { time, expiration_ms, message }),
        Ok(_) => Err(format!("part {part} of entry {entry} is not a message")),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the records of a Kafka batch that is stored whole, or one item for all of them if it is unreadable.
async fn recover_batch(salvage: &mut Salvage, range: &MessageRange) -> Vec<packed::Recovered> {
    let read = salvage.part(range.entry, range.first_part).await.map_err(|error| chain(&error).to_string());
    let recovered = read.and_then(|PartRead { time, bytes }| {
        let events = BatchEvents::decode(bytes).and_then(|events| events.get(range.records()));
        let numbered = range.sequences().zip(events.map_err(|error| error.to_string())?);

        let contents = numbered.map(|(sequence, message)| packed::Recovered {
            sequence,
            count: 1,
            content: Ok(Content { time, expiration_ms: 0, message }),
        });
        Ok(contents.collect())
    });

    recovered.unwrap_or_else(|reason| {
        let content = Err(format!("a batch with {} records: {reason}", range.count));
        vec![packed::Recovered { sequence: range.first_sequence, count: range.count.into(), content }]
    })
}

/// Replays a log that may have gaps.
struct Replay {
    state: State,
    offset: ClockOffset,
    warnings: Vec<String>,
    /// For each origin and epoch, how much to subtract from batch numbers to account for missing batches.
    shifts: BTreeMap<(u64, u64), u64>,
    /// The origins and epochs whose shift has been determined since the last gap.
    shift_known: BTreeSet<(u64, u64)>,
    gaps: u64,
    /// The number of batches whose sender was unreadable.
    unknown_batches: u64,
    has_lost_operations: bool,
    /// Whether an operation on packs has been left out.
    skips_packs: bool,
}

impl Replay {
    fn record_gap(&mut self, first: u64, last: u64) {
        self.gaps += 1;
        self.has_lost_operations = true;
        self.shift_known.clear();
        self.warn(format!(
            "entries {first} to {last} of the log cannot be read: messages they stored are lost, messages they \
             settled reappear, and later sequences may be lower than they originally were"
        ));
    }

    fn apply(&mut self, entry: &Entry) {
        if entry.kind != EntryKind::Normal {
            return;
        }
        let index = entry.id.index;
        let mut operations: Vec<Bytes> = (1..entry.parts.count()).map(|part| self.operation(entry, part)).collect();
        if self.has_lost_operations {
            self.skip_packs(index, &mut operations);
        }

        let envelope = entry.parts.get_checked(0).and_then(|_| Envelope::from_parts(&entry.parts).ok());
        let Some(envelope) = envelope else {
            self.record_gap(index, index);
            self.unknown_batches += 1;
            let (origin, number) = (UNKNOWN_ORIGIN, self.unknown_batches);
            let batch = BatchView { origin, epoch: 1, number, first_part: 1, operations: &operations };
            drop(self.state.apply(index, entry.time, &[batch]));
            return;
        };
        self.offset = envelope.offset;
        let (mut rest, mut first_part) = (operations.as_slice(), 1_u16);
        let mut batches = Vec::with_capacity(envelope.batches.len());
        for header in &envelope.batches {
            let (own, others) = rest.split_at(usize::from(header.operations).min(rest.len()));
            let (origin, epoch) = (header.origin.node, header.origin.epoch);
            let number = self.adjusted_number(origin, epoch, header.number);
            batches.push(BatchView { origin, epoch, number, first_part, operations: own });
            first_part = first_part.saturating_add(header.operations);
            rest = others;
        }
        drop(self.state.apply(index, entry.time, &batches));
        self.state.apply_clock_offset(index, envelope.offset.0);
    }

    /// Blanks the operations on packs. After a loss, a pack may replace other events than it holds. Without it, its events
    /// are read from their earlier copies, which stay in the log until a snapshot no longer needs them.
    fn skip_packs(&mut self, index: u64, operations: &mut [Bytes]) {
        // A part does nothing by itself, and may be a Kafka batch.
        let heads = operations.iter_mut().filter(|it| !it.starts_with(&PACK_PART_HEADER));
        for operation in heads.filter(|it| matches!(Operation::decode(it), Ok(Operation::Pack(_)))) {
            operation.clear();
            if !std::mem::replace(&mut self.skips_packs, true) {
                self.warn(format!("packs from entry {index} on are ignored: events that compaction removed reappear"));
            }
        }
    }

    fn warn(&mut self, warning: String) {
        match self.warnings.len() {
            0..MAX_WARNINGS => self.warnings.push(warning),
            MAX_WARNINGS => self.warnings.push("further warnings are omitted".to_owned()),
            _ => {}
        }
    }

    /// Returns an operation. If its checksum is wrong but it still decodes as a message, it is used anyway, so that the
    /// message keeps its sequence.
    fn operation(&mut self, entry: &Entry, part: u16) -> Bytes {
        if let Some(intact) = entry.parts.get_checked(part) {
            return intact;
        }
        let bytes = entry.parts.get(part).unwrap_or_default();
        let decodes_as_message =
            matches!(Operation::decode(&bytes), Ok(Operation::Publish { .. } | Operation::Route { .. }));
        let index = entry.id.index;
        self.warn(if decodes_as_message {
            format!("part {part} of entry {index} is corrupt: it still decodes as a message and is counted as one")
        } else {
            format!("part {part} of entry {index} is corrupt: its effect is unknown")
        });
        self.has_lost_operations |= !decodes_as_message;
        if decodes_as_message { bytes } else { Bytes::new() }
    }

    /// Returns a batch's number, adjusted to skip the missing batches before it.
    fn adjusted_number(&mut self, origin: u64, epoch: u64, number: u64) -> u64 {
        if self.gaps == 0 {
            return number;
        }
        let shift = self.shifts.entry((origin, epoch)).or_default();
        if self.shift_known.insert((origin, epoch)) {
            let shifted = number.saturating_sub(*shift);
            // Reapplying an old entry index changes nothing, and the response says which batch number is expected.
            let probe = BatchView { origin, epoch, number: shifted, first_part: 1, operations: &[] };
            let responses = self.state.apply(self.state.entry(), 0, &[probe]).responses;
            if let Some(BatchOutcome::Gap { expected }) = responses.first().map(|response| &response.outcome)
                && *expected < shifted
            {
                *shift += shifted - expected;
            }
        }
        number.saturating_sub(*shift)
    }
}

/// Message counts for one channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MessageCount {
    pub(super) messages: u64,
    pub(super) unreadable: u64,
}

/// Counts messages by kind and channel.
#[derive(Debug, Default)]
pub(super) struct MessageCounts(pub(super) BTreeMap<(&'static str, String), MessageCount>);

impl MessageCounts {
    pub(super) fn count(&mut self, item: &RecoveredMessage<'_>) {
        let counts = self.0.entry((item.kind.name(), item.channel.to_owned())).or_default();
        counts.messages += item.count;
        counts.unreadable += if item.content.is_err() { item.count } else { 0 };
    }

    /// Returns the number of channels of a kind, and their total counts.
    pub(super) fn totals(&self, kind: &str) -> (u64, MessageCount) {
        let (mut channels, mut sum) = (0, MessageCount::default());
        for (_, counts) in self.0.iter().filter(|((channel_kind, _), _)| *channel_kind == kind) {
            channels += 1;
            sum.messages += counts.messages;
            sum.unreadable += counts.unreadable;
        }
        (channels, sum)
    }
}

#[cfg(test)]
mod pack_tests;
#[cfg(test)]
mod tests;
