//! One channel: its details and backlog, and creating, purging and deleting it.

use std::time::Duration;

use axum::http::StatusCode;
use kubemq_api::{
    AsOfQuery, Backlog, BacklogQuery, ChannelClient, ChannelDetails, ChannelKind, ChannelSetting, ChannelSettings,
    Count,
};
use kubemq_api_codec::time;
use kubemq_broker::Kind;
use kubemq_gateway::Error;
use kubemq_maintenance::retention::{RetentionLimits, TopicRetention};
use kubemq_management::inventory;
use kubemq_management::state::catch_up;
use kubemq_policy::access::Action;
use kubemq_policy::rules::{Priorities, QueueArguments};
use kubemq_schema::quantities::format_size;

use super::channel_list::ChannelsView;
use super::extract::{ChannelPath, Json, Path, Query, as_of};
use super::routes::{Routes, routes};
use super::{Call, Problem, exchanges};
use crate::describe::broker_kind;

/// The max number of clients in the details of a channel. Those with the most messages in flight come first.
const MAX_CHANNEL_CLIENTS: usize = 100;

pub(super) fn routes() -> Routes {
    routes! {
        get "/channels/{kind}/{name}" => get_channel,
        put "/channels/{kind}/{name}" => create_channel,
        delete "/channels/{kind}/{name}" => delete_channel,
        get "/channels/{kind}/{name}/settings" => get_settings,
        get "/channels/{kind}/{name}/backlog" => get_backlog,
        post "/channels/{kind}/{name}/purge" => purge_queue,
    }
}

/// Returns a channel's figures, limits, consumers and history.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}",
    tag = "channels",
    params(ChannelPath),
    security(("token" = ["view"])),
    responses((status = OK, body = ChannelDetails)),
))]
async fn get_channel(call: Call, Path(path): Path<ChannelPath>) -> Result<Json<ChannelDetails>, Problem> {
    let kind = broker_kind(path.kind);
    let name = path.name.as_str();
    if !call.session.may_see(kind, name) {
        return Err(Error::AccessDenied.into());
    }
    let (view, clients) = tokio::join!(ChannelsView::new(&call), consumers(&call, kind, name));
    let unknown = || Problem::not_found(format!("there is no channel {name:?} of the kind `{}`", path.kind.name()));
    let figures = view.inventory.channel(kind, name).await.ok_or_else(unknown)?;
    let oldest_at = view.oldest_at(&figures).await;
    let topic = Some(call.gateway.state().topic_of(name)).filter(|topic| kind == Kind::EventsStore && *topic != name);
    let (declaration, exchange_bindings) =
        if kind == Kind::Queue { exchanges::of_queue(&call, name)? } else { Default::default() };

    Ok(Json(ChannelDetails {
        channel: view.describe(&figures, oldest_at),
        as_of: figures.as_of.map(|as_of| as_of.to_string()),
        partition_of: topic.map(str::to_owned),
        first_sequence: figures.oldest.map(|oldest| oldest.sequence),
        last_sequence: figures.last_sequence,
        compacted_by: (kind == Kind::EventsStore).then(|| call.gateway.topic_settings().compacted_by(name)).flatten(),
        settings: settings(&call, kind, name),
        declaration,
        exchange_bindings,
        clients,
        history: call.shared.history.of_channel(kind, name),
        can_read: call.session.may(kind, name, Action::Read),
        can_send: topic.is_none() && call.session.may(kind, name, Action::Send),
        can_write: call.session.may(kind, name, Action::Write),
        now: time::format(call.now()),
        stale: view.inventory.is_stale,
        missing: call.node_names().of_all(&view.inventory.reports.missing),
    }))
}

