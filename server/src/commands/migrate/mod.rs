//! `kubemq migrate kafka`: moves topics and consumer groups here with their offsets. [`rabbitmq`] is the other system.
//!
//! The command keeps no state. A migration is its mirrors and the bindings that fill them, and each step compares
//! those with the source, so any step can be interrupted and repeated.

mod cutover;
mod migration;
mod offsets;
mod progress;
mod rabbitmq;
mod selection;
mod source;
mod start;

use std::process::ExitCode;
use std::time::Duration;

use kubemq_cli::client::Connection;
use kubemq_cli::flags;
use kubemq_cli::management::{self, Management};
use kubemq_cli::output::{CommandOutcome, Failure};

use self::migration::Migration;
use self::selection::{GroupFlags, TopicFlags};
use self::source::SourceFlags;

const MAX_WAIT: Duration = Duration::from_secs(30 * 24 * 3600);

/// Move here from Kafka or RabbitMQ
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq migrate kafka plan --from kafka:9092
  kubemq migrate rabbitmq definitions.json --dry-run

Exit codes: 0 success, 1 unsupported, stuck or not ready, 2 usage error.")]
pub(super) struct Migrate {
    #[command(subcommand)]
    system: System,
    #[command(flatten)]
    connection: Connection,
}

const EXAMPLES: &str = "Examples:
  kubemq migrate kafka plan --from kafka:9092
  kubemq migrate kafka start --from kafka:9092 --topic 'orders*'
  kubemq migrate kafka status --wait
  kubemq migrate kafka offsets --group billing
  kubemq migrate kafka cutover --topic 'orders*'

Every step can be interrupted and repeated.

Exit codes: 0 success, 1 unsupported, stuck or not ready, 2 usage error.";

#[derive(Debug, clap::Subcommand)]
enum System {
    /// Copy topics with their offsets from Kafka, or from another cluster's Kafka port
    #[command(after_help = EXAMPLES)]
    Kafka(Box<Kafka>),
    Rabbitmq(rabbitmq::RabbitMq),
}

#[derive(Debug, clap::Args)]
struct Kafka {
    #[command(subcommand)]
    step: Step,
    #[command(flatten)]
    scope: Scope,
}

// The flags of all steps.
#[derive(Debug, clap::Args)]
struct Scope {
    /// Name of the migration; use one for each source cluster
    #[arg(long, global = true, default_value = "kafka", value_parser = migration::parse_name)]
    name: String,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    topics: TopicFlags,
    #[command(flatten)]
    groups: GroupFlags,
    /// How long to wait for the copy to catch up
    #[arg(long, global = true, value_name = "TIME", default_value = "10m", value_parser = flags::time(Duration::ZERO..=MAX_WAIT))]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// Show what `start` would create, and what is not supported; nothing is changed
    Plan,
    /// Create the mirrors and the bindings that fill them; repeat it for new topics and partitions
    Start {
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Show how far each topic is copied
    Status {
        /// First wait until everything that the source has committed by now is copied
        #[arg(long)]
        wait: bool,
    },
    /// Copy the offsets of stopped consumer groups; no offset is lowered
    Offsets {
        /// Also copy those of groups with members, as far as the records are copied; this is for a standby
        #[arg(long)]
        include_active: bool,
    },
    /// Check that the source is idle and copied, copy the offsets, and open the topics to producers
    Cutover {
        /// For how long the source must get no records and no commits
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = flags::time(Duration::ZERO..=MAX_WAIT))]
        quiet_period: Duration,
        /// Do not contact the source, because it is lost; what was not copied stays missing, and new records
        /// follow a gap in the offsets
        #[arg(long, conflicts_with = "quiet_period")]
        without_source: bool,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

impl Migrate {
    /// Runs the command and returns the exit code of the process.
    pub(super) fn run(self) -> ExitCode {
        let kafka = match self.system {
            System::Kafka(kafka) => kafka,
            System::Rabbitmq(import) => return import.run(self.connection),
        };

        if kafka.scope.source.is_given()
            && let Err(failure) = source::require_driver()
        {
            return kubemq_cli::output::finish(Err(failure));
        }
        management::run(self.connection, async |broker| kafka.execute(broker).await.map(|()| CommandOutcome::Done))
    }
}

impl Kafka {
    async fn execute(&self, broker: &Management) -> Result<(), Failure> {
        let scope = &self.scope;
        let migration = Box::pin(Migration::load(broker, &scope.name)).await?;

        match self.step {
            Step::Plan => Box::pin(start::plan(&migration, scope)).await,
            Step::Start { yes } => Box::pin(start::start(&migration, scope, yes)).await,
            Step::Status { wait } => Box::pin(progress::status(&migration, scope, wait)).await,
            Step::Offsets { include_active } => Box::pin(offsets::run(&migration, scope, include_active)).await,
            Step::Cutover { quiet_period, without_source, yes } => {
                let options = cutover::Options { quiet_period, has_source: !without_source, is_confirmed: yes };
                Box::pin(cutover::run(&migration, scope, options)).await
            }
        }
    }
}
