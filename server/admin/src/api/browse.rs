//! Reading stored messages without consuming them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{
    AsOfQuery, Browse, BrowsePage, BrowseStart, BrowseState, CausePage, ChannelKind, DeadLetterCause, KafkaHeader,
    KafkaRecord, Message, MessageHolder, MessageStatus, Restriction,
};
use kubemq_api_codec::fields::{api_partition, api_policy, api_source};
use kubemq_api_codec::time;
use kubemq_management::browse::{self, BrowsedMessage};
use kubemq_management::scan::{Position, RecordView, Start, StoredMessage, reason};
use kubemq_policy::filter::{Filter, FilterError};
use serde::Deserialize;

use super::extract::{ChannelPath, Json, Path, Query, as_of};
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::{api_restriction, broker_kind};

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/browse" => browse_messages,
        post "/channels/{kind}/{name}/causes" => count_causes,
        get "/channels/{kind}/{name}/messages/{sequence}" => get_message,
    }
}

/// Searches a queue or stored events. It changes nothing, and includes the messages that are in flight.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/browse",
    tag = "messages",
    params(ChannelPath),
    request_body(content = Browse, example = json!({"filter": {"tags.region": ["de", "fr"]}, "text": "timeout"})),
    security(("token" = ["read"])),
    responses((status = OK, body = BrowsePage)),
))]
async fn browse_messages(
    call: Call,
    Path(path): Path<ChannelPath>,
    Json(request): Json<Browse>,
) -> Result<Json<BrowsePage>, Problem> {
    let browse = search(request)?;
    let kind = broker_kind(path.kind);
    let (page, coverage) =
        call.management.browser.search_with_coverage(&call.session, kind, &path.name, &browse).await?;
    Ok(Json(BrowsePage {
        items: page.items.into_iter().map(|found| describe(&call, found)).collect(),
        scanned: page.scanned,
        withheld: coverage.withheld,
        delayed: coverage.delayed,
        as_of: Some(coverage.as_of.to_string()),
        next: page.next.map(|position| position.to_string()),
        stale: page.is_stale,
    }))
}

/// Counts the matches of a search in a queue by origin and cause. It changes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/causes",
    tag = "messages",
    params(ChannelPath),
    request_body(content = Browse, example = json!({"filter": {"tags.region": "de"}})),
    security(("token" = ["read"])),
    responses((status = OK, body = CausePage, description = "The most common causes.")),
))]
async fn count_causes(
    call: Call,
    Path(path): Path<ChannelPath>,
    Json(request): Json<Browse>,
) -> Result<Json<CausePage>, Problem> {
    let browse = search(request)?;
    let browse::CausePage { page, matched } =
        call.management.browser.causes(&call.session, broker_kind(path.kind), &path.name, &browse).await?;
    let describe = |browse::Cause { origin, cause, count, last_at }| DeadLetterCause {
        origin,
        cause,
        count,
        last_at: time::format(last_at),
    };
    Ok(Json(CausePage {
        items: page.items.into_iter().map(describe).collect(),
        matched,
        scanned: page.scanned,
        next: page.next.map(|position| position.to_string()),
        stale: page.is_stale,
    }))
}

/// Parses a search.
pub(super) fn search(request: Browse) -> Result<browse::Browse, Problem> {
    let start =
        match (position(request.cursor.as_deref(), "/cursor")?, request.from) {
            (Some(position), _) => Start::Position(position),
            (None, Some(BrowseStart::Sequence(sequence))) => Start::Position(Position::Sequence(sequence)),
            (None, Some(BrowseStart::Time(text))) => Start::Time(time::parse(&text).ok_or_else(|| {
                Problem::invalid("/from", "must be a sequence, or a time such as 2025-01-31T12:00:00Z")
            })?),
            (None, None) => Start::Edge,
        };
    Ok(browse::Browse {
        start,
        reverse: request.reverse,
        is_delayed: request.state == BrowseState::Delayed,
        filter: filter(request.filter)?,
        text: request.text,
        key: request.key,
        as_of: as_of(request.as_of, "/asOf")?,
        limit: request.limit,
    })
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct MessagePath {
    /// The kind of the channel.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    pub(super) kind: ChannelKind,
    /// The name of the channel, percent-encoded.
    pub(super) name: String,
    /// The position of the message in the channel.
    pub(super) sequence: u64,
}

/// Returns one message with its whole body.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/messages/{sequence}",
    tag = "messages",
    params(MessagePath, AsOfQuery),
    security(("token" = ["read"])),
    responses((status = OK, body = Message)),
))]
async fn get_message(
    call: Call,
    Path(path): Path<MessagePath>,
    Query(query): Query<AsOfQuery>,
) -> Result<Json<Message>, Problem> {
    read(&call, path.kind, &path.name, path.sequence.into(), query).await.map(Json)
}

