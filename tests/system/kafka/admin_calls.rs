//! Guarantee: tools get a true description of the cluster, and a response for each feature that the broker lacks.

use kafka_protocol::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::*;

use super::connection::{Connection, text};
use super::error_codes::{
    ELECTION_NOT_NEEDED, INVALID_REPLICA_ASSIGNMENT, INVALID_REQUEST, MISMATCHED_ENDPOINT_TYPE,
    NO_REASSIGNMENT_IN_PROGRESS, SECURITY_DISABLED, UNKNOWN_TOPIC_OR_PARTITION, UNSUPPORTED_VERSION,
};
use super::raw::{LATEST, batch_of, metadata_request, with_topic};
use super::{address, start};

#[tokio::test]
async fn the_cluster_is_described_as_in_the_metadata() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 2).await;

    let metadata = kafka.call(12, &metadata_request("orders")).await;
    let cluster = kafka.call(0, &DescribeClusterRequest::default()).await;
    assert_eq!((Some(cluster.cluster_id), cluster.controller_id), (metadata.cluster_id, metadata.controller_id));
    assert_eq!(format!("{}:{}", cluster.brokers[0].host.as_str(), cluster.brokers[0].port), address(&server));
    assert_eq!(
        kafka.call(1, &DescribeClusterRequest::default().with_endpoint_type(2)).await.error_code,
        MISMATCHED_ENDPOINT_TYPE
    );
}

#[tokio::test]
async fn log_directories_show_the_size_of_each_partition() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    kafka.produce("orders", 1, batch_of(&[&"x".repeat(5000)])).await.unwrap();

    let all = kafka.call(1, &DescribeLogDirsRequest::default().with_topics(None)).await.results.remove(0).topics;
    assert_eq!((all.len(), all[0].partitions[0].partition_size), (1, 0));
    assert!((5000..5200).contains(&all[0].partitions[1].partition_size), "{all:?}");

    let wanted = DescribableLogDirTopic::default().with_topic(text("orders")).with_partitions(vec![1, 7]);
    let some = kafka.call(4, &DescribeLogDirsRequest::default().with_topics(Some(vec![wanted]))).await;
    assert_eq!(some.results[0].topics[0].partitions[..], all[0].partitions[1..]);
}

#[tokio::test]
async fn calls_for_missing_features_get_a_response() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;

    let create = CreateAclsRequest::default().with_creations(vec![Default::default()]);
    let delete = DeleteAclsRequest::default().with_filters(vec![Default::default()]);
    assert_eq!(kafka.call(1, &DescribeAclsRequest::default()).await.error_code, SECURITY_DISABLED);
    assert_eq!(kafka.call(3, &create).await.results[0].error_code, SECURITY_DISABLED);
    assert_eq!(kafka.call(3, &delete).await.filter_results[0].error_code, SECURITY_DISABLED);

    let alter = AlterClientQuotasRequest::default().with_entries(vec![Default::default()]);
    assert_eq!(kafka.call(1, &alter).await.entries[0].error_code, INVALID_REQUEST);
    assert_eq!(kafka.call(1, &DescribeClientQuotasRequest::default()).await.entries, Some(Vec::new()));

    for (replicas, expected) in
        [(Some(vec![BrokerId(2)]), INVALID_REPLICA_ASSIGNMENT), (None, NO_REASSIGNMENT_IN_PROGRESS)]
    {
        let partitions = vec![ReassignablePartition::default().with_replicas(replicas)];
        let topics = vec![ReassignableTopic::default().with_name(text("orders")).with_partitions(partitions)];
        let response = kafka.call(0, &AlterPartitionReassignmentsRequest::default().with_topics(topics)).await;
        assert_eq!(response.responses[0].partitions[0].error_code, expected);
    }
    let running = kafka.call(0, &ListPartitionReassignmentsRequest::default()).await;
    assert_eq!((running.error_code, running.topics.len()), (0, 0));

    let topic =
        elect_leaders_request::TopicPartitions::default().with_topic(text("orders")).with_partitions(vec![0, 1]);
    let elected = kafka.call(2, &ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]))).await;
    let results = &elected.replica_election_results[0].partition_result;
    assert_eq!(
        Vec::from_iter(results.iter().map(|it| it.error_code)),
        [ELECTION_NOT_NEEDED, UNKNOWN_TOPIC_OR_PARTITION]
    );

    let heartbeat = kafka.call(1, &ConsumerGroupHeartbeatRequest::default()).await;
    assert_eq!(heartbeat.error_code, UNSUPPORTED_VERSION);
    assert!(heartbeat.error_message.unwrap().contains("group.protocol=classic"));
}

/// Sends a request in a version that Kafka 4 no longer defines, and returns the body of the response.
async fn call_old_version(kafka: &mut Connection, key: ApiKey, version: u8, fields: &[&[u8]]) -> Vec<u8> {
    let mut frame = vec![0, key as u8, 0, version, 0, 0, 0, 0, 0, 0];
    frame.extend(fields.concat());
    kafka.write_frame(&frame).await;

    kafka.read_frame().await.expect("the connection stays open")[4..].to_vec()
}

/// kafka-go sends version 0 whatever the broker offers.
#[tokio::test]
async fn the_oldest_versions_create_and_delete_topics() {
    const TOPICS: &[u8] = b"\0\0\0\x01\0\x06orders";
    // Three partitions, one replica, no assignments and no configuration.
    const LAYOUT: &[u8] = b"\0\0\0\x03\0\x01\0\0\0\0\0\0\0\0";
    const TIMEOUT: &[u8] = b"\0\0\x75\x30";
    const VALIDATE_ONLY: &[u8] = b"\x01";
    const NO_ERROR: &[u8] = b"\0\0";
    const NO_MESSAGE: &[u8] = b"\xff\xff";

    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;

    let checked =
        call_old_version(&mut kafka, ApiKey::CreateTopics, 1, &[TOPICS, LAYOUT, TIMEOUT, VALIDATE_ONLY]).await;
    assert_eq!(checked, [TOPICS, NO_ERROR, NO_MESSAGE].concat());

    let created = call_old_version(&mut kafka, ApiKey::CreateTopics, 0, &[TOPICS, LAYOUT, TIMEOUT]).await;
    assert_eq!(created, [TOPICS, NO_ERROR].concat());
    assert_eq!(kafka.offset("orders", 2, LATEST).await, Ok(0));

    let deleted = call_old_version(&mut kafka, ApiKey::DeleteTopics, 0, &[TOPICS, TIMEOUT]).await;
    assert_eq!(deleted, [TOPICS, NO_ERROR].concat());
    assert_eq!(kafka.offset("orders", 0, LATEST).await, Err(UNKNOWN_TOPIC_OR_PARTITION));
}
