//! Proposes packs, one at a time.

use bytes::Bytes;
use kubemq_broker::{AddPack, Channel, NewPack, Operation, OperationError, Outcome, PackOperation, PackSummary};
use kubemq_formats::packs::{EncodedPack, MAX_PACK_BYTES, PackedEvent};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{Proposer, Replica};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::MutexGuard;
use kubemq_storage::log::Log;

use super::Packer;
use super::error::PackingError;
use super::pacer::{Commit, Pacer};
use super::space::Space;

/// On a nearly full disk, new packs may take this fraction of a segment from the reserve until space is reclaimed.
const FULL_DISK_SEGMENT_FRACTION: u64 = 4;
/// No pack is written unless this many segments still fit after it, for settlements and for log compaction.
const MIN_FREE_SEGMENTS: u64 = 2;
/// Sends may leave no more than that, and events reach the bucket only through a pack. So a pack that is about to be
/// offloaded needs to leave only this fraction of a segment.
const DRAINING_SEGMENT_FRACTION: u64 = 2;
/// On a nearly full disk, a topic gets no more such packs while this many segments of them wait for their upload.
const MAX_DRAINING_SEGMENTS: u64 = 2;

/// Submits finished packs to the replicated log.
pub(super) struct Writer {
    clock: Clock,
    log: Log,
    shared_state: SharedState,
    catalog: Catalog,
    proposer: Proposer,
    space: Space,
    pacer: Pacer,
    /// The size of the packs that were written to a nearly full disk, and the size of the log before the last one.
    bytes_on_full_disk: u64,
    log_bytes: u64,
}

impl Packer {
    /// Waits for the writer. No other job writes a local pack until the result is dropped.
    pub(super) async fn take_turn(&self) -> Result<MutexGuard<'_, Writer>, PackingError> {
        let mut writer = self.writer.lock().await;
        if !self.leadership.is_leader() || self.catalog.is_on_hold() {
            return Err(PackingError::Outdated);
        }
        if self.raft.is_reclaim_paused() {
            return Err(PackingError::ReclaimPaused);
        }

        writer.pacer.start_turn(self.clock.now());
        Ok(writer)
    }
}

