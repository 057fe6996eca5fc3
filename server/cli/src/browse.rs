//! `kubemq queues browse` and `kubemq events_store browse`: search stored messages without consuming them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{BrowsePage, BrowseStart, BrowseState, ChannelKind, Message, MessageStatus, Restriction};

use crate::flags::{api_time, integer};
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, Format, Progress, units};
use crate::selection::Selection;

/// The max number of matches that the broker returns for one request.
const MAX_PAGE_MESSAGES: usize = 100;
/// How much of a body a table shows, in characters.
const MAX_CELL_CHARACTERS: usize = 48;
/// How much of a reason it shows.
const MAX_REASON_CHARACTERS: usize = 80;

/// Search the stored messages without consuming them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues browse orders.dead-letters
  kubemq queues browse orders --tag region=eu --text espresso
  kubemq queues browse orders --sequence 42
  kubemq events_store browse prices --from 2026-01-31T12:00:00Z --output json

A list cuts bodies at 4 KiB; --sequence shows a whole message, and `export`
writes all matches whole.
Exits with code 3 if no message matches.")]
pub(crate) struct Browse {
    /// The channel
    channel: String,
    /// The max number of messages to show
    #[arg(short, long, value_name = "COUNT", default_value_t = 20, value_parser = integer::<usize>("messages", 1..=1_000_000))]
    messages: usize,
    #[command(flatten)]
    position: Position,
    /// Show the whole message that has this sequence
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["messages", "from", "reverse", "delayed", "record_key", "Selection"])]
    sequence: Option<u64>,
    /// Print only that message's body, byte for byte
    #[arg(long, requires = "sequence")]
    raw: bool,
    #[command(flatten)]
    selection: Selection,
}

/// The flags of a search that jobs do not have.
#[derive(Debug, clap::Args)]
pub(crate) struct Position {
    /// Start at this sequence, or at a time such as 2026-01-31T12:00:00Z, '2026-01-31 12:00' (UTC) or 2h (ago)
    #[arg(long, value_name = "POSITION")]
    from: Option<String>,
    /// Go from newer messages to older ones
    #[arg(long)]
    reverse: bool,
    /// Search the messages that are not due yet
    #[arg(long)]
    delayed: bool,
    /// Only the Kafka records with this key: text, or hexadecimal after 0x
    #[arg(long, value_name = "KEY", help_heading = "Selection")]
    record_key: Option<String>,
}

impl Position {
    pub(crate) fn apply(&self, search: kubemq_api::Browse) -> kubemq_api::Browse {
        let start =
            |text: &String| text.parse().map_or_else(|_| BrowseStart::Time(api_time(text)), BrowseStart::Sequence);
        kubemq_api::Browse {
            from: self.from.as_ref().map(start),
            reverse: self.reverse,
            key: self.record_key.clone(),
            state: if self.delayed { BrowseState::Delayed } else { BrowseState::Stored },
            ..search
        }
    }
}

impl Browse {
    pub(crate) async fn run(&self, kind: ChannelKind, broker: &Management) -> Result<CommandOutcome, Failure> {
        let channel = format!("/api/v1/channels/{}/{}", kind.name(), encode(&self.channel));
        match self.sequence {
            Some(sequence) => self.show(&broker.get(&format!("{channel}/messages/{sequence}")).await?, broker.output()),
            None => self.search(&format!("{channel}/browse"), broker).await,
        }
    }

    fn show(&self, message: &Message, format: Format) -> Result<CommandOutcome, Failure> {
        match (self.raw, &message.body_base64) {
            (false, _) => output::show(format, message)?,
            (true, None) => output::bytes(message.body.as_deref().unwrap_or_default().as_bytes())?,
            (true, Some(body)) => {
                let invalid = |error| Failure::Failed(format!("the broker sent an invalid body: {error}"));
                output::bytes(&STANDARD.decode(body).map_err(invalid)?)?;
            }
        }
        Ok(CommandOutcome::Done)
    }

