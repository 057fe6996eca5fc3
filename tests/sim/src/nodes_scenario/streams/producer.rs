//! A topic's only producer, which also adds its partitions and deletes its oldest records.

use bytes::Bytes;
use kubemq_formats::batches::ProducerSequence;
use kubemq_formats::topics::config::ConfigChange;
use kubemq_port_kafka::types::{ErrorCode, NewTopic, ProduceBatch};

use super::model::{Cleanup, TOMBSTONE_TTL_MILLIS};
use super::{MAX_PARTITIONS, StreamClient};
use crate::nodes_scenario::batches::in_some_form;

/// Half of the records have one of a few keys, and the others one of many, so that last values are of every age.
const HOT_KEYS: u64 = 6;
const COLD_KEYS: u64 = 150;
/// The size of the rare value that fills a good part of a block.
const LARGE_VALUE_BYTES: usize = 90_000;
/// The size of a partition's last batch, which is enough for a pack.
const FINAL_RECORDS: u64 = 100;

impl StreamClient {
    /// Creates the topic.
    pub(super) async fn create(&self) -> Result<(), String> {
        let pair = |key: &str, value: &dyn ToString| (key.to_owned(), value.to_string());
        let mut config =
            vec![pair("delete.retention.ms", &TOMBSTONE_TTL_MILLIS), pair("min.cleanable.dirty.ratio", &0)];
        match self.stream.cleanup {
            Cleanup::CompactByKey => config.push(pair("cleanup.policy", &"compact")),
            Cleanup::MaxBytes(bytes) => config.push(pair("retention.bytes", &bytes)),
            Cleanup::CompactByTag | Cleanup::MaxEvents(_) => {}
        }

        let topic = NewTopic { name: self.stream.name.to_owned(), partitions: 1, config };
        let created = self.client.until_done(|kafka| {
            let topic = topic.clone();
            async move { kafka.admin().create_topic(&topic, false).await }
        });
        created.await.map(drop).map_err(|error| format!("{} was not created: {error}", topic.name))
    }

    /// Produces until the time is up, and then ends each partition with a value.
    pub(super) async fn produce(self) -> Result<(), String> {
        let id = self.client.until_done(|kafka| async move { kafka.producer().new_producer_id().await }).await;
        let id = id.map_err(|error| format!("a request for a producer id failed: {error}"))?;
        self.stream.producer_id.get_or_init(|| id);
        let rng = &self.client.rng;

        while self.client.is_running() {
            let partitions = self.stream.model.lock().partition_count();
            // The last partition is quiet.
            let partition = self.client.below(partitions as u64).min(self.client.below(partitions as u64));
            match rng.below(200) {
                0..3 if partitions < MAX_PARTITIONS && self.stream.cleanup != Cleanup::CompactByTag => {
                    self.grow_to(partitions + 1).await?;
                }
                3 => self.delete_records(partition).await?,
                4 => self.client.sleep_up_to(3_000).await,
                _ => self.send(id, partition, 1 + rng.below(12), true).await?,
            }
            self.client.sleep_up_to(120).await;
        }

        let partitions = self.stream.model.lock().partition_count();
        for partition in 0..partitions {
            self.send(id, partition, FINAL_RECORDS, false).await?;
        }
        if self.stream.cleanup.compacts() { Ok(()) } else { self.delete_records(0).await }
    }

    /// Adds records to the first partition, after [`Self::produce`] has ended.
    pub(super) async fn append(&self, count: u64) -> Result<(), String> {
        let id = *self.stream.producer_id.get().ok_or("the producer has not run")?;
        self.send(id, 0, count, false).await
    }

    /// Returns a value of which about a quarter is left after compression.
    fn value(&self) -> Bytes {
        let rng = &self.client.rng;
        let length = if rng.below(1_000) == 0 { LARGE_VALUE_BYTES } else { 100 + self.client.below(300) };
        let mut value = Vec::with_capacity(length);

        while value.len() < length {
            value.extend(rng.u64().to_le_bytes().repeat(6));
        }
        value.into()
    }

    async fn send(&self, id: i64, partition: usize, count: u64, has_tombstones: bool) -> Result<(), String> {
        let rng = &self.client.rng;
        let offset = self.stream.model.lock().end_offset(partition);
        let record = |_| {
            let has_key = self.stream.cleanup == Cleanup::CompactByKey || rng.below(30) > 0;
            let key = has_key.then(|| rng.below(if rng.below(2) == 0 { HOT_KEYS } else { COLD_KEYS }));
            let value = (!has_tombstones || rng.below(5) > 0).then(|| self.value());
            self.stream.model.lock().sending(partition, key, value, self.now())
        };
        let batch = in_some_form(ProduceBatch {
            to: self.at(partition),
            producer: Some(ProducerSequence { id, epoch: 0, sequence: offset as i32 }),
            records: (0..count).map(record).collect(),
            ..ProduceBatch::default()
        });

        let appended = self.client.until_done(|kafka| {
            let batch = batch.clone();
            async move { kafka.producer().produce(vec![batch]).await.await.remove(0) }
        });
        match appended.await {
            Ok(appended) if appended.base_offset == offset => Ok(()),
            other => Err(format!("the batch for offset {offset} of partition {partition} got {other:?}")),
        }
    }

    async fn grow_to(&self, partitions: usize) -> Result<(), String> {
        let name = self.stream.name;
        let grown = self
            .client
            .until_done(|kafka| async move { kafka.admin().create_partitions(name, partitions as i32, false).await });

        // After an unknown outcome, the next attempt is rejected.
        if let Some(error) = grown.await.err().filter(|error| error.code != ErrorCode::InvalidPartitions) {
            return Err(format!("no partition was added: {error}"));
        }
        self.stream.model.lock().grow_to(partitions);
        Ok(())
    }

    async fn delete_records(&self, partition: usize) -> Result<(), String> {
        let end = self.stream.model.lock().end_offset(partition);
        let deletes_all = self.client.rng.below(4) == 0 && self.client.is_running();
        let before = if deletes_all { end } else { end / (2 + self.client.rng.below(4) as i64) };
        self.stream.model.lock().deleting(partition, before);

        self.set_policy_if_compacted("compact,delete").await?;
        let deleted = self.client.until_done(|kafka| {
            let from = self.at(partition);
            async move { kafka.admin().delete_records(&from, before).await }
        });
        deleted.await.map_err(|error| format!("no records were deleted: {error}"))?;

        self.set_policy_if_compacted("compact").await
    }

    /// Records cannot be deleted while the cleanup policy is only `compact`.
    async fn set_policy_if_compacted(&self, policy: &'static str) -> Result<(), String> {
        if self.stream.cleanup != Cleanup::CompactByKey {
            return Ok(());
        }

        let topic = self.stream.name;
        let changed = self.client.until_done(|kafka| async move {
            let change = [("cleanup.policy".to_owned(), ConfigChange::Set(policy.to_owned()))];
            kafka.admin().alter_topic_config(topic, &change, false).await
        });
        changed.await.map_err(|error| format!("the cleanup policy was not changed: {error}"))
    }
}
