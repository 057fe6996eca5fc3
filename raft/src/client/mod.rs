//! Implements openraft's network on top of [`Peers`].
//!
//! Heartbeats, pre-votes and votes are unary calls with a timeout. Entries and snapshots are streamed.

mod append;
mod commit_notices;
mod heartbeats;
mod quorum_loss;
mod round_trips;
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
use parking_lot::Mutex;

use self::round_trips::RoundTrips;
use crate::admission::Admission;
use crate::elections::candidacy::Candidacy;
use crate::elections::contact::FollowerContact;
use crate::elections::election_state::ElectionState;
use crate::elections::term_skip::TermSkip;
use crate::error::PeerError;
use crate::machine::SnapshotHandle;
use crate::machine::snapshot::Sender;
use crate::network::{Call, Peer, PeerFrame, Peers, frame};
use crate::options::Options;
use crate::resync::Resync;
use crate::status::Member;
use crate::types::{self, LeaderId, Membership, Types, Vote};

/// The first and the longest backoff after a peer was unreachable. The first is short because a follower may reject a new
/// leader for a moment, while it votes.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// What the clients for all peers share.
pub(crate) struct ClientContext {
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) log: Log,
    pub(crate) clock: Clock,
    pub(crate) tasks: Tasks,
    pub(crate) contact: Arc<FollowerContact>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) candidacy: Candidacy,
    pub(crate) elections: ElectionState,
    pub(crate) term_skip: TermSkip,
    pub(crate) options: Arc<Options>,
    pub(crate) round_trips: Mutex<RoundTrips>,
}

/// Creates a [`Client`] for each peer.
pub(crate) struct ClientFactory(pub(crate) Arc<ClientContext>);

/// A client for one peer. openraft replaces it when the peer's address changes.
pub(crate) struct Client<R> {
    context: Arc<ClientContext>,
    peer: Peer,
    /// Whether its append requests are heartbeats.
    is_for_heartbeats: bool,
    /// How many replication streams in a row have stalled.
    stalls: AtomicU32,
    /// Set from the first attempt to send a snapshot until one succeeds.
    resync: Option<Resync>,
    runtime: PhantomData<fn() -> R>,
}