async fn consumers(call: &Call, kind: Kind, name: &str) -> Vec<ChannelClient> {
    if !call.is_admin() {
        return Vec::new();
    }
    let reports = call.management.reports.clients(&call.session).await.unwrap_or_default();
    let names = call.node_names();
    let mut consumers = Vec::new();
    for (node, report) in &reports.nodes {
        for client in &report.clients {
            let uses = client.channels.iter().filter(|used| used.receives && used.kind == kind && used.name == name);
            consumers.extend(uses.map(|used| ChannelClient {
                client_id: client.client.clone(),
                node: names.of(*node),
                in_flight: used.in_flight,
            }));
        }
    }
    consumers.sort_by(|one, other| (other.in_flight, &one.client_id).cmp(&(one.in_flight, &other.client_id)));
    consumers.truncate(MAX_CHANNEL_CLIENTS);
    consumers
}

/// Returns the settings of a channel, each with the rule or key that sets it on this node. The channel need not exist.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/settings",
    tag = "channels",
    params(ChannelPath),
    security(("token" = ["view"])),
    responses((status = OK, body = ChannelSettings)),
))]
async fn get_settings(call: Call, Path(path): Path<ChannelPath>) -> Result<Json<ChannelSettings>, Problem> {
    let kind = broker_kind(path.kind);
    if !call.session.may_see(kind, &path.name) {
        return Err(Error::AccessDenied.into());
    }
    let stale = !catch_up(&call.gateway).await;
    Ok(Json(ChannelSettings { items: settings(&call, kind, &path.name), stale }))
}

fn settings(call: &Call, kind: Kind, name: &str) -> Vec<ChannelSetting> {
    let name = if kind == Kind::EventsStore { call.gateway.state().topic_of(name) } else { name };
    let rules = call.gateway.state().rules().current();
    let from_rules = rules.explain(kind, name).into_iter().map(|(name, value, rule)| ChannelSetting {
        name: name.to_owned(),
        value: value.as_str().map_or_else(|| value.to_string(), str::to_owned),
        rule: format!("rule {}", rule.pattern()),
        pattern: Some(rule.pattern().to_owned()),
    });
    let mut settings: Vec<_> = from_rules.collect();
    if kind == Kind::Queue {
        settings.extend(call.gateway.state().rules().declared().arguments(name).iter().flat_map(declared_settings));
    }

    let mut limits = limits(call, kind, name, settings.iter().find(|setting| setting.name == "compactBy"));
    limits.retain(|limit| settings.iter().all(|setting| setting.name != limit.name));
    settings.append(&mut limits);
    if kind == Kind::EventsStore {
        let mut of_topic = topic_settings(call.gateway.topic_settings().topic_retention(name));
        settings.retain(|setting| of_topic.iter().all(|other| other.name != setting.name));
        settings.append(&mut of_topic);

        if let Some(policy) = call.gateway.topic_settings().compacting_policy(name) {
            // The topic is compacted by the keys of its records, whatever a rule says.
            settings.retain(|setting| setting.name != "compactBy");
            settings.push(topic_setting("cleanup.policy", policy));
        }

        if let Some(offloading) = offload_setting(call, name) {
            settings.retain(|setting| setting.name != offloading.name);
            settings.push(offloading);
        }
    }
    settings
}

/// Returns the `offloadAfter` that is in force, unless a rule states it or nothing asks for offloading.
fn offload_setting(call: &Call, name: &str) -> Option<ChannelSetting> {
    let rules = call.gateway.state().rules().current();
    let of_rule = rules.resolve(Kind::EventsStore, name).and_then(|settings| settings.offload_after);
    let configured = of_rule.unwrap_or(call.shared.setup.retention.offload_after)?;
    let in_force = call.gateway.topic_settings().offload_after(name);

    let source = if in_force != Some(configured) {
        "topic configuration, compaction or another node"
    } else if of_rule.is_none() {
        call.shared.setup.keys.offload_after
    } else {
        return None;
    };
    let value = in_force.map_or_else(|| "off".to_owned(), duration);
    Some(ChannelSetting { name: "offloadAfter".to_owned(), value, rule: source.to_owned(), pattern: None })
}

