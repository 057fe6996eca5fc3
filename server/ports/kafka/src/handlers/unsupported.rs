//! Responds like a Kafka that lacks a feature. Some clients send these requests whatever the broker advertises.

use std::collections::BTreeSet;

use super::Context;
use crate::errors;
use crate::protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlteredQuota, AlteredScramUser, ConsumerGroupHeartbeatResponse, CreateAclsRequest, CreateAclsResponse, CreatedAcl,
    DeleteAclsRequest, DeleteAclsResponse, DeletedAcls, DescribeAclsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse, DescribedScramUser, ElectLeadersRequest, ElectLeadersResponse, Election,
    ReassignablePartition, ReassignedPartition, ReassignedTopic, TopicElections,
};
use crate::session::KafkaSession;
use crate::session::types::ErrorCode;

/// It starts with Kafka's own words, which users search for.
const NO_ACLS: &str = "No Authorizer is configured on the broker: use KubeMQ's policy, or `kubemq users grant`";
const NO_SCRAM_ADMIN: &str = "KubeMQ's users are not managed through the Kafka protocol: use `kubemq users`";
const NO_QUOTAS: &str = "KubeMQ has no client quotas in Kafka's API; use `kubemq quotas`";
const NO_REASSIGNMENTS: &str = "every KubeMQ node stores every partition";
const NO_CONSUMER_PROTOCOL: &str = "KubeMQ does not support group.protocol=consumer: set group.protocol=classic";

pub(super) fn describe_acls() -> DescribeAclsResponse {
    DescribeAclsResponse {
        error_code: errors::SECURITY_DISABLED,
        error_message: Some(NO_ACLS.to_owned()),
        ..Default::default()
    }
}

pub(super) fn create_acls(request: &CreateAclsRequest) -> CreateAclsResponse {
    let result = CreatedAcl { error_code: errors::SECURITY_DISABLED, error_message: Some(NO_ACLS.to_owned()) };

    CreateAclsResponse { throttle_time_ms: 0, results: vec![result; request.creations.len()] }
}

pub(super) fn delete_acls(request: &DeleteAclsRequest) -> DeleteAclsResponse {
    let result = DeletedAcls {
        error_code: errors::SECURITY_DISABLED,
        error_message: Some(NO_ACLS.to_owned()),
        matching_acls: Vec::new(),
    };

    DeleteAclsResponse { throttle_time_ms: 0, filter_results: vec![result; request.filters.len()] }
}

/// Gives each user the error, because librdkafka crashes on an error for the whole request. The name `*` stands for all.
pub(super) fn describe_scram_users(
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut users: BTreeSet<String> = request.users.into_iter().flatten().map(|user| user.name).collect();
    if users.is_empty() {
        users.insert("*".to_owned());
    }

    let results = users.into_iter().map(|user| DescribedScramUser {
        user,
        error_code: errors::UNSUPPORTED_VERSION,
        error_message: Some(NO_SCRAM_ADMIN.to_owned()),
        credential_infos: Vec::new(),
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

pub(super) fn alter_scram_users(request: AlterUserScramCredentialsRequest) -> AlterUserScramCredentialsResponse {
    let mut users: BTreeSet<String> = request.deletions.into_iter().map(|deletion| deletion.name).collect();
    users.extend(request.upsertions.into_iter().map(|upsertion| upsertion.name));

    let results = users.into_iter().map(|user| AlteredScramUser {
        user,
        error_code: errors::UNSUPPORTED_VERSION,
        error_message: Some(NO_SCRAM_ADMIN.to_owned()),
    });
    AlterUserScramCredentialsResponse { throttle_time_ms: 0, results: results.collect() }
}

pub(super) fn alter_quotas(request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let entries = request.entries.into_iter().map(|change| AlteredQuota {
        error_code: errors::INVALID_REQUEST,
        error_message: Some(NO_QUOTAS.to_owned()),
        entity: change.entity,
    });

    AlterClientQuotasResponse { throttle_time_ms: 0, entries: entries.collect() }
}

pub(super) fn reassign(request: AlterPartitionReassignmentsRequest) -> AlterPartitionReassignmentsResponse {
    let reject = |partition: ReassignablePartition| ReassignedPartition {
        partition_index: partition.partition_index,
        error_code: match partition.replicas {
            Some(_) => errors::INVALID_REPLICA_ASSIGNMENT,
            // The client cancels a reassignment.
            None => errors::NO_REASSIGNMENT_IN_PROGRESS,
        },
        error_message: Some(NO_REASSIGNMENTS.to_owned()),
    };
    let topics = request.topics.into_iter().map(|topic| ReassignedTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(reject).collect(),
    });

    AlterPartitionReassignmentsResponse { responses: topics.collect(), ..Default::default() }
}

/// A request for all partitions gets only those that needed an election, so its response is empty.
pub(super) async fn elect_leaders(session: &KafkaSession, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let wanted = request.topic_partitions.unwrap_or_default();
    let names: Vec<String> = wanted.iter().map(|wanted| wanted.topic.clone()).collect();
    let found = session.metadata().topics(&names, false).await;

    let topics = wanted.into_iter().zip(found).map(|(wanted, found)| {
        let elections = wanted.partitions.into_iter().map(|partition_id| {
            let error_code = match &found {
                Ok(topic) if (0..topic.partitions).contains(&partition_id) => errors::ELECTION_NOT_NEEDED,
                Ok(_) => ErrorCode::UnknownTopicOrPartition.number(),
                Err(error) => error.code.number(),
            };
            Election { partition_id, error_code, error_message: None }
        });
        TopicElections { topic: wanted.topic, partition_result: elections.collect() }
    });

    ElectLeadersResponse { replica_election_results: topics.collect(), ..Default::default() }
}

/// Kafka sends this error while the protocol is disabled. librdkafka and Java report it to the application, and
/// franz-go falls back to the classic protocol. If the API is not advertised, librdkafka waits for it silently.
pub(super) fn consumer_heartbeat(context: &Context<'_>) -> ConsumerGroupHeartbeatResponse {
    context.warn(NO_CONSUMER_PROTOCOL, None);

    ConsumerGroupHeartbeatResponse {
        error_code: errors::UNSUPPORTED_VERSION,
        error_message: Some(NO_CONSUMER_PROTOCOL.to_owned()),
        ..Default::default()
    }
}
