//! `kubemq events_store`: stores and reads events from a shell. Aliases and flags match KubeMQ's command-line tool.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use kubemq_api::ChannelKind;
use kubemq_broker::Kind;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::subscribe::MAX_EVENTS_KEY;
use tonic::metadata::MetadataValue;

use super::attach::Attach;
use super::browse::Browse;
use super::channels;
use super::client::{Connection, await_response, check_error};
use super::duplicates::await_sent;
use super::event_flags::EventFlags;
use super::event_json::EventView;
use super::export::Export;
use super::import::Import;
use super::management;
use super::output::{self, CommandOutcome, Failure};
use super::reconnect::Subscription;
use super::session::{self, SentCount, Session};
use crate::flags::{integer, seconds, time, timestamp};
use crate::hints;

/// Store events and read them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events_store send orders 'one espresso'
  kubemq events_store receive orders --start-first
  kubemq es receive orders --start-duration 1h --output json
  kubemq es list

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error, 3 no event
arrived.")]
pub struct EventsStore {
    #[command(subcommand)]
    command: EventsStoreCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum EventsStoreCommand {
    #[command(flatten)]
    Grpc(GrpcCommand),
    #[command(visible_alias = "b")]
    Browse(Browse),
    Export(Export),
    Import(Import),
}

#[derive(Debug, clap::Subcommand)]
enum GrpcCommand {
    #[command(visible_alias = "s")]
    Send(StoreEvent),
    #[command(visible_aliases = ["r", "rec", "subscribe", "sub"])]
    Receive(ReceiveStoredEvents),
    #[command(visible_aliases = ["a", "att", "at"])]
    Attach(Attach),
    /// List channels of stored events, with each subscriber's offset and lag
    #[command(visible_alias = "l")]
    List {
        /// Only channels whose name contains this text or matches it as a regular expression
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        filter: String,
    },
}

/// Store events in a channel
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events_store send orders hello
  kubemq events_store send orders @order.json --metadata application/json
  echo hello | kubemq events_store send orders -
  kubemq events_store send orders @orders.csv --lines")]
struct StoreEvent {
    #[command(flatten)]
    event: EventFlags,
}

/// Receive a channel's new events, or with a start flag its earlier ones too
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events_store receive orders --start-first
  kubemq events_store receive orders --start-time '2026-01-31 12:00:00'
  kubemq events_store receive orders --group workers --client-id worker-1

The broker saves an offset for each --client-id or --group, and the next run
resumes from it. The start flags apply only if there is no saved offset, but a
new --start-sequence can go back before it. Without --client-id and --group,
each run is a new subscriber, also with a token or a certificate.
Exits with code 3 if no event arrives before --wait-timeout expires.")]
struct ReceiveStoredEvents {
    /// The channel
    channel: String,
    /// Share the events with the other members of this consumer group
    #[arg(short, long, value_name = "NAME", default_value = "", hide_default_value = true)]
    group: String,
    #[command(flatten)]
    start: StartFlags,
    /// Exit after this many events; 0 means no limit
    #[arg(short, long, value_name = "COUNT", default_value_t = 0, value_parser = integer::<u64>("events", 0..=u64::MAX))]
    messages: u64,
    /// Exit if no event arrives for this long; 0 means wait forever
    #[arg(short = 't', long, value_name = "TIME", default_value = "0", value_parser = time(Duration::ZERO..=Duration::MAX))]
    wait_timeout: Duration,
    /// Print only the bodies, byte for byte
    #[arg(long)]
    raw: bool,
}

/// Where to start. The default is after the last stored event.
#[derive(Debug, Default, clap::Args)]
#[group(multiple = false)]
struct StartFlags {
    /// Only events that are stored from now on (the default)
    #[arg(long)]
    start_new: bool,
    /// Start at the first event
    #[arg(long)]
    start_first: bool,
    /// Start at the last event
    #[arg(long)]
    start_last: bool,
    /// Start at this sequence
    #[arg(long, value_name = "SEQUENCE", value_parser = clap::value_parser!(i64).range(1..))]
    start_sequence: Option<i64>,
    /// Start at a time such as 2026-01-31T12:00:00Z, '2026-01-31 12:00' (UTC) or 2h (ago)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    start_time: Option<i64>,
    /// Start this long ago, such as 90s, 15m, 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = seconds::<i64>(1..=i64::MAX))]
    start_duration: Option<i64>,
}

impl StartFlags {
    fn position(&self) -> (EventsStoreType, i64) {
        match self {
            Self { start_first: true, .. } => (EventsStoreType::StartFromFirst, 0),
            Self { start_last: true, .. } => (EventsStoreType::StartFromLast, 0),
            Self { start_sequence: Some(sequence), .. } => (EventsStoreType::StartAtSequence, *sequence),
            Self { start_time: Some(nanos), .. } => (EventsStoreType::StartAtTime, *nanos),
            Self { start_duration: Some(seconds), .. } => (EventsStoreType::StartAtTimeDelta, *seconds),
            Self { .. } => (EventsStoreType::StartNewOnly, 0),
        }
    }
}

impl EventsStore {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let Self { command, connection } = self;
        match command {
            EventsStoreCommand::Grpc(command) => command.run(connection),
            EventsStoreCommand::Export(export) => {
                management::run(connection, async |broker| export.run(ChannelKind::EventsStore, broker).await)
            }
            EventsStoreCommand::Import(import) => {
                management::run(connection, async |broker| import.run(ChannelKind::EventsStore, broker).await)
            }
            EventsStoreCommand::Browse(browse) => {
                management::run(connection, async |broker| browse.run(ChannelKind::EventsStore, broker).await)
            }
        }
    }
}

