//! The membership and administration of groups.
//!
//! Subscriptions and assignments are copied, because the coordinator keeps them and a slice would keep its request.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, remove_repeats};
use crate::protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup, DescribeGroupsRequest, DescribeGroupsResponse,
    DescribedGroup, DescribedMember, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    JoinedMember, LeaveGroupRequest, LeaveGroupResponse, LeavingMember, LeftMember, ListGroupsRequest,
    ListGroupsResponse, ListedGroup, SyncGroupRequest, SyncGroupResponse,
};
use crate::session::types::{
    Assignment, ErrorCode, GroupDescription, JoinRequest, JoinResponse, Joined, KafkaError, MemberIdentity, Membership,
    Protocol, SyncRequest,
};
use crate::session::{KafkaSession, MAX_MEMBER_BYTES};
use crate::{consumer, errors};

/// The type of every group.
const GROUP_TYPE: &str = "classic";

pub(super) async fn join(context: &Context<'_>, version: i16, request: JoinGroupRequest) -> JoinGroupResponse {
    let failure = |error_code, member_id| JoinGroupResponse { error_code, member_id, ..JoinGroupResponse::default() };
    // Such subscriptions are not even parsed.
    if request.protocols.iter().map(|protocol| protocol.metadata.len()).sum::<usize>() > MAX_MEMBER_BYTES {
        let error = ErrorCode::GroupMaxSizeReached
            .because(format!("the member's subscriptions exceed {MAX_MEMBER_BYTES} bytes"));
        return failure(report(context, &error), request.member_id);
    }
    let subscriptions = request.protocols.iter().filter(|_| request.protocol_type == consumer::PROTOCOL_TYPE);
    let topics: BTreeSet<String> = subscriptions.flat_map(|it| consumer::subscribed_topics(&it.metadata)).collect();
    let protocols = request
        .protocols
        .into_iter()
        .map(|it| Protocol { name: it.name, metadata: Bytes::copy_from_slice(&it.metadata) });
    let millis = |value: i32| u64::try_from(value).ok().map(Duration::from_millis);
    let session_timeout = millis(request.session_timeout_ms).unwrap_or_default();
    let join = JoinRequest {
        group: request.group_id,
        member: identity(request.member_id.clone(), request.group_instance_id),
        requires_member_id: version >= 4,
        session_timeout,
        rebalance_timeout: millis(request.rebalance_timeout_ms).unwrap_or(session_timeout),
        protocol_type: request.protocol_type,
        protocols: protocols.collect(),
        topics: topics.into_iter().collect(),
    };
    match context.kafka.groups().join_group(join).await {
        Ok(JoinResponse::Joined(joined)) => joined_response(version, joined),
        Ok(JoinResponse::MemberIdRequired(member_id)) => failure(errors::MEMBER_ID_REQUIRED, member_id),
        Err(error) => failure(report(context, &error), request.member_id),
    }
}

/// Returns the code of a failed join or sync. Their responses have no message, so the cause is logged.
fn report(context: &Context<'_>, error: &KafkaError) -> i16 {
    if needs_operator(error.code) {
        context.warn(&error.message, None);
    }
    match error.code {
        // Kafka sends this when its coordinator moves. After the other code, KafkaJS and Sarama 1.38 fail the consumer.
        ErrorCode::CoordinatorNotAvailable => errors::NOT_COORDINATOR,
        code => code.number(),
    }
}

/// Returns whether joining again does not help. Denials are logged where they are decided.
fn needs_operator(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InconsistentGroupProtocol
            | ErrorCode::InvalidGroupId
            | ErrorCode::InvalidSessionTimeout
            | ErrorCode::InvalidRequest
            | ErrorCode::GroupMaxSizeReached
            | ErrorCode::FencedInstanceId
    )
}

fn joined_response(version: i16, mut joined: Joined) -> JoinGroupResponse {
    // Before version 9, a member that sees itself as the leader always assigns.
    if joined.skips_assignment && version < 9 {
        joined.leader.push_str("-previous");
        joined.members.clear();
    }
    let members = joined.members.into_iter().map(|it| JoinedMember {
        member_id: it.member.member_id,
        group_instance_id: it.member.instance_id,
        metadata: it.metadata,
    });
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: Some(joined.protocol_type),
        protocol_name: joined.protocol,
        leader: joined.leader,
        skip_assignment: joined.skips_assignment,
        member_id: joined.member_id,
        members: members.collect(),
        ..JoinGroupResponse::default()
    }
}

/// Some clients send an empty instance id instead of none.
pub(super) fn identity(member_id: String, instance_id: Option<String>) -> MemberIdentity {
    MemberIdentity { member_id, instance_id: instance_id.filter(|id| !id.is_empty()) }
}

