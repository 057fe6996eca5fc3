//! Finding corruption in this node's log ([`scrub`]), and repairing the segments from the other nodes.
//!
//! A node that finds a corrupt file neither votes nor leads until the repair is complete. It fetches the message bodies
//! from its peers one by one and stores them next to the log. It then takes a snapshot, so that Raft no longer needs
//! the file's entries. The file itself stays for as long as anything in it is referenced.

pub(crate) mod scrub;
pub(crate) mod scrub_progress;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kubemq_raft::{Node as Raft, PartRange};
use kubemq_replica::links::Links;
use kubemq_replica::{NodeStatus, Replica};
use kubemq_runtime::{Clock, chain};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::{Body, Holder, Location, Log, ScrubCursor, SegmentInfo};

/// The backoff before a repair is retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How many parts are requested concurrently.
const MAX_CONCURRENT_FETCHES: usize = 32;
/// Max bytes that are requested concurrently, unless one part is larger. The responses wait in the other nodes' link
/// queues, and a link closes when its queue overflows.
const MAX_REQUESTED_BYTES: u64 = 32 << 20;
/// How many fetched bytes are buffered before they are written.
const WRITE_BATCH_BYTES: usize = 4 << 20;
/// How many bytes of a segment are verified at once.
const SCRUB_STEP_BYTES: u64 = 4 << 20;

/// A part that this node cannot read.
#[derive(Clone, Copy)]
struct LostPart {
    entry: u64,
    part: u16,
    /// The mean size of the parts in its range.
    bytes: u64,
}

/// Repairs corrupt segments from other nodes.
pub(crate) struct Repair {
    clock: Clock,
    raft: Raft,
    log: Log,
    links: Links,
    node_status: NodeStatus,
}

impl Repair {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            raft: replica.raft().clone(),
            log: replica.log().clone(),
            links: replica.links().clone(),
            node_status: replica.status(),
        }
    }

    /// Repairs all corruption that is found, until the node stops.
    pub(crate) async fn run(self) {
        let mut found = self.log.corrupt_segments();
        // A missing file is detected only at start-up.
        let mut is_due = self.raft.missing_bodies() > 0;
        loop {
            if !is_due && found.wait_for(|segments| !segments.is_empty()).await.is_err() {
                return;
            }
            let segments = found.borrow().clone();
            match self.repair(&segments).await {
                Ok(()) => {
                    self.log.clear_corruption(&segments);
                    is_due = false;
                }
                Err(error) => {
                    tracing::error!(error = %chain(&error), "repair of corrupt log segments failed; will retry");
                    self.clock.sleep(RETRY_BACKOFF).await;
                }
            }
        }
    }

    async fn repair(&self, segments: &BTreeSet<u64>) -> Result<(), kubemq_raft::Error> {
        let mut lost = self.lost_parts(segments).await?;
        let entries = last_corrupt_entry(&self.log, segments).await?;
        let is_purged = || self.log.state().purged.map(|purged| purged.index) >= entries;
        if lost.is_empty() && is_purged() {
            return Ok(());
        }
        let raft = &self.raft;
        let corruption = self.node_status.corruption();
        let clock = &self.clock;
        tracing::error!(
            messages = lost.len(),
            "log segments are corrupt; this node will not vote or lead until it has repaired them from its peers"
        );
        corruption.set_repairing(true);
        raft.abstain(true);
        let _guard = RepairGuard(self);
        loop {
            if raft.status().is_leader()
                && self.can_others_elect()
                && let Err(error) = raft.step_down(None).await
            {
                tracing::warn!(%error, "could not transfer leadership away from this node, which has corrupt files");
            }
            let Fetched { count, reached_all } = self.fetch(&lost).await?;
            corruption.count_repaired(count);
            if !is_purged() {
                raft.snapshot().await?;
            }
            lost = self.lost_parts(segments).await?;
            if reached_all && count == 0 && !lost.is_empty() && is_purged() {
                tracing::error!(messages = lost.len(), "corrupt messages are lost: no other node has a copy");
                return Ok(());
            }
            if lost.is_empty() && is_purged() {
                tracing::info!("repair complete: all corrupt data was restored");
                return Ok(());
            }
            clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns whether the other voters are a majority. If not, a handover would only stop writes.
    fn can_others_elect(&self) -> bool {
        let status = self.raft.status();
        let others = status.voters.keys().filter(|voter| **voter != status.node && self.links.is_open(**voter));

        others.count() > status.voters.len() / 2
    }

    /// Reads all referenced parts in these segments. Returns the parts that are unreadable or in no file.
    async fn lost_parts(&self, segments: &BTreeSet<u64>) -> Result<Vec<LostPart>, kubemq_raft::Error> {
        let log = &self.log;
        let expects_all = !self.raft.has_released_bodies();
        let mut referenced = self.raft.referenced_parts();

        let mut lost = Vec::new();
        while let Some(ranges) = referenced.next().await? {
            let suspects = suspects(log, &ranges, segments, expects_all).await?;
            for Location { position, span, holder, .. } in unreadable(log, &ranges, suspects).await {
                let entry = span.entry;
                let bytes = u64::from(ranges[position].bytes) / u64::from(ranges[position].count);

                for part in span.parts {
                    // A part that was just applied may not be in a file yet.
                    let read = match holder {
                        Holder::None => log.read_part(entry, part).await,
                        _ => log.read_part_uncached(entry, part).await,
                    };
                    match read {
                        Ok(_) => {}
                        Err(
                            StorageError::Corrupt { .. }
                            | StorageError::Unreadable { .. }
                            | StorageError::NotFound { .. },
                        ) => {
                            lost.push(LostPart { entry, part, bytes });
                        }
                        Err(error) => return Err(error.into()),
                    }
                }
            }
        }
        Ok(lost)
    }

    /// Fetches these parts from the other nodes and stores them next to the log.
    async fn fetch(&self, parts: &[LostPart]) -> Result<Fetched, StorageError> {
        let links = &self.links;
        let request = move |LostPart { entry, part, .. }| {
            let links = links.clone();
            async move {
                let response = links.read_remote_part(entry, part).await;
                response.map(|read| read.map(|read| Body { entry, part, time: read.time, bytes: read.bytes }))
            }
        };
        let largest = parts.iter().map(|part| part.bytes).max().unwrap_or(0);
        let concurrency = usize::try_from(MAX_REQUESTED_BYTES / largest.max(1)).unwrap_or(usize::MAX);
        let mut responses =
            stream::iter(parts.to_vec()).map(request).buffered(concurrency.clamp(1, MAX_CONCURRENT_FETCHES));
        let mut count = 0;
        let mut bodies = Vec::new();
        let mut bytes = 0;
        let mut reached_all = true;
        while let Some(response) = responses.next().await {
            reached_all &= response.is_ok();
            let Ok(Some(body)) = response else { continue };
            count += 1;
            bytes += body.bytes.len();
            bodies.push(body);
            if bytes >= WRITE_BATCH_BYTES {
                self.log.insert_bodies(std::mem::take(&mut bodies)).await?;
                bytes = 0;
            }
        }
        if !bodies.is_empty() {
            self.log.insert_bodies(bodies).await?;
        }
        Ok(Fetched { count, reached_all })
    }
}

/// Lets the node vote again however the repair ends.
struct RepairGuard<'a>(&'a Repair);

