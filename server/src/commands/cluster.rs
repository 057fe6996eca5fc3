//! `kubemq cluster`: shows and changes cluster membership.

use std::path::PathBuf;
use std::process::ExitCode;

use kubemq_cli::client::Connection;
use kubemq_cli::management::{self, Management, Method};
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_peers::{Added, ClusterStatus};
use kubemq_status::Resync;
use serde_json::{Value, json};

use super::{help, local_cluster};
use crate::offline::recover::Recover;

/// Manage a cluster through any of its nodes
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq cluster dev
  kubemq cluster status
  kubemq cluster transfer b
  kubemq cluster add node-4:5228
  kubemq cluster replace c node-5:5228
  kubemq cluster remove a
  kubemq cluster recover --data /var/lib/kubemq

A node whose --peers lists the other nodes joins automatically, and a node that
lost its data rejoins in the same way. Use `add` and `replace` for nodes that
are not in the other nodes' --peers.

Exit codes: 0 success, 1 rejected, invalid or no leader, 2 usage error.")]
pub struct ClusterArguments {
    #[command(subcommand)]
    command: ClusterCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum ClusterCommand {
    /// Show the nodes, the leader and each follower's replication lag
    #[command(visible_alias = "s")]
    Status,
    /// Transfer leadership; without a name, the contacted node steps down if it is the leader
    Transfer {
        /// Name or address of the new leader
        to: Option<String>,
    },
    /// Add an empty node to the cluster as a voter
    Add {
        /// Peer address of the new node
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Replace a member with an empty node
    Replace {
        /// Name or address of the member to replace
        member: String,
        /// Peer address of the new node
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Remove a node from the cluster
    Remove {
        /// Name or address of the node
        member: String,
    },
    /// Make the leader write a snapshot of its index
    Snapshot,
    #[command(args = help::hidden_client_flags())]
    Recover(Box<Recover>),
    /// End the hold after a restore or --hold, so that bindings, retention and expiry run again
    Resume,
    /// Run a three-node cluster on this machine, for development
    #[command(args = help::hidden_client_flags())]
    Dev {
        /// Parent directory of the nodes' data directories
        #[arg(long, value_name = "DIR", default_value = "./kubemq-cluster", value_parser = kubemq_cli::flags::path())]
        data: PathBuf,
        /// gRPC port of the first node; the others use the following ports
        #[arg(long, value_name = "PORT", default_value_t = 50_000)]
        grpc_port: u16,
        /// HTTP port of the first node; the others use the following ports
        #[arg(long, value_name = "PORT", default_value_t = 8080)]
        http_port: u16,
        /// REST port of the first node; the others use the following ports [default: 9090, if those ports are free]
        #[arg(long, value_name = "PORT")]
        rest_port: Option<u16>,
        /// Enable the Kafka port of the first node; the others use the following ports [without a value: 19092]
        #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "19092")]
        kafka_port: Option<u16>,
        /// Peer port of the first node; the others use the following ports
        #[arg(long, value_name = "PORT", default_value_t = 5228)]
        cluster_port: u16,
        /// Set a configuration key of every node; may be repeated
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
    },
}

impl ClusterArguments {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let Self { command, connection } = self;
        if let ClusterCommand::Dev { data, grpc_port, http_port, rest_port, kafka_port, cluster_port, set } = command {
            return local_cluster::run(
                &data,
                &set,
                local_cluster::Ports {
                    grpc: grpc_port,
                    http: http_port,
                    rest: rest_port,
                    kafka: kafka_port,
                    peers: cluster_port,
                },
            );
        }
        management::run(connection, async |broker| command.execute(broker).await)
    }
}

impl ClusterCommand {
    async fn execute(self, management: &Management) -> Result<CommandOutcome, Failure> {
        let (operation, details, message) = match self {
            Self::Status | Self::Dev { .. } => {
                let status = management.get("/cluster").await?;
                return show(&status, management.output());
            }
            Self::Recover(recover) => return recover.execute(management.runtime()).await,
            Self::Resume => {
                let response: Value = management.send(Method::POST, "/cluster/resume", &json!({})).await?;
                let was_on_hold = response["was_on_hold"] == true;
                let text = if was_on_hold { "resumed: bindings, retention and expiry run" } else { "not on hold" };
                output::result(management.output(), &response, text)?;
                return Ok(CommandOutcome::Done);
            }
            Self::Transfer { to } => ("transfer", json!({ "to": to }), "leadership transferred".to_owned()),
            Self::Add { address } => ("add", json!({ "address": address }), format!("{address} is now a member")),
            Self::Replace { member, address } => {
                let message = format!("{address} is now a member and replaces {member}");
                ("add", json!({ "address": address, "replaces": member }), message)
            }
            Self::Remove { member } => (
                "remove",
                json!({ "member": member }),
                format!("{member} was removed from the cluster and can be stopped"),
            ),
            Self::Snapshot => ("snapshot", json!({}), "snapshot written".to_owned()),
        };
        let response: Value = management.send(Method::POST, &format!("/cluster/{operation}"), &details).await?;
        let mut result = json!({"done": operation, "details": details});
        if Added::is_nothing(&response) {
            result["was_member"] = true.into();
            output::result(management.output(), &result, "the node is a member already, so nothing was changed")?;
        } else {
            output::result(management.output(), &result, message)?;
        }
        Ok(CommandOutcome::Done)
    }
}

/// Returns the lines that follow the table. They go to standard error, because scripts read the table's rows.
fn summary(status: &Value) -> Result<Vec<String>, Failure> {
    let status: ClusterStatus = serde_json::from_value(status.clone())
        .map_err(|error| Failure::Failed(format!("cannot read the cluster's status: {error}")))?;
    let cluster = status.id.map_or_else(|| "the cluster".to_owned(), |id| format!("cluster {id}"));
    let tolerance = status.tolerated_failures.filter(|_| status.problem.is_none()).map(|failures| match failures {
        0 => format!("warning: {cluster} tolerates no further failure: if a voter fails, all writes stop"),
        1 => format!("{cluster} tolerates 1 more failure"),
        _ => format!("{cluster} tolerates {failures} more failures"),
    });
    let hold = status.on_hold.then(|| "warning: the broker is on hold until `kubemq cluster resume`".to_owned());
    let differences = status.differences.iter().map(|difference| format!("warning: {difference}"));
    Ok(tolerance.into_iter().chain(hold).chain(differences).collect())
}

fn show(status: &Value, format: Format) -> Result<CommandOutcome, Failure> {
    if format == Format::Json {
        output::json(status)?;
        return outcome(status);
    }
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
    let rows = members.iter().map(|member| {
        let resync = serde_json::from_value::<Resync>(member["resync"].clone()).ok();
        let behind = match (resync, member["behind"].as_u64()) {
            (Some(resync), _) if resync.total_messages > 0 => format!("{} messages", resync.remaining_messages()),
            (_, Some(entries)) => format!("{entries} entries"),
            (_, None) => "unknown".to_owned(),
        };
        let state = member["ails"].as_str().unwrap_or("healthy").to_owned();
        vec![text(&member["name"]), text(&member["address"]), text(&member["role"]), behind, state]
    });
    output::table(&["NODE", "ADDRESS", "ROLE", "BEHIND", "STATE"], &rows.collect::<Vec<_>>())?;
    summary(status)?.iter().for_each(|line| output::note(format_args!("{line}")));
    outcome(status)
}

/// Fails if the status is not that of a leader with a majority.
fn outcome(status: &Value) -> Result<CommandOutcome, Failure> {
    let Some(problem) = status["problem"].as_str() else { return Ok(CommandOutcome::Done) };
    Err(Failure::Failed(format!(
        "no leader responded, so this node cannot store or deliver messages, and its view may be outdated: {problem}"
    )))
}
