//! The configuration of a topic. Its explicit keys are the catalog document `topics/NAME`, a JSON object of strings.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

use kubemq_broker::{BatchCodec, Documents, TOPIC_PREFIX};
use serde::{Deserialize, Serialize};

use super::compaction::{Compaction, KeySource};
use crate::document::{UnreadableDocument, decode_with};

/// Kafka's default of `max.message.bytes`.
pub const DEFAULT_MAX_BATCH_BYTES: usize = 1_048_588;
/// The max length of a value.
const MAX_VALUE_BYTES: usize = 4 << 10;

/// Makes a topic a mirror. Kafka would reject this key, so it is stored and listed only while it is true.
pub const MIRROR: &str = "kubemq.mirror";
/// The key that limits the age of records.
pub const RETENTION_MS: &str = "retention.ms";
/// The key that limits the size of each partition.
pub const RETENTION_BYTES: &str = "retention.bytes";
const CLEANUP_POLICY: &str = "cleanup.policy";
/// The key that limits the size of a batch.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const COMPRESSION_TYPE: &str = "compression.type";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";
const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
const MIN_DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
const LOCAL_RETENTION_MS: &str = "local.retention.ms";
const REMOTE_STORAGE: &str = "remote.storage.enable";
const SEGMENT_BYTES: &str = "segment.bytes";
const SEGMENT_MS: &str = "segment.ms";
/// Stored beside a cleanup policy that this release has set. Release 0.4.0 accepted `compact` and kept every value, so its
/// topics are compacted only once their owner sets the policy again. Clients never see this key.
const COMPACTION_CONFIRMED: &str = "kubemq.compaction.confirmed";
const MAX_LONG: &str = "9223372036854775807";

/// The keys that have an effect. Kafka's other keys are only stored.
const EFFECTIVE_KEYS: [&str; 13] = [
    CLEANUP_POLICY,
    COMPRESSION_TYPE,
    DELETE_RETENTION_MS,
    MAX_COMPACTION_LAG_MS,
    MAX_MESSAGE_BYTES,
    TIMESTAMP_TYPE,
    MIN_DIRTY_RATIO,
    MIN_COMPACTION_LAG_MS,
    MIRROR,
    RETENTION_BYTES,
    RETENTION_MS,
    SEGMENT_BYTES,
    SEGMENT_MS,
];
/// The prefixes of the keys without effect that ask for a feature. The others tune Kafka's files and replicas.
const FEATURE_PREFIXES: [&str; 5] =
    ["remote.storage.", "local.retention.", "message.timestamp.", "max.decompressed.", "errors."];

/// A change of one key of a topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange {
    /// Sets the value.
    Set(String),
    /// Restores the default.
    Delete,
    /// Adds these comma-separated items to a list.
    Append(String),
    /// Removes these comma-separated items from a list.
    Subtract(String),
}

/// The type of a configuration value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigType {
    /// `true` or `false`.
    Boolean,
    /// A text.
    String,
    /// A 32-bit integer.
    Int,
    /// A 64-bit integer.
    Long,
    /// A floating-point number.
    Double,
    /// Comma-separated items.
    List,
}

/// One key of a topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The key.
    pub name: &'static str,
    /// The value that is in force.
    pub value: String,
    /// Its type.
    pub value_type: ConfigType,
    /// Whether the key is set on the topic and not a default.
    pub is_explicit: bool,
    /// Whether the broker acts on the key. Otherwise it only stores it.
    pub has_effect: bool,
}

/// A key that topics do not have, or a value that its key does not accept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(String);

/// The values that a key accepts.
#[derive(Clone, Copy)]
enum Values {
    Boolean,
    /// A 32-bit integer with this minimum.
    Int(i32),
    /// A 64-bit integer with this minimum.
    Long(i64),
    /// A number from 0 to 1.
    Ratio,
    Text,
    OneOf(&'static [&'static str]),
    /// A comma-separated list of these items, or of any if there are none.
    List(&'static [&'static str]),
}

