//! `kubemq bindings`: defines, inspects and controls bindings.

use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_cli::client::Connection;
use kubemq_cli::management::{self, Management, Method, encode};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_connectors::describe::KindInfo;
use kubemq_drivers::catalog;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::settings;
use crate::config::bindings::Bindings as Configured;

mod define;

/// The position of the column that `list` adds for a cluster. It follows the columns that scripts may count.
const NODE_COLUMN: usize = 6;

/// Manage the bindings that connect channels to databases, caches and services
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bindings list
  kubemq bindings check bindings.yaml
  kubemq bindings apply bindings.yaml
  kubemq bindings kinds cache.redis
  kubemq bindings try prices '{\"metadata\": {\"method\": \"get\", \"key\": \"a\"}}'
  kubemq bindings pause prices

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
    #[command(visible_alias = "c")]
    Check {
        /// Path of the bindings file
        file: PathBuf,
    },
    /// Run one request on a binding's target and print the response; this is no dry run, so a write really writes
    Try {
        /// Name of the binding
        name: String,
        /// The request in JSON, as a producer would put it in a message
        request: String,
    },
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
    /// List the available sources and targets, or describe one of them
    #[command(visible_alias = "k")]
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
                    let (file, problems) = (file.display().to_string(), crate::bindings::check(&bindings.all));
                    let success = format!("{file}: {} bindings are valid", bindings.all.len());
                    output::finish(settings::conclude(&file, &bindings.warnings, &problems, &success, output))
                }
                Err(invalid) => settings::reject(&invalid, output),
            },
            BindingsCommand::Kinds { reference: true, .. } => {
                output::finish(print_line(catalog::reference().trim_end()))
            }
            BindingsCommand::Kinds { kind, .. } => output::finish(kinds(kind.as_deref(), output)),
            command => {
                management::run(connection, async |broker| command.execute(broker).await.map(|()| CommandOutcome::Done))
            }
        }
    }
}

/// The body of `POST /bindings/request`.
#[derive(serde::Serialize)]
struct TargetRequest<'a> {
    binding: &'a str,
    /// Exactly as typed. Encoding it again could reorder keys or change numbers.
    payload: &'a RawValue,
}

impl BindingsCommand {
    /// Runs a subcommand that needs a running broker. Those that brokers without `/api/v1` support use its older routes.
    async fn execute(&self, broker: &Management) -> Result<(), Failure> {
        match self {
            Self::Show { name } => Ok(output::show(broker.output(), &broker.get::<Value>(&path(name)).await?)?),
            Self::Apply { file, dry_run } => define::apply(&define::read(file)?, *dry_run, broker).await,
            Self::Delete { names, yes } => define::delete(names, *yes, broker).await,
            Self::Try { name, request } => {
                let payload = serde_json::from_str(request)
                    .map_err(|error| Failure::Usage(format!("the request is not valid JSON: {error}")))?;
                let request = TargetRequest { binding: name, payload };
                let response: Value = broker.send(Method::POST, "/bindings/request", &request).await?;
                output::show(broker.output(), &response)?;
                let error = response["error"].as_str().filter(|error| !error.is_empty());
                error.map_or(Ok(()), |error| Err(Failure::Failed(error.to_owned())))
            }
            Self::Pause { name } | Self::Resume { name } => {
                let action = if matches!(self, Self::Pause { .. }) { "pause" } else { "resume" };
                let path = format!("/bindings/{}/{action}", encode(name));
                let response: Value = broker.send(Method::POST, &path, &json!({})).await?;
                Ok(output::result(broker.output(), &response, format_args!("{name} is {action}d"))?)
            }
            Self::List | Self::Check { .. } | Self::Kinds { .. } => {
                let bindings = broker.get("/bindings?scope=cluster").await?;
                list(&bindings, &broker.get("/bindings/stats?scope=cluster").await?, broker.output()).map(drop)
            }
        }
    }
}

/// Returns the path of a binding in the API.
fn path(name: &str) -> String {
    format!("/api/v1/bindings/{}", encode(name))
}

fn print_line(text: &str) -> Result<CommandOutcome, Failure> {
    output::line(text)?;
    Ok(CommandOutcome::Done)
}

fn list(bindings: &Value, stats: &Value, format: Format) -> Result<CommandOutcome, Failure> {
    if format == Format::Json {
        output::json(bindings)?;
        return Ok(CommandOutcome::Done);
    }
    let (bindings, stats) = (bindings.as_array().map_or(&[][..], Vec::as_slice), stats.as_array());
    if bindings.is_empty() {
        return print_line("there are no bindings; `kubemq bindings kinds` lists the available sources and targets");
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_cluster = bindings.iter().any(|binding| binding["node"].is_string());
    let rows = bindings.iter().map(|binding| {
        let is_own = |other: &&Value| ["binding", "node"].iter().all(|key| other[key] == binding[key]);
        let own = stats.and_then(|all| all.iter().find(is_own));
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
    output::table(&header, &rows.collect::<Vec<_>>())?;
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
    let found: Vec<_> = all.into_iter().filter(|(_, about)| about.name.eq_ignore_ascii_case(kind)).collect();
    if found.is_empty() {
        return Err(Failure::Usage(format!("unknown kind `{kind}`; `kubemq bindings kinds` lists all kinds")));
    }
    for (end, about) in found {
        output::line(catalog::page(end, about).trim_end())?;
    }
    Ok(CommandOutcome::Done)
}
