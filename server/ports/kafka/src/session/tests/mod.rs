//! Kafka's calls against a node in memory. The simulation covers several nodes and their failures.

mod bucket_reads;
mod compaction;
mod features;
mod groups;
mod mirrors;
mod offloading;
mod pack_status;
mod packs;
mod records;
mod retention;
mod retention_model;
mod tenants;
mod topics;
mod transactions;
mod whole_batches;

use std::future::poll_fn;
use std::time::Duration;

use kubemq_broker::BatchCodec;
use kubemq_formats::batches::{NewBatch, ProducerSequence};
use kubemq_formats::topics::config::ConfigChange;
use kubemq_formats::{Message, Subscriber};
use kubemq_node::testing::{open, options};
use kubemq_node::{Node, Options};
use kubemq_policy::rules::Rule;
use kubemq_proto::subscribe::Position;
use kubemq_replica::MessageStore;
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::session::types::*;

/// Longer than any test runs, so that a fetch with this wait returns only if it is woken.
const LONG_WAIT: Duration = Duration::from_secs(300);

/// A node, and a Kafka client without restrictions.
struct Fixture {
    node: Node,
    service: Kafka,
    kafka: KafkaSession,
    store: MessageStore,
}

fn at(partition: i32) -> TopicPartition {
    TopicPartition { topic: "t".to_owned(), partition }
}

fn record(value: &str, timestamp: i64) -> Record {
    Record { timestamp, value: Some(value.to_owned().into()), ..Record::default() }
}

fn batch(partition: i32, values: &[&str]) -> ProduceBatch {
    let records = values.iter().map(|value| record(value, 1)).collect();
    ProduceBatch { to: at(partition), records, ..ProduceBatch::default() }
}

/// Has a batch stored whole.
fn whole(batch: ProduceBatch, codec: Option<BatchCodec>) -> ProduceBatch {
    ProduceBatch { whole: Some(NewBatch::from_records(&batch.records, codec).unwrap()), codec, ..batch }
}

/// Depending on `choice`, has a batch stored whole with one of the codecs or none, or as single records.
fn in_some_form(batch: ProduceBatch, choice: u64) -> ProduceBatch {
    if choice % 7 > 4 {
        return batch;
    }

    // Unoptimized codecs are slow.
    let bytes: usize = batch.records.iter().filter_map(|record| record.value.as_ref()).map(Bytes::len).sum();
    let codec = if bytes < 50_000 { BatchCodec::from_number((choice % 7) as u8) } else { None };
    ProduceBatch { whole: NewBatch::from_records(&batch.records, codec), codec, ..batch }
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn rule(pattern: &str, spec: &serde_json::Value) -> Rule {
    Rule::new("events_store", pattern, spec.as_object().unwrap().clone()).unwrap()
}

fn code<T>(result: KafkaResult<T>) -> Option<ErrorCode> {
    result.err().map(|error| error.code)
}

fn fetch_request(from: &[(i32, i64)], max_wait: Duration) -> FetchRequest {
    let partition = |&(partition, offset): &(i32, i64)| FetchPartition {
        from: at(partition),
        offset,
        max_bytes: 1 << 20,
        known_epoch: None,
    };
    FetchRequest {
        partitions: from.iter().map(partition).collect(),
        max_wait,
        min_bytes: 1,
        max_bytes: 1 << 20,
        ..FetchRequest::default()
    }
}

fn values(fetched: &FetchedPartition) -> Vec<String> {
    let text = |record: &Record| String::from_utf8(record.value.clone().unwrap_or_default().to_vec()).unwrap();
    fetched.clone().decoded().unwrap().records.iter().map(text).collect()
}

fn event(channel: &str, body: &str, tags: &[(&str, &str)]) -> Message {
    let tags = pairs(tags).into_iter().collect();
    let client = "native".to_owned();
    Message { client, channel: channel.to_owned(), body: body.to_owned().into(), tags, ..Message::default() }
}

fn subscriber(channel: &str, group: &str) -> Subscriber {
    Subscriber { client: "native".to_owned(), channel: channel.to_owned(), group: group.to_owned() }
}

fn join_request(group: &str) -> JoinRequest {
    JoinRequest {
        group: group.to_owned(),
        session_timeout: LONG_WAIT,
        rebalance_timeout: LONG_WAIT,
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol { name: "range".to_owned(), metadata: Bytes::from_static(b"\xff") }],
        topics: vec!["t".to_owned()],
        ..JoinRequest::default()
    }
}

fn outside(group: &str) -> Membership {
    Membership { group: group.to_owned(), generation: -1, member: MemberIdentity::default() }
}

impl Fixture {
    /// Starts a node with the topic `t`.
    async fn new(partitions: i32) -> Self {
        Self::with(options(), partitions, &[]).await
    }

