//! Snapshot transfer between nodes.
//!
//! Once the receiver has responded, the sender retains everything that the snapshot references until the transfer ends.
//! The state is streamed first, in chunks, so neither side holds all of it in memory. The sender then lists the
//! referenced parts, a batch of ranges at a time and in arbitrary order. The receiver, which uses its own segments as a
//! cache, responds with the ranges that it is missing. The sender sends those bodies with checksums, and the receiver
//! stores them before it handles the next ranges. Finally the receiver installs the snapshot. The snapshot pointer is
//! saved last, so a transfer that fails earlier leaves the receiver's state unchanged. A transfer is
//! aborted only if no data moves and the receiver sends no keepalives.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use kubemq_runtime::clock::Elapsed;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Clock, Tasks, chain};
use kubemq_storage::log::{Body, Holder, Location, Log};
use kubemq_storage::snapshot::SnapshotWriter;
use parking_lot::Mutex;

use crate::error::PeerError;
use crate::machine::reclaim::early::{EarlyReclaim, may_lack_space};
use crate::machine::{Meta, Shared, StateView};
use crate::maintenance::{SnapshotRequest, reclaim_now};
use crate::network::frame::{Kind, Reader, Writer};
use crate::network::{Frame, Peer, Peers, Replies, StreamKind};
use crate::state_machine::PartRange;
use crate::types::{self, Malformed, Vote};
use crate::walk::BackgroundWalk;

/// A frame is sent once it holds this many bytes of state or bodies.
pub const MAX_FRAME_BYTES: usize = 1 << 20;
/// Max state chunks or bodies per frame.
const MAX_FRAME_CHUNKS: usize = 1024;
/// Max ranges of referenced parts per frame.
const MAX_FRAME_RANGES: usize = 4096;
/// Max frames queued for the network.
const SEND_QUEUE_CAPACITY: usize = 4;

/// A snapshot to send: a point-in-time view of the state. Its bodies are not retained yet.
pub(crate) struct Outgoing {
    pub(crate) view: StateView,
    /// The last entry of the newest durable snapshot at the time the view was taken.
    pub(crate) durable: u64,
    pub(crate) shared: Arc<Shared>,
}

/// A snapshot that has been received with all its bodies but not installed yet.
pub(crate) struct Incoming {
    pub(crate) meta: Meta,
    /// The installer takes the writer. If it is never taken, the file is removed.
    pub(crate) writer: Arc<Mutex<Option<SnapshotWriter>>>,
}

impl From<Malformed> for PeerError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl From<Elapsed> for PeerError {
    fn from(_: Elapsed) -> Self {
        Self::Timeout
    }
}

/// The sending side of a transfer.
pub(crate) struct Sender {
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) peer: Peer,
    pub(crate) log: Log,
    pub(crate) clock: Clock,
    pub(crate) tasks: Tasks,
    pub(crate) stall_timeout: Duration,
}

/// Both directions of a transfer, each with a stall timeout.
struct Transfer {
    requests: mpsc::Sender<Frame>,
    replies: Replies,
    clock: Clock,
    stall_timeout: Duration,
}

impl Transfer {
    async fn send(&mut self, frame: Frame) -> Result<(), PeerError> {
        let requests = self.requests.clone();
        let mut sent = std::pin::pin!(requests.send(frame));
        loop {
            let reply = tokio::select! {
                biased;
                sent = &mut sent => return sent.map_err(|_| PeerError::Network("the peer ended the transfer".to_owned())),
                reply = self.next_frame() => reply?,
            };
            if !is_sign_of_life(&reply) {
                return Err(PeerError::Malformed);
            }
        }
    }

