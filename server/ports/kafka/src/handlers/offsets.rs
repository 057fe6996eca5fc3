//! The committed offsets of groups.

use std::collections::BTreeSet;

use super::groups::identity;
use super::{partition, remove_repeats};
use crate::errors;
use crate::protocol::messages::{
    CommittedGroup, CommittedPartition, CommittedTopic, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic, PartitionError, TopicErrors,
};
use crate::session::KafkaSession;
use crate::session::types::{CommittedOffset, ErrorCode, KafkaError, KafkaResult, Membership, TopicPartition};

pub(super) async fn commit(session: &KafkaSession, mut request: OffsetCommitRequest) -> OffsetCommitResponse {
    let offsets = request.topics.iter_mut().flat_map(|topic| {
        topic.partitions.iter_mut().map(|commit| CommittedOffset {
            at: partition(&topic.name, commit.partition_index),
            offset: commit.committed_offset,
            metadata: commit.committed_metadata.take().unwrap_or_default(),
        })
    });
    let offsets = offsets.collect();
    let member = identity(request.member_id, request.group_instance_id);
    let membership = Membership { group: request.group_id, generation: request.generation_id_or_member_epoch, member };
    let mut results = session.offsets().commit_offsets(membership, offsets).await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        topic_errors(topic.name, topic.partitions.iter().map(|commit| commit.partition_index), &mut results)
    });
    OffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// Pairs the partitions of a topic with the next results.
pub(super) fn topic_errors(
    name: String,
    partitions: impl Iterator<Item = i32>,
    results: &mut impl Iterator<Item = KafkaResult<()>>,
) -> TopicErrors {
    let partitions = partitions
        .zip(results)
        .map(|(partition_index, result)| PartitionError { partition_index, error_code: errors::code(&result) });
    TopicErrors { name, partitions: partitions.collect() }
}

/// From version 8, a request has several groups.
pub(super) async fn fetch(
    session: &KafkaSession,
    version: i16,
    mut request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if version < 8 {
        return fetch_group(session, version, request).await;
    }

    remove_repeats(&mut request.groups, |group| group.group_id.clone());

    let no_leader = ErrorCode::CoordinatorLoadInProgress.number();
    let mut groups: Vec<CommittedGroup> = Vec::new();
    for group in request.groups {
        let single = OffsetFetchRequest {
            group_id: group.group_id.clone(),
            topics: group.topics,
            require_stable: request.require_stable,
            groups: Vec::new(),
        };
        // The request waits for a leader only once.
        let found = match groups.last().is_some_and(|last| last.error_code == no_leader) {
            true => OffsetFetchResponse { error_code: no_leader, ..Default::default() },
            false => fetch_group(session, version, single).await,
        };
        groups.push(CommittedGroup { group_id: group.group_id, topics: found.topics, error_code: found.error_code });
    }

    OffsetFetchResponse { groups, ..Default::default() }
}

async fn fetch_group(session: &KafkaSession, version: i16, request: OffsetFetchRequest) -> OffsetFetchResponse {
    if !request.require_stable {
        return fetch_committed(session, version, request).await;
    }

    let pending = match session.offsets().pending_partitions(&request.group_id).await.map_err(fetch_error) {
        Ok(pending) => pending,
        Err(error) => return OffsetFetchResponse { error_code: error.code.number(), ..Default::default() },
    };

    let wants_all = request.topics.is_none();
    let mut response = fetch_committed(session, version, request).await;
    if response.error_code == errors::NONE {
        mark_unstable(&mut response.topics, pending, wants_all);
    }
    response
}

/// Replaces the offsets that an open transaction may still change with an error, which the consumer retries. With
/// `adds_missing`, it also lists the partitions that have no other offset.
fn mark_unstable(topics: &mut Vec<CommittedTopic>, mut pending: BTreeSet<TopicPartition>, adds_missing: bool) {
    let error_code = ErrorCode::UnstableOffsetCommit.number();
    let unstable = |partition_index| CommittedPartition { partition_index, error_code, ..Default::default() };

    for CommittedTopic { name, partitions } in topics.iter_mut() {
        for found in partitions {
            if pending.remove(&partition(name, found.partition_index)) && found.error_code == errors::NONE {
                *found = unstable(found.partition_index);
            }
        }
    }

    for at in pending.into_iter().filter(|_| adds_missing) {
        match topics.iter_mut().find(|topic| topic.name == at.topic) {
            Some(topic) => topic.partitions.push(unstable(at.partition)),
            None => topics.push(CommittedTopic { name: at.topic, partitions: vec![unstable(at.partition)] }),
        }
    }
}

