//! How a channel is compacted: by which key, and when.

use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kafka::{decode_event, stored_metadata, stored_tag};
use ring::digest::{SHA256, digest};

/// What identifies the events of which only the last one is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// The key of a Kafka record.
    Record,
    /// The tag with this name.
    Tag(String),
    /// The metadata.
    Metadata,
}

/// What compaction needs to know about an event.
pub struct Keyed {
    pub key: Bytes,
    /// Whether it deletes its key.
    pub is_tombstone: bool,
}

impl KeySource {
    /// Returns the key of a stored event, unless it has none.
    pub fn key_of(&self, stored: &Bytes) -> Option<Keyed> {
        let record = decode_event(stored, 0)?;
        let key = match self {
            Self::Record => record.key?,
            Self::Tag(name) => stored_tag(stored, name).filter(|value| !value.is_empty())?,
            Self::Metadata => stored_metadata(stored).filter(|value| !value.is_empty())?,
        };

        Some(Keyed { key, is_tombstone: record.value.is_none() })
    }

    /// Returns the number by which a [clean point](kubemq_broker::CleanPoint) names this source; never 0.
    pub fn id(&self) -> u64 {
        // The number of a tag always has the bit of 2.
        let name = match self {
            Self::Record => return 1,
            Self::Metadata => return 4,
            Self::Tag(name) => name,
        };
        let hash = digest(&SHA256, name.as_bytes());

        hash.as_ref().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)) | 2
    }
}

/// The settings of a compacted channel. Kafka's key for each is in parentheses.
#[derive(Clone, Debug, PartialEq)]
pub struct Compaction {
    /// Where an event has its key.
    pub key: KeySource,
    /// No younger event is removed (`min.compaction.lag.ms`).
    pub(crate) min_lag: Duration,
    /// An event of this age makes a pass due (`max.compaction.lag.ms`).
    pub max_lag: Duration,
    /// The share of uncompacted bytes that makes a pass due (`min.cleanable.dirty.ratio`).
    pub min_dirty_ratio: f64,
    /// How long a tombstone stays after a pass first kept it (`delete.retention.ms`).
    pub tombstone_ttl: Duration,
    /// Kafka spares its active segment, up to this age (`segment.ms`) and this size (`segment.bytes`).
    pub(crate) active_age: Duration,
    pub(crate) active_bytes: u64,
}

impl Compaction {
    /// Returns the age from which events are compacted. Unless the settings ask for less, that is `default`, so that
    /// consumers that keep up see every value.
    pub fn delay(&self, default: Duration, dirty_bytes: u64) -> Duration {
        let active_age = if dirty_bytes >= self.active_bytes { Duration::ZERO } else { self.active_age };

        default.min(active_age).min(self.max_lag).max(self.min_lag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_is_a_key_unless_it_is_empty() {
        let key_of = |stored: &'static [u8]| KeySource::Metadata.key_of(&Bytes::from_static(stored)).map(|it| it.key);

        // The metadata is field 3, and the body field 4.
        assert_eq!(key_of(b"\x1a\x03tea\x22\x015"), Some("tea".into()));
        assert_eq!(key_of(b"\x1a\x00\x22\x015"), None);
        assert_eq!(key_of(b"\x22\x015"), None);
    }
}
