//! Mirrors: topics that keep the offsets of a topic in another cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A topic that accepts only copies from its source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Mirror {
    /// The name of the topic.
    pub topic: String,
    /// The next offset to copy in each partition, by number.
    pub end_offsets: Vec<i64>,
    /// The first offset that each partition still has, by number.
    #[serde(default)]
    pub start_offsets: Vec<i64>,
}

/// Describes the source of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewMirror {
    /// The number of partitions.
    pub partitions: i32,
    /// The keys that are set on the source topic. Unknown ones are left out, with a warning.
    #[serde(default)]
    pub config: BTreeMap<String, String>,
    /// The keys that the source topic takes from its brokers. They are set where this broker would behave differently.
    #[serde(default)]
    pub defaults: BTreeMap<String, String>,
}

/// What a request did to a mirror.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MirrorChange {
    /// `create`, `grow` or `keep`.
    pub change: String,
    /// One sentence for each of the source's settings that does not apply here.
    pub warnings: Vec<String>,
}

/// A consumer group's offsets in the source of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MirrorOffsets {
    /// The group id.
    pub group: String,
    /// Its offsets.
    pub offsets: Vec<MirrorOffset>,
}

/// A committed offset in one partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MirrorOffset {
    /// The partition.
    pub partition: i32,
    /// The offset of the next record to consume. It must not be beyond the mirror's end.
    pub offset: i64,
    /// The text that was committed with it.
    #[serde(default)]
    pub metadata: String,
}

/// What became of a group's offsets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CopiedOffsets {
    /// The number of offsets that were added or raised.
    pub copied: u64,
    /// The number of offsets that were higher here already, and stayed.
    pub ahead: u64,
}
