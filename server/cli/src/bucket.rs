//! `kubemq bucket`: checks a running broker's bucket, and makes the broker its owner.

use std::io;
use std::process::ExitCode;

use kubemq_api::{BucketCheck, BucketCheckRequest, BucketStatus, FaultyObject, TriedOperation};
use serde_json::json;

use crate::client::Connection;
use crate::management::{self, Management, Method};
use crate::output::{self, CommandOutcome, Failure, Format, units};

/// Check the bucket for backups and offloaded events, or take it over
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bucket check
  kubemq bucket check --delete-unknown
  kubemq bucket adopt

Only the cluster that owns a bucket writes to it and deletes from it. After a
restore, a recovery, a copy or a hold, a cluster only reads until it adopts the
bucket. Never adopt production's bucket in a drill.

Exit codes: 0 success, 1 problem found, rejected or unreachable, 2 usage error.")]
pub struct Bucket {
    #[command(subcommand)]
    command: BucketCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum BucketCommand {
    /// Try each operation, check the ownership and each node's access, and find missing and unknown objects
    Check {
        /// Delete the objects that neither this cluster nor a kept backup knows
        #[arg(long)]
        delete_unknown: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Make this cluster the owner of its bucket
    Adopt {
        /// Do not ask for confirmation, even on a terminal
        #[arg(long, short)]
        yes: bool,
    },
}

impl Bucket {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                BucketCommand::Check { delete_unknown, yes } => check(broker, delete_unknown, yes).await?,
                BucketCommand::Adopt { yes } => adopt(broker, yes).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn adopt(broker: &Management, is_confirmed: bool) -> Result<(), Failure> {
    let status: BucketStatus = broker.get("/api/v1/bucket").await?;
    let Some(url) = status.url else { return Err(Failure::Failed(status.reason.unwrap_or_default())) };

    let plan = format!(
        "This will make this cluster the owner of {url}. Any other cluster that uses it stops making backups, and may \
         lose its offloaded events."
    );
    output::announce(&plan, is_confirmed)?;

    let status: BucketStatus = broker.send(Method::POST, "/api/v1/bucket/adopt", &json!({})).await?;
    let text = match &status.reason {
        Some(reason) => format!("This cluster has adopted {url}, but {reason}."),
        None => format!("This cluster now owns {url}."),
    };
    output::result(broker.output(), &status, text)?;
    output::note(format_args!("Earlier backups stay in the bucket until you run `kubemq backup delete --inherited`."));

    if status.missing_objects == 0 {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the bucket lacks {} with this cluster's offloaded events; copy the folder `events` from the previous bucket, \
         and run `kubemq bucket check`",
        units::count(status.missing_objects, "object")
    )))
}

async fn check(broker: &Management, delete_unknown: bool, is_confirmed: bool) -> Result<(), Failure> {
    let mut found = request_check(broker, false).await?;

    if delete_unknown && found.unknown_count > 0 {
        if !is_confirmed {
            output::confirm(format_args!(
                "Delete {} with {}? Backup files and other clusters may still need them.",
                units::count(found.unknown_count, "unknown object"),
                units::size(found.unknown_bytes)
            ))?;
        }

        // Each request deletes for a limited time.
        let confirmed_count = found.unknown_count;
        while found.unknown_count > 0 && found.deleted < confirmed_count {
            let next = request_check(broker, true).await?;
            found = BucketCheck { deleted: found.deleted + next.deleted, ..next };
        }
    }

    if broker.output() == Format::Json {
        output::json(&found)?;
    } else {
        show(&found)?;
    }
    problem(&found).map_or(Ok(()), |problem| Err(Failure::Failed(problem)))
}

async fn request_check(broker: &Management, delete_unknown: bool) -> Result<BucketCheck, Failure> {
    Ok(broker.send(Method::POST, "/api/v1/bucket/check", &BucketCheckRequest { delete_unknown }).await?)
}

fn show(found: &BucketCheck) -> io::Result<()> {
    let status = &found.status;
    let objects = |count| units::count(count, "object");

    output::line(format_args!("bucket:     {}", status.url.as_deref().unwrap_or_default()))?;
    output::line(format_args!("owned:      {}", if status.owned { "yes" } else { "no" }))?;
    show_operations(&found.operations)?;
    output::line(format_args!("local:      {}", units::size(status.local_bytes)))?;
    output::line(format_args!("offloaded:  {} in {}", units::size(status.offloaded_bytes), objects(status.objects)))?;
    output::line(format_args!("retired:    {}", objects(status.retired_objects)))?;
    if found.kept_for_backups > 0 {
        output::line(format_args!("kept:       {} that only backups need", objects(found.kept_for_backups)))?;
    }
    if found.deleted > 0 {
        output::line(format_args!("deleted:    {}", objects(found.deleted)))?;
    }

    output::line(format_args!("unknown:    {} in {}", units::size(found.unknown_bytes), objects(found.unknown_count)))?;
    for name in &found.unknown {
        output::line(format_args!("  {name}"))?;
    }

    if !found.faulty.is_empty() {
        let rows: Vec<Vec<String>> = found.faulty.iter().map(row).collect();
        output::line("")?;
        output::table(&["OBJECT", "CHANNEL", "FIRST SEQUENCE", "NEXT SEQUENCE", "PROBLEM"], &rows)?;
    }
    Ok(())
}

fn show_operations(operations: &[TriedOperation]) -> io::Result<()> {
    let names_of = |retained: bool| {
        let matching = operations.iter().filter(|it| it.failure.is_none() && it.retained == retained);
        matching.map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
    };

    let working = names_of(false);
    if !working.is_empty() {
        output::line(format_args!("works:      {working}"))?;
    }
    let retained = names_of(true);
    if !retained.is_empty() {
        output::line(format_args!("deferred:   {retained}, by the bucket's retention policy"))?;
    }
    Ok(())
}

fn row(object: &FaultyObject) -> Vec<String> {
    let problem = match object.actual_bytes {
        Some(bytes) => format!("has {bytes} bytes instead of {}", object.expected_bytes),
        None => "missing".to_owned(),
    };

    vec![
        object.name.clone(),
        object.channel.clone(),
        object.first_sequence.to_string(),
        object.next_sequence.to_string(),
        problem,
    ]
}

/// Returns what makes the check fail. Unknown objects do no harm.
fn problem(found: &BucketCheck) -> Option<String> {
    let status = &found.status;
    let mut problems = Vec::from_iter(status.reason.clone());
    problems.extend(found.operations.iter().filter_map(TriedOperation::problem));

    if status.owned && !status.nodes_without_access.is_empty() {
        let nodes = status.nodes_without_access.join(", ");
        problems
            .push(format!("these nodes have not found the marker: {nodes}; check their `bucket` settings and mounts"));
    }
    if found.faulty_count > 0 {
        problems.push(format!(
            "the events of {} cannot be read; restore the objects, or move the subscribers past those events",
            units::count(found.faulty_count, "object")
        ));
    }
    problems.extend(found.incomplete_backups.iter().cloned());

    if problems.is_empty() { None } else { Some(problems.join(". Also, ")) }
}
