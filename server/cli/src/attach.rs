//! `attach`: watches the traffic on channels from a shell, without affecting it.
//!
//! Events and requests are watched through a subscription; requests are printed but never answered. Queues are polled
//! with peeks, so their messages stay in the queue, and a message that is consumed between two peeks is not seen.

use std::time::Duration;

use futures_util::stream::{self, LocalBoxStream, SelectAll};
use futures_util::{StreamExt as _, TryStreamExt as _};
use kubemq_broker::Kind;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Runtime;
use regex::Regex;
use serde::Serialize;

use super::channels;
use super::client::{Client, await_response, check_error, one_off_client_id};
use super::event_json::EventView;
use super::message_json;
use super::output::{self, CommandOutcome, Failure, Format};
use super::queue_json::MessageView;
use super::reconnect::{Subscription, retry};
use super::request_json::RequestView;
use super::session::Session;
use crate::flags::integer;
use crate::hints;

/// Time between two peeks at a queue. A peek itself takes a second if the queue has fewer messages than requested.
const PEEK_INTERVAL: Duration = Duration::from_millis(500);
/// How many messages each peek requests from the head of a queue. This is the broker's default limit.
const PEEK_MESSAGES: i32 = 1024;

/// Watch the traffic on channels without affecting it
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events attach 'orders.*'
  kubemq commands attach all --exclude heartbeat
  kubemq queues attach orders --output json | jq .body_json

Requests are printed but not answered. For a queue, the command peeks at the
first 1024 messages every second or two and leaves them in the queue.")]
pub(super) struct Attach {
    /// The channels, or all; events, commands and queries also accept wildcards
    #[arg(required = true, value_name = "CHANNEL")]
    channels: Vec<String>,
    /// Show only messages that match this regular expression (can be repeated; any may match)
    #[arg(short, long, value_name = "REGEX", value_parser = Regex::new)]
    include: Vec<Regex>,
    /// Hide messages that match this regular expression
    #[arg(short, long, value_name = "REGEX", value_parser = Regex::new)]
    exclude: Vec<Regex>,
    /// Exit after this many messages
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX))]
    messages: Option<u64>,
}

/// An observed message: its channel and its JSON form.
type Observation = Result<(String, String), Failure>;

impl Attach {
    /// Prints the traffic on channels of `kind` until the message limit is reached, or forever if there is none.
    pub(super) async fn run(&self, kind: Kind, session: &Session) -> Result<CommandOutcome, Failure> {
        let Session { client, connection, runtime, .. } = session;
        let (client, runtime, client_id) = (client.clone(), runtime.clone(), connection.client_id());
        let watcher = Watcher { kind, client, runtime, client_id };
        let mut observations = watcher.watch_each(&self.channels).await?;
        if !kind.is_stored() {
            self.channels.iter().for_each(|channel| hints::check_wildcards(channel));
        }

        let mut remaining = self.messages;
        while remaining != Some(0) {
            let Some(one) = observations.next().await else { return Ok(CommandOutcome::NothingReceived) };
            let (channel, json) = one?;
            if !self.passes_filters(&json) {
                continue;
            }
            match connection.output {
                Format::Table => output::line(format_args!("[{}]\t[{channel}]\t{json}", kind.name()))?,
                Format::Json => output::line(&json)?,
            }
            remaining = remaining.map(|remaining| remaining - 1);
        }
        Ok(CommandOutcome::Done)
    }

    fn passes_filters(&self, json: &str) -> bool {
        let matches = |patterns: &[Regex]| patterns.iter().any(|one| one.is_match(json));
        (self.include.is_empty() || matches(&self.include)) && !matches(&self.exclude)
    }
}

/// Watches channels of one kind.
#[derive(Clone)]
struct Watcher {
    kind: Kind,
    client: Client,
    runtime: Runtime,
    client_id: String,
}

impl Watcher {
    /// Watches the named channels. For stored kinds, `all` expands to every existing channel that the client may read;
    /// for the others, to a wildcard.
    async fn watch_each(
        mut self,
        named: &[String],
    ) -> Result<SelectAll<LocalBoxStream<'static, Observation>>, Failure> {
        let is_all = named == ["all"];
        let is_listed = is_all && matches!(self.kind, Kind::Queue | Kind::EventsStore);
        let channels = if is_listed {
            channels::names(&mut self.client, &self.runtime, &self.client_id, self.kind).await?
        } else if is_all {
            vec![">".to_owned()]
        } else {
            named.to_vec()
        };

