//! Tells the management port which settings exist.

use kubemq_admin::ConfigKeys;

use crate::config::key::Kind;
use crate::config::{keys, unquoted};

/// Returns the keys that the API names in its responses.
pub(crate) fn for_admin() -> ConfigKeys {
    ConfigKeys {
        offload_after: keys::OFFLOAD_AFTER.name,
        queue_receives: keys::QUEUE_RECEIVES.name,
        queue_expiration: keys::QUEUE_EXPIRATION.name,
        queue_delay: keys::QUEUE_DELAY.name,
        lists: keys::all().filter(|key| matches!(key.kind, Kind::Sections)).map(|key| key.name).collect(),
        numbers: unquoted::number_keys(),
    }
}
