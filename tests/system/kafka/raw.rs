//! Builds common requests, and sends them in their newest versions.

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use kubemq_tests::wait::{WAIT_TIMEOUT, wall};
use kubemq_tests::wait_until;

use super::compression::{compress, decompress};
use super::connection::{Connection, text};

pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;

pub(super) fn record(value: &str) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: wall() / 1_000_000,
        key: None,
        value: Some(value.to_owned().into()),
        headers: Default::default(),
    }
}

/// Encodes one batch, which has the producer and the sequence of its first record.
pub(super) fn batch(records: Vec<Record>) -> Bytes {
    compressed_batch(records, Compression::None)
}

pub(super) fn compressed_batch(mut records: Vec<Record>, compression: Compression) -> Bytes {
    let first_sequence = records[0].sequence;
    for (number, record) in (0..).zip(&mut records) {
        record.offset = number.into();
        record.sequence = first_sequence + number;
    }
    let mut bytes = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression };
    let compressor = |input: &mut BytesMut, output: &mut BytesMut, codec| {
        output.extend_from_slice(&compress(input, codec));
        Ok(())
    };
    RecordBatchEncoder::encode_with_custom_compression(&mut bytes, &records, &options, Some(compressor)).unwrap();
    bytes.freeze()
}

pub(super) fn batch_of(values: &[&str]) -> Bytes {
    batch(values.iter().map(|value| record(value)).collect())
}

pub(super) fn idempotent_batch(producer_id: i64, producer_epoch: i16, sequence: i32, values: &[&str]) -> Bytes {
    batch(values.iter().map(|value| Record { producer_id, producer_epoch, sequence, ..record(value) }).collect())
}

pub(super) fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(text(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

/// Returns the offset or the error code of a response's only partition.
pub(super) fn produced(response: &ProduceResponse) -> Result<i64, i16> {
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(partition.error_code) }
}

/// Returns a fetch that waits for a record.
pub(super) fn fetch_request(topic: &str, partition: i32, offset: i64) -> FetchRequest {
    let wanted = FetchPartition::default().with_partition(partition).with_fetch_offset(offset);
    let wanted = vec![wanted.with_partition_max_bytes(1 << 20)];
    let topic = FetchTopic::default().with_topic(text(topic)).with_partitions(wanted);
    FetchRequest::default().with_max_wait_ms(600_000).with_min_bytes(1).with_topics(vec![topic])
}

/// Returns the records or the error code of a response's only partition.
pub(super) fn fetched(response: &FetchResponse) -> Result<Vec<Record>, i16> {
    let PartitionData { error_code, records, .. } = &response.responses[0].partitions[0];
    if *error_code != 0 {
        return Err(*error_code);
    }

    let mut batches = records.clone().expect("records that are not null");
    let decompressor = |input: &mut Bytes, codec| Ok(decompress(input, codec));
    let mut all = Vec::new();
    while !batches.is_empty() {
        all.extend(
            RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(decompressor)).unwrap().records,
        );
    }
    Ok(all)
}

pub(super) fn values(records: &[Record]) -> Vec<String> {
    records.iter().map(|record| String::from_utf8_lossy(record.value.as_ref().unwrap()).into_owned()).collect()
}

pub(super) fn metadata_request(topic: &str) -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(text(topic)))]))
}

pub(super) fn new_topic(name: &str, partitions: i32) -> CreatableTopic {
    CreatableTopic::default().with_name(text(name)).with_num_partitions(partitions).with_replication_factor(-1)
}

pub(super) fn configured_topic(name: &str, partitions: i32, settings: &[(&str, &str)]) -> CreatableTopic {
    let config = |(key, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
    };
    new_topic(name, partitions).with_configs(settings.iter().map(config).collect())
}

pub(super) fn list_offsets_request(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let wanted = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(text(topic)).with_partitions(vec![wanted]);
    ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic])
}

/// Encodes a consumer's subscription to a topic or, with partitions, its assignment.
pub(super) fn consumer_bytes(topic: &str, partitions: Option<&[i32]>) -> Bytes {
    let mut bytes = vec![0, 0, 0, 0, 0, 1];
    bytes.put_u16(topic.len() as u16);
    bytes.put_slice(topic.as_bytes());
    if let Some(partitions) = partitions {
        bytes.put_u32(partitions.len() as u32);
        partitions.iter().for_each(|partition| bytes.put_i32(*partition));
    }
    bytes.put_i32(-1);
    bytes.into()
}

