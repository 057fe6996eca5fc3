//! Receives a snapshot with the bodies that this node lacks, and installs it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use kubemq_runtime::clock::Elapsed;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Clock, chain};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::{Body, Holder, Location};
use kubemq_storage::snapshot::SnapshotWriter;
use parking_lot::Mutex;

use super::Incoming;
use super::frames::{read_bodies, read_ranges, write_ranges};
use crate::error::PeerError;
use crate::machine::reclaim::early::{EarlyReclaim, may_lack_space};
use crate::machine::reclaim::{SnapshotRequest, reclaim_now};
use crate::machine::{Meta, Shared};
use crate::network::frame::{Kind, Reader, Writer};
use crate::network::{PeerFrame, Replies};
use crate::state_machine::PartRange;
use crate::types::{Malformed, Vote};

/// Installs a received snapshot and returns this node's vote.
pub(crate) type Install = Box<dyn FnOnce(Vote, Incoming) -> BoxFuture<'static, Result<Vote, PeerError>> + Send + Sync>;

/// The receiving side of a transfer.
pub(crate) struct Receiver {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Clock,
    pub(crate) stall_timeout: Duration,
    pub(crate) replies: mpsc::Sender<Result<PeerFrame, PeerError>>,
    pub(crate) install: Install,
    /// This node's own entries are known to be committed up to this index.
    pub(crate) committed: u64,
    pub(crate) maintenance: mpsc::Sender<SnapshotRequest>,
}

impl Receiver {
    /// Receives one snapshot.
    pub(crate) async fn run(self, requests: Replies) {
        let replies = self.replies.clone();
        if let Err(error) = self.receive(requests).await {
            tracing::warn!(error = %chain(&error), "failed to receive a snapshot");
            // The sender may be gone. It also notices the failure when the stream ends.
            replies.try_send(Err(error)).ok();
        }
    }

    async fn receive(self, mut requests: Replies) -> Result<(), PeerError> {
        let mut first = self.next(&mut requests).await?;
        while first.is_progress() {
            first = self.next(&mut requests).await?;
        }
        let mut begin = Reader::expect_kind(first, Kind::SnapshotBegin)?;
        let vote = begin.vote()?;
        let meta = Meta::decode(begin.bytes()?)?;
        self.shared.leaders.check_snapshot(vote.leader_id.node_id, &meta.history)?;

        // Entries can be removed only once this node's own snapshot covers them.
        if self.has_files() && may_lack_space(&self.shared.log) {
            reclaim_now(&self.maintenance).await;
        }
        // From here on, only the transfer itself reclaims segments.
        let _lease = self.shared.lease(0);

        let writer = self.shared.snapshots.begin(meta.encode()).await.map_err(|error| self.rejected(&error))?;
        let writer = Arc::new(Mutex::new(Some(writer)));
        let incoming = Incoming { meta, writer: Arc::clone(&writer) };
        let result = self.fill_and_install(vote, incoming, &mut requests).await;
        let unused = writer.lock().take();
        if let Some(unused) = unused {
            unused.abandon().await;
        }
        result
    }

    async fn fill_and_install(self, vote: Vote, incoming: Incoming, requests: &mut Replies) -> Result<(), PeerError> {
        let had_files = self.has_files();
        self.fill(&incoming, requests).await?;

        let Self { shared, clock, stall_timeout, replies, install, .. } = self;
        let vote = with_keepalives(install(vote, incoming), &clock, stall_timeout, &replies).await??;
        shared.tracker.lock().is_plan_outdated |= had_files;
        shared.set_disk_full(false);

        send(&replies, Writer::new(Kind::SnapshotEnd).vote(&vote).finish()).await
    }

    /// Returns whether there are segments that the snapshot could make obsolete.
    fn has_files(&self) -> bool {
        self.shared.log.segments().iter().any(|segment| segment.sealed)
    }

    /// Receives the state and the bodies.
    async fn fill(&self, incoming: &Incoming, requests: &mut Replies) -> Result<(), PeerError> {
        // The sender waits for this first response. Its flag asks for ranges in order.
        self.reply(Writer::new(Kind::SnapshotKeepalive).u8(1).finish()).await?;
        let mut last_keepalive = self.clock.now();
        let mut reclaim = EarlyReclaim::new(&self.shared, incoming.meta.index());

        loop {
            let frame = self.next(requests).await?;
            // The sender sees no progress while this node works through the frames in the network's buffers.
            if self.clock.now().since(last_keepalive) >= self.stall_timeout / 4 {
                self.reply(Writer::new(Kind::SnapshotKeepalive).finish()).await?;
                last_keepalive = self.clock.now();
            }
            if frame.is_progress() {
                continue;
            }

            let (kind, mut reader) = Reader::any_kind(frame)?;
            if kind == Kind::SnapshotState as u8 {
                for chunk in reader.bodies.by_ref() {
                    self.write(incoming, chunk).await?;
                }
                reader.end()?;
            } else if kind == Kind::SnapshotReferenced as u8 {
                let ranges = read_ranges(reader, true)?;
                let locations = self.request_missing(&ranges).await?;
                reclaim.add(&ranges, &locations).map_err(|_| Malformed)?;
                self.free_space(&mut reclaim).await?;
            } else if kind == Kind::SnapshotBodies as u8 {
                self.free_space(&mut reclaim).await?;
                self.store(read_bodies(reader)?).await?;
            } else if kind == Kind::SnapshotEnd as u8 {
                reader.end()?;
                self.flush(incoming).await?;
                return self.require_space(reclaim).await;
            } else {
                return Err(PeerError::Malformed);
            }
        }
    }

