//! `kubemq queues keys`: the backlog of each key of a queue.

use kubemq_api::{ChannelDetails, QueueKey};

use crate::browse::restriction;
use crate::management::{Management, encode};
use crate::output::{self, CommandOutcome, Failure, units};

/// The max number of characters of a key that a table shows.
const MAX_KEY_CHARACTERS: usize = 60;

/// List the keys of a queue, with their backlogs and what holds them back
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues keys hooks
  kubemq queues keys hooks --queue-key acme --output json

A queue has keys under the rule fairBy or orderBy. Paused keys come first, and
then those with the most messages. Delayed messages do not count.")]
pub(super) struct Keys {
    /// The queue
    channel: String,
    /// Only this key
    #[arg(long, value_name = "KEY")]
    queue_key: Option<String>,
    /// The max number of keys
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

impl Keys {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let path = format!("/api/v1/channels/queues/{}", encode(&self.channel));
        let query = self.queue_key.as_deref().map(|key| format!("?key={}", encode(key))).unwrap_or_default();
        let keys: Vec<QueueKey> = broker.list(&format!("{path}/keys{query}"), self.limit as usize).await?;
        let queue: ChannelDetails = broker.get(&path).await?;

        let header = ["KEY", "BACKLOG", "IN FLIGHT", "OLDEST", "WAITS UNTIL", "LIMITED BY"];
        output::items(broker.output(), &keys, &header, "no keys were found", |key| row(key, &queue.now))?;

        if self.queue_key.is_none() && keys.len() == self.limit as usize {
            output::note(format_args!("there may be more keys; raise --limit, or look one up with --queue-key"));
        }
        if let Some(time) = &queue.channel.wait_until {
            output::note(format_args!("the whole queue waits until {}", units::time(time)));
        }
        Ok(CommandOutcome::Done)
    }
}

fn row(key: &QueueKey, now: &str) -> Vec<String> {
    let text = match key.key.as_deref() {
        None if key.keyless => "(no key assigned)".to_owned(),
        None => "(unknown)".to_owned(),
        Some("") => "(none)".to_owned(),
        Some(text) => units::shorten(text, MAX_KEY_CHARACTERS),
    };

    vec![
        text,
        key.backlog.to_string(),
        key.in_flight.to_string(),
        key.oldest_at.as_ref().and_then(|time| units::age(time, now)).unwrap_or_default(),
        key.wait_until.as_deref().map(units::time).unwrap_or_default(),
        key.limited_by.map(restriction).unwrap_or_default().to_owned(),
    ]
}