impl Drop for RepairGuard<'_> {
    fn drop(&mut self) {
        self.0.raft.abstain(false);
        self.0.node_status.corruption().set_repairing(false);
    }
}

/// Returns the parts of `ranges` that may be in one of these segments and, with `expects_all`, those in no file.
async fn suspects(
    log: &Log,
    ranges: &[PartRange],
    segments: &BTreeSet<u64>,
    expects_all: bool,
) -> Result<Vec<Location>, StorageError> {
    match log.locate(ranges.iter().map(PartRange::span).collect()).await {
        Ok(mut locations) => {
            locations.retain(|it| it.holder.segment().map_or(expects_all, |segment| segments.contains(&segment)));
            Ok(locations)
        }
        // It is unknown what an unreadable body file holds.
        Err(error) if error.is_corruption() => {
            let spans = ranges.iter().map(PartRange::span).enumerate();
            Ok(spans.map(|(position, span)| Location { position, span, holder: Holder::None, body_bytes: 0 }).collect())
        }
        Err(error) => Err(error),
    }
}

/// Reads the suspects in batches, and returns those that must be read again part by part.
async fn unreadable(log: &Log, ranges: &[PartRange], suspects: Vec<Location>) -> Vec<Location> {
    let mut intact = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for (index, suspect) in suspects.iter().enumerate() {
        batch.push(suspect.span.clone());
        bytes += u64::from(ranges[suspect.position].bytes);

        if bytes >= SCRUB_STEP_BYTES || index + 1 == suspects.len() {
            intact.extend(log.verify_ranges(std::mem::take(&mut batch)).await);
            bytes = 0;
        }
    }

    suspects.into_iter().zip(intact).filter(|(_, is_intact)| !is_intact).map(|(suspect, _)| suspect).collect()
}

/// Returns the last entry in those of the segments that are corrupt. Raft may need it until it is purged.
async fn last_corrupt_entry(log: &Log, segments: &BTreeSet<u64>) -> Result<Option<u64>, StorageError> {
    let purged = log.state().purged.map_or(0, |purged| purged.index);
    let mut last = None;
    for segment in log.segments().iter().filter(|segment| segments.contains(&segment.number) && !segment.bodies_only) {
        if let Some(end) = segment.last.filter(|end| *end > purged)
            && is_corrupt(log, segment).await?
        {
            last = last.max(Some(end));
        }
    }
    Ok(last)
}

/// Returns whether a segment is corrupt.
async fn is_corrupt(log: &Log, segment: &SegmentInfo) -> Result<bool, StorageError> {
    // The active segment is not scrubbed. It is listed because a read already found corruption in it.
    let mut next = segment.sealed.then_some(ScrubCursor::start_of(segment.number));
    while let Some(cursor) = next {
        let read = log.scrub(cursor, SCRUB_STEP_BYTES).await?;
        if !read.corruptions.is_empty() {
            return Ok(true);
        }
        next = read.next;
    }
    Ok(!segment.sealed)
}

/// The result of one attempt to fetch parts from the other nodes.
struct Fetched {
    /// How many parts were stored.
    count: u64,
    /// Whether every node responded about each part that is still missing.
    reached_all: bool,
}
