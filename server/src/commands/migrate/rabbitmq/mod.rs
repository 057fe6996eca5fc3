//! `kubemq migrate rabbitmq`: creates the exchanges, queues and bindings of RabbitMQ's exported definitions.
//!
//! A dry run at the broker finds what cannot be imported, before anything changes. Nothing that exists is changed, so the
//! command can be interrupted and repeated.

mod declare;
mod file;
mod plan;
mod policies;
mod report;
mod screening;

use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_cli::client::Connection;
use kubemq_cli::management::{self, Management};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format, units};

use self::declare::Pass;
use self::file::Definitions;
use self::report::{Omission, Report};
use self::screening::Screening;

/// Create the exchanges, queues and bindings of RabbitMQ's definitions
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rabbitmqctl export_definitions /tmp/definitions.json
  kubemq migrate rabbitmq /tmp/definitions.json --dry-run
  kubemq migrate rabbitmq /tmp/definitions.json --partial
  kubemq migrate rabbitmq shop.json --virtual-host shop

The command first lists what it cannot import, and then changes nothing without
--partial. A matching policy becomes the defaults of a queue or an exchange.
Messages are not copied. A second run changes nothing.

Exit codes: 0 success, 1 unsupported or unreachable, 2 usage error.")]
pub(super) struct RabbitMq {
    /// The exported definitions; - is standard input
    file: PathBuf,
    /// Import the rest even if some parts cannot be imported
    #[arg(long)]
    partial: bool,
    /// Only show what would be created and what cannot be imported
    #[arg(long)]
    dry_run: bool,
    /// The virtual host for an export of one virtual host
    #[arg(long, value_name = "NAME")]
    virtual_host: Option<String>,
}

impl RabbitMq {
    /// Runs the command and returns the exit code of the process.
    pub(super) fn run(self, connection: Connection) -> ExitCode {
        match Definitions::read(&self.file, self.virtual_host.as_deref()) {
            Ok(file) => management::run(connection, async |broker| Box::pin(self.import(&file, broker)).await),
            Err(failure) => output::finish(Err(failure)),
        }
    }

    async fn import(&self, file: &Definitions, broker: &Management) -> Result<CommandOutcome, Failure> {
        let mut check = Pass { broker, report: Report { not_imported: plan::unsupported(file), ..Report::default() } };
        let mut accepted = Vec::new();
        let mut screening = Screening::default();
        for host in file.hosts() {
            let mut topology = plan::topology(file, host, &mut check.report.not_imported);
            screening.screen(&mut topology, &mut check.report.not_imported);
            accepted.extend(check.declare(&topology).await?);
        }

        let omissions = check.report.not_imported.clone();
        let is_blocked = !omissions.is_empty() && !self.partial;
        print_omissions(broker, &omissions)?;

        if self.dry_run || is_blocked {
            output::result(broker.output(), &check.report, &check.report)?;
            let parts = units::count(omissions.len() as u64, "part");
            let blocked =
                format!("{parts} of the file cannot be imported, so nothing was changed; --partial imports the rest");
            return if is_blocked { Err(Failure::Failed(blocked)) } else { Ok(CommandOutcome::Done) };
        }

        let known = omissions.len();
        let mut apply = Pass { broker, report: Report { applied: true, not_imported: omissions, ..Report::default() } };
        for topology in &accepted {
            apply.declare(topology).await?;
        }

        // A quota or a concurrent declaration can still reject an item.
        let late = &apply.report.not_imported[known..];
        print_omissions(broker, late)?;
        output::result(broker.output(), &apply.report, &apply.report)?;
        if late.is_empty() {
            return Ok(CommandOutcome::Done);
        }

        let parts = units::count(late.len() as u64, "part");
        Err(Failure::Failed(format!(
            "the broker rejected {parts} after the check; remove the cause and run this again"
        )))
    }
}

fn print_omissions(broker: &Management, omissions: &[Omission]) -> Result<(), Failure> {
    if broker.output() == Format::Json || omissions.is_empty() {
        return Ok(());
    }

    let rows: Vec<_> = omissions.iter().map(|it| vec![it.item.clone(), it.reason.clone()]).collect();
    output::table(&["NOT IMPORTED", "REASON"], &rows)?;
    Ok(output::line("")?)
}