/// Returns the limits that the configuration of a Kafka topic changes or adds.
fn topic_settings(TopicRetention { limits, unconfigured, partition_bytes }: TopicRetention) -> Vec<ChannelSetting> {
    let rows = [
        ("maxAge", limits.age != unconfigured.age, limits.age.map(duration)),
        ("maxMessages", limits.events != unconfigured.events, limits.events.map(|events| events.to_string())),
        ("maxBytes", limits.bytes != unconfigured.bytes, limits.bytes.map(format_size)),
        ("retention.bytes", partition_bytes.is_some(), partition_bytes.map(format_size)),
    ];
    let changed = rows.into_iter().filter(|(_, is_changed, _)| *is_changed);
    changed.map(|(name, _, value)| topic_setting(name, shown(value))).collect()
}

/// Returns the arguments that a queue was declared with, under the names of the settings that they correspond to.
fn declared_settings(arguments: &QueueArguments) -> Vec<ChannelSetting> {
    let millis = |millis: u64| duration(Duration::from_millis(millis));
    let overflow = if arguments.drops_oldest { "drop_oldest" } else { "reject" };
    let priorities = |priorities| match priorities {
        Priorities::UpTo(max) => format!("0 to {max}"),
        Priorities::Two => "normal and high".to_owned(),
    };

    let rows = [
        ("maxReceiveCount", arguments.max_receive_count.map(|count| count.to_string())),
        ("maxAge", arguments.max_age_ms.map(millis)),
        ("maxMessages", arguments.max_messages.map(|count| count.to_string())),
        ("maxBytes", arguments.max_bytes.map(format_size)),
        ("overflow", arguments.max_messages.or(arguments.max_bytes).map(|_| overflow.to_owned())),
        ("processingTimeout", arguments.processing_timeout_ms.map(millis)),
        ("priorities", arguments.priorities.map(priorities)),
        ("deadLetters", arguments.forwards.then(|| "forwarded to an exchange".to_owned())),
    ];
    let setting = |(name, value): (&str, Option<String>)| {
        Some(ChannelSetting { name: name.to_owned(), value: value?, rule: "queue arguments".to_owned(), pattern: None })
    };
    rows.into_iter().filter_map(setting).collect()
}

fn topic_setting(name: &str, value: String) -> ChannelSetting {
    ChannelSetting { name: name.to_owned(), value, rule: "topic configuration".to_owned(), pattern: None }
}

fn duration(time: Duration) -> String {
    format!("{:#}", jiff::SignedDuration::try_from(time).unwrap_or_default())
}

fn shown(limit: Option<String>) -> String {
    limit.unwrap_or_else(|| "unlimited".to_owned())
}

/// Returns the limits that apply to a channel without rules, each with its configuration key. The setting `compact_by`
/// lifts the store's defaults.
fn limits(call: &Call, kind: Kind, name: &str, compact_by: Option<&ChannelSetting>) -> Vec<ChannelSetting> {
    let setting = |name: &str, value: String, rule: &str| ChannelSetting {
        name: name.to_owned(),
        value,
        rule: rule.to_owned(),
        pattern: None,
    };
    let seconds = |seconds: i32| duration(Duration::from_secs(seconds.unsigned_abs().into()));
    match kind {
        Kind::Queue => {
            let limits = call.session.limits();
            let keys = &call.shared.setup.keys;
            vec![
                setting("maxReceiveCount", limits.max_receive_count.to_string(), keys.queue_receives),
                setting("maxExpiration", seconds(limits.max_expiration_seconds), keys.queue_expiration),
                setting("maxDelay", seconds(limits.max_delay_seconds), keys.queue_delay),
            ]
        }
        Kind::EventsStore => {
            let retention = &call.shared.setup.retention;
            let RetentionLimits { age, events, bytes } = retention.limits_for(name);
            let rule = retention.rule_for(name);
            let limit = |name: &str, value, is_set: fn(&RetentionLimits) -> bool, key: &str| match (rule, compact_by) {
                (Some((pattern, limits)), _) if is_set(limits) => {
                    setting(name, shown(value), &format!("store.retention: {pattern}"))
                }
                (_, Some(lifting)) => ChannelSetting { name: name.to_owned(), value: shown(None), ..lifting.clone() },
                _ => setting(name, shown(value), key),
            };
            vec![
                limit("maxAge", age.map(duration), |it| it.age.is_some(), "store.maxRetention"),
                limit("maxMessages", events.map(|it| it.to_string()), |it| it.events.is_some(), "store.maxMessages"),
                limit("maxBytes", bytes.map(format_size), |it| it.bytes.is_some(), "store.maxQueueSize"),
            ]
        }
        Kind::Events | Kind::Commands | Kind::Queries | Kind::Exchange => Vec::new(),
    }
}

