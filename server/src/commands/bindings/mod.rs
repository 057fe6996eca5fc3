//! `kubemq bindings`: defines, inspects and controls bindings.

use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_api::{BindingRows, BindingTest, SkipOutcome, SkipQuery, SkippedMessage};
use kubemq_cli::client::Connection;
use kubemq_cli::definitions::Definition;
use kubemq_cli::management::{self, Management, RequestError};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_connectors::describe::KindInfo;
use kubemq_connectors::engine;
use kubemq_drivers::catalog;
use serde_json::{Value, json};

use super::help;
use crate::config::bindings::Bindings as Configured;
use crate::config::flags;

#[cfg(test)]
mod check_tests;
pub(super) mod define;
mod transform;

/// The position of the column that `list` adds for a cluster. It follows the columns that scripts may count.
const NODE_COLUMN: usize = 6;
/// The statuses of a test request for which no target responded.
const NOT_TRIED: [u16; 4] = [404, 409, 413, 504];

/// Manage the bindings that connect channels to databases, caches and services
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bindings list
  kubemq bindings check bindings.yaml
  kubemq bindings apply bindings.yaml
  kubemq bindings kinds cache.redis
  kubemq bindings try prices '{\"metadata\": {\"method\": \"get\", \"key\": \"a\"}}'
  kubemq bindings transform --program '.body |= {id}' '{\"id\": 5, \"total\": 120}'
  kubemq bindings pause prices
  kubemq bindings skip shipping --count 20

Exit codes: 0 success, 1 rejected or invalid, 2 usage error.")]
pub struct BindingsArguments {
    #[command(subcommand)]
    command: BindingsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum BindingsCommand {
    /// List the bindings of all nodes with their state and counters
    #[command(visible_alias = "l")]
    List,
    /// Show a binding's definition and state
    Show {
        /// Name of the binding
        name: String,
    },
    /// Create or replace the bindings of a file in the running cluster; write secrets as secret:NAME
    Apply {
        /// Path of the bindings file, or - for standard input
        #[arg(value_parser = kubemq_cli::flags::path())]
        file: PathBuf,
        /// Only check the bindings and show what would change
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete bindings that were applied; their channels and offsets stay
    Delete {
        /// Names of the bindings
        #[arg(required = true)]
        names: Vec<String>,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Validate a bindings file and list all its errors
    #[command(visible_alias = "c", args = help::hidden_connection_flags())]
    Check {
        /// Path of the bindings file
        #[arg(value_parser = kubemq_cli::flags::path())]
        file: PathBuf,
    },
    /// Run one request on a binding's target and print the response; this is no dry run, so a write really writes
    Try {
        /// Name of the binding
        name: String,
        /// The request in JSON, as a producer would put it in a message; a `data` that is valid Base64 is decoded
        request: String,
    },
    /// Show what a transform makes of a sample message; nothing is sent
    Transform(Box<transform::TransformArguments>),
    /// Pause a binding: it finishes the messages in flight and takes no new ones
    Pause {
        /// Name of the binding
        name: String,
    },
    /// Resume a paused binding
    Resume {
        /// Name of the binding
        name: String,
    },
    /// Move the message that blocks a binding to its dead-letter queue
    Skip {
        /// Name of the binding
        name: String,
        /// Skip up to this many messages that fail in a row; it ends at the first that the target accepts
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
        /// Show the message and its token, but do not skip it
        #[arg(long, conflicts_with = "count")]
        dry_run: bool,
        /// Skip only the message that has this token in the output of `--dry-run`
        #[arg(long, value_name = "TOKEN")]
        message: Option<String>,
    },
    /// List the available sources and targets, or describe one of them
    #[command(visible_alias = "k", args = help::hidden_connection_flags())]
    Kinds {
        /// The kind to describe
        #[arg(conflicts_with = "reference")]
        kind: Option<String>,
        /// Print the full reference for all kinds, in Markdown
        #[arg(long)]
        reference: bool,
    },
}

impl BindingsArguments {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let Self { command, connection } = self;
        let output = connection.output;
        match command {
            BindingsCommand::Check { file } => match Configured::from_file(&file) {
                Ok(bindings) => {
                    let file = file.display().to_string();
                    let mut problems = kubemq_bindings::check(&bindings.all);
                    problems
                        .extend(kubemq_connectors::circles::endless(bindings.all.iter(), &str::is_empty).into_values());

                    let success = format!("{file}: {} bindings are valid", bindings.all.len());
                    output::finish(flags::conclude(&file, &bindings.warnings, &problems, &success, output))
                }
                Err(invalid) => flags::reject(&invalid, output),
            },
            BindingsCommand::Transform(arguments) => arguments.run(connection),
            BindingsCommand::Kinds { reference: true, .. } => output::finish(print_reference()),
            BindingsCommand::Kinds { kind, .. } => output::finish(kinds(kind.as_deref(), output)),
            command => {
                management::run(connection, async |broker| command.execute(broker).await.map(|()| CommandOutcome::Done))
            }
        }
    }
}

impl BindingsCommand {
    /// Runs a subcommand that needs a running broker.
    async fn execute(&self, broker: &Management) -> Result<(), Failure> {
        match self {
            Self::Show { name } => named(name, broker).show().await,
            Self::Apply { file, dry_run } => define::apply(&define::read(file)?, *dry_run, broker).await,
            Self::Delete { names, yes } => define::delete(names, *yes, broker).await,
            Self::Try { name, request } => try_request(name, request, broker).await,
            Self::Pause { name } => control(name, "pause", broker).await,
            Self::Resume { name } => control(name, "resume", broker).await,
            Self::Skip { name, count, dry_run, message } => {
                skip(name, &SkipQuery { count: Some(*count), token: message.clone(), dry_run: *dry_run }, broker).await
            }
            Self::List | Self::Check { .. } | Self::Transform(_) | Self::Kinds { .. } => {
                Ok(list(&broker.get("/api/v1/binding-rows").await?, broker.output())?)
            }
        }
    }
}

fn named<'a>(name: &str, broker: &'a Management) -> Definition<'a> {
    Definition::new(broker, "bindings", name)
}

