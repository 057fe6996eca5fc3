//! The clients that change topics: transactional writers, a rival that fences one of them, a producer without
//! transactions, and administrators.

use std::collections::BTreeMap;

use kubemq_formats::batches::ProducerSequence;
use kubemq_port_kafka::types::{ErrorCode, Membership, NewTopic, ProduceBatch};
use kubemq_proto::kafka::Record;

use super::link::Link;
use super::model::{RecordId, TransactionId, group_of};
use super::producer::{Interruption, Producer, produce_request};
use super::{Actor, INPUT, JOURNAL, MAX_PARTITIONS, Partition, TABLE};

const WRITTEN_TOPICS: [&str; 3] = [INPUT, JOURNAL, TABLE];
/// The number of keys in each partition of the compacted topic.
const KEYS: u64 = 25;

/// An idempotent producer without transactions.
pub(super) struct PlainProducer {
    actor: Actor,
    link: Link,
    id: i64,
    sequences: BTreeMap<Partition, i32>,
}

impl PlainProducer {
    pub(super) async fn start(actor: &Actor) -> Result<Self, String> {
        let id = actor.client.until_done(|kafka| async move { kafka.producer().new_producer_id().await }).await;
        let id = id.map_err(|error| format!("a request for a producer id failed: {error}"))?;

        Ok(Self { actor: actor.clone(), link: Link::new(actor), id, sequences: BTreeMap::new() })
    }

    pub(super) async fn send(&mut self, to: Partition) -> Result<(), String> {
        let (ids, records) = self.actor.new_records(None, to, &[None]);
        let next = self.sequences.entry(to).or_default();
        let producer = Some(ProducerSequence { id: self.id, epoch: 0, sequence: *next });
        *next += 1;

        let produce = produce_request(ProduceBatch { to: to.at(), producer, records, ..ProduceBatch::default() });
        let offset = self.link.send(&produce).await.result.map_err(|error| format!("a plain batch got {error:?}"))?;
        self.actor.model.lock().acknowledged(&ids, offset)
    }
}

impl Actor {
    /// Makes one record for each of `sources`, and tells the model.
    pub(super) fn new_records(
        &self,
        transaction: Option<TransactionId>,
        to: Partition,
        sources: &[Option<RecordId>],
    ) -> (Vec<RecordId>, Vec<Record>) {
        let record = |source: &Option<RecordId>| {
            let key = (to.topic == TABLE).then(|| format!("{}/{}", to.number, self.client.rng.below(KEYS)).into());
            self.model.lock().sending(transaction, to, key, *source, 100 + self.client.below(500))
        };

        sources.iter().map(record).unzip()
    }

    /// Runs transactions until the time is up, and starts again whenever its process has crashed or is fenced.
    pub(super) async fn write(self) -> Result<(), String> {
        while self.client.is_running() {
            self.run_writer(u64::MAX).await?;
            // A long absence leaves an open transaction to its timeout.
            self.client.sleep_up_to(if self.one_in(4) { 3_000 } else { 100 }).await;
        }
        Ok(())
    }

    /// Now and then starts a successor of the writer with the same number, which is still running.
    pub(super) async fn take_over(self) -> Result<(), String> {
        while self.client.is_running() {
            self.client.sleep_up_to(4_000).await;
            self.run_writer(3).await?;
        }
        Ok(())
    }

    async fn run_writer(&self, max_transactions: u64) -> Result<(), String> {
        let timeout_ms = 400 + self.client.rng.below(2_000) as i32;
        let mut producer = Producer::start(self, format!("writer-{}", self.client.number), timeout_ms).await?;

        for _ in (0..max_transactions).take_while(|_| self.client.is_running()) {
            let result = match self.fill_transaction(&mut producer).await {
                Ok(()) => producer.finish().await,
                interrupted => interrupted,
            };
            if !producer.recover(result).await {
                break;
            }
            self.client.sleep_up_to(if self.one_in(3) { 300 } else { 5 }).await;
        }
        Ok(())
    }

    /// Begins a transaction, and sends some batches and perhaps an offset.
    pub(super) async fn fill_transaction(&self, producer: &mut Producer) -> Result<(), Interruption> {
        let transaction = producer.begin();
        for _ in 0..=self.client.below(4) {
            producer.send(self.any_partition(&WRITTEN_TOPICS), &vec![None; 1 + self.client.below(4)]).await?;
            self.client.sleep_up_to(60).await;
        }

        if self.one_in(3) {
            // With a group of its own, no later commit hides what became of the offset.
            let membership = Membership { group: group_of(transaction), generation: -1, ..Membership::default() };
            let partition = self.any_partition(&WRITTEN_TOPICS);
            self.model.lock().sending_offset(transaction, partition);
            producer.send_offset(&membership, partition, 1).await?;
            self.client.sleep_up_to(60).await;
        }
        Ok(())
    }

    pub(super) async fn produce_plainly(self) -> Result<(), String> {
        let mut producer = PlainProducer::start(&self).await?;

        while self.client.is_running() {
            producer.send(self.any_partition(&WRITTEN_TOPICS)).await?;
            self.client.sleep_up_to(200).await;
        }
        Ok(())
    }

    pub(super) async fn create(&self, name: &str) -> Result<(), String> {
        let compaction = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
        let config = compaction.iter().filter(|_| name == TABLE).map(|(key, value)| ((*key).into(), (*value).into()));
        let topic = NewTopic { name: name.to_owned(), partitions: 1, config: config.collect() };

        let created = self.client.until_done(|kafka| {
            let topic = topic.clone();
            async move { kafka.admin().create_topic(&topic, false).await }
        });
        created.await.map(drop).map_err(|error| format!("{name} was not created: {error}"))
    }

    /// Adds partitions one by one, at any time of the run.
    pub(super) async fn grow(self, topic: &'static str, seconds: u64) -> Result<(), String> {
        for count in 2..=MAX_PARTITIONS {
            self.client.sleep_up_to(500 * seconds).await;
            let grown = self
                .client
                .until_done(|kafka| async move { kafka.admin().create_partitions(topic, count, false).await });

            // After an unknown outcome, the next attempt is rejected.
            if let Some(error) = grown.await.err().filter(|error| error.code != ErrorCode::InvalidPartitions) {
                return Err(format!("{topic} got no further partition: {error}"));
            }
            self.model.lock().grow_to(topic, count);
        }
        Ok(())
    }

    /// Deletes the oldest records of the journal, and sometimes all, including those of open transactions.
    pub(super) async fn keep_deleting(self) -> Result<(), String> {
        while self.client.is_running() {
            self.client.sleep_up_to(5_000).await;
            let from = self.any_partition(&[JOURNAL]);
            let before = self.model.lock().known_end(from) / (1 + self.client.rng.below(4) as i64);
            self.model.lock().deleting(from, before);

            let deleted =
                self.client.until_done(|kafka| async move { kafka.admin().delete_records(&from.at(), before).await });
            deleted.await.map_err(|error| format!("no records of {from:?} were deleted: {error}"))?;
        }
        Ok(())
    }
}
