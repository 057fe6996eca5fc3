//! `kubemq queues`: sends, receives, peeks, purges, lists, browses and redrives from a shell.
//!
//! The output format and aliases match KubeMQ's command-line tool, except that bodies which that tool would decode from
//! base64 are printed unchanged.

mod bulk;
mod consumer;
mod correct;
mod keys;
mod manage;
mod pause;
mod receive;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use kubemq_api::ChannelKind;
use kubemq_broker::Kind;
use kubemq_proto::kubemq as proto;

use self::bulk::{Deliver, Move, Redrive, Remove};
use self::consumer::Consumer;
use self::correct::Correct;
use self::keys::Keys;
use self::manage::{Cancel, Delete, Info, Purge};
use self::pause::{Pause, Resume};
use self::receive::Receive;
use super::attach::Attach;
use super::body::{BodyFlags, parse_tag};
use super::browse::Browse;
use super::causes::Causes;
use super::client::{Connection, await_response, check_error};
use super::duplicates::await_sent;
use super::exchanges::Declaration;
use super::export::Export;
use super::import::Import;
use super::output::{self, CommandOutcome, Failure, Format};
use super::queue_json::{MessageView, ResultView};
use super::session::{self, SentCount, Session};
use super::{channels, management, message_json};
use crate::flags::integer;
use crate::hints;

/// Max number of messages that one receive requests. This is the broker's default limit.
const MAX_RECEIVE_MESSAGES: i32 = 1024;

