//! Members of two groups. In `workers` they come and go, consume and commit. The only member of `steady` just sends
//! heartbeats, and no fault may make it rebalance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{KafkaOperation, Name, Operation, SetCursor};
use kubemq_port_kafka::KafkaSession;
use kubemq_port_kafka::types::{
    Assignment, CommittedOffset, ErrorCode, JoinRequest, JoinResponse, KafkaError, MemberIdentity, Membership,
    Protocol, SyncRequest,
};

use super::{CALL_TIMEOUT, KafkaClient, PARTITIONS, Position, TOPIC, at};
use crate::run::PlantedBug;

const WORKERS: &str = "workers";
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const STEADY_SESSION_TIMEOUT: Duration = Duration::from_secs(1_800);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(2);

/// One attempt to commit an offset. Its index among those of its partition is its metadata.
struct Commit {
    generation: i32,
    offset: i64,
    is_acknowledged: bool,
}

/// What the members of `workers` have observed.
#[derive(Default)]
pub(super) struct GroupHistory {
    /// The member that got each partition in each generation.
    owners: BTreeMap<(i32, i32), String>,
    commits: BTreeMap<i32, Vec<Commit>>,
    consumed: BTreeSet<Position>,
}

impl GroupHistory {
    fn latest_generation(&self) -> i32 {
        self.owners.last_key_value().map_or(0, |((generation, _), _)| *generation)
    }

    fn last_acknowledged(&self, partition: i32) -> Option<usize> {
        self.commits.get(&partition)?.iter().rposition(|commit| commit.is_acknowledged)
    }

    /// Checks an offset that was requested after the commit with index `acknowledged` had been acknowledged.
    fn check_committed(&self, found: &CommittedOffset, acknowledged: Option<usize>) -> Result<(), String> {
        let commits = self.commits.get(&found.at.partition).map_or(&[][..], Vec::as_slice);
        let index: Option<usize> = found.metadata.parse().ok();
        let is_valid = match (index.and_then(|index| commits.get(index)), acknowledged) {
            (None, acknowledged) => found.offset == -1 && acknowledged.is_none(),
            (Some(commit), _) if commit.offset != found.offset => false,
            // A commit without a response may be applied late, but only within its generation.
            (Some(commit), Some(later)) if index < Some(later) => {
                !commit.is_acknowledged && commit.generation == commits[later].generation
            }
            (Some(_), _) => true,
        };
        if is_valid { Ok(()) } else { Err(format!("{found:?} undoes the acknowledged commit {acknowledged:?}")) }
    }

    /// Checks that the group skipped none of the records. Returns the number of its generations.
    pub(super) fn check_all_consumed(&self, records: usize) -> Result<i32, String> {
        if self.consumed.len() != records {
            return Err(format!("the group consumed {} of {records} records", self.consumed.len()));
        }
        Ok(self.latest_generation())
    }
}

/// A member with its partitions.
struct Assigned {
    membership: Membership,
    partitions: Vec<i32>,
}

impl KafkaClient {
    pub(super) async fn join_steady_group(&self) -> Membership {
        let mut member = MemberIdentity { member_id: String::new(), instance_id: Some("only".to_owned()) };
        loop {
            if let Some(assigned) = self.rebalance("steady", &mut member, STEADY_SESSION_TIMEOUT).await {
                return assigned.membership;
            }
        }
    }

    pub(super) async fn stay_in_group(self, membership: Membership) {
        let mut is_confirmed = false;
        while self.client.is_running() || !is_confirmed {
            self.client.sleep_up_to(300).await;
            let membership = membership.clone();
            let heartbeat = |kafka: KafkaSession| async move { kafka.groups().heartbeat(membership).await };
            is_confirmed = self.call_or_fail("a heartbeat in a group without changes", heartbeat).await.is_some();
        }
    }

