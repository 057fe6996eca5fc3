//! `kubemq schedules`: lists, defines, pauses and deletes the schedules that send messages at fixed times.

use std::process::ExitCode;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{
    BindingOrigin, ChannelKind, MessagePolicy, NewMessage, NewSchedule, Schedule, ScheduleSpec, ScheduleState,
    SentMessage,
};
use serde_json::json;

use crate::body::{parse_tag, read_body};
use crate::client::Connection;
use crate::definitions::{self, Definition, Mode};
use crate::flags::integer;
use crate::management::{self, Management};
use crate::output::{self, CommandOutcome, Failure, Format};

/// Send messages at the times of a cron expression
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq schedules
  kubemq schedules set nightly '30 2 * * *' reports run --zone Europe/Berlin
  kubemq schedules fire nightly
  kubemq schedules pause nightly
  kubemq schedules delete nightly

The leader sends each tick once. Changes need an admin.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Schedules {
    #[command(subcommand)]
    command: Option<SchedulesCommand>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum SchedulesCommand {
    /// List the schedules with their last and next ticks; this is the default
    #[command(visible_alias = "l")]
    List,
    /// Show everything about a schedule
    Show {
        /// The name of the schedule
        name: String,
    },
    Set(Box<Set>),
    /// Send a schedule's message now; its ticks come as they would have
    Fire {
        /// The name of the schedule
        name: String,
    },
    /// Stop a schedule from firing; the ticks in the meantime are not sent later
    Pause {
        /// The name of the schedule
        name: String,
    },
    /// Let a paused schedule fire again
    Resume {
        /// The name of the schedule
        name: String,
    },
    /// Delete a schedule; the messages that it has sent stay
    Delete {
        /// The name of the schedule
        name: String,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// Create a schedule, or replace its whole definition
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq schedules set nightly '30 2 * * *' reports run --zone Europe/Berlin
  kubemq schedules set poll '*/5 * * * *' polls @poll.json --expiration 5m
  kubemq schedules set clock @hourly hours tick --kind events_store
  kubemq schedules set payday '0 9 L * *' payroll run --dry-run")]
struct Set {
    /// The name of the schedule
    name: String,
    /// Minute, hour, day of the month, month and day of the week, in quotes
    cron: String,
    /// The channel
    channel: String,
    /// The body: text, @FILE to read a file now, or - to read standard input (use @@ for text that starts with @)
    body: String,
    /// The IANA time zone of the expression, such as Europe/Berlin; UTC by default
    #[arg(short, long)]
    zone: Option<String>,
    /// The kind of the channel
    #[arg(long, default_value = "queues", value_parser = ["queues", "events_store"])]
    kind: String,
    /// Metadata text to send with the body
    #[arg(short, long, default_value = "", hide_default_value = true)]
    metadata: String,
    /// Add a tag (can be repeated)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// TTL of each queue message; 0 means that it never expires
    #[arg(short, long, value_name = "TIME", default_value = "0", value_parser = crate::flags::ttl::<u32>(0..=u32::MAX))]
    expiration: u32,
    /// Max number of times that a queue message may be received; 0 uses the broker's limit
    #[arg(short = 'r', long, value_name = "TIMES", default_value_t = 0, value_parser = integer::<u32>("times", 0..=u32::MAX))]
    max_receive: u32,
    /// The queue that gets a message once it reaches its receive limit
    #[arg(short = 'q', long, value_name = "CHANNEL", default_value = "", hide_default_value = true)]
    dead_letter_queue: String,
    /// Check the definition and show its next tick, but change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Schedules {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command.unwrap_or(SchedulesCommand::List) {
                SchedulesCommand::List => list(&broker.list("/api/v1/schedules", usize::MAX).await?, broker.output())?,
                SchedulesCommand::Show { name } => named(&name, broker).show().await?,
                SchedulesCommand::Set(set) => set.run(broker).await?,
                SchedulesCommand::Fire { name } => fire(&name, broker).await?,
                SchedulesCommand::Pause { name } => control(&name, "pause", broker).await?,
                SchedulesCommand::Resume { name } => control(&name, "resume", broker).await?,
                SchedulesCommand::Delete { name, yes } => delete(&name, yes, broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

impl Set {
    async fn run(&self, broker: &Management) -> Result<(), Failure> {
        let mode = Mode { is_dry_run: self.dry_run, revision: None };
        let schedule: Schedule = named(&self.name, broker).put(&NewSchedule { spec: self.spec()? }, mode).await?;
        let note = if self.dry_run { " This was a dry run." } else { "" };
        Ok(output::result(broker.output(), &schedule, format_args!("{}{note}", summary(&schedule)))?)
    }

    fn spec(&self) -> Result<ScheduleSpec, Failure> {
        let bytes = read_body(&self.body)?;
        let body = std::str::from_utf8(&bytes).ok().map(str::to_owned);
        let policy = MessagePolicy {
            expiration_seconds: self.expiration,
            delay_seconds: 0,
            max_receive_count: self.max_receive,
            dead_letter_queue: self.dead_letter_queue.clone(),
        };
        let message = NewMessage {
            id: None,
            metadata: self.metadata.clone(),
            tags: self.tags.iter().cloned().collect(),
            body_base64: body.is_none().then(|| STANDARD.encode(&bytes)),
            body,
            policy: Some(policy).filter(|policy| *policy != MessagePolicy::default()),
            partition_hints: None,
        };
        Ok(ScheduleSpec {
            cron: self.cron.clone(),
            zone: self.zone.clone(),
            kind: if self.kind == "queues" { ChannelKind::Queues } else { ChannelKind::EventsStore },
            channel: self.channel.clone(),
            message,
            paused: false,
        })
    }
}

fn named<'a>(name: &str, broker: &'a Management) -> Definition<'a> {
    Definition::new(broker, "schedules", name)
}

fn list(schedules: &[Schedule], format: Format) -> std::io::Result<()> {
    let header = ["NAME", "STATE", "CRON", "ZONE", "CHANNEL", "LAST TICK", "NEXT TICK", "SOURCE", "ERROR"];
    output::items(format, schedules, &header, "there are no schedules", |schedule| {
        let Schedule { name, spec, source, shadowed, status, .. } = schedule;
        vec![
            name.clone(),
            state(status.state).to_owned(),
            spec.cron.clone(),
            spec.zone.as_deref().unwrap_or("UTC").to_owned(),
            format!("{}/{}", spec.kind.name(), spec.channel),
            status.last_tick.clone().unwrap_or_default(),
            status.next_tick.clone().unwrap_or_default(),
            definitions::source(*source, *shadowed).to_owned(),
            status.error.clone().or_else(|| status.warning.clone()).unwrap_or_default(),
        ]
    })
}

async fn control(name: &str, action: &str, broker: &Management) -> Result<(), Failure> {
    let schedule: Schedule = named(name, broker).post(action, &json!({})).await?;
    Ok(output::result(broker.output(), &schedule, summary(&schedule))?)
}

async fn fire(name: &str, broker: &Management) -> Result<(), Failure> {
    let fired: SentMessage = named(name, broker).post("fire", &json!({})).await?;
    let text = if fired.duplicate {
        format!("Nothing was stored: the message of schedule {name} is a duplicate under its channel's dedupBy rule.")
    } else {
        format!("Schedule {name} sent the message {}.", fired.id)
    };
    Ok(output::result(broker.output(), &fired, text)?)
}

async fn delete(name: &str, is_confirmed: bool, broker: &Management) -> Result<(), Failure> {
    let Schedule { spec, source, revision, .. } = named(name, broker).delete(Mode::DRY_RUN).await?;
    let plan = match source {
        BindingOrigin::Api => format!("This will delete the schedule {name} ({} to {}).", spec.cron, spec.channel),
        BindingOrigin::File => format!("This will delete the unused definition of {name}; the one in a file stays."),
    };
    output::announce(&plan, is_confirmed)?;
    named(name, broker).delete::<Schedule>(Mode::at(revision)).await?;
    Ok(output::result(broker.output(), &json!({"deleted": name}), format_args!("Schedule {name} is deleted."))?)
}

fn summary(Schedule { name, status, .. }: &Schedule) -> String {
    let reason = status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    let next = status.next_tick.as_ref().map(|due| format!(" Its next tick is due at {due}.")).unwrap_or_default();
    let warning = status.warning.as_ref().map(|warning| format!(" Warning: {warning}.")).unwrap_or_default();
    format!("Schedule {name} is {}{reason}.{next}{warning}", state(status.state))
}

fn state(state: ScheduleState) -> &'static str {
    match state {
        ScheduleState::Active => "active",
        ScheduleState::Paused => "paused",
        ScheduleState::Waiting => "waiting",
    }
}