/// Send, receive and inspect queue messages
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues send orders 'one espresso'
  kubemq queues receive orders --messages 10
  kubemq queues list --output json
  kubemq queues browse orders.dead-letters
  kubemq queues redrive orders.dead-letters

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error, 3 no message
available.")]
pub struct Queues {
    #[command(subcommand)]
    command: QueuesCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum QueuesCommand {
    #[command(flatten)]
    Grpc(GrpcCommand),
    #[command(visible_alias = "b")]
    Browse(Browse),
    Causes(Causes),
    Export(Export),
    Import(Import),
    Redrive(Redrive),
    Correct(Correct),
    #[command(visible_alias = "mv")]
    Move(Move),
    Remove(Remove),
    Deliver(Deliver),
    Keys(Keys),
    Declaration(Declaration),
    Pause(Pause),
    Resume(Resume),
}

#[derive(Debug, clap::Subcommand)]
enum GrpcCommand {
    #[command(visible_alias = "s")]
    Send(SendMessage),
    #[command(visible_aliases = ["r", "rec", "subscribe", "sub"])]
    Receive(Receive),
    #[command(visible_alias = "p")]
    Peek(Peek),
    Purge(Purge),
    /// The old name of purge; never asks for confirmation
    #[command(visible_alias = "ac")]
    Ack(Purge),
    Cancel(Cancel),
    Info(Info),
    Delete(Delete),
    #[command(visible_alias = "l")]
    List(List),
    #[command(visible_aliases = ["a", "att", "at"])]
    Attach(Attach),
}

/// Send messages to a queue
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues send orders hello
  kubemq queues send orders @order.json --metadata application/json
  echo hello | kubemq queues send orders -
  kubemq queues send orders @orders.csv --lines
  kubemq queues send orders hello --delay 60s --expiration 1h
  kubemq queues send orders hello --max-receive 3 --dead-letter-queue dead")]
struct SendMessage {
    /// The queue
    channel: String,
    #[command(flatten)]
    body: BodyFlags,
    /// Metadata text to send with the body
    #[arg(short, long, default_value = "", hide_default_value = true)]
    metadata: String,
    /// Add a tag (can be repeated)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// TTL after which the message can no longer be received; 0 means that it never expires
    #[arg(short, long, value_name = "TIME", default_value = "0", value_parser = crate::flags::ttl::<i32>(0..=i32::MAX))]
    expiration: i32,
    /// Delay before the message can be received
    #[arg(short, long, value_name = "TIME", default_value = "0", value_parser = crate::flags::seconds::<i32>(0..=i32::MAX))]
    delay: i32,
    /// Max number of times that the message may be received; 0 uses the broker's limit
    #[arg(short = 'r', long, value_name = "TIMES", default_value_t = 0, value_parser = integer::<i32>("times", 0..=i32::MAX))]
    max_receive: i32,
    /// The queue that gets the message once it reaches its receive limit
    #[arg(short = 'q', long, value_name = "CHANNEL", default_value = "", hide_default_value = true)]
    dead_letter_queue: String,
    /// How many copies to send
    #[arg(short = 'i', long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u32>("messages", 1..=u32::MAX))]
    messages: u32,
}

/// Show the first messages of a queue without removing them
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kubemq queues peek orders --messages 5

Exits with code 3 if the queue is empty.")]
struct Peek {
    /// The queue
    channel: String,
    /// How many messages to show
    #[arg(short, long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<i32>("messages", 1..=i32::MAX))]
    messages: i32,
    /// How long to wait for them
    #[arg(short, long, value_name = "TIME", default_value = "2s", value_parser = integer::<i32>("seconds", 0..=i32::MAX))]
    wait: i32,
    /// Print only the bodies, byte for byte
    #[arg(long)]
    raw: bool,
}

/// List queues and their message counts
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues list
  kubemq queues list --filter orders --output json")]
struct List {
    /// Only queues whose name contains this text
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    filter: String,
}

impl Queues {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let Self { command, connection } = self;
        match command {
            QueuesCommand::Grpc(command) => command.run(connection),
            QueuesCommand::Browse(it) => {
                management::run(connection, async |broker| it.run(ChannelKind::Queues, broker).await)
            }
            QueuesCommand::Causes(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Export(it) => {
                management::run(connection, async |broker| it.run(ChannelKind::Queues, broker).await)
            }
            QueuesCommand::Import(it) => {
                management::run(connection, async |broker| it.run(ChannelKind::Queues, broker).await)
            }
            QueuesCommand::Redrive(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Correct(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Move(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Deliver(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Keys(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Declaration(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Pause(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Resume(it) => management::run(connection, async |broker| it.run(broker).await),
            QueuesCommand::Remove(it) => management::run(connection, async |broker| it.run(broker).await),
        }
    }
}

impl GrpcCommand {
    fn run(self, connection: Connection) -> ExitCode {
        let bodies = match &self {
            Self::Send(send) => send.body.open(send.messages).map(Some),
            _ => Ok(None),
        };
        session::run(connection, bodies, async |session, bodies| match self {
            Self::Send(send) => send.run(session, bodies.into_iter().flatten()).await,
            Self::Receive(receive) => receive.run(&session).await,
            Self::Peek(peek) => peek.run(session).await,
            Self::Purge(purge) => purge.run(&session).await,
            Self::Ack(mut purge) => {
                purge.yes = true;
                purge.run(&session).await
            }
            Self::Cancel(cancel) => cancel.run(&session).await,
            Self::Info(info) => info.run(&session).await,
            Self::Delete(delete) => delete.run(&session).await,
            Self::List(list) => list.run(session).await,
            Self::Attach(attach) => attach.run(Kind::Queue, &session).await,
        })
    }
}

impl Session {
    fn view<'a>(&self, message: &'a proto::QueueMessage) -> MessageView<'a> {
        let view = MessageView::new(message);
        if self.is_interactive() { view.for_terminal() } else { view }
    }

    fn show(&self, message: &proto::QueueMessage, raw: bool) -> io::Result<()> {
        self.print(raw, &self.view(message), &message.body)
    }

    fn show_sent(&self, message: &proto::QueueMessage, result: &ResultView<'_>) -> io::Result<()> {
        if !self.is_table_output() {
            return output::json(result);
        }

        let message = message_json::text(Format::Table, &self.view(message), &message.body)?;
        output::line(format_args!("Sending Queue Message:\n{message}\nResponse:\n{}", output::indented(result)?))
    }

    fn consumer(&self, channel: &str) -> Consumer {
        Consumer::new(self.client.clone(), &self.runtime, &self.connection.client_id(), channel)
    }
}

impl SendMessage {
    async fn run(
        self,
        mut session: Session,
        requests: impl Iterator<Item = Result<Vec<Bytes>, Failure>>,
    ) -> Result<CommandOutcome, Failure> {
        let message = proto::QueueMessage {
            client_id: session.connection.client_id(),
            channel: self.channel,
            metadata: self.metadata,
            tags: self.tags.into_iter().collect(),
            policy: Some(proto::QueueMessagePolicy {
                expiration_seconds: self.expiration,
                delay_seconds: self.delay,
                max_receive_count: self.max_receive,
                max_receive_queue: self.dead_letter_queue,
            }),
            ..proto::QueueMessage::default()
        };

        let mut sent = SentCount::new(&session);
        for bodies in requests {
            let messages: Vec<_> =
                bodies?.into_iter().map(|body| proto::QueueMessage { body, ..message.clone() }).collect();
            let batch = proto::QueueMessagesBatchRequest { messages: messages.clone(), ..Default::default() };
            let call = session.client.send_queue_messages_batch(batch);
            let (response, duplicates) = await_sent(&session.runtime, &message.channel, call).await?;
            for (index, (message, result)) in messages.iter().zip(&response.results).enumerate() {
                if !result.is_error && !sent.add() && !duplicates.contains(index) {
                    continue;
                }
                session.show_sent(message, &ResultView::new(result, duplicates.contains(index)))?;
                check_error(result.is_error, &result.error)?;
            }
        }
        Ok(CommandOutcome::Done)
    }
}

impl Peek {
    async fn run(self, mut session: Session) -> Result<CommandOutcome, Failure> {
        session.print_status(format_args!("Peeking {} messages", self.messages));
        let end = session.runtime.clock.now() + seconds(self.wait.max(1));
        let call = session.client.receive_queue_messages(proto::ReceiveQueueMessagesRequest {
            client_id: session.connection.client_id(),
            channel: self.channel.clone(),
            max_number_of_messages: self.messages,
            wait_time_seconds: self.wait,
            is_peak: true,
            ..proto::ReceiveQueueMessagesRequest::default()
        });
        let response = await_response(&session.runtime, seconds(self.wait), call).await?;
        check_error(response.is_error, &response.error)?;
        response.messages.iter().try_for_each(|message| session.show(message, self.raw))?;
        if !response.messages.is_empty() {
            // A response that reaches the size limit returns before the wait is over. Peeking again would start from
            // the head again.
            let count = i32::try_from(response.messages.len()).unwrap_or(i32::MAX);
            if count < self.messages && session.runtime.clock.now() < end {
                output::note(format_args!(
                    "showing only {count} messages, because the broker limits the size of a response"
                ));
            }
            return Ok(CommandOutcome::Done);
        }
        session.print_status(format_args!("No messages in queue to peek"));
        hints::explain(&session, Kind::Queue, &self.channel, None).await;
        Ok(CommandOutcome::NothingReceived)
    }
}

impl List {
    async fn run(self, mut session: Session) -> Result<CommandOutcome, Failure> {
        let call = session.client.queues_info(proto::QueuesInfoRequest::default());
        let info = await_response(&session.runtime, Duration::ZERO, call).await?.info.unwrap_or_default();
        let mut queues: Vec<_> = info.queues.into_iter().filter(|queue| queue.name.contains(&self.filter)).collect();
        queues.sort_by(|a, b| a.name.cmp(&b.name));

        // These counts are unavailable if the broker cannot list channels.
        let postponed = channels::postponed(&session, "").await.ok();
        let postponed = |queue: &str| postponed.as_ref().map(|all| all.get(queue).copied().unwrap_or_default());

        if session.is_table_output() {
            let cells = |queue: &proto::QueueInfo| {
                let numbers =
                    [queue.subscribers, queue.messages, queue.bytes, queue.first_sequence, queue.last_sequence];
                let postponed = match postponed(&queue.name) {
                    Some(channels::Postponed { delayed, backing_off, behind_key, limited, is_paused, in_flight }) => {
                        let paused = if is_paused { "yes" } else { "no" };
                        let in_flight = in_flight.map_or_else(|| "-".to_owned(), |count| count.to_string());
                        [
                            delayed.to_string(),
                            backing_off.to_string(),
                            behind_key.to_string(),
                            paused.to_owned(),
                            in_flight,
                            limited.to_string(),
                        ]
                    }
                    None => ["-"; 6].map(str::to_owned),
                };
                let numbers = numbers.iter().map(i64::to_string);
                std::iter::once(queue.name.clone()).chain(numbers).chain(postponed).collect()
            };

            output::line("CHANNELS:")?;
            output::table(
                &[
                    "NAME",
                    "CLIENTS",
                    "MESSAGES",
                    "BYTES",
                    "FIRST_SEQUENCE",
                    "LAST_SEQUENCE",
                    "DELAYED",
                    "BACKING_OFF",
                    "BEHIND_KEY",
                    "PAUSED",
                    "IN_FLIGHT",
                    "LIMITED",
                ],
                &queues.iter().map(cells).collect::<Vec<_>>(),
            )?;
            output::line(format_args!("\nTOTAL CHANNELS: {}", queues.len()))?;
            return Ok(CommandOutcome::Done);
        }

        for queue in &queues {
            output::json(&queue_stats(queue, postponed(&queue.name)))?;
        }
        Ok(CommandOutcome::Done)
    }
}

/// Returns a queue's statistics for JSON output.
fn queue_stats(queue: &proto::QueueInfo, postponed: Option<channels::Postponed>) -> serde_json::Value {
    serde_json::json!({
        "name": queue.name, "clients": queue.subscribers, "messages": queue.messages, "bytes": queue.bytes,
        "first_sequence": queue.first_sequence, "last_sequence": queue.last_sequence, "sent": queue.sent,
        "delivered": queue.delivered, "waiting": queue.waiting, "delayed": postponed.map(|it| it.delayed),
        "backing_off": postponed.map(|it| it.backing_off), "behind_key": postponed.map(|it| it.behind_key),
        "paused": postponed.map(|it| it.is_paused), "in_flight": postponed.and_then(|it| it.in_flight),
        "limited": postponed.map(|it| it.limited),
    })
}

fn seconds(count: i32) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    fn parse(line: &str) -> Queues {
        crate::flags::tests::parse(line).unwrap()
    }

    #[test]
    fn every_alias_of_the_kubemq_tool_is_accepted() {
        for alias in ["receive", "r", "rec", "subscribe", "sub"] {
            assert!(matches!(
                parse(&format!("queues {alias} a -m 3 -t 5 -w")).command,
                QueuesCommand::Grpc(GrpcCommand::Receive(_))
            ));
        }
        assert!(matches!(
            parse("queues s a b -e 1s -d 2 -r 3 -q dead -i 2 -m meta").command,
            QueuesCommand::Grpc(GrpcCommand::Send(_))
        ));
        assert!(matches!(parse("queues p a -m 2 -w 1").command, QueuesCommand::Grpc(GrpcCommand::Peek(_))));
        assert!(matches!(parse("queues ac a -w 1").command, QueuesCommand::Grpc(GrpcCommand::Ack(_))));
        assert!(matches!(parse("queues purge a -w 1 --yes").command, QueuesCommand::Grpc(GrpcCommand::Purge(_))));
        assert!(matches!(parse("queues l -f a").command, QueuesCommand::Grpc(GrpcCommand::List(_))));
        for alias in ["attach", "a", "att", "at"] {
            let line = format!("queues {alias} a b -i x -i y -e z");
            assert!(matches!(parse(&line).command, QueuesCommand::Grpc(GrpcCommand::Attach(_))));
        }
    }

    #[test]
    fn connection_flags_may_come_before_or_after_the_subcommand() {
        for line in ["queues list --address a:1 --output json", "queues --address a:1 --output json list"] {
            let queues = parse(line);
            assert_eq!((queues.connection.address().as_str(), queues.connection.output), ("a:1", Format::Json));
        }
    }
}