    async fn with(options: Options, partitions: i32, config: &[(&str, &str)]) -> Self {
        let fixture = Self::open(options, &MemoryDisk::default()).await;
        fixture.create("t", partitions, config).await.unwrap();
        fixture
    }

    async fn open(options: Options, disk: &MemoryDisk) -> Self {
        let mut opened = open(options, disk).await;
        let service = Kafka::attach(&mut opened);
        let node = opened.start().await.unwrap();

        Self { kafka: service.session(&node.session(), "test"), store: node.replica().messages(), service, node }
    }

    /// Opens another connection without restrictions.
    fn connect(&self) -> KafkaSession {
        self.service.session(&self.node.session(), "test")
    }

    async fn overview(&self) -> TopicOverview {
        self.service.topic_overview(&self.node.session(), "t", None).await.unwrap().unwrap()
    }

    async fn create(&self, name: &str, partitions: i32, config: &[(&str, &str)]) -> KafkaResult<Topic> {
        let topic = NewTopic { name: name.to_owned(), partitions, config: pairs(config) };
        self.kafka.admin().create_topic(&topic, false).await.map(|(topic, _)| topic)
    }

    /// Returns the offset of the batch.
    async fn produce(&self, batch: ProduceBatch) -> KafkaResult<i64> {
        self.kafka.producer().produce(vec![batch]).await.await.remove(0).map(|appended| appended.base_offset)
    }

    async fn fetch(&self, partition: i32, offset: i64) -> KafkaResult<FetchedPartition> {
        self.kafka
            .reader()
            .fetch(&fetch_request(&[(partition, offset)], Duration::ZERO))
            .await
            .partitions
            .next()
            .unwrap()
            .map(|fetched| fetched.decoded().unwrap())
    }

    async fn find(&self, partition: i32, query: OffsetQuery) -> FoundOffset {
        self.kafka.reader().list_offsets(&[(at(partition), query)], Isolation::default()).await.remove(0).unwrap()
    }

    /// Returns all values that a partition holds.
    async fn contents(&self, partition: i32) -> Vec<String> {
        let mut offset = self.find(partition, OffsetQuery::Earliest).await.offset;
        let mut all = Vec::new();
        loop {
            let fetched = self.fetch(partition, offset).await.unwrap();
            all.extend(values(&fetched));
            offset = fetched.next_offset;
            if offset == fetched.high_watermark {
                return all;
            }
        }
    }

    async fn store(&self, event: Message) -> Result<(), Error> {
        self.node.session().events().store_event(event).await?.result.map(drop)
    }

    /// Receives events as a native subscriber that starts at the first one.
    async fn receive(&self, channel: &str, group: &str, count: usize) -> Vec<Message> {
        let session = self.node.session();
        let mut subscription =
            session.stored_events().subscribe_stored(&subscriber(channel, group), Position::First).await.unwrap();
        let mut events = Vec::new();
        while events.len() < count {
            events.push(poll_fn(|cx| subscription.poll_next(cx)).await.unwrap().into_event().unwrap().message);
        }
        events
    }

    /// Joins a group as its only member, and completes the rebalance.
    async fn join(&self, group: &str) -> Membership {
        let response = self.kafka.groups().join_group(join_request(group)).await.unwrap();
        let JoinResponse::Joined(joined) = response else { panic!("{response:?}") };
        let member = MemberIdentity { member_id: joined.member_id.clone(), instance_id: None };
        let membership = Membership { group: group.to_owned(), generation: joined.generation, member };
        let assignments = vec![Assignment { member_id: joined.member_id, assignment: "all".into() }];
        let sync = SyncRequest { membership: membership.clone(), assignments, ..SyncRequest::default() };
        assert_eq!(self.kafka.groups().sync_group(sync).await.unwrap().assignment, "all");
        membership
    }

    async fn leave(&self, membership: Membership) {
        assert_eq!(self.kafka.groups().leave_group(&membership.group, vec![membership.member]).await, Ok(vec![Ok(())]));
    }

    async fn commit(&self, membership: &Membership, partition: i32, offset: i64) -> KafkaResult<()> {
        let offsets = vec![CommittedOffset { at: at(partition), offset, metadata: "m".to_owned() }];
        self.kafka.offsets().commit_offsets(membership.clone(), offsets).await.remove(0)
    }

    async fn committed(&self, group: &str, partition: i32) -> i64 {
        self.kafka.offsets().committed_offsets(group, &[at(partition)]).await.unwrap().remove(0).unwrap().offset
    }

    async fn config(&self, name: &str) -> String {
        self.kafka.admin().topic_config("t").await.unwrap().into_iter().find(|entry| entry.name == name).unwrap().value
    }
}
