//! Creates, grows, trims and deletes topics. Every node has every partition, so replica assignments have no effect.

use super::configs::{self, source};
use super::{Context, partition, remove_repeats};
use crate::errors;
use crate::protocol::messages::{
    CreatableTopic, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    CreatedConfig, CreatedTopic, DeletableTopic, DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, DeletedTopic, GrownTopic, TrimmedPartition, TrimmedTopic,
};
use crate::session::KafkaSession;
use crate::session::types::{ErrorCode, KafkaResult, NewTopic};

/// The number of partitions or replicas that leaves the choice to the broker.
const BROKER_DEFAULT: i32 = -1;
/// Only so many topics of one request get their configuration back, which is a hundred times their size.
const MAX_TOPICS_WITH_CONFIG: usize = 1000;
const NOT_CREATED: &str = "the topic was not created; a client that uses it anyway creates it with the default \
                           partitions and the default retention, which deletes old records even if it was meant to be \
                           compacted";

pub(super) async fn create(context: &Context<'_>, mut request: CreateTopicsRequest) -> CreateTopicsResponse {
    remove_repeats(&mut request.topics, |topic| topic.name.clone());
    let replication_factor = context.cluster().replicas.all().len() as i16;
    let mut response = CreateTopicsResponse::default();
    for topic in request.topics {
        let mut created = CreatedTopic { name: topic.name.clone(), ..CreatedTopic::default() };
        if topic.replication_factor <= 0 && i32::from(topic.replication_factor) != BROKER_DEFAULT {
            created.error_code = errors::INVALID_REPLICATION_FACTOR;
            created.error_message = Some("the replication factor must be positive, or -1".to_owned());
            response.topics.push(created);
            continue;
        }
        let result = match new_topic(topic, context.port.options.topic_defaults.partitions) {
            Ok(topic) => context.kafka.admin().create_topic(&topic, request.validate_only).await,
            Err(error) => Err(error),
        };
        created.error_code = errors::code(&result);
        created.error_message = errors::message(&result);
        // Spring and MirrorMaker go on without the topic, and their first record then creates it with the defaults.
        if let Err(error) = &result
            && matches!(
                error.code,
                ErrorCode::InvalidConfig | ErrorCode::InvalidPartitions | ErrorCode::PolicyViolation
            )
            && context.port.options.auto_create_topics
            && !request.validate_only
        {
            let reason = format!("{error}; {NOT_CREATED}");
            context.warn(&reason, Some(&created.name));
        }
        if let Ok((topic, config)) = result {
            created.topic_id = topic.id;
            created.num_partitions = topic.partitions;
            created.replication_factor = replication_factor;
            let config = config.into_iter().map(|entry| CreatedConfig {
                name: entry.name.to_owned(),
                config_source: source(&entry),
                value: Some(entry.value),
                ..CreatedConfig::default()
            });
            let has_config = response.topics.len() < MAX_TOPICS_WITH_CONFIG;
            created.configs = Some(if has_config { config.collect() } else { Vec::new() });
        }
        response.topics.push(created);
    }
    response
}

fn new_topic(topic: CreatableTopic, default_partitions: u16) -> KafkaResult<NewTopic> {
    let partitions = match (topic.num_partitions, topic.assignments.len()) {
        (BROKER_DEFAULT, 0) => i32::from(default_partitions),
        (BROKER_DEFAULT, assigned) => assigned as i32,
        (partitions, 0) => partitions,
        _ => return Err(ErrorCode::InvalidRequest.because("give either a number of partitions or their assignments")),
    };
    Ok(NewTopic { name: topic.name, partitions, config: configs::values(topic.configs) })
}

pub(super) async fn delete(session: &KafkaSession, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut topics = request.topics;
    topics.extend(request.topic_names.into_iter().map(|name| DeletableTopic { name: Some(name), topic_id: 0 }));
    remove_repeats(&mut topics, |topic| (topic.name.clone(), topic.topic_id));

    let mut response = DeleteTopicsResponse::default();
    for topic in topics {
        let result = delete_one(session, &topic).await;
        response.responses.push(DeletedTopic {
            error_code: errors::code(&result),
            error_message: errors::message(&result),
            name: result.ok().or(topic.name),
            topic_id: topic.topic_id,
        });
    }

    response
}

/// Deletes a topic, and returns its name.
async fn delete_one(session: &KafkaSession, topic: &DeletableTopic) -> KafkaResult<String> {
    let name = match (topic.name.as_deref(), topic.topic_id) {
        (Some(name), 0) => name.to_owned(),
        (None | Some(""), 1..) => session.metadata().topic_by_id(topic.topic_id).await?.name,
        _ => return Err(ErrorCode::InvalidRequest.because("give either the name of a topic or its id")),
    };

    session.admin().delete_topic(&name).await?;
    Ok(name)
}

pub(super) async fn create_partitions(
    session: &KafkaSession,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut response = CreatePartitionsResponse::default();
    for topic in request.topics {
        let result = session.admin().create_partitions(&topic.name, topic.count, request.validate_only).await;
        let error_code = errors::code(&result);
        response.results.push(GrownTopic { name: topic.name, error_code, error_message: errors::message(&result) });
    }
    response
}

pub(super) async fn delete_records(session: &KafkaSession, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut response = DeleteRecordsResponse::default();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for trim in topic.partitions {
            let result =
                session.admin().delete_records(&partition(&topic.name, trim.partition_index), trim.offset).await;
            partitions.push(TrimmedPartition {
                partition_index: trim.partition_index,
                error_code: errors::code(&result),
                low_watermark: result.unwrap_or(-1),
            });
        }
        response.topics.push(TrimmedTopic { name: topic.name, partitions });
    }
    response
}
