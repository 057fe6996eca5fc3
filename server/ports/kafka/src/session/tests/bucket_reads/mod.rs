//! Reading and trimming offloaded events, while the bucket is slow, wrong or gone.

pub(crate) mod fixture;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kubemq_maintenance::retention::RetentionCache;
use kubemq_replica::reads::TopicPack;
use kubemq_replica::testing::RETRY_BACKOFF;
use kubemq_runtime::Random;

use self::fixture::{CACHE_BYTES, Downloads, ReadBucket};
use super::retention::{MAX_AGE, MAX_AGE_NANOS, keyed, noise};
use super::*;

/// The size of a record after compression.
const RECORD_BYTES: usize = 10_000;
const RECORDS_PER_BLOCK: u64 = 4;
const BLOCKS_PER_OBJECT: u64 = 5;
const RECORDS_PER_OBJECT: u64 = RECORDS_PER_BLOCK * BLOCKS_PER_OBJECT;

/// Starts a node whose topic has an object for each partition in `objects`.
async fn with_objects(partitions: i32, objects: &[i32]) -> (Fixture, Arc<ReadBucket>) {
    let bucket = ReadBucket::new();
    let fixture = Fixture::with(bucket.add_to(options()), partitions, &[MAX_AGE]).await;
    let random = Random::from_seed(1);

    for partition in objects {
        for _ in 0..BLOCKS_PER_OBJECT {
            for _ in 0..RECORDS_PER_BLOCK {
                let records = vec![keyed("k", noise(&random, RECORD_BYTES).repeat(2))];
                fixture.produce(ProduceBatch { records, ..batch(*partition, &[]) }).await.unwrap();
            }
            fixture.pack().await;
        }
        bucket.offload(&fixture).await;
    }

    assert_eq!(
        fixture.topic(|topic| (topic.packs().object_count(), topic.unpacked_count())),
        (objects.len() as u64, 0)
    );
    bucket.reset(&fixture, Downloads::Work).await;
    (fixture, bucket)
}

