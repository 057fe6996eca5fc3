//! What a port tells admission about a call.

use std::time::Duration;

use crate::auth::{ConnectionInfo, Credentials};

/// An incoming call whose message has not been read yet. A protocol that logs in once has one for each connection.
pub struct IncomingCall<'a> {
    /// What the caller presented.
    pub credentials: Credentials<'a>,
    /// The connection that the call arrived on.
    pub peer: &'a ConnectionInfo,
    /// What the call does.
    pub class: CallClass,
    /// Whether the call needs no authentication.
    pub is_public: bool,
    /// How long the caller waits for the response, if it has said so.
    pub timeout: Option<Duration>,
}

impl<'a> IncomingCall<'a> {
    /// Returns an ordinary call that needs authentication and has no deadline.
    #[inline]
    #[must_use]
    pub fn new(credentials: Credentials<'a>, peer: &'a ConnectionInfo) -> Self {
        Self { credentials, peer, class: CallClass::Ordinary, is_public: false, timeout: None }
    }
}

/// The classes of calls that admission treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// Any call that has no class of its own.
    Ordinary,
    /// It sends queue messages or events. At a shutdown it keeps running, and is admitted, for as long as the node waits
    /// for its consumers. A running job can then send its result, and a sender need not reconnect long before the restart.
    Sending,
    /// It may settle messages that the client has taken, possibly on another connection. It is admitted even if the
    /// client has too many connections, and during a shutdown for as long as the node has open transactions.
    Settling,
    /// It extends or settles a lease by its receipt. At a shutdown it is admitted for as long as the node waits for its
    /// consumers.
    Receipt,
    /// It sends a command or a query. At a shutdown it keeps running until no request is waiting for a response. A query
    /// may carry a receipt, so it is admitted like the previous class, but for that purpose only.
    Request,
    /// It subscribes to commands or queries. At a shutdown it keeps running until no request is waiting for a response.
    Responder,
    /// It responds to a command or a query. It keeps running like the previous class, and is admitted even during a
    /// shutdown or if the client has too many connections.
    Response,
    /// It asks about the node itself, so it is admitted while the node is out of service.
    Ping,
}

impl CallClass {
    /// Returns whether the call finishes work that a client has taken.
    #[inline]
    pub(super) fn settles(self) -> bool {
        matches!(self, Self::Settling | Self::Response)
    }
}
