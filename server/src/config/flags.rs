//! The server's configuration flags, shared by every command that needs a configuration.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use kubemq_cli::output::{self, CommandOutcome, Failure, Format};

use crate::config::{self, Config, InvalidConfig, Sources, keys};

/// Server configuration
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Settings {
    /// Configuration file (.yaml, .yml or .toml); defaults to the variable CONFIG, then ./config.yaml
    #[arg(long, value_name = "FILE", value_parser = kubemq_cli::flags::path())]
    config: Option<PathBuf>,
    /// Data directory [default: ./kubemq-data]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Name of this node [default: the host name]
    #[arg(id = "node_name", long = "name", value_name = "NAME")]
    name: Option<String>,
    /// Comma-separated list of all cluster nodes, including this one
    #[arg(long, value_name = "NAME=HOST:PORT")]
    peers: Option<String>,
    /// Start on hold: bindings, schedules, jobs, retention and expiry wait for `kubemq cluster resume`
    #[arg(long)]
    hold: bool,
    /// gRPC port, or 0 for any free port [default: 50000]
    #[arg(long, value_name = "PORT", allow_hyphen_values = true)]
    grpc_port: Option<String>,
    /// REST port, or 0 for any free port [default: 9090]
    #[arg(long, value_name = "PORT", allow_hyphen_values = true)]
    rest_port: Option<String>,
    /// HTTP management port, or 0 for any free port [default: 8080]
    #[arg(long, value_name = "PORT", allow_hyphen_values = true)]
    http_port: Option<String>,
    /// Minimum log level: trace, debug, info, warn, error, fatal [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format: auto, text, json [default: auto]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Comma-separated bindings files; files from KubeMQ Targets, Sources or Bridges work too
    #[arg(long, value_name = "FILE")]
    bindings: Option<String>,
    /// Set any configuration key; may be repeated; `kubemq config print` lists the keys
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Settings {
    /// Returns settings with only the configuration file and the data directory, both optional.
    #[must_use]
    pub fn for_data(config: Option<PathBuf>, data: Option<String>) -> Self {
        Self { config, data, ..Self::default() }.without_cluster()
    }

    /// Leaves out the peers, so that a command which contacts none needs neither a node's name nor the cluster secret.
    pub(crate) fn without_cluster(mut self) -> Self {
        self.set.push(format!("{}=false", keys::ENABLE.name));
        self
    }

    /// Overrides the configuration file with one given as a positional argument, if any.
    #[must_use]
    pub fn with_file(self, file: Option<PathBuf>) -> Self {
        Self { config: file.or(self.config), ..self }
    }

    /// Loads the configuration from the flags, the environment and the file.
    ///
    /// # Errors
    ///
    /// All errors found in the configuration.
    pub fn load(self) -> Result<Config, InvalidConfig> {
        self.load_from(Sources::from_process())
    }

    /// Loads the configuration of a temporary broker with the data directory `data`. No file is searched for.
    pub(crate) fn load_temporary(self, data: &Path) -> Result<Config, InvalidConfig> {
        self.load_from(Sources {
            temporary_dir: Some(data.to_owned()),
            directories: Vec::new(),
            ..Sources::from_process()
        })
    }

    fn load_from(self, mut sources: Sources) -> Result<Config, InvalidConfig> {
        sources.file = self.config;
        sources.flag(&keys::DATA, "--data", self.data);
        sources.flag(&keys::HOST, "--name", self.name);
        sources.flag(&keys::PEERS, "--peers", self.peers);
        sources.flag(&keys::HOLD, "--hold", self.hold.then(|| "true".to_owned()));
        sources.flag(&keys::GRPC_PORT, "--grpc-port", self.grpc_port);
        sources.flag(&keys::REST_PORT, "--rest-port", self.rest_port);
        sources.flag(&keys::API_PORT, "--http-port", self.http_port);
        sources.flag(&keys::LOG_LEVEL, "--log-level", self.log_level);
        sources.flag(&keys::LOG_FORMAT, "--log-format", self.log_format);
        sources.flag(&keys::BINDING_FILES, "--bindings", self.bindings);
        let mut problems = Vec::new();
        for text in &self.set {
            problems.extend(sources.assignment("--set", text).err());
        }
        match Config::load(&sources) {
            Ok(config) if problems.is_empty() => Ok(config),
            Ok(_) => Err(InvalidConfig { problems }),
            Err(invalid) => {
                problems.extend(config::advise(&sources, invalid).problems);
                Err(InvalidConfig { problems })
            }
        }
    }
}

/// Prints all configuration errors to standard error.
pub fn print_errors(invalid: &InvalidConfig) {
    output::note(format_args!("{invalid}"));
}

/// Ends a check of `source`: prints its warnings and problems, and fails if it has problems. Otherwise prints
/// `success`.
pub(crate) fn conclude(
    source: &str,
    warnings: &[String],
    problems: &[String],
    success: &str,
    format: Format,
) -> Result<CommandOutcome, Failure> {
    // Some mistakes fail a check but cause only a warning at start. Print them once.
    output::warn_of(warnings.iter().filter(|warning| !problems.iter().any(|problem| warning.ends_with(problem))));
    for problem in problems {
        output::note(format_args!("configuration validation error: {problem}"));
    }
    match format {
        Format::Json => output::json(&verdict(problems, warnings))?,
        Format::Table if problems.is_empty() => output::line(success)?,
        Format::Table => {}
    }
    if problems.is_empty() { Ok(CommandOutcome::Done) } else { Err(Failure::Failed(format!("{source} is not valid"))) }
}

/// Ends a check of something that cannot even be loaded.
pub(crate) fn reject(invalid: &InvalidConfig, format: Format) -> ExitCode {
    print_errors(invalid);
    if format == Format::Json {
        let problems: Vec<String> = invalid.problems.iter().map(ToString::to_string).collect();
        // The exit code reports the failure either way.
        output::json(&verdict(&problems, &[])).ok();
    }
    ExitCode::FAILURE
}

fn verdict(problems: &[String], warnings: &[String]) -> serde_json::Value {
    serde_json::json!({"valid": problems.is_empty(), "problems": problems, "warnings": warnings})
}
