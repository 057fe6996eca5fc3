//! KubeMQ's channel management and queue statistics.
//!
//! SDKs manage channels by sending queries to a reserved channel name. Any node handles them here, and they never reach
//! a subscriber.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::{Kind, wildcard};
use kubemq_formats::{Message, RequestKind};
use kubemq_gateway::Error;
use kubemq_gateway::channels::{ChannelView, Obstacles, PubSubChannel};
use kubemq_gateway::inspect::lag::Lag;
use kubemq_proto::kubemq::{QueueInfo, QueuesInfo, QueuesInfoRequest, QueuesInfoResponse, Request, Response};
use kubemq_proto::strings::Rejection;
use kubemq_proto::{id, stored};
use kubemq_replica::Unavailable;
use regex::{Regex, RegexBuilder};
use serde::Serialize;

use super::leases::LeaseCall;
use super::{Api, validate};

/// The size limit of a filter's compiled regular expression. A larger filter is matched as plain text.
pub const MAX_FILTER_REGEX_BYTES: usize = 256 * 1024;
/// Counters saturate at this value, because some clients store them in 32 bits.
const MAX_COUNTER: u64 = i32::MAX as u64;

impl Api<'_> {
    /// Executes a management query. Its failure is reported in the response, unless the request itself is invalid or
    /// its outcome is unknown.
    pub(super) async fn manage(self, request: Request) -> Result<Response, Rejection> {
        validate::request_type(&request)?;
        let request = kubemq_formats::Request::from(request);
        kubemq_gateway::validate::request(&request)?;
        if request.kind != RequestKind::Query {
            // Nothing else may be sent to this channel.
            return Err(Rejection::EmptyChannel);
        }
        let result = self.execute(&request.message).await.map_err(Error::from)?;
        let runtime = self.session.runtime();
        let timestamp = stored::nanos(runtime.clock.wall().0);
        let response =
            Response { request_id: id::or_nuid(request.message.id, &runtime.random), timestamp, ..Default::default() };
        Ok(match result {
            Ok(body) => Response { executed: true, body, ..response },
            Err(rejection) => Response { error: rejection.to_string(), ..response },
        })
    }

    async fn execute(self, request: &Message) -> Result<Result<Bytes, Rejection>, Unavailable> {
        if let Some(call) = LeaseCall::named(&request.metadata) {
            let body = serde_json::from_slice(&request.body).unwrap_or_default();
            let response = Box::pin(self.use_receipt(&request.client, call, &body)).await;
            return split_error(response.map(|response| serde_json::json!(response).to_string().into()));
        }

        let tag = |key: &str| request.tags.get(key).map(String::as_str).unwrap_or_default();
        let Some(kind) = kind_of(tag("channel_type")) else { return Ok(Err(Rejection::UnknownChannelType)) };
        let result = match request.metadata.as_str() {
            "create-channel" => self
                .session
                .channel_admin()
                .create_channel(&request.client, kind, tag("channel"))
                .await
                .map(|()| Bytes::new()),
            "delete-channel" => self
                .session
                .channel_admin()
                .delete_channel(&request.client, kind, tag("channel"))
                .await
                .map(|()| Bytes::new()),
            "list-channels" => {
                let filter = if tag("channel_search").is_empty() { tag("search") } else { tag("channel_search") };
                let extras = Extras { obstacles: tag("backing_off") == "true", sizes: tag("sizes") == "true" };
                match self.list(&request.client, kind, filter, extras).await {
                    // Clients recognize this error string and retry.
                    Err(Error::Unavailable(Unavailable::NotLeader)) => return Ok(Err(Rejection::SnapshotNotReady)),
                    listed => listed,
                }
            }
            "cancel-delayed" if kind != Kind::Queue => return Ok(Err(Rejection::UnknownChannelType)),
            "cancel-delayed" if tag("key").is_empty() => {
                Err(Error::InvalidTag("cancel-delayed needs the tag key, with the message's delayKey".to_owned()))
            }
            "cancel-delayed" => {
                let canceled = self.session.sender().cancel_delayed(&request.client, tag("channel"), tag("key")).await;
                canceled.map(|is_canceled| serde_json::json!({"cancelled": is_canceled}).to_string().into())
            }
            _ => return Ok(Err(Rejection::UnknownOperation)),
        };
        split_error(result)
    }

    /// Returns the channels of a kind that match the filter and are visible to `client`, as a JSON array. If they do not
    /// fit into one response, the list starts with the channel that the filter names exactly, and is cut.
    async fn list(self, client: &str, kind: Kind, filter: &str, extras: Extras) -> Result<Bytes, Error> {
        let filter = Filter::new(filter);
        let channels = self.session.channel_admin().channels(client, kind, |name| filter.matches(name)).await?;
        let in_flight = if extras.obstacles {
            Box::pin(self.session.channel_admin().in_flight_counts()).await
        } else {
            BTreeMap::new()
        };

        let mut listed = Vec::with_capacity(channels.stored.len() + channels.pubsub.len());
        for channel in &channels.stored {
            let obstacles = if extras.obstacles {
                Some(self.session.channel_admin().obstacles(channel, &in_flight).await)
            } else {
                None
            };
            let sizes = ListedSizes { bytes: channel.sizes.original, stored_bytes: channel.sizes.stored };
            let sizes = (extras.sizes && kind.is_stored()).then_some(sizes);
            listed.push(ListedChannel { obstacles, sizes, ..ListedChannel::stored(kind, channel) });
            tokio::task::coop::consume_budget().await;
        }
        listed.extend(channels.pubsub.iter().map(|channel| ListedChannel::pubsub(kind, channel)));

        // Serializing strings and numbers cannot fail.
        let size = |channel: &ListedChannel<'_>| serde_json::to_vec(channel).map_or(0, |json| json.len() + 1);
        let exact = listed.iter().position(|channel| channel.name == filter.text).unwrap_or(0);
        let moved = listed.len().min(exact + 1);
        listed[..moved].rotate_right(moved.min(1));
        let fitting = self
            .session
            .channel_admin()
            .fitting_items(listed.iter().map(size), self.client.response_limit.safe_bytes());
        if fitting == listed.len() {
            listed[..moved].rotate_left(moved.min(1));
        }
        listed.truncate(fitting);
        Ok(serde_json::to_vec(&listed).unwrap_or_else(|_| b"[]".to_vec()).into())
    }

    /// Returns the current and cumulative statistics of queues. The list is cut if it does not fit into one response;
    /// the totals still cover all queues.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] when the state cannot be read now.
    pub async fn queues_info(self, request: QueuesInfoRequest) -> Result<QueuesInfoResponse, Unavailable> {
        let names: Vec<&str> = request.queue_name.split(';').collect();
        let views = self.session.channel_admin().queues((!request.queue_name.is_empty()).then_some(&names)).await?;
        let queues: Vec<QueueInfo> = views.iter().map(|queue| info(queue, self.subscribers(queue))).collect();
        let sum = |count: fn(&QueueInfo) -> i64| queues.iter().map(count).fold(0_i64, i64::saturating_add);
        let mut info = QueuesInfo {
            total_queue: i32::try_from(queues.len()).unwrap_or(i32::MAX),
            sent: sum(|queue| queue.sent),
            delivered: sum(|queue| queue.delivered),
            waiting: sum(|queue| queue.waiting),
            queues,
        };
        let size = |queue: &QueueInfo| prost::encoding::message::encoded_len(1, queue);
        let max_bytes = self.client.response_limit.safe_bytes();
        info.queues.truncate(self.session.channel_admin().fitting_items(info.queues.iter().map(size), max_bytes));
        Ok(QueuesInfoResponse { ref_request_id: request.request_id, info: Some(info) })
    }

    /// Returns the current number of consumers of a queue. KubeMQ 2.4 counts them all as one group that never goes
    /// away.
    fn subscribers(self, queue: &ChannelView) -> i64 {
        let receivers = queue.consumers;
        if self.session.is_strict() {
            return i64::from(receivers > 0 || delivered(queue) > 0);
        }
        i64::try_from(receivers).unwrap_or(i64::MAX)
    }
}

