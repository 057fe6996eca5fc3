//! What readers see of transactions, and where those meet the other features.

use std::task::Context;

use futures_util::task::noop_waker_ref;
use kubemq_broker::limits::MAX_NAME_BYTES;
use kubemq_broker::{Channel, Name, SubscriberKey};
use kubemq_gateway::events::StoredSubscription;
use kubemq_gateway::inspect::lag::topic_lags;
use kubemq_maintenance::limits::kafka::{TRANSACTIONAL_ID_TTL, TRANSACTIONAL_IDS_INDEX_PERCENT};
use kubemq_maintenance::testing::TransactionExpiry;
use kubemq_node::testing::until;
use kubemq_status::LogLimiter;
use serde_json::json;

use super::tenants::{client, named_client};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(600);
const TIMEOUT_MS: i32 = 600_000;
const FENCED: Option<ErrorCode> = Some(ErrorCode::InvalidProducerEpoch);
const RETRY: Option<ErrorCode> = Some(ErrorCode::NotEnoughReplicas);
const DENIED: Option<ErrorCode> = Some(ErrorCode::TransactionalIdAuthorizationFailed);

/// A transactional producer on one connection.
pub(super) struct Producer {
    kafka: KafkaSession,
    identity: TransactionalProducer,
    /// The next sequence in each partition.
    sequences: [i32; 3],
}

fn named(name: &str) -> TransactionalProducer {
    TransactionalProducer { name: name.to_owned(), id: -1, epoch: -1 }
}

impl Producer {
    pub(super) async fn init(kafka: &KafkaSession, name: &str) -> Self {
        let identity = kafka.transactions().init_transactions(&named(name), TIMEOUT_MS, TIMEOUT).await.unwrap();
        Self { kafka: kafka.clone(), identity, sequences: [0; 3] }
    }

    async fn try_send(&mut self, batch: ProduceBatch) -> KafkaResult<i64> {
        let end_sequence = self.sequences[batch.to.partition as usize] + batch.records.len() as i32;

        self.produce(in_some_form(batch, end_sequence as u64)).await
    }

    /// Sends a batch in the form that it has. Returns its offset.
    pub(super) async fn produce(&mut self, batch: ProduceBatch) -> KafkaResult<i64> {
        self.kafka.transactions().add_partitions(&self.identity, std::slice::from_ref(&batch.to)).await.remove(0)?;

        let next = &mut self.sequences[batch.to.partition as usize];
        let producer = Some(ProducerSequence { id: self.identity.id, epoch: self.identity.epoch, sequence: *next });
        *next += batch.records.len() as i32;

        let batch = ProduceBatch { producer, is_transactional: true, ..batch };
        self.kafka.producer().produce(vec![batch]).await.await.remove(0).map(|appended| appended.base_offset)
    }

    /// Sends one record on any connection, without beginning a transaction.
    async fn submit_on(&self, kafka: &KafkaSession, sequence: i32) -> PendingProduce {
        let producer = Some(ProducerSequence { id: self.identity.id, epoch: self.identity.epoch, sequence });

        kafka.producer().produce(vec![ProduceBatch { producer, is_transactional: true, ..batch(0, &["x"]) }]).await
    }

    async fn error_on(&self, kafka: &KafkaSession, sequence: i32) -> Option<ErrorCode> {
        code(self.submit_on(kafka, sequence).await.await.remove(0))
    }

    async fn begin(&self) {
        self.kafka.transactions().add_partitions(&self.identity, &[at(0)]).await.remove(0).unwrap();
    }

    async fn send(&mut self, partition: i32, values: &[&str]) {
        self.try_send(batch(partition, values)).await.unwrap();
    }

    async fn send_offset(&self, membership: &Membership, offset: i64) -> KafkaResult<()> {
        self.kafka.transactions().add_group(&self.identity, &membership.group).await?;

        let offsets = vec![CommittedOffset { at: at(0), offset, metadata: String::new() }];
        self.kafka.offsets().commit_in_transaction(&self.identity, membership.clone(), offsets).await.remove(0)
    }

    pub(super) async fn end(&self, commits: bool) {
        self.kafka.transactions().end_transaction(&self.identity, commits).await.unwrap();
    }
}

