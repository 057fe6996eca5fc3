//! The partitions and Kafka groups of a channel of stored events.

use kubemq_api::{ChannelKind, KafkaGroup, KafkaMember, KafkaOffset, Topic, TopicPartition, TopicQuery};
use kubemq_port_kafka::types::{GroupOverview, MemberDescription};

use super::extract::{ChannelPath, Json, Path, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        get "/channels/{kind}/{name}/partitions" => get_partitions,
    }
}

/// Returns the partitions of a channel of stored events, and its Kafka consumer groups with their members and lag.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/partitions",
    tag = "subscribers",
    params(ChannelPath, TopicQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Topic)),
))]
async fn get_partitions(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<TopicQuery>,
) -> Result<Json<Topic>, Problem> {
    if path.kind != ChannelKind::EventsStore {
        return Err(Problem::invalid("kind", "only channels of `events_store` have partitions"));
    }
    let overview = call.kafka.topic_overview(&call.session, &path.name, query.group.as_deref()).await?;
    let overview = overview.ok_or_else(|| Problem::not_found("there is no such channel"))?;

    let records_from = |partition: i32, offset: i64| count_records(&call, &path.name, partition, offset).unwrap_or(0);
    let partitions = (0..).zip(overview.partitions).map(|(partition, extent)| TopicPartition {
        partition,
        start_offset: extent.start_offset,
        end_offset: extent.end_offset,
        records: records_from(partition, 0),
        bytes: extent.bytes,
    });
    let groups = overview.groups.into_iter().map(|group| describe_group(group, &path.name, records_from));
    Ok(Json(Topic { partitions: partitions.collect(), groups: groups.collect() }))
}

/// Counts the records of a partition from an offset on. Aborted ones have offsets too, and do not count.
fn count_records(call: &Call, topic: &str, partition: i32, offset: i64) -> Option<u64> {
    call.gateway.state().read_local(|state| {
        let partition = state.kafka().partition(state.kafka().topic(topic)?, partition.try_into().ok()?)?;
        Some(partition.records_from(offset.try_into().ok()?))
    })
}

fn describe_group(
    GroupOverview { group, offsets }: GroupOverview,
    topic: &str,
    records_from: impl Fn(i32, i64) -> u64,
) -> KafkaGroup {
    let offsets = (0..).zip(offsets).filter_map(|(partition, offset)| {
        let offset = offset?;
        Some(KafkaOffset { partition, offset, lag: records_from(partition, offset) })
    });
    let offsets: Vec<_> = offsets.collect();
    let members = group.members.into_iter().map(|member| KafkaMember {
        partitions: assigned_partitions(&member, topic),
        id: member.member.member_id,
        instance_id: member.member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    KafkaGroup {
        name: group.name,
        state: group.phase.name().to_owned(),
        assignor: group.protocol,
        lag: offsets.iter().map(|offset| offset.lag).sum(),
        members: members.collect(),
        offsets,
    }
}

#[cfg(feature = "kafka-listener")]
fn assigned_partitions(member: &MemberDescription, topic: &str) -> Vec<i32> {
    kubemq_port_kafka::assigned_partitions(&member.assignment, topic)
}

/// An assignment is in Kafka's wire format, which this build cannot read.
#[cfg(not(feature = "kafka-listener"))]
fn assigned_partitions(_: &MemberDescription, _: &str) -> Vec<i32> {
    Vec::new()
}
