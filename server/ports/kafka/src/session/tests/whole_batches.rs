//! Batches that are stored whole, where they meet the other features.

use kubemq_broker::{Channel, Operation};
use kubemq_status::Sizes;
use serde_json::json;

use super::retention::keyed;
use super::transactions::Producer;
use super::*;

const CODECS: [Option<BatchCodec>; 5] =
    [None, Some(BatchCodec::Gzip), Some(BatchCodec::Snappy), Some(BatchCodec::Lz4), Some(BatchCodec::Zstd)];
/// So many records of [`Fixture::numbered`] stay a batch when they are packed.
const LARGE: u64 = 400;

impl Fixture {
    async fn fill_whole(&self, partition: i32, count: u64, codec: Option<BatchCodec>) {
        self.produce(whole(self.numbered(partition, count), codec)).await.unwrap();
    }

    /// Fetches partition 0. Returns the offsets of the batches that were not decoded, and the number of other records.
    async fn fetch_forms(&self, offset: i64, max_bytes: u64) -> (Vec<i64>, usize) {
        let mut request = fetch_request(&[(0, offset)], Duration::ZERO);
        request.partitions[0].max_bytes = max_bytes;
        let fetched = self.kafka.reader().fetch(&request).await.partitions.next().unwrap().unwrap();
        let forms = (fetched.batches.iter().map(|it| it.offset).collect(), fetched.records.len());

        let decoded = fetched.decoded().unwrap();
        assert!(decoded.records.iter().map(|record| record.offset).eq(offset..decoded.next_offset));
        forms
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_decodes_only_the_batches_that_it_has_to_cut() {
    let fixture = Fixture::new(2).await;
    fixture.fill_whole(0, LARGE, Some(BatchCodec::Zstd)).await;
    fixture.fill(0, 3).await;
    fixture.fill_whole(0, LARGE, Some(BatchCodec::Lz4)).await;

    for is_packed in [false, true] {
        assert_eq!(fixture.topic(Channel::unpacked_count) == 0, is_packed);
        assert_eq!(fixture.fetch_forms(0, 1 << 20).await, (vec![0, 403], 3));
        assert_eq!(fixture.fetch_forms(390, 1 << 20).await, (vec![403], 13));
        assert_eq!(fixture.fetch_forms(0, 120_000).await, (vec![0], 3), "the second batch waits");
        assert_eq!(fixture.fetch_forms(403, 85_000).await, (vec![403], 0), "records are smaller than events");
        assert_eq!(fixture.fetch_forms(0, 10_000).await, (vec![], 43), "limits measure uncompressed records");
        assert_eq!(fixture.fetch_forms(0, 0).await, (vec![], 1));

        let sizes = fixture.topic(Sizes::of);
        assert!(sizes.original == 803 * 228 && sizes.stored < sizes.original / 8, "{sizes:?}");
        fixture.pack().await;
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packing_keeps_what_the_topic_and_the_partitions_retain_of_their_batches() {
    let fixture = Fixture::new(2).await;
    for (partition, codec) in [0, 1, 0, 1, 0].into_iter().zip(CODECS) {
        fixture.fill_whole(partition, LARGE, codec).await;
    }
    fixture.submit(Operation::Trim { channel: fixture.topic(Channel::id), upto: LARGE + 10 }).await;
    fixture.kafka.admin().delete_records(&at(1), 20).await.unwrap();

    let store = &fixture.store;
    let reader = store.events();
    let mut plan = reader.plan(fixture.topic(Channel::id), 1..u64::MAX, u64::MAX).await.unwrap();
    let contents =
        async |plan: &_| reader.read(plan).await.events.into_iter().map(|it| it.event.unwrap()).collect::<Vec<_>>();
    let planned = contents(&plan).await;
    let before = fixture.views().await;

    fixture.pack().await;
    assert_eq!(fixture.topic(Channel::unpacked_count), 0);
    assert!(fixture.views().await == before);

    // As if their segment had been reclaimed.
    plan.ranges.iter_mut().for_each(|range| range.entry += 1_000_000);
    assert!(contents(&plan).await == planned);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_pack_ends_within_a_batch() {
    let fixture = Fixture::new(1).await;
    let value = "x".repeat(90_000);
    for _ in 0..20 {
        fixture.produce(whole(batch(0, &[value.as_str(); 10]), None)).await.unwrap();
    }

    fixture.pack().await;
    let ends: Vec<u64> = fixture.topic(|topic| topic.packs().list().iter().map(|pack| pack.summary.end - 1).collect());
    assert_eq!(ends, [40, 80, 120, 160, 190, 200]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_and_its_partitions_follow_each_other_into_the_middle_of_a_batch() {
    for is_packed in [false, true] {
        let rules = vec![rule("t", &json!({"maxMessages": 700}))];
        let fixture = Fixture::with(Options { rules, ..options() }, 2, &[]).await;
        for partition in [0, 1, 0] {
            fixture.fill_whole(partition, LARGE, None).await;
        }
        if is_packed {
            fixture.pack().await;
        }

        assert_eq!(fixture.enforce_retention().await, 700);
        assert_eq!([fixture.contents(0).await.len(), fixture.contents(1).await.len()], [400, 300]);

        fixture.kafka.admin().delete_records(&at(1), 150).await.unwrap();
        assert_eq!(fixture.enforce_retention().await, 650);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_the_last_committed_record_of_each_key_within_a_batch() {
    for codec in CODECS {
        let fixture = Fixture::compacted(2, &[]).await;
        let round = |value: &str| {
            let records = (0..9).map(|number| keyed(&(number % 3).to_string(), value.repeat(8_000))).collect();
            whole(ProduceBatch { records, ..batch(1, &[]) }, codec)
        };
        assert_eq!(code(fixture.produce(whole(batch(1, &["keyless"]), codec)).await), Some(ErrorCode::InvalidRecord));

        for (value, commits) in [("a", true), ("b", true), ("c", false)] {
            let mut transaction = Producer::init(&fixture.kafka, "producer").await;
            transaction.produce(round(value)).await.unwrap();
            transaction.end(commits).await;
        }
        fixture.compact().await;

        let fetched = fixture.fetch(1, 0).await.unwrap();
        assert!(fetched.records.iter().map(|record| record.offset).eq(15..18), "{codec:?}");
        assert!(values(&fetched) == vec!["b".repeat(8_000); 3]);
        assert_eq!(fixture.topic(Channel::waiting), 3);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_taken_apart_for_the_time_of_the_log() {
    let fixture = Fixture::with(options(), 1, &[("message.timestamp.type", "LogAppendTime")]).await;

    fixture.fill_whole(0, 10, Some(BatchCodec::Snappy)).await;
    assert_eq!(fixture.fetch_forms(0, 1 << 20).await, (vec![], 10));
    fixture.node.stop().await;
}
