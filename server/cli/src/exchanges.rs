//! `kubemq exchanges`: the exchanges of AMQP clients and their bindings. It also shows a queue's declaration.

use std::io;
use std::process::ExitCode;

use kubemq_api::{ChannelDetails, ChannelKind, Exchange, ExchangeBinding, ExchangeDetails};
use serde_json::{Map, Value, json};

use crate::client::Connection;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, Format, units};

const PATH: &str = "/api/v1/exchanges";

/// List, show and delete the exchanges of AMQP clients
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq exchanges list
  kubemq exchanges show events --output json
  kubemq exchanges delete shop.events --if-unused

In the virtual host shop, the exchange events is shop.events. The default
exchange is amq.default. Messages are counted since the nodes started.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Exchanges {
    #[command(subcommand)]
    command: ExchangesCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum ExchangesCommand {
    /// List exchanges, with their published and unroutable messages
    #[command(visible_alias = "l")]
    List {
        /// Only exchanges whose name contains this text
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        filter: String,
    },
    /// Show an exchange with its bindings
    Show {
        /// The exchange
        name: String,
    },
    /// Delete an exchange with its bindings; its queues keep their messages
    Delete {
        /// The exchange
        name: String,
        /// Fail if it has bindings
        #[arg(long)]
        if_unused: bool,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

impl Exchanges {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                ExchangesCommand::List { filter } => list(&filter, broker).await?,
                ExchangesCommand::Show { name } => show(&name, broker).await?,
                ExchangesCommand::Delete { name, if_unused, yes } => delete(&name, if_unused, yes, broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

const HEADER: [&str; 6] = ["NAME", "TYPE", "FLAGS", "BINDINGS", "PUBLISHED", "UNROUTABLE"];

async fn list(filter: &str, broker: &Management) -> Result<(), Failure> {
    let all: Vec<Exchange> = broker.list(&format!("{PATH}?search={}", encode(filter)), usize::MAX).await?;

    Ok(output::items(broker.output(), &all, &HEADER, "no exchanges were found", row)?)
}

fn row(exchange: &Exchange) -> Vec<String> {
    vec![
        exchange.name.clone(),
        exchange.kind.clone(),
        flags([("durable", exchange.durable), ("auto-delete", exchange.auto_delete), ("internal", exchange.internal)]),
        exchange.binding_count.to_string(),
        exchange.published.map_or_else(|| "-".to_owned(), |count| count.to_string()),
        exchange.unroutable.to_string(),
    ]
}

async fn show(name: &str, broker: &Management) -> Result<(), Failure> {
    let details: ExchangeDetails = broker.get(&format!("{PATH}/{}", encode(name))).await?;
    if broker.output() == Format::Json {
        return Ok(output::json(&details)?);
    }

    let ExchangeDetails { exchange, bindings, .. } = details;
    output::table(&HEADER, &[row(&exchange)])?;
    print_arguments(&exchange.arguments, &exchange.defaults)?;
    print_bindings(&bindings)?;

    if (bindings.iter().filter(|binding| binding.source == name).count() as u64) < exchange.binding_count {
        output::note(format_args!("bindings beyond the first 1000 or to channels that you may not see are left out"));
    }
    Ok(())
}

async fn delete(name: &str, if_unused: bool, is_confirmed: bool, broker: &Management) -> Result<(), Failure> {
    let path = format!("{PATH}/{}", encode(name));
    let details: ExchangeDetails = broker.get(&path).await?;

    let bindings = units::count(details.exchange.binding_count, "binding");
    output::announce(&format!("This will delete the exchange '{name}', which has {bindings}."), is_confirmed)?;
    broker.send::<()>(Method::DELETE, &format!("{path}?ifUnused={if_unused}"), &json!({})).await?;

    Ok(output::result(broker.output(), &json!({"deleted": name}), format_args!("Deleted the exchange '{name}'"))?)
}

/// Show the arguments that AMQP clients declared for a queue, and the bindings to it
#[derive(Debug, clap::Args)]
pub(crate) struct Declaration {
    /// The queue
    channel: String,
}

impl Declaration {
    pub(crate) async fn run(self, broker: &Management) -> Result<CommandOutcome, Failure> {
        let path = format!("/api/v1/channels/queues/{}", encode(&self.channel));
        let ChannelDetails { declaration, exchange_bindings, .. } = broker.get(&path).await?;
        if broker.output() == Format::Json {
            output::json(&json!({"declaration": declaration, "exchangeBindings": exchange_bindings}))?;
            return Ok(CommandOutcome::Done);
        }

        match declaration {
            Some(it) => {
                let flags =
                    flags([("durable", it.durable), ("auto-delete", it.auto_delete), ("exclusive", it.exclusive)]);
                output::table(&["NAME", "FLAGS"], &[vec![self.channel, flags]])?;
                print_arguments(&it.arguments, &it.defaults)?;
            }
            None => output::note(format_args!("no AMQP client has declared this queue")),
        }
        print_bindings(&exchange_bindings)?;
        Ok(CommandOutcome::Done)
    }
}

fn flags(all: [(&str, bool); 3]) -> String {
    let set: Vec<&str> = all.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect();

    if set.is_empty() { "-".to_owned() } else { set.join(",") }
}

fn print_arguments(arguments: &Map<String, Value>, defaults: &Map<String, Value>) -> io::Result<()> {
    let mut rows = Vec::new();
    for (values, origin) in [(arguments, "declaration"), (defaults, "imported policy")] {
        rows.extend(values.iter().map(|(name, value)| vec![name.clone(), value.to_string(), origin.to_owned()]));
    }

    print_section(&["ARGUMENT", "VALUE", "FROM"], &rows)
}

fn print_bindings(bindings: &[ExchangeBinding]) -> io::Result<()> {
    let row = |binding: &ExchangeBinding| {
        let kind = if binding.destination_kind == ChannelKind::Queues { "queue" } else { "exchange" };
        let arguments = if binding.arguments.is_empty() { String::new() } else { json!(binding.arguments).to_string() };
        vec![binding.source.clone(), format!("{kind} {}", binding.destination), binding.routing_key.clone(), arguments]
    };

    print_section(&["FROM EXCHANGE", "TO", "ROUTING KEY", "ARGUMENTS"], &bindings.iter().map(row).collect::<Vec<_>>())
}

fn print_section(header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }

    output::line("")?;
    output::table(header, rows)
}
