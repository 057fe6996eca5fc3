//! A transactional producer, as Kafka's clients implement it.
//!
//! Half of the producers follow transaction version 2, and take no precautions against delayed requests.
//!
//! For the others, as in Kafka, a delayed EndTxn or TxnOffsetCommit can affect a later transaction of the same epoch, and so
//! can a delayed batch of which no copy was stored. So unlike those clients, such a producer takes a new epoch after a
//! transaction that may have left such a request in the network. It keeps the epoch after all other delayed requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_formats::batches::ProducerSequence;
use kubemq_port_kafka::types::{
    CommittedOffset, ErrorCode, KafkaError, Membership, ProduceBatch, TransactionalProducer,
};

use super::link::{Link, Request};
use super::model::{RecordId, TransactionId};
use super::{Actor, Partition};
use crate::nodes_scenario::batches::in_some_form;
use crate::run::PlantedBug;

/// The longest `transaction.timeout.ms` of any producer.
pub(super) const MAX_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a transaction did not reach its regular end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The producer needs a new epoch, which aborts the transaction.
    NeedsEpoch,
    /// The application aborts and keeps its epoch, as after a rebalance.
    MustAbort,
    /// The process has died.
    Crashed,
}

pub(super) struct Producer {
    actor: Actor,
    link: Link,
    identity: TransactionalProducer,
    timeout_ms: i32,
    /// Whether it follows transaction version 2, in which each transaction has its own epoch.
    ends_epochs: bool,
    /// The next sequence in each partition, in this epoch.
    sequences: BTreeMap<Partition, i32>,
    transaction: TransactionId,
    /// The partitions that were added to the transaction.
    added: BTreeSet<Partition>,
    /// Whether an EndTxn or a TxnOffsetCommit of this epoch may still arrive.
    has_stray_request: bool,
}

/// Returns the request that stores a batch, and responds with its first offset.
pub(super) fn produce_request(batch: ProduceBatch) -> Request<i64> {
    Request::new(in_some_form(batch), |kafka, batch| async move {
        kafka.producer().produce(vec![batch]).await.await.remove(0).map(|appended| appended.base_offset)
    })
}

impl Producer {
    /// Starts a process, which fences the others with the same transactional id.
    pub(super) async fn start(actor: &Actor, name: String, timeout_ms: i32) -> Result<Self, String> {
        let mut producer = Self {
            actor: actor.clone(),
            link: Link::new(actor),
            identity: TransactionalProducer { name, id: -1, epoch: -1 },
            timeout_ms,
            // These planted bugs are those of a client that keeps its epoch.
            ends_epochs: actor.one_in(2)
                && !actor.plants(PlantedBug::UnguardedEnd)
                && !actor.plants(PlantedBug::SplitTransaction),
            sequences: BTreeMap::new(),
            transaction: 0,
            added: BTreeSet::new(),
            has_stray_request: false,
        };

        if producer.initialize().await { Ok(producer) } else { Err("a new producer got no epoch".to_owned()) }
    }

    /// Gets a new epoch. Returns false if another producer has fenced this one.
    async fn initialize(&mut self) -> bool {
        let init = Request::new((self.identity.clone(), self.timeout_ms), |kafka, (stated, timeout_ms)| async move {
            kafka.transactions().init_transactions(&stated, timeout_ms, MAX_TIMEOUT).await
        });
        let result = self.link.send(&init).await.result;
        let Ok(identity) = result.map_err(|error| self.on_error("InitProducerId", &error)) else { return false };

        self.start_epoch(identity);
        true
    }

    fn start_epoch(&mut self, identity: TransactionalProducer) {
        self.actor.client.scenario.check(self.actor.model.lock().initialized(&identity));
        self.identity = identity;
        self.sequences.clear();
        self.has_stray_request = false;
    }

    /// Prepares for the next transaction, after one with this result. Returns false if the process ends.
    pub(super) async fn recover(&mut self, mut result: Result<(), Interruption>) -> bool {
        if result == Err(Interruption::MustAbort) {
            result = self.end(false).await;
        }

        match result {
            Err(Interruption::Crashed) => false,
            Ok(()) if !self.has_stray_request || self.actor.plants(PlantedBug::UnguardedEnd) => true,
            _ => self.initialize().await,
        }
    }

    /// As in Kafka's clients, this sends nothing.
    pub(super) fn begin(&mut self) -> TransactionId {
        self.transaction = self.actor.model.lock().begin(&self.identity);
        self.added.clear();
        self.transaction
    }