fn committed_request(partition: i32, offset: i64, max_wait: Duration) -> FetchRequest {
    FetchRequest { isolation: Isolation::ReadCommitted, ..fetch_request(&[(partition, offset)], max_wait) }
}

impl Fixture {
    async fn fetch_committed(&self, partition: i32, offset: i64) -> FetchedPartition {
        let request = committed_request(partition, offset, Duration::ZERO);
        self.kafka.reader().fetch(&request).await.partitions.next().unwrap().unwrap().decoded().unwrap()
    }

    async fn find_committed(&self, query: OffsetQuery) -> i64 {
        self.kafka.reader().list_offsets(&[(at(0), query)], Isolation::ReadCommitted).await.remove(0).unwrap().offset
    }

    async fn subscribe(&self, channel: &str, group: &str, position: Position) -> StoredSubscription {
        self.node.session().stored_events().subscribe_stored(&subscriber(channel, group), position).await.unwrap()
    }

    /// Returns the sequences that browsing finds in the topic's channel.
    async fn browse_committed(&self, reverse: bool) -> Vec<u64> {
        let from = if reverse { u64::MAX } else { 0 };
        let store = &self.store;
        let index = store.index();
        let found = index.committed_messages(self.topic(Channel::id), from, reverse, 99).await.unwrap();

        found.iter().map(|event| event.sequence).collect()
    }

    async fn expire_after(&self, time: Duration) {
        let replica = self.node.replica();
        TransactionExpiry::new(replica)
            .expire(replica.clock().now().0 + time.as_nanos() as u64, &LogLimiter::default())
            .await
            .unwrap();
    }
}

async fn next_body(subscription: &mut StoredSubscription) -> Bytes {
    poll_fn(|cx| subscription.poll_next(cx)).await.unwrap().into_event().unwrap().message.body
}

