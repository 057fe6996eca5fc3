//! What an import has done, and what it leaves out.

use std::fmt;

use kubemq_api::TopologyResult;
use kubemq_cli::output::units::count;
use serde::Serialize;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// Whether the new items were created. Otherwise they would be.
    pub applied: bool,
    pub exchanges: Tally,
    pub queues: Tally,
    pub bindings: Tally,
    pub not_imported: Vec<Omission>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |read: fn(&Tally) -> u64| {
            let exchanges = count(read(&self.exchanges), "exchange");
            let queues = count(read(&self.queues), "queue");
            format!("{exchanges}, {queues} and {}", count(read(&self.bindings), "binding"))
        };

        let verb = if self.applied { "Created" } else { "This would create" };
        write!(f, "{verb} {}. Already there: {}.", list(|it| it.new), list(|it| it.existing))
    }
}

/// The accepted items of one kind.
#[derive(Debug, Default, Serialize)]
pub(super) struct Tally {
    new: u64,
    existing: u64,
}

impl Tally {
    /// Counts an item, or returns why it was rejected.
    pub(super) fn add(&mut self, result: TopologyResult) -> Result<(), String> {
        match result.error {
            Some(reason) => return Err(reason),
            None if result.created => self.new += 1,
            None => self.existing += 1,
        }
        Ok(())
    }
}

/// A part of the file that is not imported.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Omission {
    pub item: String,
    pub reason: String,
}

impl Omission {
    /// `host` is empty for what belongs to no virtual host.
    pub(super) fn new(what: &str, name: &str, host: &str, reason: impl Into<String>) -> Self {
        let item = if host.is_empty() { format!("{what} '{name}'") } else { format!("{what} '{name}' in '{host}'") };

        Self { item, reason: reason.into() }
    }
}
