//! Runs the [state machine of groups](crate::session::coordinator::groups) while this node leads: it feeds it requests
//! and time, commits what it stores, and delivers its responses.
//!
//! A coordinator starts when there is a group or a request. It first commits a new epoch, which makes the state machine
//! reject the writes of its predecessors, and then loads the groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_broker::{
    ChannelId, Group, KafkaOperation, Name, OffsetSender, Operation, OperationError, Outcome, SetCursor, Step,
    SubscriberKey,
};
use kubemq_raft::Node as Raft;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{Proposer, Replica, Submitted, Unavailable};
use kubemq_runtime::{Instant, Runtime};

use super::budget::{self, CROWDED_GROUPS, OffsetBudget, Reservation};
use super::commits::committed_topics;
use super::{MAX_QUEUED_REQUESTS, Requests, Responder, unavailable};
use crate::session::coordinator::groups::{Applicant, Coordinator, Effect, StoredGroup, Ticket};
use crate::session::types::coordinator::{Client, GroupHeader, GroupRequest, GroupResponse, OffsetToCommit};
use crate::session::types::rejection::accepted;
use crate::session::types::{ErrorCode, JoinRequest, KafkaResult, Membership};

/// With this many writes in progress, the coordinator takes no further request.
const MAX_PENDING_WRITES: usize = 16 * 1024;
/// How often groups without members and offsets are deleted, and how long they must have been unused.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The same from [`CROWDED_GROUPS`] on.
const CROWDED_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A write was fenced, or its outcome is unknown. The coordinator must start again from the stored groups.
pub(super) struct Interrupted;

/// What to do when a write has its outcomes.
enum AfterWrite {
    /// Report it to the coordinator.
    Report {
        group: String,
        write: u64,
    },
    /// Respond with the result of each operation.
    RespondToCommit(Responder, PendingCommit),
    /// Send this response, unless the operation was rejected.
    Respond(Responder, GroupResponse),
    Nothing,
}

/// A commit whose operations are not applied yet.
struct PendingCommit {
    group: String,
    /// One for each offset. Only those that are `Ok` have an operation.
    admitted: Vec<KafkaResult<()>>,
    reservation: Reservation,
}

/// What the coordinator needs of its node.
pub(super) struct Interfaces {
    pub(super) runtime: Runtime,
    shared_state: SharedState,
    proposer: Proposer,
    catalog: Catalog,
    raft: Raft,
    max_offset_bytes: u64,
}

impl Interfaces {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            runtime: replica.runtime().clone(),
            shared_state: replica.shared_state().clone(),
            proposer: replica.proposer(),
            catalog: Catalog::new(replica),
            raft: replica.raft().clone(),
            max_offset_bytes: budget::max_offset_bytes(replica.status().index_memory().max_bytes()),
        }
    }
}

/// The coordinator of one epoch.
pub(super) struct Driver<'a> {
    node: &'a Interfaces,
    epoch: u64,
    cluster_id: String,
    coordinator: Coordinator,
    budget: OffsetBudget,
    /// The joins and syncs that wait.
    waiting: BTreeMap<Ticket, Responder>,
    last_ticket: Ticket,
    /// In the order in which they are applied.
    writes: VecDeque<(Submitted, AfterWrite)>,
}

impl<'a> Driver<'a> {
    pub(super) async fn run(node: &'a Interfaces, requests: &mut Requests) -> Result<Infallible, Interrupted> {
        let has_groups = node.shared_state.read(|state| state.kafka().groups().iter().next().is_some());
        let first = if has_groups { None } else { requests.recv().await };
        let mut driver = Self::start(node).await?;
        let clock = &node.runtime.clock;
        let mut last_sweep = clock.now();
        if let Some((request, responder)) = first {
            driver.handle(request, responder);
        }
        loop {
            driver.perform_effects();
            let next_sweep = last_sweep + driver.sweep_interval();
            let deadline = driver.coordinator.next_deadline().map_or(next_sweep, |deadline| deadline.min(next_sweep));
            let has_capacity = driver.writes.len() < MAX_PENDING_WRITES;
            let written =
                poll_fn(|cx| driver.writes.front_mut().map_or(Poll::Pending, |(write, _)| write.poll_unpin(cx)));
            tokio::select! {
                biased;
                outcomes = written => driver.on_written(outcomes)?,
                () = clock.sleep_until(deadline) => {
                    let now = clock.now();
                    driver.expire(now, requests);
                    if now >= next_sweep {
                        driver.sweep(last_sweep);
                        last_sweep = now;
                    }
                }
                Some((request, responder)) = requests.recv(), if has_capacity => driver.handle(request, responder),
            }
        }
    }

