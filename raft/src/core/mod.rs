//! Wraps openraft in an interface that hides its type parameters.

mod campaign;
mod cut_off;
mod heartbeats;
mod voting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::task::noop_waker;
use futures_util::{FutureExt, StreamExt, stream};
use kubemq_runtime::sync::Semaphore;
use kubemq_runtime::{Clock, Instant};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, ForwardToLeader, InitializeError, RaftError};
use openraft::raft::AppendEntriesRequest;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{AsyncRuntime, Raft, RaftMetrics, ReadPolicy, ServerState, Snapshot};

use self::heartbeats::AppendStreams;
use crate::batcher::{Completion, Outcome, Proposer};
use crate::elections::candidacy::Candidacy;
use crate::elections::contact::FollowerContact;
use crate::elections::election_state::{ElectionState, NotAccepted};
use crate::elections::term_skip::TermSkip;
use crate::error::{Error, PeerError, Unavailable};
use crate::leader_check::Mismatch;
use crate::machine::snapshot::Install;
use crate::machine::{DurableSnapshot, Export, MachineAdapter, Shared, SnapshotHandle, State, StateView};
use crate::network::{Call, PeerFrame, Replies, frame};
use crate::options::Options;
use crate::status::{Member, Role, Status};
use crate::types::{self, Callback, LogId, Proposal, Types, Vote, WriteResult};

/// A kind of progress through the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The last applied entry.
    Applied,
    /// The last entry of the snapshot that openraft knows about.
    Snapshot,
    /// The last purged entry.
    Purged,
}

/// The consensus engine, independent of the async runtime.
#[async_trait]
pub(crate) trait Engine: Send + Sync + 'static {
    fn status(&self) -> Status;
    fn has_lease(&self) -> bool;
    fn cannot_replicate(&self, timeout: Duration) -> bool;
    /// Publishes the status whenever the role, leader, term or membership changes. Returns when consensus stops.
    async fn publish_status(&self, publish: &(dyn Fn(Status) + Send + Sync));
    /// Confirms leadership with a quorum and returns the index that must be applied before a read is served.
    async fn read_index(&self) -> Result<u64, Unavailable>;
    /// Gives up the lease that `follower` has granted, and requests a new one.
    async fn renew_lease(&self, follower: u64);
    /// Waits until the given kind of progress reaches `index` on this node.
    async fn wait_for_index(&self, progress: Progress, index: u64, timeout: Duration) -> Result<(), Unavailable>;
    async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<(), Error>;
    async fn add_learner(&self, id: u64, member: Member) -> Result<(), Error>;
    async fn change_voters(&self, voters: BTreeSet<u64>, retain: bool) -> Result<(), Error>;
    /// Leaves joint consensus, so that only the new voters remain.
    async fn leave_joint(&self) -> Result<(), Error>;
    /// Removes these learners from the cluster.
    async fn remove_learners(&self, ids: BTreeSet<u64>) -> Result<(), Error>;
    /// Starts an election immediately, ignoring any leader lease. For a single-voter group.
    async fn elect_alone(&self) -> Result<(), Error>;
    /// Updates a member's address.
    async fn set_member_address(&self, id: u64, member: Member) -> Result<(), Error>;
    async fn transfer_leader(&self, to: u64) -> Result<(), Error>;
    async fn snapshot(&self) -> Result<(), Error>;
    async fn purge(&self, upto: u64) -> Result<(), Error>;
    async fn wait_for_recovery(&self, timeout: Duration) -> Result<(), Error>;
    async fn shutdown(&self);
    async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError>;
    fn append(&self, requests: Replies) -> Replies;
    fn install(&self) -> Install;
    fn state_view(&self) -> StateView;
    fn export(&self) -> Export;
    /// Records the newest durable snapshot and notifies the state machine.
    fn set_durable_snapshot(&self, durable: DurableSnapshot);
    /// Returns whether writing a snapshot would let the state machine free memory.
    fn wants_snapshot(&self) -> bool;
    /// See [`crate::StateMachine::live_bytes`].
    fn live_bytes(&self) -> Option<u64>;
    fn digest(&self) -> (u64, u64);
    /// Returns whether this node is the leader and holds the lease.
    fn is_confirmed_leader(&self) -> bool;
    /// Returns whether `follower` responded to a request that this node sent at `since` or later.
    fn responded_since(&self, follower: u64, since: Instant) -> bool;
    /// Stops or resumes voting and campaigning.
    fn abstain(&self, abstains: bool);
    /// Returns the index of the last applied entry.
    fn applied(&self) -> u64;
}

