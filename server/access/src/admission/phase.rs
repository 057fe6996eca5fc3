//! The lifecycle of the process.

use kubemq_gateway::Gateway;

/// The current lifecycle phase. Every listener checks it before admitting a call.
#[derive(Clone, Default)]
pub enum Phase {
    /// The node is recovering its stored state and cannot serve yet.
    #[default]
    Starting,
    /// The node serves calls as long as it has a leader.
    Serving(Gateway),
    /// The node is shutting down: calls in progress finish, and most new ones are rejected.
    Stopping(Gateway),
    /// The node's state can no longer be trusted or written.
    Failed,
}
