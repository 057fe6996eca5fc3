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
use futures_util::{StreamExt, stream};
use kubemq_runtime::clock::Elapsed;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Clock, Tasks, chain};
use kubemq_storage::log::{Body, Log};
use kubemq_storage::snapshot::SnapshotWriter;
use parking_lot::Mutex;

use self::frames::{BodyFrameBuilder, StateFrameBuilder, read_ranges, write_ranges};
pub(crate) use self::receiver::{Install, Receiver};
use crate::body_reader::BodyReader;
use crate::error::PeerError;
use crate::machine::{Meta, Shared, StateView};
use crate::network::frame::{Kind, Reader, Writer};
use crate::network::{Peer, PeerFrame, Peers, Replies, StreamKind};
use crate::resync::Resync;
use crate::state_machine::PartRange;
use crate::types::{Malformed, Vote};
use crate::walk::BackgroundWalk;

mod frames;
mod receiver;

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
    requests: mpsc::Sender<PeerFrame>,
    replies: Replies,
    clock: Clock,
    stall_timeout: Duration,
}

impl Transfer {
    async fn send(&mut self, frame: PeerFrame) -> Result<(), PeerError> {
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
    async fn next_frame(&mut self) -> Result<PeerFrame, PeerError> {
        let reply = self.clock.timeout(self.stall_timeout, self.replies.next()).await?;
        reply.unwrap_or_else(|| Err(PeerError::Network("the peer ended the transfer".to_owned())))
    }

    /// Waits for the keepalive that accepts the transfer.
    async fn first_reply(&mut self) -> Result<(), PeerError> {
        let mut frame = self.next_frame().await?;
        while frame.is_progress() {
            frame = self.next_frame().await?;
        }

        Reader::expect_kind(frame, Kind::SnapshotKeepalive)?;
        Ok(())
    }

    /// Returns the next response that is not a keepalive.
    async fn reply(&mut self) -> Result<PeerFrame, PeerError> {
        loop {
            let frame = self.next_frame().await?;
            if !is_sign_of_life(&frame) {
                return Ok(frame);
            }
        }
    }
}

/// Returns whether `frame` only shows that the transfer has not stalled.
fn is_sign_of_life(frame: &PeerFrame) -> bool {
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
        transfer.first_reply().await?;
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
        let frames = stream::unfold(receiver, |mut receiver: mpsc::Receiver<PeerFrame>| async move {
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
            let mut missing = read_ranges(Reader::expect_kind(transfer.reply().await?, Kind::SnapshotMissing)?, false)?;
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