/// The keys with their defaults, sorted.
const KEYS: [(&str, &str, Values); 41] = [
    (CLEANUP_POLICY, "delete", Values::List(&["compact", "delete"])),
    ("compression.gzip.level", "-1", Values::Int(-1)),
    ("compression.lz4.level", "9", Values::Int(1)),
    (COMPRESSION_TYPE, "producer", Values::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"])),
    ("compression.zstd.level", "3", Values::Int(-131_072)),
    (DELETE_RETENTION_MS, "86400000", Values::Long(0)),
    ("errors.deadletterqueue.group.enable", "false", Values::Boolean),
    ("file.delete.delay.ms", "60000", Values::Long(0)),
    ("flush.messages", MAX_LONG, Values::Long(1)),
    ("flush.ms", MAX_LONG, Values::Long(0)),
    ("follower.replication.throttled.replicas", "", Values::List(&[])),
    ("index.interval.bytes", "4096", Values::Int(0)),
    (MIRROR, "false", Values::Boolean),
    ("leader.replication.throttled.replicas", "", Values::List(&[])),
    ("local.retention.bytes", "-2", Values::Long(-2)),
    (LOCAL_RETENTION_MS, "-2", Values::Long(-2)),
    (MAX_COMPACTION_LAG_MS, MAX_LONG, Values::Long(1)),
    ("max.decompressed.message.bytes", "2147483639", Values::Int(0)),
    (MAX_MESSAGE_BYTES, "1048588", Values::Int(0)),
    ("message.downconversion.enable", "true", Values::Boolean),
    ("message.format.version", "3.0-IV1", Values::Text),
    ("message.timestamp.after.max.ms", MAX_LONG, Values::Long(0)),
    ("message.timestamp.before.max.ms", MAX_LONG, Values::Long(0)),
    ("message.timestamp.difference.max.ms", MAX_LONG, Values::Long(0)),
    (TIMESTAMP_TYPE, "CreateTime", Values::OneOf(&["CreateTime", "LogAppendTime"])),
    (MIN_DIRTY_RATIO, "0.5", Values::Ratio),
    (MIN_COMPACTION_LAG_MS, "0", Values::Long(0)),
    ("min.insync.replicas", "1", Values::Int(1)),
    ("preallocate", "false", Values::Boolean),
    ("remote.copy.lag.bytes", "-1", Values::Long(-1)),
    ("remote.copy.lag.ms", "0", Values::Long(-1)),
    ("remote.log.copy.disable", "false", Values::Boolean),
    ("remote.log.delete.on.disable", "false", Values::Boolean),
    (REMOTE_STORAGE, "false", Values::Boolean),
    (RETENTION_BYTES, "-1", Values::Long(i64::MIN)),
    (RETENTION_MS, "604800000", Values::Long(-1)),
    (SEGMENT_BYTES, "1073741824", Values::Int(14)),
    ("segment.index.bytes", "10485760", Values::Int(4)),
    ("segment.jitter.ms", "0", Values::Long(0)),
    (SEGMENT_MS, "604800000", Values::Long(1)),
    ("unclean.leader.election.enable", "false", Values::Boolean),
];

impl Values {
    fn value_type(self) -> ConfigType {
        match self {
            Self::Boolean => ConfigType::Boolean,
            Self::Int(_) => ConfigType::Int,
            Self::Long(_) => ConfigType::Long,
            Self::Ratio => ConfigType::Double,
            Self::Text | Self::OneOf(_) => ConfigType::String,
            Self::List(_) => ConfigType::List,
        }
    }

    /// Returns what the value must be, if it is not.
    fn check(self, value: &str) -> Result<(), String> {
        let (is_valid, expected) = match self {
            Self::Boolean => (value.to_ascii_lowercase().parse::<bool>().is_ok(), "true or false".to_owned()),
            Self::Int(min) => {
                (value.parse().is_ok_and(|number: i32| number >= min), format!("a 32-bit integer of at least {min}"))
            }
            Self::Long(min) => {
                (value.parse().is_ok_and(|number: i64| number >= min), format!("an integer of at least {min}"))
            }
            Self::Ratio => {
                (value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)), "a number from 0 to 1".to_owned())
            }
            Self::Text => return Ok(()),
            Self::OneOf(choices) => (choices.contains(&value), format!("one of {}", choices.join(", "))),
            Self::List(choices) => (
                choices.is_empty() || items(value).all(|item| choices.contains(&item)),
                format!("a list of {}", choices.join(", ")),
            ),
        };
        if is_valid { Ok(()) } else { Err(expected) }
    }
}

/// Returns whether a key has an effect, given whether offloading is on for the topic.
fn has_effect(key: &str, is_offloading: bool) -> bool {
    EFFECTIVE_KEYS.contains(&key) || (is_offloading && key == LOCAL_RETENTION_MS)
}

