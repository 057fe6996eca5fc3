//! The consume-transform-produce loop. The members of one group copy the input to the output, each with a transactional
//! id of its own, so only the group's generation and its pending offsets keep two of them from copying a record twice.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kubemq_port_kafka::types::{
    Assignment, ErrorCode, Isolation, JoinRequest, JoinResponse, KafkaResult, MemberIdentity, Membership, Protocol,
    SyncRequest,
};

use super::model::RecordId;
use super::producer::{Interruption, MAX_TIMEOUT, Producer};
use super::{Actor, INPUT, MAX_PARTITIONS, OUTPUT, Partition};
use crate::run::PlantedBug;

pub(super) const PROCESSORS: &str = "processors";
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// Shorter than a transaction may be, so that a partition can move while its offset is pending.
const REBALANCE_TIMEOUT: Duration = Duration::from_millis(500);

/// A member with its partitions, some of which may not exist yet.
struct Assigned {
    membership: Membership,
    partitions: Vec<i32>,
}

impl Actor {
    /// Runs the loop until the time is up, and starts again whenever its process has crashed or is fenced.
    pub(super) async fn process(self) -> Result<(), String> {
        while self.client.is_running() {
            let name = format!("processor-{}", self.client.number);
            let mut producer = Producer::start(&self, name, MAX_TIMEOUT.as_millis() as i32).await?;
            let mut member = MemberIdentity::default();
            let mut is_alive = true;

            while is_alive && self.client.is_running() {
                match self.join(&mut member).await {
                    Ok(assigned) => is_alive = self.run_generation(&mut producer, &assigned).await?,
                    Err(error) if error.code == ErrorCode::UnknownMemberId => member.member_id.clear(),
                    Err(error) if is_rebalance(error.code) => {}
                    Err(error) => return Err(format!("a processor could not join its group: {error:?}")),
                }
            }
            self.client.sleep_up_to(1_000).await;
        }
        Ok(())
    }

    async fn join(&self, member: &mut MemberIdentity) -> KafkaResult<Assigned> {
        let joined = loop {
            let request = JoinRequest {
                group: PROCESSORS.to_owned(),
                member: member.clone(),
                requires_member_id: true,
                session_timeout: SESSION_TIMEOUT,
                rebalance_timeout: REBALANCE_TIMEOUT,
                protocol_type: "consumer".to_owned(),
                // A change of the metadata makes the group rebalance.
                protocols: vec![Protocol {
                    name: "any".to_owned(),
                    metadata: self.client.rng.u64().to_string().into(),
                }],
                topics: vec![INPUT.to_owned()],
            };
            let joining = self.client.until_done(|kafka| {
                let request = request.clone();
                async move { kafka.groups().join_group(request).await }
            });

            match joining.await? {
                JoinResponse::MemberIdRequired(id) => member.member_id = id,
                JoinResponse::Joined(joined) => break joined,
            }
        };

        // The partitions move in each generation.
        let owner = |partition: &u8| (usize::from(*partition) + joined.generation as usize) % joined.members.len();
        let assignments = joined.members.iter().enumerate().map(|(index, other)| Assignment {
            member_id: other.member.member_id.clone(),
            assignment: (0..MAX_PARTITIONS as u8).filter(|partition| owner(partition) == index).collect::<Bytes>(),
        });
        let membership =
            Membership { group: PROCESSORS.to_owned(), generation: joined.generation, member: member.clone() };
        let request = SyncRequest {
            membership: membership.clone(),
            assignments: assignments.collect(),
            ..SyncRequest::default()
        };

        let syncing = self.client.until_done(|kafka| {
            let request = request.clone();
            async move { kafka.groups().sync_group(request).await }
        });
        let partitions = syncing.await?.assignment.iter().map(|partition| (*partition).into()).collect();
        Ok(Assigned { membership, partitions })
    }

    /// Processes records for a while, or until the group rebalances. Returns false if the process ends.
    async fn run_generation(&self, producer: &mut Producer, assigned: &Assigned) -> Result<bool, String> {
        let mut positions = BTreeMap::new();

        for _ in (0..=self.client.below(40)).take_while(|_| self.client.is_running()) {
            let from = self.any_partition(&[INPUT]);
            if assigned.partitions.contains(&from.number)
                && let Some(result) = self.process_batch(producer, &assigned.membership, from, &mut positions).await?
                && !producer.recover(result).await
            {
                return Ok(false);
            }

            self.client.sleep_up_to(80).await;
            let heartbeat = self.client.until_done(|kafka| {
                let membership = assigned.membership.clone();
                async move { kafka.groups().heartbeat(membership).await }
            });
            if heartbeat.await.is_err() {
                break;
            }
        }
        Ok(true)
    }

    /// Copies the next records of a partition in one transaction, if there are any. Returns how that ended.
    async fn process_batch(
        &self,
        producer: &mut Producer,
        membership: &Membership,
        from: Partition,
        positions: &mut BTreeMap<Partition, i64>,
    ) -> Result<Option<Result<(), Interruption>>, String> {
        let position = match positions.get(&from) {
            Some(position) => Some(*position),
            None => self.stable_group_offset(PROCESSORS, from).await?.map(|offset| offset.max(0)),
        };
        let Some(position) = position else { return Ok(None) };
        positions.insert(from, position);

        let fetched = self.fetch(self.client.node(), from, position, Isolation::ReadCommitted, 8 << 10).await?;
        let Some(fetched) = fetched.filter(|fetched| fetched.next_offset > position) else { return Ok(None) };

        let transaction = producer.begin();
        let sources: Vec<Option<RecordId>> = fetched.records.into_iter().map(Some).collect();
        let copy = async {
            for batch in sources.chunks(8) {
                producer.send(self.any_partition(&[OUTPUT]), batch).await?;
            }
            producer.send_offset(membership, from, fetched.next_offset).await?;
            self.client.sleep_up_to(if self.one_in(12) { 2_000 } else { 20 }).await;
            producer.finish().await
        };
        let result = copy.await;

        // Unless it knows that it has committed, a processor goes back to the group's offset.
        match self.model.lock().is_acknowledged(transaction) {
            true => positions.insert(from, fetched.next_offset),
            false => positions.remove(&from),
        };
        Ok(Some(result))
    }

    /// Does what OffsetFetch does with `require_stable`. Returns `None` while an offset is pending.
    pub(super) async fn stable_group_offset(&self, group: &str, partition: Partition) -> Result<Option<i64>, String> {
        let waits = !self.plants(PlantedBug::IgnoredPendingOffset);
        let reading = self.client.until_done(|kafka| {
            let group = group.to_owned();
            async move {
                if waits && kafka.offsets().pending_partitions(&group).await?.contains(&partition.at()) {
                    return Ok(None);
                }
                Ok(Some(kafka.offsets().committed_offsets(&group, &[partition.at()]).await?.remove(0)?.offset))
            }
        });

        reading.await.map_err(|error| format!("the offset of {group} was not read: {error:?}"))
    }
}

fn is_rebalance(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress)
}
