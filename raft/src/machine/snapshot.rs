//! Snapshot transfer between nodes.
//!
//! Once the receiver has responded, the sender retains everything that the snapshot references until the transfer ends.
//! The state is streamed first, in chunks, so neither side holds all of it in memory. The sender then lists the
//! referenced parts, a batch of ranges at a time and in log order. The receiver, which uses its own segments as a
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
use kubemq_storage::log::{Body, Log};
use kubemq_storage::snapshot::SnapshotWriter;
use parking_lot::Mutex;

use crate::body_reader::BodyReader;
use crate::error::PeerError;
use crate::machine::{Meta, RetentionLease, Shared, StateView};
use crate::network::frame::{Kind, Reader, Writer};
use crate::network::{Frame, Peer, Peers, Replies, StreamKind};
use crate::resync::Resync;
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
    pub(crate) resync: Resync,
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
                sent = &mut sent => match sent {
                    Ok(()) => return Ok(()),
                    // The peer has ended the transfer, and its last response says why.
                    Err(_) => self.reply().await?,
                },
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
    /// Sends a snapshot and returns the peer's vote after the peer has installed it. A failure is returned only after
    /// the backoff, during which nothing is retained.
    pub(crate) async fn send(&self, vote: &Vote, outgoing: Outgoing) -> Result<Vote, PeerError> {
        let result = self.transfer(vote, outgoing).await;

        if let Err(error) = &result
            && let Some(backoff) = self.resync.fail(error)
        {
            tracing::warn!(peer = %self.peer.address, %error, ?backoff, "failed to send a snapshot; retrying with backoff");
            self.clock.sleep(backoff).await;
        }
        result
    }

    async fn transfer(&self, vote: &Vote, outgoing: Outgoing) -> Result<Vote, PeerError> {
        let Outgoing { view, durable, shared } = outgoing;
        let mut transfer = self.open().await?;
        transfer.send(Writer::new(Kind::SnapshotBegin).vote(vote).bytes(&view.meta.encode()).finish()).await?;

        // Wait for a response first: a peer that is unresponsive, possibly for days, must not make this node retain
        // everything.
        while transfer.next_frame().await?.is_progress() {}
        let lease = shared.lease_since(durable);
        let lease =
            lease.ok_or_else(|| PeerError::Rejected("a newer snapshot has been written in the meantime".to_owned()))?;
        self.resync.begin(view.source.estimated_parts());

        let chunks = view.chunks().in_background(&self.tasks, "snapshot-send");
        Self::send_state(&mut transfer, chunks).await?;

        let mut referenced = view.referenced_parts().in_background(&self.tasks, "snapshot-parts");
        drop(view);
        let mut ranges = Vec::new();
        while let Some(more) = transfer.next_with_keepalive(&mut referenced).await? {
            ranges.extend(more);
            if ranges.len() >= MAX_FRAME_RANGES {
                self.send_referenced(&mut transfer, &std::mem::take(&mut ranges)).await?;
            }
        }
        self.send_referenced(&mut transfer, &ranges).await?;

        transfer.send(Writer::new(Kind::SnapshotEnd).finish()).await?;
        let mut reader = Reader::expect_kind(transfer.reply().await?, Kind::SnapshotEnd)?;
        let vote = reader.vote()?;
        drop(lease);
        Ok(vote)
    }

    async fn open(&self) -> Result<Transfer, PeerError> {
        let (requests, receiver) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let frames = stream::unfold(receiver, |mut receiver: mpsc::Receiver<Frame>| async move {
            receiver.recv().await.map(|frame| (frame, receiver))
        });

        let opened = self.peers.open(&self.peer, StreamKind::Snapshot, frames.boxed());
        let replies = self.clock.timeout(self.stall_timeout, opened).await??;
        Ok(Transfer { requests, replies, clock: self.clock.clone(), stall_timeout: self.stall_timeout })
    }

    async fn send_state(transfer: &mut Transfer, mut chunks: BackgroundWalk<Bytes>) -> Result<(), PeerError> {
        let mut frames = StateFrameBuilder::new(Kind::SnapshotState);
        while let Some(chunk) = transfer.next_with_keepalive(&mut chunks).await? {
            if let Some(frame) = frames.push(chunk) {
                transfer.send(frame).await?;
            }
        }

        match frames.finish() {
            Some(frame) => transfer.send(frame).await,
            None => Ok(()),
        }
    }

    /// Lists the referenced ranges and sends the bodies that the receiver is missing.
    async fn send_referenced(&self, transfer: &mut Transfer, ranges: &[PartRange]) -> Result<(), PeerError> {
        let parts = |ranges: &[PartRange]| ranges.iter().map(|range| u64::from(range.count)).sum::<u64>();

        for listed in ranges.chunks(MAX_FRAME_RANGES) {
            transfer.send(write_ranges(Kind::SnapshotReferenced, listed)).await?;
            let mut missing = read_ranges(Reader::expect_kind(transfer.reply().await?, Kind::SnapshotMissing)?)?;
            self.resync.advance(parts(listed).saturating_sub(parts(&missing)));

            estimate_sizes(&mut missing, listed);
            self.send_bodies(transfer, &missing).await?;
        }
        Ok(())
    }

    async fn send_bodies(&self, transfer: &mut Transfer, missing: &[PartRange]) -> Result<(), PeerError> {
        let mut reader = BodyReader::new(&self.log, missing);
        let mut bodies = BodyFrameBuilder::default();
        while let Some((range, read)) = reader.next().await {
            let read = read.map_err(|error| {
                tracing::error!(entry = range.entry, error = %chain(&error), "cannot read a message body that the snapshot references; aborting the transfer");
                PeerError::Rejected("the leader cannot read a message body".to_owned())
            })?;

            for (part, bytes) in range.parts().zip(read.bytes) {
                if let Some(frame) = bodies.push(Body { entry: range.entry, part, time: read.time, bytes }) {
                    transfer.send(frame).await?;
                }
            }
            self.resync.advance(range.count.into());
        }

        match bodies.finish() {
            Some(frame) => transfer.send(frame).await,
            None => Ok(()),
        }
    }
}

