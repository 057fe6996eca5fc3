//! Implements openraft's network on top of [`Peers`].
//!
//! Votes are unary calls with a timeout, and entries and snapshots are streamed. Heartbeats and pre-votes do not come
//! from openraft; see [`crate::election_state`].

mod append;
mod commit_notices;
mod window;

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use kubemq_runtime::{Clock, Tasks};
use kubemq_storage::log::Log;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetTransferLeader, NetVote, RPCOption, RPCTypes, RaftNetworkFactory,
};
use openraft::raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use openraft::{AsyncRuntime, OptionalSend, Snapshot};

use crate::candidacy::Candidacy;
use crate::contact::FollowerContact;
use crate::election_state::ElectionState;
use crate::error::PeerError;
use crate::machine::SnapshotHandle;
use crate::machine::snapshot::Sender;
use crate::network::{Addresses, Call, Frame, Peer, Peers, frame};
use crate::options::Options;
use crate::status::Member;
use crate::types::{self, LeaderId, Membership, Types, Vote};

/// Creates a [`Client`] for each peer.
pub(crate) struct ClientFactory<R> {
    pub(crate) node: u64,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) addresses: Addresses,
    pub(crate) log: Log,
    pub(crate) clock: Clock,
    pub(crate) tasks: Tasks,
    pub(crate) contact: Arc<FollowerContact>,
    pub(crate) candidacy: Candidacy,
    pub(crate) elections: ElectionState,
    pub(crate) options: Arc<Options>,
    pub(crate) runtime: PhantomData<fn() -> R>,
}

/// The client for one peer.
pub(crate) struct Client<R> {
    node: u64,
    /// The peer, with the address that it had when this client was created.
    peer: Peer,
    addresses: Addresses,
    peers: Arc<dyn Peers>,
    log: Log,
    clock: Clock,
    tasks: Tasks,
    contact: Arc<FollowerContact>,
    candidacy: Candidacy,
    elections: ElectionState,
    options: Arc<Options>,
    /// How many replication streams in a row have stalled.
    stalls: AtomicU32,
    runtime: PhantomData<fn() -> R>,
}