/// Separates the errors that fail a call from those that its response reports.
fn split_error(result: Result<Bytes, Error>) -> Result<Result<Bytes, Rejection>, Unavailable> {
    match result {
        Err(Error::Unavailable(unavailable)) => Err(unavailable),
        result => Ok(result.map_err(Rejection::from)),
    }
}

fn kind_of(name: &str) -> Option<Kind> {
    Kind::NATIVE.into_iter().find(|kind| kind.name() == name)
}

fn delivered(queue: &ChannelView) -> u64 {
    queue.totals.sent.saturating_sub(queue.waiting)
}

fn info(queue: &ChannelView, subscribers: i64) -> QueueInfo {
    QueueInfo {
        name: queue.name.as_ref().to_owned(),
        messages: stored::nanos(queue.waiting),
        bytes: stored::nanos(queue.sizes.original),
        first_sequence: stored::nanos(queue.first.unwrap_or(0)),
        last_sequence: stored::nanos(queue.last.unwrap_or(0)),
        sent: stored::nanos(queue.totals.sent),
        delivered: stored::nanos(delivered(queue)),
        waiting: stored::nanos(queue.waiting),
        subscribers,
    }
}

/// What a list has only on request, because an SDK may reject a field that it does not know.
#[derive(Clone, Copy)]
struct Extras {
    obstacles: bool,
    sizes: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedSizes {
    bytes: u64,
    stored_bytes: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedChannel<'a> {
    name: &'a str,
    #[serde(rename = "type")]
    kind: &'static str,
    last_activity: u64,
    is_active: bool,
    incoming: Counters,
    outgoing: Counters,
    #[serde(skip_serializing_if = "<[Lag]>::is_empty")]
    readers: &'a [Lag],
    #[serde(flatten)]
    obstacles: Option<Obstacles>,
    #[serde(flatten)]
    sizes: Option<ListedSizes>,
}

impl<'a> ListedChannel<'a> {
    fn stored(kind: Kind, channel: &'a ChannelView) -> Self {
        let counters = |messages: u64, volume: u64, waiting: u64| Counters {
            messages: messages.min(MAX_COUNTER),
            volume: volume.min(MAX_COUNTER),
            responses: 0,
            waiting: waiting.min(MAX_COUNTER),
            expired: channel.totals.expired.min(MAX_COUNTER),
            delayed: channel.totals.delayed.min(MAX_COUNTER),
        };
        Self {
            name: &channel.name,
            kind: kind.name(),
            last_activity: channel.last_activity / 1_000_000,
            is_active: channel.is_active,
            incoming: counters(channel.totals.sent, channel.totals.sent_bytes, channel.waiting),
            // KubeMQ's scaler for KEDA reads `waiting` here.
            outgoing: counters(channel.totals.settled, channel.totals.settled_bytes, channel.workload),
            readers: &channel.subscriber_lags,
            obstacles: None,
            sizes: None,
        }
    }

