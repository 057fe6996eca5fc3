//! Mirrors: creating them with their source's settings, giving them its groups' offsets, and ending them.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use kubemq_api::{CopiedOffsets, DryRunQuery, Mirror, MirrorChange, MirrorOffsets, NewMirror, Page, PageQuery};
use kubemq_broker::limits::FAILOVER_GAP;
use kubemq_broker::{Channel, Kind, State};
use kubemq_formats::topics::config::{self, ConfigChange, ConfigEntry, MIRROR};
use kubemq_management::state::catch_up;
use kubemq_policy::access::Action;
use kubemq_port_kafka::KafkaSession;
use kubemq_port_kafka::types::{
    CommittedOffset, CopyBatch, ErrorCode, KafkaError, Membership, NewTopic, TopicPartition,
};
use kubemq_replica::Unavailable;
use serde::Deserialize;

use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};

/// The client id of a caller whose credentials name none.
const CLIENT_ID: &str = "kubemq-migrate";
/// The keys whose defaults depend on a node's settings, so that a mirror always sets them.
const PINNED_KEYS: [&str; 3] = ["max.message.bytes", "retention.bytes", "retention.ms"];
/// The keys for which a default in place of the source's value could delete records.
const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
/// The times for which Redpanda writes "never" as -1, where Kafka has the highest number.
const OPTIONAL_TIMES: [&str; 3] = ["delete.retention.ms", "max.compaction.lag.ms", "segment.ms"];

pub(super) fn routes() -> Routes {
    routes! {
        get "/mirrors" => list_mirrors,
        put "/mirrors/{topic}" => put_mirror,
        delete "/mirrors/{topic}" => end_mirror,
        post "/mirrors/{topic}/failover" => fail_over_mirror,
        post "/mirrors/{topic}/offsets" => copy_mirror_offsets,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct MirrorPath {
    /// The name of the topic.
    topic: String,
}

/// Lists the topics that are mirrors, by name. It needs a leader, so the list is never stale.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/mirrors",
    tag = "mirrors",
    params(PageQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Mirror>)),
))]
async fn list_mirrors(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<Mirror>>, Problem> {
    let mut pager = Pager::<String, Mirror>::new(query.limit, query.cursor.as_deref())?;
    require_current_state(&call).await?;

    let topics = call.gateway.state().scan(Kind::EventsStore);
    let mirrors = topics.filter_map(|view, topic| describe(view.state(), topic)).await;
    for mirror in mirrors {
        if call.session.may_see(Kind::EventsStore, &mirror.topic) {
            pager.offer(mirror.topic.clone(), mirror);
        }
    }
    Ok(Json(pager.finish()))
}

/// Creates a mirror with the settings of its source. An existing mirror only gets the partitions that it lacks.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/mirrors/{topic}",
    tag = "mirrors",
    params(MirrorPath, DryRunQuery),
    request_body(content = NewMirror, example = json!({"partitions": 3, "config": {"cleanup.policy": "compact"}})),
    security(("token" = ["write"])),
    responses((status = OK, body = MirrorChange)),
))]
async fn put_mirror(
    call: Call,
    Path(MirrorPath { topic }): Path<MirrorPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(mut source): Json<NewMirror>,
) -> Result<Json<MirrorChange>, Problem> {
    let kafka = authorize(&call, &topic, &[Action::Write])?;
    source.config.remove(MIRROR);
    source.defaults.remove(MIRROR);
    translate(&mut source);

    let Some(mirror) = find(&call, &topic).await? else {
        let entries = Box::pin(create(&kafka, topic, &source, dry_run)).await.map_err(problem)?;
        return Ok(Json(MirrorChange { change: "create".to_owned(), warnings: differences(&source, &entries) }));
    };

    let partitions = i32::try_from(mirror.end_offsets.len()).unwrap_or(i32::MAX);
    if source.partitions < partitions {
        return Err(Problem::conflict("the mirror has more partitions than its source; delete it to copy it again"));
    }
    let must_grow = source.partitions > partitions;
    if must_grow {
        Box::pin(kafka.admin().create_partitions(&topic, source.partitions, dry_run)).await.map_err(problem)?;
    }

    let entries = kafka.admin().topic_config(&topic).await.map_err(problem)?;
    let change = if must_grow { "grow" } else { "keep" };
    Ok(Json(MirrorChange { change: change.to_owned(), warnings: differences(&source, &entries) }))
}

/// Replaces the values that other brokers spell differently than Apache Kafka.
fn translate(source: &mut NewMirror) {
    for (key, value) in source.config.iter_mut().chain(&mut source.defaults) {
        match (key.as_str(), value.as_str()) {
            (key, "-1") if OPTIONAL_TIMES.contains(&key) => *value = i64::MAX.to_string(),
            ("compression.type", "none") => *value = "uncompressed".to_owned(),
            _ => {}
        }
    }
}