    /// Sends a batch with one record for each of `sources`.
    pub(super) async fn send(&mut self, to: Partition, sources: &[Option<RecordId>]) -> Result<(), Interruption> {
        if self.actor.plants(PlantedBug::SplitTransaction) && !self.added.is_empty() && self.actor.one_in(4) {
            self.link.send(&self.end_request(false)).await;
            self.added.clear();
        }
        if self.added.insert(to) && !self.ends_epochs {
            let add = Request::new(self.identity.clone(), move |kafka, producer| async move {
                kafka.transactions().add_partitions(&producer, &[to.at()]).await.remove(0)
            });
            self.link.send(&add).await.result.map_err(|error| self.on_error("AddPartitionsToTxn", &error))?;
        }

        let (ids, records) = self.actor.new_records(Some(self.transaction), to, sources);
        let next = self.sequences.entry(to).or_default();
        let sequence = *next;
        let producer = Some(ProducerSequence { id: self.identity.id, epoch: self.identity.epoch, sequence });
        *next += sources.len() as i32;

        let batch = ProduceBatch {
            to: to.at(),
            producer,
            is_transactional: true,
            may_begin: self.ends_epochs,
            records,
            ..ProduceBatch::default()
        };
        let produce = produce_request(batch);
        if self.actor.one_in(60) {
            self.link.send_and_abandon(&produce).await;
            return Err(if self.ends_epochs { Interruption::MustAbort } else { Interruption::NeedsEpoch });
        }

        let offset = self.link.send(&produce).await.result.map_err(|error| self.on_error("Produce", &error))?;
        self.actor.client.scenario.check(self.actor.model.lock().acknowledged(&ids, offset));

        if self.actor.one_in(40) {
            // If librdkafka misses the response and the application aborts, it keeps its epoch and reuses the sequence.
            self.sequences.insert(to, sequence);
            return Err(Interruption::MustAbort);
        }
        Ok(())
    }

    /// Adds a group's offset to the transaction.
    pub(super) async fn send_offset(
        &mut self,
        membership: &Membership,
        partition: Partition,
        offset: i64,
    ) -> Result<(), Interruption> {
        let arguments = (self.identity.clone(), membership.clone());
        let add = Request::new(arguments.clone(), |kafka, (producer, membership)| async move {
            kafka.transactions().add_group(&producer, &membership.group).await
        });
        self.link.send(&add).await.result.map_err(|error| self.on_error("AddOffsetsToTxn", &error))?;

        let is_early = self.actor.plants(PlantedBug::EarlyGroupOffset) && membership.generation < 0;
        let commit = Request::new(arguments, move |kafka, (producer, membership)| async move {
            let offsets = vec![CommittedOffset { at: partition.at(), offset, metadata: String::new() }];
            match is_early {
                true => kafka.offsets().commit_offsets(membership, offsets).await.remove(0),
                false => kafka.offsets().commit_in_transaction(&producer, membership, offsets).await.remove(0),
            }
        });

        let reply = self.link.send(&commit).await;
        self.has_stray_request |= reply.is_retry;

        reply.result.map_err(|error| match error.code {
            ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId => Interruption::MustAbort,
            _ => self.on_error("TxnOffsetCommit", &error),
        })
    }

    /// Ends the transaction in any way: mostly by a commit, and sometimes after its timeout or not at all.
    pub(super) async fn finish(&mut self) -> Result<(), Interruption> {
        match self.actor.client.rng.below(60) {
            0 => Err(Interruption::Crashed),
            1..3 => {
                self.actor.model.lock().committing(self.transaction);
                self.link.send_and_abandon(&self.end_request(true)).await;
                Err(Interruption::Crashed)
            }
            3..5 => {
                self.actor.client.sleep_up_to(u64::from(self.timeout_ms.unsigned_abs()) + 1_500).await;
                self.end(true).await
            }
            5..20 => self.end(false).await,
            _ => self.end(true).await,
        }
    }

    /// Commits or aborts the transaction.
    pub(super) async fn end(&mut self, commits: bool) -> Result<(), Interruption> {
        if commits {
            self.actor.model.lock().committing(self.transaction);
        }

        let is_inverted = self.actor.plants(if commits { PlantedBug::DroppedCommit } else { PlantedBug::VisibleAbort });
        let reply = self.link.send(&self.end_request(commits != is_inverted)).await;
        self.has_stray_request |= reply.is_retry;

        match &reply.result {
            Ok(_) if commits => self.actor.client.scenario.check(self.actor.model.lock().committed(self.transaction)),
            Err(_) if !reply.is_retry => {
                self.actor.client.scenario.check(self.actor.model.lock().rejected(self.transaction))
            }
            _ => {}
        }

        if let Some(next) = reply.result.map_err(|error| self.on_error("EndTxn", &error))? {
            self.start_epoch(next);
        }
        Ok(())
    }

    /// The response has the producer of the next transaction, if that is another one.
    fn end_request(&self, commits: bool) -> Request<Option<TransactionalProducer>> {
        let ends_epoch = self.ends_epochs;

        Request::new(self.identity.clone(), move |kafka, producer| async move {
            match ends_epoch {
                true => kafka.transactions().end_epoch(&producer, commits).await,
                false => kafka.transactions().end_transaction(&producer, commits).await.map(|()| None),
            }
        })
    }

    /// A producer that follows the protocol gets no error but that it is fenced.
    fn on_error(&self, request: &str, error: &KafkaError) -> Interruption {
        let mut model = self.actor.model.lock();
        match error.code {
            ErrorCode::InvalidProducerEpoch => model.stats.fenced += 1,
            _ => model.unexpected(format!("{request} of {:?} failed with {error:?}", self.identity)),
        }
        Interruption::NeedsEpoch
    }
}
