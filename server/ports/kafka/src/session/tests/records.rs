//! Producing, fetching and searching.

use futures_util::FutureExt as _;
use kubemq_broker::limits::{MAX_APPEND_RECORDS, MAX_BATCH_RECORDS};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn records_and_native_events_share_one_log() {
    let fixture = Fixture::new(1).await;
    let headers = vec![("b".to_owned(), Some("1".into())), ("a".to_owned(), None)];
    let keyed = Record { key: Some("k".into()), headers, ..record("v", 7) };
    let tombstone = Record { offset: 1, value: None, ..keyed.clone() };
    let records = vec![keyed, tombstone];
    assert_eq!(fixture.produce(ProduceBatch { records: records.clone(), ..batch(0, &[]) }).await, Ok(0));
    fixture.store(Message { id: "mine".to_owned(), ..event("t", "native", &[("kafka.key", "n")]) }).await.unwrap();
    let fetched = fixture.fetch(0, 0).await.unwrap();
    assert_eq!((&fetched.records[..2], fetched.high_watermark), (&records[..], 3));
    let native = &fetched.records[2];
    assert_eq!(
        (native.offset, native.key.clone(), native.headers[0].1.clone()),
        (2, Some("n".into()), Some("mine".into()))
    );
    assert!(native.timestamp > 1_600_000_000_000, "{native:?}");
    let events = fixture.receive("t", "", 3).await;
    assert_eq!(events.iter().map(|event| &*event.id).collect::<Vec<_>>(), ["t:1", "t:2", "mine"]);
    assert_eq!((&*events[0].tags["b"], &*events[1].tags["kafka.tombstone"]), ("1", "true"));
    // A binding forwards the tombstone as it is, although other empty messages are rejected.
    let forwarded = Message { client: "binding".to_owned(), ..events[1].clone() };
    assert!(fixture.node.session().sender().send(forwarded.clone().into()).await.result.is_ok());
    fixture.store(forwarded).await.unwrap();
    assert_eq!(fixture.fetch(0, 3).await.unwrap().records[0].value, None);
    assert_eq!(fixture.store(event("t", "", &[("kafka.key", "k")])).await, Err(Error::EmptyMessage));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_batch_is_stored_once_also_after_a_restart() {
    let disk = MemoryDisk::default();
    let fixture = Fixture::open(options(), &disk).await;
    fixture.create("t", 2, &[]).await.unwrap();
    let id = fixture.kafka.producer().new_producer_id().await.unwrap();
    let numbered = |sequence| ProduceBatch {
        producer: Some(ProducerSequence { id, epoch: 0, sequence }),
        ..batch(1, &["a", "b"])
    };
    assert_eq!([fixture.produce(numbered(0)).await, fixture.produce(numbered(2)).await], [Ok(0), Ok(2)]);
    fixture.node.raft().snapshot().await.unwrap();
    fixture.node.stop().await;
    let fixture = Fixture::open(options(), &disk).await;
    assert_eq!(fixture.produce(numbered(0)).await, Ok(0));
    assert_eq!(code(fixture.produce(numbered(5)).await), Some(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(code(fixture.produce(numbered(-1)).await), Some(ErrorCode::InvalidRecord));
    assert_eq!(fixture.contents(1).await, ["a", "b", "a", "b"]);
    assert!(fixture.kafka.producer().new_producer_id().await.unwrap() > id);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_batches_are_bounded_and_the_largest_are_stored_whole() {
    let fixture = Fixture::with(options(), 1, &[("max.message.bytes", "100")]).await;
    let of = |count| batch(0, &vec!["x"; count]);
    let huge = Record { value: Some(vec![0; MAX_STORED_BATCH_BYTES / 2].into()), ..Record::default() };
    for (batch, expected) in [
        (ProduceBatch { wire_bytes: 101, ..of(1) }, ErrorCode::MessageTooLarge),
        (ProduceBatch { records: vec![Record::default(); MAX_BATCH_RECORDS + 1], ..of(0) }, ErrorCode::MessageTooLarge),
        (ProduceBatch { records: vec![huge; 2], ..of(0) }, ErrorCode::MessageTooLarge),
        (of(0), ErrorCode::InvalidRecord),
        (batch(1, &["x"]), ErrorCode::UnknownTopicOrPartition),
    ] {
        assert_eq!(code(fixture.produce(batch).await), Some(expected));
    }
    let results = fixture.kafka.producer().produce(vec![of(1), of(MAX_APPEND_RECORDS), of(2_000), of(1)]).await.await;
    let offsets: Vec<i64> = results.into_iter().map(|result| result.unwrap().base_offset).collect();
    assert_eq!(offsets, [0, 1, 60_001, 62_001]);
    assert_eq!(fixture.fetch(0, 59_999).await.unwrap().records.len(), 2_003);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_in_parts_is_stored_once() {
    let fixture = Fixture::new(1).await;
    let id = fixture.kafka.producer().new_producer_id().await.unwrap();
    let numbered = |sequence: i32, values: &[&str]| ProduceBatch {
        producer: Some(ProducerSequence { id, epoch: 0, sequence }),
        ..batch(0, values)
    };
    let mut large = vec!["x"; MAX_APPEND_RECORDS];
    large.push("y");

    // A producer can have five batches in flight, and retry all of them.
    for _ in 0..2 {
        assert_eq!(fixture.produce(numbered(0, &large)).await, Ok(0));
        for sequence in 60_001..60_005 {
            assert_eq!(fixture.produce(numbered(sequence, &["z"])).await, Ok(i64::from(sequence)));
        }
    }

    assert_eq!(values(&fixture.fetch(0, 59_999).await.unwrap()), ["x", "y", "z", "z", "z", "z"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_record_of_a_fetch_may_exceed_its_limits() {
    let fixture = Fixture::new(2).await;
    let large = "x".repeat(1_000);
    for partition in [0, 1] {
        fixture.produce(batch(partition, &[&large, &large, "small", &large])).await.unwrap();
    }
    for (max_bytes, per_partition, expected) in
        [(0, 0, [1, 0]), (9_000, 10, [1, 0]), (9_000, 2_200, [3, 3]), (4_400, 9_000, [4, 1])]
    {
        let mut request = FetchRequest { max_bytes, ..fetch_request(&[(0, 0), (1, 0)], Duration::ZERO) };
        request.partitions.iter_mut().for_each(|partition| partition.max_bytes = per_partition);
        let fetched = fixture.kafka.reader().fetch(&request).await;
        let counts: Vec<i64> = fetched.partitions.map(|partition| partition.unwrap().next_offset).collect();
        assert_eq!(counts, expected, "{max_bytes}, {per_partition}");
        assert!(fixture.node.gateway().response_budget_usage().0 > 0);
    }
    assert_eq!(fixture.node.gateway().response_budget_usage().0, 0);
    for offset in [-1, 5] {
        assert_eq!(code(fixture.fetch(0, offset).await), Some(ErrorCode::OffsetOutOfRange));
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_fetch_ends_with_enough_records_a_deletion_or_a_shutdown() {
    let fixture = Fixture::new(1).await;
    let request = FetchRequest { min_bytes: 500, ..fetch_request(&[(0, 0)], LONG_WAIT) };
    let mut fetch = Box::pin(fixture.kafka.reader().fetch(&request));
    assert!(fetch.as_mut().now_or_never().is_none());
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.produce(batch(0, &["small"])).await.unwrap();
    assert!(fetch.as_mut().now_or_never().is_none());
    fixture.store(event("t", &"x".repeat(500), &[])).await.unwrap();
    assert_eq!(fetch.await.partitions.next().unwrap().unwrap().records.len(), 2);

    let request = fetch_request(&[(1, 0)], LONG_WAIT);
    let stopping = fixture.node.session();
    let other = fixture.service.session(&stopping, "other");
    let mut stopped = Box::pin(other.reader().fetch(&request));
    assert!(stopped.as_mut().now_or_never().is_none());
    stopping.caller.stop.raise();
    assert_eq!(stopped.await.partitions.next().unwrap().unwrap().records, []);
    let mut fetch = Box::pin(fixture.kafka.reader().fetch(&request));
    assert!(fetch.as_mut().now_or_never().is_none());
    fixture.kafka.admin().delete_topic("t").await.unwrap();
    assert_eq!(code(fetch.await.partitions.next().unwrap()), Some(ErrorCode::UnknownTopicOrPartition));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_finds_the_first_match_although_timestamps_do_not_rise() {
    let fixture = Fixture::open(options(), &MemoryDisk::default()).await;
    let filler = "x".repeat(600_000);
    fixture.store(event("t", "before it was a topic", &[])).await.unwrap();
    let stored_at = fixture.fetch(0, 0).await.unwrap().records[0].timestamp;
    let later = stored_at + 1_000_000;
    let produce = async |timestamps: &[i64]| {
        let records = timestamps.iter().map(|timestamp| record(&filler, later + timestamp)).collect();
        fixture.produce(ProduceBatch { records, ..batch(0, &[]) }).await.unwrap();
    };
    produce(&[10, 50, 20]).await;
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    produce(&[5, 6]).await;
    produce(&[30, 70]).await;
    fixture.store(event("t", "native", &[("kafka.timestamp_ms", &(later + 90).to_string())])).await.unwrap();
    let search = async |timestamp| fixture.find(0, OffsetQuery::Time(timestamp)).await;
    assert_eq!(search(0).await, FoundOffset { offset: 0, timestamp: stored_at });
    for (timestamp, offset) in [(0, 1), (11, 2), (50, 2), (51, 7), (71, 8), (91, -1)] {
        assert_eq!(search(later + timestamp).await.offset, offset, "{timestamp}");
    }
    fixture.kafka.admin().delete_records(&at(0), 3).await.unwrap();
    assert_eq!(search(later + 21).await, FoundOffset { offset: 6, timestamp: later + 30 });
    fixture.store(event("t", "native", &[("kafka.partition", "1")])).await.unwrap();
    assert_eq!(fixture.find(1, OffsetQuery::Time(stored_at - 1_000)).await.offset, 0);
    assert_eq!(fixture.find(1, OffsetQuery::Time(later)).await.offset, -1);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_append_time_replaces_the_timestamps_of_the_producer() {
    let fixture = Fixture::with(options(), 1, &[("message.timestamp.type", "LogAppendTime")]).await;
    let appended = fixture.kafka.producer().produce(vec![batch(0, &["a"])]).await.await.remove(0).unwrap();
    let fetched = fixture.fetch(0, 0).await.unwrap();
    assert_eq!((Some(fetched.records[0].timestamp), fetched.is_log_append_time), (appended.log_append_time, true));
    assert_eq!(fixture.find(0, OffsetQuery::Time(fetched.records[0].timestamp)).await.offset, 0);
    fixture.node.stop().await;
}
