//! `kubemq definitions`: keeps a cluster's rules, schedules, bindings, quotas, groups and users in a file.

mod read;
mod write;

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_api::{DefinitionAction, DefinitionChange, DefinitionChanges, DefinitionExport, DefinitionSet};
use kubemq_cli::client::Connection;
use kubemq_cli::definitions::format_change;
use kubemq_cli::management::{self, Management, Method, RequestError, encode};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format, units};
use kubemq_schema::file::MAX_FILE_BYTES;

use self::read::File;

/// Keep rules, schedules, bindings, quotas, groups and users in a file
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq definitions export > cluster.yaml
  kubemq definitions diff cluster.yaml
  kubemq definitions apply cluster.yaml
  kubemq definitions apply cluster.yaml --prune
  kubemq definitions export --prefix shop. > shop.yaml

These commands need an admin.

Exit codes: 0 success, 1 rejected, canceled or unreachable, 2 usage error.
Those of diff: 0 equal, 1 different, 2 any error.")]
pub(super) struct Definitions {
    #[command(subcommand)]
    command: DefinitionsCommand,
    /// Only what belongs to one team, such as shop. [default: the file's `prefix`, or everything]
    #[arg(long, global = true, value_name = "PREFIX")]
    prefix: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum DefinitionsCommand {
    /// Print the definitions as YAML, without secrets
    Export,
    /// Show each field in which the broker differs from a file
    #[command(after_help = "Exit codes: 0 equal, 1 different, 2 any error.")]
    Diff {
        /// The file, or - for standard input
        file: PathBuf,
    },
    /// Check a whole file, then create and change its definitions
    Apply(Apply),
}

#[derive(Debug, clap::Args)]
struct Apply {
    /// The file, or - for standard input
    file: PathBuf,
    /// Also delete the definitions that the file lacks; channels and messages stay
    #[arg(long)]
    prune: bool,
    /// Do not ask before pruning
    #[arg(long)]
    yes: bool,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
}

impl Definitions {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub(super) fn run(self) -> ExitCode {
        let prefix = self.prefix.as_deref();
        let is_diff = matches!(self.command, DefinitionsCommand::Diff { .. });
        let differs = Cell::new(false);

        let code = management::run(self.connection, async |broker| {
            match self.command {
                DefinitionsCommand::Export => export(broker, prefix).await?,
                DefinitionsCommand::Diff { file } => diff(broker, &File::read(&file, prefix)?, &differs).await?,
                DefinitionsCommand::Apply(apply) => apply.run(broker, &File::read(&apply.file, prefix)?).await?,
            }
            Ok(CommandOutcome::Done)
        });

        if is_diff && code != ExitCode::SUCCESS {
            ExitCode::from(2)
        } else if differs.get() {
            ExitCode::from(1)
        } else {
            code
        }
    }
}

async fn export(broker: &Management, prefix: Option<&str>) -> Result<(), Failure> {
    let query = prefix.map(|prefix| format!("?prefix={}", encode(prefix))).unwrap_or_default();
    let export: DefinitionExport = broker.get(&format!("/api/v1/definitions{query}")).await?;
    if export.items.is_empty() {
        output::note(format_args!("there are no definitions to export"));
    }
    if export.in_files > 0 {
        let count = units::count(export.in_files, "definition");
        output::note(format_args!("left out: {count} in the nodes' configuration files"));
    }

    let document = write::document(export);
    if broker.output() == Format::Json {
        return Ok(output::json(&document)?);
    }

    let text = write::yaml(&document).map_err(|error| Failure::Failed(format!("could not write YAML: {error}")))?;
    if text.len() > MAX_FILE_BYTES {
        let max = units::size(MAX_FILE_BYTES as u64);
        output::note(format_args!("warning: `apply` reads at most {max}: export each team with --prefix"));
    }
    Ok(output::bytes(text.as_bytes())?)
}

fn print_warnings(changes: &[DefinitionChange]) {
    for DefinitionChange { kind, name, warning, .. } in changes {
        if let Some(warning) = warning {
            output::note(format_args!("warning: {} {name}: {warning}", kind.name()));
        }
    }
}

async fn diff(broker: &Management, file: &File, differs: &Cell<bool>) -> Result<(), Failure> {
    let found = send(broker, file, &file.request(true), true).await?;
    differs.set(!found.changes.is_empty() || !found.kept.is_empty());

    let summary = if differs.get() {
        summarize(&found, ["to create", "to change", "to delete with --prune"])
    } else {
        "the broker and the file are equal".to_owned()
    };
    Ok(output::result(broker.output(), &found, format_args!("{}{summary}", list(&found)))?)
}

impl Apply {
    async fn run(&self, broker: &Management, file: &File) -> Result<(), Failure> {
        let mut request = file.request(self.prune);
        if self.prune && request.items.is_empty() {
            let detail = "has no definitions, so --prune would delete all of them; nothing was changed";
            return Err(Failure::Failed(format!("{} {detail}", file.name)));
        }

        if self.dry_run || self.prune && !self.yes {
            let planned = send(broker, file, &request, true).await?;
            let text = list(&planned) + &summarize(&planned, ["to create", "to change", "to delete"]);
            if self.dry_run {
                print_warnings(&planned.changes);
                return Ok(output::result(broker.output(), &planned, text)?);
            }
            if !planned.changes.is_empty() {
                output::note(format_args!("{text}"));
                output::require_yes()?;
            }
            request.plan = Some(planned.plan);
        }

        let mut made = send(broker, file, &request, false).await?;
        print_warnings(&made.changes);
        if broker.output() == Format::Json {
            return Ok(output::json(&made)?);
        }

        // The file shows the fields of what it has created.
        made.changes.iter_mut().filter(|it| it.action == DefinitionAction::Create).for_each(|it| it.fields.clear());
        Ok(output::line(list(&made) + &summarize(&made, ["created", "changed", "deleted"]))?)
    }
}

async fn send(
    broker: &Management,
    file: &File,
    request: &DefinitionSet,
    is_dry_run: bool,
) -> Result<DefinitionChanges, Failure> {
    match broker.send(Method::POST, &format!("/api/v1/definitions/apply?dryRun={is_dry_run}"), request).await {
        Err(RequestError::Rejected(problem)) if !problem.errors.is_empty() => Err(file.locate(&problem.errors)),
        result => Ok(result?),
    }
}

fn list(found: &DefinitionChanges) -> String {
    let changes = found.changes.iter().map(|change| format_change(change) + "\n");
    changes.chain(found.kept.iter().map(|sentence| format!("kept: {sentence}\n"))).collect()
}

fn summarize(found: &DefinitionChanges, [created, changed, deleted]: [&str; 3]) -> String {
    let count = |action| found.changes.iter().filter(|change| change.action == action).count();

    format!(
        "{} {created}, {} {changed}, {} {deleted}, {} unchanged",
        count(DefinitionAction::Create),
        count(DefinitionAction::Update),
        count(DefinitionAction::Delete),
        found.unchanged,
    )
}
