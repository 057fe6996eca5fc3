//! The messages of features that the broker does not have.

use bytes::Bytes;

use super::TopicPartitions;
use crate::protocol::codec::{DecodeError, Field, Null, Reader, Writer, structures};

structures! {
    DescribeAclsRequest {
        resource_type_filter: i8,
        resource_name_filter: Option<String>,
        pattern_type_filter: i8 [1..],
        principal_filter: Option<String>,
        host_filter: Option<String>,
        operation: i8,
        permission_type: i8,
    }
    DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        resources: Vec<AclResource>,
    }
    AclResource { resource_type: i8, resource_name: String, pattern_type: i8 [1..], acls: Vec<Acl> }
    Acl { principal: String, host: String, operation: i8, permission_type: i8 }

    CreateAclsRequest { creations: Vec<AclCreation> }
    AclCreation {
        resource_type: i8,
        resource_name: String,
        resource_pattern_type: i8 [1..],
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }
    CreateAclsResponse { throttle_time_ms: i32, results: Vec<CreatedAcl> }
    CreatedAcl { error_code: i16, error_message: Option<String> }

    DeleteAclsRequest { filters: Vec<DescribeAclsRequest> }
    DeleteAclsResponse { throttle_time_ms: i32, filter_results: Vec<DeletedAcls> }
    DeletedAcls { error_code: i16, error_message: Option<String>, matching_acls: Vec<DeletedAcl> }
    DeletedAcl {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 [1..],
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    DescribeClientQuotasRequest { components: Vec<QuotaFilter>, strict: bool }
    QuotaFilter { entity_type: String, match_type: i8, _match: Option<String> }
    DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        entries: Vec<Quota>,
    }
    Quota { entity: Vec<QuotaEntity>, values: Vec<QuotaValue> }
    QuotaEntity { entity_type: String, entity_name: Option<String> }
    // A quota's value is a float, which the broker never interprets.
    QuotaValue { key: String, value_bits: i64 }

    AlterClientQuotasRequest { entries: Vec<QuotaChange>, validate_only: bool }
    QuotaChange { entity: Vec<QuotaEntity>, ops: Vec<QuotaEdit> }
    QuotaEdit { key: String, value_bits: i64, remove: bool }
    AlterClientQuotasResponse { throttle_time_ms: i32, entries: Vec<AlteredQuota> }
    AlteredQuota { error_code: i16, error_message: Option<String>, entity: Vec<QuotaEntity> }

    DescribeUserScramCredentialsRequest { users: Option<Vec<ScramUser>> }
    ScramUser { name: String }
    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        results: Vec<DescribedScramUser>,
    }
    DescribedScramUser { user: String, error_code: i16, error_message: Option<String>, credential_infos: Vec<ScramInfo> }
    ScramInfo { mechanism: i8, iterations: i32 }

    AlterUserScramCredentialsRequest { deletions: Vec<ScramDeletion>, upsertions: Vec<ScramUpsertion> }
    ScramDeletion { name: String, mechanism: i8 }
    ScramUpsertion { name: String, mechanism: i8, iterations: i32, salt: Bytes, salted_password: Bytes }
    AlterUserScramCredentialsResponse { throttle_time_ms: i32, results: Vec<AlteredScramUser> }
    AlteredScramUser { user: String, error_code: i16, error_message: Option<String> }

    AlterPartitionReassignmentsRequest { timeout_ms: i32, topics: Vec<ReassignableTopic> }
    ReassignableTopic { name: String, partitions: Vec<ReassignablePartition> }
    ReassignablePartition { partition_index: i32, replicas: Option<Vec<i32>> }
    AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<ReassignedTopic>,
    }
    ReassignedTopic { name: String, partitions: Vec<ReassignedPartition> }
    ReassignedPartition { partition_index: i32, error_code: i16, error_message: Option<String> }

    ListPartitionReassignmentsRequest { timeout_ms: i32, topics: Option<Vec<ReassignmentFilter>> }
    ReassignmentFilter { name: String, partition_indexes: Vec<i32> }
    ListPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        topics: Vec<MovingTopic>,
    }
    MovingTopic { name: String, partitions: Vec<MovingPartition> }
    MovingPartition { partition_index: i32, replicas: Vec<i32>, adding_replicas: Vec<i32>, removing_replicas: Vec<i32> }

    ElectLeadersRequest { election_type: i8 [1..], topic_partitions: Option<Vec<TopicPartitions>>, timeout_ms: i32 }
    ElectLeadersResponse { throttle_time_ms: i32, error_code: i16 [1..], replica_election_results: Vec<TopicElections> }
    TopicElections { topic: String, partition_result: Vec<Election> }
    Election { partition_id: i32, error_code: i16, error_message: Option<String> }

    ConsumerGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        rebalance_timeout_ms: i32,
        subscribed_topic_names: Option<Vec<String>>,
        subscribed_topic_regex: Option<String> [1..],
        server_assignor: Option<String>,
        topic_partitions: Option<Vec<OwnedPartitions>>,
    }
    OwnedPartitions { topic_id: u128, partitions: Vec<i32> }
    ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Null,
    }
}
