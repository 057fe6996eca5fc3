//! Beginning and ending transactions. The state machine decides every outcome, so any node serves these calls.
//!
//! The policy has no rules for transactional ids. An id belongs to the client that initialized it last, and to any other
//! that could have made its last transaction.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::limits::MAX_NAME_BYTES;
use kubemq_broker::{
    KeyHash, Name, Operation, OperationError, Outcome, ProducerEpoch, RequestOrigin, State, TransactionOperation,
    TransactionalId,
};
use kubemq_gateway::key_hash;
use kubemq_policy::access::Action;

use super::{KafkaSession, accepted, locate, rejected, signed};
use crate::session::types::{ErrorCode, KafkaResult, TopicPartition, TransactionalProducer};

/// Clients retry it after they have looked for the coordinator again.
const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorNotAvailable;
/// Every client gives up at once on it, whereas librdkafka retries an unsupported version.
const DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;

/// The calls about transactions.
#[derive(Clone, Copy)]
pub struct KafkaTransactions<'a> {
    pub(super) kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls about transactions.
    #[must_use]
    pub fn transactions(&self) -> KafkaTransactions<'_> {
        KafkaTransactions { kafka: self }
    }
}

impl KafkaTransactions<'_> {
    /// Aborts the open transaction of a transactional id, fences its producer, and returns the new one.
    ///
    /// # Errors
    ///
    /// If the timeout is not positive or exceeds `max_timeout`, another producer has fenced the stated one, the call is
    /// not allowed, or there is no leader.
    pub async fn init_transactions(
        self,
        stated: &TransactionalProducer,
        timeout_ms: i32,
        max_timeout: Duration,
    ) -> KafkaResult<TransactionalProducer> {
        let name = name_of(stated)?;
        let timeout_ms =
            u32::try_from(timeout_ms).ok().filter(|it| (1..=max_timeout.as_millis()).contains(&(*it).into()));
        let timeout_ms = timeout_ms.ok_or_else(|| {
            ErrorCode::InvalidTransactionTimeout.because(format!(
                "transaction.timeout.ms must be from 1 to {}; lower it, or raise the broker's kafka.maxTransactionTimeout",
                max_timeout.as_millis()
            ))
        })?;
        self.admit_id(&stated.name).await?;

        // A node with a full index still fences producers, because that ends their transactions.
        if let Some(error) = self.kafka.gateway().arrivals().full_index_error()
            && self.kafka.read(|state| state.kafka().transactions().get(&stated.name).is_none())
        {
            return Err(UNAVAILABLE.because(error.to_string()));
        }

        let min_id = self.kafka.producer().min_producer_id();
        let init = TransactionOperation::Init {
            name,
            client: key_hash(&self.kafka.client),
            timeout_ms,
            min_id,
            stated: epoch_of(stated),
            origin: RequestOrigin::UNCHECKED,
        };
        self.start_epoch(&stated.name, init).await
    }

    /// Begins a transaction, unless one is open. If one partition cannot be written, the others fail too.
    pub async fn add_partitions(
        self,
        producer: &TransactionalProducer,
        partitions: &[TopicPartition],
    ) -> Vec<KafkaResult<()>> {
        let is_known = self.kafka.read(|state| partitions.iter().all(|at| locate(state, at).is_ok()));
        if !is_known && let Err(error) = self.kafka.barrier(UNAVAILABLE).await {
            return vec![Err(error); partitions.len()];
        }

        let check = |at: &TopicPartition| {
            self.kafka.check(&at.topic, Action::Send)?;
            self.kafka.read(|state| locate(state, at).map(drop))
        };
        let results: Vec<KafkaResult<()>> = partitions.iter().map(check).collect();

        let common = match results.iter().all(Result::is_ok) {
            true => self.begin_transaction(producer).await,
            false => Err(ErrorCode::OperationNotAttempted.because("another partition was rejected")),
        };
        results.into_iter().map(|result| result.and_then(|()| common.clone())).collect()
    }

    /// Begins a transaction that is to commit offsets of a group, unless one is open.
    ///
    /// # Errors
    ///
    /// If the producer is fenced, too many transactions are open, the call is not allowed, or there is no leader.
    pub async fn add_group(self, producer: &TransactionalProducer, group: &str) -> KafkaResult<()> {
        self.kafka.groups().check_group(group)?;
        self.begin_transaction(producer).await
    }

    /// Commits or aborts the open transaction. Repeating the last outcome succeeds.
    ///
    /// # Errors
    ///
    /// If the producer is fenced or has no open transaction, or the call is not allowed. After a retriable error, the
    /// outcome is unknown.
    pub async fn end_transaction(self, producer: &TransactionalProducer, commits: bool) -> KafkaResult<()> {
        let producer = self.admit_producer(producer).await?;

        self.run(TransactionOperation::End { producer, commits, origin: RequestOrigin::UNCHECKED }).await.map(drop)
    }

    /// Like [`Self::end_transaction`], and returns the producer of the next transaction, as in transaction version 2. An
    /// abort needs no open transaction. Until all nodes are upgraded, the producer keeps its epoch and the result is `None`.
    ///
    /// # Errors
    ///
    /// As [`Self::end_transaction`].
    pub async fn end_epoch(
        self,
        stated: &TransactionalProducer,
        commits: bool,
    ) -> KafkaResult<Option<TransactionalProducer>> {
        // The client may have learned of the level from a node that is ahead of this one.
        if !self.kafka.service.supports_transaction_epochs() {
            self.kafka.barrier(UNAVAILABLE).await?;
        }
        if !self.kafka.service.supports_transaction_epochs() {
            return self.end_transaction(stated, commits).await.map(|()| None);
        }

        let producer = self.admit_producer(stated).await?;
        let min_id = self.kafka.producer().min_producer_id();
        let end = TransactionOperation::EndEpoch { name: name_of(stated)?, producer, commits, min_id };

        self.start_epoch(&stated.name, end).await.map(Some)
    }

    /// Runs an operation that gives a transactional id its next producer.
    async fn start_epoch(self, name: &str, operation: TransactionOperation) -> KafkaResult<TransactionalProducer> {
        match self.run(operation).await? {
            Outcome::Initialized { producer } => Ok(producer_of(name, producer)),
            _ => Err(UNAVAILABLE.because("no producer id was issued")),
        }
    }

    /// Returns whether this node knows of an open transaction of the producer.
    pub(super) fn is_open(self, producer: ProducerEpoch) -> bool {
        self.kafka.read(|state| {
            state
                .kafka()
                .transactions()
                .of_producer(producer.id)
                .is_some_and(|id| id.producer == producer && id.open.is_some())
        })
    }

    async fn begin_transaction(self, producer: &TransactionalProducer) -> KafkaResult<()> {
        let producer = self.admit_producer(producer).await?;

        // Clients call this for each further partition, and a read is much cheaper than a write.
        if self.is_open(producer) {
            self.kafka.barrier(UNAVAILABLE).await?;
            if self.is_open(producer) {
                return Ok(());
            }
        }

        let begin = TransactionOperation::Begin { producer, origin: RequestOrigin::UNCHECKED };
        self.run(begin).await.map(drop)
    }

    async fn run(self, operation: TransactionOperation) -> KafkaResult<Outcome> {
        accepted(self.kafka.commit(vec![Operation::from(operation).to_bytes()], UNAVAILABLE).await?)
    }

    /// Checks that the caller may act as a producer. Whether that is fenced is left to the state machine.
    pub(super) async fn admit_producer(self, stated: &TransactionalProducer) -> KafkaResult<ProducerEpoch> {
        self.admit_id(&stated.name).await?;

        let unknown = || rejected(OperationError::UnknownProducer);
        let producer = epoch_of(stated).ok_or_else(unknown)?;
        let is_foreign = self.kafka.read(|state| {
            state.kafka().transactions().of_producer(producer.id).is_some_and(|id| *id.name != *stated.name)
        });
        if is_foreign { Err(unknown()) } else { Ok(producer) }
    }

    /// Checks that the caller may use an id.
    async fn admit_id(self, name: &str) -> KafkaResult<()> {
        self.kafka.check_any_topic(Action::Send, DENIED)?;
        if self.kafka.session.caller.access.is_limited() {
            self.kafka.barrier(UNAVAILABLE).await?;
        }

        self.check_id(|state| state.kafka().transactions().get(name))
    }

    /// Checks that the caller may use an id, if that exists.
    pub(super) fn check_id(self, find: impl FnOnce(&State) -> Option<&TransactionalId>) -> KafkaResult<()> {
        if !self.kafka.session.caller.access.is_limited() {
            return Ok(());
        }

        let client = key_hash(&self.kafka.client);
        let needed =
            self.kafka.read(|state| find(state).map(|id| needed_rights(state, id, client)).unwrap_or_default());
        needed.iter().try_for_each(|(topic, action)| self.kafka.check(topic, *action)).map_err(|_| {
            DENIED.because(
                "another client has used the transactional id on topics that this one may not use; take another id",
            )
        })
    }
}

/// Returns what the policy must allow a client, given by its hash, before it may use an id.
pub(super) fn needed_rights(state: &State, id: &TransactionalId, client: KeyHash) -> Vec<(Arc<str>, Action)> {
    if id.client == client {
        return Vec::new();
    }

    let written = id.topics.iter().map(|topic| (topic, Action::Write));
    let all = written.chain(id.offset_topics.iter().map(|topic| (topic, Action::Read)));
    all.filter_map(|(topic, action)| Some((Arc::clone(state.channel_by_id(*topic)?.name()), action))).collect()
}

pub(super) fn producer_of(name: &str, producer: ProducerEpoch) -> TransactionalProducer {
    TransactionalProducer { name: name.to_owned(), id: signed(producer.id), epoch: producer.epoch.cast_signed() }
}

fn name_of(producer: &TransactionalProducer) -> KafkaResult<Name> {
    Name::new(&producer.name).map_err(|_| DENIED.because(format!("a transactional id has 1 to {MAX_NAME_BYTES} bytes")))
}

fn epoch_of(producer: &TransactionalProducer) -> Option<ProducerEpoch> {
    Some(ProducerEpoch { id: producer.id.try_into().ok()?, epoch: producer.epoch.try_into().ok()? })
}
