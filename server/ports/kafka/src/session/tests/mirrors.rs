//! Topics that keep the offsets of their source.

use kubemq_broker::Channel;
use kubemq_formats::topics::config::MIRROR;
use kubemq_maintenance::retention::RetentionCache;

use super::retention::{MAX_AGE, MAX_AGE_NANOS, keyed};
use super::*;

const MIRRORED: (&str, &str) = (MIRROR, "true");
const FAR: i64 = 1 << 40;

/// Returns records whose timestamps are their offsets.
fn records_at(offsets: impl IntoIterator<Item = i64>) -> Vec<Record> {
    offsets.into_iter().map(|offset| Record { offset, ..record(&format!("{offset:0200}"), offset) }).collect()
}

fn copies(from: i64, records: &[Record], next: i64) -> CopyBatch {
    CopyBatch { to: at(0), from, records: records.to_vec(), next, log_start: 0 }
}

impl Fixture {
    async fn copy(&self, batch: CopyBatch) -> KafkaResult<i64> {
        self.kafka.mirror().copy(batch).await.await
    }

    async fn set_mirror(&self, value: &str) -> KafkaResult<()> {
        let change = [(MIRROR.to_owned(), ConfigChange::Set(value.to_owned()))];

        self.kafka.admin().alter_topic_config("t", &change, false).await
    }