/// Returns whether a topic can have this key with this value.
#[must_use]
pub fn is_valid(name: &str, value: &str) -> bool {
    TopicConfig::default().change(name, &ConfigChange::Set(value.to_owned())).is_ok()
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// The keys that are set on a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig(BTreeMap<String, String>);

impl TopicConfig {
    /// Returns the configuration of a topic and the revision of its document.
    ///
    /// # Errors
    ///
    /// [`UnreadableDocument`] if the document does not decode.
    pub fn read(documents: &Documents, topic: &str) -> Result<(Self, u64), UnreadableDocument> {
        let name = [TOPIC_PREFIX, topic].concat();
        let config = decode_with(documents, &name, Self::with_valid_numbers)?;

        Ok((config.unwrap_or_default(), documents.revision(&name)))
    }

    /// A limit that is not a number would count as unset.
    fn with_valid_numbers(self) -> Result<Self, String> {
        let is_integer = |name: &str| {
            KEYS.iter().any(|(key, _, values)| *key == name && matches!(values, Values::Int(_) | Values::Long(_)))
        };

        match self.0.iter().find(|(name, value)| value.parse::<i64>().is_err() && is_integer(name)) {
            Some((name, _)) => Err(format!("{name} is not an integer")),
            None => Ok(self),
        }
    }

    /// Returns the configuration with exactly these keys and values.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`] if a key is unknown or a value is invalid.
    pub fn of(entries: &[(String, String)]) -> Result<Self, InvalidConfig> {
        let mut config = Self::default();
        entries.iter().try_for_each(|(name, value)| config.change(name, &ConfigChange::Set(value.clone())))?;
        Ok(config)
    }

    /// Returns whether no key is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Changes one key. An error leaves the configuration as it was.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`] if the key is unknown or the value is invalid.
    pub fn change(&mut self, name: &str, change: &ConfigChange) -> Result<(), InvalidConfig> {
        let Some((_, default, values)) = KEYS.iter().find(|(key, ..)| *key == name) else {
            return Err(InvalidConfig(format!(
                "unknown topic configuration: {}",
                &name[..name.floor_char_boundary(256)]
            )));
        };
        let current = self.0.get(name).map_or(*default, String::as_str);
        let too_long = || InvalidConfig(format!("the value of {name} exceeds {MAX_VALUE_BYTES} bytes"));
        let value = match change {
            ConfigChange::Delete => {
                self.0.remove(name);
                self.confirm_if_policy(name);
                return Ok(());
            }
            ConfigChange::Set(text) | ConfigChange::Append(text) | ConfigChange::Subtract(text)
                if text.len() > MAX_VALUE_BYTES =>
            {
                return Err(too_long());
            }
            ConfigChange::Set(value) => value.trim().to_owned(),
            _ if !matches!(values, Values::List(_)) => return Err(InvalidConfig(format!("{name} is not a list"))),
            ConfigChange::Append(list) => {
                let known: BTreeSet<&str> = items(current).collect();
                let added = items(list).filter(|item| !known.contains(item));
                items(current).chain(added).collect::<Vec<_>>().join(",")
            }
            ConfigChange::Subtract(list) => {
                let removed: BTreeSet<&str> = items(list).collect();
                let kept = items(current).filter(|item| !removed.contains(item));
                kept.collect::<Vec<_>>().join(",")
            }
        };
        if value.len() > MAX_VALUE_BYTES {
            return Err(too_long());
        }
        values.check(&value).map_err(|expected| InvalidConfig(format!("{name} must be {expected}")))?;
        if name == MIRROR && value.eq_ignore_ascii_case("false") {
            return self.change(name, &ConfigChange::Delete);
        }

        self.0.insert(name.to_owned(), value);
        self.confirm_if_policy(name);
        Ok(())
    }

    fn confirm_if_policy(&mut self, changed: &str) {
        if changed == CLEANUP_POLICY && self.asks_for_compaction() {
            self.0.insert(COMPACTION_CONFIRMED.to_owned(), "true".to_owned());
        } else if changed == CLEANUP_POLICY {
            self.0.remove(COMPACTION_CONFIRMED);
        }
    }

    /// Returns the keys that clients have set, with their values.
    pub fn explicit(&self) -> BTreeMap<&str, &str> {
        let known = self.0.iter().filter(|(name, _)| *name != COMPACTION_CONFIRMED);

        known.map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }

    /// Returns the keys that have no effect, although they differ from their defaults.
    pub fn ignored_keys(&self, is_offloading: bool) -> Vec<&'static str> {
        let changed = KEYS
            .iter()
            .filter(|(name, default, _)| self.0.get(*name).is_some_and(|it| !it.eq_ignore_ascii_case(default)));

        // A topic that asks for remote storage gets it where offloading is on.
        let is_honored = |name: &str| has_effect(name, is_offloading) || (is_offloading && name == REMOTE_STORAGE);
        changed.map(|(name, ..)| *name).filter(|name| !is_honored(name)).collect()
    }

    /// Returns the ignored keys with which Kafka would store or accept other records.
    pub fn ignored_features(&self, is_offloading: bool) -> Vec<&'static str> {
        let mut keys = self.ignored_keys(is_offloading);

        keys.retain(|name| FEATURE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
        keys
    }

    /// Returns all keys, with their defaults where they are not set.
    pub fn entries(&self, is_offloading: bool) -> Vec<ConfigEntry> {
        let entry = |&(name, default, values): &(&'static str, &str, Values)| ConfigEntry {
            name,
            value: self.0.get(name).map_or(default, String::as_str).to_owned(),
            value_type: values.value_type(),
            is_explicit: self.0.contains_key(name),
            has_effect: has_effect(name, is_offloading),
        };
        KEYS.iter().filter(|(name, ..)| *name != MIRROR || self.is_mirror()).map(entry).collect()
    }

    /// Returns `max.message.bytes`, or `default` if it is not set.
    pub fn max_batch_bytes(&self, default: usize) -> usize {
        self.0.get(MAX_MESSAGE_BYTES).and_then(|bytes| bytes.parse().ok()).unwrap_or(default)
    }

    /// Returns the codec for fetches, given that of the producers.
    pub fn codec(&self, producers: Option<BatchCodec>) -> Option<BatchCodec> {
        match self.0.get(COMPRESSION_TYPE).map(String::as_str) {
            Some("uncompressed") => None,
            Some("gzip") => Some(BatchCodec::Gzip),
            Some("snappy") => Some(BatchCodec::Snappy),
            Some("lz4") => Some(BatchCodec::Lz4),
            Some("zstd") => Some(BatchCodec::Zstd),
            _ => producers,
        }
    }

    /// Returns whether the topic is a mirror.
    pub fn is_mirror(&self) -> bool {
        self.0.contains_key(MIRROR)
    }

    /// Returns whether records get the time at which they are stored as their timestamp.
    pub fn is_log_append_time(&self) -> bool {
        self.0.get(TIMESTAMP_TYPE).is_some_and(|value| value == "LogAppendTime")
    }

    /// Returns whether the topic is compacted by the keys of its records.
    pub fn is_compacted(&self) -> bool {
        self.asks_for_compaction() && self.0.contains_key(COMPACTION_CONFIRMED)
    }

    /// Returns the cleanup policy, if it is set.
    pub fn cleanup_policy(&self) -> Option<&str> {
        self.0.get(CLEANUP_POLICY).map(String::as_str)
    }

    /// Returns the settings of compaction by this key.
    pub fn compaction(&self, key: KeySource) -> Compaction {
        let duration = |name| Duration::from_millis(self.number(name));

        Compaction {
            key,
            min_lag: duration(MIN_COMPACTION_LAG_MS),
            max_lag: duration(MAX_COMPACTION_LAG_MS),
            min_dirty_ratio: self.number(MIN_DIRTY_RATIO),
            tombstone_ttl: duration(DELETE_RETENTION_MS),
            active_age: self.segment_age(),
            active_bytes: self.segment_bytes(),
        }
    }

    /// Returns `segment.ms`.
    pub fn segment_age(&self) -> Duration {
        Duration::from_millis(self.number(SEGMENT_MS))
    }

    /// Returns `segment.bytes`.
    pub fn segment_bytes(&self) -> u64 {
        self.number(SEGMENT_BYTES)
    }

    /// Returns for how long a tombstone stays, if the topic is compacted.
    pub fn tombstone_ttl(&self) -> Option<Duration> {
        self.asks_for_compaction().then(|| Duration::from_millis(self.number(DELETE_RETENTION_MS)))
    }

    /// Returns the value of a numeric key, or its default.
    fn number<T: FromStr + Default>(&self, name: &str) -> T {
        let default = KEYS.iter().find(|(key, ..)| *key == name).map(|(_, default, _)| *default);

        self.0.get(name).map(String::as_str).or(default).and_then(|value| value.parse().ok()).unwrap_or_default()
    }

    /// Returns whether the cleanup policy lists `compact`, confirmed or not.
    pub fn asks_for_compaction(&self) -> bool {
        self.0.get(CLEANUP_POLICY).is_some_and(|policy| items(policy).any(|item| item == "compact"))
    }

    /// Returns whether the cleanup policy exempts the topic from retention.
    pub fn keeps_everything(&self) -> bool {
        self.0.get(CLEANUP_POLICY).is_some_and(|policy| !items(policy).any(|item| item == "delete"))
    }

    /// Returns `retention.ms` if it is set, which is then `None` for no limit.
    pub fn max_age(&self) -> Option<Option<Duration>> {
        self.limit(RETENTION_MS).map(|limit| limit.map(Duration::from_millis))
    }

    /// Returns `retention.bytes` if it is set, which is then `None` for no limit.
    pub fn max_partition_bytes(&self) -> Option<Option<u64>> {
        self.limit(RETENTION_BYTES)
    }

    /// Returns for how long records stay on the disks of a topic that is offloaded, or `None` for no limit.
    pub fn local_retention(&self, default: Duration) -> Option<Duration> {
        match self.number::<i64>(LOCAL_RETENTION_MS) {
            -2 => Some(default),
            milliseconds => u64::try_from(milliseconds).ok().map(Duration::from_millis),
        }
    }

    fn limit(&self, name: &str) -> Option<Option<u64>> {
        let limit: i64 = self.0.get(name)?.parse().ok()?;
        Some(u64::try_from(limit).ok().filter(|_| !self.keeps_everything()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_valid_and_the_keys_are_sorted() {
        let defaults = KEYS.map(|(name, default, _)| (name.to_owned(), default.to_owned()));
        assert!(defaults.is_sorted());
        assert_eq!(TopicConfig::of(&defaults).unwrap().max_batch_bytes(0), DEFAULT_MAX_BATCH_BYTES);
    }

    #[test]
    fn the_keys_of_kafka_3_and_4_are_accepted() {
        for (name, value) in [("message.format.version", "2.8-IV1"), ("remote.log.copy.disable", "true")] {
            assert!(TopicConfig::of(&[(name.to_owned(), value.to_owned())]).is_ok(), "{name}");
        }
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let set = |value: &str| ConfigChange::Set(value.to_owned());
        for (name, change) in [
            ("retention.hours", set("1")),
            (RETENTION_MS, set("-2")),
            (RETENTION_MS, set("1h")),
            (RETENTION_MS, ConfigChange::Append("1".to_owned())),
            (MAX_MESSAGE_BYTES, set("3000000000")),
            (TIMESTAMP_TYPE, set("Now")),
            (CLEANUP_POLICY, set("delete,shred")),
            ("max.compaction.lag.ms", set("0")),
            ("leader.replication.throttled.replicas", set(&"0".repeat(MAX_VALUE_BYTES + 1))),
        ] {
            let error = TopicConfig::default().change(name, &change).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
    }

    #[test]
    fn appending_cannot_grow_a_list_beyond_the_limit_of_a_value() {
        let name = "leader.replication.throttled.replicas";
        let mut config = TopicConfig::of(&[(name.to_owned(), "0".repeat(MAX_VALUE_BYTES))]).unwrap();
        let error = config.change(name, &ConfigChange::Append("1".to_owned())).unwrap_err();
        assert_eq!(error, InvalidConfig(format!("the value of {name} exceeds {MAX_VALUE_BYTES} bytes")));
    }

    #[test]
    fn retention_applies_while_the_cleanup_policy_lists_delete() {
        let mut config = TopicConfig::of(&[(RETENTION_MS.to_owned(), "5".to_owned())]).unwrap();
        config.change(CLEANUP_POLICY, &ConfigChange::Append("compact, delete".to_owned())).unwrap();
        assert_eq!(config.0[CLEANUP_POLICY], "delete,compact");
        assert_eq!(config.max_age(), Some(Some(Duration::from_millis(5))));
        config.change(CLEANUP_POLICY, &ConfigChange::Subtract("delete".to_owned())).unwrap();
        assert_eq!(config.max_age(), Some(None));
    }
}
