//! `kubemq channels`: lists, creates and deletes channels of any type, through the same reserved channel that the SDKs
//! use.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use kubemq_broker::Kind;
use kubemq_proto::kubemq as proto;
use kubemq_runtime::Runtime;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::client::{Client, Connection, await_response};
use super::output::{self, CommandOutcome, Failure, Format};
use super::session::{self, Session};

/// The channel on which the broker accepts management requests.
const MANAGEMENT_CHANNEL: &str = "kubemq.cluster.internal.requests";

/// Timeout of a management request, in milliseconds.
const TIMEOUT_MILLIS: i32 = 10_000;

/// The tag with which a list includes the sizes of the channels.
const SIZES: &str = "sizes";

/// List, create and delete channels
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq channels list
  kubemq channels list --type queues --filter orders --output json
  kubemq channels create orders --type queues
  kubemq channels delete orders --type queues

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Channels {
    #[command(subcommand)]
    command: ChannelsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum ChannelsCommand {
    /// List channels and their traffic
    #[command(visible_alias = "l")]
    List {
        /// Only channels of this type
        #[arg(short = 't', long = "type", value_parser = types())]
        kind: Option<Kind>,
        /// Only channels whose name contains this text or matches it as a regular expression
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        filter: String,
    },
    /// Create a channel; succeeds if it already exists
    #[command(visible_alias = "c")]
    Create {
        /// The channel name
        channel: String,
        /// The channel type
        #[arg(short = 't', long = "type", value_parser = types())]
        kind: Kind,
    },
    /// Delete a channel and all its messages
    #[command(visible_alias = "d")]
    Delete {
        /// The channel name
        channel: String,
        /// The channel type
        #[arg(short = 't', long = "type", value_parser = types())]
        kind: Kind,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// All types, in the order in which they are listed.
const TYPES: [Kind; 5] = [Kind::Events, Kind::EventsStore, Kind::Commands, Kind::Queries, Kind::Queue];

/// Returns a parser for channel types that also lists them in the help.
fn types() -> impl TypedValueParser<Value = Kind> {
    let values = TYPES.map(|kind| match kind {
        Kind::EventsStore => PossibleValue::new(kind.name()).alias("events-store"),
        kind => PossibleValue::new(kind.name()),
    });
    PossibleValuesParser::new(values).try_map(|name| {
        let name = name.replace('-', "_");
        TYPES.into_iter().find(|kind| kind.name() == name).ok_or("unknown channel type")
    })
}

/// The fields of a listed channel that the commands use. JSON output passes all fields through.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedChannel {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    is_active: bool,
    incoming: Traffic,
    outgoing: Traffic,
    /// The subscribers of an events-store channel. Other servers do not report them.
    #[serde(default)]
    readers: Vec<ListedSubscriber>,
    /// The messages of a queue that are backing off. This broker reports them on request.
    #[serde(default)]
    backing_off: i64,
    /// Those that wait behind their key or for a limit, and whether the queue is paused. The same request reports them.
    #[serde(default)]
    behind_key: i64,
    #[serde(default)]
    limited: i64,
    #[serde(default)]
    paused: bool,
    /// Those that consumers hold. KubeMQ does not report them.
    in_flight: Option<u64>,
    /// The size of the stored messages before compression, and in the log. This broker reports them on request.
    bytes: Option<u64>,
    stored_bytes: Option<u64>,
}

/// A client or consumer group that subscribes to stored events.
#[derive(Deserialize)]
struct ListedSubscriber {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    sequence: u64,
    lag: u64,
}

#[derive(Deserialize)]
struct Traffic {
    messages: i64,
    volume: i64,
    #[serde(default)]
    waiting: i64,
    #[serde(default)]
    delayed: i64,
}

impl Channels {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        session::run(self.connection, Ok(()), async |session, ()| match self.command {
            ChannelsCommand::List { kind, filter } => {
                let kinds = kind.as_ref().map_or(&TYPES[..], std::slice::from_ref);
                list(&session, kinds, &filter).await
            }
            ChannelsCommand::Create { channel, kind } => create(&session, kind, &channel).await,
            ChannelsCommand::Delete { channel, kind, yes } => delete(&session, kind, &channel, yes).await,
        })
    }
}

async fn create(session: &Session, kind: Kind, channel: &str) -> Result<CommandOutcome, Failure> {
    let name = kind.name();
    request(session, "create-channel", &[("channel_type", name), ("channel", channel)]).await?;

    let view = serde_json::json!({ "created": channel, "type": name });
    output::result(session.connection.output, &view, format_args!("Created '{channel}' '{name}' channel"))?;
    Ok(CommandOutcome::Done)
}

/// Deletes a channel, asking the user for confirmation unless `yes` is set. A missing channel is not an error.
pub(super) async fn delete(session: &Session, kind: Kind, channel: &str, yes: bool) -> Result<CommandOutcome, Failure> {
    let name = kind.name();
    let listed: Vec<ListedChannel> = listed(session, kind, SIZES, channel).await?;
    let existed = listed.iter().any(|listed| listed.name == channel);
    if existed && !yes {
        output::confirm(format_args!("Delete the '{name}' channel '{channel}' and all its messages?"))?;
    }
    // A policy may hide the channel. The broker then rejects the call, instead of this command reporting success.
    request(session, "delete-channel", &[("channel_type", name), ("channel", channel)]).await?;
    if !existed {
        output::note(format_args!("there is no '{name}' channel '{channel}'"));
    }
    match session.connection.output {
        Format::Json => output::json(&serde_json::json!({ "deleted": channel, "type": name, "existed": existed }))?,
        Format::Table if existed => output::line(format_args!("Deleted '{channel}' '{name}' channel"))?,
        Format::Table => {}
    }
    Ok(CommandOutcome::Done)
}

/// Prints the channels of the given types whose names match `filter`.
pub(super) async fn list(session: &Session, kinds: &[Kind], filter: &str) -> Result<CommandOutcome, Failure> {
    let mut rows = Vec::new();
    let mut subscribers = Vec::new();
    for kind in kinds {
        if session.connection.output == Format::Json {
            let channels: Vec<serde_json::Value> = listed(session, *kind, SIZES, filter).await?;
            channels.iter().try_for_each(output::json)?;
        } else {
            let channels: Vec<ListedChannel> = listed(session, *kind, SIZES, filter).await?;
            subscribers.extend(channels.iter().flat_map(subscriber_cells));
            rows.extend(channels.into_iter().map(cells));
        }
    }
    if session.is_table_output() {
        let header = [
            "NAME",
            "TYPE",
            "ACTIVE",
            "MESSAGES_IN",
            "BYTES_IN",
            "MESSAGES_OUT",
            "BYTES_OUT",
            "WAITING",
            "SIZE",
            "STORED",
        ];
        output::table(&header, &rows)?;
        output::line(format_args!("\nTOTAL CHANNELS: {}", rows.len()))?;
        if !subscribers.is_empty() {
            output::line("")?;
            output::table(&["CHANNEL", "SUBSCRIBER", "TYPE", "LAST_READ", "LAG"], &subscribers)?;
        }
    }
    Ok(CommandOutcome::Done)
}

/// Returns the names of the channels of one type.
///
/// # Errors
///
/// Fails if the broker does not respond, or rejects the request.
pub async fn names(
    client: &mut Client,
    runtime: &Runtime,
    client_id: &str,
    kind: Kind,
) -> Result<Vec<String>, Failure> {
    let tags = [("channel_type", kind.name()), (SIZES, "true")];
    let channels: Vec<ListedChannel> = parse_list(&manage(client, runtime, client_id, "list-channels", &tags).await?)?;
    Ok(channels.into_iter().map(|channel| channel.name).collect())
}

/// Returns the names of the channels of one type that match `filter` and have had a message. A receive alone can
/// create a channel, so its existence does not show that its name is right.
pub(super) async fn used_names(session: &Session, kind: Kind, filter: &str) -> Result<Vec<String>, Failure> {
    let mut channels: Vec<ListedChannel> = listed(session, kind, SIZES, filter).await?;

    channels.retain(|it| it.incoming.messages > 0 || it.incoming.delayed > 0 || it.bytes > Some(0));
    Ok(channels.into_iter().map(|channel| channel.name).collect())
}

/// The messages of a queue that cannot be received now.
#[derive(Clone, Copy, Default)]
pub(super) struct Postponed {
    pub(super) delayed: i64,
    pub(super) backing_off: i64,
    pub(super) behind_key: i64,
    pub(super) limited: i64,
    pub(super) is_paused: bool,
    pub(super) in_flight: Option<u64>,
}

/// Returns the postponed messages of each queue whose name matches `filter`.
pub(super) async fn postponed(session: &Session, filter: &str) -> Result<BTreeMap<String, Postponed>, Failure> {
    let queues: Vec<ListedChannel> = listed(session, Kind::Queue, "backing_off", filter).await?;

    let entry = |queue: ListedChannel| {
        let delayed = queue.incoming.delayed.max(queue.outgoing.delayed);
        (
            queue.name,
            Postponed {
                delayed,
                backing_off: queue.backing_off,
                behind_key: queue.behind_key,
                limited: queue.limited,
                is_paused: queue.paused,
                in_flight: queue.in_flight,
            },
        )
    };
    Ok(queues.into_iter().map(entry).collect())
}

/// Returns the channels of one type whose names match `filter`. The tag `figures` requests optional fields.
async fn listed<T: DeserializeOwned>(
    session: &Session,
    kind: Kind,
    figures: &str,
    filter: &str,
) -> Result<Vec<T>, Failure> {
    let tags = [("channel_type", kind.name()), (figures, "true"), ("channel_search", filter)];
    parse_list(&request(session, "list-channels", if filter.is_empty() { &tags[..2] } else { &tags }).await?)
}

fn parse_list<T: DeserializeOwned>(body: &[u8]) -> Result<Vec<T>, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::Failed(format!("could not parse the broker's channel list: {error}")))
}