        let mut observations = SelectAll::new();
        for channel in channels {
            let watched = self.clone().watch(channel.clone()).await;
            observations.push(if is_listed { skip_if_denied(channel, watched) } else { watched? });
        }
        Ok(observations)
    }

    async fn watch(mut self, channel: String) -> Result<LocalBoxStream<'static, Observation>, Failure> {
        let (kind, events_store_type_data) = match self.kind {
            Kind::Queue => return Ok(self.poll_queue(channel)),
            Kind::Exchange => return Err(Failure::Usage("an exchange has no messages; attach to a queue".to_owned())),
            Kind::Events => (SubscribeType::Events, EventsStoreType::Undefined),
            Kind::EventsStore => (SubscribeType::EventsStore, EventsStoreType::StartNewOnly),
            Kind::Commands => (SubscribeType::Commands, EventsStoreType::Undefined),
            Kind::Queries => (SubscribeType::Queries, EventsStoreType::Undefined),
        };
        let client_id = if self.kind == Kind::EventsStore {
            one_off_client_id(&self.runtime.random)
        } else {
            self.client_id.clone()
        };
        let subscribe = proto::Subscribe {
            subscribe_type_data: kind.into(),
            client_id,
            channel,
            events_store_type_data: events_store_type_data.into(),
            ..proto::Subscribe::default()
        };
        let runtime = self.runtime.clone();
        if matches!(self.kind, Kind::Commands | Kind::Queries) {
            let call = async move || self.client.subscribe_to_requests(subscribe.clone()).await;
            let requests = Subscription::new(&runtime, call).await?;
            return Ok(stream::try_unfold(requests, async |mut requests| {
                let request = requests.next().await?;
                Ok(Some((observation(&request.channel, &RequestView::request(&request), &request.body)?, requests)))
            })
            .boxed_local());
        }
        let call = async move || self.client.subscribe_to_events(subscribe.clone()).await;
        let events = Subscription::new(&runtime, call).await?;
        Ok(stream::try_unfold(events, async |mut events| {
            let event = events.next().await?;
            Ok(Some((observation(&event.channel, &EventView::received(&event), &event.body)?, events)))
        })
        .boxed_local())
    }

    /// Peeks at a queue repeatedly. A message is new if it was stored after the last one seen. Sequences alone are not
    /// enough to decide that, because they restart when a queue is deleted and recreated.
    fn poll_queue(self, channel: String) -> LocalBoxStream<'static, Observation> {
        let peeks = stream::try_unfold((self, channel, None), async |(mut watcher, channel, before)| {
            let messages = match before {
                None => watcher.peek(&channel).await?,
                Some(_) => {
                    let runtime = watcher.runtime.clone();
                    runtime.clock.sleep(PEEK_INTERVAL).await;
                    match watcher.peek(&channel).await {
                        Ok(messages) => messages,
                        Err(cause) => retry(&runtime, cause, async || watcher.peek(&channel).await).await?,
                    }
                }
            };
            let mut last = before.unwrap_or_default();
            let mut new = Vec::new();
            for message in &messages {
                let position =
                    message.attributes.as_ref().map(|attributes| (attributes.timestamp, attributes.sequence));
                if position > last {
                    last = position;
                    new.push(observation(&channel, &MessageView::new(message), &message.body));
                }
            }
            Ok::<_, Failure>(Some((stream::iter(new), (watcher, channel, Some(last)))))
        });
        peeks.try_flatten().boxed_local()
    }

    async fn peek(&mut self, channel: &str) -> Result<Vec<proto::QueueMessage>, Failure> {
        let call = self.client.receive_queue_messages(proto::ReceiveQueueMessagesRequest {
            client_id: self.client_id.clone(),
            channel: channel.to_owned(),
            max_number_of_messages: PEEK_MESSAGES,
            wait_time_seconds: 1,
            is_peak: true,
            ..proto::ReceiveQueueMessagesRequest::default()
        });
        let response = await_response(&self.runtime, Duration::ZERO, call).await?;
        check_error(response.is_error, &response.error)?;
        Ok(response.messages)
    }
}

/// Turns a denial into a note. A list also has channels that the client may only write to or, as an admin, only see.
fn skip_if_denied(
    channel: String,
    watched: Result<LocalBoxStream<'static, Observation>, Failure>,
) -> LocalBoxStream<'static, Observation> {
    // A denied peek has no status code, only KubeMQ's error string.
    let denial = Rejection::AccessDenied.to_string();
    let is_allowed = move |observation: &Observation| {
        let is_denied = matches!(observation, Err(Failure::Failed(text)) if *text == denial);
        if is_denied {
            output::note(format_args!("skipping '{channel}', which this client may not read"));
        }
        std::future::ready(!is_denied)
    };

    stream::iter([watched]).try_flatten().take_while(is_allowed).boxed_local()
}

fn observation(channel: &str, view: &impl Serialize, body: &[u8]) -> Observation {
    let json = message_json::text(Format::Json, view, body).map_err(|error| Failure::Failed(error.to_string()))?;
    Ok((channel.to_owned(), json))
}
