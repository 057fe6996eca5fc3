//! Guarantee: a transaction's records and offsets take effect together or not at all, through any node.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::records::{Compression, Record};
use kubemq_tests::api::Api;
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, wait_until};
use serde_json::json;

use super::connection::{Connection, text};
use super::error_codes::{
    COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, INVALID_PRODUCER_EPOCH, INVALID_TRANSACTION_TIMEOUT,
    INVALID_TXN_STATE, PRODUCER_FENCED, TRANSACTIONAL_ID_NOT_FOUND, UNSTABLE_OFFSET_COMMIT,
};
use super::raw::*;
use super::{KafkaCluster, address, start};

/// Longer than any test runs.
pub(super) const LONG_TIMEOUT_MS: i32 = 900_000;

/// A transactional producer on one connection.
pub(super) struct Producer {
    kafka: Connection,
    name: TransactionalId,
    id: ProducerId,
    epoch: i16,
    /// The next sequence in each partition.
    sequences: std::collections::BTreeMap<(String, i32), i32>,
    pub(super) compression: Compression,
}

fn is_retriable(error_code: i16) -> bool {
    [COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE].contains(&error_code)
}

fn init_request(name: &str, timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest::default().with_transactional_id(Some(text(name))).with_transaction_timeout_ms(timeout_ms)
}

impl Producer {
    pub(super) async fn init(address: &str, name: &str, timeout_ms: i32) -> Self {
        Self::init_on(Connection::open(address).await, name, timeout_ms).await
    }

    pub(super) async fn init_on(mut kafka: Connection, name: &str, timeout_ms: i32) -> Self {
        let response = wait_until("a producer id", WAIT_TIMEOUT, async || {
            Some(kafka.call(4, &init_request(name, timeout_ms)).await).filter(|it| !is_retriable(it.error_code))
        })
        .await;

        assert_eq!(response.error_code, 0);
        Self {
            kafka,
            name: text(name),
            id: response.producer_id,
            epoch: response.producer_epoch,
            sequences: [].into(),
            compression: Compression::None,
        }
    }

    async fn add_partition(&mut self, version: i16, topic: &str, partition: i32) -> i16 {
        let topic = AddPartitionsToTxnTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);

        let response = self.kafka.call(version, &request).await;
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    }

    /// Sends records without beginning a transaction.
    async fn produce(&mut self, topic: &str, partition: i32, values: &[&str]) -> Result<i64, i16> {
        self.produce_in(9, topic, partition, values).await
    }

    async fn produce_in(&mut self, version: i16, topic: &str, partition: i32, values: &[&str]) -> Result<i64, i16> {
        let next = self.sequences.entry((topic.to_owned(), partition)).or_default();
        let records = values.iter().map(|value| Record {
            transactional: true,
            producer_id: self.id.0,
            producer_epoch: self.epoch,
            sequence: *next,
            ..record(value)
        });
        let request = produce_request(topic, partition, compressed_batch(records.collect(), self.compression));

        let offset =
            produced(&self.kafka.call(version, &request.with_transactional_id(Some(self.name.clone()))).await)?;
        *next += values.len() as i32;
        Ok(offset)
    }

    pub(super) async fn try_send(&mut self, topic: &str, partition: i32, values: &[&str]) -> Result<i64, i16> {
        assert_eq!(self.add_partition(3, topic, partition).await, 0);
        self.produce(topic, partition, values).await
    }

    pub(super) async fn send(&mut self, topic: &str, partition: i32, values: &[&str]) -> i64 {
        self.try_send(topic, partition, values).await.unwrap()
    }

    /// Sends a group's offset in partition 0.
    pub(super) async fn send_offset(&mut self, group: &str, topic: &str, offset: i64) {
        let add = AddOffsetsToTxnRequest::default().with_transactional_id(self.name.clone()).with_group_id(text(group));
        let add = add.with_producer_id(self.id).with_producer_epoch(self.epoch);
        assert_eq!(self.kafka.call(3, &add).await.error_code, 0);

        assert_eq!(self.commit_offset(3, group, topic, offset).await, 0);
    }

    async fn commit_offset(&mut self, version: i16, group: &str, topic: &str, offset: i64) -> i16 {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let commit = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name.clone())
            .with_group_id(text(group))
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_topics(vec![topic]);
        self.kafka.call(version, &commit).await.topics[0].partitions[0].error_code
    }

    fn end_request(&self, commits: bool) -> EndTxnRequest {
        let request = EndTxnRequest::default().with_transactional_id(self.name.clone()).with_committed(commits);
        request.with_producer_id(self.id).with_producer_epoch(self.epoch)
    }

    /// Ends the transaction as in transaction version 2, and continues in the next epoch.
    async fn end_epoch(&mut self, commits: bool) {
        let response = self.kafka.call(5, &self.end_request(commits)).await;
        assert_eq!(response.error_code, 0);

        self.id = response.producer_id;
        self.epoch = response.producer_epoch;
        self.sequences.clear();
    }

    /// Returns the error code, after the retries that a client makes.
    pub(super) async fn end(&mut self, commits: bool) -> i16 {
        let request = self.end_request(commits);

        wait_until("the end of the transaction", WAIT_TIMEOUT, async || {
            Some(self.kafka.call(3, &request).await.error_code).filter(|code| !is_retriable(*code))
        })
        .await
    }
}