/// Sends one management request as the client of `session`.
pub(super) async fn request(
    session: &Session,
    operation: &str,
    tags: &[(&str, &str)],
) -> Result<bytes::Bytes, Failure> {
    let mut client = session.client.clone();
    manage(&mut client, &session.runtime, &session.connection.client_id(), operation, tags).await
}

/// Sends one management request and returns the body of the response.
///
/// # Errors
///
/// Fails if the broker does not respond, or rejects the request.
pub async fn manage(
    client: &mut Client,
    runtime: &Runtime,
    client_id: &str,
    operation: &str,
    tags: &[(&str, &str)],
) -> Result<bytes::Bytes, Failure> {
    let mut tags: std::collections::BTreeMap<String, String> =
        tags.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    tags.insert("client_id".to_owned(), client_id.to_owned());
    let call = client.send_request(proto::Request {
        request_type_data: proto::request::RequestType::Query.into(),
        client_id: client_id.to_owned(),
        channel: MANAGEMENT_CHANNEL.to_owned(),
        metadata: operation.to_owned(),
        timeout: TIMEOUT_MILLIS,
        tags,
        ..proto::Request::default()
    });
    let response = await_response(runtime, Duration::ZERO, call).await?;
    if response.executed && response.error.is_empty() {
        return Ok(response.body);
    }
    let text = if response.error.is_empty() {
        "the broker did not execute the request and gave no reason"
    } else {
        &response.error
    };
    Err(Failure::Failed(text.to_owned()))
}

