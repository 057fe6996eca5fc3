//! The messages that administer topics.

use crate::protocol::codec::{DecodeError, Field, Reader, Writer, structures};

structures! {
    CreateTopicsRequest { topics: Vec<CreatableTopic>, timeout_ms: i32, validate_only: bool [1..] }
    CreatableTopic {
        name: String,
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<ReplicaAssignment>,
        configs: Vec<ConfigValue>,
    }
    ReplicaAssignment { partition_index: i32, broker_ids: Vec<i32> }
    ConfigValue { name: String, value: Option<String> }
    CreateTopicsResponse { throttle_time_ms: i32 [2..], topics: Vec<CreatedTopic> }
    CreatedTopic {
        name: String,
        topic_id: u128 [7..],
        error_code: i16,
        error_message: Option<String> [1..],
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Option<Vec<CreatedConfig>> [5..],
    }
    CreatedConfig { name: String, value: Option<String>, read_only: bool, config_source: i8, is_sensitive: bool }

    DeleteTopicsRequest { topics: Vec<DeletableTopic> [6..], topic_names: Vec<String> [0..=5], timeout_ms: i32 }
    DeletableTopic { name: Option<String>, topic_id: u128 }
    DeleteTopicsResponse { throttle_time_ms: i32 [1..], responses: Vec<DeletedTopic> }
    DeletedTopic { name: Option<String>, topic_id: u128 [6..], error_code: i16, error_message: Option<String> [5..] }

    CreatePartitionsRequest { topics: Vec<GrowingTopic>, timeout_ms: i32, validate_only: bool }
    GrowingTopic { name: String, count: i32, assignments: Option<Vec<NewPartition>> }
    NewPartition { broker_ids: Vec<i32> }
    CreatePartitionsResponse { throttle_time_ms: i32, results: Vec<GrownTopic> }
    GrownTopic { name: String, error_code: i16, error_message: Option<String> }

    DeleteRecordsRequest { topics: Vec<TrimTopic>, timeout_ms: i32 }
    TrimTopic { name: String, partitions: Vec<TrimPartition> }
    TrimPartition { partition_index: i32, offset: i64 }
    DeleteRecordsResponse { throttle_time_ms: i32, topics: Vec<TrimmedTopic> }
    TrimmedTopic { name: String, partitions: Vec<TrimmedPartition> }
    TrimmedPartition { partition_index: i32, low_watermark: i64, error_code: i16 }

    DescribeConfigsRequest {
        resources: Vec<ConfigResource>,
        include_synonyms: bool,
        include_documentation: bool [3..],
    }
    ConfigResource { resource_type: i8, resource_name: String, configuration_keys: Option<Vec<String>> }
    DescribeConfigsResponse { throttle_time_ms: i32, results: Vec<DescribedResource> }
    DescribedResource {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribedConfig>,
    }
    DescribedConfig {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8,
        is_sensitive: bool,
        synonyms: Vec<ConfigSynonym>,
        config_type: i8 [3..],
        documentation: Option<String> [3..],
    }
    ConfigSynonym { name: String, value: Option<String>, source: i8 }

    AlterConfigsRequest { resources: Vec<ReplacedResource>, validate_only: bool }
    ReplacedResource { resource_type: i8, resource_name: String, configs: Vec<ConfigValue> }
    AlterConfigsResponse { throttle_time_ms: i32, responses: Vec<AlteredResource> }
    AlteredResource { error_code: i16, error_message: Option<String>, resource_type: i8, resource_name: String }

    IncrementalAlterConfigsRequest { resources: Vec<EditedResource>, validate_only: bool }
    EditedResource { resource_type: i8, resource_name: String, configs: Vec<ConfigEdit> }
    ConfigEdit { name: String, config_operation: i8, value: Option<String> }
    IncrementalAlterConfigsResponse { throttle_time_ms: i32, responses: Vec<AlteredResource> }
}
