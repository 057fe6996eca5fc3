//! The interface through which all traffic to other nodes goes.
//!
//! Messages are encoded as a [`PeerFrame`]: one small head, plus bodies that are the same bytes that the log stores.
//! Heartbeats and votes are unary calls, so they never queue behind entries; entries and snapshots are streamed. The
//! gRPC network and the simulation implement [`Peers`]. The receiving side passes frames to
//! [`Node::handle`](crate::Node::handle) and [`Node::handle_stream`](crate::Node::handle_stream).
//!
//! `Node::stretch` scales the timeouts between nodes, other than those of elections, by the lease. A transfer has no
//! deadline, only a limit on the time without progress: the transport reports moving bytes with `PeerFrame::progress`,
//! which every reader of a stream must skip.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::stream::BoxStream;
use kubemq_runtime::UnixNanos;
use kubemq_storage::LogId;

use crate::error::{LeftBehind, PeerError};
use crate::status::Member;

pub mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod heartbeat;

/// A transport reports [progress](PeerFrame::progress) each time that it has sent or received this many bytes.
pub const PROGRESS_BYTES: usize = 128 * 1024;

/// One message between nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerFrame {
    /// The message kind and its fields.
    pub head: Bytes,
    /// The payloads that the head refers to, in order: the parts of entries, or chunks of a snapshot.
    pub bodies: Vec<Bytes>,
}

impl PeerFrame {
    /// Returns the frame that a transport puts into a stream of [`Replies`] while it is moving large amounts of data, in
    /// either direction. It is never sent. It tells the reader that the stream is slow, and not stalled.
    #[must_use]
    pub fn progress() -> Self {
        Self::default()
    }

    /// Returns whether this is a [`PeerFrame::progress`].
    #[must_use]
    pub fn is_progress(&self) -> bool {
        self.head.is_empty() && self.bodies.is_empty()
    }

    /// Returns the size of the frame in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.head.len() + self.bodies.iter().map(Bytes::len).sum::<usize>()
    }

    /// Encodes the frame as a single buffer, for transports that cannot carry several.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let length = |bytes: &Bytes| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let mut bytes = BytesMut::with_capacity(self.bytes() + 4 * (self.bodies.len() + 1));
        for piece in std::iter::once(&self.head).chain(&self.bodies) {
            bytes.put_u32_le(length(piece));
            bytes.put_slice(piece);
        }
        bytes.freeze()
    }

    /// Decodes the output of [`PeerFrame::to_bytes`].
    ///
    /// # Errors
    ///
    /// Returns [`PeerError::Malformed`] if the lengths are inconsistent.
    pub fn from_bytes(mut bytes: Bytes) -> Result<Self, PeerError> {
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let length = bytes.try_get_u32_le().map_err(|_| PeerError::Malformed)?;
            let length = usize::try_from(length).map_err(|_| PeerError::Malformed)?;
            if bytes.len() < length {
                return Err(PeerError::Malformed);
            }
            pieces.push(bytes.split_to(length));
        }
        let mut pieces = pieces.into_iter();
        let head = pieces.next().ok_or(PeerError::Malformed)?;
        Ok(Self { head, bodies: pieces.collect() })
    }
}

/// The kind of a unary call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Call {
    /// A leader's heartbeat.
    Heartbeat,
    /// A candidate requests a vote.
    Vote,
    /// A node checks whether it would get a vote before it starts an election.
    PreVote,
    /// A leader transfers leadership.
    TransferLeader,
    /// A follower requests the index that it must apply before it may serve a read.
    ReadIndex,
}

/// The kind of a stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StreamKind {
    /// Entries in one direction, acknowledgments of synced entries in the other.
    Append,
    /// A snapshot in one direction, the missing parts and the final result in the other.
    Snapshot,
    /// Client traffic that one node forwards to another. Consensus is not involved.
    Link,
}

/// Another node and its address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its id.
    pub id: u64,
    /// Its address in the membership.
    pub address: Arc<str>,
}

/// Frames that this node sends.
pub type Requests = BoxStream<'static, PeerFrame>;
/// Frames that this node receives, and [`PeerFrame::progress`] in between. The stream ends after the first error.
pub type Replies = BoxStream<'static, Result<PeerFrame, PeerError>>;

/// The last log entry of a node that may have lost the end of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEnd {
    /// The node's id.
    pub node: u64,
    /// The last entry in its log.
    pub last: Option<LogId>,
    /// The voters of its group, as far as it knows.
    pub voters: BTreeMap<u64, Member>,
}

/// The transport to other nodes. Every call ends by itself, with a response, an error or a timeout.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// Sends a request to `peer` and waits up to `timeout` for the response.
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: PeerFrame,
        timeout: Duration,
    ) -> Result<PeerFrame, PeerError>;

    /// Opens a stream to `peer`. Dropping the response stream closes it. The caller is responsible for detecting
    /// stalls.
    async fn open(&self, peer: &Peer, channel: StreamKind, requests: Requests) -> Result<Replies, PeerError>;

    /// Compares the logs of all voters before this node joins its group, and returns the last entry that any of them
    /// has. Called only on a node [whose log may be incomplete](crate::Options::may_lack_entries).
    ///
    /// # Errors
    ///
    /// Returns [`LeftBehind`] if the other nodes have a leader.
    async fn compare_logs(&self, local: LogEnd) -> Result<Option<LogId>, LeftBehind> {
        Ok(local.last)
    }

    /// Returns the highest protocol version that `peer` is known to support. By default all nodes run the same program.
    fn protocol(&self, _peer: &Peer) -> u32 {
        u32::MAX
    }

    /// Returns whether the machine of `peer` fails to respond to a new connection within `timeout`. That tells a network
    /// fault from a stalled process, whose kernel still responds. By default the transport cannot tell.
    async fn is_cut_off(&self, _peer: &Peer, _timeout: Duration) -> bool {
        false
    }

    /// Returns the current time of the earliest wall clock among the peers that this node has connected to, if any.
    fn earliest_wall_time(&self) -> Option<UnixNanos> {
        None
    }
}

/// The transport of a node that has no peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

#[async_trait]
impl Peers for NoPeers {
    async fn call(&self, peer: &Peer, _: Call, _: PeerFrame, _: Duration) -> Result<PeerFrame, PeerError> {
        Err(PeerError::Unreachable(format!("no cluster network is configured to reach node {}", peer.id)))
    }

    async fn open(&self, peer: &Peer, _: StreamKind, _: Requests) -> Result<Replies, PeerError> {
        Err(PeerError::Unreachable(format!("no cluster network is configured to reach node {}", peer.id)))
    }
}