    /// Returns the walk's next item. The walk may read for a long time without producing one, so keepalives are sent to
    /// the receiver meanwhile.
    async fn next_with_keepalive<T>(&mut self, walk: &mut BackgroundWalk<T>) -> Result<Option<T>, PeerError> {
        loop {
            match self.clock.timeout(self.stall_timeout / 4, walk.next()).await {
                Ok(next) => {
                    return next.map_err(|error| {
                        tracing::error!(error = %chain(&error), "cannot read the state to send a snapshot; aborting the transfer");
                        PeerError::Rejected("the state cannot be read".to_owned())
                    });
                }
                // An empty state frame serves as the keepalive.
                Err(Elapsed) => self.send(Writer::new(Kind::SnapshotState).finish()).await?,
            }
        }
    }

    /// Returns the next response, which may be a keepalive or a report of progress.
    async fn next_frame(&mut self) -> Result<Frame, PeerError> {
        let reply = self.clock.timeout(self.stall_timeout, self.replies.next()).await?;
        reply.unwrap_or_else(|| Err(PeerError::Network("the peer ended the transfer".to_owned())))
    }

    /// Returns the next response that is not a keepalive.
    async fn reply(&mut self) -> Result<Frame, PeerError> {
        loop {
            let frame = self.next_frame().await?;
            if !is_sign_of_life(&frame) {
                return Ok(frame);
            }
        }
    }
}

/// Returns whether `frame` only shows that the transfer has not stalled.
fn is_sign_of_life(frame: &Frame) -> bool {
    frame.is_progress() || Reader::expect_kind(frame.clone(), Kind::SnapshotKeepalive).is_ok()
}

impl Sender {
    /// Sends a snapshot and returns the peer's vote after the peer has installed it.
    pub(crate) async fn send(&self, vote: &Vote, outgoing: Outgoing) -> Result<Vote, PeerError> {
        let Outgoing { view, durable, shared } = outgoing;
        let (requests, receiver) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let frames = stream::unfold(receiver, |mut receiver: mpsc::Receiver<Frame>| async move {
            receiver.recv().await.map(|frame| (frame, receiver))
        });
        let opened = self.peers.open(&self.peer, StreamKind::Snapshot, frames.boxed());
        let replies = self.clock.timeout(self.stall_timeout, opened).await??;
        let mut transfer = Transfer { requests, replies, clock: self.clock.clone(), stall_timeout: self.stall_timeout };
        transfer.send(Writer::new(Kind::SnapshotBegin).vote(vote).bytes(&view.meta.encode()).finish()).await?;
        // Wait for a response first: a peer that is unresponsive, possibly for days, must not make this node retain
        // everything.
        while transfer.next_frame().await?.is_progress() {}
        let lease = shared.lease_since(durable);
        let lease =
            lease.ok_or_else(|| PeerError::Rejected("a newer snapshot has been written in the meantime".to_owned()))?;
        let mut frames = StateFrameBuilder::new(Kind::SnapshotState);
        let mut chunks = view.chunks().in_background(&self.tasks, "snapshot-send");
        while let Some(chunk) = transfer.next_with_keepalive(&mut chunks).await? {
            if let Some(frame) = frames.push(chunk) {
                transfer.send(frame).await?;
            }
        }
        if let Some(frame) = frames.finish() {
            transfer.send(frame).await?;
        }
        let mut referenced = view.referenced_parts().in_background(&self.tasks, "snapshot-parts");
        drop(view);
        let mut ranges = Vec::new();
        while let Some(more) = transfer.next_with_keepalive(&mut referenced).await? {
            ranges.extend(more);
            if ranges.len() >= MAX_FRAME_RANGES {
                self.send_referenced(&mut transfer, std::mem::take(&mut ranges)).await?;
            }
        }
        self.send_referenced(&mut transfer, ranges).await?;
        transfer.send(Writer::new(Kind::SnapshotEnd).finish()).await?;
        let mut reader = Reader::expect_kind(transfer.reply().await?, Kind::SnapshotEnd)?;
        let vote = reader.vote()?;
        drop(lease);
        Ok(vote)
    }

