//! What a node that ran standalone has stored, which decides whether it may be emptied to join a cluster.

use kubemq_broker::{Channel, Kind, State};
use kubemq_formats::topics::{EPOCH_PREFIX, LEADER_CHANGES};
use kubemq_replica::catalog::{CLUSTER_ID, DEFAULT_RECEIVE_LIMITS, KAFKA_BROKERS, MEMBERS, REJECTED_TOPICS};
use serde::{Deserialize, Serialize};

/// The documents that a broker writes by itself. All others count as data, so that a new kind is safe by default.
const BOOKKEEPING: [&str; 9] = [
    CLUSTER_ID,
    DEFAULT_RECEIVE_LIMITS,
    EPOCH_PREFIX,
    LEADER_CHANGES,
    KAFKA_BROKERS,
    MEMBERS,
    REJECTED_TOPICS,
    "schedule-progress/",
    "jobs/ended/",
];

/// What a formerly standalone node has stored. The node that holds the most founds the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Contents {
    /// No channels.
    Nothing,
    /// Only empty channels.
    Channels,
    /// Something that a user stored: messages, offsets, de-duplication keys, definitions, pauses, or a restored backup.
    #[serde(rename = "messages")]
    Data,
}

impl Contents {
    pub(super) fn of(state: &State) -> Self {
        let holds_data = |channel: &Channel| {
            channel.waiting() + channel.totals().delayed > 0 || channel.cursor_infos().next().is_some()
        };
        let is_data = |name: &str| !BOOKKEEPING.iter().any(|prefix| name.starts_with(prefix));
        let mut channels = [Kind::Queue, Kind::EventsStore].into_iter().flat_map(|kind| state.channels(kind));
        if channels.any(holds_data)
            || state.first_key_expiry().is_some()
            || state.documents().list("").any(|(name, _)| is_data(name))
        {
            Self::Data
        } else if state.channel_count() == 0 {
            Self::Nothing
        } else {
            Self::Channels
        }
    }
}