impl Connection {
    pub(super) async fn stable_offset(&mut self, topic: &str, partition: i32) -> Result<i64, i16> {
        let response = self.call(6, &list_offsets_request(topic, partition, LATEST).with_isolation_level(1)).await;
        let found = &response.topics[0].partitions[0];

        if found.error_code == 0 { Ok(found.offset) } else { Err(found.error_code) }
    }

    /// Returns the values that a `read_committed` consumer gets up to the last stable offset.
    pub(super) async fn read_committed(&mut self, topic: &str, partition: i32) -> Vec<String> {
        let end = wait_until("a leader", WAIT_TIMEOUT, async || self.stable_offset(topic, partition).await.ok()).await;
        let mut all: Vec<Record> = Vec::new();

        while let Some(offset) = Some(all.last().map_or(0, |last| last.offset + 1)).filter(|next| *next < end) {
            let request = fetch_request(topic, partition, offset).with_isolation_level(1);
            all.extend(fetched(&self.call(12, &request).await).unwrap());
        }

        all.retain(|record| !record.control);
        values(&all)
    }
}

#[tokio::test]
async fn a_transaction_outlives_its_leader_and_ends_through_another_node() {
    let KafkaCluster { mut cluster, addresses, _reserved_ports } = KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let mut kafka = Connection::open(&addresses[(leader + 1) % 3]).await;
    kafka.create("in", 1).await;
    kafka.create("out", 2).await;

    let mut producers = Vec::new();
    for name in ["committed", "aborted"] {
        let mut producer = Producer::init(&addresses[leader], name, LONG_TIMEOUT_MS).await;
        producer.send("out", 0, &[name]).await;
        producer.send("out", 1, &[name]).await;
        producer.send_offset(name, "in", 7).await;
        producers.push(producer);
    }
    assert!(kafka.read_committed("out", 0).await.is_empty());

    cluster.nodes[leader].kill();
    for (producer, commits) in producers.iter_mut().zip([true, false]) {
        producer.kafka = Connection::open(&addresses[(leader + 2) % 3]).await;
        assert_eq!([producer.end(commits).await, producer.end(commits).await], [0, 0]);
        assert_eq!(producer.end(!commits).await, INVALID_TXN_STATE);
    }

    cluster.nodes[leader].restart().await;
    let mut kafka = Connection::open(&addresses[leader]).await;
    for partition in [0, 1] {
        assert_eq!(kafka.read_committed("out", partition).await, ["committed"]);
    }
    assert_eq!([kafka.committed("committed", "in", 0).await, kafka.committed("aborted", "in", 0).await], [7, -1]);
}

#[tokio::test]
async fn a_fenced_producer_gets_the_error_that_its_version_knows() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    let found = kafka.call(3, &FindCoordinatorRequest::default().with_key(text("a")).with_key_type(1)).await;
    assert_eq!(format!("{}:{}", found.host, found.port), address(&server));

    let mut old = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;
    old.send("t", 0, &["fenced"]).await;
    let mut new = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;

    let resume = init_request("a", LONG_TIMEOUT_MS).with_producer_id(old.id).with_producer_epoch(old.epoch);
    for (version, expected) in [(1, INVALID_PRODUCER_EPOCH), (2, PRODUCER_FENCED)] {
        assert_eq!(old.add_partition(version, "t", 0).await, expected);
        assert_eq!(kafka.call(version, &old.end_request(true)).await.error_code, expected);
        assert_eq!(kafka.call(version + 2, &resume).await.error_code, expected);
    }
    assert_eq!(old.produce("t", 0, &["late"]).await, Err(INVALID_PRODUCER_EPOCH));
    assert_eq!(new.produce("t", 0, &["early"]).await, Err(INVALID_TXN_STATE));

    let marker = kafka.fetch("t", 0, 0).await.unwrap();
    assert_eq!(
        marker.iter().map(|it| (it.offset, it.control, it.transactional)).collect::<Vec<_>>(),
        [(0, true, true)]
    );
}

