//! `kubemq queues receive`: a message is removed from the queue only after it has been printed.

use std::time::Duration;

use kubemq_broker::Kind;

use super::consumer::Consumer;
use super::{MAX_RECEIVE_MESSAGES, Session};
use crate::flags::{integer, time};
use crate::hints;
use crate::output::{CommandOutcome, Failure};
use crate::reconnect::retry;

/// Receive messages from a queue and remove them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues receive orders
  kubemq queues receive orders --messages 100 --wait-timeout 10s
  kubemq queues receive orders --watch --output json | jq .body_json
  kubemq queues receive photos --raw > photo.jpg

A message is removed after it has been printed. If printing fails, because the
disk is full or the pipe is closed, the message stays in the queue.

Exits with code 3 if no message arrives.")]
pub(super) struct Receive {
    /// The queue
    channel: String,
    /// Max number of messages to receive
    #[arg(short, long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<i32>("messages", 1..=i32::MAX))]
    messages: i32,
    /// How long to wait for them
    #[arg(short = 't', long, value_name = "TIME", default_value = "2s", value_parser = time(Duration::ZERO..=Duration::MAX))]
    wait_timeout: Duration,
    /// Keep receiving until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Print the messages without acking them, so that they return to the queue
    #[arg(long, conflicts_with = "watch")]
    no_ack: bool,
    /// Print only the bodies, byte for byte
    #[arg(long)]
    raw: bool,
}

impl Receive {
    pub(super) async fn run(&self, session: &Session) -> Result<CommandOutcome, Failure> {
        let Self { channel, messages, wait_timeout, .. } = self;
        if self.watch {
            session.print_status(format_args!("Watching '{channel}' 'queues' channel, until interrupted..."));
            return self.watch(session).await;
        }
        session.print_status(format_args!(
            "Pulling {messages} messages from '{channel}' 'queues' channel, waiting for {wait_timeout:?}..."
        ));
        let mut consumer = session.consumer(channel);
        let received = self.receive(session, &mut consumer).await;
        // Settle the messages that were printed, even if an error occurred afterward.
        let settled = consumer.finish().await;
        let received = received?;
        settled?;
        if received > 0 {
            return Ok(CommandOutcome::Done);
        }
        session.print_status(format_args!("No new messages in queue"));
        hints::explain(session, Kind::Queue, channel, None).await;
        Ok(CommandOutcome::NothingReceived)
    }

    /// Returns the number of messages received.
    async fn receive(&self, session: &Session, consumer: &mut Consumer) -> Result<i32, Failure> {
        let clock = &session.runtime.clock;
        let deadline = clock.now() + self.wait_timeout;
        // Start with one message and double the batch size each time. The process that reads our output may exit after
        // the first message, and any acked messages still in the pipe would then be lost.
        let (mut received, mut batch_size) = (0, 1);
        while received < self.messages {
            let max_items = batch_size.min(self.messages - received);
            let messages = consumer.get(max_items, deadline.since(clock.now())).await?;
            for message in &messages {
                session.show(message, self.raw)?;
                if !self.no_ack {
                    consumer.settle(message).await;
                }
            }
            let count = i32::try_from(messages.len()).unwrap_or(i32::MAX);
            received = received.saturating_add(count);
            // A response that reaches the size limit returns before the wait is over, so a short response alone does
            // not mean that the queue is empty.
            if count < max_items && clock.now() >= deadline {
                break;
            }
            batch_size = (batch_size * 2).min(MAX_RECEIVE_MESSAGES);
        }
        Ok(received)
    }

    /// Receives one message at a time, so that each is printed as soon as it arrives.
    async fn watch(&self, session: &Session) -> Result<CommandOutcome, Failure> {
        let wait = self.wait_timeout.max(Duration::from_secs(1));
        let mut consumer = session.consumer(&self.channel);
        // The first Get does not wait, so that an invalid request fails immediately. Later errors are retried.
        let mut received = consumer.get(1, Duration::from_millis(1)).await?;
        if received.is_empty() {
            hints::explain(session, Kind::Queue, &self.channel, None).await;
        }

        loop {
            for message in &received {
                if let Err(error) = session.show(message, self.raw) {
                    consumer.finish().await?;
                    return Err(error.into());
                }
                consumer.settle(message).await;
            }
            received = match consumer.get(1, wait).await {
                Ok(received) => received,
                Err(cause) => {
                    let reconnect = async || {
                        consumer = session.consumer(&self.channel);
                        consumer.get(1, wait).await
                    };
                    retry(&session.runtime, cause, reconnect).await?
                }
            };
        }
    }
}