/// openraft with our types on the runtime `R`.
pub(crate) struct Core<R: AsyncRuntime> {
    raft: Raft<Types<R>, MachineAdapter<R>>,
    machine: MachineAdapter<R>,
    metrics: WatchReceiverOf<Types<R>, RaftMetrics<Types<R>>>,
    contact: Arc<FollowerContact>,
    candidacy: Candidacy,
    elections: ElectionState,
    term_skip: TermSkip,
    options: Arc<Options>,
    clock: Clock,
    /// Held while openraft handles a heartbeat.
    heartbeat_permit: Arc<Semaphore>,
    append_streams: AppendStreams,
}

/// What [`Core`] shares with the clients for its peers.
pub(crate) struct CoreParts {
    pub(crate) contact: Arc<FollowerContact>,
    pub(crate) candidacy: Candidacy,
    pub(crate) elections: ElectionState,
    pub(crate) term_skip: TermSkip,
    pub(crate) options: Arc<Options>,
}

impl<R: AsyncRuntime> Core<R> {
    pub(crate) fn new(raft: Raft<Types<R>, MachineAdapter<R>>, machine: MachineAdapter<R>, parts: CoreParts) -> Self {
        let CoreParts { contact, candidacy, elections, term_skip, options } = parts;
        Self {
            metrics: raft.metrics(),
            clock: machine.shared.runtime.clock.clone(),
            raft,
            machine,
            contact,
            candidacy,
            elections,
            term_skip,
            options,
            heartbeat_permit: Arc::new(Semaphore::new(1)),
            append_streams: AppendStreams::default(),
        }
    }

    /// Returns whether this node is the leader and a quorum has granted it a lease.
    fn holds_lease(&self, metrics: &RaftMetrics<Types<R>>) -> bool {
        let voters = metrics.membership_config.membership().get_joint_config();
        metrics.state == ServerState::Leader
            && metrics.running_state.is_ok()
            && self.contact.has_lease(voters, metrics.current_term, self.clock.now())
    }

    /// Returns whether this node holds a lease that it can trust: it is neither handing over nor voting.
    fn is_confirmed(&self, metrics: &RaftMetrics<Types<R>>) -> bool {
        let voters = metrics.membership_config.membership().get_joint_config();
        metrics.state == ServerState::Leader
            && metrics.running_state.is_ok()
            && self.contact.has_durable_lease(voters, metrics.current_term, self.clock.now())
            && self.elections.leads_with(metrics.vote)
    }

    /// Runs openraft's heartbeat timer only if there are other members, so that it does not wake a standalone node.
    fn update_heartbeat_timer(&self, status: &Status) {
        let has_peers = status.members().any(|(id, _)| id != status.node);
        let config = self.raft.runtime_config();
        if config.is_tick_enabled() != has_peers {
            config.tick(has_peers);
        }
    }

    /// Starts openraft, and waits until the status reflects the stored log.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        self.raft.run();
        // openraft publishes its first status before it handles a request.
        self.vote().await.map(drop)
    }

    /// Fails if consensus has stopped. For the requests that openraft does not see.
    fn check_running(&self) -> Result<(), PeerError> {
        self.metrics.borrow_watched().running_state.as_ref().map_err(rejected).copied()
    }

    async fn vote(&self) -> Result<Vote, Error> {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(|fatal| stopped(&fatal))
    }
}