pub(super) async fn sync(context: &Context<'_>, request: SyncGroupRequest) -> SyncGroupResponse {
    let assignments = request.assignments.into_iter();
    let assignments = assignments
        .map(|it| Assignment { member_id: it.member_id, assignment: Bytes::copy_from_slice(&it.assignment) });
    let member = identity(request.member_id, request.group_instance_id);
    let sync = SyncRequest {
        membership: Membership { group: request.group_id, generation: request.generation_id, member },
        protocol_type: request.protocol_type,
        protocol: request.protocol_name,
        assignments: assignments.collect(),
    };
    match context.kafka.groups().sync_group(sync).await {
        Ok(synced) => SyncGroupResponse {
            protocol_type: Some(synced.protocol_type),
            protocol_name: Some(synced.protocol),
            assignment: synced.assignment,
            ..SyncGroupResponse::default()
        },
        Err(error) => SyncGroupResponse { error_code: report(context, &error), ..SyncGroupResponse::default() },
    }
}

pub(super) async fn heartbeat(session: &KafkaSession, request: HeartbeatRequest) -> HeartbeatResponse {
    let member = identity(request.member_id, request.group_instance_id);
    let membership = Membership { group: request.group_id, generation: request.generation_id, member };
    HeartbeatResponse { throttle_time_ms: 0, error_code: errors::code(&session.groups().heartbeat(membership).await) }
}

pub(super) async fn leave(session: &KafkaSession, version: i16, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let has_one_member = version < 3;
    let leaving = match has_one_member {
        true => vec![LeavingMember { member_id: request.member_id, ..LeavingMember::default() }],
        false => request.members,
    };
    let identities = leaving.iter().map(|it| identity(it.member_id.clone(), it.group_instance_id.clone())).collect();
    let results = session.groups().leave_group(&request.group_id, identities).await;
    let error_code = match &results {
        Ok(results) if has_one_member => results.first().map_or(errors::NONE, errors::code),
        results => errors::code(results),
    };
    let members = leaving.into_iter().zip(results.unwrap_or_default()).map(|(member, result)| LeftMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: errors::code(&result),
    });
    LeaveGroupResponse { throttle_time_ms: 0, error_code, members: members.collect() }
}

pub(super) async fn describe(session: &KafkaSession, mut request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    remove_repeats(&mut request.groups, String::clone);
    let mut response = DescribeGroupsResponse::default();
    for group_id in request.groups {
        response.groups.push(match session.groups().describe_group(&group_id).await {
            Ok(group) => described(group_id, group),
            Err(error) => DescribedGroup { error_code: error.code.number(), group_id, ..DescribedGroup::default() },
        });
    }
    response
}

fn described(group_id: String, group: GroupDescription) -> DescribedGroup {
    let members = group.members.into_iter().map(|it| DescribedMember {
        member_id: it.member.member_id,
        group_instance_id: it.member.instance_id,
        client_id: it.client_id,
        // Kafka shows an address as Java prints it, and tools expect that.
        client_host: format!("/{}", it.client_host),
        member_metadata: it.metadata,
        member_assignment: it.assignment,
    });
    DescribedGroup {
        group_id,
        group_state: group.phase.name().to_owned(),
        protocol_type: group.protocol_type,
        protocol_data: group.protocol,
        members: members.collect(),
        ..DescribedGroup::default()
    }
}

pub(super) async fn list(session: &KafkaSession, request: ListGroupsRequest) -> ListGroupsResponse {
    let types = &request.types_filter;
    if !types.is_empty() && !types.iter().any(|name| name.eq_ignore_ascii_case(GROUP_TYPE)) {
        return ListGroupsResponse::default();
    }

    let states: BTreeSet<String> = request.states_filter.iter().map(|state| state.to_ascii_lowercase()).collect();
    let result = session.groups().list_groups().await;
    let error_code = errors::code(&result);
    let groups = result.unwrap_or_default().into_iter();
    let groups = groups.filter(|group| states.is_empty() || states.contains(&group.phase.name().to_ascii_lowercase()));
    let groups = groups.map(|group| ListedGroup {
        group_id: group.name,
        protocol_type: group.protocol_type,
        group_state: group.phase.name().to_owned(),
        group_type: GROUP_TYPE.to_owned(),
    });

    ListGroupsResponse { throttle_time_ms: 0, error_code, groups: groups.collect() }
}

pub(super) async fn delete(session: &KafkaSession, mut request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    remove_repeats(&mut request.groups_names, String::clone);
    let mut response = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        let error_code = errors::code(&session.groups().delete_group(&group_id).await);
        response.results.push(DeletedGroup { group_id, error_code });
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_an_ordinary_rebalance_are_not_logged() {
        let ordinary = [ErrorCode::RebalanceInProgress, ErrorCode::UnknownMemberId, ErrorCode::CoordinatorNotAvailable];
        assert!(!ordinary.into_iter().any(needs_operator));
        assert!(needs_operator(ErrorCode::InconsistentGroupProtocol));
    }

    #[test]
    fn a_restarted_static_leader_leads_only_if_it_can_skip_the_assignment() {
        let respond = |version| {
            let joined = Joined {
                generation: 1,
                protocol_type: "consumer".to_owned(),
                protocol: "range".to_owned(),
                leader: "a".to_owned(),
                member_id: "a".to_owned(),
                members: vec![crate::session::types::JoinedMember::default()],
                skips_assignment: true,
            };
            joined_response(version, joined)
        };
        let current = respond(9);
        assert_eq!((&*current.leader, current.skip_assignment, current.members.len()), ("a", true, 1));
        let older = respond(8);
        assert!(older.leader != "a" && older.members.is_empty());
    }
}
