//! Guarantee: leader epochs show a consumer where a restore or a deletion has cut each partition, and when
//! to follow a new leader.

use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};

use super::connection::{Connection, text};
use super::error_codes::{FENCED_LEADER_EPOCH, UNKNOWN_TOPIC_ID};
use super::keep_offsets::delete;
use super::raw::{
    LATEST, Member, batch_of, fetch_request, fetched, list_offsets_request, metadata_request, offset_fetch_request,
    with_topic,
};
use super::{KafkaCluster, address, start, with_kafka};

const TOPIC: &str = "orders";

async fn current_epoch(kafka: &mut Connection) -> i32 {
    kafka.call(12, &metadata_request(TOPIC)).await.topics[0].partitions[0].leader_epoch
}

/// Returns the epoch and the offset of the response.
async fn end_of(kafka: &mut Connection, partition: i32, epoch: i32) -> (i32, i64) {
    let wanted = OffsetForLeaderPartition::default().with_partition(partition).with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().with_topic(text(TOPIC)).with_partitions(vec![wanted]);
    let response = kafka.call(4, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic])).await;

    let end = &response.topics[0].partitions[0];
    assert_eq!(end.error_code, 0);
    (end.leader_epoch, end.end_offset)
}

/// Fetches as a client that knows this epoch, and returns the epoch of the first record.
async fn fetch_in(kafka: &mut Connection, epoch: i32, offset: i64) -> Result<i32, i16> {
    let mut request = fetch_request(TOPIC, 0, offset);
    request.topics[0].partitions[0].current_leader_epoch = epoch;

    fetched(&kafka.call(12, &request).await).map(|records| records[0].partition_leader_epoch)
}

/// Checks that a new topic is not found by the id of a lost topic that was created at the same log position.
async fn check_id_of_new_topic(kafka: &mut Connection, earlier_upper_half: u64) {
    kafka.create("later", 1).await;
    let id = kafka.call(12, &metadata_request("later")).await.topics[0].topic_id;
    let lost_id = format!("{earlier_upper_half:016x}{:016x}", id.as_u64_pair().1);

    let first = kafka.offset("later", 0, LATEST).await.unwrap();
    let mut request = fetch_request("", 0, first).with_max_wait_ms(0);
    request.topics[0].topic_id = id;
    assert_eq!(fetched(&kafka.call(13, &request).await).err(), None);

    request.topics[0].topic_id = lost_id.parse().unwrap();
    assert_eq!(fetched(&kafka.call(13, &request).await).err(), Some(UNKNOWN_TOPIC_ID));
}

/// Checks that a committed offset has the current epoch, unless it is beyond the partition's end.
async fn check_epochs_of_commits(kafka: &mut Connection, epoch: i32, end: i64) {
    for (offset, expected) in [(end, epoch), (end + 1, -1)] {
        assert_eq!(kafka.commit(&Member::outside("cache"), TOPIC, 0, offset).await, 0);

        let response = kafka.call(7, &offset_fetch_request("cache", TOPIC, 0)).await;
        assert_eq!(response.topics[0].partitions[0].committed_leader_epoch, expected);
    }
}

