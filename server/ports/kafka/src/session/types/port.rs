//! The settings that a session takes from the port of its connection.

use kubemq_formats::topics::config::DEFAULT_MAX_BATCH_BYTES;

/// One of a node's Kafka ports. A client learns only the addresses of the listener that it has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// `kafka.port`.
    Main,
    /// `kafka.externalPort`.
    External,
}

impl Listener {
    /// Returns the kind of member document that holds the listener's [`Address`](super::Address).
    pub fn document(self) -> &'static str {
        match self {
            Self::Main => "kafka",
            Self::External => "kafka-external",
        }
    }
}

/// What applies to a topic unless a client chooses otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// The number of partitions of a new topic.
    pub partitions: u16,
    /// The default of `max.message.bytes`.
    pub max_batch_bytes: usize,
}

impl Default for TopicDefaults {
    fn default() -> Self {
        Self { partitions: 1, max_batch_bytes: DEFAULT_MAX_BATCH_BYTES }
    }
}
