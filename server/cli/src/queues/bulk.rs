//! `kubemq queues redrive|move|remove`: start a job on the matching messages of a queue, and follow it.

use kubemq_api::{Job, JobAction, JobPreview, NewJob};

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
  kubemq queues remove orders --sequence 42 --yes")]
pub(super) struct Remove {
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
        self.flags.run(JobAction::Redrive, self.channel, self.to, broker).await
    }
}

impl Move {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        self.flags.run(JobAction::Move, self.channel, Some(self.to), broker).await
    }
}

impl Remove {
    pub(super) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        self.flags.run(JobAction::Delete, self.channel, None, broker).await
    }
}

impl JobFlags {
    async fn run(
        self,
        action: JobAction,
        channel: String,
        to: Option<String>,
        broker: &Management,
    ) -> Result<CommandOutcome, Failure> {
        let (filter, sequences) = (self.selection.filter()?, Some(self.sequences).filter(|all| !all.is_empty()));
        let (text, limit, rate) = (self.selection.text, self.limit, self.rate);
        let job = NewJob { action, channel, to, filter, text, sequences, limit, rate };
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
            let needs_origin =
                if job.action == JobAction::Redrive && job.to.is_none() { " and has an origin" } else { "" };
            let text = format!("No message in '{}' matches{needs_origin}, so nothing was changed.", job.channel);
            output::result(broker.output(), &preview, text)?;
            return Ok(CommandOutcome::NothingReceived);
        }
        output::announce(&format!("This will {plan}."), self.yes)?;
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
        (None, _) => String::new(),
    };
    let (bound, total) = (if preview.exact { "" } else { "at least " }, units::count(preview.total, "message"));
    format!("{} {bound}{} of the {total} in '{}'{target}", jobs::verb(job.action), preview.count, job.channel)
}