/// Decodes a leader's entries, and checks that openraft may see them.
fn append_request<R: AsyncRuntime>(
    shared: &Shared,
    elections: &ElectionState,
    frame: PeerFrame,
) -> Result<AppendEntriesRequest<Types<R>>, PeerError> {
    let request = frame::decode_append::<R>(frame)?;
    check_history(shared, &request)?;
    match elections.accept_leader(request.vote, None) {
        Ok(()) => Ok(request),
        // openraft tells the leader about the higher vote, provided that it has seen that vote itself.
        Err(NotAccepted::Deposed(_)) if request.vote < types::raft_vote(shared.log.state().vote) => Ok(request),
        Err(NotAccepted::Deposed(_) | NotAccepted::Electing) => Err(electing()),
    }
}

/// Rejects a leader's entries or heartbeat if they contradict this node's applied entries.
fn check_history<R: AsyncRuntime>(shared: &Shared, request: &AppendEntriesRequest<Types<R>>) -> Result<(), PeerError> {
    let leader = request.vote.leader_id.node_id;
    shared.leaders.check(leader)?;
    let history = shared.leaders.history();
    let differs = |id: &LogId| history.contradicts(types::stored_id(id));
    // A deposed leader may have uncommitted entries that differ, and is told about the newer vote.
    let is_current = || request.vote >= types::raft_vote(shared.log.state().vote);
    let log_differs = request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id)).any(differs);
    if request.leader_commit.as_ref().is_some_and(differs) || (log_differs && is_current()) {
        return Err(shared.leaders.reject(leader, Mismatch::Diverged));
    }
    shared.leaders.record_contact(shared.runtime.clock.now());
    Ok(())
}

fn electing() -> PeerError {
    PeerError::Rejected("this node is taking part in a later election".to_owned())
}

fn rejected<R: AsyncRuntime>(fatal: &Fatal<Types<R>>) -> PeerError {
    PeerError::Rejected(fatal.to_string())
}

fn stopped<R: AsyncRuntime>(fatal: &Fatal<Types<R>>) -> Error {
    Error::Stopped(kubemq_runtime::chain(fatal).to_string())
}

fn membership_result<R: AsyncRuntime, T>(
    result: Result<T, RaftError<Types<R>, ClientWriteError<Types<R>>>>,
) -> Result<(), Error> {
    match result {
        Ok(_) => Ok(()),
        Err(RaftError::Fatal(fatal)) => Err(stopped(&fatal)),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(Error::NotLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(error)) => Err(Error::Membership(error.to_string())),
    }
}

fn outcome<R: AsyncRuntime>(written: WriteResult<R>) -> Outcome {
    match written {
        Ok(response) => Outcome::Committed(types::stored_id(&response.log_id)),
        Err(ClientWriteError::ForwardToLeader(ForwardToLeader { reason: ForwardReason::LeaseExpired, .. })) => {
            Outcome::NoLease
        }
        Err(ClientWriteError::ForwardToLeader(forward)) => Outcome::NotLeader(forward.leader_id),
        // The other errors concern membership changes and preconditions, which these proposals never contain.
        Err(_) => Outcome::Unknown,
    }
}

/// Passes proposals to openraft.
pub(crate) struct RaftProposer<R: AsyncRuntime>(pub(crate) Arc<Core<R>>);