async fn try_request(name: &str, request: &str, broker: &Management) -> Result<(), Failure> {
    let payload = serde_json::from_str(request)
        .map_err(|error| Failure::Usage(format!("the request is not valid JSON: {error}")))?;
    let response = match named(name, broker)
        .post("try", &BindingTest { payload: Some(payload), ..BindingTest::default() })
        .await
    {
        // A request that reached no target is printed in the same form as one that failed there.
        Err(RequestError::Rejected(problem)) if NOT_TRIED.contains(&problem.status) => {
            engine::error_response(&problem.detail)
        }
        response => response?,
    };
    output::show(broker.output(), &response)?;
    let error = response["error"].as_str().filter(|error| !error.is_empty());
    error.map_or(Ok(()), |error| Err(Failure::Failed(error.to_owned())))
}

async fn control(name: &str, action: &str, broker: &Management) -> Result<(), Failure> {
    named(name, broker).post::<Value>(action, &json!({})).await?;
    let view = json!({"binding": name, "paused": action == "pause"});
    Ok(output::result(broker.output(), &view, format_args!("{name} is {action}d"))?)
}

async fn skip(name: &str, query: &SkipQuery, broker: &Management) -> Result<(), Failure> {
    // The previous release rejects `token` and `dryRun`, so defaults are left out.
    let count = query.count.filter(|count| *count > 1);
    let parameters = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(count.map(|count| ("count", count.to_string())))
        .extend_pairs(query.token.as_ref().map(|token| ("token", token)))
        .extend_pairs(query.dry_run.then_some(("dryRun", "true")))
        .finish();
    let skipped: SkippedMessage = named(name, broker).post(&format!("skip?{parameters}"), &json!({})).await?;

    let outcome = match skipped.outcome {
        _ if query.dry_run => "would be skipped",
        SkipOutcome::Skipped => "becomes a dead letter",
        SkipOutcome::Delivered => "was not skipped, because the target has now accepted it",
        SkipOutcome::Canceled => "was not skipped, because the binding or its queue was paused or stopped",
        SkipOutcome::Pending => "becomes a dead letter if its current or next attempt fails",
    };
    let mut lines =
        vec![format!("the message {:?} {outcome}; it failed with: {:?}", skipped.message_id, skipped.error)];
    if query.dry_run {
        lines.extend(skipped.preview.as_ref().map(|body| format!("body: {body:?}")));
        lines.push(format!("to skip only this message, add `--message {}`", skipped.token));
    }
    if let (Some(count), SkipOutcome::Skipped | SkipOutcome::Pending) = (count, skipped.outcome) {
        lines.push(format!("up to {} more are skipped if they fail too", count - 1));
    }

    output::result(broker.output(), &skipped, format_args!("{}", lines.join("\n")))?;
    match skipped.outcome {
        SkipOutcome::Canceled => {
            Err(Failure::Failed("nothing was skipped; repeat this when the binding runs".to_owned()))
        }
        _ => Ok(()),
    }
}