    /// Lists the referenced ranges and sends the bodies that the receiver is missing.
    async fn send_referenced(&self, transfer: &mut Transfer, mut ranges: Vec<PartRange>) -> Result<(), PeerError> {
        PartRange::sort_and_merge(&mut ranges);
        for ranges in ranges.chunks(MAX_FRAME_RANGES) {
            transfer.send(write_ranges(Kind::SnapshotReferenced, ranges)).await?;
            let missing = read_ranges(Reader::expect_kind(transfer.reply().await?, Kind::SnapshotMissing)?, false)?;
            self.send_bodies(transfer, &missing).await?;
        }
        Ok(())
    }

    async fn send_bodies(&self, transfer: &mut Transfer, missing: &[PartRange]) -> Result<(), PeerError> {
        let mut bodies = BodyFrameBuilder::default();
        for range in missing {
            for part in range.first..range.first.saturating_add(range.count) {
                let read = self.log.read_part(range.entry, part).await;
                let read = read.map_err(|error| {
                    tracing::error!(entry = range.entry, part, error = %chain(&error), "cannot read a message body that the snapshot references; aborting the transfer");
                    PeerError::Rejected("a referenced message body cannot be read".to_owned())
                })?;
                let body = Body { entry: range.entry, part, time: read.time, bytes: read.bytes };
                if let Some(frame) = bodies.push(body) {
                    transfer.send(frame).await?;
                }
            }
        }
        match bodies.finish() {
            Some(frame) => transfer.send(frame).await,
            None => Ok(()),
        }
    }
}

/// Packs state chunks into frames.
struct StateFrameBuilder {
    kind: Kind,
    chunks: Vec<Bytes>,
    bytes: usize,
}

impl StateFrameBuilder {
    fn new(kind: Kind) -> Self {
        Self { kind, chunks: Vec::new(), bytes: 0 }
    }

    fn push(&mut self, chunk: Bytes) -> Option<Frame> {
        self.bytes += chunk.len();
        self.chunks.push(chunk);
        if self.bytes >= MAX_FRAME_BYTES || self.chunks.len() >= MAX_FRAME_CHUNKS { self.finish() } else { None }
    }

    fn finish(&mut self) -> Option<Frame> {
        if self.chunks.is_empty() {
            return None;
        }
        self.bytes = 0;
        Some(Writer::new(self.kind).finish_with_bodies(std::mem::take(&mut self.chunks)))
    }
}

/// Packs bodies into frames.
#[derive(Default)]
struct BodyFrameBuilder {
    bodies: Vec<Body>,
    bytes: usize,
}

impl BodyFrameBuilder {
    fn push(&mut self, body: Body) -> Option<Frame> {
        self.bytes += body.bytes.len();
        self.bodies.push(body);
        if self.bytes >= MAX_FRAME_BYTES || self.bodies.len() >= MAX_FRAME_CHUNKS { self.finish() } else { None }
    }

    fn finish(&mut self) -> Option<Frame> {
        if self.bodies.is_empty() {
            return None;
        }
        self.bytes = 0;
        let mut writer = Writer::new(Kind::SnapshotBodies);
        writer.u32(types::length(self.bodies.len()));
        let mut chunks = Vec::with_capacity(self.bodies.len());
        for body in self.bodies.drain(..) {
            writer.u64(body.entry).u16(body.part).u64(body.time).u32(checksum(&body));
            chunks.push(body.bytes);
        }
        Some(writer.finish_with_bodies(chunks))
    }
}

/// The checksum also covers the body's entry, part and time, so that one body cannot be mistaken for another.
fn checksum(body: &Body) -> u32 {
    let mut sum = crc32c::crc32c(&body.entry.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &body.part.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &body.time.to_le_bytes());
    crc32c::crc32c_append(sum, &body.bytes)
}