/// Returns the number of records that one fetch gets from each partition.
async fn fetch_counts(fixture: &Fixture, from: &[(i32, i64)], wait: Duration) -> Vec<KafkaResult<usize>> {
    let request = fetch_request(from, wait);
    let fetched = fixture.kafka.reader().fetch(&request).await;

    fetched.partitions.map(|partition| partition.map(|it| it.decoded().unwrap().records.len())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_the_same_events_in_objects_as_in_the_log() {
    let random = Random::from_seed(7);
    let bucket = ReadBucket::new();
    let fixture = Fixture::with(bucket.add_to(options()), 1, &[]).await;

    for round in 0..6 {
        if round == 2 {
            fixture.kafka.admin().create_partitions("t", 5, false).await.unwrap();
        }
        for _ in 0..2 {
            for _ in 0..10 {
                fixture.change_at_random(&random).await;
            }
            fixture.pack().await;
        }
        fixture.produce(whole(fixture.numbered(0, 400), None)).await.unwrap();

        let before = fixture.views().await;
        fixture.pack().await;
        bucket.offload(&fixture).await;
        bucket.reset(&fixture, Downloads::Work).await;
        assert!(fixture.views().await == before, "round {round}");
        assert!(!bucket.requests.borrow().is_empty());
    }

    bucket.reset(&fixture, Downloads::Work).await;
    let request = fetch_request(&[(0, fixture.find(0, OffsetQuery::Latest).await.offset - 400)], LONG_WAIT);
    let last = fixture.kafka.reader().fetch(&request).await.partitions.next().unwrap().unwrap();
    assert_eq!(last.batches.len(), 1, "a producer's batch stays whole");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_object_is_an_error_that_names_it_and_never_a_gap() {
    let (fixture, bucket) = with_objects(1, &[0]).await;
    let name = fixture.topic(|topic| topic.packs().objects().next().unwrap().id.name());
    let session = fixture.node.session();

    for fault in [Downloads::Fail, Downloads::NotFound, Downloads::Truncated, Downloads::Corrupt] {
        bucket.reset(&fixture, fault).await;
        let fetched = fetch_counts(&fixture, &[(0, 0)], LONG_WAIT).await.remove(0);
        assert_eq!(code(fetched), Some(ErrorCode::KafkaStorageError), "{fault:?}");

        let mut events =
            session.stored_events().subscribe_stored(&subscriber("t", "g"), Position::First).await.unwrap();
        let error = poll_fn(|cx| events.poll_event(cx)).await.unwrap_err().to_string();
        assert!(error.contains(&format!("{name}, sequences 1 to 20 of t")), "{fault:?}: {error}");

        let reported = fixture.store.packs().unreadable_object();
        assert_eq!(reported.is_some_and(|text| text.contains(&name)), fault != Downloads::Fail, "{fault:?}");
    }

    // The corrupt chunks leave the cache by themselves.
    bucket.downloads.send(Downloads::Work);
    let clock = &fixture.node.gateway().runtime().clock;
    let mut offset = 0;
    while offset < RECORDS_PER_OBJECT as i64 {
        match fixture.fetch(0, offset).await {
            Ok(fetched) => offset += fetched.records.len() as i64,
            Err(_) => clock.sleep(Duration::from_millis(50)).await,
        }
    }
    assert_eq!(fixture.receive("t", "g", 20).await[0].body, noise(&Random::from_seed(1), RECORD_BYTES).repeat(2));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_after_a_lost_object_are_known() {
    for (partitions, objects, expected) in [(1, [0, 0], vec![20]), (2, [1, 1], vec![0, 20])] {
        let (fixture, bucket) = with_objects(partitions, &objects).await;
        bucket.reset(&fixture, Downloads::NotFound).await;
        assert!(fetch_counts(&fixture, &[(objects[0], 0)], LONG_WAIT).await[0].is_err());

        let lost = fixture.topic(|topic| TopicPack { topic: topic.id(), pack: topic.packs().list()[0] });
        assert_eq!(fixture.store.packs().offsets_after(lost), expected);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_from_before_the_repair_of_an_object_fail_no_read() {
    let (fixture, bucket) = with_objects(1, &[0]).await;
    let replica = fixture.node.replica();
    bucket.reset(&fixture, Downloads::Corrupt).await;

    let downloads = replica.messages().packs().request(fixture.topic(Channel::id), &(1..2)).await.unwrap().unwrap();
    replica.messages().packs().wait_for(downloads).await.unwrap();
    bucket.downloads.send(Downloads::Work);
    replica.runtime().clock.sleep(RETRY_BACKOFF).await;

    assert_eq!(replica.messages().packs().first_events(fixture.topic(Channel::id), 1..2, 1).await.unwrap().len(), 1);
    assert_eq!(replica.messages().packs().unreadable_object(), None);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_waits_for_the_objects_of_its_partitions_at_once() {
    let (fixture, bucket) = with_objects(2, &[0, 1]).await;
    let queries = [(at(0), OffsetQuery::Time(0)), (at(1), OffsetQuery::Time(0))];
    bucket.reset(&fixture, Downloads::Hang).await;

    let release = async {
        let mut requests = bucket.requests.subscribe();
        requests.wait_for(|all| all.iter().any(|(name, _)| *name != all[0].0)).await.unwrap();
        bucket.downloads.send(Downloads::Work);
    };
    let search = fixture.kafka.reader().list_offsets(&queries, Isolation::ReadUncommitted);
    let (found, ()) = tokio::join!(search, release);

    let offsets: Vec<i64> = found.into_iter().map(|found| found.unwrap().offset).collect();
    assert_eq!(offsets, [0, 0]);
    fixture.node.stop().await;
}

/// apache/kafka#20045 read one remote partition per fetch. In Aiven-Open/tiered-storage-for-apache-kafka#404, each fetch
/// that timed out restarted the download.
#[tokio::test(flavor = "multi_thread")]
async fn downloads_run_concurrently_outlive_their_fetches_and_delay_no_local_partition() {
    let (fixture, bucket) = with_objects(3, &[0, 1]).await;
    let from = [(0, 0), (1, 0), (2, 0)];
    bucket.reset(&fixture, Downloads::Hang).await;

    let produce = async {
        let mut requests = bucket.requests.subscribe();
        requests.wait_for(|all| all.iter().any(|(name, _)| *name != all[0].0)).await.unwrap();
        assert_eq!(fixture.node.gateway().response_budget_usage().0, 0);
        fixture.produce(batch(2, &["local"])).await.unwrap();
    };
    let (woken, ()) = tokio::join!(fetch_counts(&fixture, &from, LONG_WAIT), produce);
    assert_eq!(woken[..2], [Ok(0), Ok(0)]);
    assert_eq!(fetch_counts(&fixture, &from, LONG_WAIT).await, [Ok(0), Ok(0), Ok(1)]);
    assert_eq!(fetch_counts(&fixture, &from[..2], Duration::ZERO).await, [Ok(0), Ok(0)]);

    bucket.downloads.send(Downloads::Work);
    for partition in &from[..2] {
        assert!(fetch_counts(&fixture, &[*partition], LONG_WAIT).await.remove(0).unwrap() > 0);
    }
    assert!(fetch_counts(&fixture, &from, LONG_WAIT).await.into_iter().all(|count| count.unwrap() > 0));

    let requests = bucket.requests.borrow().clone();
    let distinct: BTreeSet<_> = requests.iter().map(|(name, range)| (name, range.start)).collect();
    assert_eq!(distinct.len(), requests.len(), "{requests:?}");
    fixture.node.stop().await;
}

/// In AutoMQ/automq#201, a replay exhausted the memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_replays_stay_within_the_cache_and_reserve_nothing_while_they_wait() {
    let (fixture, bucket) = with_objects(1, &[0; 10]).await;
    assert!(fixture.topic(|channel| channel.packs().offloaded_bytes()) > CACHE_BYTES * 3 / 2);
    let gateway = fixture.node.gateway();
    let session = fixture.node.session();
    bucket.reset(&fixture, Downloads::Hang).await;

    let replay = async |first: u64| {
        let subscriber = subscriber("t", &format!("g{first}"));
        let mut events =
            session.stored_events().subscribe_stored(&subscriber, Position::Sequence(first)).await.unwrap();
        for sequence in first..=10 * RECORDS_PER_OBJECT {
            assert_eq!(poll_fn(|cx| events.poll_event(cx)).await.unwrap().sequence, sequence);
            assert!(gateway.status().bucket_cache_usage().0 <= CACHE_BYTES);
        }
    };
    let release = async {
        bucket.requests.subscribe().wait_for(|all| all.len() >= 16).await.unwrap();
        assert_eq!(gateway.response_budget_usage().0, 0);
        assert_eq!(bucket.requests.borrow().len(), 16);
        bucket.downloads.send(Downloads::Work);
    };
    let mut replays = Vec::new();
    for number in 0..100 {
        replays.push(Box::pin(replay(1 + 2 * number)));
    }
    tokio::join!(join_all(replays), release);

    assert!(gateway.status().bucket_cache_usage().0 > CACHE_BYTES / 2);
    fixture.node.stop().await;
}

/// Four partitions share a chunk, and the topic is more than twice the cache. Each fetch has space for a few records.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_of_many_partitions_downloads_the_topic_about_once() {
    const PARTITIONS: i32 = 256;
    const OBJECTS: i64 = 3;
    let bucket = ReadBucket::new();
    let fixture = Fixture::with(bucket.add_to(options()), PARTITIONS, &[]).await;
    let random = Random::from_seed(1);

    for _ in 0..OBJECTS {
        let mut sends = Vec::new();
        for partition in 0..PARTITIONS {
            let records = vec![keyed("k", noise(&random, 4_000))];
            sends.push(Box::pin(fixture.produce(ProduceBatch { records, ..batch(partition, &[]) })));
        }
        assert!(join_all(sends).await.iter().all(Result::is_ok));
        fixture.pack().await;
        bucket.offload(&fixture).await;
    }
    let topic_bytes = fixture.topic(|channel| channel.packs().offloaded_bytes());
    assert!(topic_bytes > 2 * CACHE_BYTES);
    bucket.reset(&fixture, Downloads::Work).await;

    let mut positions: Vec<(i32, i64)> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
    while !positions.is_empty() {
        let request = FetchRequest { max_bytes: 100_000, ..fetch_request(&positions, LONG_WAIT) };
        let fetched = fixture.kafka.reader().fetch(&request).await;
        for (position, partition) in positions.iter_mut().zip(fetched.partitions) {
            position.1 = partition.unwrap().next_offset;
        }

        // As in librdkafka, each fetch starts with the next partition.
        positions.rotate_left(1);
        positions.retain(|(_, offset)| *offset < OBJECTS);
    }

    let requests = bucket.requests.borrow().clone();
    let downloaded: u64 = requests.iter().map(|(_, range)| range.end - range.start).sum();
    assert!(downloaded <= topic_bytes / 10 * 11, "{downloaded} bytes for {topic_bytes}");
    assert!(requests.len() < PARTITIONS as usize * 2, "neighbors share requests: {}", requests.len());
    fixture.node.stop().await;
}

/// In apache/kafka#21049, an outage of the bucket stopped retention.
#[tokio::test(flavor = "multi_thread")]
async fn retention_downloads_only_the_block_at_its_cut_and_goes_on_without_the_bucket() {
    let (fixture, bucket) = with_objects(1, &[0; 4]).await;
    let id = fixture.topic(Channel::id);
    let event_bytes = fixture.topic(|topic| topic.waiting_bytes() / topic.waiting());

    for (downloads, first_young, first_kept) in
        [(Downloads::Work, 23, 23), (Downloads::Fail, 47, 45), (Downloads::Hang, 63, 61)]
    {
        bucket.reset(&fixture, Downloads::Work).await;
        let time = fixture.node.gateway().state().index().stored_at(id, first_young).await.unwrap().unwrap();
        bucket.reset(&fixture, downloads).await;

        let kept = fixture.enforce_retention_at(time + MAX_AGE_NANOS, &mut RetentionCache::default()).await;
        assert_eq!(kept, 81 - first_kept, "{downloads:?}");
        assert_eq!(fixture.topic(Channel::waiting_bytes), kept * event_bytes, "{downloads:?}");
        assert_eq!(fixture.topic(|channel| channel.packs().object_count()), kept.div_ceil(RECORDS_PER_OBJECT));

        let bytes: u64 = bucket.requests.borrow().iter().map(|(_, range)| range.end - range.start).sum();
        assert!(downloads != Downloads::Work || bytes < (RECORDS_PER_BLOCK + 1) * RECORD_BYTES as u64, "{bytes}");
    }

    assert!(fixture.node.gateway().state().stored_at_for_display(id, 62).await.is_some());

    bucket.reset(&fixture, Downloads::NotFound).await;
    assert_eq!(fixture.kafka.admin().delete_records(&at(0), 70).await, Ok(70));
    assert_eq!(fixture.topic(Channel::waiting), 10);
    fixture.node.stop().await;
}
