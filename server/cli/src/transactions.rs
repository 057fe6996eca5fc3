//! `kubemq transactions`: lists the open transactions of Kafka producers, and aborts one.

use std::process::ExitCode;

use kubemq_api::{Transaction, TransactionAbort, TransactionTopic};

use crate::client::Connection;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, units};

const ABORT_PATH: &str = "/api/v1/transactions/abort";
/// How much of a list of partitions or groups a table shows, in characters.
const MAX_LIST_CHARACTERS: usize = 60;

/// List the open transactions of Kafka producers, and abort one
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq transactions list
  kubemq transactions list --topic orders --output json
  kubemq transactions abort billing-1 --dry-run
  kubemq transactions abort --yes -- '-an id/with anything'

Readers of committed events wait behind an open transaction. An abort discards
its records and offsets, and its producer gets an error when it goes on.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Transactions {
    #[command(subcommand)]
    command: TransactionsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum TransactionsCommand {
    /// List the open transactions, the oldest first
    #[command(visible_alias = "l")]
    List {
        /// Only those that have records or offsets in this topic
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
    },
    /// Abort an open transaction, and discard its records and offsets
    Abort(Abort),
}

#[derive(Debug, clap::Args)]
struct Abort {
    /// The transactional.id of its producer
    transactional_id: String,
    /// Only show what would be discarded
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation, even on a terminal
    #[arg(long)]
    yes: bool,
}

impl Transactions {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                TransactionsCommand::List { topic } => list(topic.as_deref(), broker).await?,
                TransactionsCommand::Abort(abort) => abort.run(broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn list(topic: Option<&str>, broker: &Management) -> Result<(), Failure> {
    let query = topic.map(|name| format!("?topic={}", encode(name))).unwrap_or_default();
    let all: Vec<Transaction> = broker.list(&format!("/api/v1/transactions{query}"), usize::MAX).await?;

    let header = ["TRANSACTIONAL ID", "AGE", "TIMEOUT", "RECORDS", "PARTITIONS", "GROUPS"];
    Ok(output::items(broker.output(), &all, &header, "there are no open transactions", row)?)
}

fn row(transaction: &Transaction) -> Vec<String> {
    let partitions = |topic: &TransactionTopic| {
        let numbers: Vec<String> = topic.partitions.iter().map(u16::to_string).collect();
        format!("{}:{}", topic.name, numbers.join(","))
    };
    let topics: Vec<String> = transaction.topics.iter().map(partitions).collect();

    vec![
        transaction.transactional_id.clone(),
        format!("{}s", transaction.age_ms / 1000),
        format!("{}s", f64::from(transaction.timeout_ms) / 1000.0),
        transaction.records.to_string(),
        units::shorten(&topics.join(" "), MAX_LIST_CHARACTERS),
        units::shorten(&transaction.groups.join(" "), MAX_LIST_CHARACTERS),
    ]
}

impl Abort {
    async fn run(self, broker: &Management) -> Result<(), Failure> {
        let mut request = TransactionAbort { transactional_id: self.transactional_id, first_entry: None };
        let found: Transaction = broker.send(Method::POST, &format!("{ABORT_PATH}?dryRun=true"), &request).await?;

        let plan = format!(
            "abort the transaction of '{}', which has been open for {} s, and discard {}",
            found.transactional_id,
            found.age_ms / 1000,
            contents(&found)
        );
        if self.dry_run {
            return Ok(output::result(broker.output(), &found, format_args!("This would {plan}."))?);
        }
        output::announce(&format!("This will {plan}."), self.yes)?;

        // The producer may have begun another transaction while the user was reading.
        request.first_entry = Some(found.first_entry);
        let aborted: Transaction = broker.send(Method::POST, ABORT_PATH, &request).await?;

        let text = format!("The transaction was aborted, with {}.", contents(&aborted));
        Ok(output::result(broker.output(), &aborted, text)?)
    }
}

fn contents(transaction: &Transaction) -> String {
    let records = units::count(transaction.records, "record");

    match transaction.groups.len() {
        0 => records,
        groups => format!("{records} and the offsets that it sent for {}", units::count(groups as u64, "group")),
    }
}
