//! The progress of a member that copies the leader's data, as operators see it.

use std::fmt;

use kubemq_raft::ResyncProgress;
use serde::{Deserialize, Serialize};

/// How the description of a resync starts.
pub const RESYNCING: &str = "it is resyncing";

/// A resync in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resync {
    /// How many messages the member already had or has been sent.
    pub messages: u64,
    /// About how many it needs in all.
    pub total_messages: u64,
    /// How many attempts in a row have failed.
    pub failures: u32,
    /// Why the last of them failed.
    pub error: Option<String>,
}

impl Resync {
    /// Returns about how many messages remain to be sent.
    #[must_use]
    pub fn remaining_messages(&self) -> u64 {
        self.total_messages.saturating_sub(self.messages)
    }
}

impl From<ResyncProgress> for Resync {
    fn from(progress: ResyncProgress) -> Self {
        let ResyncProgress { parts, total_parts, failures, error } = progress;
        Self { messages: parts, total_messages: total_parts, failures, error }
    }
}

impl fmt::Display for Resync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(RESYNCING)?;
        if let Some(percent) = self.messages.saturating_mul(100).checked_div(self.total_messages) {
            write!(f, ": {percent}% of {} messages", self.total_messages)?;
        }

        match &self.error {
            Some(error) => write!(f, "; attempt {} failed: {error}", self.failures),
            None => Ok(()),
        }
    }
}
