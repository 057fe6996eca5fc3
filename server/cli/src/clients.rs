//! `kubemq clients`: lists the connected clients, and disconnects one.

use std::process::ExitCode;

use kubemq_api::{Client, ClientChannel, ClientDisconnect, ClientDisconnected};

use crate::client::Connection;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, units};

/// How much of a list of channels a table shows, in characters.
const MAX_LIST_CHARACTERS: usize = 40;

/// List the connected clients, and disconnect one
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq clients list
  kubemq clients list --search orders --output json
  kubemq clients disconnect reader

The messages of a disconnected client return to their queues, with their
positions and receive counts. The client may connect again.

Exit codes: 0 success, 1 rejected or a node is unreachable, 2 usage error.")]
pub struct Clients {
    #[command(subcommand)]
    command: ClientsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum ClientsCommand {
    /// List the connections that have sent or are receiving, on all nodes
    #[command(visible_alias = "l")]
    List {
        /// Only those whose client id, address or channels contain this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
    },
    /// Close a client's connections on all nodes, and release its messages
    Disconnect {
        /// A listed client id, or the name of a user for all its clients
        name: String,
    },
}

impl Clients {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                ClientsCommand::List { search } => list(search.as_deref(), broker).await?,
                ClientsCommand::Disconnect { name } => disconnect(name, broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn list(search: Option<&str>, broker: &Management) -> Result<(), Failure> {
    let query = search.map(|text| format!("?search={}", encode(text))).unwrap_or_default();
    let all: Vec<Client> = broker.list(&format!("/api/v1/clients{query}"), usize::MAX).await?;

    let header = ["CLIENT ID", "NODE", "ADDRESS", "IN FLIGHT", "SENDS TO", "RECEIVES FROM", "THROTTLED BY", "PASSWORD"];
    Ok(output::items(broker.output(), &all, &header, "no clients were found", row)?)
}

fn row(client: &Client) -> Vec<String> {
    let channels = |is_listed: fn(&ClientChannel) -> bool| {
        let listed = client.channels.iter().filter(|channel| is_listed(channel));
        let names: Vec<&str> = listed.map(|channel| channel.name.as_str()).collect();
        units::shorten(&names.join(" "), MAX_LIST_CHARACTERS)
    };
    let limits: Vec<String> = client.throttled.iter().map(|it| format!("{} ({})", it.quota, it.limit)).collect();

    vec![
        client.client_id.clone(),
        client.node.clone(),
        client.address.clone(),
        client.in_flight.to_string(),
        channels(|channel| channel.sends),
        channels(|channel| channel.receives),
        limits.join(", "),
        if client.uses_previous_password { "previous" } else { "" }.to_owned(),
    ]
}

async fn disconnect(client_id: String, broker: &Management) -> Result<(), Failure> {
    let request = ClientDisconnect { client_id };
    let result: ClientDisconnected = broker.send(Method::POST, "/api/v1/clients/disconnect", &request).await?;

    let text = match result.connections {
        0 => format!("Nothing was closed: no connection of '{}' was found.", request.client_id),
        count => format!("Closed {} of '{}'.", units::count(count, "connection"), request.client_id),
    };
    output::result(broker.output(), &result, text)?;
    if result.unreachable_nodes.is_empty() {
        return Ok(());
    }

    let nodes = result.unreachable_nodes.join(", ");
    Err(Failure::Failed(format!("no response from {nodes}, where the client may still be connected; try again")))
}
