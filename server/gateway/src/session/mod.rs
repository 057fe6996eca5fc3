//! An admitted caller and the operations that it can perform.
//!
//! Ports, bindings, the simulation and tests all reach the broker through a session. Permissions are checked here,
//! once for all of them; handlers only decode and encode.
//!
//! ```
//! # use std::time::Duration;
//! # use kubemq_formats::{Dequeued, Message};
//! # use kubemq_gateway::receive::Take;
//! # use kubemq_gateway::{Error, Session};
//! # async fn example(session: &Session, message: Message) -> Result<(), Error> {
//! // A port gets the session of a client from admission.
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
//! | settle messages | [`Held`](super::settle::Held), [`Session::settler`] |
//! | send events, or subscribe to live ones | [`Session::events`] |
//! | subscribe to stored events | [`Session::stored_events`] |
//! | request and respond | [`Session::requests`] |
//! | manage channels | [`Session::channel_admin`] |

mod connection;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::Kind;
use kubemq_formats::names::is_server_named_queue;
use kubemq_policy::access::{Action, LoginKey};
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::{Replica, StateReader};
use kubemq_runtime::{Clock, Instant, Runtime};
use kubemq_status::LogLimiter;
use kubemq_status::clients::{Activity, ChannelUse, Clients, Subject};
use kubemq_status::traffic::Side;

use super::deadline::DELIVERY_MARGIN;
use super::{Caller, Error, Gateway, Role};

/// The max length of a client id or channel name in the log.
const MAX_LOGGED_BYTES: usize = 256;

/// An admitted caller's access to the broker, which checks the caller's permissions. Clones belong to the same caller.
#[derive(Clone)]
pub struct Session {
    pub(super) gateway: Gateway,
    /// The caller.
    pub caller: Caller,
    /// Shows the caller's socket that its login key is still in use there.
    _key_in_use: Option<Arc<LoginKey>>,
    /// The queue on which the caller has every right, whatever the policy says.
    own_queue: Option<Arc<str>>,
}

/// What a node records about its callers: the channels that they use, and the denials that it has logged.
pub(super) struct Callers {
    state: StateReader,
    clock: Clock,
    clients: Arc<Clients>,
    denials: LogLimiter,
    previous_passwords: LogLimiter,
}

impl Callers {
    pub(super) fn new(replica: &Replica, clients: Arc<Clients>) -> Self {
        Self {
            state: replica.state(),
            clock: replica.runtime().clock.clone(),
            clients,
            denials: LogLimiter::default(),
            previous_passwords: LogLimiter::default(),
        }
    }

    /// A client that connects only briefly, such as a cron job, is rarely in the list of clients.
    fn log_previous_password(&self, caller: &Caller, user: &str) {
        if !caller.login_key.as_ref().is_some_and(LoginKey::is_previous_password) {
            return;
        }

        let address = caller.address.map(|address| address.to_canonical());
        if self.previous_passwords.admit(self.clock.now(), &(user, address)).is_some() {
            let address = address.map(tracing::field::display);
            tracing::info!(user, address, "a client still uses the previous password of its user");
        }
    }

    fn log_denial(&self, client: &str, kind: Kind, channel: &str, action: Action, error: &Error) {
        let event = (client, kind.name(), channel, action);
        let Some(denials) = self.denials.admit(self.clock.now(), &event) else { return };

        let [client, channel] = [client, channel].map(|name| &name[..name.floor_char_boundary(MAX_LOGGED_BYTES)]);
        let right = match action {
            Action::Read => "Read",
            Action::Send => "Send",
            Action::Write => "Write",
        };
        tracing::warn!(client, channel, pattern = kind.name(), right, denials, %error, "access denied");
    }

    fn log_admin_denial(&self, client: &str) {
        if let Some(denials) = self.denials.admit(self.clock.now(), client) {
            tracing::warn!(client, right = "admin", denials, "access denied");
        }
    }
}

impl Gateway {
    /// Returns the session of an admitted caller.
    #[must_use]
    pub fn session(&self, caller: Caller) -> Session {
        let login = caller.socket.as_ref().zip(caller.login_key.as_ref());
        let key_in_use = login.and_then(|(socket, key)| self.0.sockets.register_login_key(socket, key));

        let session = Session { gateway: self.clone(), caller, _key_in_use: key_in_use, own_queue: None };
        if let Some(client) = session.caller.identity.client() {
            session.register_client(client);
            self.0.callers.log_previous_password(&session.caller, client);
        }
        session
    }
}

impl Session {
    #[inline]
    fn callers(&self) -> &Callers {
        &self.gateway.0.callers
    }

    /// Returns the name that rights, quotas and metrics go by: the caller's identity, or else the client id of its request.
    #[inline]
    #[must_use]
    pub fn effective_client_id<'a>(&'a self, client_id: &'a str) -> &'a str {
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
            .inspect_err(|error| {
                self.callers().log_denial(self.effective_client_id(client_id), kind, channel, action, error)
            })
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
        let is_allowed = self.owns(kind, channel)
            || self.caller.access.allows(client, kind, self.name_in_policy(kind, channel), action);
        if is_allowed { Ok(()) } else { Err(Error::AccessDenied) }
    }

    /// Returns the session of the same caller, with every right on a server-named queue that it has created.
    #[must_use]
    pub fn with_own_queue(&self, queue: &str) -> Self {
        Self { own_queue: Some(queue.into()), ..self.clone() }
    }

    #[inline]
    fn owns(&self, kind: Kind, channel: &str) -> bool {
        kind == Kind::Queue && self.own_queue.as_deref() == Some(channel)
    }

    /// Checks what a change needs that the policy does not decide about.
    pub(super) fn check_may_change(&self) -> Result<(), Error> {
        self.check_credentials()?;

        if self.caller.role == Role::ViewOnly { Err(Error::ViewOnly) } else { Ok(()) }
    }

