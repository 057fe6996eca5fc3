//! The names under which KubeMQ knows Google's caches. They are reached like any other.

use kubemq_connectors::{KindInfo, TargetKind};

use super::memcached;

/// Memorystore for Memcached.
pub const MEMCACHED: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.cache.memcached",
        about: "Reads and writes keys in Memorystore for Memcached.",
        ..memcached::KIND.about
    },
    ..memcached::KIND
};

/// Memorystore for Redis.
#[cfg(feature = "redis")]
pub const REDIS: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.cache.redis",
        about: "Reads and writes keys in Memorystore for Redis.",
        ..super::redis::KIND.about
    },
    ..super::redis::KIND
};
