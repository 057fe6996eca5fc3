//! Implements openraft's network on top of [`Peers`].
//!
//! Heartbeats and votes are unary calls with a timeout. Entries go through one pipelined stream per peer: any number of
//! requests may be in flight, but the unacknowledged bytes are limited by a window. A stream that gets no response to
//! its outstanding requests is closed and reopened.

mod window;

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use kubemq_runtime::{Clock, Tasks};
use kubemq_storage::log::Log;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, OptionalSend, Snapshot};

use self::window::Window;
use crate::candidacy::Candidacy;
use crate::contact::{FollowerContact, SentAt};
use crate::error::PeerError;
use crate::leader_check::Mismatch;
use crate::machine::SnapshotHandle;
use crate::machine::snapshot::Sender;
use crate::network::{Addresses, Call, Frame, Peer, Peers, Replies, StreamKind, frame};
use crate::options::Options;
use crate::status::Member;
use crate::term_skip::TermSkip;
use crate::types::{self, LeaderId, Types, Vote};

/// The backoff after a replication stream could not be opened.
const OPEN_BACKOFF: Duration = Duration::from_millis(50);
/// An id that no node has. A vote for it only raises the term.
const NO_NODE: u64 = 0;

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
    pub(crate) term_skip: TermSkip,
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
    term_skip: TermSkip,
    options: Arc<Options>,
    heartbeat: bool,
    runtime: PhantomData<fn() -> R>,
}