impl<R: AsyncRuntime> Proposer for RaftProposer<R> {
    fn propose(&self, proposal: Proposal, done: Completion) -> Option<BoxFuture<'static, ()>> {
        // An entry that a partitioned leader appends may still be committed, so its submitter could not be told that it
        // had no effect.
        let lacks_lease = {
            let metrics = self.0.metrics.borrow_watched();
            metrics.state == ServerState::Leader && metrics.running_state.is_ok() && !self.0.holds_lease(&metrics)
        };
        if lacks_lease {
            done.complete(Outcome::NoLease);
            return None;
        }
        let responder = Callback::new(move |written: WriteResult<R>| done.complete(outcome::<R>(written)));
        let raft = self.0.raft.clone();
        // An error means that consensus has stopped. `done` is then dropped with the message, which reports that.
        let mut write = async move {
            raft.client_write_ff(proposal, Some(responder)).await.ok();
        }
        .boxed();
        // The channel's capacity is far above the in-flight limit, so a single poll enqueues the message. That poll
        // does not count against the cooperative scheduling budget of whichever task is submitting.
        let waker = noop_waker();
        let mut context = std::task::Context::from_waker(&waker);
        let mut once = std::pin::pin!(tokio::task::unconstrained(&mut write));
        if once.as_mut().poll(&mut context).is_ready() { None } else { Some(write) }
    }
}