    /// Checks that a queue exists, or that clients may create one of its name.
    #[inline]
    pub(super) fn check_may_create(&self, queue: &str) -> Result<(), Error> {
        let exists = || self.callers().state.read_local(|state| state.channel(Kind::Queue, queue).is_some());

        if !is_server_named_queue(queue) || exists() { Ok(()) } else { Err(Error::ReservedQueue) }
    }

    /// Returns the name under which the policy decides about a channel. For a partition, it is that of its topic.
    pub(super) fn name_in_policy<'a>(&self, kind: Kind, channel: &'a str) -> &'a str {
        let is_needed = kind == Kind::EventsStore && self.caller.access.is_limited();
        if is_needed { self.callers().state.topic_of(channel) } else { channel }
    }

    /// Returns whether the caller may see that a channel exists, and its figures.
    #[must_use]
    pub fn may_see(&self, kind: Kind, channel: &str) -> bool {
        let client = self.caller.identity.client().unwrap_or_default();
        self.owns(kind, channel) || self.caller.access.may_see(client, kind, self.name_in_policy(kind, channel))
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

        self.callers().log_admin_denial(self.caller.identity.client().unwrap_or_default());
        Err(Error::NotAdmin)
    }

    /// Records for operators that the caller sends to a channel.
    pub fn record_send(&self, client_id: &str, kind: Kind, channel: &str) {
        if let Some(activity) = self.activity() {
            activity.record_send(Subject { client: self.effective_client_id(client_id), client_id, kind, channel });
        }
    }

    /// Records for operators that the caller consumes from a channel, for as long as the result exists.
    pub(super) fn record_receive(&self, client_id: &str, kind: Kind, channel: &str) -> Option<Arc<ChannelUse>> {
        let subject = Subject { client: self.effective_client_id(client_id), client_id, kind, channel };
        Some(self.activity()?.record_receive(subject, self.callers().clock.now()))
    }

    /// Returns the record of the caller's connection. The node's own sessions have none.
    pub(super) fn activity(&self) -> Option<&Activity> {
        let Caller { address, identity, connection, .. } = &self.caller;
        (address.is_some() || identity.client().is_some())
            .then(|| self.callers().clients.activity(connection.registration(), *address))
    }

    /// Checks that the caller's credentials are still valid.
    ///
    /// # Errors
    ///
    /// If they have expired, or the password or token key was removed.
    #[inline]
    pub fn check_credentials(&self) -> Result<(), Error> {
        if self.caller.login_key.as_ref().is_some_and(LoginKey::is_removed) {
            return Err(Error::CredentialsExpired);
        }

        match self.caller.credentials_expire_at {
            Some(expires_at) if self.callers().clock.now() >= expires_at => Err(Error::CredentialsExpired),
            _ => Ok(()),
        }
    }

    /// Completes when the caller's credentials expire, which may be never.
    pub fn credentials_expiry(&self) -> BoxFuture<'static, ()> {
        match self.caller.credentials_expire_at {
            Some(expires_at) => self.runtime().clock.sleep_until(expires_at),
            None => Box::pin(std::future::pending()),
        }
    }

    /// Returns a session for settling messages that the caller holds. It outlasts the credentials, because a job may take
    /// longer than a token lasts. The policy still applies.
    #[must_use]
    pub fn for_settlements(&self) -> Self {
        self.gateway.session(Caller { credentials_expire_at: None, ..self.caller.clone() })
    }

    /// Returns the gateway that this session belongs to.
    #[must_use]
    #[inline]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns the node's clock, randomness and task spawner.
    #[must_use]
    #[inline]
    pub fn runtime(&self) -> &Runtime {
        self.gateway.runtime()
    }

    /// Returns the limits and defaults of requests.
    #[must_use]
    #[inline]
    pub fn limits(&self) -> &QueueLimits {
        self.gateway.limits()
    }

    /// Returns whether the node is in strict compatibility mode.
    #[must_use]
    #[inline]
    pub fn is_strict(&self) -> bool {
        self.gateway.is_strict()
    }

    /// Returns the compatibility mode of subscriptions to stored events.
    #[must_use]
    pub fn subscription_mode(&self) -> CompatibilityMode {
        self.gateway.0.event_store.mode()
    }

    /// Counts a rejection in the node's metrics. The session counts the sends, requests and subscriptions that it
    /// rejects; a protocol counts those that it rejects itself, and all failed queue receives and settlements.
    pub fn count_rejected(&self, kind: Kind, side: Side) {
        self.gateway.counters().count_rejected(kind, side, 1);
    }

    /// Returns the instant that is `delay` from now, for use as a deadline.
    #[must_use]
    #[inline]
    pub fn after(&self, delay: Duration) -> Instant {
        self.gateway.runtime().clock.now() + delay
    }

    /// Call this when a wait that was requested until `end` has found nothing. If the caller's deadline cut the wait
    /// short, waits for the little time that is left until the deadline. Cancel safe.
    pub async fn finish_cut_wait(&self, end: Instant) {
        let deadline = self.caller.deadline;
        let clock = &self.runtime().clock;
        let outlasts = deadline.expires_at().is_some_and(|expires_at| end > expires_at);
        if outlasts && clock.now() >= deadline.limit_wait(end, DELIVERY_MARGIN) {
            deadline.passed(clock).await;
        }
    }

    /// Returns whether the caller's deadline has passed. An empty result must then be reported as an error.
    #[must_use]
    pub fn is_past_deadline(&self) -> bool {
        self.caller.deadline.expires_at().is_some_and(|expires_at| self.runtime().clock.now() >= expires_at)
    }
}
