//! Gives a binding with `keep_offsets` access to this cluster's mirrors.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_connectors::Failure;
use kubemq_connectors::mirror::{Mirrors, Partition, Record};
use kubemq_gateway::{Caller, Session};
use kubemq_port_kafka::types::{
    CopyBatch, ErrorCode, FetchPartition, FetchRequest, FetchedPartition, Isolation, KafkaError, TopicPartition,
};
use kubemq_port_kafka::{Kafka, KafkaSession};

/// How many of a mirror's last records are compared with the source.
const LAST_RECORDS: usize = 8;
/// How many offsets before the end are searched for them, in turn.
const SEARCH_DISTANCES: [i64; 4] = [8, 128, 2048, 32_768];
const MAX_FETCH_BYTES: u64 = 1 << 20;
/// How long a fetch waits for records that are in a bucket.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct NodeMirrors {
    kafka: Kafka,
    client: String,
    writer: KafkaSession,
}

impl NodeMirrors {
    pub(super) fn new(kafka: &Kafka, session: &Session, client: &str) -> Self {
        Self { kafka: kafka.clone(), client: client.to_owned(), writer: kafka.session(session, client) }
    }

    async fn store(&self, batch: CopyBatch) -> Result<(), Failure> {
        let topic = batch.to.topic.clone();
        let pending = self.writer.mirror().copy(batch).await;

        pending.await.map(drop).map_err(|error| failure(&topic, &error))
    }

    /// Returns `None` if the mirror no longer has that offset.
    async fn fetch(&self, partition: &Partition, offset: i64) -> Result<Option<FetchedPartition>, Failure> {
        let wanted = FetchPartition { from: locate(partition), offset, max_bytes: MAX_FETCH_BYTES, known_epoch: None };
        let request = FetchRequest {
            partitions: vec![wanted],
            max_wait: FETCH_TIMEOUT,
            min_bytes: 0,
            max_bytes: MAX_FETCH_BYTES,
            isolation: Isolation::ReadUncommitted,
        };

        // The records never leave the node, so the binding needs only the right to write them.
        let reader = self.kafka.session(&self.kafka.gateway().session(Caller::default()), &self.client);
        let fetched = reader.reader().fetch(&request).await.partitions.next();

        match fetched.transpose() {
            Ok(fetched) => fetched.map(FetchedPartition::decoded).transpose().map_err(Failure::unavailable),
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => Ok(None),
            Err(error) => Err(failure(&partition.topic, &error)),
        }
    }

    /// Returns the mirror's first offset, or `end` if that is lower.
    async fn start(&self, partition: &Partition, end: i64) -> Result<i64, Failure> {
        Ok(self.fetch(partition, end).await?.map_or(end, |fetched| fetched.log_start_offset))
    }

    async fn last_within(&self, partition: &Partition, mut offsets: Range<i64>) -> Result<Vec<Record>, Failure> {
        let mut last = Vec::new();

        while !offsets.is_empty() {
            let Some(fetched) = self.fetch(partition, offsets.start).await? else { break };
            if fetched.next_offset <= offsets.start {
                return Err(Failure::unavailable("the mirror's last records cannot be read yet"));
            }

            last.extend(fetched.records.into_iter().filter(|record| offsets.contains(&record.offset)));
            last.drain(..last.len().saturating_sub(LAST_RECORDS));
            offsets.start = fetched.next_offset;
        }
        Ok(last)
    }
}

#[async_trait]
impl Mirrors for NodeMirrors {
    async fn ends(&self, topic: &str) -> Result<Vec<i64>, Failure> {
        self.writer.mirror().ends(topic).await.map_err(|error| failure(topic, &error))
    }

    async fn last_records(&self, partition: &Partition, end: i64) -> Result<Vec<Record>, Failure> {
        let start = self.start(partition, end).await?;

        for distance in SEARCH_DISTANCES {
            let records = self.last_within(partition, start.max(end - distance)..end).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Ok(Vec::new())
    }

    async fn first_records(&self, partition: &Partition, mut offsets: Range<i64>) -> Result<Vec<Record>, Failure> {
        while !offsets.is_empty() {
            let next = match self.fetch(partition, offsets.start).await? {
                Some(mut fetched) => {
                    fetched.records.retain(|record| offsets.contains(&record.offset));
                    if !fetched.records.is_empty() {
                        return Ok(fetched.records);
                    }
                    fetched.next_offset
                }
                None => self.start(partition, offsets.end).await?,
            };

            if next <= offsets.start {
                return Err(Failure::unavailable("the mirror's records cannot be read yet"));
            }
            offsets.start = next;
        }
        Ok(Vec::new())
    }

    fn tombstone_ttl(&self, topic: &str) -> Option<Duration> {
        self.writer.mirror().tombstone_ttl(topic)
    }

    async fn set_source_starts(&self, topic: &str, starts: Vec<i64>) -> Result<(), Failure> {
        let starts = starts.into_iter().map(|start| start.max(0).unsigned_abs()).collect();

        self.writer.mirror().set_source_starts(topic, starts).await.map_err(|error| failure(topic, &error))
    }

    async fn copy(&self, partition: &Partition, offsets: Range<i64>, records: Vec<Record>) -> Result<(), Failure> {
        let Range { start: from, end: next } = offsets;
        self.store(CopyBatch { to: locate(partition), from, records, next, log_start: 0 }).await
    }

    async fn skip_deleted(&self, partition: &Partition, offsets: Range<i64>) -> Result<(), Failure> {
        let Range { start: from, end: next } = offsets;
        self.store(CopyBatch { to: locate(partition), from, records: Vec::new(), next, log_start: next }).await
    }
}

fn locate(partition: &Partition) -> TopicPartition {
    TopicPartition { topic: partition.topic.clone(), partition: partition.number }
}

fn failure(topic: &str, error: &KafkaError) -> Failure {
    match error.code {
        ErrorCode::UnknownTopicOrPartition => Failure::setup(format_args!(
            "the mirror `{topic}` does not exist; create it with `kubemq.mirror=true` and the source's partition count"
        )),
        ErrorCode::PolicyViolation => Failure::setup(format_args!(
            "`{topic}` is not a mirror here; after a cutover remove it from the binding, otherwise create it with \
             `kubemq.mirror=true`"
        )),
        ErrorCode::MessageTooLarge | ErrorCode::TopicAuthorizationFailed => {
            Failure::setup(format_args!("cannot copy to the mirror `{topic}`: {}", error.message))
        }
        _ => Failure::unavailable(format_args!("cannot copy to the mirror `{topic}`: {}", error.message)),
    }
}
