//! Guarantee: tools find the producers of a partition, and through them its open transactions.

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::PartitionResponse;
use kafka_protocol::messages::{DescribeProducersRequest, ListTransactionsRequest};
use kubemq_tests::wait::wall;

use super::connection::{Connection, text};
use super::error_codes::UNKNOWN_TOPIC_OR_PARTITION;
use super::raw::{idempotent_batch, with_topic};
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use super::{address, start};

async fn describe(kafka: &mut Connection, partitions: &[i32]) -> Vec<PartitionResponse> {
    let topic = TopicRequest::default().with_name(text("sink")).with_partition_indexes(partitions.to_vec());

    kafka.call(0, &DescribeProducersRequest::default().with_topics(vec![topic])).await.topics.remove(0).partitions
}

/// Returns each producer's last sequence, and the first offset of its open transaction.
fn positions(partition: &PartitionResponse) -> Vec<(i32, i64)> {
    partition.active_producers.iter().map(|it| (it.last_sequence, it.current_txn_start_offset)).collect()
}

#[tokio::test]
async fn a_sink_finds_the_transaction_that_its_last_run_left_open() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "sink", 1).await;
    let idempotent = kafka.producer_id().await;
    kafka.produce("sink", 0, idempotent_batch(idempotent, 4, 0, &["a", "b", "c"])).await.unwrap();

    let mut job = Producer::init(&address(&server), "job", LONG_TIMEOUT_MS).await;
    job.send("sink", 0, &["before the topic grows"]).await;
    kafka.grow("sink", 3).await;
    job.send("sink", 0, &["d"]).await;
    job.send("sink", 1, &["e"]).await;

    let found = describe(&mut kafka, &[0, 1, 1, 2, 3]).await;
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.error_code)), [0, 0, 0, UNKNOWN_TOPIC_OR_PARTITION]);
    assert_eq!(positions(&found[0]), [(2, -1), (1, 3)]);
    assert_eq!(positions(&found[1]), [(0, 0)]);
    assert!(found[2].active_producers.is_empty());

    let first = &found[0].active_producers[0];
    assert_eq!((first.producer_id.0, first.producer_epoch), (idempotent, 4));
    assert!((wall() / 1_000_000 - first.last_timestamp).abs() < i64::from(LONG_TIMEOUT_MS));

    let ids = vec![found[1].active_producers[0].producer_id];
    let listed = kafka.call(0, &ListTransactionsRequest::default().with_producer_id_filters(ids)).await;
    assert_eq!(listed.transaction_states[0].transactional_id.as_str(), "job");

    assert_eq!(job.end(false).await, 0);
    assert_eq!(positions(&describe(&mut kafka, &[0]).await[0]), [(2, -1), (1, -1)]);
}