#[tokio::test]
async fn a_restore_starts_an_epoch_and_a_restart_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), TOPIC, 1).await;
    kafka.produce(TOPIC, 0, batch_of(&["saved"; 2])).await.unwrap();
    server.manage(&["backup", "save", &file]).await;

    kafka.produce(TOPIC, 0, batch_of(&["lost"; 2])).await.unwrap();
    assert_eq!(current_epoch(&mut kafka).await, 0);
    assert_eq!(fetch_in(&mut kafka, 0, 3).await, Ok(0));
    assert_eq!(end_of(&mut kafka, 0, 0).await, (0, 4));
    let saved_id = kafka.call(12, &metadata_request(TOPIC)).await.topics[0].topic_id;

    let mut restored = Server::prepare(with_kafka(Options::default(), &[]));
    printed(&kubemq(&["backup", "restore", &file, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;
    let mut kafka = Connection::open(&address(&restored)).await;
    assert_eq!(end_of(&mut kafka, 0, 0).await, (0, 2));
    let end = kafka.produce(TOPIC, 0, batch_of(&["new"; 5])).await.unwrap() + 5;

    // A consumer that has kept its own position, but no epoch, misses none of the new records.
    assert_eq!(fetched(&kafka.call(12, &fetch_request(TOPIC, 0, 4)).await).unwrap().len(), 5);

    let epoch = current_epoch(&mut kafka).await;
    assert_eq!(fetch_in(&mut kafka, 0, 4).await, Err(FENCED_LEADER_EPOCH));
    assert_eq!(end_of(&mut kafka, 0, 0).await, (0, 2));
    assert_eq!(fetch_in(&mut kafka, epoch, 2).await, Ok(epoch));
    assert_eq!(fetch_in(&mut kafka, -1, 2).await, Ok(epoch));
    let listed = kafka.call(6, &list_offsets_request(TOPIC, 0, LATEST)).await;
    assert_eq!(listed.topics[0].partitions[0].leader_epoch, epoch);

    assert_eq!(kafka.call(12, &metadata_request(TOPIC)).await.topics[0].topic_id, saved_id);
    check_id_of_new_topic(&mut kafka, saved_id.as_u64_pair().0).await;
    check_epochs_of_commits(&mut kafka, epoch, end).await;

    kafka.grow(TOPIC, 2).await;
    let first = kafka.produce(TOPIC, 1, batch_of(&["new"])).await.unwrap();
    restored.kill();
    restored.restart().await;

    let mut kafka = Connection::open(&address(&restored)).await;
    assert_eq!(current_epoch(&mut kafka).await, epoch);
    assert_eq!(end_of(&mut kafka, 0, epoch).await, (epoch, end));
    assert_eq!(end_of(&mut kafka, 0, 0).await, (0, 2));
    assert_eq!(end_of(&mut kafka, 1, 0).await, (0, first));
}

/// Waits until Metadata has this many replicas in sync and an epoch above `earlier`. Returns the leader and the epoch.
async fn leader_in_later_epoch(kafka: &mut Connection, in_sync: usize, earlier: i32) -> (i32, i32) {
    wait_until("a later epoch", WAIT_TIMEOUT, async || {
        let metadata = kafka.call(12, &metadata_request(TOPIC)).await;
        let partition = metadata.topics[0].partitions.first()?;

        let is_later = partition.isr_nodes.len() == in_sync && partition.leader_epoch > earlier;
        is_later.then_some((partition.leader_id.0, partition.leader_epoch))
    })
    .await
}

#[tokio::test]
async fn a_failover_raises_the_epoch_in_metadata_and_keeps_every_position_valid() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let mut kafka = with_topic(&addresses[(leader + 1) % 3], TOPIC, 1).await;
    kafka.produce(TOPIC, 0, batch_of(&["before"; 2])).await.unwrap();
    let (old_leader, old_epoch) = leader_in_later_epoch(&mut kafka, 3, 0).await;

    cluster.nodes[leader].kill();
    let (new_leader, epoch) = leader_in_later_epoch(&mut kafka, 2, old_epoch).await;
    assert_ne!(new_leader, old_leader);

    for known in [0, old_epoch, epoch] {
        assert_eq!(fetch_in(&mut kafka, known, 1).await, Ok(0));
        assert_eq!(end_of(&mut kafka, 0, known).await, (0, 2));
    }
    check_epochs_of_commits(&mut kafka, 0, 2).await;

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    cluster.nodes[cluster.leader().await].manage(&["backup", "save", &file]).await;
    let mut restored = Server::prepare(with_kafka(Options::default(), &[]));
    printed(&kubemq(&["backup", "restore", &file, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;

    let mut kafka = Connection::open(&address(&restored)).await;
    kafka.produce(TOPIC, 0, batch_of(&["new"])).await.unwrap();
    let restored_epoch = current_epoch(&mut kafka).await;
    assert_eq!(fetch_in(&mut kafka, epoch, 2).await, Err(FENCED_LEADER_EPOCH));
    assert_eq!(fetch_in(&mut kafka, restored_epoch, 2).await, Ok(restored_epoch), "the count starts again");
    assert_eq!(end_of(&mut kafka, 0, epoch).await, (0, 2));
}

#[tokio::test]
async fn the_epochs_of_a_deleted_topic_end_at_the_start_of_its_successor() {
    let mut server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    for topic in [TOPIC, "other"] {
        kafka.create(topic, 1).await;
    }
    kafka.produce(TOPIC, 0, batch_of(&["old"; 2])).await.unwrap();

    for _ in 0..2 {
        let announced = current_epoch(&mut kafka).await;
        let of_records = fetch_in(&mut kafka, announced, 1).await.unwrap();
        delete(&mut kafka, TOPIC).await;
        kafka.create(TOPIC, 2).await;
        kafka.produce(TOPIC, 0, batch_of(&["new"; 3])).await.unwrap();

        assert_eq!(fetch_in(&mut kafka, announced, 2).await, Err(FENCED_LEADER_EPOCH));
        assert_eq!(end_of(&mut kafka, 0, of_records).await, (of_records, 0));
    }

    server.kill();
    server.restart().await;
    let mut kafka = Connection::open(&address(&server)).await;
    let epoch = current_epoch(&mut kafka).await;
    assert_eq!(fetch_in(&mut kafka, epoch, 0).await, Ok(epoch));
    assert_eq!(end_of(&mut kafka, 0, epoch).await, (epoch, 3));
    check_epochs_of_commits(&mut kafka, epoch, 3).await;
    assert_eq!(kafka.call(12, &metadata_request("other")).await.topics[0].partitions[0].leader_epoch, 0);
}