    async fn start(node: &'a Interfaces) -> Result<Self, Interrupted> {
        let epoch = node.shared_state.read(|state| state.kafka().groups().epoch()) + 1;
        let begin = Operation::from(KafkaOperation::NewCoordinator { epoch });
        if node.proposer.propose(vec![begin.to_bytes()]).await != Ok(vec![Outcome::Recorded]) {
            return Err(Interrupted);
        }
        let cluster_id = node.catalog.cluster_id().unwrap_or_default();
        let now = node.runtime.clock.now();
        let mut coordinator = Coordinator::default();
        for (name, group) in node.shared_state.read(|state| state.kafka().groups().clone()).iter() {
            let stored = decode_group(group).unwrap_or_else(|error| {
                // Offsets are stored separately, and a group without its readers admits fewer clients, not more.
                tracing::error!(group = name, %error, "cannot read a Kafka group's membership; its members must rejoin");
                StoredGroup { header: GroupHeader::default(), members: Vec::new() }
            });
            // The positions of members from before a restore may be ahead of the restored log.
            let drops_members = stored.header.cluster_id != cluster_id;
            coordinator.load(now, name, stored, drops_members);
        }
        Ok(Self {
            node,
            epoch,
            cluster_id,
            coordinator,
            budget: OffsetBudget::new(node.max_offset_bytes),
            waiting: BTreeMap::new(),
            last_ticket: 0,
            writes: VecDeque::new(),
        })
    }

    fn now(&self) -> Instant {
        self.node.runtime.clock.now()
    }

    /// Handles the timeouts, after the requests that are queued, because those may be the heartbeats that prevent them.
    fn expire(&mut self, now: Instant, requests: &mut Requests) {
        for (request, responder) in std::iter::from_fn(|| requests.try_recv().ok()).take(MAX_QUEUED_REQUESTS) {
            self.handle(request, responder);
            self.perform_effects();
        }
        self.coordinator.expire(now);
    }

    fn handle(&mut self, request: GroupRequest, responder: Responder) {
        // A leader that is cut off must not confirm memberships that its successor may have ended.
        if !self.node.raft.is_confirmed_leader() {
            return;
        }
        let now = self.now();
        let response = match request {
            GroupRequest::Join(request, client) => return self.join(request, client, responder),
            GroupRequest::Sync(request) => {
                let ticket = self.wait(responder);
                return self.coordinator.sync(now, ticket, request);
            }
            GroupRequest::Heartbeat(membership) => {
                self.coordinator.heartbeat(now, &membership).map(|()| GroupResponse::Done)
            }
            GroupRequest::Leave { group, members } => {
                let results = self.coordinator.leave(now, &group, &members);
                // If the group is empty now, native members and offset resets must find it so after the response.
                self.perform_effects();
                return self.respond_after_writes(responder, GroupResponse::Each(results));
            }
            GroupRequest::Commit { membership, offsets, sender } => {
                match self.commit(&membership, offsets, sender.map(OffsetSender::from)) {
                    Ok((operations, commit)) => {
                        return self.write(operations, AfterWrite::RespondToCommit(responder, commit));
                    }
                    Err(error) => Err(error),
                }
            }
            GroupRequest::AddReader { group, client, topics } => {
                self.coordinator.add_reader(now, &group, &client, &topics);
                self.perform_effects();
                return self.respond_after_writes(responder, GroupResponse::Done);
            }
            GroupRequest::Describe(names) => {
                Ok(GroupResponse::Groups(names.iter().filter_map(|name| self.coordinator.describe(name)).collect()))
            }
            GroupRequest::List => Ok(GroupResponse::Groups(self.coordinator.list())),
            GroupRequest::Delete { group, audit } => match self.coordinator.delete(&group) {
                Ok(()) => {
                    let steps = self.set_group(&group, None).into_iter().chain(Operation::decode(&audit));
                    let chain = Operation::Chain { steps: steps.map(Step::Run).collect() };
                    return self.write(vec![chain.to_bytes()], AfterWrite::Respond(responder, GroupResponse::Done));
                }
                Err(error) => Err(error),
            },
        };
        // The caller may have stopped waiting.
        responder.send(response).ok();
    }

    fn wait(&mut self, responder: Responder) -> Ticket {
        self.last_ticket += 1;
        self.waiting.insert(self.last_ticket, responder);
        self.last_ticket
    }