fn list(BindingRows { list: bindings, stats }: &BindingRows, format: Format) -> std::io::Result<()> {
    if format == Format::Json {
        return output::json(bindings);
    }
    if bindings.is_empty() {
        return output::line("there are no bindings; `kubemq bindings kinds` lists the available sources and targets");
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_cluster = bindings.iter().any(|binding| binding["node"].is_string());
    let rows = bindings.iter().map(|binding| {
        let is_own = |other: &&Value| ["binding", "node"].iter().all(|key| other[key] == binding[key]);
        let own = stats.iter().find(is_own);
        let number = |name: &str| own.map_or(0, |own| own[name].as_u64().unwrap_or(0)).to_string();
        let mut row = vec![
            text(&binding["binding"]),
            text(&binding["state"]),
            text(&binding["source_type"]),
            text(&binding["target_type"]),
            number("request_count"),
            number("errors_count"),
            text(&binding["error"]).replace('\n', " "),
        ];
        if is_cluster {
            row.insert(NODE_COLUMN, text(&binding["node"]));
        }
        row
    });
    let mut header = vec!["BINDING", "STATE", "SOURCE", "TARGET", "REQUESTS", "ERRORS", "REASON"];
    if is_cluster {
        header.insert(NODE_COLUMN, "NODE");
    }
    output::table(&header, &rows.collect::<Vec<_>>())
}

fn print_reference() -> Result<CommandOutcome, Failure> {
    output::line(catalog::reference().trim_end())?;
    Ok(CommandOutcome::Done)
}

fn kinds(kind: Option<&str>, format: Format) -> Result<CommandOutcome, Failure> {
    let sources = || catalog::sources().into_iter().map(|about| ("source", about));
    let targets = || catalog::targets().into_iter().map(|about| ("target", about));
    let all: Vec<(&str, &KindInfo)> = sources().chain(targets()).collect();
    let Some(kind) = kind else {
        if format == Format::Json {
            output::json(&catalog::manifest())?;
            return Ok(CommandOutcome::Done);
        }
        let rows =
            all.iter().map(|(end, about)| vec![(*end).to_owned(), about.name.to_owned(), about.about.to_owned()]);
        output::table(&["ROLE", "KIND", "DESCRIPTION"], &rows.collect::<Vec<_>>())?;
        return Ok(CommandOutcome::Done);
    };
    let found = catalog::find(kind);
    if found.is_empty() {
        return Err(Failure::Usage(format!("unknown kind `{kind}`; `kubemq bindings kinds` lists all kinds")));
    }
    for (end, about) in found {
        output::line(catalog::page(end, about).trim_end())?;
    }
    Ok(CommandOutcome::Done)
}