#[tokio::test]
async fn a_client_that_reconnects_without_a_handshake_needs_no_retry() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    kafka.wait_for_coordinator("g").await;
    let mut producer = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;

    // KafkaJS retries neither offsets nor a commit.
    for offset in [1, 2] {
        producer.kafka = Connection::open(&address(&server)).await;
        producer.send_offset("g", "t", offset).await;

        producer.kafka = Connection::open(&address(&server)).await;
        assert_eq!(producer.kafka.call(0, &producer.end_request(true)).await.error_code, 0);
        assert_eq!(kafka.committed("g", "t", 0).await, offset);
    }
}

#[tokio::test]
async fn batches_after_an_abort_on_another_connection_need_no_retry() {
    let server = start(&[]).await;
    let mut coordinator = with_topic(&address(&server), "t", 1).await;
    let mut producer = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;

    // librdkafka does not resend a batch once the application aborts, and waits for it until the timeout.
    for offset in 0..3 {
        assert_eq!(producer.try_send("t", 0, &["aborted"]).await, Ok(offset));
        assert_eq!(coordinator.call(3, &producer.end_request(false)).await.error_code, 0);
    }
}

#[tokio::test]
async fn a_fetch_lists_the_transaction_of_its_abort_marker() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    let mut producer = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;
    producer.send("t", 0, &["aborted"; 3]).await;
    assert_eq!(producer.end(false).await, 0);

    // This is the version that aiokafka 0.7 uses.
    let response = kafka.call(4, &fetch_request("t", 0, 1).with_isolation_level(1)).await;
    let marker = fetched(&response).unwrap().remove(0);
    let listed = &response.responses[0].partitions[0].aborted_transactions.as_ref().unwrap()[0];

    assert!(marker.control);
    assert_eq!(listed.producer_id.0, marker.producer_id);
    assert!(listed.first_offset <= marker.offset);
}

#[tokio::test]
async fn a_transaction_is_aborted_after_its_timeout_which_the_broker_limits() {
    let server = start(&["kafka.maxTransactionTimeout=2s"]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    assert_eq!(kafka.call(4, &init_request("a", 2_001)).await.error_code, INVALID_TRANSACTION_TIMEOUT);

    let mut producer = Producer::init(&address(&server), "a", 2_000).await;
    // On a busy machine, the timeout may come before the record.
    producer.try_send("t", 0, &["abandoned"]).await.ok();
    let behind = kafka.produce("t", 0, batch_of(&["behind"])).await.unwrap();

    let waiting = fetch_request("t", 0, behind).with_isolation_level(1);
    assert_eq!(values(&fetched(&kafka.call(12, &waiting).await).unwrap()), ["behind"]);
    assert_eq!(producer.end(true).await, PRODUCER_FENCED);
    assert_eq!(kafka.read_committed("t", 0).await, ["behind"]);

    for cause in ["raise the broker's kafka.maxTransactionTimeout", "exceeded its transaction.timeout.ms"] {
        server.wait_for_log(cause).await;
    }
}

#[tokio::test]
async fn a_consumer_that_needs_stable_offsets_retries_while_one_is_pending() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    let mut producer = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;
    producer.send_offset("g", "t", 3).await;

    let one = offset_fetch_request("g", "t", 0).with_require_stable(true);
    let requests = [one.clone(), one.with_topics(None)];
    let mut fetch = async |request: &OffsetFetchRequest| {
        let found = kafka.call(7, request).await.topics.remove(0).partitions.remove(0);
        (found.error_code, found.committed_offset)
    };

    assert_eq!(fetch(&offset_fetch_request("g", "t", 0)).await, (0, -1));
    for request in &requests {
        assert_eq!(fetch(request).await, (UNSTABLE_OFFSET_COMMIT, -1));
    }

    assert_eq!(producer.end(true).await, 0);
    for request in &requests {
        assert_eq!(fetch(request).await, (0, 3));
    }
}

#[tokio::test]
async fn every_node_behind_one_address_lists_the_transactions() {
    let shared = ["kafka.advertisedHost=balancer.example", "kafka.advertisedPort=9092"];
    let nodes = KafkaCluster::start(&shared).await;
    Producer::init(&nodes.addresses[0], "id", LONG_TIMEOUT_MS).await;

    for address in &nodes.addresses {
        let mut kafka = Connection::open(address).await;
        wait_until("the id to be listed", WAIT_TIMEOUT, async || {
            kafka.call(1, &ListTransactionsRequest::default()).await.transaction_states.pop()
        })
        .await;
    }
}