    fn join(&mut self, request: JoinRequest, client: Client, responder: Responder) {
        if let Some(topic) = request.topics.iter().find(|topic| self.has_native_members(&request.group, topic)) {
            let problem = format!("the group has native subscribers on {topic}; stop them, or use another group");
            responder.send(Err(ErrorCode::InconsistentGroupProtocol.because(problem))).ok();
            return;
        }
        if let Err(error) = self.check_space_for(&request.group) {
            responder.send(Err(error)).ok();
            return;
        }

        let random = &self.node.runtime.random;
        let prefix = request.member.instance_id.as_ref().unwrap_or(&client.id);
        let new_id = format!("{prefix}-{:016x}{:016x}", random.u64(), random.u64());
        let ticket = self.wait(responder);
        self.coordinator.join(self.now(), Applicant { ticket, request, client, new_id });
    }

    /// Returns whether native clients subscribe to a topic, or to one of its partitions, in this group.
    fn has_native_members(&self, group: &str, topic: &str) -> bool {
        let Ok(group) = Name::new(group).map(|group| SubscriberKey::group(&group)) else { return false };
        self.node.shared_state.view(|view| {
            let partitions = view
                .state()
                .kafka()
                .topic(topic)
                .into_iter()
                .flat_map(|it| view.state().kafka().partition_channels(it));
            partitions.map(|it| &**it.name()).chain([topic]).any(|channel| view.is_subscribed(channel, &group))
        })
    }

    fn check_space_for(&self, group: &str) -> KafkaResult<()> {
        let max_groups = self.node.shared_state.read(|state| state.kafka().max_stored_groups());
        if self.coordinator.has_space_for(group, max_groups) {
            return Ok(());
        }

        Err(ErrorCode::GroupMaxSizeReached
            .because(format!("there are {max_groups} groups already; delete unused ones")))
    }

    /// Checks a commit, and returns the operations of the offsets that fit into the budget.
    fn commit(
        &mut self,
        membership: &Membership,
        offsets: Vec<OffsetToCommit>,
        sender: Option<OffsetSender>,
    ) -> KafkaResult<(Vec<Bytes>, PendingCommit)> {
        let name = membership.group.as_str();
        let group = Name::new(name).map_err(|error| ErrorCode::InvalidGroupId.because(error.to_string()))?;
        self.check_no_native_members(&group, &offsets)?;
        self.check_space_for(name)?;

        let groups = self.coordinator.count();
        let (admitted, reservation) =
            self.node.shared_state.read(|state| self.budget.admit(state, groups, name, &offsets));
        if admitted.iter().any(Result::is_ok) {
            self.coordinator.check_commit(self.now(), membership, sender.is_some())?;
            // A group that the commit has created is stored first.
            self.perform_effects();
        }
        self.budget.reserve(&reservation);

        let offsets = offsets.into_iter().zip(&admitted).filter(|(_, result)| result.is_ok());
        let operations: Vec<Bytes> =
            offsets.map(|(offset, _)| self.set_cursor(&group, offset, sender).to_bytes()).collect();
        Ok((operations, PendingCommit { group: name.to_owned(), admitted, reservation }))
    }

    /// Checks the topics of a commit. Those that the group's Kafka members subscribe to were checked when they joined.
    fn check_no_native_members(&self, group: &Name, offsets: &[OffsetToCommit]) -> KafkaResult<()> {
        let key = SubscriberKey::group(group);
        let ids: BTreeSet<u64> = offsets.iter().map(|offset| offset.topic).collect();
        let unchecked: Vec<String> = self.node.shared_state.read(|state| {
            let topics = ids.iter().filter_map(|id| state.channel_by_id(ChannelId(*id)));
            topics.filter(|it| !state.kafka().has_members(it.name(), &key)).map(|it| it.name().to_string()).collect()
        });

        if unchecked.iter().any(|topic| self.has_native_members(group.as_str(), topic)) {
            return Err(ErrorCode::UnknownMemberId.because("the group has native subscribers on the topic"));
        }
        Ok(())
    }

    fn set_cursor(&self, group: &Name, offset: OffsetToCommit, sender: Option<OffsetSender>) -> Operation {
        let OffsetToCommit { topic, partition, offset, metadata, audit } = offset;
        let topic = ChannelId(topic);
        let commit = SetCursor { epoch: self.epoch, topic, partition, group: group.clone(), offset, metadata, sender };
        let commit = Operation::from(KafkaOperation::SetCursor(commit));

        match Operation::decode(&audit) {
            Ok(record) => Operation::Chain { steps: vec![Step::Run(commit), Step::Run(record)] },
            Err(_) => commit,
        }
    }

    fn sweep_interval(&self) -> Duration {
        if self.coordinator.count() >= CROWDED_GROUPS { CROWDED_SWEEP_INTERVAL } else { SWEEP_INTERVAL }
    }

