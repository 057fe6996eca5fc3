//! `kubemq queues info|purge|cancel|delete`: commands that manage a queue.

use std::time::Duration;

use kubemq_api::Cancellation;
use kubemq_broker::Kind;
use kubemq_proto::kubemq as proto;

use super::{Session, queue_stats, seconds};
use crate::channels;
use crate::client::{await_response, check_error};
use crate::flags::integer;
use crate::hints;
use crate::output::{self, CommandOutcome, Failure, Format, units};

/// Show a queue's statistics
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kubemq queues info orders

Exits with code 3 if the queue does not exist.")]
pub(super) struct Info {
    /// The queue
    channel: String,
}

/// Remove all waiting messages from a queue, except those that are delayed or in flight
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues purge orders
  kubemq queues purge orders --yes")]
pub(super) struct Purge {
    /// The queue
    channel: String,
    /// How long to wait for the broker
    #[arg(short, long, value_name = "TIME", default_value = "2s", value_parser = integer::<i32>("seconds", 0..=i32::MAX))]
    wait: i32,
    /// Do not ask for confirmation, even on a terminal
    #[arg(long)]
    pub(super) yes: bool,
}

/// Cancel a delayed message by its key
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  kubemq queues cancel reminders order-17

The queue needs a rule with delayKey. Exits with code 3 if no delayed message
has this key: it was already released, or never sent.")]
pub(super) struct Cancel {
    /// The queue
    channel: String,
    /// The value of the tag that the queue's delayKey rule names
    #[arg(value_name = "KEY")]
    delay_key: String,
}

/// Delete a queue and all its messages
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues delete orders
  kubemq queues delete orders --yes")]
pub(super) struct Delete {
    /// The queue
    channel: String,
    /// Do not ask for confirmation, even on a terminal
    #[arg(long)]
    yes: bool,
}

impl Info {
    pub(super) async fn run(&self, session: &Session) -> Result<CommandOutcome, Failure> {
        let Some(queue) = session.queue(&self.channel).await? else { return Ok(CommandOutcome::NothingReceived) };
        // These counts are unavailable if the broker cannot list channels.
        let postponed = channels::postponed(session, "").await.ok();
        let postponed = postponed.map(|all| all.get(&queue.name).copied().unwrap_or_default());
        output::show(session.connection.output, &queue_stats(&queue, postponed))?;
        Ok(CommandOutcome::Done)
    }
}

impl Purge {
    pub(super) async fn run(self, session: &Session) -> Result<CommandOutcome, Failure> {
        if let Some(queue) = session.queue(&self.channel).await?
            && !self.yes
        {
            output::confirm(format_args!("Remove all {} messages from the queue '{}'?", queue.waiting, queue.name))?;
        }

        // A policy may hide the queue. The broker then rejects the call, instead of this command reporting success.
        let mut client = session.client.clone();
        let call = client.ack_all_queue_messages(proto::AckAllQueueMessagesRequest {
            client_id: session.connection.client_id(),
            channel: self.channel.clone(),
            wait_time_seconds: self.wait,
            ..Default::default()
        });
        let response = await_response(&session.runtime, seconds(self.wait), call).await?;
        check_error(response.is_error, &response.error)?;

        let removed = response.affected_messages;
        match session.connection.output {
            Format::Table => output::line(format_args!("Removed {removed} messages"))?,
            Format::Json => output::json(&serde_json::json!({ "acked": removed }))?,
        }

        Box::pin(self.note_remaining(session)).await;
        Ok(CommandOutcome::Done)
    }

    /// Says which messages the purge has left.
    async fn note_remaining(&self, session: &Session) {
        let name = &self.channel;
        let Ok(queues) = channels::postponed(session, "").await else {
            return output::note(format_args!(
                "could not check whether the queue has delayed messages or any in flight"
            ));
        };
        let Some(queue) = queues.get(name) else { return };

        if queue.delayed > 0 {
            let messages = units::count(queue.delayed.unsigned_abs(), "delayed message");
            output::note(format_args!("the queue still has {messages}; use `kubemq queues remove {name} --delayed`"));
        }

        if let Some(count) = queue.in_flight.filter(|count| *count > 0) {
            output::note(format_args!("the queue still has {} in flight", units::count(count, "message")));
        }
    }
}

impl Cancel {
    pub(super) async fn run(&self, session: &Session) -> Result<CommandOutcome, Failure> {
        let tags = [
            ("channel_type", Kind::Queue.name()),
            ("channel", self.channel.as_str()),
            ("key", self.delay_key.as_str()),
        ];
        let body = channels::request(session, "cancel-delayed", &tags).await?;
        let result: Cancellation = serde_json::from_slice(&body)
            .map_err(|error| Failure::Failed(format!("the broker's response is not as expected: {error}")))?;
        let text = if result.cancelled { "The message is canceled" } else { "No delayed message has this key" };
        output::result(session.connection.output, &result, text)?;
        Ok(if result.cancelled { CommandOutcome::Done } else { CommandOutcome::NothingReceived })
    }
}

impl Delete {
    pub(super) async fn run(&self, session: &Session) -> Result<CommandOutcome, Failure> {
        channels::delete(session, Kind::Queue, &self.channel, self.yes).await
    }
}

impl Session {
    /// Returns a queue's statistics. If the queue does not exist, prints a note and returns `None`.
    async fn queue(&self, name: &str) -> Result<Option<proto::QueueInfo>, Failure> {
        let mut client = self.client.clone();
        let request = proto::QueuesInfoRequest { queue_name: name.to_owned(), ..Default::default() };
        let info =
            await_response(&self.runtime, Duration::ZERO, client.queues_info(request)).await?.info.unwrap_or_default();
        let queue = info.queues.into_iter().find(|queue| queue.name == name);
        if queue.is_none() {
            output::note(format_args!("there is no queue '{name}' that this client may see"));
            hints::explain(self, Kind::Queue, name, None).await;
        }
        Ok(queue)
    }
}
