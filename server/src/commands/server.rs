//! `kubemq server`: runs the broker.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use kubemq_cli::output;
use kubemq_listener::{bind, loopback};
use kubemq_runtime::workers::Executor;
use kubemq_runtime::{Runtime, chain};
use kubemq_telemetry as telemetry;
use kubemq_telemetry::{LogBuffer, LogWriterThread};

use super::driver::Driver;
use crate::config::Config;
use crate::config::flags::{self, Settings};
use crate::permissions;
use crate::serve::{self, Ended, ServerError};
use crate::temporary_dir::TemporaryDir;

/// The exit code when the node's stored state or disk has failed.
const EXIT_STATE_FAILED: u8 = 70;
/// The exit code after a second signal.
const EXIT_INTERRUPTED: u8 = 130;

/// Run the broker
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq server
  kubemq server --data /var/lib/kubemq --grpc-port 50001
  kubemq server --config kubemq.yaml --set queue.maxDelaySeconds=86400
  kubemq server --temporary --grpc-port 0 --rest-port 0 --http-port 0

When the broker is ready, it prints one line with its addresses to standard
output. Logs go to standard error. SIGTERM, SIGINT and SIGQUIT stop it after
the calls in progress have finished. A second signal stops it immediately (the
same signal repeated within a second counts once).

Exit codes: 0 clean shutdown, 1 the configuration is invalid, a port or the data
directory is in use, or the directory does not fit the peers, 2 usage error,
70 the data directory cannot be opened or the disk failed, 130 stopped by a
second signal.")]
pub struct Server {
    /// Run a broker for tests: it listens on loopback, keeps a small store in a temporary directory that is removed on
    /// exit, and reads only a file that --config names and variables that start with KUBEMQ_
    #[arg(long, conflicts_with_all = ["data", "peers"])]
    temporary: bool,
    /// Also stop when standard input is closed; with a pipe, the broker ends with the process that started it
    #[arg(long)]
    stop_on_stdin_close: bool,
    #[command(flatten)]
    settings: Settings,
}

impl Server {
    /// Runs the server until it receives a stop signal, and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let temporary_dir = match self.temporary.then(TemporaryDir::create).transpose() {
            Ok(temporary_dir) => temporary_dir,
            Err(error) => {
                output::note(format_args!(
                    "error: cannot create a directory in {}: {error}; set TMPDIR to a writable directory",
                    std::env::temp_dir().display()
                ));
                return ExitCode::from(EXIT_STATE_FAILED);
            }
        };
        let loaded = match &temporary_dir {
            Some(temporary_dir) => self.settings.load_temporary(temporary_dir.path()),
            None => self.settings.load(),
        };
        let config = match loaded {
            Ok(config) => config,
            Err(invalid) => {
                flags::print_errors(&invalid);
                return ExitCode::FAILURE;
            }
        };

        Self::run_with(config, self.stop_on_stdin_close)
    }

    fn run_with(config: Config, stops_with_stdin: bool) -> ExitCode {
        let executor = match Executor::start(config.workers) {
            Ok(executor) => executor,
            Err(error) => {
                output::note(format_args!("error: could not start: {error}"));
                return ExitCode::from(EXIT_STATE_FAILED);
            }
        };
        // Tasks that are still running afterward have nothing left to persist.
        let ended = executor.run(async {
            let runtime = Runtime::real();
            let log_writer = LogWriterThread::start(&runtime);
            let ended = Box::pin(Self::serve(config, stops_with_stdin, &runtime, log_writer.lines())).await;
            log_writer.finish(&runtime.clock).await;
            ended
        });
        match ended {
            Ok(Ended::Stopped) => ExitCode::SUCCESS,
            Ok(Ended::NeedsRestart) => {
                output::note(format_args!("error: could not restart ({}); start the server again", restart()));
                ExitCode::from(EXIT_STATE_FAILED)
            }
            Err(code) => code,
        }
    }

    /// Runs the server, and logs the cause if it stops without being asked to.
    async fn serve(
        config: Config,
        stops_with_stdin: bool,
        runtime: &Runtime,
        lines: &LogBuffer,
    ) -> Result<Ended, ExitCode> {
        telemetry::start(&config.log, lines);
        if config.is_temporary && !bind::is_reachable_remotely(config.grpc.address) {
            loopback::enforce();
        }
        Driver::enable(&config.log);
        kubemq_listener::open_files::raise_limit();
        crate::allocator::release_periodically(runtime);
        permissions::restrict_umask(&config.data);
        let stopped = match serve::run(config, stops_with_stdin, runtime.clone(), lines).await {
            Ok(ended) => return Ok(ended),
            Err(stopped) => stopped,
        };
        lines.write_line(format_args!("error: {}", chain(&stopped)));
        if let Some(advice) = stopped.advice() {
            lines.write_line(advice);
        }
        Err(exit_code(&stopped))
    }
}

/// Replaces this process with a new one that has the same id, arguments and environment. Returns only if that fails.
fn restart() -> std::io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // The executable has no path if a package upgrade has replaced it.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    Command::new(path.unwrap_or_else(|| name.clone().into())).arg0(name).args(arguments).exec()
}

fn exit_code(stopped: &ServerError) -> ExitCode {
    match stopped {
        ServerError::Interrupted => ExitCode::from(EXIT_INTERRUPTED),
        stopped if stopped.is_rejection() => ExitCode::FAILURE,
        _ => ExitCode::from(EXIT_STATE_FAILED),
    }
}