/// Creates a mirror, and returns the configuration that is then in force.
async fn create(
    kafka: &KafkaSession,
    name: String,
    source: &NewMirror,
    is_dry_run: bool,
) -> Result<Vec<ConfigEntry>, KafkaError> {
    let config = vec![(MIRROR.to_owned(), "true".to_owned())];
    let mut topic = NewTopic { name, partitions: source.partitions, config };
    let (_, defaults) = kafka.admin().create_topic(&topic, true).await?;

    for ours in defaults {
        let is_needed =
            |value: &&String| ours.has_effect && (**value != ours.value || PINNED_KEYS.contains(&ours.name));
        let inherited = source.defaults.get(ours.name).filter(is_needed);
        // A value that is left out becomes a warning.
        if let Some(value) = source.config.get(ours.name).or(inherited)
            && (config::is_valid(ours.name, value) || RETENTION_KEYS.contains(&ours.name))
        {
            topic.config.push((ours.name.to_owned(), value.clone()));
        }
    }

    let (_, entries) = kafka.admin().create_topic(&topic, is_dry_run).await?;
    Ok(entries)
}

/// Describes the settings of the source that are not in force here.
fn differences(source: &NewMirror, entries: &[ConfigEntry]) -> Vec<String> {
    let mut warnings = Vec::new();
    for key in source.config.keys() {
        match entries.iter().find(|entry| entry.name == key.as_str()) {
            None => warnings.push(format!("{key} is not supported, and is left out")),
            Some(entry) if !entry.has_effect => warnings.push(format!("{key} has no effect here")),
            Some(_) => {}
        }
    }

    let at_source = |key: &str| source.config.get(key).or_else(|| source.defaults.get(key));
    let has_retention = at_source("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    for ConfigEntry { name, value, .. } in entries.iter().filter(|entry| entry.has_effect) {
        let Some(stated) = at_source(name) else { continue };
        let in_force = if name.starts_with("retention.") && !has_retention { "-1" } else { stated.as_str() };
        if in_force != value.as_str() {
            warnings.push(format!("{name} is {value} here, but {in_force} at the source"));
        }
    }
    warnings
}

/// Ends a mirror for good, whether or not it has caught up. The topic keeps its records, and accepts producers.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/mirrors/{topic}",
    tag = "mirrors",
    params(MirrorPath),
    security(("token" = ["write"])),
    responses((status = OK, body = Mirror, description = "The mirror just before it ended.")),
))]
async fn end_mirror(call: Call, Path(MirrorPath { topic }): Path<MirrorPath>) -> Result<Json<Mirror>, Problem> {
    let kafka = authorize(&call, &topic, &[Action::Write])?;
    let mirror = find(&call, &topic).await?.ok_or_else(no_mirror)?;

    Box::pin(end(&kafka, &topic)).await.map_err(problem)?;
    Ok(Json(mirror))
}

/// Ends a mirror whose source is lost. Each partition leaves a gap, so that no new record gets the offset of a lost one.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/mirrors/{topic}/failover",
    tag = "mirrors",
    params(MirrorPath),
    security(("token" = ["write"])),
    responses((status = OK, body = Mirror, description = "The mirror just before its gap.")),
))]
async fn fail_over_mirror(call: Call, Path(MirrorPath { topic }): Path<MirrorPath>) -> Result<Json<Mirror>, Problem> {
    let kafka = authorize(&call, &topic, &[Action::Write])?;
    let mirror = find(&call, &topic).await?.ok_or_else(no_mirror)?;

    Box::pin(skip_lost_offsets(&kafka, &mirror)).await.map_err(problem)?;
    Box::pin(end(&kafka, &topic)).await.map_err(problem)?;
    Ok(Json(mirror))
}

async fn end(kafka: &KafkaSession, topic: &str) -> Result<(), KafkaError> {
    let changes = [(MIRROR.to_owned(), ConfigChange::Set("false".to_owned()))];

    kafka.admin().alter_topic_config(topic, &changes, false).await
}

/// Leaves a gap at the end of each partition. A consumer that has read further at the source then misses no new record.
async fn skip_lost_offsets(kafka: &KafkaSession, mirror: &Mirror) -> Result<(), KafkaError> {
    let mut pending = Vec::new();
    for (partition, end) in (0..).zip(&mirror.end_offsets) {
        let to = TopicPartition { topic: mirror.topic.clone(), partition };
        let next = end + FAILOVER_GAP.cast_signed();
        pending.push(kafka.mirror().copy(CopyBatch { to, from: *end, records: Vec::new(), next, log_start: 0 }).await);
    }

    for gap in pending {
        gap.await?;
    }
    Ok(())
}

