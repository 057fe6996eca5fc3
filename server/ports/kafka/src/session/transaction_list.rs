//! Lists and describes transactional ids and producers, for Kafka's tools.

use kubemq_broker::{ActiveProducer, Ending, Kind, State, TransactionalId};
use kubemq_gateway::key_hash;
use kubemq_policy::access::Action;

use super::transactions::{KafkaTransactions, needed_rights, producer_of};
use super::{locate, signed};
use crate::session::types::{
    ErrorCode, KafkaResult, ProducerDescription, TopicPartition, TransactionDescription, TransactionPhase,
};

const DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;
/// Kafka's tools retry it at the same node.
const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

impl KafkaTransactions<'_> {
    /// Returns the transactional ids that the caller may use, by name. Clients join the lists of all nodes, so only the
    /// nodes at the leader's address have any.
    ///
    /// # Errors
    ///
    /// If there is no leader.
    pub async fn list_transactions(self) -> KafkaResult<Vec<TransactionDescription>> {
        self.kafka.barrier(UNAVAILABLE).await?;
        if !self.kafka.metadata().has_address_of_leader() || self.kafka.check_any_topic(Action::Send, DENIED).is_err() {
            return Ok(Vec::new());
        }

        let access = &self.kafka.session.caller.access;
        let client = key_hash(&self.kafka.client);
        let may_use = |id: &&TransactionalId| {
            let needed = if access.is_limited() {
                self.kafka.read(|state| needed_rights(state, id, client))
            } else {
                Vec::new()
            };
            needed.iter().all(|(topic, action)| access.allows(&self.kafka.client, Kind::EventsStore, topic, *action))
        };

        // The copy shares the table, and keeps the lock free meanwhile.
        let transactions = self.kafka.read(|state| state.kafka().transactions().clone());
        Ok(transactions.iter().filter(may_use).map(|id| self.summarize(id)).collect())
    }

    /// Describes transactional ids with the partitions of their open transactions.
    pub async fn describe_transactions(self, names: &[String]) -> Vec<KafkaResult<TransactionDescription>> {
        let barrier = self.kafka.barrier(UNAVAILABLE).await;
        let transactions = self.kafka.read(|state| state.kafka().transactions().clone());

        let describe = |name: &String| {
            barrier.clone()?;
            self.kafka.check_any_topic(Action::Send, DENIED)?;
            self.check_id(|state| state.kafka().transactions().get(name))?;

            let unknown = || ErrorCode::TransactionalIdNotFound.because("the transactional id does not exist");
            let id = transactions.get(name).ok_or_else(unknown)?;
            let mut partitions = self.kafka.read(|state| open_partitions(state, id));
            partitions.retain(|at| self.kafka.may_see(&at.topic));
            Ok(TransactionDescription { partitions, ..self.summarize(id) })
        };
        names.iter().map(describe).collect()
    }

    /// Describes the producers of partitions. Kafka requires `Read` for that, but a sink that looks for its own open
    /// transactions may have only `Send`.
    pub async fn describe_producers(self, partitions: &[TopicPartition]) -> Vec<KafkaResult<Vec<ProducerDescription>>> {
        let barrier = self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await;

        let describe = |at: &TopicPartition| -> KafkaResult<Vec<ProducerDescription>> {
            self.kafka.check_visible(&at.topic)?;
            barrier.clone()?;

            let producers = self.kafka.read(|state| {
                locate(state, at).map(|found| state.kafka().active_producers(found.topic, found.number))
            })?;
            Ok(producers.iter().map(|producer| self.describe_producer(producer)).collect())
        };
        partitions.iter().map(describe).collect()
    }

    fn describe_producer(self, active: &ActiveProducer) -> ProducerDescription {
        ProducerDescription {
            id: signed(active.producer.id),
            epoch: active.producer.epoch.into(),
            last_sequence: active.last_sequence.cast_signed(),
            last_timestamp: self.kafka.service.timestamp_of(active.last_stored_at),
            transaction_start: active.transaction_start.map(signed),
        }
    }

    fn summarize(self, id: &TransactionalId) -> TransactionDescription {
        let began_at = id.open.as_ref().map(|open| open.began_at);
        let phase = match (began_at, id.last_ending) {
            (Some(_), _) => TransactionPhase::Ongoing,
            (None, None) => TransactionPhase::Empty,
            (None, Some(Ending::Committed)) => TransactionPhase::CompleteCommit,
            (None, Some(_)) => TransactionPhase::CompleteAbort,
        };

        TransactionDescription {
            producer: producer_of(&id.name, id.producer),
            phase,
            timeout_ms: id.timeout_ms,
            began_at: began_at.map(|time| self.kafka.service.timestamp_of(time)),
            age_ms: began_at.map(|time| self.kafka.service.time.now().0.saturating_sub(time) / 1_000_000),
            partitions: Vec::new(),
        }
    }
}

fn open_partitions(state: &State, id: &TransactionalId) -> Vec<TopicPartition> {
    let partitions = id.open.iter().flat_map(|open| open.partitions());
    let named = partitions.filter_map(|(topic, partition)| {
        Some(TopicPartition { topic: state.channel_by_id(topic)?.name().to_string(), partition: partition.into() })
    });

    named.collect()
}
