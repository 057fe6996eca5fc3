//! What the node tells clients about itself, in the response to a ping and in the headers of REST.

use kubemq_runtime::{Clock, Instant, UnixNanos};

/// The information that a ping reports about the node.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// The host name, in the form that clients expect.
    pub host: String,
    /// The version reported to clients.
    pub version: String,
    /// The start time, by the wall clock.
    pub started: UnixNanos,
    /// The start time, by the monotonic clock.
    pub started_at: Instant,
    pub(crate) management_port: u16,
}

impl ServerInfo {
    /// Describes a server that starts now.
    pub(super) fn new(host_name: &str, version: &str, management_port: u16, clock: &Clock) -> Self {
        Self {
            host: host(host_name),
            version: version.to_owned(),
            started: clock.wall(),
            started_at: clock.now(),
            management_port,
        }
    }
}

/// Returns the host name that a ping reports, in the form that clients expect.
fn host(configured: &str) -> String {
    let name = configured.replace('.', "_");
    if name.is_empty() {
        return "kubemq".to_owned();
    }
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("kubemq-{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_have_the_form_that_clients_expect() {
        for (configured, expected) in
            [("", "kubemq"), ("node-1.local", "node-1_local"), ("10.0.0.1", "kubemq-10_0_0_1")]
        {
            assert_eq!(host(configured), expected);
        }
    }
}