    /// Takes part in `workers` until the time is up. Now and then the member leaves, or vanishes and starts again.
    pub(super) async fn consume_in_group(self) {
        let instance_id = (self.client.number == 1).then(|| "static".to_owned());
        let mut member = MemberIdentity { member_id: String::new(), instance_id };
        while self.client.is_running() {
            let Some(assigned) = self.rebalance(WORKERS, &mut member, SESSION_TIMEOUT).await else { continue };
            let rounds = 1 + self.client.rng.below(60);
            if self.consume(&assigned, rounds).await.is_some() {
                if self.client.rng.below(3) > 0 {
                    let leaving = vec![member.clone()];
                    self.call(|kafka| async move { kafka.groups().leave_group(WORKERS, leaving).await }).await;
                }
                member.member_id.clear();
                self.client.sleep_up_to(1_000).await;
            }
        }
    }

    /// Joins `workers` after the faults, and consumes until all partitions are at their ends.
    pub(super) async fn consume_the_rest(&self) {
        let mut member = MemberIdentity::default();
        loop {
            let Some(assigned) = self.rebalance(WORKERS, &mut member, SESSION_TIMEOUT).await else { continue };
            let has_all = assigned.partitions.len() == PARTITIONS as usize;
            if self.consume(&assigned, 3).await == Some(true) && has_all {
                return;
            }
        }
    }