/// The receiver's ranges have no sizes. Gives the first one of each entry the size of all that was listed of that entry.
fn estimate_sizes(missing: &mut [PartRange], listed: &[PartRange]) {
    for of_entry in missing.chunk_by_mut(|one, next| one.entry == next.entry) {
        let entry = of_entry[0].entry;
        let from_entry = &listed[listed.partition_point(|range| range.entry < entry)..];

        let sizes = from_entry.iter().take_while(|range| range.entry == entry).map(|range| range.bytes);
        of_entry[0].bytes = sizes.fold(0, u32::saturating_add);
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
    }
    writer.finish()
}

fn read_ranges(mut reader: Reader) -> Result<Vec<PartRange>, Malformed> {
    let count = reader.u32()?;
    let mut ranges = Vec::new();
    for _ in 0..count {
        // Sizes are not sent, because the bodies are read regardless of their size.
        ranges.push(PartRange { entry: reader.u64()?, first: reader.u16()?, count: reader.u16()?, bytes: 0 });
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
    /// Keeps this node's segments from being reclaimed until the transfer ends.
    pub(crate) lease: RetentionLease,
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
        // The sender waits for this first response.
        self.reply(Writer::new(Kind::SnapshotKeepalive).finish()).await?;
        let mut last_keepalive = self.clock.now();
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
                    self.write(&incoming, chunk).await?;
                }
                reader.end()?;
            } else if kind == Kind::SnapshotReferenced as u8 {
                let missing = self.missing(&read_ranges(reader)?);
                self.reply(write_ranges(Kind::SnapshotMissing, &missing)).await?;
            } else if kind == Kind::SnapshotBodies as u8 {
                let bodies = read_bodies(reader)?;
                self.shared.log.insert_bodies(bodies).await.map_err(|error| rejected(&error))?;
            } else if kind == Kind::SnapshotEnd as u8 {
                reader.end()?;
                break;
            } else {
                return Err(PeerError::Malformed);
            }
        }
        let Self { clock, stall_timeout, replies, install, lease, .. } = self;
        let mut installing = install(vote, incoming);
        let vote = loop {
            // Send keepalives while the state is being restored, or the sender would time out.
            match clock.timeout(stall_timeout / 4, &mut installing).await {
                Ok(vote) => break vote?,
                Err(Elapsed) => send(&replies, Writer::new(Kind::SnapshotKeepalive).finish()).await?,
            }
        };
        drop(lease);
        send(&replies, Writer::new(Kind::SnapshotEnd).vote(&vote).finish()).await
    }

    async fn write(&self, incoming: &Incoming, chunk: Bytes) -> Result<(), PeerError> {
        let writer = incoming.writer.lock().take();
        let mut writer = writer.ok_or_else(|| PeerError::Rejected("the snapshot is being installed".to_owned()))?;
        let pushed = writer.push(chunk).await;
        *incoming.writer.lock() = Some(writer);
        pushed.map_err(|error| rejected(&error))
    }

    /// Returns the parts of `ranges` that are not in this node's segments. The ranges must not overlap.
    fn missing(&self, ranges: &[PartRange]) -> Vec<PartRange> {
        let mut missing: Vec<PartRange> = Vec::new();
        for range in ranges {
            for part in range.first..range.first.saturating_add(range.count) {
                // An uncommitted local entry may be a different entry with the same index. Body files hold only
                // committed data, so bodies that were received earlier, possibly from this same sender, are not
                // requested again.
                if self.shared.log.has_body(range.entry, part)
                    || (range.entry <= self.committed && self.shared.log.has_part(range.entry, part))
                {
                    continue;
                }
                match missing.last_mut() {
                    Some(last) if last.entry == range.entry && last.first + last.count == part => last.count += 1,
                    _ => missing.push(PartRange { entry: range.entry, first: part, count: 1, bytes: 0 }),
                }
            }
        }
        missing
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
            read_ranges(Reader::expect_kind(frame.clone(), Kind::SnapshotMissing).unwrap()),
            Ok(ranges.to_vec())
        );
        assert!(Reader::expect_kind(frame, Kind::SnapshotReferenced).is_err());
    }
}
