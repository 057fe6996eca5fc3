//! `kubemq man`: generates man pages from the `--help` text.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::CommandFactory as _;
use kubemq_cli::output::{self, CommandOutcome, Failure};

use super::Cli;

/// Print the man page
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq man | man --local-file -
  kubemq man --directory /usr/local/share/man/man1")]
pub struct Man {
    /// Write one page per command to this directory instead
    #[arg(long, value_name = "DIR", value_parser = kubemq_cli::flags::path())]
    directory: Option<PathBuf>,
}

impl Man {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        output::finish(self.write())
    }

    fn write(self) -> Result<CommandOutcome, Failure> {
        if let Some(directory) = self.directory {
            clap_mangen::generate_to(Cli::command(), &directory).map_err(|error| {
                Failure::Failed(format!("could not write the man pages to {}: {error}", directory.display()))
            })?;
        } else {
            let mut page = Vec::new();
            clap_mangen::Man::new(Cli::command()).render(&mut page)?;
            output::bytes(&page)?;
        }
        Ok(CommandOutcome::Done)
    }
}