    /// Deletes the groups that have no offsets, not even pending ones, and were not used since `time`.
    fn sweep(&mut self, time: Instant) {
        let unused = self.coordinator.unused_since(time);
        if unused.is_empty() {
            return;
        }

        let mut committed = self.node.shared_state.read(committed_topics);
        self.node.shared_state.read(|state| {
            for (_, _, group) in state.kafka().transactions().open().flat_map(|(_, open)| open.offsets()) {
                committed.entry(group.to_owned()).or_default();
            }
        });
        for (_, then) in &self.writes {
            if let AfterWrite::RespondToCommit(_, commit) = then {
                committed.entry(commit.group.clone()).or_default();
            }
        }

        for name in unused.iter().filter(|name| !committed.contains_key(*name)).take(MAX_PENDING_WRITES / 2) {
            if let Some(delete) = self.coordinator.delete(name).ok().and_then(|()| self.set_group(name, None)) {
                self.write(vec![delete.to_bytes()], AfterWrite::Nothing);
            }
        }
    }

    fn set_group(&self, name: &str, group: Option<Group>) -> Option<Operation> {
        Some(KafkaOperation::SetGroup { epoch: self.epoch, name: Name::new(name).ok()?, group }.into())
    }

    fn write(&mut self, operations: Vec<Bytes>, then: AfterWrite) {
        self.writes.push_back((self.node.proposer.propose(operations), then));
    }

    fn respond_after_writes(&mut self, responder: Responder, response: GroupResponse) {
        // A submission without operations completes as soon as it is the oldest.
        self.write(Vec::new(), AfterWrite::Respond(responder, response));
    }

    fn perform_effects(&mut self) {
        for effect in self.coordinator.take_effects() {
            match effect {
                Effect::Respond(ticket, response) => {
                    if let Some(responder) = self.waiting.remove(&ticket) {
                        responder.send(response).ok();
                    }
                }
                Effect::Store { name, write, group } => {
                    let operation = self.set_group(&name, Some(self.encode(group)));
                    let operations = operation.iter().map(Operation::to_bytes).collect();
                    self.write(operations, AfterWrite::Report { group: name, write });
                }
            }
        }
    }

    fn encode(&self, StoredGroup { header, members }: StoredGroup) -> Group {
        let header = GroupHeader { cluster_id: self.cluster_id.clone(), ..header };
        let topics: BTreeSet<&String> = members.iter().flat_map(|member| &member.topics).collect();
        Group {
            header: serde_json::to_vec(&header).unwrap_or_default().into(),
            topics: topics.into_iter().cloned().collect(),
            members: members.iter().map(|member| serde_json::to_vec(member).unwrap_or_default().into()).collect(),
        }
    }

    /// Completes the oldest write.
    fn on_written(&mut self, outcomes: Result<Vec<Outcome>, Unavailable>) -> Result<(), Interrupted> {
        debug_assert!(!self.writes.is_empty(), "outcomes have arrived without a write");

        let outcomes = outcomes.map_err(|_| Interrupted)?;
        if outcomes.contains(&Outcome::Rejected(OperationError::Fenced)) {
            return Err(Interrupted);
        }
        let mut results = outcomes.into_iter().map(|outcome| accepted(outcome).map(drop));
        match self.writes.pop_front().map_or(AfterWrite::Nothing, |(_, then)| then) {
            AfterWrite::Report { group, write } => {
                self.coordinator.stored(self.now(), &group, write, results.next().unwrap_or(Ok(())));
            }
            AfterWrite::RespondToCommit(responder, PendingCommit { mut admitted, reservation, .. }) => {
                self.budget.release(&reservation);

                for result in admitted.iter_mut().filter(|result| result.is_ok()) {
                    *result = results.next().unwrap_or_else(|| Err(unavailable()));
                }
                responder.send(Ok(GroupResponse::Each(admitted))).ok();
            }
            AfterWrite::Respond(responder, response) => {
                drop(responder.send(results.next().unwrap_or(Ok(())).map(|()| response)));
            }
            AfterWrite::Nothing => {}
        }

        debug_assert!(
            !self.writes.is_empty() || !self.budget.has_reservations(),
            "space for offsets stays reserved although no commit is in progress"
        );
        Ok(())
    }
}

fn decode_group(group: &Group) -> serde_json::Result<StoredGroup> {
    // A group that has only committed offsets has no header.
    let header = if group.header.is_empty() { GroupHeader::default() } else { serde_json::from_slice(&group.header)? };
    let members = group.members.iter().map(|member| serde_json::from_slice(member));

    Ok(StoredGroup { header, members: members.collect::<Result<_, _>>()? })
}