impl ClientFactory {
    fn client<R>(&self, target: u64, member: &Member) -> Client<R> {
        Client {
            context: Arc::clone(&self.0),
            peer: Peer { id: target, address: member.address.as_str().into() },
            is_for_heartbeats: false,
            stalls: AtomicU32::new(0),
            resync: None,
            runtime: PhantomData,
        }
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<Types<R>> for ClientFactory {
    type Network = Client<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Client<R> {
        self.client(target, member)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Client<R> {
        Client { is_for_heartbeats: true, ..self.client(target, member) }
    }
}

impl<R: AsyncRuntime> Client<R> {
    async fn call(&self, call: Call, request: PeerFrame, timeout: Duration) -> Result<PeerFrame, PeerError> {
        self.context.clock.timeout(timeout, self.context.peers.call(&self.peer, call, request, timeout)).await?
    }

    /// Requests the peer's vote or pre-vote, if this node is eligible to lead.
    async fn request_vote(
        &self,
        call: Call,
        request: &VoteRequest<Types<R>>,
        timeout: Duration,
    ) -> Result<VoteResponse<Types<R>>, PeerError> {
        if !self.context.candidacy.is_eligible(request.last_log_id.as_ref().map(types::stored_id)) {
            return Err(PeerError::Rejected("this node is not eligible to become leader".to_owned()));
        }

        let reply = self.call(call, frame::vote(request), timeout).await?;
        let mut response = frame::decode_vote_response::<R>(reply)?;
        if !response.vote_granted {
            response.vote = types::vote_to_adopt(response.vote, self.context.options.node);
        }
        Ok(response)
    }

    fn rpc_error(&self, error: PeerError, action: RPCTypes, timeout: Duration) -> RPCError<Types<R>> {
        match error {
            PeerError::Timeout => {
                RPCError::Timeout(Timeout { action, id: self.context.options.node, target: self.peer.id, timeout })
            }
            PeerError::Unreachable(_) | PeerError::Gone(_) => RPCError::Unreachable(Unreachable::new(&error)),
            // The peer would reject an immediate retry too. openraft backs off only if a peer is unreachable.
            PeerError::Rejected(_) if action != RPCTypes::Vote => RPCError::Unreachable(Unreachable::new(&error)),
            _ => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

impl<R: AsyncRuntime> NetVote<Types<R>> for Client<R> {
    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let ClientContext { clock, elections, options, .. } = &*self.context;
        // This node may have answered a heartbeat just before its pre-vote succeeded.
        let promised_until = elections.promised_until();
        if request.leadership_transfer_from.is_none() && clock.now() < promised_until {
            clock.sleep_until(promised_until).await;
        }

        let timeout = options.disk_call_timeout();
        let response = self.request_vote(Call::Vote, &request, timeout).await;
        response.map_err(|error| self.rpc_error(error, RPCTypes::Vote, timeout))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let ClientContext { elections, term_skip, options, .. } = &*self.context;
        let own = elections.vote();
        let timeout = options.call_timeout();
        let rpc_error = |error| self.rpc_error(error, RPCTypes::Vote, timeout);
        let response = self.request_vote(Call::PreVote, &request, timeout).await.map_err(rpc_error)?;

        // openraft would start the election in the next term.
        if response.vote_granted && term_skip.skips(request.vote.leader_id.term) {
            if term_skip.record_grant(own, self.peer.id) && elections.vote() == own {
                elections.request_campaign();
            }
            return Err(rpc_error(PeerError::Rejected("this node skips terms first".to_owned())));
        }
        Ok(response)
    }
}

impl<R: AsyncRuntime> NetTransferLeader<Types<R>> for Client<R> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RPCError<Types<R>>> {
        // openraft also starts a transfer by itself, when the leader has been removed.
        self.context.elections.resign(*request.from_leader());
        let timeout = self.context.options.disk_call_timeout();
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

        let resync = self.resync.get_or_insert_with(|| outgoing.shared.resyncs.track(self.peer.id)).clone();
        let sender = Sender {
            resync,
            peers: Arc::clone(&self.context.peers),
            peer: self.peer.clone(),
            log: self.context.log.clone(),
            clock: self.context.clock.clone(),
            tasks: self.context.tasks.clone(),
            stall_timeout: self.context.options.max_stall,
        };
        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = sender.send(&vote, *outgoing) => sent,
        };
        let other =
            sent.map_err(|error| self.rpc_error(error, RPCTypes::InstallSnapshot, self.context.options.max_stall))?;

        self.resync = None;
        Ok(SnapshotResponse::new(if other > vote {
            types::vote_to_adopt(other, self.context.options.node)
        } else {
            other
        }))
    }
}

impl<R: AsyncRuntime> NetBackoff<Types<R>> for Client<R> {
    fn backoff(&self) -> Option<Backoff> {
        let delays = std::iter::successors(Some(MIN_BACKOFF), |delay| Some((*delay * 2).min(MAX_BACKOFF)));
        Some(Backoff::new(delays))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use async_trait::async_trait;
    use futures_util::{StreamExt as _, stream};
    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::log;
    use openraft::impls::TokioRuntime;
    use openraft::network::NetStreamAppend as _;
    use openraft::raft::AppendEntriesRequest;

    use super::*;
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
    }

    #[async_trait]
    impl Peers for MockPeer {
        async fn call(&self, _: &Peer, _: Call, _: PeerFrame, _: Duration) -> Result<PeerFrame, PeerError> {
            Err(PeerError::Timeout)
        }

        async fn open(&self, _: &Peer, _: StreamKind, requests: Requests) -> Result<Replies, PeerError> {
            let acknowledged = requests.map(|_| Ok(frame::encode_append_response::<TokioRuntime>(&Ok(None))));
            let reset = stream::once(async { Err(PeerError::Network("reset".to_owned())) });
            Ok(match *self {
                Self::ResetsAfter(after) => acknowledged.take(after).chain(reset).boxed(),
                Self::NeverCloses => acknowledged.chain(stream::pending()).boxed(),
                Self::AcksLate => acknowledged.skip(1).chain(stream::pending()).boxed(),
            })
        }
    }

    /// Returns node 1's client for node 2.
    async fn client(mock_peer: MockPeer, runtime: &Runtime) -> Client<TokioRuntime> {
        let disk = Arc::new(MemoryDisk::new());
        let log = Log::open(disk, PathBuf::from("/log"), log::Options::default(), runtime).await.unwrap();
        let contact = Arc::new(FollowerContact::new(1));
        let admission = Admission::new(1, log.clone(), Arc::clone(&contact), runtime.clock.clone(), Duration::ZERO);
        let context = ClientContext {
            peers: Arc::new(mock_peer),
            term_skip: TermSkip::default(),
            log,
            clock: runtime.clock.clone(),
            tasks: runtime.tasks.clone(),
            contact,
            admission: Arc::new(admission),
            candidacy: Candidacy::default(),
            elections: ElectionState::new(1, Vote::new(0, 0), Duration::ZERO, runtime.clock.clone()),
            options: Arc::new(Options::new(1)),
            round_trips: Mutex::default(),
        };
        ClientFactory(Arc::new(context)).client(2, &Member { address: "two".to_owned() })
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
        let contact = Arc::clone(&client.context.contact);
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
        let since = |request: usize| contact.responded_since(2, times.lock()[request]);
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
