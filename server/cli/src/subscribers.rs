//! `kubemq subscribers`: shows and moves the saved offsets in a channel of stored events.

use std::process::ExitCode;

use kubemq_api::{Reset, ResetResult, ResetTarget, Subscriber, SubscriberType};
use serde_json::{Value, json};

use crate::client::Connection;
use crate::flags::api_time;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, units};

/// Show and move the offsets of the subscribers of stored events
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq subscribers list prices
  kubemq subscribers reset prices --group billing --to first
  kubemq subscribers reset prices --client shop --to 2026-01-31T12:00:00Z
  kubemq subscribers delete prices --group retired

For a group, these commands cover all partitions of a topic.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Subscribers {
    #[command(subcommand)]
    command: SubscribersCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum SubscribersCommand {
    /// List a channel's clients and consumer groups with their offsets and lag
    #[command(visible_alias = "l")]
    List {
        /// The channel of stored events
        channel: String,
    },
    /// Move an offset; running subscribers reconnect and continue there
    Reset {
        #[command(flatten)]
        offset: Offset,
        /// The next event to receive: a sequence, a time as for `browse --from`, `first`, or `last` to skip all stored
        /// events
        #[arg(long, value_name = "POSITION")]
        to: String,
        /// Only show what would change
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a saved offset
    Delete(Offset),
}

/// The offset to change.
#[derive(Debug, clap::Args)]
struct Offset {
    /// The channel of stored events
    channel: String,
    /// The consumer group whose offset it is
    #[arg(long, value_name = "NAME", required_unless_present = "client", conflicts_with = "client")]
    group: Option<String>,
    /// The client whose offset it is
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Do not ask for confirmation, even on a terminal
    #[arg(long)]
    yes: bool,
}

impl Subscribers {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                SubscribersCommand::List { channel } => list(&channel, broker).await?,
                SubscribersCommand::Reset { offset, to, dry_run } => offset.reset(to, dry_run, broker).await?,
                SubscribersCommand::Delete(offset) => offset.delete(broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

fn list_path(channel: &str) -> String {
    format!("/api/v1/channels/events_store/{}/subscribers", encode(channel))
}

fn type_name(kind: SubscriberType) -> &'static str {
    match kind {
        SubscriberType::Client => "client",
        SubscriberType::Group => "group",
    }
}

async fn list(channel: &str, broker: &Management) -> Result<(), Failure> {
    let all: Vec<Subscriber> = broker.list(&list_path(channel), usize::MAX).await?;
    let header = ["NAME", "TYPE", "SEQUENCE", "LAG", "MEMBERS"];

    Ok(output::items(broker.output(), &all, &header, "the channel has no subscribers", |it| {
        let sequence = if it.partitions.is_some() { "-".to_owned() } else { it.sequence.to_string() };

        vec![it.name.clone(), type_name(it.kind).to_owned(), sequence, it.lag.to_string(), it.members.to_string()]
    })?)
}

impl Offset {
    /// Returns the type and the name of the subscriber.
    fn subscriber(&self) -> (&'static str, &str) {
        match &self.group {
            Some(group) => (type_name(SubscriberType::Group), group),
            None => (type_name(SubscriberType::Client), self.client.as_deref().unwrap_or_default()),
        }
    }

    fn path(&self) -> String {
        let (kind, name) = self.subscriber();
        format!("{}/{kind}/{}", list_path(&self.channel), encode(name))
    }

    async fn reset(&self, to: String, is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let to = to.parse().map_or_else(|_| ResetTarget::Named(api_time(&to)), ResetTarget::Sequence);
        let (path, preview) = (self.path(), Reset { to, dry_run: true });
        let result: ResetResult = broker.send(Method::PUT, &path, &preview).await?;
        if let ResetTarget::Sequence(sequence) = preview.to
            && result.after.partitions.is_none()
            && sequence.saturating_sub(1) > result.after.sequence
        {
            output::note(format_args!(
                "warning: {sequence} is read as a sequence, and is beyond the last event; write a time as \
                 2026-01-31T12:00:00Z"
            ));
        }

        if is_dry_run {
            let text = format!("This would move {}.", self.describe(&result, "would"));
            return Ok(output::result(broker.output(), &result, text)?);
        }

        output::announce(&format!("This will move {}.", self.describe(&result, "will")), self.yes)?;
        let result: ResetResult = broker.send(Method::PUT, &path, &Reset { dry_run: false, ..preview }).await?;

        let text = match result.after.partitions {
            Some(_) => format!("The group now has a lag of {}.", result.after.lag),
            None => format!("The offset is now {}, with a lag of {}.", result.after.sequence, result.after.lag),
        };
        Ok(output::result(broker.output(), &result, text)?)
    }

    fn describe(&self, ResetResult { before, after }: &ResetResult, modal: &str) -> String {
        let (kind, name) = self.subscriber();
        let subject = format!("the {kind} '{name}' in {}", self.location(after));

        // The group may move forward in one partition and back in another, so only the lag is certain.
        if after.partitions.is_some() {
            return format!("{subject}, so its lag {modal} go from {} to {}", before.lag, after.lag);
        }

        let events = units::count(before.lag.abs_diff(after.lag), "event");
        let effect = if after.lag < before.lag { format!("skip {events}") } else { format!("receive {events} again") };

        format!("{subject} from sequence {} to {}, so it {modal} {effect}", before.sequence, after.sequence)
    }

    fn location(&self, offset: &kubemq_api::Offset) -> String {
        match offset.partitions {
            Some(count) => format!("{} of '{}'", units::count(count, "partition"), self.channel),
            None => format!("'{}'", self.channel),
        }
    }

    async fn delete(&self, broker: &Management) -> Result<(), Failure> {
        let (kind, name) = self.subscriber();
        let preview = format!("{}?dryRun=true", self.path());
        let found: kubemq_api::Offset = broker.send(Method::DELETE, &preview, &json!({})).await?;

        let location = self.location(&found);
        let lag = units::count(found.lag, "event");
        let plan =
            format!("This will delete the offset of the {kind} '{name}', which has not received {lag} in {location}.");
        output::announce(&plan, self.yes)?;

        broker.send::<Value>(Method::DELETE, &self.path(), &json!({})).await?;
        Ok(output::result(broker.output(), &json!({"deleted": name, "type": kind}), "The offset was deleted.")?)
    }
}