impl GrpcCommand {
    fn run(self, connection: Connection) -> ExitCode {
        let bodies = match &self {
            Self::Send(send) => send.event.bodies().map(Some),
            _ => Ok(None),
        };
        session::run(connection, bodies, async |session, bodies| match self {
            Self::Send(send) => send.run(session, bodies.into_iter().flatten()).await,
            Self::Receive(receive) => Box::pin(receive.run(session)).await,
            Self::Attach(attach) => attach.run(Kind::EventsStore, &session).await,
            Self::List { filter } => channels::list(&session, &[Kind::EventsStore], &filter).await,
        })
    }
}

impl StoreEvent {
    async fn run(
        &self,
        mut session: Session,
        requests: impl Iterator<Item = Result<Vec<Bytes>, Failure>>,
    ) -> Result<CommandOutcome, Failure> {
        let event = proto::Event { store: true, ..self.event.event(&session.connection.client_id()) };

        let mut sent = SentCount::new(&session);
        for bodies in requests {
            for body in bodies? {
                let mut event = proto::Event { body, ..event.clone() };
                let call = session.client.send_event(event.clone());
                let (result, duplicates) = await_sent(&session.runtime, &event.channel, call).await?;
                check_error(!result.sent, &result.error)?;
                event.event_id = result.event_id;
                if !sent.add() && !duplicates.contains(0) {
                    continue;
                }
                if session.is_table_output() {
                    output::line("Sending Events Store:")?;
                }
                session.print(false, &EventView::sent(&event).duplicate(duplicates.contains(0)), &event.body)?;
            }
        }
        Ok(CommandOutcome::Done)
    }
}

impl ReceiveStoredEvents {
    async fn run(self, session: Session) -> Result<CommandOutcome, Failure> {
        let (start, value) = self.start.position();
        let subscribe = proto::Subscribe {
            subscribe_type_data: SubscribeType::EventsStore as i32,
            client_id: session.connection.subscriber_id(&session.runtime.random),
            channel: self.channel,
            group: self.group,
            events_store_type_data: start as i32,
            events_store_type_value: value,
        };
        let (mut client, mut subscriber, received) = (session.client.clone(), session.client.clone(), Cell::new(0));
        let call = async || {
            let mut request = tonic::Request::new(subscribe.clone());
            if self.messages > 0 {
                // Events delivered beyond the limit would advance the offset without being printed.
                let remaining = self.messages - received.get();
                request.metadata_mut().insert(MAX_EVENTS_KEY, MetadataValue::from(remaining));
            }
            subscriber.subscribe_to_events(request).await
        };
        let mut events = Subscription::new(&session.runtime, call).await?;
        session.print_status(format_args!("Waiting for 'events_store' messages..."));

        let skips_earlier = start == EventsStoreType::StartNewOnly && !self.start.start_new;
        let if_used =
            skips_earlier.then_some("a new subscriber gets only new events; --start-first adds the stored ones");
        hints::explain(&session, Kind::EventsStore, &subscribe.channel, if_used).await;

        loop {
            let event = if self.wait_timeout.is_zero() {
                events.next().await
            } else {
                match session.runtime.clock.timeout(self.wait_timeout, Box::pin(events.next())).await {
                    Ok(event) => event,
                    Err(_) if received.get() == 0 => return Ok(CommandOutcome::NothingReceived),
                    Err(_) => break,
                }
            };
            let event = event?;
            received.set(received.get() + 1);
            session.print(self.raw, &EventView::received(&event), &event.body)?;
            if received.get() == self.messages {
                break;
            }
        }
        // Make sure that the next run resumes from here. The first ping lets the broker confirm that all events
        // arrived, and the second that the subscription was closed cleanly rather than lost.
        await_response(&session.runtime, Duration::ZERO, client.ping(proto::Empty {})).await.ok();
        drop(events);
        await_response(&session.runtime, Duration::ZERO, client.ping(proto::Empty {})).await.ok();
        Ok(CommandOutcome::Done)
    }
}

