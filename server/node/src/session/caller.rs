//! An admitted caller and the operations that it can perform.
//!
//! gRPC, REST, bindings, the simulation and tests all reach the broker through a session. Permissions are checked here,
//! once for all of them; handlers only decode and encode.
//!
//! ```
//! # use std::time::Duration;
//! # use kubemq_node::node::Node;
//! # use kubemq_node::session::{Dequeued, Error, Message, Take};
//! # async fn example(node: &Node, message: Message) -> Result<(), Error> {
//! // An unrestricted in-process session. For an authenticated client, use `node.gateway().session(caller)`.
//! let session = node.session();
//! session.sender().send(message.into()).await.result?;
//!
//! // Dropping `held` releases its unacknowledged messages, which keep their positions in the queue.
//! let mut held = session.receiver().take(Take::new("orders", 10, session.after(Duration::from_secs(5)))).await?;
//! for dequeued in held.messages::<Dequeued>()? {
//!     println!("{:?}", dequeued.message.body);
//! }
//! held.ack_all().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | send to a queue, or along a route | [`Session::sender`]; for a stream, [`publishing`](super::send::publishing) |
//! | take or peek at queue messages, or purge them | [`Session::receiver`] |
//! | settle messages | [`Held`](super::Held), [`Session::settler`] |
//! | send events, or subscribe to live ones | [`Session::events`] |
//! | subscribe to stored events | [`Session::stored_events`] |
//! | request and respond | [`Session::requests`] |
//! | manage channels | [`Session::channel_admin`] |
//! | serve a KubeMQ or Kafka client | [`Session::kubemq`], [`Session::kafka`] |

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::Kind;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_runtime::{Instant, Runtime};

use super::stream::Stop;
use super::{Deadline, Error, Gateway, IdempotencyKey, ResponseLimit, Socket};
use crate::policy::access::{Access, Action};
use crate::status::clients::{Activity, ChannelUse, Subject};
use crate::status::traffic::Side;
use crate::types::connection::Connection;
use crate::types::login_key::LoginKey;
use crate::types::names::full_client_name;

/// The max length of a client id or channel name in the log.
const MAX_LOGGED_BYTES: usize = 256;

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
    /// The caller's response size limit.
    pub response_limit: ResponseLimit,
    /// Whether the transport reports when a response is written. If so, a receive acknowledges its messages only then.
    pub reports_writes: bool,
    /// Whether the caller may be kubemq-go, which must be told when a transaction is complete.
    pub needs_completions: bool,
    /// Whether the caller may be an SDK that sends the TTL of a cached response in milliseconds.
    pub may_send_ttl_in_millis: bool,
    /// The de-duplication key of the call, for messages without one.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The name of the caller's offsets in stored events, if that is not its client id. Only bindings set this.
    pub offset_name: Option<Arc<str>>,
    /// Whether its pub/sub subscriptions get a group's messages only while no other member does. Only bindings set this.
    pub is_standby: bool,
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

/// An admitted caller's access to the broker, which checks the caller's permissions. Clones belong to the same caller.
#[derive(Clone)]
pub struct Session {
    pub(super) gateway: Gateway,
    /// The caller.
    pub caller: Caller,
    /// Shows the caller's socket that its login key is still in use there.
    _key_in_use: Option<Arc<LoginKey>>,
}

impl Gateway {
    /// Returns the session of an admitted caller.
    #[must_use]
    pub fn session(&self, caller: Caller) -> Session {
        let key_in_use = self.register_login_key(&caller);
        let session = Session { gateway: self.clone(), caller, _key_in_use: key_in_use };
        if let Some(client) = session.caller.identity.client() {
            session.register_client(client);
            session.log_previous_password(client);
        }
        session
    }
}

impl Session {
    /// Returns the name that rights, quotas and metrics go by: the caller's identity, or else the client id of its request.
    pub(crate) fn effective_client_id<'a>(&'a self, client_id: &'a str) -> &'a str {
        self.caller.identity.client().unwrap_or(client_id)
    }

    /// Makes the caller's identity the sender of a message, so that its receiver can trust that name.
    #[inline]
    pub(super) fn set_sender(&self, client_id: &mut String) {
        if let Some(identity) = self.caller.identity.client()
            && client_id != identity
        {
            identity.clone_into(client_id);
        }
    }

    /// Checks that the caller, under the client id `client_id`, may do `action` on a channel. Every operation calls
    /// this.
    ///
    /// # Errors
    ///
    /// If the caller's credentials have expired, or its rights do not allow the action.
    pub fn check(&self, client_id: &str, kind: Kind, channel: &str, action: Action) -> Result<(), Error> {
        if self.caller.identity.client().is_none() {
            self.register_client(client_id);
        }

        self.check_credentials()?;
        self.authorize(client_id, kind, channel, action)
            .inspect_err(|error| self.log_denial(client_id, kind, channel, action, error))
            .map_err(|error| match error {
                Error::AccessDenied if self.caller.explains_denials => {
                    Error::MissingRight(action, self.may_see(kind, channel).then(|| channel.into()))
                }
                other => other,
            })
    }

    fn authorize(&self, client_id: &str, kind: Kind, channel: &str, action: Action) -> Result<(), Error> {
        if self.caller.role == Role::ViewOnly {
            return Err(Error::ViewOnly);
        }
        let client = self.effective_client_id(client_id);
        let is_allowed = self.caller.access.allows(client, kind, self.name_in_policy(kind, channel), action);
        if is_allowed { Ok(()) } else { Err(Error::AccessDenied) }
    }