fn read_bodies(mut reader: Reader) -> Result<Vec<Body>, Malformed> {
    let count = reader.u32()?;
    let mut bodies = Vec::new();
    for _ in 0..count {
        let entry = reader.u64()?;
        let part = reader.u16()?;
        let time = reader.u64()?;
        let sum = reader.u32()?;
        let body = Body { entry, part, time, bytes: reader.body()? };
        if checksum(&body) != sum {
            return Err(Malformed);
        }
        bodies.push(body);
    }
    reader.end()?;
    Ok(bodies)
}

fn write_ranges(kind: Kind, ranges: &[PartRange]) -> Frame {
    let mut writer = Writer::new(kind);
    writer.u32(types::length(ranges.len()));
    for range in ranges {
        writer.u64(range.entry).u16(range.first).u16(range.count);
        if kind == Kind::SnapshotReferencedInOrder {
            writer.u32(range.bytes);
        }
    }
    writer.finish()
}

fn read_ranges(mut reader: Reader, has_sizes: bool) -> Result<Vec<PartRange>, Malformed> {
    let count = reader.u32()?;
    let mut ranges = Vec::new();
    for _ in 0..count {
        ranges.push(PartRange {
            entry: reader.u64()?,
            first: reader.u16()?,
            count: reader.u16()?,
            bytes: if has_sizes { reader.u32()? } else { 0 },
        });
    }
    reader.end()?;
    Ok(ranges)
}

/// Installs a received snapshot and returns this node's vote.
pub(crate) type Install = Box<dyn FnOnce(Vote, Incoming) -> BoxFuture<'static, Result<Vote, PeerError>> + Send + Sync>;

/// The receiving side of a transfer.
pub(crate) struct Receiver {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Clock,
    pub(crate) stall_timeout: Duration,
    pub(crate) replies: mpsc::Sender<Result<Frame, PeerError>>,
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

        let writer = self.shared.snapshots.begin(meta.encode()).await.map_err(|error| rejected(&error))?;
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