impl<R> ClientFactory<R> {
    fn client(&self, target: u64, member: &Member) -> Client<R> {
        Client {
            node: self.node,
            peer: Peer { id: target, address: member.address.as_str().into() },
            addresses: self.addresses.clone(),
            peers: Arc::clone(&self.peers),
            log: self.log.clone(),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            contact: Arc::clone(&self.contact),
            candidacy: self.candidacy.clone(),
            elections: self.elections.clone(),
            options: Arc::clone(&self.options),
            stalls: AtomicU32::new(0),
            runtime: PhantomData,
        }
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<Types<R>> for ClientFactory<R> {
    type Network = Client<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Client<R> {
        self.client(target, member)
    }
}

impl<R: AsyncRuntime> Client<R> {
    async fn call(&self, call: Call, request: Frame, timeout: Duration) -> Result<Frame, PeerError> {
        let peer = self.addresses.current(&self.peer);
        self.clock.timeout(timeout, self.peers.call(&peer, call, request, timeout)).await?
    }

    fn rpc_error(&self, error: PeerError, action: RPCTypes, timeout: Duration) -> RPCError<Types<R>> {
        match error {
            PeerError::Timeout => RPCError::Timeout(Timeout { action, id: self.node, target: self.peer.id, timeout }),
            PeerError::Unreachable(_) | PeerError::Gone(_) => RPCError::Unreachable(Unreachable::new(&error)),
            // The peer would reject an immediate retry too. openraft backs off only if a peer is unreachable.
            PeerError::Rejected(_) if action != RPCTypes::Vote => RPCError::Unreachable(Unreachable::new(&error)),
            _ => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

impl<R: AsyncRuntime> NetVote<Types<R>> for Client<R> {
    /// Requests the peer's vote, if this node is eligible to lead.
    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let timeout = self.options.disk_call_timeout();
        let response = async {
            if !self.candidacy.is_eligible(request.last_log_id.as_ref().map(types::stored_id)) {
                return Err(PeerError::Rejected("this node is not eligible to become leader".to_owned()));
            }
            let reply = self.call(Call::Vote, frame::vote(&request), timeout).await?;
            let mut response = frame::decode_vote_response::<R>(reply)?;
            if !response.vote_granted {
                response.vote = types::vote_to_adopt(response.vote, self.node);
            }
            let last = response.last_log_id.as_ref().map(types::stored_id);
            self.contact.record_report(self.peer.id, [last, None], None);
            Ok(response)
        };
        response.await.map_err(|error| self.rpc_error(error, RPCTypes::Vote, timeout))
    }
}

impl<R: AsyncRuntime> NetTransferLeader<Types<R>> for Client<R> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RPCError<Types<R>>> {
        // openraft also starts a transfer by itself, when the leader has been removed.
        self.elections.resign(*request.from_leader());
        let timeout = self.options.disk_call_timeout();
        let reply = self.call(Call::TransferLeader, frame::encode_transfer(&request), timeout).await;
        let response = reply.and_then(|reply| Ok(frame::decode_transfer_response(reply)?));
        response.map_err(|error| self.rpc_error(error, RPCTypes::TransferLeader, timeout))
    }
}

impl<R: AsyncRuntime> NetSnapshot<Types<R>> for Client<R> {
    type SnapshotData = SnapshotHandle;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<LeaderId, Membership, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        let SnapshotHandle::Outgoing(outgoing) = snapshot.snapshot else {
            return Err(StreamingError::Network(NetworkError::from_string("not an outgoing snapshot")));
        };
        let sender = Sender {
            peers: Arc::clone(&self.peers),
            peer: self.addresses.current(&self.peer),
            log: self.log.clone(),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            stall_timeout: self.options.max_stall,
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sender.send(&vote, *outgoing) => match sent {
                Ok(other) if other > vote => Ok(SnapshotResponse::new(types::vote_to_adopt(other, self.node))),
                Ok(own) => Ok(SnapshotResponse::new(own)),
                Err(error) => Err(self.rpc_error(error, RPCTypes::InstallSnapshot, self.options.max_stall).into()),
            },
        }
    }
}

impl<R: AsyncRuntime> NetBackoff<Types<R>> for Client<R> {
    fn backoff(&self) -> Option<Backoff> {
        // Retry an unreachable peer quickly, so that it does not miss an election when it comes back.
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(100))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use async_trait::async_trait;
    use futures_util::{StreamExt as _, stream};
    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::log;
    use openraft::impls::TokioRuntime;
    use openraft::network::NetStreamAppend as _;
    use openraft::raft::AppendEntriesRequest;
    use parking_lot::Mutex;

    use super::append::OPEN_BACKOFF;
    use super::*;
    use crate::contact::SentAt;
    use crate::network::{Replies, Requests, StreamKind};

    /// How the mock peer handles a replication stream.
    #[derive(Clone, Copy)]
    enum MockPeer {
        /// Acknowledges this many requests, then resets the connection.
        ResetsAfter(usize),
        /// Acknowledges every request but never closes the stream.
        NeverCloses,
        /// Acknowledges each request only after the next one was sent.
        AcksLate,
        /// Cannot be dialed.
        Unreachable,
    }

    #[async_trait]
    impl Peers for MockPeer {
        async fn call(&self, _: &Peer, _: Call, _: Frame, _: Duration) -> Result<Frame, PeerError> {
            Err(PeerError::Timeout)
        }

        async fn open(&self, _: &Peer, _: StreamKind, requests: Requests) -> Result<Replies, PeerError> {
            let acknowledged = requests.map(|_| Ok(frame::encode_append_response::<TokioRuntime>(&Ok(None))));
            let reset = stream::once(async { Err(PeerError::Network("reset".to_owned())) });
            Ok(match *self {
                Self::ResetsAfter(after) => acknowledged.take(after).chain(reset).boxed(),
                Self::NeverCloses => acknowledged.chain(stream::pending()).boxed(),
                Self::AcksLate => acknowledged.skip(1).chain(stream::pending()).boxed(),
                Self::Unreachable => return Err(PeerError::Unreachable("not dialed".to_owned())),
            })
        }
    }

    /// Returns node 1's client for node 2.
    async fn client(mock_peer: MockPeer, runtime: &Runtime) -> Client<TokioRuntime> {
        let disk = Arc::new(MemoryDisk::new());
        let log = Log::open(disk, PathBuf::from("/log"), log::Options::default(), runtime).await.unwrap();
        let clients = ClientFactory {
            node: 1,
            peers: Arc::new(mock_peer),
            addresses: Addresses::default(),
            log,
            clock: runtime.clock.clone(),
            tasks: runtime.tasks.clone(),
            contact: Arc::new(FollowerContact::new(1)),
            candidacy: Candidacy::default(),
            elections: ElectionState::new(1, Vote::new(0, 0), Duration::ZERO, runtime.clock.clone()),
            options: Arc::new(Options::new(1)),
            runtime: PhantomData,
        };
        clients.client(2, &Member { address: "two".to_owned() })
    }

    /// An empty append request from the leader of term 1.
    fn request() -> AppendEntriesRequest<Types<TokioRuntime>> {
        let vote = Vote::new_committed(1, 1);
        AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None }
    }

    /// Sends one request, either as a probe or as the start of an endless stream. Returns the number of acknowledgments
    /// and the error that ended the stream, if any.
    async fn run_stream(mock_peer: MockPeer, probe: bool) -> (usize, Option<RPCError<Types<TokioRuntime>>>) {
        let runtime = Runtime::real();
        let mut client = client(mock_peer, &runtime).await;
        let first = stream::iter([request()]);
        let input = if probe { first.boxed() } else { first.chain(stream::pending()).boxed() };
        let ended = async {
            let mut results = client.stream_append(input, RPCOption::new(Duration::from_secs(1))).await.unwrap();
            let mut acknowledged = 0;
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) => acknowledged += 1,
                    Err(error) => return (acknowledged, Some(error)),
                }
            }
            (acknowledged, None)
        };
        runtime.clock.timeout(Duration::from_secs(20), ended).await.unwrap()
    }

    /// An error would let the leader purge the entries that its next, already scheduled request to this peer starts
    /// with. Found by the simulation: the leader stopped because it could no longer read an entry.
    #[tokio::test]
    async fn a_stream_that_breaks_after_all_was_acknowledged_ends_without_an_error() {
        for probe in [true, false] {
            let (acknowledged, error) = run_stream(MockPeer::ResetsAfter(1), probe).await;
            assert!(acknowledged == 1 && error.is_none(), "{acknowledged} {error:?}");
        }
    }

    /// Found by the simulation: the leader retried in a busy loop.
    #[tokio::test]
    async fn a_stream_that_cannot_be_opened_fails_only_after_a_backoff() {
        let runtime = Runtime::real();
        let mut client = client(MockPeer::Unreachable, &runtime).await;
        let start = runtime.clock.now();
        let opened = client.stream_append(stream::iter([request()]), RPCOption::new(Duration::from_secs(1))).await;
        assert!(opened.is_err() && runtime.clock.now().since(start) >= OPEN_BACKOFF);
    }

    #[tokio::test]
    async fn a_probe_does_not_wait_for_a_dead_peer_to_close_the_stream() {
        let (acknowledged, error) = run_stream(MockPeer::NeverCloses, true).await;
        assert!(acknowledged == 1 && error.is_none(), "{acknowledged} {error:?}");
    }

    /// Found by the simulation: a leader that was frozen for longer than its lease matched responses from before the
    /// freeze to requests sent after it, and delivered messages that had been settled under the next leader.
    #[tokio::test]
    async fn a_response_is_matched_to_its_own_request() {
        let runtime = Runtime::real();
        let mut client = client(MockPeer::AcksLate, &runtime).await;
        let contact = Arc::clone(&client.contact);
        let clock = runtime.clock.clone();
        let times = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&times);
        let input = stream::repeat(()).then(move |()| {
            let clock = clock.clone();
            let times = Arc::clone(&recorded);
            async move {
                clock.sleep(Duration::from_millis(1)).await;
                times.lock().push(clock.now());
                request()
            }
        });
        let first_response = async {
            let mut results =
                client.stream_append(input.boxed(), RPCOption::new(Duration::from_secs(1))).await.unwrap();
            assert!(matches!(results.next().await, Some(Ok(Ok(None)))));
        };
        runtime.clock.timeout(Duration::from_secs(20), first_response).await.unwrap();
        let voters = [BTreeSet::from([1, 2])];
        let since = |request: usize| contact.has_quorum(&voters, SentAt { term: 1, at: times.lock()[request] });
        assert!(
            since(0) && !since(1),
            "the second request was sent before the first response arrived, and has no response yet"
        );
    }

    #[tokio::test]
    async fn a_stream_that_breaks_with_requests_in_flight_returns_the_error() {
        let (acknowledged, error) = run_stream(MockPeer::ResetsAfter(0), true).await;
        assert!(acknowledged == 0 && matches!(error, Some(RPCError::Network(_))), "{acknowledged} {error:?}");
    }
}