    /// Returns the name under which the policy decides about a channel. For a partition, it is that of its topic.
    pub(super) fn name_in_policy<'a>(&self, kind: Kind, channel: &'a str) -> &'a str {
        let is_needed = kind == Kind::EventsStore && self.caller.access.is_limited();
        if is_needed { self.gateway.replica().topic_of(channel) } else { channel }
    }

    /// Returns whether the caller may see that a channel exists, and its figures.
    #[must_use]
    pub fn may_see(&self, kind: Kind, channel: &str) -> bool {
        let client = self.caller.identity.client().unwrap_or_default();
        self.caller.access.may_see(client, kind, self.name_in_policy(kind, channel))
    }

    /// Returns whether the caller may do `action` on a channel. Unlike an attempt, a denial is not logged.
    #[must_use]
    pub fn may(&self, kind: Kind, channel: &str, action: Action) -> bool {
        self.authorize(self.caller.identity.client().unwrap_or_default(), kind, channel, action).is_ok()
    }

    /// Checks that the caller is an admin.
    ///
    /// # Errors
    ///
    /// If it is not, or its credentials have expired.
    pub fn require_admin(&self) -> Result<(), Error> {
        self.check_credentials()?;
        if self.caller.role == Role::Admin {
            return Ok(());
        }
        let client = self.caller.identity.client().unwrap_or_default();
        if let Some(denials) = self.gateway.0.denials.admit(self.runtime().clock.now(), client) {
            tracing::warn!(client, right = "admin", denials, "access denied");
        }
        Err(Error::NotAdmin)
    }

    /// Records for operators that the caller sends to a channel.
    pub(crate) fn record_send(&self, client_id: &str, kind: Kind, channel: &str) {
        if let Some(activity) = self.activity() {
            activity.record_send(Subject { client: self.effective_client_id(client_id), client_id, kind, channel });
        }
    }

    /// Records for operators that the caller consumes from a channel, for as long as the result exists.
    pub(super) fn record_receive(&self, client_id: &str, kind: Kind, channel: &str) -> Option<Arc<ChannelUse>> {
        let subject = Subject { client: self.effective_client_id(client_id), client_id, kind, channel };
        Some(self.activity()?.record_receive(subject, self.runtime().clock.now()))
    }

    /// Returns the record of the caller's connection. The node's own sessions have none.
    pub(super) fn activity(&self) -> Option<&Activity> {
        let Caller { address, identity, connection, .. } = &self.caller;
        (address.is_some() || identity.client().is_some())
            .then(|| self.gateway.0.clients.activity(connection.registration(), *address))
    }

    pub(crate) fn check_credentials(&self) -> Result<(), Error> {
        if self.caller.login_key.as_ref().is_some_and(LoginKey::is_removed) {
            return Err(Error::CredentialsExpired);
        }

        match self.caller.credentials_expire_at {
            Some(expires_at) if self.runtime().clock.now() >= expires_at => Err(Error::CredentialsExpired),
            _ => Ok(()),
        }
    }

    /// Completes when the caller's credentials expire, which may be never.
    pub(crate) fn credentials_expiry(&self) -> BoxFuture<'static, ()> {
        match self.caller.credentials_expire_at {
            Some(expires_at) => self.runtime().clock.sleep_until(expires_at),
            None => Box::pin(std::future::pending()),
        }
    }

    /// Returns a session for settling messages that the caller holds. It outlasts the credentials, because a job may take
    /// longer than a token lasts. The policy still applies.
    pub(crate) fn for_settlements(&self) -> Self {
        self.gateway.session(Caller { credentials_expire_at: None, ..self.caller.clone() })
    }

    /// A client that connects only briefly, such as a cron job, is rarely in the list of clients.
    fn log_previous_password(&self, user: &str) {
        if !self.caller.login_key.as_ref().is_some_and(LoginKey::is_previous_password) {
            return;
        }

        let address = self.caller.address.map(|address| address.to_canonical());
        if self.gateway.0.previous_passwords.admit(self.runtime().clock.now(), &(user, address)).is_some() {
            let address = address.map(tracing::field::display);
            tracing::info!(user, address, "a client still uses the previous password of its user");
        }
    }

    fn log_denial(&self, client_id: &str, kind: Kind, channel: &str, action: Action, error: &Error) {
        let client = self.effective_client_id(client_id);
        let event = (client, kind.name(), channel, action);
        if let Some(denials) = self.gateway.0.denials.admit(self.runtime().clock.now(), &event) {
            let [client, channel] = [client, channel].map(|name| &name[..name.floor_char_boundary(MAX_LOGGED_BYTES)]);
            let right = match action {
                Action::Read => "Read",
                Action::Send => "Send",
                Action::Write => "Write",
            };
            tracing::warn!(client, channel, pattern = kind.name(), right, denials, %error, "access denied");
        }
    }

    /// Returns the gateway that this session belongs to.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns the node's clock, randomness and task spawner.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        self.gateway.runtime()
    }

    /// Returns the limits and defaults of requests.
    #[must_use]
    pub fn limits(&self) -> &QueueLimits {
        self.gateway.limits()
    }

    /// Returns whether the node is in strict compatibility mode.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.gateway.is_strict()
    }

    /// Returns the compatibility mode of subscriptions to stored events.
    #[must_use]
    pub fn subscription_mode(&self) -> CompatibilityMode {
        self.gateway.0.subscriptions
    }

    /// Counts a rejection in the node's metrics. The session counts the sends, requests and subscriptions that it
    /// rejects; a protocol counts those that it rejects itself, and all failed queue receives and settlements.
    pub fn count_rejected(&self, kind: Kind, side: Side) {
        self.gateway.counters().count_rejected(kind, side, 1);
    }

    /// Returns the instant that is `delay` from now, for use as a deadline.
    #[must_use]
    pub fn after(&self, delay: Duration) -> Instant {
        self.gateway.runtime().clock.now() + delay
    }
}
