//! The settings that should be the same on all nodes. Each member publishes its values, and differences are reported.

use kubemq_node::membership::Profile;

use crate::config::{self, Config};
use crate::ports;

/// The keys, or prefixes of keys, whose values clients can observe or that must not depend on the leader. None of
/// them is secret. The ports add their own.
const COMPARED: [&str; 25] = [
    "backup.",
    "durability",
    "compatibility",
    "queue.",
    "bucket.deleteDelay",
    "store.maxRetention",
    "store.maxMessages",
    "store.maxQueues",
    "store.maxQueueSize",
    "store.retention",
    "store.readerRetention",
    "store.maxPurgeInactive",
    "store.subscriptions",
    "routing.enable",
    "routing.data",
    "api.admins",
    "authentication.enable",
    "authentication.users",
    "authentication.requireClientId",
    "authentication.identityClaim",
    "authentication.groupsClaim",
    "authentication.jwtConfig.audience",
    "authentication.jwtConfig.issuer",
    "authorization.enable",
    "authorization.legacyRegex",
];
/// A longer value is published as a checksum.
const MAX_VALUE_BYTES: usize = 80;

/// Returns what a node with this configuration publishes about itself.
pub(super) fn profile(config: &Config, name: &str) -> Profile {
    let compared = || COMPARED.iter().chain(&ports::COMPARED_SETTINGS);
    let is_compared = |key: &str| compared().any(|own| key == *own || own.ends_with('.') && key.starts_with(own));
    let lines = config::listing(config).into_iter().filter(|line| is_compared(line.key));
    let shorten = |value: String| match value.len() {
        0..=MAX_VALUE_BYTES => value,
        _ => format!("a value with the checksum {:08x}", crc32c::crc32c(value.as_bytes())),
    };
    Profile { name: name.to_owned(), settings: lines.map(|line| (line.key.to_owned(), shorten(line.value))).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys;

    #[test]
    fn every_compared_key_exists() {
        for name in COMPARED {
            assert!(keys::all().into_iter().any(|key| key.name.starts_with(name)), "{name}");
        }
    }
}
