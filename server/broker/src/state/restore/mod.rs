//! Restores a state from the bytes that [`crate::state::snapshot`] wrote. It never panics: input that is corrupt, truncated,
//! inconsistent or of an unknown version gives a [`RestoreError`], and nothing is accepted that would break the state
//! later.

mod channel;
mod origin;
mod partial_state;

use bytes::{Buf, Bytes};

use self::partial_state::PartialState;
use super::State;
use super::legacy::{OLDEST_VERSION, WITHOUT_CATALOG, WITHOUT_SIZES, WITHOUT_TIMER_BLOCKS};
use super::snapshot_format::{END, HEADER, MAGIC, RestoreError, VERSION};
use super::snapshot_reader::Records;
use crate::codec::{Checksum, take_byte, take_number, take_number_u32, take_word};
use crate::levels::{Feature, NEWEST_LEVEL};
use crate::limits::Limits;

/// Restores a state from a snapshot, chunk by chunk.
pub struct SnapshotLoader {
    records: Records,
    checksum: Checksum,
    budget: u64,
    /// Set once the header has been read.
    partial_state: Option<PartialState>,
    ended: bool,
}

impl std::fmt::Debug for SnapshotLoader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotLoader").field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl SnapshotLoader {
    /// Starts a restore that keeps at most about `budget` bytes of sealed blocks in memory. If the blocks need more
    /// than that, the caller must be able to reload the evicted ones.
    #[must_use]
    pub fn new(budget: u64) -> Self {
        Self { records: Records::default(), checksum: Checksum::new(), budget, partial_state: None, ended: false }
    }

    /// Appends the next chunk. The chunk boundaries do not matter.
    ///
    /// # Errors
    ///
    /// Fails if the input so far is not the start of a valid snapshot.
    pub fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError> {
        self.records.push(chunk);
        while !self.ended {
            let next = self.records.next_record();
            let next = if self.partial_state.is_some() { next } else { next.map_err(|_| RestoreError::NotASnapshot) };
            let Some(record) = next? else { return Ok(()) };
            self.record(record)?;
        }
        if self.records.is_empty() { Ok(()) } else { Err(RestoreError::Trailing) }
    }

    fn record(&mut self, record: Bytes) -> Result<(), RestoreError> {
        let before = self.checksum.value();
        self.checksum.slice(&record);
        let mut content = record.slice(1..);
        let tag = record[0];
        let Some(partial_state) = &mut self.partial_state else {
            if tag != HEADER || !content.starts_with(MAGIC) {
                return Err(RestoreError::NotASnapshot);
            }
            content.advance(MAGIC.len());
            let (version, state) = read_header(&mut content)?;
            self.partial_state = Some(PartialState::new(version, state, self.budget));
            return Ok(());
        };
        if tag == END {
            let written = take_word(&mut content).map_err(|_| RestoreError::Record(END))?;
            if written != before || !content.is_empty() {
                return Err(RestoreError::Checksum);
            }
            self.ended = true;
            return Ok(());
        }
        partial_state.record(tag, &mut content)?;
        if content.is_empty() { Ok(()) } else { Err(RestoreError::Record(tag)) }
    }

    /// Returns the restored state.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete or inconsistent.
    pub fn finish(self) -> Result<State, RestoreError> {
        match self.partial_state {
            Some(partial_state) if self.ended => partial_state.finish(),
            _ => Err(RestoreError::Truncated),
        }
    }
}

fn read_header(header: &mut Bytes) -> Result<(u8, State), RestoreError> {
    let unreadable = |_| RestoreError::Record(HEADER);
    let version = take_byte(header).map_err(unreadable)?;
    if !(OLDEST_VERSION..=VERSION).contains(&version) {
        return Err(RestoreError::UnknownVersion(version));
    }
    let mut number = || take_number(header).map_err(unreadable);
    let channels = number()?;
    if version <= WITHOUT_SIZES {
        // Skip the index size limit, which used to be part of the state.
        number()?;
    }
    let origins = number()?;
    let entry = number()?;
    let time = number()?;
    let mut state = State::new(Limits { channels, origins });
    if version > WITHOUT_CATALOG {
        match take_number_u32(header).map_err(unreadable)? {
            level @ ..=NEWEST_LEVEL if level >= Feature::Catalog.level() => state.documents.raise(level),
            level => return Err(RestoreError::UnknownLevel(level)),
        }
    }
    if !header.is_empty() {
        return Err(RestoreError::Record(HEADER));
    }
    state.entry = entry;
    state.time = time;
    if version <= WITHOUT_TIMER_BLOCKS {
        state.timers.without_blocks(entry);
    }
    Ok((version, state))
}