/// Raises a group's offsets in a mirror. It lowers none, so a repeated request cannot rewind a group that has moved here.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/mirrors/{topic}/offsets",
    tag = "mirrors",
    params(MirrorPath),
    request_body(content = MirrorOffsets, example = json!({"group": "billing", "offsets": [{"partition": 0, "offset": 42}]})),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = CopiedOffsets)),
))]
async fn copy_mirror_offsets(
    call: Call,
    Path(MirrorPath { topic }): Path<MirrorPath>,
    Json(MirrorOffsets { group, offsets }): Json<MirrorOffsets>,
) -> Result<Json<CopiedOffsets>, Problem> {
    let kafka = authorize(&call, &topic, &[Action::Read, Action::Write])?;
    let mirror = find(&call, &topic).await?.ok_or_else(no_mirror)?;

    let mut wanted = BTreeMap::new();
    for (index, item) in offsets.into_iter().enumerate() {
        let invalid = |field: &str, detail: String| Problem::invalid(format!("/offsets/{index}/{field}"), detail);
        let end = usize::try_from(item.partition).ok().and_then(|number| mirror.end_offsets.get(number));
        let end = *end.ok_or_else(|| invalid("partition", "the mirror has no such partition".to_owned()))?;
        if !(0..=end).contains(&item.offset) {
            return Err(invalid("offset", format!("must be from 0 to {end}, where the mirror ends")));
        }

        if wanted.insert(TopicPartition { topic: topic.clone(), partition: item.partition }, item).is_some() {
            return Err(invalid("partition", "the partition is named twice".to_owned()));
        }
    }

    let partitions: Vec<TopicPartition> = wanted.keys().cloned().collect();
    let current = kafka.offsets().committed_offsets(&group, &partitions).await.map_err(problem)?;
    let mut raised = Vec::new();
    let mut ahead = 0;
    for (item, current) in wanted.into_values().zip(current) {
        let current = current.map_err(problem)?;
        ahead += u64::from(current.offset > item.offset);
        if current.offset < item.offset {
            raised.push(CommittedOffset { at: current.at, offset: item.offset, metadata: item.metadata });
        }
    }

    let copied = raised.len() as u64;
    let outsider = Membership { group, generation: -1, ..Membership::default() };
    for result in Box::pin(kafka.offsets().commit_offsets(outsider, raised)).await {
        result.map_err(problem)?;
    }
    Ok(Json(CopiedOffsets { copied, ahead }))
}

/// Checks the caller's rights before anything shows whether the topic exists.
fn authorize(call: &Call, topic: &str, actions: &[Action]) -> Result<KafkaSession, Problem> {
    let client = call.session.caller.identity.client().unwrap_or_default();
    for action in actions {
        call.session.check(client, Kind::EventsStore, topic, *action)?;
    }
    Ok(call.kafka.session(&call.session, CLIENT_ID))
}

async fn require_current_state(call: &Call) -> Result<(), Problem> {
    call.require_leader().await?;
    if catch_up(&call.gateway).await { Ok(()) } else { Err(Unavailable::NotLeader.into()) }
}

async fn find(call: &Call, topic: &str) -> Result<Option<Mirror>, Problem> {
    require_current_state(call).await?;
    Ok(call.gateway.state().read_local(|state| describe(state, state.kafka().topic(topic)?)))
}

fn describe(state: &State, topic: &Channel) -> Option<Mirror> {
    if !topic.kafka().is_mirror() {
        return None;
    }

    let end_offsets = state.kafka().partitions(topic).map(|partition| partition.offsets().end.cast_signed()).collect();
    let start_offsets =
        state.kafka().partitions(topic).map(|partition| partition.offsets().start.cast_signed()).collect();
    Some(Mirror { topic: topic.name().to_string(), end_offsets, start_offsets })
}

fn no_mirror() -> Problem {
    Problem::not_found("the topic does not exist or is not a mirror")
}

fn problem(error: KafkaError) -> Problem {
    let status = match error.code {
        ErrorCode::TopicAlreadyExists => return Problem::conflict("the topic exists here, and is not a mirror"),
        ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress => {
            return Problem::conflict("the group has members in this cluster; stop them first");
        }
        ErrorCode::TopicAuthorizationFailed | ErrorCode::GroupAuthorizationFailed => StatusCode::FORBIDDEN,
        ErrorCode::UnknownTopicOrPartition => StatusCode::NOT_FOUND,
        ErrorCode::KafkaStorageError => StatusCode::INSUFFICIENT_STORAGE,
        ErrorCode::CoordinatorLoadInProgress => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::RequestTimedOut | ErrorCode::CoordinatorNotAvailable => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    };
    Problem::new(status, error.message)
}