    async fn search(&self, path: &str, broker: &Management) -> Result<CommandOutcome, Failure> {
        let mut request = self.position.apply(self.selection.search()?);
        let (mut rows, mut found, mut scanned, mut is_stale) = (Vec::new(), 0, 0, false);
        let mut withheld = 0;
        let mut delayed = 0;
        let mut progress = Progress::default();
        loop {
            request.limit = Some((self.messages - found).min(MAX_PAGE_MESSAGES));
            let page: BrowsePage = broker.send(Method::POST, path, &request).await?;
            progress.clear();
            match broker.output() {
                Format::Json => page.items.iter().try_for_each(output::json)?,
                Format::Table => rows.extend(page.items.iter().map(row)),
            }
            (found, scanned, is_stale) = (found + page.items.len(), scanned + page.scanned, is_stale || page.stale);
            withheld = page.withheld.max(withheld);
            delayed = page.delayed.max(delayed);
            (request.from, request.cursor) = (None, page.next);
            if request.cursor.is_none() || found >= self.messages {
                break;
            }
            progress.show(format_args!("searched {scanned} messages, found {found}"));
        }
        management::warn_if_incomplete(is_stale, &[]);
        warn_if_withheld(withheld);
        note_delayed(delayed, "searches");
        if broker.output() == Format::Table {
            let (searched, time) =
                (units::count(scanned, "message"), if self.position.delayed { "DUE" } else { "TIME" });
            if found > 0 {
                output::sparse_table(
                    &["SEQUENCE", time, "ID", "RECEIVED", "STATUS", "ORIGIN", "REASON", "BODY"],
                    &rows,
                )?;
            }
            let rest = if request.cursor.is_some() { " searched so far; raise --messages to see more" } else { "" };
            output::note(format_args!("found {found} in {searched}{rest}"));
        }
        Ok(if found == 0 { CommandOutcome::NothingReceived } else { CommandOutcome::Done })
    }
}

/// Warns that a search has not reached the last events of its channel.
pub(crate) fn warn_if_withheld(count: u64) {
    if count > 0 {
        let events = units::count(count, "event");
        output::note(format_args!(
            "warning: left out {events} in or behind an open transaction; see `kubemq transactions list`"
        ));
    }
}

/// Says that a search of a queue's stored messages has left out its delayed ones.
pub(crate) fn note_delayed(count: u64, verb: &str) {
    if count > 0 {
        let messages = units::count(count, "delayed message");
        output::note(format_args!("the queue also has {messages}, which only --delayed {verb}"));
    }
}

fn row(message: &Message) -> Vec<String> {
    let cell = |text: &str| units::shorten(text, MAX_CELL_CHARACTERS);
    let reason = |text: &String| units::shorten(text, MAX_REASON_CHARACTERS);
    vec![
        message
            .sequence
            .map(|sequence| sequence.to_string())
            .or_else(|| message.delayed_id.clone())
            .unwrap_or_default(),
        units::time(message.due_at.as_ref().unwrap_or(&message.time)),
        cell(&message.id),
        message.receive_count.to_string(),
        status(message).unwrap_or_default(),
        message.origin.clone().unwrap_or_default(),
        message.summary.as_ref().or(message.reason.as_ref()).map(reason).unwrap_or_default(),
        message.body.as_deref().map_or_else(|| format!("({}, binary)", units::size(message.size)), cell),
    ]
}

/// Says what a queue message is waiting for.
fn status(message: &Message) -> Option<String> {
    if let Some(cause) = message.limited_by.map(restriction) {
        let end = message.next_attempt_at.as_deref().map(|time| format!(" until {}", units::time(time)));
        return Some(format!("limited by {cause}{}", end.unwrap_or_default()));
    }

    let status = match (message.status?, &message.holder) {
        (MessageStatus::Ready, _) => "ready".to_owned(),
        (MessageStatus::Delayed, _) => "delayed".to_owned(),
        (MessageStatus::Limited, _) => "limited".to_owned(),
        (MessageStatus::InFlight, None) => "in flight".to_owned(),
        (MessageStatus::InFlight, Some(holder)) => {
            let client = units::shorten(&holder.client_id, MAX_CELL_CHARACTERS);
            format!("held by {client} since {}", units::time(&holder.since))
        }
        (MessageStatus::BehindKey, _) => format!("behind message {}", message.blocked_by?),
        (MessageStatus::BackingOff, _) => format!("next attempt {}", units::time(message.next_attempt_at.as_ref()?)),
    };

    let lease = message.lease_until.as_deref().map(|time| format!(", leased until {}", units::time(time)));
    Some(status + &lease.unwrap_or_default())
}

/// Names a restriction, and a limit as its rule does.
pub(crate) fn restriction(restriction: Restriction) -> &'static str {
    match restriction {
        Restriction::MessageWait => "message wait",
        Restriction::KeyPause => "key pause",
        Restriction::KeyWait => "key wait",
        Restriction::QueueWait => "queue wait",
        Restriction::QueuePause => "queue pause",
        Restriction::MaxInFlightPerKey => "maxInFlightPerKey",
        Restriction::MaxInFlight => "maxInFlight",
        Restriction::MaxDeliveryRatePerKey => "maxDeliveryRatePerKey",
        Restriction::MaxDeliveryRate => "maxDeliveryRate",
    }
}
