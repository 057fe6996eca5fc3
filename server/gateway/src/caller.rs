//! What admission and the transport know about the party that makes a call.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::names::full_client_name;
use kubemq_policy::access::{Access, LoginKey};
use kubemq_replica::connection::{Acceptance, Connection};
use kubemq_runtime::Instant;

use super::sockets::Socket;
use super::stream::Stop;
use super::{Deadline, IdempotencyKey};

/// How long after its credentials have expired a client can still settle the messages that it holds.
pub const SETTLEMENT_GRACE_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

/// The name that a caller proved with a password, a token or a certificate. The default is unauthenticated.
///
/// Rights, quotas, metrics, the audit trail and the sender of a message go by the identity. The client id of a request is
/// free, and names a connection and its offsets within the identity. Without an identity, the client id takes its place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity(Option<Arc<str>>);

impl Identity {
    /// Returns the identity of the client with this name.
    #[must_use]
    pub fn of(client: impl Into<Arc<str>>) -> Self {
        Self(Some(client.into()))
    }

    /// Returns the authenticated name, if there is one.
    #[must_use]
    #[inline]
    pub fn client(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Returns the name that tells a client from all others, also from those of the same identity.
    #[must_use]
    pub fn full_name(&self, client_id: &str) -> String {
        self.client().map_or_else(|| client_id.to_owned(), |identity| full_client_name(identity, client_id))
    }
}

/// What a caller may do apart from what the policy says. Only the management port gives other roles than `Client`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It may see figures, but neither read nor change messages.
    ViewOnly,
    /// It may do what the policy allows.
    #[default]
    Client,
    /// It may also do what is reserved for admins.
    Admin,
}

/// The party that makes a call or holds a stream. The default is an in-process caller without a deadline.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The authenticated identity.
    pub identity: Identity,
    /// The access policy.
    pub access: Access,
    /// The role.
    pub role: Role,
    /// Whether lists also show the channels that the policy hides from the caller, as they do for an admin.
    pub lists_all_channels: bool,
    /// Whether a denial names the missing right. The client ports have KubeMQ's fixed text instead.
    pub explains_denials: bool,
    /// The IP address, unless the caller is in this process.
    pub address: Option<IpAddr>,
    /// The caller's connection.
    pub connection: Connection,
    /// The means to close that connection, if it is to a client port.
    pub socket: Option<Socket>,
    /// When the caller's credentials expire. Its open calls and streams end then, except those that hold messages.
    pub credentials_expire_at: Option<Instant>,
    /// The caller's password, or the key that signed its token. When it is removed, the caller's connection is closed.
    pub login_key: Option<LoginKey>,
    /// The deadline of the call or stream.
    pub deadline: Deadline,
    /// How long after the wait of a poll the caller still accepts its response, if the transport knows that.
    pub max_lateness: Option<Duration>,
    /// How long the caller waits for the result of a send on a stream, if the transport knows that.
    pub send_timeout: Option<Duration>,
    /// Set if the caller may reject a large event after it has arrived. Its offset then waits until it has accepted it.
    pub acceptance: Option<Acceptance>,
    /// The de-duplication key of the call, for messages without one.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The name of the caller's offsets in stored events, if that is not its client id. Only bindings set this.
    pub offset_name: Option<Arc<str>>,
    /// Whether its pub/sub subscriptions get a group's messages only while no other member does. Only bindings set this.
    pub is_standby: bool,
    /// Whether a node that shuts down has admitted its request only because that may extend or settle a lease.
    pub is_limited_to_receipts: bool,
    /// Raised at shutdown, to end all waits.
    pub stop: Stop,
}

impl Caller {
    /// Returns when the transport ends a stream that still holds messages although the credentials have expired.
    #[must_use]
    pub fn settlement_deadline(&self) -> Option<Instant> {
        self.credentials_expire_at.map(|expires_at| expires_at + SETTLEMENT_GRACE_PERIOD)
    }
}
