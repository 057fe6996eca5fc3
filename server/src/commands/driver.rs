//! `kubemq driver`: the child process in which the server runs a driver that could crash it.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use kubemq_bindings::run_driver;
use kubemq_cli::output;
use kubemq_connectors::isolation;
use kubemq_telemetry as telemetry;
use kubemq_telemetry::{LogFormat, Logging};

/// Run one source or target of a binding; only the server starts this command
#[derive(Debug, clap::Args)]
pub(super) struct Driver {
    /// The server's log level
    #[arg(long)]
    log_level: String,
    /// Log text instead of JSON
    #[arg(long)]
    text: bool,
}

impl Driver {
    /// Makes bindings start this command for the drivers that need it.
    pub(super) fn enable(log: &Logging) {
        let text = telemetry::is_text(log.format, std::io::stderr().is_terminal()).then_some("--text");
        isolation::enable(["driver", "--log-level", &log.level].into_iter().chain(text));
    }

    pub(super) fn run(self) -> ExitCode {
        let logging =
            Logging { level: self.log_level, format: if self.text { LogFormat::Text } else { LogFormat::Json } };
        let served = run_driver(&logging, isolation::serve(&kubemq_drivers::REGISTRY));
        if let Err(error) = &served {
            output::note(format_args!("error: only `kubemq server` can start this command ({error})"));
        }
        ExitCode::from(u8::from(served.is_err()))
    }
}
