//! `kubemq queues pause|resume`: stop and restart the deliveries of a queue, or of one of its keys.

use kubemq_api::Channel;
use serde_json::json;

use crate::management::{Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, units};

/// Stop the deliveries of a queue or of one key; sends go on
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues pause orders
  kubemq queues pause hooks --queue-key acme

Consumers stay connected and get no more messages. They can still settle those
that they hold. The pause lasts through restarts, until `kubemq queues resume`.")]
pub(super) struct Pause {
    #[command(flatten)]
    target: Target,
}

/// Let a paused or postponed queue or key deliver again
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues resume orders
  kubemq queues resume hooks --queue-key acme

This also ends the waits that consumers have asked for. A paused key stays
paused until it is resumed with --queue-key.")]
pub(super) struct Resume {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The queue
    channel: String,
    /// Only the messages with this key from the rule fairBy or orderBy
    #[arg(long, value_name = "KEY")]
    queue_key: Option<String>,
}

impl Pause {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        self.target.control("pause", "paused", broker).await
    }
}

impl Resume {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        self.target.control("resume", "resumed", broker).await
    }
}

impl Target {
    async fn control(self, action: &str, result: &str, broker: &Management) -> Result<CommandOutcome, Failure> {
        let name = &self.channel;
        let query = self.queue_key.as_deref().map(|key| format!("?key={}", encode(key))).unwrap_or_default();
        let path = format!("/api/v1/channels/queues/{}/{action}{query}", encode(name));
        let queue: Channel = broker.send(Method::POST, &path, &json!({})).await?;

        let state = if queue.paused { "paused" } else { "delivering" };
        let ready = units::count(queue.ready, "message");
        let mut text = format!("Queue '{name}' is {state}, with {ready} ready and {} in flight.", queue.in_flight);
        if let Some(key) = &self.queue_key {
            text = format!("Key '{key}' is {result}. {text}");
        }
        if queue.paused_keys > 0 {
            text = format!("{text} It has {}.", units::count(queue.paused_keys, "paused key"));
        }

        output::result(broker.output(), &queue, text)?;
        Ok(CommandOutcome::Done)
    }
}