fn cells(channel: ListedChannel) -> Vec<String> {
    let ListedChannel { name, kind, is_active, incoming, outgoing, bytes, stored_bytes, .. } = channel;
    let numbers = [
        incoming.messages,
        incoming.volume,
        outgoing.messages,
        outgoing.volume,
        incoming.waiting.max(outgoing.waiting),
    ];
    let active = if is_active { "yes" } else { "no" };
    let sizes = [bytes, stored_bytes].map(|size| size.map_or_else(|| "-".to_owned(), |size| size.to_string()));
    [name, kind, active.to_owned()].into_iter().chain(numbers.iter().map(i64::to_string)).chain(sizes).collect()
}

/// Returns one table row with the offset and lag of each subscriber of an events-store channel.
fn subscriber_cells(channel: &ListedChannel) -> impl Iterator<Item = Vec<String>> {
    let cells = |ListedSubscriber { name, kind, sequence, lag }: &ListedSubscriber| {
        vec![channel.name.clone(), name.clone(), kind.clone(), sequence.to_string(), lag.to_string()]
    };
    channel.readers.iter().map(cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_from_any_server_becomes_a_row() {
        let text = r#"{"name":"orders","type":"queues","lastActivity":1,"isActive":true,"more":0,
            "incoming":{"messages":3,"volume":30,"waiting":1},"outgoing":{"messages":2,"volume":20}}"#;
        let listed: ListedChannel = serde_json::from_str(text).unwrap();
        assert_eq!(cells(listed), ["orders", "queues", "yes", "3", "30", "2", "20", "1", "-", "-"]);
        let text = r#"{"name":"log","type":"events_store","isActive":true,"incoming":{"messages":3,"volume":30},
            "outgoing":{"messages":2,"volume":20},"readers":[{"name":"team","type":"group","sequence":2,"lag":1}]}"#;
        let listed: ListedChannel = serde_json::from_str(text).unwrap();
        assert_eq!(subscriber_cells(&listed).collect::<Vec<_>>(), [["log", "team", "group", "2", "1"]]);
    }
}
