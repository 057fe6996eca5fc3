//! DescribeCluster and DescribeLogDirs.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use crate::errors;
use crate::protocol::messages::{
    BROKER_ENDPOINTS, DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribedBroker, LogDir, LogDirPartition, LogDirTopic, TopicPartitions,
};
use crate::session::KafkaSession;

/// The name of the only log directory. Clients are not told its path.
const LOG_DIR: &str = "store";

pub(super) fn describe(context: &Context<'_>, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != BROKER_ENDPOINTS {
        return DescribeClusterResponse {
            error_code: errors::MISMATCHED_ENDPOINT_TYPE,
            error_message: Some("KubeMQ has no separate controllers: use bootstrap.servers".to_owned()),
            ..DescribeClusterResponse::default()
        };
    }

    let cluster = context.cluster();
    let brokers = cluster.brokers.into_iter().map(|broker| DescribedBroker {
        broker_id: broker.id,
        host: broker.address.host,
        port: broker.address.port.into(),
        ..DescribedBroker::default()
    });

    DescribeClusterResponse {
        cluster_id: cluster.id,
        controller_id: cluster.leader.id,
        brokers: brokers.collect(),
        ..DescribeClusterResponse::default()
    }
}

/// Like Kafka, it describes this node's replicas and leaves out partitions that do not exist.
pub(super) async fn log_dirs(session: &KafkaSession, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let wants_all = request.topics.is_none();
    let mut wanted = BTreeMap::<String, BTreeSet<i32>>::new();
    for TopicPartitions { topic, partitions } in request.topics.unwrap_or_default() {
        wanted.entry(topic).or_default().extend(partitions);
    }

    let mut topics = Vec::new();
    for (name, sizes) in session.metadata().partition_sizes().await {
        let is_wanted = |index: &i32| wants_all || wanted.get(&name).is_some_and(|indexes| indexes.contains(index));
        let partitions: Vec<LogDirPartition> = (0..)
            .zip(sizes)
            .filter(|(index, _)| is_wanted(index))
            .map(|(partition_index, partition_size)| LogDirPartition {
                partition_index,
                partition_size,
                ..Default::default()
            })
            .collect();
        if !partitions.is_empty() {
            topics.push(LogDirTopic { name, partitions });
        }
    }

    let usable_bytes = session.metadata().free_disk_bytes().unwrap_or(-1);
    let directory = LogDir { log_dir: LOG_DIR.to_owned(), topics, usable_bytes, ..LogDir::default() };
    DescribeLogDirsResponse { results: vec![directory], ..DescribeLogDirsResponse::default() }
}
