//! `kubemq jobs`: lists, follows and cancels the jobs that redrive, move or delete messages.

use std::process::ExitCode;
use std::time::Duration;

use kubemq_api::{BrowseState, Job, JobAction, JobState};
use serde_json::json;

use crate::client::Connection;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, Format, Progress, progress, units};
use crate::reconnect;

/// How long a job is left alone before its progress is first requested.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(25);
/// The interval that this grows to.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// List, follow and cancel the jobs that redrive, move or delete messages
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq jobs
  kubemq jobs watch ID
  kubemq jobs cancel ID

`kubemq queues redrive`, `move`, `remove` and `deliver` start jobs. A job runs
in the broker, and continues after a failover.

Exit codes: 0 success, 1 rejected, unreachable, or the job did not finish,
skipped all matches or could not delete one, 2 usage error.")]
pub struct Jobs {
    #[command(subcommand)]
    command: Option<JobsCommand>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum JobsCommand {
    /// List the running and the recent jobs; this is the default
    #[command(visible_alias = "l")]
    List,
    /// Show everything about a job
    Show {
        /// The id of the job
        id: String,
    },
    /// Show a job's progress until it ends
    Watch {
        /// The id of the job
        id: String,
    },
    /// Stop a job; what it has done stays done
    Cancel {
        /// The id of the job
        id: String,
    },
}

impl Jobs {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command.unwrap_or(JobsCommand::List) {
                JobsCommand::List => list(&broker.list("/api/v1/jobs", usize::MAX).await?, broker.output())?,
                JobsCommand::Show { id } => output::show(broker.output(), &broker.get::<Job>(&path(&id)).await?)?,
                JobsCommand::Watch { id } => return follow(broker.get(&path(&id)).await?, broker).await,
                JobsCommand::Cancel { id } => {
                    let job: Job = broker.send(Method::DELETE, &path(&id), &json!({})).await?;
                    output::result(broker.output(), &job, summary(&job))?;
                }
            }
            Ok(CommandOutcome::Done)
        })
    }
}

fn path(id: &str) -> String {
    format!("/api/v1/jobs/{}", encode(id))
}

fn list(jobs: &[Job], format: Format) -> std::io::Result<()> {
    let header = ["ID", "STATE", "ACTION", "QUEUE", "TO", "DONE", "SKIPPED", "SCANNED", "STARTED", "BY", "ERROR"];
    output::items(format, jobs, &header, "there are no jobs", |job| {
        vec![
            job.id.clone(),
            state(job.state).to_owned(),
            verb(job.spec.action).to_owned(),
            job.spec.channel.clone(),
            job.spec.to.clone().unwrap_or_default(),
            job.done.to_string(),
            job.skipped.to_string(),
            format!("{}/{}", job.scanned, job.total),
            units::time(&job.created_at),
            job.creator.clone(),
            job.error.clone().unwrap_or_default(),
        ]
    })
}

/// Shows a job's progress until it ends, also through a failover, and prints its result.
pub(crate) async fn follow(job: Job, broker: &Management) -> Result<CommandOutcome, Failure> {
    let id = job.id.clone();
    let unwatched = |cause: &dyn std::fmt::Display| {
        Failure::Failed(format!(
            "{cause}; the job continues: see `kubemq jobs watch {id}` and `kubemq jobs cancel {id}`"
        ))
    };

    let job = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => return Err(unwatched(&"interrupted")),
        ended = Box::pin(wait_until_ended(job, broker)) => ended.map_err(|failure| unwatched(&failure))?,
    };

    output::result(broker.output(), &job, summary(&job))?;

    match job.state {
        JobState::Done if job.spec.action == JobAction::Delete && job.skipped > 0 => Err(not_removed(&job)),
        JobState::Done if job.done == 0 && job.skipped > 0 => {
            Err(Failure::Failed("nothing was changed, because every match was skipped".to_owned()))
        }
        JobState::Done => Ok(CommandOutcome::Done),
        _ => Err(Failure::Failed(job.error.unwrap_or_else(|| "the job did not finish".to_owned()))),
    }
}

/// Returns the failure of a deletion that had to skip matches.
fn not_removed(job: &Job) -> Failure {
    let advice = if job.spec.state == Some(BrowseState::Delayed) {
        "remove messages that have become due without --delayed"
    } else {
        "a message in flight can be removed only after its consumer returns it; `kubemq queues browse` shows its status"
    };

    Failure::Failed(format!("could not remove {}: {advice}", units::count(job.skipped, "matching message")))
}

async fn wait_until_ended(mut job: Job, broker: &Management) -> Result<Job, Failure> {
    let (path, runtime, mut line) = (path(&job.id), broker.runtime(), Progress::default());
    let (mut delay, mut reported) = (FIRST_POLL_DELAY, None);
    while matches!(job.state, JobState::Running | JobState::Waiting) {
        if let Some(error) = job.error.as_ref().filter(|_| job.error != reported) {
            line.clear();
            output::note(format_args!("the job is waiting: {error}"));
        }
        reported.clone_from(&job.error);
        let bar = progress::bar(job.scanned, job.total);
        line.show(format_args!("{bar}  {} {}, {} skipped", job.done, participle(job.spec.action), job.skipped));
        runtime.clock.sleep(delay).await;
        delay = POLL_INTERVAL.min(2 * delay);
        job = match broker.poll(&path).await? {
            Ok(job) => job,
            Err(cause) => {
                line.clear();
                // An error that will not pass ends the retries.
                reconnect::retry(runtime, cause, async || match broker.poll(&path).await {
                    Ok(temporary) => temporary.map(Ok),
                    Err(permanent) => Ok(Err(permanent)),
                })
                .await??
            }
        };
    }
    Ok(job)
}

fn summary(job: &Job) -> String {
    let skipped = match job.skipped {
        0 => String::new(),
        count if job.spec.state == Some(BrowseState::Delayed) => format!(", {count} skipped because they were due"),
        count => format!(", {count} skipped because they were in flight, or have no origin to return to"),
    };
    let (done, participle) = (units::count(job.done, "message"), participle(job.spec.action));
    format!("Job {} ({}): {done} {participle}{skipped}.", job.id, state(job.state))
}

pub(crate) fn verb(action: JobAction) -> &'static str {
    match action {
        JobAction::Redrive => "redrive",
        JobAction::Move => "move",
        JobAction::Delete => "delete",
        JobAction::Deliver => "deliver",
    }
}

fn participle(action: JobAction) -> &'static str {
    match action {
        JobAction::Redrive => "redriven",
        JobAction::Move => "moved",
        JobAction::Delete => "deleted",
        JobAction::Deliver => "released",
    }
}

fn state(state: JobState) -> &'static str {
    match state {
        JobState::Running => "running",
        JobState::Waiting => "waiting",
        JobState::Done => "done",
        JobState::Canceled => "canceled",
        JobState::Failed => "failed",
    }
}