/// Reads a stored or a delayed message.
pub(super) async fn read(
    call: &Call,
    kind: ChannelKind,
    name: &str,
    position: Position,
    query: AsOfQuery,
) -> Result<Message, Problem> {
    let seen = as_of(query.as_of, "asOf")?;
    let message = call.management.browser.message(&call.session, broker_kind(kind), name, position, seen).await?;

    Ok(describe(call, message))
}

/// Parses the `filter` of a request.
pub(super) fn filter(filter: kubemq_api::Filter) -> Result<Filter, Problem> {
    filter.0.try_into().map_err(|error: FilterError| {
        let key = error.key().map(|key| format!("/{}", key.replace('~', "~0").replace('/', "~1")));
        Problem::invalid(format!("/filter{}", key.unwrap_or_default()), error.to_string())
    })
}

/// Parses the cursor of a search. An empty one selects the first page.
pub(super) fn position(cursor: Option<&str>, pointer: &str) -> Result<Option<Position>, Problem> {
    let position = cursor.filter(|cursor| !cursor.is_empty()).map(str::parse).transpose();
    position.map_err(|_| Problem::invalid(pointer, "must be the `next` of an earlier page of the same search"))
}

fn describe(call: &Call, BrowsedMessage { stored, status }: BrowsedMessage) -> Message {
    let policy = api_policy(&stored.policy, call.session.limits());
    let partition_hints = api_partition(&stored.partition);
    let message = Message { policy, partition_hints, ..describe_content(stored) };
    match status {
        Some(status) => with_status(call, message, status),
        None => message,
    }
}

fn describe_record(record: RecordView) -> KafkaRecord {
    let time = record.timestamp_ms.and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());

    KafkaRecord {
        key: record.key(),
        time: time.map(|time| format!("{time:.3}")),
        headers: record.headers.into_iter().map(|(name, value)| KafkaHeader { name, value }).collect(),
    }
}

/// Returns a message without its status and its policy.
pub(super) fn describe_content(stored: StoredMessage) -> Message {
    let kubemq_formats::Message { id, client, metadata, body, tags, .. } = stored.message;
    let letter = stored.dead_letter.as_ref();
    let text = std::str::from_utf8(&body).ok();
    Message {
        sequence: stored.sequence,
        delayed_id: stored.delayed_position.map(|position| Position::Delayed(position).to_string()),
        partition: stored.position.map(|position| position.partition),
        offset: stored.position.map(|position| position.offset),
        id,
        time: time::format(stored.stored_at),
        due_at: stored.due_at.map(time::format),
        expires_at: stored.expires_at.map(time::format),
        client_id: client,
        receive_count: stored.receive_count,
        origin: stored.origin_queue,
        reason: letter.map(|letter| letter.reason.clone()),
        summary: letter.map(|letter| reason::summary(&letter.reason)),
        cause: letter.map(|letter| reason::cause(&letter.reason)),
        attempts: letter.and_then(|letter| letter.attempts),
        source: letter.map(api_source),
        metadata,
        record: RecordView::of(&tags).map(describe_record),
        tags,
        body: text.map(str::to_owned),
        body_base64: text.is_none().then(|| STANDARD.encode(&body)),
        size: stored.size,
        truncated: (body.len() as u64) < stored.size,
        ..Message::default()
    }
}

fn with_status(call: &Call, message: Message, status: browse::MessageStatus) -> Message {
    let with = |status| Message { status: Some(status), ..message };
    match status {
        browse::MessageStatus::Ready => with(MessageStatus::Ready),
        browse::MessageStatus::Delayed => with(MessageStatus::Delayed),
        browse::MessageStatus::BehindKey(head) => Message { blocked_by: Some(head), ..with(MessageStatus::BehindKey) },
        browse::MessageStatus::BackingOff(until) => {
            Message { next_attempt_at: Some(time::format(until)), ..with(MessageStatus::BackingOff) }
        }
        browse::MessageStatus::Postponed(until) => Message {
            limited_by: Some(Restriction::MessageWait),
            next_attempt_at: Some(time::format(until)),
            ..with(MessageStatus::BackingOff)
        },
        browse::MessageStatus::Restricted(restriction, until) => {
            let restriction = api_restriction(restriction);
            // The messages of a paused queue count as ready.
            let status =
                if restriction == Restriction::QueuePause { MessageStatus::Ready } else { MessageStatus::Limited };

            Message { limited_by: Some(restriction), next_attempt_at: until.map(time::format), ..with(status) }
        }
        browse::MessageStatus::InFlight { holder, lease_end } => {
            let holder = holder.map(|holder| {
                let held_nanos = u64::try_from(holder.held_for.as_nanos()).unwrap_or(u64::MAX);
                MessageHolder {
                    client_id: holder.client,
                    node: call.node_names().of(holder.node),
                    address: holder.address.map(|address| address.to_canonical().to_string()),
                    since: time::format(call.now().saturating_sub(held_nanos)),
                }
            });
            Message { holder, lease_until: lease_end.map(time::format), ..with(MessageStatus::InFlight) }
        }
    }
}
