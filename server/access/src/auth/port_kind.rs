//! What the checks need to know about the port that a connection arrived on.

use kubemq_listener::tls::Protocol;

/// The properties of a port that decide how it accepts connections. Each port supplies its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortKind {
    /// The name of its connections' tasks.
    pub connection_task: &'static str,
    /// What it offers in the TLS handshake.
    pub alpn: Protocol,
    /// Whom it serves.
    pub audience: Audience,
}

/// Whom a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Clients that send and receive messages.
    Clients,
    /// Operators and monitoring. Health probes have no certificate, so a caller without one connects as unauthenticated.
    Operators,
}
