//! Where Kafka topics and groups meet what operators do: browsing, offset resets, backups and holds.

use std::time::Duration;

use kubemq_broker::{Kind, OperationError};
use kubemq_formats::batches::ProducerSequence;
use kubemq_node::Node;
use kubemq_port_kafka::types::*;
use kubemq_port_kafka::{Kafka, KafkaSession};
use kubemq_proto::kafka::Record;
use kubemq_replica::catalog::CatalogError;
use kubemq_storage::fs::MemoryDisk;

use super::tests::{open, options};
use super::{Management, Options};
use crate::backup::tests::{bytes_of, directory_on};
use crate::backup::{Summary, restore};
use crate::browse::Browse;
use crate::error::ManagementError;
use crate::offsets::{self, ResetTo, SubscriberName};

/// Starts a node, and opens a Kafka connection without restrictions.
async fn start(disk: &MemoryDisk) -> (Node, Management, KafkaSession) {
    let mut opened = open(options(), disk).await;
    let kafka = Kafka::attach(&mut opened);
    let (node, management) = Management::start(opened, Options::default()).await.unwrap();

    let connection = kafka.session(&node.session(), "test");
    (node, management, connection)
}

fn at(partition: i32) -> TopicPartition {
    TopicPartition { topic: "t".to_owned(), partition }
}

/// Sends two records to partition 1, and returns their offset.
async fn produce(kafka: &KafkaSession, id: i64, sequence: i32) -> Result<i64, ErrorCode> {
    let records = vec![Record { value: Some("value".into()), ..Record::default() }; 2];
    let batch = ProduceBatch {
        to: at(1),
        producer: Some(ProducerSequence { id, epoch: 0, sequence }),
        records,
        ..ProduceBatch::default()
    };
    kafka
        .producer()
        .produce(vec![batch])
        .await
        .await
        .remove(0)
        .map(|appended| appended.base_offset)
        .map_err(|error| error.code)
}

