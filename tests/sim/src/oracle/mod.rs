//! The model of queue messages: tracks where each message may be, based on the responses that clients received.
//!
//! A message is in one location at a time, because each settlement is atomic. An unknown outcome leaves several
//! locations possible, and a later observation narrows them to one. Observing a message anywhere else fails the run.
//! The exceptions are listed in [`Excuse`](crate::excuses::Excuse) and counted.

mod deliveries;
mod holds;
mod losses;
mod message;
mod order;
mod settlements;
#[cfg(test)]
mod tests;
mod timing;

use std::collections::{BTreeMap, BTreeSet};

pub use self::deliveries::Observation;
pub(crate) use self::holds::Takeovers;
pub use self::holds::{Hold, Recipient};
use self::losses::LostResponse;
use self::message::Message;
pub use self::message::{Location, Sent, body, id_of};
use self::order::FirstDeliveries;
pub use self::order::ShortPoll;
pub use self::settlements::{PendingSettlement, Settle};
pub use self::timing::Expiry;
use crate::excuses::Excuses;

const SECOND: u64 = 1_000_000_000;

/// Identifies a message: its producer in the upper 32 bits, and a number in the lower 32.
pub type Id = u64;
/// Identifies a channel of the workload.
pub type ChannelNumber = usize;

/// What the number of a channel's default dead-letter queue adds to that of the channel.
pub const DEFAULT_DEAD_LETTERS: ChannelNumber = 7;

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The leader's node number.
    pub node: usize,
    /// Its Raft term.
    pub term: u64,
}

/// The outcome of an operation, as reported to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed.
    Done,
    /// It was certainly not executed.
    NotDone,
    /// It may have been executed.
    Unknown,
}

/// The model of every message that was sent.
#[derive(Default)]
pub struct Oracle {
    messages: BTreeMap<Id, Message>,
    /// By channel and sequence: the message, and the receive count that it was observed with.
    by_sequence: BTreeMap<(ChannelNumber, u64), (Id, u32)>,
    /// Auto-acknowledged responses that never reached their client.
    lost: Vec<LostResponse>,
    first_deliveries: FirstDeliveries,
    takeovers: Takeovers,
    /// The number of the latest delivery.
    last_hold: u64,
    /// The exceptions that this run has needed.
    pub excuses: Excuses,
    /// Counters for the report.
    pub stats: Stats,
}

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Stats {
    pub stored: u64,
    pub unknown: u64,
    pub not_done: u64,
    pub delivered: u64,
    pub redelivered: u64,
    pub acked: u64,
    pub nacked: u64,
    pub requeued: u64,
    /// Settlements that were confirmed to the client.
    pub confirmed: u64,
    pub returned: u64,
    pub peeked: u64,
    pub purged: u64,
    pub drained: u64,
    /// Index blocks that the nodes evicted from memory in their last incarnations, and blocks that they reloaded.
    pub blocks_evicted: u64,
    pub blocks_reloaded: u64,
}

impl Oracle {
    /// A message is about to be submitted.
    pub fn sending(&mut self, id: Id, sent: Sent) {
        self.messages.insert(id, Message::new(sent));
    }

    /// Records the outcome that the producer received.
    ///
    /// # Errors
    ///
    /// If a message was observed although it was certainly not stored.
    pub fn sent(&mut self, id: Id, outcome: Outcome) -> Result<(), String> {
        let Some(message) = self.messages.get_mut(&id) else { return Ok(()) };
        match outcome {
            Outcome::Done => {
                self.stats.stored += 1;
                message.acked = true;
                if message.version == 0 {
                    message.possible.remove(&Location::Gone);
                }
            }
            Outcome::NotDone => {
                self.stats.not_done += 1;
                if !message.seen.is_empty() {
                    return Err(format!(
                        "message {id:x} was observed, but its producer was told that it was not stored"
                    ));
                }
                message.possible = BTreeSet::from([Location::Gone]);
            }
            Outcome::Unknown => self.stats.unknown += 1,
        }
        Ok(())
    }

    /// Returns the longest delay of any message, in seconds.
    #[must_use]
    pub fn longest_delay(&self) -> u64 {
        self.messages.values().map(|message| message.sent.delay).max().unwrap_or(0)
    }
}
