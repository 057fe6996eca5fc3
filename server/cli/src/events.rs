//! `kubemq events`: sends and watches pub/sub events from a shell.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kubemq_broker::Kind;
use kubemq_proto::id;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::SubscribeType;

use super::attach::Attach;
use super::client::{Connection, await_response, check_error, status_failure};
use super::event_flags::EventFlags;
use super::event_json::EventView;
use super::output::{self, CommandOutcome, Failure};
use super::reconnect::Subscription;
use super::session::{self, SentCount, Session};
use crate::flags::{integer, time};
use crate::hints;

/// Send and receive pub/sub events, which are not stored
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events receive 'orders.*'
  kubemq events send orders.new 'one espresso'

An event reaches only the clients that are subscribed when it is sent.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error, 3 nothing was
received in time.")]
pub struct Events {
    #[command(subcommand)]
    command: EventsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum EventsCommand {
    #[command(visible_alias = "s")]
    Send(SendEvent),
    #[command(visible_aliases = ["r", "rec", "subscribe", "sub"])]
    Receive(ReceiveEvents),
    #[command(visible_aliases = ["a", "att", "at"])]
    Attach(Attach),
}

/// Send events to a channel
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events send orders hello
  kubemq events send orders @order.json --metadata application/json
  echo hello | kubemq events send orders -
  kubemq events send orders hello --messages 1000 --stream
  tail -f log | kubemq events send log - --lines")]
struct SendEvent {
    #[command(flatten)]
    event: EventFlags,
    /// Send the events on one stream instead of one call each
    #[arg(short, long)]
    stream: bool,
}

/// Receive events until interrupted
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq events receive orders
  kubemq events receive 'orders.>' --group audit
  kubemq events receive orders --messages 1 --timeout 30s --raw

Exits with code 3 if --timeout expires before --messages events have arrived.")]
struct ReceiveEvents {
    /// The channel, or a wildcard pattern: * matches one part of a name, > matches the rest
    channel: String,
    /// Share the events with the other members of this consumer group
    #[arg(short, long, default_value = "", hide_default_value = true)]
    group: String,
    /// Exit after this many events
    #[arg(short, long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX))]
    messages: Option<u64>,
    /// Exit after this time
    #[arg(short, long, value_name = "TIME", value_parser = time(Duration::from_millis(1)..=Duration::MAX))]
    timeout: Option<Duration>,
    /// Print only the bodies, byte for byte
    #[arg(long)]
    raw: bool,
}

impl Events {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let bodies = match &self.command {
            EventsCommand::Send(send) => send.event.bodies().map(Some),
            _ => Ok(None),
        };
        session::run(self.connection, bodies, async |session, bodies| match self.command {
            EventsCommand::Send(send) => send.run(session, bodies.into_iter().flatten()).await,
            EventsCommand::Receive(receive) => receive.run(session).await,
            EventsCommand::Attach(attach) => attach.run(Kind::Events, &session).await,
        })
    }
}

impl SendEvent {
    async fn run(
        &self,
        mut session: Session,
        requests: impl Iterator<Item = Result<Vec<Bytes>, Failure>>,
    ) -> Result<CommandOutcome, Failure> {
        let event = self.event.event(&session.connection.client_id());
        if session.is_table_output() {
            output::line("Sending Events:")?;
        }

        let mut sent = SentCount::new(&session);
        for bodies in requests {
            let event = |body| proto::Event { event_id: id::nuid(&session.runtime.random), body, ..event.clone() };
            let events: Vec<_> = bodies?.into_iter().map(event).collect();
            if self.stream {
                send_stream(&mut session, events, &mut sent).await?;
                continue;
            }
            for event in events {
                if sent.add() {
                    session.print(false, &EventView::sent(&event), &event.body)?;
                }
                let result = await_response(&session.runtime, Duration::ZERO, session.client.send_event(event)).await?;
                check_error(!result.sent, &result.error)?;
            }
        }
        Ok(CommandOutcome::Done)
    }
}

async fn send_stream(session: &mut Session, events: Vec<proto::Event>, sent: &mut SentCount) -> Result<(), Failure> {
    for event in &events {
        if sent.add() {
            session.print(false, &EventView::sent(event), &event.body)?;
        }
    }
    let call = session.client.send_events_stream(stream::iter(events));
    let mut results = await_response(&session.runtime, Duration::ZERO, call).await?;
    // The broker responds only to rejected events. A clean end of the stream means that all were accepted.
    match results.next().await {
        None => Ok(()),
        Some(Ok(result)) => Err(Failure::Failed(result.error)),
        Some(Err(status)) => Err(status_failure(&status)),
    }
}

impl ReceiveEvents {
    async fn run(self, session: Session) -> Result<CommandOutcome, Failure> {
        let subscribe = proto::Subscribe {
            subscribe_type_data: SubscribeType::Events.into(),
            client_id: session.connection.client_id(),
            channel: self.channel,
            group: self.group,
            ..proto::Subscribe::default()
        };
        let mut client = session.client.clone();
        let call = async || client.subscribe_to_events(subscribe.clone()).await;
        let mut events = Subscription::new(&session.runtime, call).await?;
        session.print_status(format_args!("Waiting for 'events' messages..."));
        let clock = &session.runtime.clock;
        let deadline = self.timeout.map(|time| clock.now() + time);
        hints::explain(&session, Kind::Events, &subscribe.channel, None).await;

        let mut remaining = self.messages;
        while remaining != Some(0) {
            let event = match deadline {
                None => events.next().await,
                Some(deadline) => match clock.timeout_at(deadline, events.next()).await {
                    Ok(event) => event,
                    Err(_) => {
                        return Ok(if remaining.is_none() {
                            CommandOutcome::Done
                        } else {
                            CommandOutcome::NothingReceived
                        });
                    }
                },
            };
            let event = event?;
            session.print(self.raw, &EventView::received(&event), &event.body)?;
            remaining = remaining.map(|remaining| remaining - 1);
        }
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> EventsCommand {
        crate::flags::tests::parse::<Events>(line).unwrap().command
    }

    #[test]
    fn every_alias_of_the_kubemq_tool_is_accepted() {
        for alias in ["receive", "r", "rec", "subscribe", "sub"] {
            assert!(matches!(parse(&format!("events {alias} a.* -g g")), EventsCommand::Receive(_)));
        }
        for alias in ["attach", "a", "att", "at"] {
            assert!(matches!(parse(&format!("events {alias} all -e x")), EventsCommand::Attach(_)));
        }
        assert!(matches!(parse("events s a b -m 3 --metadata meta -s"), EventsCommand::Send(_)));
    }
}