    fn pubsub(kind: Kind, PubSubChannel { name, counters: counted, is_active }: &'a PubSubChannel) -> Self {
        let counters = |messages: u64, volume: u64, responses: u64| Counters {
            messages: messages.min(MAX_COUNTER),
            volume: volume.min(MAX_COUNTER),
            responses: responses.min(MAX_COUNTER),
            waiting: 0,
            expired: 0,
            delayed: 0,
        };
        Self {
            name,
            kind: kind.name(),
            last_activity: counted.last_seen / 1_000_000,
            is_active: *is_active,
            incoming: counters(counted.sent, counted.sent_bytes, 0),
            outgoing: counters(counted.delivered, counted.delivered_bytes, counted.responses),
            readers: &[],
            obstacles: None,
            sizes: None,
        }
    }
}

#[derive(Serialize)]
struct Counters {
    messages: u64,
    volume: u64,
    responses: u64,
    waiting: u64,
    expired: u64,
    delayed: u64,
}

/// A filter on channel names. Depending on the SDK, it is a substring, a regular expression or a wildcard pattern.
struct Filter<'a> {
    text: &'a str,
    pattern: Option<Regex>,
}

impl<'a> Filter<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, pattern: RegexBuilder::new(text).size_limit(MAX_FILTER_REGEX_BYTES).build().ok() }
    }

    fn matches(&self, name: &str) -> bool {
        name.contains(self.text)
            || self.pattern.as_ref().is_some_and(|pattern| pattern.is_match(name))
            || wildcard::matches(self.text, name)
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{ChannelId, Totals};

    use super::*;

    #[test]
    fn filters_match_substrings_regexes_and_wildcards() {
        let rows = [
            ("", "anything", true),
            ("ord", "orders", true),
            ("orders", "ord", false),
            ("^ord.*s$", "orders", true),
            ("^rd", "orders", false),
            ("a.*", "a.b", true),
            ("a.*.c", "a.b.c", true),
            ("x.>", "x.b.c", true),
            ("x.>", "x", false),
            ("*.b", "a.b", true),
            ("*.b", "a.c", false),
            ("a+b", "a+b", true),
            ("(", "a(b", true),
            ("(", "ab", false),
            // An expression over the size limit is matched as plain text.
            ("(a{9}){9}|b", "b", true),
            ("(a{999}){99}|b", "b", false),
            ("(a{999}){999}", "(a{999}){999}", true),
        ];
        for (filter, name, expected) in rows {
            assert_eq!(Filter::new(filter).matches(name), expected, "{filter} on {name}");
        }
    }

    #[test]
    fn every_channel_type_is_found_by_name() {
        for kind in Kind::NATIVE {
            assert_eq!(kind_of(kind.name()), Some(kind));
        }
        assert_eq!(kind_of("topics"), None);
        assert_eq!(kind_of("exchanges"), None);
    }

    #[test]
    fn a_listed_channel_has_every_key_and_bounded_numbers() {
        let seen = ChannelView {
            id: ChannelId(1),
            name: "q".into(),
            totals: Totals { sent: u64::MAX, delayed: 2, expired: 3, settled: 4, ..Totals::default() },
            waiting: 5,
            workload: 5,
            sizes: kubemq_status::Sizes::default(),
            first: None,
            last: None,
            last_activity: 7_000_000,
            is_active: true,
            consumers: 0,
            subscriber_lags: Vec::new(),
        };
        let expected = concat!(
            r#"{"name":"q","type":"queues","lastActivity":7,"isActive":true,"#,
            r#""incoming":{"messages":2147483647,"volume":0,"responses":0,"waiting":5,"expired":3,"delayed":2},"#,
            r#""outgoing":{"messages":4,"volume":0,"responses":0,"waiting":5,"expired":3,"delayed":2}}"#
        );
        assert_eq!(serde_json::to_string(&ListedChannel::stored(Kind::Queue, &seen)).unwrap(), expected);
    }
}
