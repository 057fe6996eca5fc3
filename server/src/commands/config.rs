//! `kubemq config`: shows the effective settings and their origins, validates them, and prints the reference.

use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_cli::client;
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_peers::pods;
use kubemq_runtime::Runtime;
use kubemq_schema::listing::Line;
use kubemq_storage::fs::RealDisk;

use crate::config::flags::{self, Settings};
use crate::config::{Config, example, listing};
use crate::{data_dir, reference, serve, upgrade};

/// Show, validate and document the configuration
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq config print
  GRPC_PORT=50001 kubemq config print --set queue.maxDelaySeconds=60
  kubemq config print --config production.yaml --output json
  kubemq config check production.yaml
  kubemq config example > config.yaml
  kubemq config reference limits

Exit codes: 0 the configuration is valid, 1 it is invalid, 2 usage error.")]
pub struct Configuration {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigCommand {
    /// Show each key with its effective value and where that value came from
    #[command(visible_alias = "p")]
    Print {
        #[command(flatten)]
        settings: Settings,
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        output: Format,
    },
    /// Validate a configuration with its certificates, keys, policy, rules and bindings, and list all errors and
    /// upgrade steps
    #[command(visible_alias = "c")]
    Check {
        /// Configuration file; defaults to the one that the server would read
        #[arg(conflicts_with = "config", value_parser = kubemq_cli::flags::path())]
        file: Option<PathBuf>,
        /// Also ask the running pods of a StatefulSet for their members, and fail if `cluster.size` leaves one out
        #[arg(long)]
        members: bool,
        #[command(flatten)]
        settings: Settings,
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        output: Format,
    },
    /// Print an example configuration file with every key, its meaning, range and default
    Example,
    /// Print the reference of all keys, and the limits that calls can reach, in Markdown
    Reference {
        /// Print only this page
        page: Option<Page>,
    },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Page {
    Configuration,
    Limits,
}

impl Configuration {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        match self.command {
            ConfigCommand::Print { settings, output } => match settings.load() {
                Ok(config) => output::finish(print(&listing(&config), &config.warnings, output)),
                Err(invalid) => {
                    flags::print_errors(&invalid);
                    ExitCode::FAILURE
                }
            },
            ConfigCommand::Check { file, members, settings, output } => match settings.with_file(file).load() {
                Ok(config) => output::finish(client::run(|runtime| check(config, members, output, runtime))),
                Err(invalid) => flags::reject(&invalid, output),
            },
            ConfigCommand::Example => text(&example()),
            ConfigCommand::Reference { page: Some(Page::Configuration) } => text(&reference::configuration()),
            ConfigCommand::Reference { page: Some(Page::Limits) } => text(reference::LIMITS),
            ConfigCommand::Reference { page: None } => {
                text(&format!("{}\n{}", reference::configuration(), reference::LIMITS))
            }
        }
    }
}

async fn check(
    mut config: Config,
    checks_members: bool,
    format: Format,
    runtime: Runtime,
) -> Result<CommandOutcome, Failure> {
    let serve::Preflight { mut problems, warnings } = Box::pin(serve::preflight(&config, &runtime)).await;
    config.warnings.extend(warnings);

    if checks_members && let Some(cluster) = &config.cluster {
        match Box::pin(cluster.running_members(&config.data, &runtime)).await {
            Ok(members) => problems.extend(pods::missing(&cluster.plan, &members)),
            // The cluster may be new, or this configuration may be what repairs it.
            Err(why) => config.warnings.push(format!("the members were not checked: {why}")),
        }
    }

    if !data_dir::has_newest_format(&RealDisk, &config.data).await {
        for step in upgrade::steps(&config) {
            output::note(format_args!("{step}"));
        }
    }

    let source = config.file.as_deref().unwrap_or("the configuration (no file)");
    flags::conclude(source, &config.warnings, &problems, &format!("{source} is valid"), format)
}

fn text(text: &str) -> ExitCode {
    output::finish(output::line(text.trim_end()).map(|()| CommandOutcome::Done).map_err(Failure::Output))
}

fn print(lines: &[Line], warnings: &[String], format: Format) -> Result<CommandOutcome, Failure> {
    output::warn_of(warnings);
    match format {
        Format::Json => output::json(&lines)?,
        Format::Table => {
            let rows: Vec<_> = lines
                .iter()
                .map(|line| vec![line.key.to_owned(), line.value_with_unit(), line.origin.clone()])
                .collect();
            output::table(&["KEY", "VALUE", "ORIGIN"], &rows)?;
        }
    }
    Ok(CommandOutcome::Done)
}