/// Parses a time into nanoseconds since the Unix epoch.
fn parse_time(text: &str) -> Result<i64, String> {
    let nanos = timestamp(text).and_then(|time| i64::try_from(time.as_nanosecond()).ok()).filter(|nanos| *nanos >= 0);
    nanos.ok_or_else(|| {
        format!("{text:?} is not a time from 1970 to 2261, such as 2026-01-31T12:00:00Z, '2026-01-31 12:00' or 2h")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<GrpcCommand, clap::Error> {
        crate::flags::tests::parse::<EventsStore>(line).map(|store| match store.command {
            EventsStoreCommand::Grpc(command) => command,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn start_flags_match_the_kubemq_tool() {
        let rows = [
            ("", (EventsStoreType::StartNewOnly, 0)),
            (" --start-new", (EventsStoreType::StartNewOnly, 0)),
            (" --start-first", (EventsStoreType::StartFromFirst, 0)),
            (" --start-last", (EventsStoreType::StartFromLast, 0)),
            (" --start-sequence 7", (EventsStoreType::StartAtSequence, 7)),
            (" --start-duration 2h", (EventsStoreType::StartAtTimeDelta, 7200)),
        ];
        for (flags, expected) in rows {
            for alias in ["receive", "r", "rec", "subscribe", "sub"] {
                let Ok(GrpcCommand::Receive(receive)) = parse(&format!("es {alias} a{flags}")) else {
                    panic!("{flags}")
                };
                assert_eq!(receive.start.position(), expected, "{flags}");
            }
        }
        assert!(parse("es receive a --start-first --start-last").is_err(), "only one start flag is allowed");
        assert!(parse("es receive a --start-sequence 0").is_err());
        for alias in ["attach", "a", "att", "at"] {
            assert!(matches!(parse(&format!("es {alias} all -i x")), Ok(GrpcCommand::Attach(_))));
        }
        assert!(matches!(parse("es l -f a"), Ok(GrpcCommand::List { filter }) if filter == "a"));
        assert!(matches!(parse("es s a b -m 3 --metadata x --tag k=v"), Ok(GrpcCommand::Send(_))));
    }

    #[test]
    fn times_and_durations_are_parsed() {
        let second = 1_000_000_000;
        for (text, expected) in [
            ("1970-01-01 00:00:00", 0),
            ("2000-02-29 11:59:59", 951_825_599 * second),
            ("2023-12-31 23:59:59", 1_704_067_199 * second),
            ("2100-03-01 00:00:00", 4_107_542_400 * second),
        ] {
            assert_eq!(parse_time(text), Ok(expected), "{text}");
        }
        for invalid in [
            "",
            "20000101",
            "01-02-03 00:00:00",
            "2000-01-01T00:00[Europe/Paris]",
            "2000-13-01 00:00:00",
            "2000-01-01 24:00:00",
            "x-01-01 00:00:00",
            "3000-01-01 00:00:00",
        ] {
            assert!(parse_time(invalid).is_err(), "{invalid}");
        }
        for date in ["2024-02-31", "2023-02-29", "2100-02-29", "2024-04-31"] {
            assert!(parse_time(&format!("{date} 00:00:00")).is_err(), "{date}");
        }
        let parse_seconds = seconds(1..=i64::MAX);
        assert_eq!((parse_seconds("90"), parse_seconds("2d")), (Ok(90), Ok(172_800)));
        for invalid in ["", "0", "0s", "-1s", "9223372036854775807d"] {
            assert!(parse_seconds(invalid).is_err(), "{invalid}");
        }
    }
}