    async fn free_space(&self, reclaim: &mut EarlyReclaim) -> Result<(), PeerError> {
        let freed = with_keepalives(reclaim.free_space(&self.shared), &self.clock, self.stall_timeout, &self.replies);
        if let Err(error) = freed.await? {
            tracing::warn!(error = %chain(&error), "failed to reclaim disk space for a snapshot; the transfer continues");
        }
        Ok(())
    }

    /// Fails unless this node has space for the entries after the snapshot. Otherwise the leader would send one snapshot
    /// after another, without a backoff.
    async fn require_space(&self, mut reclaim: EarlyReclaim) -> Result<(), PeerError> {
        let log = &self.shared.log;
        if log.has_space_for(0) && !self.shared.is_disk_full() {
            return Ok(());
        }

        reclaim.end();
        self.free_space(&mut reclaim).await?;

        let allocated =
            with_keepalives(log.allocate(log.segment_bytes() / 4), &self.clock, self.stall_timeout, &self.replies);
        allocated.await?.map_err(|error| self.rejected(&error))
    }

    async fn store(&self, bodies: Vec<Body>) -> Result<(), PeerError> {
        let log = &self.shared.log;
        // Without any free space, the node could not compact anything.
        if log.free_bytes().is_some_and(|free| free < log.segment_bytes()) {
            let path = log.dir().to_owned();
            return Err(self.rejected(&StorageError::DiskFull { operation: "store more messages in", path }));
        }

        log.insert_bodies(bodies).await.map_err(|error| self.rejected(&error))
    }

    async fn write(&self, incoming: &Incoming, chunk: Bytes) -> Result<(), PeerError> {
        let mut writer = take_writer(incoming)?;
        let pushed = writer.push(chunk).await;
        *incoming.writer.lock() = Some(writer);
        pushed.map_err(|error| self.rejected(&error))
    }

    /// Puts the state on disk. A full disk during the installation would stop the node.
    async fn flush(&self, incoming: &Incoming) -> Result<(), PeerError> {
        let mut writer = take_writer(incoming)?;
        let flushed = with_keepalives(writer.flush(), &self.clock, self.stall_timeout, &self.replies).await;
        *incoming.writer.lock() = Some(writer);
        flushed?.map_err(|error| self.rejected(&error))
    }

    fn rejected(&self, error: &StorageError) -> PeerError {
        if error.is_disk_full() {
            self.shared.set_disk_full(true);
        }
        PeerError::Rejected(chain(error).to_string())
    }

    /// Responds with the parts of `ranges` that this node lacks, and returns the locations of all of them.
    async fn request_missing(&self, ranges: &[PartRange]) -> Result<Vec<Location>, PeerError> {
        let spans = ranges.iter().map(PartRange::span).collect();
        let locations = self.shared.log.locate(spans).await.map_err(|error| self.rejected(&error))?;

        let mut missing = Vec::new();
        for Location { span, holder, .. } in &locations {
            // An uncommitted local entry may be a different entry with the same index. Body files hold only committed
            // data, so bodies that an earlier attempt received are not requested again.
            let is_stored = match holder {
                Holder::BodyFile(_) => true,
                Holder::Log(_) => span.entry <= self.committed,
                Holder::None => false,
            };
            if !is_stored {
                let count = span.parts.end - span.parts.start;
                missing.push(PartRange { entry: span.entry, first: span.parts.start, count, bytes: 0 });
            }
        }

        self.reply(write_ranges(Kind::SnapshotMissing, &missing)).await?;
        Ok(locations)
    }

    async fn next(&self, requests: &mut Replies) -> Result<PeerFrame, PeerError> {
        match self.clock.timeout(self.stall_timeout, requests.next()).await? {
            Some(frame) => frame,
            None => Err(PeerError::Network("the sender ended the transfer".to_owned())),
        }
    }

    async fn reply(&self, frame: PeerFrame) -> Result<(), PeerError> {
        send(&self.replies, frame).await
    }
}

/// Sends keepalives while `work` runs, or the sender would time out.
async fn with_keepalives<T>(
    work: impl Future<Output = T>,
    clock: &Clock,
    stall_timeout: Duration,
    replies: &mpsc::Sender<Result<PeerFrame, PeerError>>,
) -> Result<T, PeerError> {
    let mut work = std::pin::pin!(work);
    loop {
        match clock.timeout(stall_timeout / 4, &mut work).await {
            Ok(output) => return Ok(output),
            Err(Elapsed) => send(replies, Writer::new(Kind::SnapshotKeepalive).finish()).await?,
        }
    }
}

async fn send(replies: &mpsc::Sender<Result<PeerFrame, PeerError>>, frame: PeerFrame) -> Result<(), PeerError> {
    replies.send(Ok(frame)).await.map_err(|_| PeerError::Network("the sender ended the transfer".to_owned()))
}

fn take_writer(incoming: &Incoming) -> Result<SnapshotWriter, PeerError> {
    incoming.writer.lock().take().ok_or_else(|| PeerError::Rejected("the snapshot is being installed".to_owned()))
}