#[async_trait]
impl<R: AsyncRuntime> Engine for Core<R> {
    fn status(&self) -> Status {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let mut voting = BTreeMap::new();
        let mut learning = BTreeMap::new();
        for (id, member) in membership.nodes() {
            let to = if voters.contains(id) { &mut voting } else { &mut learning };
            to.insert(*id, member.clone());
        }
        let role = match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => Role::Stopped,
            (_, ServerState::Learner) => Role::Learner,
            (_, ServerState::Follower) => Role::Follower,
            (_, ServerState::Candidate) => Role::Candidate,
            (_, ServerState::Leader) => Role::Leader,
        };
        let matched = metrics.replication.iter().flatten();
        Status {
            node: metrics.id,
            term: metrics.current_term,
            leader: metrics.current_leader,
            role,
            last: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(types::stored_id),
            applied: metrics.last_applied.as_ref().map(types::stored_id),
            snapshot: metrics.snapshot.as_ref().map(types::stored_id),
            purged: metrics.purged.as_ref().map(types::stored_id),
            voters: voting,
            is_joint: membership.get_joint_config().len() > 1,
            learners: learning,
            quorum_contact: self.holds_lease(&metrics),
            matched: matched.map(|(id, matched)| (*id, matched.as_ref().map(|id| id.index))).collect(),
            failure: metrics.running_state.as_ref().err().map(|fatal| kubemq_runtime::chain(fatal).to_string()),
        }
    }

    fn has_lease(&self) -> bool {
        self.holds_lease(&self.metrics.borrow_watched())
    }

    fn cannot_replicate(&self, timeout: Duration) -> bool {
        let metrics = self.metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        self.holds_lease(&metrics) && self.contact.cannot_replicate(voters, metrics.current_term, timeout)
    }

    async fn publish_status(&self, publish: &(dyn Fn(Status) + Send + Sync)) {
        let mut changes = self.raft.server_metrics();
        let mut metrics = self.raft.metrics();
        loop {
            // Mark the values as seen before reading the status, so that a change in between is reported twice rather
            // than lost.
            let is_stale = {
                let all = metrics.borrow_and_update();
                let server = changes.borrow_and_update();
                all.running_state.is_ok()
                    && (all.state != server.state
                        || all.vote != server.vote
                        || all.current_leader != server.current_leader
                        || all.membership_config != server.membership_config)
            };

            let voters = metrics.borrow_watched().membership_config.membership().get_joint_config().clone();
            self.contact.set_voters(voters);

            let status = self.status();
            self.update_heartbeat_timer(&status);
            publish(status);

            // openraft announces a change just before it updates the metrics that the status is read from.
            if is_stale && metrics.changed().await.is_ok() {
                continue;
            }
            if changes.changed().await.is_err() {
                let mut last = self.status();
                // On another worker, this task may still be running when an orderly stop cancels it.
                let is_orderly = matches!(metrics.borrow_watched().running_state, Err(Fatal::Stopped));
                if !is_orderly && let Some(failure) = &last.failure {
                    tracing::error!(error = failure, "consensus stopped");
                }
                last.role = Role::Stopped;
                last.quorum_contact = false;
                publish(last);
                return;
            }
        }
    }

    async fn read_index(&self) -> Result<u64, Unavailable> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.elections.lease());
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().log_id().index),
            Err(RaftError::Fatal(_)) => Err(Unavailable::Stopped),
            Err(error) => {
                let leader = error.forward_to_leader().and_then(|forward| forward.leader_id);
                Err(Unavailable::NoLeader { leader })
            }
        }
    }

    async fn renew_lease(&self, follower: u64) {
        self.contact.revoke_lease(follower, self.clock.now());
        // This fails only if consensus has stopped.
        self.raft.trigger().heartbeat().await.ok();
    }

    async fn wait_for_index(&self, progress: Progress, index: u64, timeout: Duration) -> Result<(), Unavailable> {
        let reached = |metrics: &RaftMetrics<Types<R>>| {
            let id = match progress {
                Progress::Applied => &metrics.last_applied,
                Progress::Snapshot => &metrics.snapshot,
                Progress::Purged => &metrics.purged,
            };
            id.as_ref().is_some_and(|id| id.index >= index)
        };
        if reached(&self.metrics.borrow_watched()) {
            return Ok(());
        }
        let waited = self.raft.wait(Some(timeout)).metrics(reached, "reach an index").await;
        waited.map(drop).map_err(|error| match error {
            openraft::metrics::WaitError::ShuttingDown => Unavailable::Stopped,
            openraft::metrics::WaitError::Timeout(..) => Unavailable::NoLeader { leader: self.status().leader },
        })
    }

    async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<(), Error> {
        match self.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(stopped(&fatal)),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(Error::AlreadyFormed),
            Err(RaftError::APIError(error)) => Err(Error::Membership(error.to_string())),
        }
    }

    async fn add_learner(&self, id: u64, member: Member) -> Result<(), Error> {
        // Do not let openraft wait: it waits for the lag to fall below its snapshot threshold, which is unlimited here.
        membership_result(self.raft.add_learner(id, member, false).await)
    }

    async fn change_voters(&self, voters: BTreeSet<u64>, retain: bool) -> Result<(), Error> {
        membership_result(self.raft.change_membership(voters, retain).await)
    }

    async fn leave_joint(&self) -> Result<(), Error> {
        // openraft applies any change to the new voter set, even an empty change.
        membership_result(
            self.raft.change_membership(openraft::ChangeMembers::AddVoterIds(BTreeSet::new()), false).await,
        )
    }

    async fn remove_learners(&self, ids: BTreeSet<u64>) -> Result<(), Error> {
        membership_result(self.raft.change_membership(openraft::ChangeMembers::RemoveNodes(ids), true).await)
    }

    async fn elect_alone(&self) -> Result<(), Error> {
        self.raft.trigger().elect(false).await.map_err(|fatal| stopped(&fatal))
    }

    async fn set_member_address(&self, id: u64, member: Member) -> Result<(), Error> {
        let moved = openraft::ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        membership_result(self.raft.change_membership(moved, true).await)
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.raft.trigger().transfer_leader(to).await.map_err(|fatal| stopped(&fatal))
    }

    async fn snapshot(&self) -> Result<(), Error> {
        self.raft.trigger().snapshot().await.map_err(|fatal| stopped(&fatal))
    }

    async fn purge(&self, upto: u64) -> Result<(), Error> {
        self.raft.trigger().purge_log(upto).await.map_err(|fatal| stopped(&fatal))
    }

    async fn wait_for_recovery(&self, timeout: Duration) -> Result<(), Error> {
        match self.raft.wait_for_recovery(Some(timeout)).await {
            Ok(_) => Ok(()),
            Err(openraft::metrics::WaitError::ShuttingDown) => {
                Err(Error::Stopped("shut down during startup".to_owned()))
            }
            Err(openraft::metrics::WaitError::Timeout(..)) => {
                Err(Error::Timeout("no leader has confirmed this node's log"))
            }
        }
    }

    async fn shutdown(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(%error, "consensus did not stop cleanly");
        }
    }

    async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        match call {
            Call::Heartbeat => self.handle_heartbeat(request),
            Call::Vote => self.handle_vote(request).await,
            Call::PreVote => self.handle_pre_vote(request).await,
            Call::TransferLeader => self.handle_transfer(request).await,
            Call::ReadIndex => Ok(frame::encode_read_index_response(match self.read_index().await {
                Ok(index) => Ok(index),
                Err(Unavailable::NoLeader { leader }) => Err(leader),
                Err(Unavailable::Stopped) => return Err(PeerError::Rejected("consensus has stopped".to_owned())),
            })),
        }
    }

    fn append(&self, requests: Replies) -> Replies {
        // A frame that is malformed or rejected ends the stream, and the leader opens a new one.
        let shared = Arc::clone(&self.machine.shared);
        let rejection = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&rejection);
        let elections = self.elections.clone();
        let open_stream = self.append_streams.register();
        let requests = requests
            .filter(|frame| std::future::ready(!frame.as_ref().is_ok_and(PeerFrame::is_progress)))
            .map(move |frame| frame.and_then(|frame| append_request::<R>(&shared, &elections, frame)))
            .take_while(move |request| {
                match request {
                    Err(error @ PeerError::Rejected(_)) => drop(recorded.set(error.clone())),
                    Err(error) => tracing::debug!(%error, "replication stream ended"),
                    Ok(_) => {}
                }
                std::future::ready(request.is_ok())
            })
            .filter_map(|request| std::future::ready(request.ok()));
        let results = self.raft.stream_append(requests.boxed());
        let end = async move {
            drop(open_stream);
            stream::iter(rejection.get().cloned().map(Err))
        };
        results
            .map(|result| match result {
                Ok(result) => Ok(frame::encode_append_response::<R>(&result)),
                Err(fatal) => Err(PeerError::Rejected(fatal.to_string())),
            })
            .chain(stream::once(end).flatten())
            .boxed()
    }

    fn install(&self) -> Install {
        let raft = self.raft.clone();
        Box::new(move |vote, incoming| {
            async move {
                let meta = incoming.meta.raft.clone();
                let snapshot = Snapshot { meta, snapshot: SnapshotHandle::Incoming(Box::new(incoming)) };
                let response = raft.install_full_snapshot(vote, snapshot).await;
                response.map(|response| response.vote).map_err(|fatal| PeerError::Rejected(fatal.to_string()))
            }
            .boxed()
        })
    }

    fn state_view(&self) -> StateView {
        self.machine.state_view()
    }

    fn export(&self) -> Export {
        self.machine.export()
    }

    fn set_durable_snapshot(&self, durable: DurableSnapshot) {
        self.machine.set_durable_snapshot(durable);
    }

    fn wants_snapshot(&self) -> bool {
        self.machine.state.lock().machine.wants_snapshot()
    }

    fn live_bytes(&self) -> Option<u64> {
        self.machine.state.lock().machine.live_bytes()
    }

    fn abstain(&self, abstains: bool) {
        self.candidacy.abstain(abstains);
    }

    fn applied(&self) -> u64 {
        self.machine.state.lock().meta.index()
    }

    fn responded_since(&self, follower: u64, since: Instant) -> bool {
        self.contact.responded_since(follower, since)
    }

    fn is_confirmed_leader(&self) -> bool {
        self.is_confirmed(&self.metrics.borrow_watched())
    }

    fn digest(&self) -> (u64, u64) {
        let state = self.machine.state.lock();
        let State { machine, meta } = &*state;
        (meta.index(), machine.digest())
    }
}
