//! `kubemq audit`: shows who changed what.

use std::process::ExitCode;

use kubemq_api::AuditRecord;
use serde_json::Value;

use crate::client::Connection;
use crate::flags::integer;
use crate::management::{self, encode};
use crate::output::{self, CommandOutcome, units};

/// How much of a record's details a table shows, in characters.
const MAX_DETAILS_CHARACTERS: usize = 80;

/// Show who changed what, the newest first
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq audit
  kubemq audit --search orders --limit 500 --output json

This needs admin rights.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Audit {
    /// Only records whose actor, action, target or details contain this text
    #[arg(short, long, value_name = "TEXT")]
    search: Option<String>,
    /// The max number of records to show
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50, value_parser = integer::<usize>("records", 1..=1_000_000))]
    limit: usize,
    #[command(flatten)]
    connection: Connection,
}

impl Audit {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            let query = self.search.map(|text| format!("?search={}", encode(&text))).unwrap_or_default();
            let records: Vec<AuditRecord> = broker.list(&format!("/api/v1/audit{query}"), self.limit).await?;
            let header = ["TIME", "ACTOR", "ADDRESS", "ACTION", "TARGET", "DETAILS"];
            output::items(broker.output(), &records, &header, "there are no such records", row)?;
            Ok(CommandOutcome::Done)
        })
    }
}

fn row(record: &AuditRecord) -> Vec<String> {
    let detail = |(name, value): (&String, &Value)| match value {
        Value::Null => None,
        Value::String(text) => Some(format!("{name}={text}")),
        other => Some(format!("{name}={other}")),
    };
    let details = record.details.iter().filter_map(detail).collect::<Vec<_>>().join(" ");
    let AuditRecord { time, actor, address, action, target, .. } = record.clone();
    vec![units::time(&time), actor, address, action, target, units::shorten(&details, MAX_DETAILS_CHARACTERS)]
}