/// Creates the topic `t` with two records, and the group `g` with a member that has committed one of them. Returns the
/// producer id and the member.
async fn fill(kafka: &KafkaSession) -> (i64, Membership) {
    let config = vec![("retention.ms".to_owned(), "-1".to_owned())];
    kafka.admin().create_topic(&NewTopic { name: "t".to_owned(), partitions: 2, config }, false).await.unwrap();
    let id = kafka.producer().new_producer_id().await.unwrap();
    produce(kafka, id, 0).await.unwrap();
    let request = JoinRequest {
        group: "g".to_owned(),
        session_timeout: Duration::from_secs(600),
        protocol_type: "consumer".to_owned(),
        protocols: vec![Protocol::default()],
        topics: vec!["t".to_owned()],
        rebalance_timeout: Duration::from_secs(600),
        ..JoinRequest::default()
    };
    let Ok(JoinResponse::Joined(joined)) = kafka.groups().join_group(request).await else { panic!("the join failed") };
    let member = MemberIdentity { member_id: joined.member_id, instance_id: None };
    let membership = Membership { group: "g".to_owned(), generation: joined.generation, member };
    kafka.groups().sync_group(SyncRequest { membership: membership.clone(), ..SyncRequest::default() }).await.unwrap();
    let offsets = vec![CommittedOffset { at: at(1), offset: 1, metadata: "m".to_owned() }];
    assert_eq!(kafka.offsets().commit_offsets(membership.clone(), offsets).await, [Ok(())]);
    (id, membership)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_browses_a_topic_but_resets_a_kafka_group_only_without_members() {
    let (node, management, kafka) = start(&MemoryDisk::default()).await;
    let session = node.session();
    let (_, membership) = fill(&kafka).await;
    for (channel, expected) in [("t", 2), ("t~0", 0), ("t~1", 2)] {
        let page = management.browser.search(&session, Kind::EventsStore, channel, &Browse::default()).await.unwrap();
        assert_eq!(page.items.len(), expected, "{channel}");
    }
    let (group, offset, members) = offsets::list(&session, "t~1", "", None, 10).await.unwrap().items.remove(0);
    assert_eq!((&group, offset.lag, members), (&SubscriberName { is_group: true, name: "g".to_owned() }, 1, 1));
    let conflict = Some(ManagementError::from(CatalogError::Rejected(OperationError::HasKafkaMembers)));
    for is_dry_run in [true, false] {
        assert_eq!(offsets::reset(&session, "t~1", &group, ResetTo::End, is_dry_run).await.err(), conflict);
        assert_eq!(offsets::delete(&session, "t~1", &group, is_dry_run).await.err(), conflict);
    }
    assert_eq!(kafka.groups().heartbeat(membership.clone()).await, Ok(()));
    kafka.groups().leave_group("g", vec![membership.member]).await.unwrap();
    offsets::reset(&session, "t~1", &group, ResetTo::End, false).await.unwrap();
    assert_eq!(kafka.offsets().committed_offsets("g", &[at(1)]).await.unwrap().remove(0).unwrap().offset, 2);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_node_has_the_topics_and_offsets_but_not_the_members() {
    let (node, _, kafka) = start(&MemoryDisk::default()).await;
    let (id, membership) = fill(&kafka).await;
    let (disk, summary) = restored_copy(&node).await;
    produce(&kafka, id, 2).await.unwrap();
    let lost_id = kafka.producer().new_producer_id().await.unwrap();
    node.stop().await;

    assert_eq!((summary.events_store.channels, summary.events_store.messages), (1, 2));
    let (node, _, kafka) = start(&disk).await;
    assert_eq!(kafka.groups().heartbeat(membership).await.unwrap_err().code, ErrorCode::UnknownMemberId);
    assert_eq!(
        kafka.offsets().all_committed_offsets("g").await,
        Ok(vec![CommittedOffset { at: at(1), offset: 1, metadata: "m".to_owned() }])
    );
    assert_eq!(produce(&kafka, id, 4).await, Err(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(produce(&kafka, id, 0).await, Ok(0));
    let new_id = kafka.producer().new_producer_id().await.unwrap();
    assert!(new_id > lost_id);
    assert!(produce(&kafka, new_id, 0).await.unwrap().unsigned_abs() >= 2 + kubemq_broker::limits::MIN_RESTORE_GAP);
    let partitions = vec![FetchPartition { from: at(1), offset: 0, max_bytes: 1 << 20, known_epoch: None }];
    let request = FetchRequest { partitions, max_bytes: 1 << 20, ..FetchRequest::default() };
    assert_eq!(kafka.reader().fetch(&request).await.partitions.next().unwrap().unwrap().records.len(), 4);
    assert!(kafka.admin().topic_config("t").await.unwrap().iter().any(|entry| entry.is_explicit));
    assert_eq!(crate::hold::end(&node.session()).await, Ok(true), "all of this happened on hold");
    node.stop().await;
}

/// Begins a transaction with two records in partition 1.
async fn begin(kafka: &KafkaSession, name: &str) -> TransactionalProducer {
    let stated = TransactionalProducer { name: name.to_owned(), id: -1, epoch: -1 };
    let producer = kafka.transactions().init_transactions(&stated, 600_000, Duration::MAX).await.unwrap();
    assert_eq!(kafka.transactions().add_partitions(&producer, &[at(1)]).await, [Ok(())]);

    let batch = ProduceBatch {
        to: at(1),
        producer: Some(ProducerSequence { id: producer.id, epoch: producer.epoch, sequence: 0 }),
        is_transactional: true,
        records: vec![Record::default(); 2],
        ..ProduceBatch::default()
    };
    kafka.producer().produce(vec![batch]).await.await.remove(0).unwrap();
    producer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_aborts_the_transactions_that_were_open_in_the_backup() {
    let (node, _, kafka) = start(&MemoryDisk::default()).await;
    fill(&kafka).await;
    let producer = begin(&kafka, "open").await;
    kafka.transactions().end_transaction(&begin(&kafka, "committed").await, true).await.unwrap();
    let (disk, _) = restored_copy(&node).await;
    node.stop().await;

    let (node, management, kafka) = start(&disk).await;
    let ended = kafka.transactions().end_transaction(&producer, true).await;
    let page = management.browser.search(&node.session(), Kind::EventsStore, "t", &Browse::default()).await.unwrap();

    assert_eq!(ended.unwrap_err().code, ErrorCode::InvalidProducerIdMapping);
    assert_eq!(page.items.len(), 4);
    node.stop().await;
}

/// Takes a backup, and restores it to a new disk.
async fn restored_copy(node: &Node) -> (MemoryDisk, Summary) {
    let backup = bytes_of(node).await;

    let disk = MemoryDisk::default();
    let (summary, _) = restore(&mut &backup[..], &directory_on(&disk)).await.unwrap();
    (disk, summary)
}