/// Returns the work that is left in a channel, for autoscalers. An unknown channel has none.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/backlog",
    tag = "channels",
    params(ChannelPath, BacklogQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Backlog)),
))]
async fn get_backlog(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<BacklogQuery>,
) -> Result<Json<Backlog>, Problem> {
    let group = query.group.as_deref().filter(|group| !group.is_empty());
    match (path.kind, group) {
        (ChannelKind::Queues, None) | (ChannelKind::EventsStore, Some(_)) => {}
        (ChannelKind::Queues, Some(_)) => return Err(Problem::invalid("group", "a queue has no groups")),
        (ChannelKind::EventsStore, None) => {
            return Err(Problem::invalid("group", "is required, because each group has its own backlog"));
        }
        _ => return Err(Problem::invalid("kind", "only `queues` and `events_store` have a backlog")),
    }
    Ok(Json(Backlog { backlog: inventory::backlog(&call.session, broker_kind(path.kind), &path.name, group).await? }))
}

/// Creates a channel unless it exists. Unlike one that a send creates, it is never removed for being idle.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/channels/{kind}/{name}",
    tag = "channels",
    params(ChannelPath),
    security(("token" = ["write"])),
    responses((status = NO_CONTENT, description = "The channel exists.")),
))]
async fn create_channel(call: Call, Path(path): Path<ChannelPath>) -> Result<StatusCode, Problem> {
    call.session.channel_admin().create_channel_audited(broker_kind(path.kind), &path.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Deletes a channel with its messages and offsets. The count is that of its messages just before.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/channels/{kind}/{name}",
    tag = "channels",
    params(ChannelPath, AsOfQuery),
    security(("token" = ["write"])),
    responses((status = OK, body = Count)),
))]
async fn delete_channel(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<AsOfQuery>,
) -> Result<Json<Count>, Problem> {
    let seen = as_of(query.as_of, "asOf")?;
    let kind = broker_kind(path.kind);
    call.require_leader().await?;
    let before = call.management.reports.inventory(&call.session).await.channel(kind, &path.name).await;
    call.session.channel_admin().delete_channel_as_of("", kind, &path.name, seen).await?;
    Ok(Json(Count { count: before.map_or(0, |channel| channel.waiting + channel.totals.delayed) }))
}

/// Removes the messages that wait in a queue. Those that are in flight or delayed stay.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/purge",
    tag = "channels",
    params(ChannelPath, AsOfQuery),
    security(("token" = ["write"])),
    responses((status = OK, body = Count)),
))]
async fn purge_queue(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<AsOfQuery>,
) -> Result<Json<Count>, Problem> {
    if path.kind != ChannelKind::Queues {
        return Err(Problem::invalid("kind", "only a queue can be purged; delete another channel instead"));
    }

    let seen = as_of(query.as_of, "asOf")?;
    Ok(Json(Count { count: call.session.receiver().purge_as_of("", &path.name, seen).await? }))
}
