//! `kubemq queues redrive|move|remove|deliver`: start a job on the matching messages of a queue, and follow it.

use kubemq_api::{BrowseState, Job, JobAction, JobPreview, NewJob};

use crate::flags::integer;
use crate::jobs;
use crate::management::{Management, Method};
use crate::output::{self, CommandOutcome, Failure, Format, Progress, units};
use crate::selection::Selection;

/// Return dead letters to the queues that they came from
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues redrive orders.dead-letters
  kubemq queues redrive orders.dead-letters --tag region=eu --rate 100
  kubemq queues redrive orders.dead-letters --sequence 42 --to orders --yes

Each message gets its receive count reset and its policy restored.")]
pub(super) struct Redrive {
    /// The queue that holds the dead letters
    channel: String,
    /// Send them to this queue instead of their origins
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    #[command(flatten)]
    flags: JobFlags,
}

/// Move messages to another queue
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues move orders orders-eu --tag region=eu
  kubemq queues move orders parked --limit 1000 --detach")]
pub(super) struct Move {
    /// The queue that holds the messages
    channel: String,
    /// The queue to move them to
    to: String,
    #[command(flatten)]
    flags: JobFlags,
}

/// Delete the matching messages of a queue
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues remove orders --tag test=true --dry-run
  kubemq queues remove orders --sequence 42 --yes
  kubemq queues remove reminders --delayed --tag customer=17

Exits with code 1 if a match could not be removed, such as one in flight, and
with code 3 if no message matches.")]
pub(super) struct Remove {
    /// The queue
    channel: String,
    /// Delete messages that are not due yet, instead of stored ones
    #[arg(long, conflicts_with = "sequences")]
    delayed: bool,
    #[command(flatten)]
    flags: JobFlags,
}

/// Deliver the matching delayed messages of a queue now
#[derive(Debug, clap::Args)]
#[command(mut_arg("sequences", |it| it.hide(true)), after_help = "Examples:
  kubemq queues deliver reminders --dry-run
  kubemq queues deliver reminders --tag customer=17 --yes
  kubemq queues deliver reminders --rate 100")]
pub(super) struct Deliver {
    /// The queue
    channel: String,
    #[command(flatten)]
    flags: JobFlags,
}

#[derive(Debug, clap::Args)]
struct JobFlags {
    #[command(flatten)]
    selection: Selection,
    /// Only the messages with these sequences, separated by commas
    #[arg(long = "sequence", value_name = "NUMBER", value_delimiter = ',', help_heading = "Selection")]
    sequences: Vec<u64>,
    /// At most this many messages
    #[arg(long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX), help_heading = "Selection")]
    limit: Option<u64>,
    /// The max number of messages per second
    #[arg(long, value_name = "PER_SECOND", value_parser = integer::<u32>("messages", 1..=u32::MAX))]
    rate: Option<u32>,
    /// Only count the matching messages
    #[arg(long)]
    dry_run: bool,
    /// Print the job and exit, instead of waiting for it
    #[arg(long)]
    detach: bool,
    /// Do not ask for confirmation, even on a terminal
    #[arg(long)]
    yes: bool,
}

impl Redrive {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let job = NewJob { action: JobAction::Redrive, channel: self.channel, to: self.to, ..NewJob::default() };
        self.flags.run(job, broker).await
    }
}

impl Move {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let job = NewJob { action: JobAction::Move, channel: self.channel, to: Some(self.to), ..NewJob::default() };
        self.flags.run(job, broker).await
    }
}

impl Remove {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let state = self.delayed.then_some(BrowseState::Delayed);
        let job = NewJob { action: JobAction::Delete, channel: self.channel, state, ..NewJob::default() };
        self.flags.run(job, broker).await
    }
}

impl Deliver {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let state = Some(BrowseState::Delayed);
        let job = NewJob { action: JobAction::Deliver, channel: self.channel, state, ..NewJob::default() };
        self.flags.run(job, broker).await
    }
}

impl JobFlags {
    /// Runs `job` on the messages that the flags select.
    async fn run(self, job: NewJob, broker: &Management) -> Result<CommandOutcome, Failure> {
        if self.selection.has_empty_filter() {
            return Err(Failure::Usage("--filter has no condition; leave it out to take all messages".to_owned()));
        }
        let filter = self.selection.filter()?;
        let sequences = Some(self.sequences).filter(|all| !all.is_empty());
        let job = NewJob { filter, text: self.selection.text, sequences, limit: self.limit, rate: self.rate, ..job };
        let mut progress = Progress::default();
        progress.show(format_args!("counting the matching messages"));
        let preview: JobPreview = broker.send(Method::POST, "/api/v1/jobs?dryRun=true", &job).await?;
        progress.clear();
        let plan = plan(&job, &preview);
        if self.dry_run {
            output::result(broker.output(), &preview, format_args!("This would {plan}."))?;
            return Ok(CommandOutcome::Done);
        }
        if preview.exact && preview.count == 0 {
            let needs_origin = if job.action == JobAction::Redrive && job.to.is_none() {
                " and has an origin that can take it back (--to names another queue)"
            } else {
                ""
            };
            let text = format!("No {} in '{}' matches{needs_origin}, so nothing was changed.", noun(&job), job.channel);
            output::result(broker.output(), &preview, text)?;
            return Ok(CommandOutcome::NothingReceived);
        }
        output::announce(&format!("This will {plan}."), self.yes)?;
        // Messages may have come and gone while the user read that.
        let job = NewJob { as_of: preview.as_of, ..job };
        let job: Job = broker.send(Method::POST, "/api/v1/jobs", &job).await?;
        if !self.detach {
            return jobs::follow(job, broker).await;
        }
        match broker.output() {
            Format::Json => output::json(&job)?,
            Format::Table => {
                output::line(format_args!("Started job {0}; `kubemq jobs watch {0}` follows it.", job.id))?
            }
        }
        Ok(CommandOutcome::Done)
    }
}

/// Describes what a job would do, beginning with the verb.
fn plan(job: &NewJob, preview: &JobPreview) -> String {
    let target = match (&job.to, job.action) {
        (Some(to), _) => format!(" to '{to}'"),
        (None, JobAction::Redrive) if preview.count == 1 => " to its origin".to_owned(),
        (None, JobAction::Redrive) => " to their origins".to_owned(),
        (None, JobAction::Deliver) => " now".to_owned(),
        (None, _) => String::new(),
    };
    let bound = if preview.exact { "" } else { "at least " };
    let total = units::count(preview.total, noun(job));
    format!("{} {bound}{} of the {total} in '{}'{target}", jobs::verb(job.action), preview.count, job.channel)
}

fn noun(job: &NewJob) -> &'static str {
    if job.state == Some(BrowseState::Delayed) { "delayed message" } else { "message" }
}
