//! Declaring, binding and deleting queues and exchanges.
//!
//! Each change reads the state, checks the client's rights, and commits a chain whose guards repeat what it has read. If
//! a guard fails, a concurrent change came first, and it starts over.

mod bindings;
mod consumers;
mod exchanges;
mod listing;
mod planning;
mod queues;
mod server_named;

use std::sync::Arc;

use kubemq_broker::{Feature, Kind, Step};
use kubemq_gateway::Session;
use kubemq_gateway::audit::AuditEvent;
use kubemq_policy::access::Action;
use kubemq_proto::amqp::Table;

pub use self::bindings::BindingDeclaration;
pub(crate) use self::consumers::RecordedConsumer;
pub use self::listing::{BindingInfo, ExchangeInfo};
pub use self::planning::Planned;
pub(crate) use self::queues::Queue;
use crate::documents::{Address, Holder, first_difference};
use crate::exception::{Code, Exception};
use crate::names::VirtualHost;
use crate::service::Amqp;

/// The max size of a declaration or a binding.
const MAX_DOCUMENT_BYTES: usize = 4 * 1024;

/// A caller in one virtual host.
#[derive(Clone)]
pub struct Client {
    pub(crate) amqp: Amqp,
    pub(crate) session: Session,
    /// The caller's identity, or else the name that it has logged in with.
    pub(crate) name: Arc<str>,
    pub(crate) host: VirtualHost,
    /// Its connection. A caller of the management API has none.
    pub(crate) holder: Option<Holder>,
}

impl Amqp {
    /// Returns the operations of a caller in a virtual host. `name` stands in for a missing identity.
    ///
    /// # Errors
    ///
    /// If a member of the cluster still runs a version without exchanges.
    pub fn client(&self, session: Session, name: &str, host: VirtualHost) -> Result<Client, Exception> {
        if !self.gateway().state().supports(Feature::Topology) {
            return Err(Code::ConnectionForced.because("AMQP is available once the cluster's upgrade is finalized"));
        }

        Ok(Client { amqp: self.clone(), name: session.effective_client_id(name).into(), session, host, holder: None })
    }
}

impl Client {
    /// Checks that the caller has some right in its virtual host. Otherwise its server-named queues could use up the quota
    /// of another team.
    pub(crate) fn require_host(&self) -> Result<(), Exception> {
        let access = &self.session.caller.access;
        let allows = |kind, action| access.allows_under(&self.name, kind, self.host.prefix(), action);
        if [Kind::Queue, Kind::Exchange]
            .into_iter()
            .any(|kind| allows(kind, Action::Read) || allows(kind, Action::Send))
        {
            return Ok(());
        }

        let refusal = format!("access to vhost '{}' refused for user '{}'", self.host.name(), self.name);
        Err(Code::NotAllowed.because(format_args!("{refusal}: it has no right on a queue or an exchange there")))
    }

    /// Checks a right on a queue or an exchange.
    pub(crate) fn require(&self, kind: Kind, name: &[u8], action: Action) -> Result<(), Exception> {
        self.require_of(&self.session, kind, name, action)
    }

    fn require_of(&self, session: &Session, kind: Kind, name: &[u8], action: Action) -> Result<(), Exception> {
        let checked = session.check(&self.name, kind, &self.host.channel(name), action).map_err(Exception::from);

        checked.map_err(|error| match error.code {
            Code::AccessRefused => {
                let subject = self.host.describe(kind, name);
                error
                    .code
                    .because(format_args!("access to {subject} refused for user '{}': {}", self.name, error.reason))
            }
            _ => error,
        })
    }

    /// Checks that the caller has some right on a queue or an exchange, which lets it declare one that exists.
    fn require_any(&self, session: &Session, kind: Kind, name: &[u8]) -> Result<(), Exception> {
        let channel = self.host.channel(name);
        let access = &session.caller.access;
        let granted =
            [Action::Send, Action::Write].into_iter().find(|it| access.allows(&self.name, kind, &channel, *it));

        self.require_of(session, kind, name, granted.unwrap_or(Action::Read))
    }

    /// Checks that the caller may send messages on to an exchange, as a dead-letter or alternate exchange does.
    fn require_destination(&self, exchange: &[u8], key: Option<&[u8]>) -> Result<(), Exception> {
        match key {
            Some(queue) if exchange.is_empty() => self.require(Kind::Queue, queue, Action::Send),
            _ if exchange.is_empty() => self.require(Kind::Exchange, b"amq.default", Action::Write),
            _ => self.require(Kind::Exchange, exchange, Action::Write),
        }
    }

    /// Fails if the index has no memory for another document.
    fn require_memory(&self) -> Result<(), Exception> {
        self.amqp.gateway().arrivals().full_index_error().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Returns the steps that delete a channel, and record that in the audit trail.
    fn audited_deletion(&self, channel: &Address) -> impl Iterator<Item = Step> + use<> {
        let event: AuditEvent =
            self.session.channel_admin().removal_event("channel.delete", channel.kind, channel.name.as_str());
        let record = self.session.audit_record(&self.name, event).to_operation(&self.session.runtime().random);

        [channel.delete()].into_iter().chain(record.map(Step::Run))
    }
}

fn check_size(document: &[u8], subject: &str) -> Result<(), Exception> {
    if document.len() <= MAX_DOCUMENT_BYTES {
        return Ok(());
    }

    Err(Code::PreconditionFailed.because(format_args!("the arguments for {subject} exceed {MAX_DOCUMENT_BYTES} bytes")))
}

/// Compares a declaration with the stored one.
struct Comparison<'a> {
    subject: &'a str,
}

impl Comparison<'_> {
    fn property<T: PartialEq + std::fmt::Display>(&self, name: &str, received: T, current: T) -> Result<(), Exception> {
        if received == current {
            Ok(())
        } else {
            Err(self.inequivalent(name, format!("'{received}'"), format!("'{current}'")))
        }
    }

    fn arguments(&self, received: &Table, current: &Table, is_compared: fn(&[u8]) -> bool) -> Result<(), Exception> {
        match first_difference(received, current, is_compared) {
            Some((name, [received, current])) => Err(self.inequivalent(&name, received, current)),
            None => Ok(()),
        }
    }

    fn inequivalent(&self, name: &str, received: String, current: String) -> Exception {
        let subject = self.subject;

        Code::PreconditionFailed.because(format_args!(
            "inequivalent arg '{name}' for {subject}: received {received} but current is {current}"
        ))
    }
}
