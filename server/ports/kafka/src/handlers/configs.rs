//! The configuration of topics, and the read-only one of brokers.

use std::collections::BTreeSet;

use kubemq_formats::topics::config::{ConfigChange, ConfigEntry, ConfigType};

use super::{Context, remove_repeats};
use crate::errors;
use crate::protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, AlteredResource, ConfigEdit, ConfigResource, ConfigSynonym, ConfigValue,
    DescribeConfigsRequest, DescribeConfigsResponse, DescribedConfig, DescribedResource,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use crate::session::KafkaSession;
use crate::session::types::{ErrorCode, KafkaError, KafkaResult};
use crate::shared::{IDLE_TIMEOUT, MAX_REQUEST_BYTES};

/// The types of resource.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Where a value comes from.
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const DEFAULT_CONFIG: i8 = 5;
/// The documentation of a key that is only stored.
const NO_EFFECT: &str = "KubeMQ stores this setting, but it has no effect.";

pub(super) fn source(entry: &ConfigEntry) -> i8 {
    if entry.is_explicit { DYNAMIC_TOPIC_CONFIG } else { DEFAULT_CONFIG }
}

/// Returns the keys that have a value. A null stands for the default.
pub(super) fn values(configs: Vec<ConfigValue>) -> Vec<(String, String)> {
    configs.into_iter().filter_map(|config| Some((config.name, config.value?))).collect()
}

pub(super) async fn describe(context: &Context<'_>, mut request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name.clone()));
    let mut response = DescribeConfigsResponse::default();
    for ConfigResource { resource_type, resource_name, configuration_keys } in request.resources {
        let result = match resource_type {
            TOPIC => context.kafka.admin().topic_config(&resource_name).await,
            BROKER => broker_config(context, &resource_name),
            _ => Err(unsupported_resource()),
        };
        let error_code = errors::code(&result);
        let error_message = errors::message(&result);
        let keys: BTreeSet<String> = configuration_keys.into_iter().flatten().collect();
        let entries = result.into_iter().flatten().filter(|entry| keys.is_empty() || keys.contains(entry.name));
        let describe = |entry: ConfigEntry| DescribedConfig {
            documentation: (request.include_documentation && !entry.has_effect).then(|| NO_EFFECT.to_owned()),
            ..described(entry, resource_type == BROKER, request.include_synonyms)
        };
        let configs = entries.map(describe).collect();
        response.results.push(DescribedResource { error_code, error_message, resource_type, resource_name, configs });
    }
    response
}

fn described(entry: ConfigEntry, read_only: bool, has_synonyms: bool) -> DescribedConfig {
    let source = source(&entry);
    let synonym = || ConfigSynonym { name: entry.name.to_owned(), value: Some(entry.value.clone()), source };
    DescribedConfig {
        synonyms: has_synonyms.then(synonym).into_iter().collect(),
        name: entry.name.to_owned(),
        value: Some(entry.value),
        read_only,
        config_source: source,
        config_type: type_number(entry.value_type),
        ..DescribedConfig::default()
    }
}

/// Returns Kafka's number for the type of a value.
fn type_number(value_type: ConfigType) -> i8 {
    match value_type {
        ConfigType::Boolean => 1,
        ConfigType::String => 2,
        ConfigType::Int => 3,
        ConfigType::Long => 5,
        ConfigType::Double => 6,
        ConfigType::List => 7,
    }
}

/// Returns the settings of a Kafka broker that tools look for and that have a counterpart here.
fn broker_config(context: &Context<'_>, name: &str) -> KafkaResult<Vec<ConfigEntry>> {
    // The empty name stands for the dynamic defaults of all brokers.
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let cluster = context.cluster();
    if !cluster.brokers.iter().any(|broker| broker.id.to_string() == name) {
        return Err(ErrorCode::InvalidRequest.because("no broker has this id"));
    }
    let entry = |name, value_type, value: &dyn ToString| ConfigEntry {
        name,
        value: value.to_string(),
        value_type,
        is_explicit: false,
        has_effect: true,
    };
    Ok(vec![
        entry("auto.create.topics.enable", ConfigType::Boolean, &context.port.options.auto_create_topics),
        entry("broker.id", ConfigType::Int, &name),
        entry("connections.max.idle.ms", ConfigType::Long, &IDLE_TIMEOUT.as_millis()),
        entry("default.replication.factor", ConfigType::Int, &cluster.replicas.all().len()),
        entry("delete.topic.enable", ConfigType::Boolean, &true),
        entry("log.cleanup.policy", ConfigType::List, &"delete"),
        entry("log.message.timestamp.type", ConfigType::String, &"CreateTime"),
        entry("message.max.bytes", ConfigType::Int, &context.port.options.topic_defaults.max_batch_bytes),
        entry("num.partitions", ConfigType::Int, &context.port.options.topic_defaults.partitions),
        entry("socket.request.max.bytes", ConfigType::Int, &MAX_REQUEST_BYTES),
        entry("transaction.max.timeout.ms", ConfigType::Int, &context.port.options.max_transaction_timeout.as_millis()),
    ])
}

fn unsupported_resource() -> KafkaError {
    ErrorCode::InvalidRequest.because("only topics and brokers have a configuration")
}

fn check_is_topic(resource_type: i8) -> KafkaResult<()> {
    match resource_type {
        TOPIC => Ok(()),
        BROKER => {
            Err(ErrorCode::InvalidRequest.because("broker settings are read-only: change KubeMQ's kafka.* settings"))
        }
        _ => Err(unsupported_resource()),
    }
}

fn altered(resource_type: i8, resource_name: String, result: &KafkaResult<()>) -> AlteredResource {
    let error_code = errors::code(result);
    AlteredResource { error_code, error_message: errors::message(result), resource_type, resource_name }
}

pub(super) async fn replace(session: &KafkaSession, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    for resource in request.resources {
        let config = values(resource.configs);
        let result = match check_is_topic(resource.resource_type) {
            Ok(()) => {
                session.admin().replace_topic_config(&resource.resource_name, &config, request.validate_only).await
            }
            Err(error) => Err(error),
        };
        response.responses.push(altered(resource.resource_type, resource.resource_name, &result));
    }
    response
}

pub(super) async fn edit(
    session: &KafkaSession,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut response = IncrementalAlterConfigsResponse::default();
    for resource in request.resources {
        let changes: KafkaResult<Vec<_>> = resource.configs.into_iter().map(change).collect();
        let result = match check_is_topic(resource.resource_type).and(changes) {
            Ok(changes) => {
                session.admin().alter_topic_config(&resource.resource_name, &changes, request.validate_only).await
            }
            Err(error) => Err(error),
        };
        response.responses.push(altered(resource.resource_type, resource.resource_name, &result));
    }
    response
}

fn change(edit: ConfigEdit) -> KafkaResult<(String, ConfigChange)> {
    let change = match (edit.config_operation, edit.value) {
        (0, Some(value)) => ConfigChange::Set(value),
        (1, _) => ConfigChange::Delete,
        (2, Some(value)) => ConfigChange::Append(value),
        (3, Some(value)) => ConfigChange::Subtract(value),
        _ => return Err(ErrorCode::InvalidRequest.because("a change has an unknown operation or no value")),
    };
    Ok((edit.name, change))
}
