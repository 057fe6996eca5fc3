//! Idempotent producers, which send each batch again at any node until it is acknowledged, and a native sender.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kubemq_formats::Message;
use kubemq_formats::batches::ProducerSequence;
use kubemq_port_kafka::KafkaSession;
use kubemq_port_kafka::types::{ErrorCode, Isolation, OffsetQuery, ProduceBatch};
use kubemq_proto::kafka::Record;

use super::{CALL_TIMEOUT, CLIENT, KafkaClient, PARTITIONS, Position, TOPIC, at, is_retriable};
use crate::nodes_scenario::batches::in_some_form;
use crate::run::PlantedBug;

/// The max number of unacknowledged batches, as in Kafka's clients.
const WINDOW: u64 = 5;
/// The size of the rare batch that needs a log entry of its own.
const LARGE_BATCH_RECORDS: u64 = 1_100;

impl KafkaClient {
    /// Produces until the time is up and all batches are acknowledged.
    pub(super) async fn produce(self) {
        let id = loop {
            let new_id = |kafka: KafkaSession| async move { kafka.producer().new_producer_id().await };
            if let Some(id) = self.call_or_fail("a request for a producer id", new_id).await {
                break id;
            }
        };
        let mut sequences = [0; PARTITIONS as usize];
        while self.client.is_running() {
            let Some(partitions) = self.partition_count().await else { continue };
            let index = self.client.below(partitions.unsigned_abs().into());
            let partition = index as i32;
            let count = 1 + self.client.rng.below(WINDOW);
            let batches = (0..count).map(|_| self.next_batch(id, partition, &mut sequences[index])).collect();
            let end = self.send_until_acknowledged(batches).await;
            self.check_end(partition, end).await;
            self.client.sleep_up_to(100).await;
        }
    }

    fn next_batch(&self, id: i64, partition: i32, next_sequence: &mut i32) -> ProduceBatch {
        let count = if self.client.rng.below(200) == 0 { LARGE_BATCH_RECORDS } else { 1 + self.client.rng.below(6) };
        let sequence = *next_sequence;
        *next_sequence += count as i32;
        let record = |number| {
            let value = format!("{}:{partition}:{number:08}", self.client.number);
            Record { value: Some(value.into()), ..Record::default() }
        };
        let is_numbered = self.client.scenario.planted_bug != PlantedBug::UnnumberedRetry;
        let producer = is_numbered.then_some(ProducerSequence { id, epoch: 0, sequence });
        let records = (sequence..*next_sequence).map(record).collect();
        in_some_form(ProduceBatch { to: at(partition), producer, records, ..ProduceBatch::default() })
    }

    /// Sends batches of one partition in a pipeline. Returns the offset after the last.
    async fn send_until_acknowledged(&self, mut batches: VecDeque<ProduceBatch>) -> i64 {
        let mut end = 0;
        while !batches.is_empty() {
            // A client that gives up early sends its retry while the first attempt is still in progress.
            let is_hasty = self.client.rng.below(4) == 0;
            let timeout = if is_hasty { Duration::from_micros(self.client.rng.below(5_000)) } else { CALL_TIMEOUT };
            let pipeline = batches.clone();
            let sending = self.call_at(self.client.node(), timeout, |kafka| async move {
                let mut pending = Vec::new();
                for batch in pipeline {
                    pending.push(kafka.producer().produce(vec![batch]).await);
                }
                join_all(pending).await.concat()
            });
            for result in sending.await.unwrap_or_default() {
                let appended = match result {
                    Ok(appended) => appended,
                    Err(error) if is_retriable(&error) => break,
                    Err(error) => {
                        self.fail(format!("a batch whose predecessors are all acknowledged got {error:?}"));
                        return end;
                    }
                };
                let Some(batch) = batches.pop_front() else { break };
                for (record, offset) in batch.records.into_iter().zip(appended.base_offset..) {
                    self.observe((batch.to.partition, offset), record.value.unwrap_or_default());
                    end = offset + 1;
                }
            }
            if !batches.is_empty() {
                self.history.lock().retries += batches.len() as u64;
                self.client.sleep_up_to(30).await;
            }
        }
        end
    }

    /// Checks that any node, however much it lags, knows of the offsets that were acknowledged.
    async fn check_end(&self, partition: i32, end: i64) {
        if self.client.rng.below(2) == 0 {
            self.fetch((partition, end)).await;
            return;
        }
        let latest = |kafka: KafkaSession| async move {
            kafka.reader().list_offsets(&[(at(partition), OffsetQuery::Latest)], Isolation::default()).await.remove(0)
        };
        match self.call(latest).await {
            Some(Ok(found)) if found.offset < end => {
                self.fail(format!("partition {partition} ends at {found:?}, before {end}"))
            }
            Some(Err(error)) if error.code == ErrorCode::UnknownTopicOrPartition => self.fail(error.to_string()),
            _ => {}
        }
    }

    /// Sends events with keys to the topic's channel, each of them once.
    pub(super) async fn send_native_events(self) {
        let mut number = 0;
        while self.client.is_running() {
            number += 1;
            let body = Bytes::from(format!("native-{number}"));
            let tags = [("kafka.key".to_owned(), number.to_string())].into();
            let event = Message {
                client: CLIENT.into(),
                channel: TOPIC.into(),
                body: body.clone(),
                tags,
                ..Message::default()
            };
            let stored = self
                .client
                .scenario
                .manage(self.client.node(), |session, _| async move { session.events().store_event(event).await });
            if stored.await.is_some_and(|stored| stored.is_ok_and(|stored| stored.result.is_ok())) {
                self.history.lock().native.push(body);
            }
            self.client.sleep_up_to(100).await;
        }
    }
}

/// Checks that the records of each producer and partition are in the order in which they were made.
pub(super) fn check_order(log: &BTreeMap<Position, Bytes>) -> Result<(), String> {
    let mut latest = BTreeMap::new();
    for value in log.values() {
        let Some(colon) = value.iter().rposition(|byte| *byte == b':') else { continue };
        if let Some(earlier) = latest.insert(&value[..colon], value).filter(|earlier| *earlier > value) {
            return Err(format!("{earlier:?} has overtaken {value:?}"));
        }
    }
    Ok(())
}