fn is_waiting(subscription: &mut StoredSubscription) -> bool {
    subscription.poll_next(&mut Context::from_waker(noop_waker_ref())).is_pending()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_waits_before_an_open_transaction_and_never_gets_an_aborted_record() {
    let fixture = Fixture::new(2).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    fixture.produce(batch(0, &["before"])).await.unwrap();
    producer.send(0, &["aborted", "aborted"]).await;
    fixture.produce(batch(0, &["behind"])).await.unwrap();
    producer.send(0, &["aborted"]).await;

    let fetched = fixture.fetch_committed(0, 0).await;
    assert_eq!((values(&fetched), fetched.last_stable_offset, fetched.high_watermark), (vec!["before".into()], 1, 5));
    assert_eq!(fixture.fetch_committed(0, 3).await.next_offset, 3, "an offset behind the stable one is in range");
    assert_eq!(fixture.contents(0).await.len(), 5);
    assert_eq!(
        (fixture.find_committed(OffsetQuery::Latest).await, fixture.find(0, OffsetQuery::Latest).await.offset),
        (1, 5)
    );
    assert_eq!([fixture.browse_committed(false).await, fixture.browse_committed(true).await], [[1]; 2]);
    assert!(
        fixture
            .node
            .gateway()
            .state()
            .index()
            .committed_message(fixture.topic(Channel::id), 2)
            .await
            .unwrap()
            .is_none()
    );

    let request = committed_request(0, 1, LONG_WAIT);
    let (mut woken, ()) = tokio::join!(biased; fixture.kafka.reader().fetch(&request), producer.end(false));
    assert_eq!(values(&woken.partitions.next().unwrap().unwrap()), ["behind"]);

    let marker = fixture.fetch_committed(0, 4).await;
    assert_eq!((marker.records.len(), marker.next_offset, marker.has_aborts), (0, 5, true));
    assert_eq!(fixture.contents(0).await, ["before", "behind"]);
    assert_eq!(fixture.browse_committed(true).await, [4, 1]);

    fixture.commit(&outside("g"), 0, 4).await.unwrap();
    assert_eq!(fixture.kafka.read(|state| topic_lags(state, state.kafka().topic("t").unwrap())[0].lag), 0);
    let bytes = fixture.overview().await.partitions[0].bytes;
    assert_eq!(bytes, fixture.topic(Channel::waiting_bytes));
    drop(woken);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_finds_no_open_or_aborted_record() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.try_send(ProduceBatch { records: vec![record("x", 50)], ..batch(0, &[]) }).await.unwrap();
    fixture.produce(ProduceBatch { records: vec![record("y", 40)], ..batch(0, &[]) }).await.unwrap();

    assert_eq!(fixture.find_committed(OffsetQuery::Time(30)).await, -1);
    assert_eq!(fixture.find(0, OffsetQuery::Time(30)).await.offset, 0);

    producer.end(false).await;
    for query in [OffsetQuery::Time(30), OffsetQuery::MaxTimestamp] {
        assert_eq!(fixture.find_committed(query).await, 1);
    }
    assert_eq!(fixture.find_committed(OffsetQuery::Earliest).await, 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_greatest_timestamp_is_found_before_a_large_abort() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    // Each record fills a span of the time index.
    let large = |timestamp| ProduceBatch { records: vec![record(&"x".repeat(1 << 20), timestamp)], ..batch(0, &[]) };

    for timestamp in [10, 30, 20] {
        fixture.produce(large(timestamp)).await.unwrap();
    }
    for timestamp in [40, 50, 60] {
        producer.try_send(large(timestamp)).await.unwrap();
    }
    producer.end(false).await;

    assert_eq!(fixture.find(0, OffsetQuery::MaxTimestamp).await, FoundOffset { offset: 1, timestamp: 30 });
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_subscribers_get_committed_events_in_order_and_pass_a_trailing_gap() {
    let fixture = Fixture::new(2).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    fixture.produce(batch(0, &["before"])).await.unwrap();
    producer.send(1, &["kept"]).await;
    fixture.produce(batch(0, &["behind"])).await.unwrap();

    let mut last = fixture.subscribe("t", "last", Position::Last).await;
    let mut new = fixture.subscribe("t", "new", Position::New).await;
    assert_eq!(next_body(&mut last).await, "before");
    assert!(is_waiting(&mut last) && is_waiting(&mut new));
    assert_eq!(fixture.receive("t~0", "other", 2).await[1].body, "behind", "another partition does not wait");

    producer.end(true).await;
    producer.send(1, &["aborted"]).await;
    producer.end(false).await;
    for subscription in [&mut last, &mut new] {
        assert_eq!([next_body(subscription).await, next_body(subscription).await], ["kept", "behind"]);
        assert!(is_waiting(subscription));
    }

    drop(new);
    let group = SubscriberKey::group(&Name::new("new").unwrap());
    until(&fixture.node, || fixture.topic(|topic| topic.cursor(&group)) == Some(4)).await;
    drop(last);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_filter_committed_records_and_never_deduplicate_them() {
    let rules = vec![rule("t", &json!({"dedupBy": "tags.order", "filters": {"g": {"tags.order": "wanted"}}}))];
    let fixture = Fixture::with(Options { rules, ..options() }, 1, &[]).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    let ordered = |order: &'static str, value: &str| Record {
        headers: vec![("order".to_owned(), Some(order.into()))],
        ..record(value, 1)
    };

    for (value, commits) in [("aborted", false), ("kept", true)] {
        let records = vec![ordered("other", value), ordered("wanted", value)];
        producer.try_send(ProduceBatch { records, ..batch(0, &[]) }).await.unwrap();
        producer.end(commits).await;
    }

    let received = fixture.receive("t", "g", 1).await.remove(0);
    assert_eq!((&received.body[..], &*received.tags["order"]), (&b"kept"[..], "wanted"));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_is_pending_until_the_commit_and_only_a_current_member_may_send_it() {
    let fixture = Fixture::new(1).await;
    let producer = Producer::init(&fixture.kafka, "a").await;
    let member = fixture.join("g").await;
    let zombie = Membership { generation: member.generation - 1, ..member.clone() };
    assert_eq!(code(producer.send_offset(&zombie, 9).await), Some(ErrorCode::IllegalGeneration));

    for (by, offset, commits, expected) in [(&member, 1, true, 1), (&outside("g"), 2, true, 2), (&member, 3, false, 2)]
    {
        producer.send_offset(by, offset).await.unwrap();
        assert!(fixture.kafka.offsets().pending_partitions("g").await.unwrap().contains(&at(0)));
        assert_ne!(fixture.committed("g", 0).await, offset);

        producer.end(commits).await;
        assert!(fixture.kafka.offsets().pending_partitions("g").await.unwrap().is_empty());
        assert_eq!(fixture.committed("g", 0).await, expected);
    }

    fixture.leave(member).await;
    producer.send_offset(&outside("g"), 4).await.unwrap();
    let native = fixture.node.session().stored_events().subscribe_stored(&subscriber("t", "g"), Position::First).await;
    assert_eq!(native.err(), Some(Error::OffsetPending));
    assert_eq!(
        code(fixture.kafka.offsets().delete_offsets("g", &[at(0)]).await.unwrap().remove(0)),
        Some(ErrorCode::GroupSubscribedToTopic)
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_the_sequence_of_an_aborted_one_is_stored_and_not_taken_for_its_retry() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.send(0, &["aborted"]).await;
    producer.end(false).await;

    producer.sequences[0] = 2;
    assert_eq!(code(producer.try_send(batch(0, &["gap"])).await), Some(ErrorCode::OutOfOrderSequenceNumber));

    producer.sequences[0] = 0;
    assert_eq!(code(producer.try_send(batch(0, &["new"])).await), RETRY);
    for _retry in 0..2 {
        producer.sequences[0] = 0;
        assert_eq!(producer.try_send(batch(0, &["new"])).await, Ok(1));
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_copy_of_an_aborted_batch_is_not_stored_again() {
    let fixture = Fixture::new(1).await;
    let abandoned = fixture.connect();
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.send(0, &["aborted"]).await;
    producer.end(false).await;
    producer.begin().await;

    assert_eq!(producer.error_on(&abandoned, 0).await, RETRY);

    producer.send(0, &["kept"]).await;
    producer.end(true).await;
    assert_eq!(fixture.contents(0).await, ["kept"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_batches_after_an_abort_need_no_retry_on_any_connection() {
    let fixture = Fixture::new(1).await;
    let older = fixture.connect();
    let producer = Producer::init(&fixture.kafka, "a").await;

    for first in [0, 2, 4] {
        producer.begin().await;
        let pending = [producer.submit_on(&older, first).await, producer.submit_on(&older, first + 1).await];
        for (results, offset) in pending.into_iter().zip(first..) {
            assert_eq!(results.await.remove(0).unwrap().base_offset, i64::from(offset));
        }
        producer.end(false).await;
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_batch_after_an_abort_overtakes_one_that_has_to_be_retried() {
    // The second batch has a used sequence, the next one, or one after a gap.
    for (aborted, second) in [(5, 1), (1, 1), (1, 2)] {
        let fixture = Fixture::new(1).await;
        let kafka = &fixture.kafka;
        let mut producer = Producer::init(kafka, "a").await;
        producer.send(0, &vec!["aborted"; aborted]).await;
        producer.end(false).await;
        producer.begin().await;

        assert_eq!(producer.error_on(kafka, 0).await, RETRY);
        assert_eq!(producer.error_on(kafka, second).await, RETRY);

        for sequence in 0..=second {
            assert_eq!(producer.error_on(kafka, sequence).await, None);
        }
        assert_eq!(producer.error_on(kafka, 9).await, Some(ErrorCode::OutOfOrderSequenceNumber));
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_events_do_not_give_way_to_the_overstated_rest_of_their_block() {
    let fixture = Fixture::new(1).await;
    let large = "x".repeat(200_000);
    fixture.produce(batch(0, &[large.as_str(); 4])).await.unwrap();
    fixture.fill(0, 100).await;

    // The transaction makes the pack end within a sealed block.
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    for _ in 0..70 {
        producer.send(0, &["small"]).await;
    }
    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &json!({"maxBytes": 100_000}))]);
    assert_eq!(fixture.enforce_retention().await, 170);

    fixture.pack().await;
    assert_eq!(fixture.topic(Channel::unpacked_count), 70);
    assert_eq!(fixture.enforce_retention().await, 170);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_of_a_transaction_may_come_on_another_connection() {
    let fixture = Fixture::new(1).await;
    let mut connections: Vec<_> = (0..10).map(|_| fixture.connect()).collect();
    Producer::init(&fixture.kafka, "a").await;
    let mut producer = Producer::init(&connections.remove(0), "a").await;

    for (offset, commits, expected) in [(1, true, 1), (2, false, 1), (3, true, 3)] {
        producer.kafka = connections.remove(0);
        producer.send(0, &["x"]).await;
        producer.kafka = connections.remove(0);
        producer.send_offset(&outside("g"), offset).await.unwrap();
        producer.kafka = connections.remove(0);
        producer.end(commits).await;

        assert_eq!(fixture.committed("g", 0).await, expected);
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_a_forgotten_producer_does_not_overtake_one_that_failed() {
    let fixture = Fixture::new(1).await;
    let id = fixture.kafka.producer().new_producer_id().await.unwrap();
    let numbered =
        |sequence| ProduceBatch { producer: Some(ProducerSequence { id, epoch: 0, sequence }), ..batch(0, &["x"]) };
    fixture.produce(numbered(0)).await.unwrap();
    let forget = kubemq_broker::KafkaOperation::ForgetProducers { before: u64::MAX };
    fixture.node.gateway().proposer().submit(vec![kubemq_broker::Operation::from(forget).to_bytes()]).await.unwrap();

    assert!(fixture.produce(ProduceBatch { wire_bytes: usize::MAX, ..numbered(1) }).await.is_err());
    assert_eq!(code(fixture.produce(numbered(2)).await), Some(ErrorCode::NotEnoughReplicas));

    assert_eq!([fixture.produce(numbered(1)).await, fixture.produce(numbered(2)).await], [Ok(1), Ok(2)]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_epoch_keeps_delayed_requests_from_the_next_transaction() {
    let fixture = Fixture::new(1).await;
    let mut delayed = Producer::init(&fixture.connect(), "a").await;
    delayed.send(0, &["first"]).await;
    delayed.end(true).await;

    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.send(0, &["second"]).await;
    assert_eq!(delayed.error_on(&delayed.kafka, 1).await, FENCED);
    assert_eq!(code(delayed.send_offset(&outside("g"), 1).await), FENCED);
    assert_eq!(code(delayed.kafka.transactions().end_transaction(&delayed.identity, true).await), FENCED);

    producer.end(false).await;
    assert_eq!(fixture.contents(0).await, ["first"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overdue_transaction_is_aborted_and_an_idle_id_is_forgotten() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.send(0, &["x"]).await;

    fixture.expire_after(TIMEOUT / 2).await;
    let described = fixture.kafka.transactions().describe_transactions(&["a".to_owned()]).await.remove(0).unwrap();
    assert_eq!((described.phase, described.partitions), (TransactionPhase::Ongoing, vec![at(0)]));

    fixture.expire_after(TIMEOUT).await;
    assert_eq!(code(fixture.kafka.transactions().end_transaction(&producer.identity, true).await), FENCED);
    assert!(fixture.contents(0).await.is_empty());
    assert_eq!(
        fixture.kafka.transactions().list_transactions().await.unwrap()[0].phase,
        TransactionPhase::CompleteAbort
    );

    fixture.expire_after(TRANSACTIONAL_ID_TTL).await;
    assert_eq!(code(producer.try_send(batch(0, &["y"])).await), Some(ErrorCode::InvalidProducerIdMapping));
    assert!(fixture.kafka.transactions().list_transactions().await.unwrap().is_empty());
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwaway_ids_do_not_fill_the_index_and_a_full_index_lets_transactions_end() {
    const INDEX_BYTES: u64 = 256 << 10;
    let fixture = Fixture::with(Options { index_bytes: INDEX_BYTES, ..options() }, 1, &[]).await;
    let kafka = &fixture.kafka;
    let mut committing = Producer::init(kafka, "committing").await;
    committing.send(0, &["kept"]).await;
    Producer::init(kafka, "fenced").await.send(0, &["aborted"]).await;

    for number in 0..200 {
        Producer::init(kafka, &format!("{number:0256}")).await;
    }
    fixture.expire_after(Duration::ZERO).await;
    let ids = kafka.transactions().list_transactions().await.unwrap();
    assert!((ids.len() as u64 - 2) * 640 <= INDEX_BYTES * TRANSACTIONAL_IDS_INDEX_PERCENT / 100, "{}", ids.len());
    assert!(ids.iter().any(|id| id.producer.name.ends_with("199")), "the newest stay");

    let mut channels = 0..2_000;
    while fixture.store(event(&format!("filler{}", channels.next().unwrap()), "e", &[])).await.is_ok() {}
    assert_eq!(code(committing.try_send(batch(0, &["rejected"])).await), Some(ErrorCode::KafkaStorageError));
    assert_eq!(
        code(kafka.transactions().init_transactions(&named("new"), 1, TIMEOUT).await),
        Some(ErrorCode::CoordinatorNotAvailable)
    );

    committing.end(true).await;
    Producer::init(kafka, "fenced").await;
    assert_eq!(fixture.contents(0).await, ["kept"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_kafkas_errors_and_begin_nothing() {
    let fixture = Fixture::new(1).await;
    let kafka = &fixture.kafka;
    for timeout_ms in [-1, 0, TIMEOUT_MS + 1] {
        let init = kafka.transactions().init_transactions(&named("a"), timeout_ms, TIMEOUT).await;
        assert_eq!(code(init), Some(ErrorCode::InvalidTransactionTimeout));
    }
    assert_eq!(
        code(kafka.transactions().init_transactions(&named(&"a".repeat(MAX_NAME_BYTES + 1)), 1, TIMEOUT).await),
        DENIED
    );

    let producer = Producer::init(kafka, &"a".repeat(MAX_NAME_BYTES)).await.identity;
    let results: Vec<_> =
        kafka.transactions().add_partitions(&producer, &[at(0), at(1)]).await.into_iter().map(code).collect();
    assert_eq!(results, [ErrorCode::OperationNotAttempted, ErrorCode::UnknownTopicOrPartition].map(Some));

    let renamed = TransactionalProducer { name: "b".to_owned(), ..producer.clone() };
    assert_eq!(code(kafka.transactions().add_group(&renamed, "g").await), Some(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(code(kafka.transactions().end_transaction(&producer, true).await), Some(ErrorCode::InvalidTxnState));

    let anonymous = ProduceBatch { is_transactional: true, ..batch(0, &["x"]) };
    assert_eq!(code(fixture.produce(anonymous).await), Some(ErrorCode::InvalidRecord));
    assert_eq!(kafka.read(|state| state.kafka().transactions().open_count()), 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_belongs_to_the_callers_that_may_write_to_its_topics() {
    let fixture = Fixture::new(1).await;
    fixture.create("u", 1, &[]).await.unwrap();
    let other_tenant = named_client(&fixture, "other_tenant", "Write", "u");
    let mut owner = Producer::init(&client(&fixture, "Write", "t"), "a").await;
    owner.send(0, &["x"]).await;

    assert_eq!(
        code(client(&fixture, "Read", "t").transactions().init_transactions(&named("b"), 1, TIMEOUT).await),
        DENIED
    );
    assert_eq!(code(owner.send_offset(&outside("g"), 1).await), Some(ErrorCode::TopicAuthorizationFailed));
    assert_eq!(code(other_tenant.transactions().end_transaction(&owner.identity, false).await), DENIED);

    let producer = Some(ProducerSequence { id: owner.identity.id, epoch: 0, sequence: 0 });
    let to = TopicPartition { topic: "u".to_owned(), partition: 0 };
    let foreign = ProduceBatch { to, producer, is_transactional: true, ..batch(0, &["y"]) };
    assert_eq!(code(other_tenant.producer().produce(vec![foreign]).await.await.remove(0)), DENIED);

    owner.end(true).await;
    assert_eq!(code(other_tenant.transactions().init_transactions(&named("a"), 1, TIMEOUT).await), DENIED);
    assert_eq!(code(other_tenant.transactions().describe_transactions(&["a".to_owned()]).await.remove(0)), DENIED);
    assert!(other_tenant.transactions().list_transactions().await.unwrap().is_empty());
    assert_eq!(owner.kafka.transactions().list_transactions().await.unwrap().len(), 1);

    // The policy now allows the application only another topic.
    Producer::init(&client(&fixture, "Write", "u"), "a").await;
    Producer::init(&named_client(&fixture, "successor", "Write", "t"), "a").await;

    let offsets_only = Producer::init(&fixture.kafka, "offsets").await;
    offsets_only.send_offset(&outside("g"), 1).await.unwrap();
    assert_eq!(code(other_tenant.transactions().init_transactions(&named("offsets"), 1, TIMEOUT).await), DENIED);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packing_stops_at_an_open_transaction_and_leaves_out_aborted_records() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    let mut slow = Producer::init(&fixture.kafka, "b").await;
    let kept = "k".repeat(2_000);
    let mut count = 0;

    for round in 0..60 {
        if round == 20 {
            fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
        }
        if round == 40 {
            slow.send(1, &["aborted"]).await;
        }
        producer.send(0, &[if round % 2 == 0 { "aborted" } else { &kept }]).await;
        producer.end(round % 2 == 1).await;
        count += round % 2;
    }

    fixture.pack().await;
    assert_eq!(fixture.topic(|topic| (topic.first_unpacked(), topic.packs().size().count)), (41, 20));
    assert_eq!(fixture.topic(|topic| topic.packs().span_ends(&(1..99)).len()), 2, "one span on each side of the split");

    slow.end(false).await;
    fixture.pack().await;
    assert_eq!(fixture.topic(|topic| (topic.unpacked_count(), topic.waiting())), (0, 30));
    assert_eq!((fixture.contents(0).await, fixture.contents(1).await), (vec![kept.clone(); count], vec![]));
    assert!(fixture.receive("t", "g", count).await.iter().all(|event| event.body == kept));
    assert_eq!(fixture.find_committed(OffsetQuery::Earliest).await, 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_an_open_nor_an_aborted_record_replaces_a_value_in_a_compacted_topic() {
    let fixture = Fixture::compacted(1, &[]).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    let keyed = |value: &str| ProduceBatch {
        records: vec![Record { key: Some("k".into()), ..record(value, 1) }],
        ..batch(0, &[])
    };
    fixture.produce(keyed("first")).await.unwrap();
    fixture.produce(keyed("second")).await.unwrap();

    for (value, commits, expected) in [("aborted", false, "second"), ("third", true, "third")] {
        producer.try_send(keyed(value)).await.unwrap();
        fixture.compact().await;
        assert_eq!(values(&fixture.fetch_committed(0, 0).await), ["second"]);

        producer.end(commits).await;
        fixture.compact().await;
        assert_eq!(fixture.contents(0).await, [expected]);
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_and_deletion_remove_open_records_and_spare_a_consumer_before_a_gap() {
    let fixture = Fixture::new(2).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    producer.send(0, &["deleted", "kept"]).await;
    assert_eq!(fixture.kafka.admin().delete_records(&at(0), 1).await, Ok(1));
    assert_eq!(fixture.find_committed(OffsetQuery::Latest).await, 1);
    producer.end(true).await;
    assert_eq!(fixture.contents(0).await, ["kept"]);

    producer.send(0, &["aborted"]).await;
    producer.send(1, &["aborted"]).await;
    producer.end(false).await;
    assert_eq!(fixture.kafka.admin().delete_records(&at(0), 2).await, Ok(2));

    assert_eq!(fixture.enforce_retention().await, 0, "the topic's channel follows partitions that have only gaps");
    assert_eq!(fixture.fetch_committed(0, 2).await.next_offset, 3);

    assert_eq!(fixture.kafka.admin().delete_records(&at(0), -1).await, Ok(3));
    assert_eq!(fixture.find_committed(OffsetQuery::Earliest).await, 3);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_0_keeps_a_gap_from_before_the_topic_grew() {
    let fixture = Fixture::new(1).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    fixture.produce(batch(0, &["deleted"])).await.unwrap();
    producer.send(0, &["aborted"]).await;
    producer.end(false).await;

    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.produce(batch(1, &["deleted"])).await.unwrap();
    fixture.produce(batch(0, &["kept"])).await.unwrap();
    for partition in [0, 1] {
        fixture.kafka.admin().delete_records(&at(partition), 1).await.unwrap();
    }
    fixture.enforce_retention().await;

    assert_eq!(
        (fixture.find_committed(OffsetQuery::Earliest).await, fixture.contents(0).await),
        (1, vec!["kept".into()])
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_a_tombstone_that_only_aborted_records_follow() {
    let fixture = Fixture::compacted(1, &[("delete.retention.ms", "0")]).await;
    let mut producer = Producer::init(&fixture.kafka, "a").await;
    let tombstone =
        || ProduceBatch { records: vec![Record { key: Some("k".into()), ..Record::default() }], ..batch(0, &[]) };
    fixture.produce(tombstone()).await.unwrap();
    producer.try_send(tombstone()).await.unwrap();
    producer.end(false).await;

    for _ in 0..3 {
        fixture.compact().await;
    }

    assert_eq!(fixture.browse_committed(false).await, [1], "the start position `last` needs it");
    fixture.node.stop().await;
}
