//! `kubemq queues correct`: replaces a message with a corrected one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{CorrectedMessage, Correction, Message};

use crate::body::{parse_tag, read_body};
use crate::management::{Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure};

/// Change a waiting message, or change a dead letter and return it to work
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues correct orders.dead 42 @order.json
  kubemq queues correct orders.dead 42 --tag region=eu --to orders-eu

The corrected message is stored at the tail and the original is removed in one
step. It keeps its id, its policy, its due time and whatever you do not change.")]
pub(super) struct Correct {
    /// The queue that holds the message
    channel: String,
    /// The sequence of the message, or what `browse --delayed` shows in its place
    #[arg(value_parser = parse_sequence)]
    sequence: String,
    /// The new body: text, @FILE to read a file, or - to read standard input
    body: Option<String>,
    /// The new metadata
    #[arg(short, long)]
    metadata: Option<String>,
    /// Add or replace a tag (can be repeated)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// Send it to this queue instead of its own, or a dead letter's origin
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
}

impl Correct {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let Self { channel, sequence, body, metadata, tags, to } = self;
        let state = if sequence.contains('-') { "delayed" } else { "messages" };
        let path = format!("/api/v1/channels/queues/{}/{state}/{sequence}", encode(&channel));
        let body_base64 = body.as_deref().map(read_body).transpose()?.map(|body| STANDARD.encode(body));
        let mut correction = Correction { to, metadata, body_base64, ..Correction::default() };
        if !tags.is_empty() {
            let original: Message = broker.get(&path).await?;
            correction.tags = Some(original.tags.into_iter().chain(tags).collect());
        }

        let corrected: CorrectedMessage = broker.send(Method::POST, &format!("{path}/correct"), &correction).await?;
        let text = match &corrected.queue {
            queue if *queue == channel => format!("Replaced the message in '{channel}'."),
            queue => format!("Stored the corrected message in '{queue}' and removed it from '{channel}'."),
        };
        output::result(broker.output(), &corrected, text)?;
        Ok(CommandOutcome::Done)
    }
}

fn parse_sequence(text: &str) -> Result<String, String> {
    let is_valid = text.splitn(2, '-').all(|number| number.parse::<u64>().is_ok());
    if is_valid { Ok(text.to_owned()) } else { Err("expected a sequence, as `queues browse` shows it".to_owned()) }
}