#[tokio::test]
async fn kafkas_tools_list_and_describe_transactions() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "t", 2).await;
    Producer::init(&address(&server), "idle", LONG_TIMEOUT_MS).await;
    Producer::init(&address(&server), "open", LONG_TIMEOUT_MS).await.send("t", 1, &["x"]).await;

    let all = ListTransactionsRequest::default();
    for (request, expected) in [
        (all.clone(), &["idle", "open"][..]),
        (all.clone().with_state_filters(vec![text("Ongoing")]), &["open"]),
        (all.clone().with_producer_id_filters(vec![1.into()]), &[]),
        (all.with_duration_filter(LONG_TIMEOUT_MS.into()), &[]),
    ] {
        let listed = kafka.call(1, &request).await.transaction_states;
        assert_eq!(listed.iter().map(|it| it.transactional_id.as_str()).collect::<Vec<_>>(), expected);
    }

    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![text("open"), text("unknown")]);
    let described = kafka.call(0, &request).await.transaction_states;
    assert_eq!((described[0].transaction_state.as_str(), &described[0].topics[0].partitions), ("Ongoing", &vec![1]));
    assert_eq!(described[1].error_code, TRANSACTIONAL_ID_NOT_FOUND);
}

#[tokio::test]
async fn an_sdk_and_a_binding_get_only_committed_records_also_after_a_restart() {
    let mut server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    kafka.create("orders", 2).await;
    kafka.create("copies", 1).await;
    let source = json!({"kind": "kubemq.events-store", "properties": {"channel": "orders", "start_from": "first"}});
    let target = json!({"kind": "kubemq.events-store", "properties": {"channel": "copies"}});
    Api::of(&server).ok("PUT", "/bindings/copy", &json!({"spec": {"source": source, "target": target}})).await;

    let mut producer = Producer::init(&address(&server), "a", LONG_TIMEOUT_MS).await;
    producer.send("orders", 1, &["aborted"]).await;
    kafka.produce("orders", 0, batch_of(&["behind"])).await.unwrap();
    server.kill();
    server.restart().await;

    producer.kafka = Connection::open(&address(&server)).await;
    assert_eq!(producer.end(false).await, 0);
    producer.send("orders", 1, &["committed"]).await;
    assert_eq!(producer.end(true).await, 0);

    let client = Client::connect(&server.grpc()).await;
    assert_eq!(client.read(from_first("orders", "sdk")).await.sequences(2).await, [2, 3]);
    assert_eq!(values(&producer.kafka.fetch_until("copies", 0, 2).await), ["behind", "committed"]);
}

#[tokio::test]
async fn in_transaction_version_2_no_delayed_request_reaches_the_next_transaction() {
    let KafkaCluster { cluster, addresses, _reserved_ports } = KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let mut kafka = with_topic(&addresses[leader], "t", 1).await;

    let feature = wait_until("the newest protocol level", WAIT_TIMEOUT, async || {
        kafka.call(3, &ApiVersionsRequest::default()).await.finalized_features.pop()
    })
    .await;
    assert_eq!((feature.name.as_str(), feature.max_version_level), ("transaction.version", 2));

    let mut producer = Producer::init(&addresses[(leader + 1) % 3], "a", LONG_TIMEOUT_MS).await;
    let mut delayed = Producer {
        kafka: Connection::open(&addresses[(leader + 2) % 3]).await,
        name: producer.name.clone(),
        sequences: [(("t".to_owned(), 0), 1)].into(),
        ..producer
    };
    let commit = producer.end_request(true);

    assert_eq!(producer.produce_in(12, "t", 0, &["first"]).await, Ok(0));
    producer.end_epoch(true).await;
    assert_eq!(delayed.kafka.call(5, &commit).await.producer_epoch, producer.epoch, "a retry succeeds");
    assert_eq!(delayed.produce_in(12, "t", 0, &["late"]).await, Err(INVALID_PRODUCER_EPOCH));

    assert_eq!(producer.produce_in(12, "t", 0, &["aborted"]).await, Ok(1));
    assert_eq!(delayed.kafka.call(5, &commit).await.error_code, PRODUCER_FENCED);
    producer.end_epoch(false).await;

    assert_eq!(producer.commit_offset(5, "g", "t", 1).await, 0);
    assert_eq!(delayed.commit_offset(5, "g", "t", 0).await, INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.produce_in(12, "t", 0, &["last"]).await, Ok(2));
    producer.end_epoch(true).await;

    assert_eq!(kafka.read_committed("t", 0).await, ["first", "last"]);
    assert_eq!(kafka.committed("g", "t", 0).await, 1);
}