    /// Reads partition 0 to its end, which must take only a few fetches.
    async fn copied_from(&self, mut offset: i64) -> Vec<Record> {
        let mut records = Vec::new();

        for _ in 0..5 {
            let fetched = self.fetch(0, offset).await.unwrap();
            records.extend(fetched.records);
            offset = fetched.next_offset;
            if offset == fetched.high_watermark {
                return records;
            }
        }
        panic!("the consumer has only reached offset {offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_find_the_offsets_of_the_source_before_and_after_packing() {
    for partitions in [1, 2] {
        let fixture = Fixture::with(options(), partitions, &[MIRRORED, MAX_AGE]).await;
        let records = records_at((FAR + 5..FAR + 305).step_by(3).chain(2 * FAR..2 * FAR + 1_500));
        let end = 3 * FAR;
        assert_eq!(fixture.copy(CopyBatch { log_start: FAR, ..copies(0, &records, end) }).await, Ok(end));

        for group in ["unpacked", "packed"] {
            assert_eq!(fixture.find(0, OffsetQuery::Earliest).await.offset, FAR);
            assert_eq!(fixture.find(0, OffsetQuery::Latest).await.offset, end);
            assert_eq!(fixture.find(0, OffsetQuery::Time(FAR + 400)).await.offset, 2 * FAR);
            assert_eq!(fixture.find(0, OffsetQuery::MaxTimestamp).await.offset, 2 * FAR + 1_499);
            assert_eq!(code(fixture.fetch(0, FAR - 1).await), Some(ErrorCode::OffsetOutOfRange));

            for (offset, skipped) in [(FAR, 0), (FAR + 6, 1), (2 * FAR - 1, 100), (2 * FAR + 7, 107), (end - 1, 1_600)]
            {
                assert!(fixture.copied_from(offset).await == records[skipped..], "{group}, from {offset}");
            }
            let events = fixture.receive("t", group, records.len()).await;
            assert!(events.iter().map(|event| Some(&event.body)).eq(records.iter().map(|it| it.value.as_ref())));
            assert_eq!(fixture.browse(fixture.topic(Channel::id), true).await.len(), records.len());
            assert_eq!(fixture.enforce_retention().await, 1_600, "retention counts from the copy");

            fixture.pack().await;
            assert_eq!(fixture.topic(Channel::unpacked_count), 0);
            assert!(fixture.topic(Channel::index_bytes) < 4_096);
        }

        assert_eq!(fixture.kafka.admin().delete_records(&at(0), 2 * FAR + 7).await, Ok(2 * FAR + 7));
        assert!(fixture.copied_from(2 * FAR + 7).await == records[107..]);

        let later = fixture.node.gateway().time().now().0 + 2 * MAX_AGE_NANOS;
        fixture.kafka.mirror().set_source_starts("t", vec![end.unsigned_abs()]).await.unwrap();
        assert_eq!(fixture.enforce_retention_at(later, &mut RetentionCache::default()).await, 0);
        assert_eq!(fixture.find(0, OffsetQuery::Earliest).await.offset, end);
        assert_eq!(fixture.copy(copies(0, &records, end)).await, Ok(end));
        assert_eq!(fixture.topic(Channel::waiting), 0, "expired records are not copied again");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_limit_removes_what_the_source_has_or_had_at_the_cutover() {
    for (partitions, limit) in
        [(1, MAX_AGE), (2, MAX_AGE), (1, ("retention.bytes", "1")), (2, ("retention.bytes", "1"))]
    {
        let fixture = Fixture::with(options(), partitions, &[MIRRORED, limit]).await;
        for offset in (0..40).step_by(10) {
            let record = |offset| Record { offset, ..keyed("k", vec![0; 30_000]) };
            let records: Vec<Record> = (offset..offset + 10).map(record).collect();
            fixture.copy(copies(offset, &records, offset + 10)).await.unwrap();
            fixture.pack().await;
        }
        let start_after = async |nanos: u64| {
            fixture
                .enforce_retention_at(fixture.node.gateway().time().now().0 + nanos, &mut RetentionCache::default())
                .await;
            fixture.find(0, OffsetQuery::Earliest).await.offset
        };
        assert_eq!(start_after(2 * MAX_AGE_NANOS).await, 0, "{partitions} {limit:?}");

        fixture.kafka.mirror().set_source_starts("t", vec![5]).await.unwrap();
        assert_eq!(start_after(2 * MAX_AGE_NANOS).await, 5, "{partitions} {limit:?}");

        // A reader may keep its offset elsewhere, so this one must not decide.
        fixture.commit(&outside("g"), 0, 8).await.unwrap();
        fixture.set_mirror("false").await.unwrap();
        assert_eq!(start_after(2 * MAX_AGE_NANOS).await, 5, "{partitions} {limit:?}");
        assert_eq!(fixture.copied_from(5).await.len(), 35);

        assert!(start_after(100 * MAX_AGE_NANOS).await > 8, "`segment.ms` has passed");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_stay_only_until_the_partition_has_grown_by_a_segment() {
    let fixture = Fixture::with(options(), 1, &[MIRRORED, MAX_AGE, ("segment.bytes", "1000")]).await;
    fixture.copy(copies(0, &records_at(0..10), 10)).await.unwrap();
    fixture.set_mirror("false").await.unwrap();

    let later = fixture.node.gateway().time().now().0 + 2 * MAX_AGE_NANOS;
    assert_eq!(fixture.enforce_retention_at(later, &mut RetentionCache::default()).await, 10);

    fixture.produce(batch(0, &[&"x".repeat(1000)])).await.unwrap();
    assert_eq!(fixture.enforce_retention_at(later, &mut RetentionCache::default()).await, 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_everything_whatever_the_settings_are() {
    let values = [None, Some(Bytes::new()), Some(Bytes::from_static(b"\xff\0")), Some(Bytes::from_static(b"text"))];
    let names = ["z", "a", "z", "", "z.1", "kafka.key", "kubemq.id"];
    let unusual = |offset: usize| Record {
        offset: offset as i64,
        timestamp: offset as i64 % 5 - 1,
        key: values[offset % 4].clone(),
        value: values[offset / 4 % 4].clone(),
        headers: (0..offset % 9).map(|it| (names[it % 7].to_owned(), values[(offset + it) % 4].clone())).collect(),
    };
    // The first are stored as one batch, and the others one by one.
    let records: Vec<Record> = (0..100).chain((101..400).step_by(5)).map(unusual).collect();

    for setting in
        [("message.timestamp.type", "LogAppendTime"), ("cleanup.policy", "compact"), ("max.message.bytes", "1")]
    {
        let fixture = Fixture::with(options(), 1, &[MIRRORED, setting]).await;
        fixture.copy(copies(0, &records, 400)).await.unwrap();

        assert_eq!(fixture.copied_from(0).await, records, "{setting:?}");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_may_overlap_but_not_leave_out_records() {
    let fixture = Fixture::with(options(), 1, &[MIRRORED]).await;
    let records = records_at(0..100);

    assert_eq!(fixture.copy(copies(0, &records[..40], 40)).await, Ok(40));
    assert_eq!(code(fixture.copy(copies(60, &records[60..], 100)).await), Some(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(fixture.copy(copies(20, &records[20..], 100)).await, Ok(100));
    assert_eq!(fixture.copy(copies(0, &records[..40], 40)).await, Ok(100));

    for invalid in [
        copies(-1, &[], 200),
        copies(100, &[], 99),
        copies(100, &[], i64::MAX),
        copies(100, &records_at([101, 101]), 200),
        copies(100, &records_at([200]), 200),
    ] {
        assert_eq!(code(fixture.copy(invalid).await), Some(ErrorCode::InvalidRecord));
    }
    assert_eq!(fixture.kafka.mirror().ends("t").await, Ok(vec![100]));
    assert_eq!(fixture.copied_from(0).await, records);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_is_compacted_and_gains_partitions() {
    let fixture = Fixture::compacted(1, &[MIRRORED]).await;
    let records =
        [(3, "a"), (9, "b"), (FAR, "a"), (2 * FAR, "b")].map(|(offset, key)| Record { offset, ..keyed(key, "v") });
    fixture.copy(copies(0, &records[..3], FAR + 9)).await.unwrap();
    fixture.compact().await;
    assert_eq!(fixture.copied_from(0).await, records[1..3]);

    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.copy(CopyBatch { log_start: 2 * FAR, ..copies(FAR + 9, &records[3..], 2 * FAR + 2) }).await.unwrap();
    fixture.copy(CopyBatch { to: at(1), log_start: 7, ..copies(0, &[], 7) }).await.unwrap();
    fixture.compact().await;

    assert_eq!(fixture.copied_from(0).await, records[2..]);
    assert_eq!(fixture.kafka.mirror().ends("t").await, Ok(vec![2 * FAR + 2, 7]));
    assert_eq!(fixture.find(1, OffsetQuery::Earliest).await.offset, 7);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_and_groups_continue_after_the_cutover() {
    let fixture = Fixture::new(1).await;
    fixture.set_mirror("true").await.unwrap();
    fixture.copy(copies(0, &records_at([5]), 8)).await.unwrap();
    fixture.set_mirror("true").await.unwrap();
    fixture.commit(&outside("g"), 0, 7).await.unwrap();

    assert_eq!(fixture.config(MIRROR).await, "true");
    assert_eq!(code(fixture.produce(batch(0, &["early"])).await), Some(ErrorCode::PolicyViolation));
    assert_eq!(fixture.store(event("t", "early", &[])).await, Err(Error::IsMirror));

    fixture.set_mirror("false").await.unwrap();
    assert!(fixture.kafka.admin().topic_config("t").await.unwrap().iter().all(|entry| entry.name != MIRROR));
    assert_eq!(code(fixture.copy(copies(8, &[], 9)).await), Some(ErrorCode::PolicyViolation));
    assert_eq!(code(fixture.set_mirror("true").await), Some(ErrorCode::InvalidConfig));
    assert_eq!(fixture.produce(batch(0, &["new"])).await, Ok(8));
    assert_eq!(values(&fixture.fetch(0, fixture.committed("g", 0).await).await.unwrap()), ["new"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offloaded_copies_keep_their_offsets() {
    let (fixture, _bucket) = Fixture::offloading(2).await;
    let records = records_at((5..900).step_by(3).chain(FAR..FAR + 400));
    fixture.set_mirror("true").await.unwrap();
    fixture.copy(copies(0, &records, FAR + 400)).await.unwrap();

    fixture.offload().await;

    assert!(fixture.topic(|channel| channel.packs().object_count()) > 0);
    assert_eq!(fixture.contents(0).await.len(), records.len());
    assert_eq!(fixture.find(0, OffsetQuery::Time(900)).await.offset, FAR);
    fixture.node.stop().await;
}