pub(super) fn join_request(group: &str, topic: &str) -> JoinGroupRequest {
    let protocol =
        JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(consumer_bytes(topic, None));
    JoinGroupRequest::default()
        .with_group_id(text(group))
        .with_session_timeout_ms(120_000)
        .with_rebalance_timeout_ms(120_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

/// A member of a group in one generation.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) group: GroupId,
    pub(super) id: StrBytes,
    pub(super) generation: i32,
}

impl Member {
    pub(super) fn of(group: &str, joined: &JoinGroupResponse) -> Self {
        assert_eq!(joined.error_code, 0);
        Self { group: text(group), id: joined.member_id.clone(), generation: joined.generation_id }
    }

    /// Returns a client that commits without having joined.
    pub(super) fn outside(group: &str) -> Self {
        Self { group: text(group), id: StrBytes::default(), generation: -1 }
    }

    pub(super) fn sync(&self, assignments: &[(&Self, Bytes)]) -> SyncGroupRequest {
        let assign = |(member, bytes): &(&Self, Bytes)| {
            SyncGroupRequestAssignment::default().with_member_id(member.id.clone()).with_assignment(bytes.clone())
        };
        SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assignments.iter().map(assign).collect())
    }

    pub(super) fn heartbeat(&self) -> HeartbeatRequest {
        let request = HeartbeatRequest::default().with_group_id(self.group.clone());
        request.with_member_id(self.id.clone()).with_generation_id(self.generation)
    }

    pub(super) fn commit(&self, topic: &str, partition: i32, offset: i64) -> OffsetCommitRequest {
        let commit = OffsetCommitRequestPartition::default().with_partition_index(partition);
        let commit = commit.with_committed_offset(offset).with_committed_metadata(Some(text("note")));
        OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![OffsetCommitRequestTopic::default().with_name(text(topic)).with_partitions(vec![commit])])
    }
}

pub(super) fn offset_fetch_request(group: &str, topic: &str, partition: i32) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default().with_name(text(topic)).with_partition_indexes(vec![partition]);
    OffsetFetchRequest::default().with_group_id(text(group)).with_topics(Some(vec![topic]))
}

/// Opens a connection, and creates a topic.
pub(super) async fn with_topic(address: &str, topic: &str, partitions: i32) -> Connection {
    let mut kafka = Connection::open(address).await;
    kafka.create(topic, partitions).await;
    kafka
}

impl Connection {
    /// Returns the error code.
    pub(super) async fn try_create(&mut self, topic: CreatableTopic) -> i16 {
        self.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await.topics[0].error_code
    }

    /// Creates a topic, and waits until its partitions have leaders, which Apache Kafka elects afterward.
    pub(super) async fn create(&mut self, topic: &str, partitions: i32) {
        assert_eq!(self.try_create(new_topic(topic, partitions)).await, 0);
        for partition in 0..partitions {
            wait_until("a leader", WAIT_TIMEOUT, async || self.offset(topic, partition, LATEST).await.ok()).await;
        }
    }

    /// Adds partitions to a topic, so that it has `count` of them.
    pub(super) async fn grow(&mut self, topic: &str, count: i32) {
        let topic = CreatePartitionsTopic::default().with_name(text(topic)).with_count(count).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        assert_eq!(self.call(3, &request).await.results[0].error_code, 0);
    }

    pub(super) async fn produce(&mut self, topic: &str, partition: i32, batch: Bytes) -> Result<i64, i16> {
        produced(&self.call(9, &produce_request(topic, partition, batch)).await)
    }

    pub(super) async fn fetch(&mut self, topic: &str, partition: i32, offset: i64) -> Result<Vec<Record>, i16> {
        fetched(&self.call(12, &fetch_request(topic, partition, offset)).await)
    }

    /// Fetches until it has the records before the offset `end`.
    pub(super) async fn fetch_until(&mut self, topic: &str, partition: i32, end: usize) -> Vec<Record> {
        let mut records = Vec::new();
        while records.len() < end {
            records.extend(self.fetch(topic, partition, records.len() as i64).await.unwrap());
        }
        records
    }

    pub(super) async fn offset(&mut self, topic: &str, partition: i32, timestamp: i64) -> Result<i64, i16> {
        let response = self.call(6, &list_offsets_request(topic, partition, timestamp)).await;
        let found = &response.topics[0].partitions[0];
        if found.error_code == 0 { Ok(found.offset) } else { Err(found.error_code) }
    }

    pub(super) async fn producer_id(&mut self) -> i64 {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        wait_until("a producer id", WAIT_TIMEOUT, async || {
            let response = self.call(4, &request).await;
            (response.error_code == 0).then_some(response.producer_id.0)
        })
        .await
    }

    /// Waits until the coordinator serves a group. Apache Kafka starts it on first use.
    pub(super) async fn wait_for_coordinator(&mut self, group: &str) {
        wait_until("the coordinator", WAIT_TIMEOUT, async || {
            let found = self.call(3, &FindCoordinatorRequest::default().with_key(text(group))).await;
            let loaded = self.call(7, &offset_fetch_request(group, "any", 0)).await;
            (found.error_code == 0 && loaded.error_code == 0).then_some(())
        })
        .await;
    }

    /// Becomes the only member of a group, with the given partitions.
    pub(super) async fn join_alone(&mut self, group: &str, topic: &str, partitions: &[i32]) -> Member {
        self.wait_for_coordinator(group).await;
        let member = Member::of(group, &self.call(3, &join_request(group, topic)).await);
        let sync = member.sync(&[(&member, consumer_bytes(topic, Some(partitions)))]);
        assert_eq!(self.call(3, &sync).await.error_code, 0);
        member
    }

    /// Returns the error code.
    pub(super) async fn commit(&mut self, member: &Member, topic: &str, partition: i32, offset: i64) -> i16 {
        self.call(8, &member.commit(topic, partition, offset)).await.topics[0].partitions[0].error_code
    }

    pub(super) async fn committed(&mut self, group: &str, topic: &str, partition: i32) -> i64 {
        self.call(7, &offset_fetch_request(group, topic, partition)).await.topics[0].partitions[0].committed_offset
    }
}
