//! The configuration of routing.

use std::time::Duration;

use kubemq_security::Source;

use super::checked::Checked;
use super::keys;
use super::security::source;

/// The settings of a node that routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingOptions {
    /// The source of the routing table, if there is one.
    pub table: Option<Source>,
    /// How often the table is refetched from a URL; `None` means never. Files are always polled for changes.
    pub reload_interval: Option<Duration>,
}

/// Returns `None` if routing is off.
pub(super) fn options(checked: &Checked) -> Option<RoutingOptions> {
    let seconds = Some(checked.number(&keys::ROUTING_RELOAD)).filter(|seconds| *seconds > 0);
    checked
        .is_on(&keys::ROUTING)
        .then(|| RoutingOptions { table: table(checked), reload_interval: seconds.map(Duration::from_secs) })
}

/// Returns a warning if there is a table but routing is off.
pub(super) fn warning(checked: &Checked) -> Option<String> {
    let is_unused = table(checked).is_some() && !checked.is_on(&keys::ROUTING);
    is_unused.then(|| "a routing table is set, but no message is routed: set `routing.enable: true`".to_owned())
}

fn table(checked: &Checked) -> Option<Source> {
    source(checked, &keys::ROUTING_DATA, &keys::ROUTING_FILE, Some(&keys::ROUTING_URL))
}
