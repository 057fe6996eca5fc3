//! Metadata and FindCoordinator.

use super::{Context, extra_brokers, remove_repeats};
use crate::errors;
use crate::protocol::messages::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, MetadataBroker, MetadataPartition, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataTopic,
};
use crate::session::types::{Cluster, KafkaResult, Topic};

/// The kinds of coordinator.
const GROUP_KEY: i8 = 0;
pub(super) const TRANSACTION_KEY: i8 = 1;
/// Kafka's log of commits. It is never created automatically, because a lag monitor would read an empty topic and report
/// that no group is behind.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Returns `None` if all topics were requested and cannot be listed, because an empty list would be false.
pub(super) async fn metadata(
    context: &Context<'_>,
    version: i16,
    request: MetadataRequest,
) -> Option<MetadataResponse> {
    let may_create = request.allow_auto_topic_creation && context.port.options.auto_create_topics;
    // Version 0 has no null, and asks for all topics with an empty list.
    let named = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let are_named = named.is_some();
    let found = match named {
        Some(topics) => look_up(context, topics, may_create).await,
        None => {
            let all = context.kafka.metadata().all_topics().await.ok()?;
            all.into_iter().map(|topic| (MetadataRequestTopic::default(), Ok(topic))).collect()
        }
    };

    // The epoch is read first. A client that got a new one with the previous leader would stay with that leader.
    let cluster_epoch = context.kafka.reader().announced_epoch();
    let cluster = context.cluster();
    let extra = extra_brokers::list(context, &cluster, found.len(), are_named);
    let topics = found.into_iter().map(|(requested, found)| match found {
        Ok(topic) => describe(topic, &cluster, cluster_epoch),
        Err(error) => MetadataTopic {
            error_code: error.code.number(),
            // A name may be null only from version 12.
            name: requested.name.or_else(|| (version < 12).then(String::new)),
            topic_id: requested.topic_id,
            ..MetadataTopic::default()
        },
    });
    let topics = topics.collect();
    let brokers = cluster.brokers.into_iter().chain(extra).map(|broker| MetadataBroker {
        node_id: broker.id,
        host: broker.address.host,
        port: broker.address.port.into(),
        rack: None,
    });
    Some(MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(cluster.id),
        controller_id: cluster.leader.id,
        topics,
        ..MetadataResponse::default()
    })
}

async fn look_up(
    context: &Context<'_>,
    topics: Vec<MetadataRequestTopic>,
    may_create: bool,
) -> Vec<(MetadataRequestTopic, KafkaResult<Topic>)> {
    // Java sends an empty name with an id, and other clients send both a name and an id.
    let is_by_id =
        |topic: &MetadataRequestTopic| topic.topic_id != 0 && topic.name.as_ref().is_none_or(String::is_empty);
    let (mut by_id, mut by_name): (Vec<_>, Vec<_>) = topics.into_iter().partition(is_by_id);
    remove_repeats(&mut by_name, |topic| topic.name.clone());
    remove_repeats(&mut by_id, |topic| topic.topic_id);
    let offsets_topic = by_name.iter().position(|topic| topic.name.as_deref() == Some(OFFSETS_TOPIC));
    let offsets_topic = offsets_topic.map(|index| by_name.remove(index));
    let names: Vec<String> = by_name.iter().map(|topic| topic.name.clone().unwrap_or_default()).collect();
    // A request for only the brokers must succeed without a leader.
    let results = if names.is_empty() { Vec::new() } else { context.kafka.metadata().topics(&names, may_create).await };
    let mut found: Vec<_> = by_name.into_iter().zip(results).collect();
    if let Some(topic) = offsets_topic {
        let result = context.kafka.metadata().topics(&[OFFSETS_TOPIC.to_owned()], false).await.remove(0);
        found.push((topic, result));
    }
    for topic in by_id {
        let result = context.kafka.metadata().topic_by_id(topic.topic_id).await;
        found.push((MetadataRequestTopic { name: None, ..topic }, result));
    }
    found
}

fn describe(topic: Topic, cluster: &Cluster, cluster_epoch: i32) -> MetadataTopic {
    let leader_epoch = cluster_epoch.saturating_add(topic.generation);
    let partitions = (0..topic.partitions).map(|partition_index| MetadataPartition {
        partition_index,
        leader_id: cluster.leader.id,
        leader_epoch,
        replica_nodes: cluster.replicas.all(),
        isr_nodes: cluster.replicas.in_sync.clone(),
        offline_replicas: cluster.replicas.offline.clone(),
        ..MetadataPartition::default()
    });
    MetadataTopic {
        name: Some(topic.name),
        topic_id: topic.id,
        partitions: partitions.collect(),
        ..MetadataTopic::default()
    }
}

/// From version 4, a request has several keys. They all have the same coordinator.
pub(super) fn find_coordinator(context: &Context<'_>, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let found = coordinator(context, request.key_type);

    let coordinators = request.coordinator_keys.into_iter().map(|key| Coordinator {
        key,
        node_id: found.node_id,
        host: found.host.clone(),
        port: found.port,
        error_code: found.error_code,
        error_message: found.error_message.clone(),
    });
    let coordinators = coordinators.collect();

    FindCoordinatorResponse { coordinators, ..found }
}

fn coordinator(context: &Context<'_>, key_type: i8) -> FindCoordinatorResponse {
    let failure = |error_code, reason: &str| {
        context.warn(reason, None);
        FindCoordinatorResponse { error_code, error_message: Some(reason.to_owned()), ..Default::default() }
    };

    match key_type {
        GROUP_KEY | TRANSACTION_KEY => {
            let leader = context.cluster().leader;
            let port = leader.address.port.into();
            FindCoordinatorResponse { node_id: leader.id, host: leader.address.host, port, ..Default::default() }
        }
        _ => failure(errors::INVALID_REQUEST, "KubeMQ has coordinators only for consumer groups and transactions"),
    }
}