impl Writer {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            log: replica.log().clone(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            proposer: replica.proposer(),
            space: Space::new(replica),
            pacer: Pacer::default(),
            bytes_on_full_disk: 0,
            log_bytes: 0,
        }
    }

    /// Commits an operation with the parts of its pack, and then gives way to clients.
    pub(super) async fn commit(
        &mut self,
        operation: PackOperation,
        pack: Option<EncodedPack>,
    ) -> Result<(), PackingError> {
        if let Some(pack) = &pack {
            self.reserve_disk_space(pack.stored_bytes(), matches!(operation, PackOperation::Replace(_)))?;
        }
        self.submit(operation, pack).await
    }

    /// Commits a pack that is going to be offloaded at once. It may take more of the disk's reserve than others.
    pub(super) async fn commit_draining(&mut self, add: AddPack, pack: EncodedPack) -> Result<(), PackingError> {
        let waiting_bytes =
            self.shared_state.read(|state| state.channel_by_id(add.topic).map_or(0, newest_local_bytes));
        let has_backlog = waiting_bytes >= MAX_DRAINING_SEGMENTS * self.log.segment_bytes();
        if pack.stored_bytes() > self.max_draining_bytes() || (has_backlog && self.proposer.lacks_disk_space()) {
            return Err(PackingError::DiskFull);
        }

        self.submit(PackOperation::Add(add), Some(pack)).await
    }

    async fn submit(&mut self, operation: PackOperation, pack: Option<EncodedPack>) -> Result<(), PackingError> {
        let mut parts = Vec::new();
        let mut commit = Commit::default();
        if let Some(pack) = pack {
            commit.stored_bytes = pack.stored_bytes();
            commit.bytes = pack.decoded.directory.blocks.iter().map(|block| block.bytes).sum();
            parts = pack.parts;
        }

        let started = self.clock.now();
        propose(&self.catalog, &self.proposer, operation, parts).await?;

        commit.duration = self.clock.now().since(started);
        self.pacer.end_step(&self.clock, &self.log, &self.space, Some(commit)).await;
        Ok(())
    }

    /// Stops giving way to clients for the rest of this turn.
    pub(super) fn hurry(&mut self) {
        self.pacer.hurry();
    }

    /// Gives way to clients after a step that wrote nothing.
    pub(super) async fn give_way(&mut self) {
        self.pacer.end_step(&self.clock, &self.log, &self.space, None).await;
    }

    /// Returns the size of the largest pack for [`Self::commit_draining`].
    pub(super) fn max_draining_bytes(&self) -> u64 {
        let log = &self.log;

        log.free_bytes().map_or(u64::MAX, |free| free.saturating_sub(log.segment_bytes() / DRAINING_SEGMENT_FRACTION))
    }

    /// A pack takes space at once, and frees more only when the segments of its events are reclaimed.
    fn reserve_disk_space(&mut self, bytes: u64, is_rewrite: bool) -> Result<(), PackingError> {
        let log = &self.log;
        if log.free_bytes().is_some_and(|free| free < bytes + MIN_FREE_SEGMENTS * log.segment_bytes()) {
            return Err(PackingError::DiskFull);
        }
        if !self.proposer.lacks_disk_space() {
            self.bytes_on_full_disk = 0;
            return Ok(());
        }

        let log_bytes = log.segments().iter().map(|segment| segment.bytes).sum();
        if log_bytes < self.log_bytes {
            self.bytes_on_full_disk = 0;
        }
        // A rewrite gets more, so that the packs that were just added can be compacted.
        let max_bytes =
            log.segment_bytes() / FULL_DISK_SEGMENT_FRACTION + if is_rewrite { 2 * MAX_PACK_BYTES } else { 0 };
        if bytes > MAX_PACK_BYTES || self.bytes_on_full_disk >= max_bytes {
            return Err(PackingError::DiskFull);
        }

        self.bytes_on_full_disk += bytes;
        self.log_bytes = log_bytes;
        Ok(())
    }
}

/// Returns the size of the packs after a topic's last object.
fn newest_local_bytes(topic: &Channel) -> u64 {
    let local = topic.packs().list().iter().rev().take_while(|pack| pack.object.is_none());

    local.map(|pack| u64::from(pack.stored_bytes)).sum()
}

/// Commits an operation with the parts that follow it, if this node still leads.
pub(super) async fn propose(
    catalog: &Catalog,
    proposer: &Proposer,
    operation: PackOperation,
    mut parts: Vec<Bytes>,
) -> Result<(), PackingError> {
    if catalog.is_on_hold() {
        return Err(PackingError::Outdated);
    }

    parts.insert(0, Operation::from(operation).to_bytes());
    match proposer.propose(parts).await?.first() {
        Some(Outcome::Rejected(OperationError::Conflict)) => Err(PackingError::Outdated),
        Some(Outcome::Rejected(error)) => Err(PackingError::Rejected(*error)),
        _ => Ok(()),
    }
}

/// Describes a pack with these events. `cover` gives its end, its last body and its last time.
pub(super) fn describe(pack: &EncodedPack, events: &[PackedEvent], cover: PackSummary) -> NewPack {
    let weight: u64 = events.iter().map(PackedEvent::weight).sum();
    let tombstone_times = events.iter().map(|event| event.tombstone_time).filter(|time| *time > 0);

    let summary = PackSummary {
        first: events.iter().find_map(|event| event.sequence_in(None)).unwrap_or(cover.end),
        first_time: events.first().map_or(cover.last_time, |first| first.time),
        tombstone_time: tombstone_times.min().unwrap_or(0),
        bytes: u32::try_from(weight).unwrap_or(u32::MAX),
        ..cover
    };
    NewPack { parts: u16::try_from(pack.parts.len()).unwrap_or(u16::MAX), summary }
}
