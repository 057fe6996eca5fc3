//! `kubemq bench events|commands|queries`: the flags of the loads that store nothing.

use kubemq_cli::client::Connection;
use kubemq_cli::flags::integer;
use kubemq_cli::output::Failure;

use super::load::{Load, Mode};
use super::{LoadFlags, count};

/// Measure pub/sub events on a stream: total deliveries per second, and latency until each is received
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bench events
  kubemq bench events --in-flight 4096 --receivers 8
  kubemq bench events --rate 20000 --duration 30

Each delivery counts as a message: with --receivers 8, one event counts as
eight. Subscribers that fall behind lose events, which the report shows as
unanswered.

Exit codes: 0 success, 1 unreachable or messages rejected, 2 usage error.")]
pub(super) struct EventsLoad {
    /// Number of subscribers that receive each event
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = integer::<u32>("receivers", 1..=10_000))]
    receivers: u32,
    /// Prefix of the channel names
    #[arg(long, value_name = "NAME", default_value = "bench.events")]
    prefix: String,
    #[command(flatten)]
    pub(super) pace: LoadFlags,
}

/// Measure requests: throughput, and round-trip latency to a responder in this client
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq bench commands --in-flight 1
  kubemq bench queries --in-flight 150
  kubemq bench commands --rate 5000 --duration 30

Exit codes: 0 success, 1 unreachable or messages rejected, 2 usage error.")]
pub(super) struct Requests {
    /// Prefix of the channel names
    #[arg(long, value_name = "NAME", default_value = "bench.requests")]
    prefix: String,
    #[command(flatten)]
    pub(super) pace: LoadFlags,
}

impl EventsLoad {
    pub(super) fn load(&self, connection: &Connection) -> Result<Load, Failure> {
        let load = self.pace.load(connection, Mode::Events)?;
        // Each connection publishes to a separate channel.
        Ok(Load { channels: load.connections, prefix: self.prefix.clone(), receivers: count(self.receivers), ..load })
    }
}

impl Requests {
    pub(super) fn load(&self, mode: Mode, connection: &Connection) -> Result<Load, Failure> {
        let load = self.pace.load(connection, mode)?;
        Ok(Load { channels: load.connections, prefix: self.prefix.clone(), ..load })
    }
}
