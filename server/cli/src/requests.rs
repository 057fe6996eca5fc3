//! `kubemq commands` and `kubemq queries`: send requests and respond to them from a shell.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::id;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::stored;
use kubemq_proto::strings::Rejection;

use super::attach::Attach;
use super::body::{parse_tag, read_body};
use super::client::{Connection, await_response};
use super::output::{self, CommandOutcome, Failure};
use super::reconnect::Subscription;
use super::request_json::RequestView;
use super::session::{self, Session};
use crate::flags::{integer, time};
use crate::hints;

/// Send and respond to commands, whose response says whether they were executed
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq commands receive lights --auto-response
  kubemq commands send lights on --timeout 5

Exit codes: 0 executed, 1 rejected, not executed or unreachable, 2 usage error,
3 no response in time.")]
pub struct Commands {
    #[command(subcommand)]
    command: CommandsCommand,
    #[command(flatten)]
    connection: Connection,
}

/// Send and respond to queries, whose response contains data
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queries receive prices --auto-response
  kubemq queries send prices espresso --cache-key espresso

Exit codes: 0 executed, 1 rejected, not executed or unreachable, 2 usage error,
3 no response in time.")]
pub struct Queries {
    #[command(subcommand)]
    command: QueriesCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum CommandsCommand {
    #[command(visible_alias = "s")]
    Send(SendRequest),
    #[command(visible_aliases = ["r", "rec", "subscribe", "sub"])]
    Receive(ReceiveRequests),
    #[command(visible_aliases = ["a", "att", "at"])]
    Attach(Attach),
}

#[derive(Debug, clap::Subcommand)]
enum QueriesCommand {
    #[command(visible_alias = "s")]
    Send(SendQuery),
    #[command(visible_aliases = ["r", "rec", "subscribe", "sub"])]
    Receive(ReceiveRequests),
    #[command(visible_aliases = ["a", "att", "at"])]
    Attach(Attach),
}

/// Send a request and print the first response
#[derive(Debug, clap::Args)]
struct SendRequest {
    /// The channel
    channel: String,
    /// The body: text, @FILE to read a file, or - to read standard input (use @@ for text that starts with @)
    body: String,
    /// Metadata text to send with the body
    #[arg(short, long, default_value = "", hide_default_value = true)]
    metadata: String,
    /// Add a tag (can be repeated)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// How long to wait for the response
    #[arg(short = 'o', long, value_name = "TIME", default_value = "30s", value_parser = time(Duration::from_millis(1)..=Duration::from_secs(2_000_000)))]
    timeout: Duration,
    /// Print only the body of the response, byte for byte
    #[arg(long)]
    raw: bool,
}

/// Send a query and print the first response
#[derive(Debug, clap::Args)]
struct SendQuery {
    #[command(flatten)]
    send: SendRequest,
    /// Use the cached response for this key, or cache the response under it
    #[arg(short, long, value_name = "KEY", default_value = "", hide_default_value = true)]
    cache_key: String,
    /// How long the response stays cached
    #[arg(short = 'd', long, value_name = "TIME", default_value = "600s", value_parser = crate::flags::seconds::<i32>(1..=i32::MAX))]
    cache_duration: i32,
}

/// Receive requests and respond to them until interrupted
#[derive(Debug, clap::Args)]
#[command(after_help = "Without --auto-response, the command prints each request and reads a line from
standard input: y reports the request as executed, anything else as not
executed.")]
struct ReceiveRequests {
    /// The channel, or a wildcard pattern: * matches one part of a name, > matches the rest
    channel: String,
    /// Share the requests with the other members of this consumer group
    #[arg(short, long, default_value = "", hide_default_value = true)]
    group: String,
    /// Immediately report every request as executed
    #[arg(short, long)]
    auto_response: bool,
    /// Exit after this many requests
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX))]
    messages: Option<u64>,
}

impl Commands {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let action = match self.command {
            CommandsCommand::Send(send) => Action::Send(send, None),
            CommandsCommand::Receive(receive) => Action::Receive(receive),
            CommandsCommand::Attach(attach) => Action::Attach(attach),
        };
        run(RequestKind::Command, action, self.connection)
    }
}

impl Queries {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let action = match self.command {
            QueriesCommand::Send(SendQuery { send, cache_key, cache_duration }) => {
                Action::Send(send, Some((cache_key, cache_duration)).filter(|(key, _)| !key.is_empty()))
            }
            QueriesCommand::Receive(receive) => Action::Receive(receive),
            QueriesCommand::Attach(attach) => Action::Attach(attach),
        };
        run(RequestKind::Query, action, self.connection)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Command,
    Query,
}

impl RequestKind {
    fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Query => "query",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Command => "Command",
            Self::Query => "Query",
        }
    }
}

enum Action {
    /// The second field is the cache key and the cache TTL.
    Send(SendRequest, Option<(String, i32)>),
    Receive(ReceiveRequests),
    Attach(Attach),
}