impl<R> ClientFactory<R> {
    fn client(&self, target: u64, member: &Member, heartbeat: bool) -> Client<R> {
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
            term_skip: self.term_skip.clone(),
            options: Arc::clone(&self.options),
            heartbeat,
            runtime: PhantomData,
        }
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<Types<R>> for ClientFactory<R> {
    type Network = Client<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Client<R> {
        self.client(target, member, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Client<R> {
        self.client(target, member, true)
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

    async fn heartbeat<S>(
        &self,
        mut input: S,
        timeout: Duration,
    ) -> Result<Vec<StreamAppendResult<Types<R>>>, PeerError>
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + Unpin + Send,
    {
        let mut results = Vec::new();
        while let Some(request) = input.next().await {
            let sent = SentAt { term: request.vote.leader_id.term, at: self.clock.now() };
            let reply = self.call(Call::Heartbeat, frame::encode_append(request), timeout).await?;
            let result = self.decode_append_response(reply)?;
            self.record_response(&result, sent)?;
            results.push(result);
        }
        Ok(results)
    }

    /// Requests the peer's vote, if this node is eligible to lead.
    async fn request_vote(
        &self,
        call: Call,
        request: &VoteRequest<Types<R>>,
        timeout: Duration,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        let response = async {
            if !self.candidacy.is_eligible(request.last_log_id.as_ref().map(types::stored_id)) {
                return Err(PeerError::Rejected("this node is not eligible to become leader".to_owned()));
            }
            let mut response = frame::decode_vote_response::<R>(self.call(call, frame::vote(request), timeout).await?)?;
            if !response.vote_granted {
                response.vote = self.vote_to_adopt(response.vote);
            }
            Ok(response)
        };
        response.await.map_err(|error| self.rpc_error(error, RPCTypes::Vote, timeout))
    }

    fn decode_append_response(&self, reply: Frame) -> Result<StreamAppendResult<Types<R>>, PeerError> {
        Ok(match frame::decode_append_response::<R>(reply)? {
            Err(StreamAppendError::HigherVote(vote)) => Err(StreamAppendError::HigherVote(self.vote_to_adopt(vote))),
            result => result,
        })
    }

    /// Returns the vote to adopt from a peer's rejection. It never names this node: openraft would then raise its term
    /// but remain a leader or candidate of the old one. A peer can hold such a vote if this node was restored from a
    /// copy.
    fn vote_to_adopt(&self, vote: Vote) -> Vote {
        if vote.leader_id.node_id == self.node { Vote::new(vote.leader_id.term, NO_NODE) } else { vote }
    }

    /// Records the response to the request sent at `sent`, unless the peer has seen a higher vote.
    ///
    /// # Errors
    ///
    /// Fails if the peer lacks an entry that it has acknowledged. openraft assumes that this never happens.
    fn record_response(&self, result: &StreamAppendResult<Types<R>>, sent: SentAt) -> Result<(), PeerError> {
        let peer = self.peer.id;
        let contact = &self.contact;
        match result {
            Err(StreamAppendError::HigherVote(_)) => return Ok(()),
            Err(StreamAppendError::Conflict(id)) if contact.has_acknowledged(peer, sent.term, id.index) => {
                return Err(PeerError::Rejected(Mismatch::LostEntries.to_string()));
            }
            Ok(Some(id)) => contact.record_acknowledged(peer, sent.term, id.index),
            Ok(None) | Err(StreamAppendError::Conflict(_)) => {}
        }
        contact.record_response(peer, sent);
        Ok(())
    }
}

impl<R: AsyncRuntime> NetStreamAppend<Types<R>> for Client<R> {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types<R>>, RPCError<Types<R>>>>, RPCError<Types<R>>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeat {
                let timeout = option.soft_ttl();
                let results = self.heartbeat(input, timeout).await;
                let results = results.map_err(|error| self.rpc_error(error, RPCTypes::AppendEntries, timeout))?;
                return Ok(stream::iter(results.into_iter().map(Ok)).boxed());
            }
            let window = Arc::new(Window::new(self.options.window_bytes));
            let frames = input.map(|request| (request.vote.leader_id.term, frame::encode_append(request)));
            let requests = window.requests(frames, &self.clock);
            let stall_timeout = self.options.append_stall_timeout;
            let peer = self.addresses.current(&self.peer);
            let opened = self.clock.timeout(stall_timeout, self.peers.open(&peer, StreamKind::Append, requests)).await;
            let replies = opened.unwrap_or(Err(PeerError::Timeout));
            if replies.is_err() {
                // openraft waits for its own backoff inside `input`, which is never polled if the stream does not open.
                self.clock.sleep(OPEN_BACKOFF).await;
            }
            let replies = replies.map_err(|error| self.rpc_error(error, RPCTypes::AppendEntries, stall_timeout))?;
            let this = &*self;
            let state = Some((replies, window));
            let results = stream::unfold(state, move |state| async move {
                let (mut replies, window) = state?;
                let next = next_reply(&mut replies, &window, stall_timeout, &this.clock).await?;
                let recorded = next.and_then(|reply| {
                    let result = this.decode_append_response(reply)?;
                    if let Some(sent) = window.acknowledge(&this.clock) {
                        this.record_response(&result, sent)?;
                    }
                    Ok(result)
                });
                match recorded {
                    Ok(result) => {
                        let rest = result.is_ok().then_some((replies, window));
                        Some((Ok(result), rest))
                    }
                    Err(error) => Some((Err(this.rpc_error(error, RPCTypes::AppendEntries, stall_timeout)), None)),
                }
            });
            Ok(results.boxed())
        })
    }
}

/// Returns the next response, or `None` at the end of the stream.
///
/// A broken stream is not an error if every request has been acknowledged. openraft may already have scheduled the next
/// request to this peer and would attribute the error to that request, which would let the entries that it needs be
/// purged.
async fn next_reply(
    replies: &mut Replies,
    window: &Window,
    stall_timeout: Duration,
    clock: &Clock,
) -> Option<Result<Frame, PeerError>> {
    tokio::select! {
        biased;
        reply = replies.next() => match reply {
            Some(Err(error)) if window.is_fully_acknowledged() => {
                tracing::debug!(%error, "replication stream broke with no requests in flight");
                None
            }
            reply => reply,
        },
        () = window.finished() => None,
        () = window.stalled(stall_timeout, clock) => Some(Err(PeerError::Timeout)),
    }
}

impl<R: AsyncRuntime> NetVote<Types<R>> for Client<R> {
    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        if let Some(term) = self.term_skip.instead_of(request.vote.leader_id.term) {
            // openraft adopts the term of a rejection.
            return Ok(VoteResponse::new(Vote::new(term, NO_NODE), None, false));
        }
        self.request_vote(Call::Vote, &request, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        self.request_vote(Call::PreVote, &request, option.soft_ttl()).await
    }
}

impl<R: AsyncRuntime> NetTransferLeader<Types<R>> for Client<R> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RPCError<Types<R>>> {
        let timeout = option.soft_ttl();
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
        snapshot: Snapshot<LeaderId, u64, Member, SnapshotHandle>,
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
            stall_timeout: self.options.snapshot_stall_timeout,
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sender.send(&vote, *outgoing) => match sent {
                Ok(other) if other > vote => Ok(SnapshotResponse::new(self.vote_to_adopt(other))),
                Ok(own) => Ok(SnapshotResponse::new(own)),
                Err(error) => Err(self.rpc_error(error, RPCTypes::InstallSnapshot, self.options.snapshot_stall_timeout).into()),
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
    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::log;
    use openraft::impls::TokioRuntime;
    use parking_lot::Mutex;

    use super::*;
    use crate::network::Requests;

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
            term_skip: TermSkip::default(),
            options: Arc::new(Options::new(1)),
            runtime: PhantomData,
        };
        clients.client(2, &Member { address: "two".to_owned() }, false)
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
