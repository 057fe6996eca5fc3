//! The subscribers of stored events, and resets of their offsets.

use kubemq_api::{
    ChannelKind, Offset, Page, Reset, ResetResult, ResetTarget, Subscriber, SubscriberQuery, SubscriberType,
};
use kubemq_api_codec::time;
use kubemq_management::offsets::{self, ResetTo, SubscriberName};
use serde::Deserialize;

use super::extract::{ChannelPath, Json, Path, Query, as_of};
use super::routes::{Routes, routes};
use super::{Call, Problem, page};

pub(super) fn routes() -> Routes {
    routes! {
        get "/channels/{kind}/{name}/subscribers" => list_subscribers,
        put "/channels/{kind}/{name}/subscribers/{type}/{subscriber}" => reset_subscriber,
        delete "/channels/{kind}/{name}/subscribers/{type}/{subscriber}" => delete_subscriber,
    }
}

/// Lists the clients and consumer groups that have an offset in a channel of stored events.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/channels/{kind}/{name}/subscribers",
    tag = "subscribers",
    params(ChannelPath, SubscriberQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Subscriber>)),
))]
async fn list_subscribers(
    call: Call,
    Path(path): Path<ChannelPath>,
    Query(query): Query<SubscriberQuery>,
) -> Result<Json<Page<Subscriber>>, Problem> {
    require_stored_events(path.kind)?;
    let after = page::decode_cursor(query.cursor.as_deref())?.map(|(is_group, name)| SubscriberName { is_group, name });
    let search = query.search.unwrap_or_default();
    let found = offsets::list(&call.session, &path.name, &search, after.as_ref(), page::limit(query.limit)?).await?;
    let last = found.items.last().filter(|_| found.has_more);
    let next = last.map(|(last, ..)| page::encode_cursor(&(last.is_group, &last.name)));
    let items = found.items.into_iter().map(|(SubscriberName { is_group, name }, offset, members)| Subscriber {
        name,
        kind: if is_group { SubscriberType::Group } else { SubscriberType::Client },
        sequence: offset.sequence,
        lag: offset.lag,
        members,
        partitions: offset.partitions,
    });
    Ok(Json(Page {
        items: items.collect(),
        next,
        total: Some(found.total as u64),
        stale: found.is_stale,
        missing: call.node_names().of_all(&found.missing),
    }))
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct SubscriberPath {
    /// The kind of the channel, which must be `events_store`.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    kind: ChannelKind,
    /// The name of the channel, percent-encoded.
    name: String,
    /// Whether the subscriber is a client or a consumer group.
    #[serde(rename = "type")]
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    subscriber_type: SubscriberType,
    /// The client id or the name of the group, percent-encoded.
    subscriber: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ChangeQuery {
    /// Checks the request and reports its result, but changes nothing.
    dry_run: bool,
    /// The `asOf` of the channel. The request fails with 409 if the channel was deleted or created again since.
    as_of: Option<String>,
}

impl SubscriberPath {
    /// Returns the channel and the subscriber.
    fn split(self) -> Result<(String, SubscriberName), Problem> {
        require_stored_events(self.kind)?;
        Ok((
            self.name,
            SubscriberName { is_group: self.subscriber_type == SubscriberType::Group, name: self.subscriber },
        ))
    }
}

/// Moves a subscriber's offset. Its open subscriptions end with a retryable status, and resume at the new offset.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/channels/{kind}/{name}/subscribers/{type}/{subscriber}",
    tag = "subscribers",
    params(SubscriberPath, ChangeQuery),
    request_body(content = Reset, example = json!({"to": "first", "dryRun": true})),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = ResetResult)),
))]
async fn reset_subscriber(
    call: Call,
    Path(path): Path<SubscriberPath>,
    Query(query): Query<ChangeQuery>,
    Json(reset): Json<Reset>,
) -> Result<Json<ResetResult>, Problem> {
    let (channel, subscriber) = path.split()?;
    offsets::check_channel(&call.session, &channel, as_of(query.as_of, "asOf")?).await?;

    let to = match reset.to {
        ResetTarget::Sequence(sequence) => ResetTo::Sequence(sequence),
        ResetTarget::Named(name) if name == "first" => ResetTo::First,
        ResetTarget::Named(name) if name == "last" => ResetTo::End,
        ResetTarget::Named(text) => ResetTo::Time(time::parse(&text).ok_or_else(|| {
            Problem::invalid("/to", "must be `first`, `last`, a sequence, or a time such as 2025-01-31T12:00:00Z")
        })?),
    };
    // Other routes take `dryRun` in the query. Ignoring it there would turn a dry run into a reset.
    let (before, after) =
        offsets::reset(&call.session, &channel, &subscriber, to, reset.dry_run || query.dry_run).await?;
    Ok(Json(ResetResult { before: describe(before), after: describe(after) }))
}

/// Deletes a subscriber's offset and returns it. The subscriber's next subscription starts where it asks to.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/channels/{kind}/{name}/subscribers/{type}/{subscriber}",
    tag = "subscribers",
    params(SubscriberPath, ChangeQuery),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = Offset)),
))]
async fn delete_subscriber(
    call: Call,
    Path(path): Path<SubscriberPath>,
    Query(query): Query<ChangeQuery>,
) -> Result<Json<Offset>, Problem> {
    let (channel, subscriber) = path.split()?;
    offsets::check_channel(&call.session, &channel, as_of(query.as_of, "asOf")?).await?;

    Ok(Json(describe(offsets::delete(&call.session, &channel, &subscriber, query.dry_run).await?)))
}

fn require_stored_events(kind: ChannelKind) -> Result<(), Problem> {
    if kind == ChannelKind::EventsStore {
        return Ok(());
    }
    Err(Problem::invalid("kind", "only the subscribers of `events_store` have offsets"))
}

fn describe(offsets::Offset { sequence, lag, partitions }: offsets::Offset) -> Offset {
    Offset { sequence, lag, partitions }
}