fn run(kind: RequestKind, action: Action, connection: Connection) -> ExitCode {
    let body = match &action {
        Action::Send(send, _) => read_body(&send.body),
        _ => Ok(Bytes::new()),
    };
    session::run(connection, body, async |session, body| match action {
        Action::Send(send, cache) => send.run(kind, session, body, cache).await,
        Action::Receive(receive) => receive.run(kind, session).await,
        Action::Attach(attach) => {
            let kind = match kind {
                RequestKind::Command => kubemq_broker::Kind::Commands,
                RequestKind::Query => kubemq_broker::Kind::Queries,
            };
            attach.run(kind, &session).await
        }
    })
}

impl SendRequest {
    async fn run(
        self,
        kind: RequestKind,
        mut session: Session,
        body: Bytes,
        cache: Option<(String, i32)>,
    ) -> Result<CommandOutcome, Failure> {
        let (cache_key, cache_ttl) = cache.unwrap_or_default();
        let request_type = match kind {
            RequestKind::Command => RequestType::Command,
            RequestKind::Query => RequestType::Query,
        };
        let request = proto::Request {
            request_id: id::nuid(&session.runtime.random),
            request_type_data: request_type.into(),
            client_id: session.connection.client_id(),
            channel: self.channel,
            metadata: self.metadata,
            body,
            timeout: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
            cache_key,
            cache_ttl,
            tags: self.tags.into_iter().collect(),
            ..proto::Request::default()
        };
        let is_table = session.is_table_output() && !self.raw;
        if is_table {
            output::line(format_args!("Sending {}:", kind.title()))?;
            session.print(false, &RequestView::request(&request), &request.body)?;
        }
        let response = match await_response(&session.runtime, self.timeout, session.client.send_request(request)).await
        {
            Err(Failure::Failed(text)) if text == Rejection::RequestTimedOut.to_string() => {
                output::note(format_args!("no response within {:?}", self.timeout));
                return Ok(CommandOutcome::NothingReceived);
            }
            response => response?,
        };
        if is_table {
            output::line(format_args!("Getting {} Response:", kind.title()))?;
        }
        let view = RequestView::response(&response);
        if response.body.is_empty() && !self.raw {
            output::show(session.connection.output, &view)?;
        } else {
            session.print(self.raw, &view, &response.body)?;
        }
        if response.executed {
            return Ok(CommandOutcome::Done);
        }
        let text = if response.error.is_empty() { "the request was not executed".to_owned() } else { response.error };
        Err(Failure::Failed(text))
    }
}

impl ReceiveRequests {
    async fn run(self, kind: RequestKind, mut session: Session) -> Result<CommandOutcome, Failure> {
        let subscribe_type = match kind {
            RequestKind::Command => SubscribeType::Commands,
            RequestKind::Query => SubscribeType::Queries,
        };
        let subscribe = proto::Subscribe {
            subscribe_type_data: subscribe_type.into(),
            client_id: session.connection.client_id(),
            channel: self.channel,
            group: self.group,
            ..proto::Subscribe::default()
        };
        let mut subscriber = session.client.clone();
        let call = async || subscriber.subscribe_to_requests(subscribe.clone()).await;
        let mut requests = Subscription::new(&session.runtime, call).await?;
        hints::check_wildcards(&subscribe.channel);

        let mut remaining = self.messages;
        while remaining != Some(0) {
            session.print_status(format_args!("Waiting for the next {} body...", kind.name()));
            let request = requests.next().await?;
            session.print(false, &RequestView::request(&request), &request.body)?;
            let executed = self.auto_response || output::ask(format_args!("Set executed ? [y/n]"))?;
            let response = response(kind, &session, request, executed);
            match await_response(&session.runtime, Duration::ZERO, session.client.send_response(response)).await {
                Ok(proto::Empty {}) => remaining = remaining.map(|remaining| remaining - 1),
                // The broker may have restarted since it delivered the request.
                Err(failure) => output::note(format_args!("could not send the response: {failure}")),
            }
        }
        Ok(CommandOutcome::Done)
    }
}

fn response(kind: RequestKind, session: &Session, request: proto::Request, executed: bool) -> proto::Response {
    let is_query = kind == RequestKind::Query;
    proto::Response {
        client_id: session.connection.client_id(),
        request_id: request.request_id,
        reply_channel: request.reply_channel,
        executed,
        body: if executed && is_query { Bytes::from_static(b"executed your query") } else { Bytes::new() },
        error: if executed { String::new() } else { format!("{} not executed", kind.name()) },
        timestamp: stored::nanos(session.runtime.clock.wall().0),
        ..proto::Response::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn every_alias_of_the_kubemq_tool_is_accepted() {
        let accepted = |line: &str| (parse::<Commands>(line).is_ok(), parse::<Queries>(line).is_ok());
        for alias in ["receive", "r", "rec", "subscribe", "sub"] {
            assert_eq!(accepted(&format!("kubemq {alias} a -g g -a")), (true, true));
        }
        for alias in ["attach", "a", "att", "at"] {
            assert_eq!(accepted(&format!("kubemq {alias} a b -i x")), (true, true));
        }
        assert_eq!(accepted("kubemq s a b -m meta -o 5"), (true, true));
        assert_eq!(accepted("kubemq send a b -c key -d 5"), (false, true));
    }
}