    /// Joins a group and gets an assignment. Returns `None` if the member must try again.
    async fn rebalance(&self, group: &str, member: &mut MemberIdentity, session_timeout: Duration) -> Option<Assigned> {
        let request = JoinRequest {
            group: group.to_owned(),
            member: member.clone(),
            requires_member_id: true,
            session_timeout,
            rebalance_timeout: REBALANCE_TIMEOUT,
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol { name: "round-robin".to_owned(), metadata: Bytes::new() }],
            topics: vec![TOPIC.to_owned()],
        };
        let joined = self.call(|kafka| async move { kafka.groups().join_group(request).await }).await?;
        let joined = match joined.map_err(|error| self.on_group_error(&error, member)).ok()? {
            JoinResponse::MemberIdRequired(id) => {
                member.member_id = id;
                return None;
            }
            JoinResponse::Joined(joined) => joined,
        };
        member.member_id = joined.member_id;
        let partitions = if joined.members.is_empty() { 0 } else { self.partition_count().await? };
        let assignments = joined.members.iter().enumerate().map(|(index, other)| {
            let own: Vec<u8> = (0..partitions as u8).skip(index).step_by(joined.members.len()).collect();
            Assignment { member_id: other.member.member_id.clone(), assignment: own.into() }
        });
        let membership = Membership { group: group.to_owned(), generation: joined.generation, member: member.clone() };
        let request = SyncRequest {
            membership: membership.clone(),
            assignments: assignments.collect(),
            ..SyncRequest::default()
        };
        let synced = self.call(|kafka| async move { kafka.groups().sync_group(request).await }).await?;
        let synced = synced.map_err(|error| self.on_group_error(&error, member)).ok()?;
        Some(Assigned {
            membership,
            partitions: synced.assignment.iter().map(|partition| (*partition).into()).collect(),
        })
    }

    fn on_group_error(&self, error: &KafkaError, member: &mut MemberIdentity) {
        match error.code {
            // A static member is fenced if a join for which it got no response has succeeded.
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => member.member_id.clear(),
            ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress => {}
            _ => self.fail(format!("a member got {error:?}")),
        }
    }

    /// Consumes from the committed offsets for some rounds. Returns `None` if the member must rejoin before that, and
    /// otherwise whether it has reached the end of its partitions.
    async fn consume(&self, assigned: &Assigned, rounds: u64) -> Option<bool> {
        let membership = &assigned.membership;
        let name = membership.member.instance_id.as_ref().unwrap_or(&membership.member.member_id);
        let mut positions = Vec::new();
        for partition in &assigned.partitions {
            let before = self.history.lock().group.owners.insert((membership.generation, *partition), name.clone());
            if before.is_some_and(|before| before != *name) {
                self.fail(format!("partition {partition} has two members in generation {}", membership.generation));
            }
            positions.push((*partition, self.committed(*partition).await?));
        }
        let mut is_at_end = false;
        for _ in 0..rounds {
            is_at_end = true;
            for position in &mut positions {
                let fetched = self.fetch(*position).await;
                is_at_end &= fetched.as_ref().is_some_and(|fetched| fetched.next_offset == fetched.high_watermark);
                if let Some(fetched) = fetched.filter(|fetched| !fetched.records.is_empty()) {
                    let offsets = fetched.records.iter().map(|record| (position.0, record.offset));
                    self.history.lock().group.consumed.extend(offsets);
                    position.1 = fetched.next_offset;
                    self.commit(membership, *position).await;
                }
            }
            self.client.sleep_up_to(100).await;
            let membership = membership.clone();
            if let Some(Err(error)) = self.call(|kafka| async move { kafka.groups().heartbeat(membership).await }).await
            {
                // The next join tells the member whether it has lost its id.
                self.on_group_error(&error, &mut MemberIdentity::default());
                return None;
            }
        }
        Some(is_at_end)
    }

    async fn committed(&self, partition: i32) -> Option<i64> {
        if self.client.scenario.planted_bug == PlantedBug::UnfencedCommit {
            self.repeat_first_commit(partition).await;
        }
        let acknowledged = self.history.lock().group.last_acknowledged(partition);
        let read = |kafka: KafkaSession| async move {
            kafka.offsets().committed_offsets(WORKERS, &[at(partition)]).await?.remove(0)
        };
        let found = self.call_or_fail("a request for an offset", read).await?;
        let checked = self.history.lock().group.check_committed(&found, acknowledged);
        self.client.scenario.check(checked);
        Some(found.offset.max(0))
    }

    async fn commit(&self, membership: &Membership, (partition, offset): Position) {
        let generation = membership.generation;
        let (index, latest_generation) = {
            let group = &mut self.history.lock().group;
            let commits = group.commits.entry(partition).or_default();
            commits.push(Commit { generation, offset, is_acknowledged: false });
            (commits.len() - 1, group.latest_generation())
        };
        let membership = membership.clone();
        let offsets = vec![CommittedOffset { at: at(partition), offset, metadata: index.to_string() }];
        match self
            .call(|kafka| async move { kafka.offsets().commit_offsets(membership, offsets).await.remove(0) })
            .await
        {
            Some(Ok(())) if generation < latest_generation => {
                self.fail(format!("a commit of generation {generation} was accepted in {latest_generation}"));
            }
            Some(Ok(())) => {
                self.history.lock().group.commits.entry(partition).or_default()[index].is_acknowledged = true
            }
            Some(Err(error)) => self.on_group_error(&error, &mut MemberIdentity::default()),
            None => {}
        }
    }

    /// Plants a bug: applies an old commit again, as if the write of a deposed coordinator had not been fenced.
    async fn repeat_first_commit(&self, partition: i32) -> Option<()> {
        let offset = self.history.lock().group.commits.get(&partition)?.first()?.offset.unsigned_abs();
        let submit = self.client.scenario.cluster.call(self.client.node(), CALL_TIMEOUT, |running| async move {
            let replica = running.node.replica();
            let (epoch, topic) = replica
                .shared_state()
                .read(|state| Some((state.kafka().groups().epoch(), state.kafka().topic(TOPIC)?.id())))?;
            let group = Name::new(WORKERS).ok()?;
            let commit = SetCursor {
                epoch,
                topic,
                partition: partition as u16,
                group,
                offset,
                metadata: "0".to_owned(),
                sender: None,
            };
            replica.proposer().submit(vec![Operation::from(KafkaOperation::SetCursor(commit)).to_bytes()]).await.ok()
        });
        submit.await?.map(drop)
    }
}
