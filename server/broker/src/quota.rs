//! What a quota allows, and the error when an operation would exceed it.

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::codec::{
    DecodeError, put_number, put_optional, put_text, take_bytes, take_count, take_number, take_optional, take_text,
};
use crate::limits::{MAX_QUOTA_NAME_BYTES, MAX_QUOTA_PATTERNS};
use crate::name::Name;

/// The prefix of the documents that define quotas.
pub const QUOTA_PREFIX: &str = "quotas/";
/// What the name of a queue's default dead-letter queue adds to it.
pub const DEAD_LETTER_SUFFIX: &str = ".dead";

/// The name of a quota. It is stored inline, padded with zeros, so that an outcome can carry it and stay `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaName([u8; MAX_QUOTA_NAME_BYTES]);

impl QuotaName {
    /// Accepts up to [`MAX_QUOTA_NAME_BYTES`] ASCII letters, digits, `-`, `_` and `.`, starting with a letter or digit.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !name.starts_with(|first: char| first.is_ascii_alphanumeric()) || !name.bytes().all(is_allowed) {
            return None;
        }

        let mut padded = [0; MAX_QUOTA_NAME_BYTES];
        padded.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        Some(Self(padded))
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default().trim_end_matches('\0')
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::new(&take_text(from)?).ok_or(DecodeError::Number)
    }
}

impl fmt::Display for QuotaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for QuotaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

/// A limit of a quota that causes rejections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum QuotaLimit {
    /// The stored size of the channels.
    Bytes = 1,
    /// The number of channels.
    Channels = 2,
    /// The connections of one client. Each node enforces it, not the state.
    Connections = 3,
    /// The messages per second of one client. Each node enforces it.
    SendRate = 4,
    /// The bytes per second of one client. Each node enforces it.
    SendByteRate = 5,
}

impl QuotaLimit {
    /// Returns the setting that holds the limit.
    #[must_use]
    pub fn setting(self) -> &'static str {
        match self {
            Self::Bytes => "maxBytes",
            Self::Channels => "maxChannels",
            Self::Connections => "maxConnections",
            Self::SendRate => "maxSendRate",
            Self::SendByteRate => "maxSendByteRate",
        }
    }
}

/// The limit that caused a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("quota exceeded: {quota} ({})", .limit.setting())]
pub struct QuotaExceeded {
    /// The quota.
    pub quota: QuotaName,
    /// Its limit.
    pub limit: QuotaLimit,
}

/// The limits that a quota sets for its queues and events-store channels together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelLimits {
    /// The wildcard patterns that select the channels.
    pub patterns: Vec<Name>,
    /// Their max stored size.
    pub max_bytes: Option<u64>,
    /// Their max number.
    pub max_channels: Option<u64>,
}

impl ChannelLimits {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_number(out, self.patterns.len() as u64);
        for pattern in &self.patterns {
            put_text(out, pattern.as_str());
        }

        put_optional(out, self.max_bytes, put_number);
        put_optional(out, self.max_channels, put_number);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let mut patterns = Vec::new();
        for _ in 0..take_count(from, MAX_QUOTA_PATTERNS)? {
            // A slice would keep its whole log entry in memory.
            patterns.push(Name::from_bytes(Bytes::copy_from_slice(&take_bytes(from)?))?);
        }

        let max_bytes = take_optional(from, take_number)?;
        let max_channels = take_optional(from, take_number)?;
        Ok(Self { patterns, max_bytes, max_channels })
    }
}

/// An amount that counts against a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaUsage {
    /// The stored size, including delayed messages.
    pub bytes: u64,
    /// The number of channels, including partitions.
    pub channels: u64,
}

impl QuotaUsage {
    pub(crate) fn replace(&mut self, before: Self, after: Self) {
        self.bytes = self.bytes.saturating_sub(before.bytes).saturating_add(after.bytes);
        self.channels = self.channels.saturating_sub(before.channels).saturating_add(after.channels);
    }
}

/// A quota as the state knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Its name.
    pub name: QuotaName,
    /// What it allows.
    pub limits: ChannelLimits,
    /// What its channels hold.
    pub usage: QuotaUsage,
}

impl Quota {
    /// Returns the limit that `used` and `added` exceed together. An amount that does not grow may stay above it.
    pub(crate) fn exceeded_by(&self, used: QuotaUsage, added: QuotaUsage) -> Option<QuotaExceeded> {
        let exceeds = |used: u64, added: u64, max: Option<u64>| {
            added > 0 && max.is_some_and(|max| used.saturating_add(added) > max)
        };

        let limit = if exceeds(used.bytes, added.bytes, self.limits.max_bytes) {
            QuotaLimit::Bytes
        } else if exceeds(used.channels, added.channels, self.limits.max_channels) {
            QuotaLimit::Channels
        } else {
            return None;
        };
        Some(QuotaExceeded { quota: self.name, limit })
    }
}