        send(&replies, Writer::new(Kind::SnapshotEnd).vote(&vote).finish()).await
    }

    /// Returns whether there are segments that the snapshot could make obsolete.
    fn has_files(&self) -> bool {
        self.shared.log.segments().iter().any(|segment| segment.sealed)
    }

    /// Receives the state and the bodies.
    async fn fill(&self, incoming: &Incoming, requests: &mut Replies) -> Result<(), PeerError> {
        // The sender waits for this first response. Its flag, which older releases ignore, asks for ranges in order.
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
                self.request_missing(&read_ranges(reader, false)?).await?;
            } else if kind == Kind::SnapshotReferencedInOrder as u8 {
                let ranges = read_ranges(reader, true)?;
                let locations = self.request_missing(&ranges).await?;
                reclaim.add(&ranges, &locations).map_err(|_| Malformed)?;
                self.free_space(&mut reclaim).await?;
            } else if kind == Kind::SnapshotBodies as u8 {
                self.free_space(&mut reclaim).await?;
                self.store(read_bodies(reader)?).await?;
            } else if kind == Kind::SnapshotEnd as u8 {
                return Ok(reader.end()?);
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

    async fn store(&self, bodies: Vec<Body>) -> Result<(), PeerError> {
        let log = &self.shared.log;
        // The node would stop without space for its next segment, and could not compact anything either.
        if log.free_bytes().is_some_and(|free| free < log.segment_bytes()) {
            let path = log.dir().to_owned();
            return Err(rejected(&kubemq_storage::Error::DiskFull { operation: "store more messages in", path }));
        }

        log.insert_bodies(bodies).await.map_err(|error| rejected(&error))
    }

    async fn write(&self, incoming: &Incoming, chunk: Bytes) -> Result<(), PeerError> {
        let writer = incoming.writer.lock().take();
        let mut writer = writer.ok_or_else(|| PeerError::Rejected("the snapshot is being installed".to_owned()))?;
        let pushed = writer.push(chunk).await;
        *incoming.writer.lock() = Some(writer);
        pushed.map_err(|error| rejected(&error))
    }

    /// Responds with the parts of `ranges` that this node lacks, and returns the locations of all of them.
    async fn request_missing(&self, ranges: &[PartRange]) -> Result<Vec<Location>, PeerError> {
        let spans = ranges.iter().map(PartRange::span).collect();
        let locations = self.shared.log.locate(spans).await.map_err(|error| rejected(&error))?;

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

    async fn next(&self, requests: &mut Replies) -> Result<Frame, PeerError> {
        match self.clock.timeout(self.stall_timeout, requests.next()).await? {
            Some(frame) => frame,
            None => Err(PeerError::Network("the sender ended the transfer".to_owned())),
        }
    }

    async fn reply(&self, frame: Frame) -> Result<(), PeerError> {
        send(&self.replies, frame).await
    }
}

/// Sends keepalives while `work` runs, or the sender would time out.
async fn with_keepalives<T>(
    work: impl Future<Output = T>,
    clock: &Clock,
    stall_timeout: Duration,
    replies: &mpsc::Sender<Result<Frame, PeerError>>,
) -> Result<T, PeerError> {
    let mut work = std::pin::pin!(work);
    loop {
        match clock.timeout(stall_timeout / 4, &mut work).await {
            Ok(output) => return Ok(output),
            Err(Elapsed) => send(replies, Writer::new(Kind::SnapshotKeepalive).finish()).await?,
        }
    }
}

async fn send(replies: &mpsc::Sender<Result<Frame, PeerError>>, frame: Frame) -> Result<(), PeerError> {
    replies.send(Ok(frame)).await.map_err(|_| PeerError::Network("the sender ended the transfer".to_owned()))
}

fn rejected(error: &kubemq_storage::Error) -> PeerError {
    PeerError::Rejected(chain(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_bodies_are_rejected() {
        let body = |entry, bytes: &'static [u8]| Body { entry, part: 3, time: 9, bytes: Bytes::from_static(bytes) };
        let mut builder = BodyFrameBuilder::default();
        assert!(builder.push(body(1, b"one")).is_none());
        assert!(builder.push(body(2, b"")).is_none());
        let frame = builder.finish().unwrap();
        let read = |frame: Frame| read_bodies(Reader::expect_kind(frame, Kind::SnapshotBodies)?);
        assert_eq!(read(frame.clone()), Ok(vec![body(1, b"one"), body(2, b"")]));
        for bit in 16..frame.head.len() * 8 {
            let mut head = frame.head.to_vec();
            head[bit / 8] ^= 1 << (bit % 8);
            let corrupt = Frame { head: head.into(), bodies: frame.bodies.clone() };
            assert_eq!(read(corrupt), Err(Malformed), "bit {bit} of the head");
        }
        let mut swapped = frame;
        swapped.bodies.swap(0, 1);
        assert_eq!(read(swapped), Err(Malformed), "swapped bodies are detected");
    }

    #[test]
    fn a_large_body_is_sent_in_its_own_frame() {
        let mut builder = BodyFrameBuilder::default();
        let large = Body { entry: 1, part: 1, time: 1, bytes: vec![1; MAX_FRAME_BYTES].into() };
        assert_eq!(builder.push(large).unwrap().bodies.len(), 1);
        assert!(builder.finish().is_none());
    }

    #[test]
    fn ranges_round_trip() {
        let range = |entry, first, count| PartRange { entry, first, count, bytes: 0 };
        let ranges = [range(7, 1, 3), range(u64::MAX, 9, 1)];
        let frame = write_ranges(Kind::SnapshotMissing, &ranges);
        assert_eq!(
            read_ranges(Reader::expect_kind(frame.clone(), Kind::SnapshotMissing).unwrap(), false),
            Ok(ranges.to_vec())
        );
        assert!(Reader::expect_kind(frame, Kind::SnapshotReferenced).is_err());
    }
}