async fn fetch_committed(session: &KafkaSession, version: i16, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let Some(mut topics) = request.topics else { return fetch_all(session, &request.group_id).await };
    let mut seen = BTreeSet::new();
    let mut wanted = Vec::new();
    for OffsetFetchTopic { name, partition_indexes } in &mut topics {
        partition_indexes.retain(|index| seen.insert(partition(name, *index)));
        wanted.extend(partition_indexes.iter().map(|index| partition(name, *index)));
    }
    let mut results = match session.offsets().committed_offsets(&request.group_id, &wanted).await.map_err(fetch_error) {
        Ok(results) => results.into_iter(),
        // Version 1 has no field for an error of the whole group.
        Err(error) if version < 2 => vec![Err(error); wanted.len()].into_iter(),
        Err(error) => return OffsetFetchResponse { error_code: error.code.number(), ..Default::default() },
    };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.into_iter().zip(&mut results).map(|(partition_index, result)| {
            let error_code = errors::code(&result);
            let failed = CommittedPartition { partition_index, error_code, ..Default::default() };
            result.map_or(failed, |offset| committed(session, offset))
        });
        CommittedTopic { name: topic.name, partitions: partitions.collect() }
    });
    OffsetFetchResponse { topics: topics.collect(), ..OffsetFetchResponse::default() }
}

async fn fetch_all(session: &KafkaSession, group: &str) -> OffsetFetchResponse {
    let result = session.offsets().all_committed_offsets(group).await.map_err(fetch_error);
    let error_code = errors::code(&result);
    let offsets = result.unwrap_or_default();
    let topics = offsets.chunk_by(|one, next| one.at.topic == next.at.topic).map(|offsets| CommittedTopic {
        name: offsets[0].at.topic.clone(),
        partitions: offsets.iter().map(|offset| committed(session, offset.clone())).collect(),
    });
    OffsetFetchResponse { topics: topics.collect(), error_code, ..Default::default() }
}

/// Returns the error of a failed `OffsetFetch`. librdkafka retries it only while the coordinator is loading. If the
/// coordinator is not available, it never starts to read the partitions.
fn fetch_error(error: KafkaError) -> KafkaError {
    match error.code {
        ErrorCode::CoordinatorNotAvailable => ErrorCode::CoordinatorLoadInProgress.because(error.message),
        _ => error,
    }
}

fn committed(session: &KafkaSession, offset: CommittedOffset) -> CommittedPartition {
    CommittedPartition {
        partition_index: offset.at.partition,
        committed_offset: offset.offset,
        committed_leader_epoch: session.reader().committed_epoch(&offset),
        metadata: offset.metadata,
        ..CommittedPartition::default()
    }
}

pub(super) async fn delete(session: &KafkaSession, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let wanted = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|wanted| partition(&topic.name, wanted.partition_index)));
    let wanted: Vec<_> = wanted.collect();
    let mut results = match session.offsets().delete_offsets(&request.group_id, &wanted).await {
        Ok(results) => results.into_iter(),
        Err(error) => return OffsetDeleteResponse { error_code: error.code.number(), ..Default::default() },
    };
    let topics = request.topics.into_iter().map(|topic| {
        topic_errors(topic.name, topic.partitions.iter().map(|wanted| wanted.partition_index), &mut results)
    });
    OffsetDeleteResponse { topics: topics.collect(), ..OffsetDeleteResponse::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_told_to_retry_when_it_reads_offsets_without_a_leader() {
        let sent = |code: ErrorCode| fetch_error(code.because("cause")).code;
        assert_eq!(sent(ErrorCode::CoordinatorNotAvailable), ErrorCode::CoordinatorLoadInProgress);
        assert_eq!(sent(ErrorCode::GroupAuthorizationFailed), ErrorCode::GroupAuthorizationFailed);
    }
}
