//! Declaring and deleting exchanges.

use kubemq_broker::{ChannelId, Kind, State};
use kubemq_policy::access::Action;

use super::{Client, Comparison, check_size};
use crate::documents::{Address, BINDINGS, DECLARATION, ExchangeDeclaration};
use crate::exception::{Code, Exception, shown};
use crate::names::{RESERVED_PREFIX, reserved_name};
use crate::service::Removal;

/// An exchange as it was found.
pub(super) struct Exchange {
    /// `None` for a predeclared exchange that is not stored yet.
    pub id: Option<ChannelId>,
    pub declaration: ExchangeDeclaration,
}

impl Client {
    /// Creates an exchange, unless an equal one exists.
    ///
    /// # Errors
    ///
    /// If the declaration is invalid or differs from the stored one, or the caller lacks a right.
    pub async fn declare_exchange(&self, name: &[u8], declaration: &ExchangeDeclaration) -> Result<(), Exception> {
        if declaration.auto_delete
            && let Some(id) = self.find_exchange(name).await?.and_then(|exchange| exchange.id)
        {
            self.amqp.end_if_orphaned(id).await?;
        }

        while !self.check_exchange(name, declaration).await? {
            self.create_exchange(name, declaration).await?;
        }
        Ok(())
    }

    /// Makes every check of [`Self::declare_exchange`], and changes nothing. Returns whether the exchange exists.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn check_exchange(&self, name: &[u8], declaration: &ExchangeDeclaration) -> Result<bool, Exception> {
        let subject = self.host.describe(Kind::Exchange, name);
        let summary = declaration.summarize(&subject)?;
        self.require_any(&self.session, Kind::Exchange, not_default(name)?)?;

        if let Some(Exchange { declaration: current, .. }) = self.find_exchange(name).await? {
            let compare = Comparison { subject: &subject };
            compare.property("type", shown(&declaration.kind), shown(&current.kind))?;
            compare.property("durable", declaration.durable, current.durable)?;
            compare.property("auto_delete", declaration.auto_delete, current.auto_delete)?;
            compare.property("internal", declaration.internal, current.internal)?;
            compare.arguments(&declaration.arguments, &current.arguments, ExchangeDeclaration::is_compared)?;
            return Ok(true);
        }

        if name.starts_with(RESERVED_PREFIX) {
            return Err(reserved_name("exchange", name));
        }
        self.host.new_channel(name)?;
        check_size(&declaration.encode(&summary), &subject)?;

        self.require(Kind::Exchange, name, Action::Write)?;
        if let Some(alternate) = &summary.alternate {
            self.require(Kind::Exchange, name, Action::Read)?;
            self.require_destination(alternate, None)?;
        }
        Ok(false)
    }

    /// Checks that an exchange exists, as a passive declaration does.
    pub(crate) async fn inspect_exchange(&self, name: &[u8]) -> Result<(), Exception> {
        self.require_any(&self.session, Kind::Exchange, not_default(name)?)?;

        self.existing_exchange(name).await.map(drop)
    }

    /// Deletes an exchange with its bindings, if it exists.
    ///
    /// # Errors
    ///
    /// If it is predeclared, it has bindings despite `if_unused`, or the caller lacks the right.
    pub async fn delete_exchange(&self, name: &[u8], if_unused: bool) -> Result<(), Exception> {
        let subject = self.host.describe(Kind::Exchange, not_default(name)?);
        if name.starts_with(RESERVED_PREFIX) {
            return Err(Code::AccessRefused.because(format_args!("deletion of system {subject} not allowed")));
        }
        self.require(Kind::Exchange, name, Action::Write)?;

        let Some(id) = self.find_exchange(name).await?.and_then(|exchange| exchange.id) else { return Ok(()) };
        let channel = self.exchange_address(name)?;
        let mut steps = vec![channel.require_id(id)];
        steps.extend(if_unused.then(|| channel.require_none(BINDINGS)));
        steps.extend(self.audited_deletion(&channel));

        self.amqp.remove(vec![Removal { channel, steps }]).await?;
        if self.amqp.read(|state| state.channel_by_id(id).is_some()) {
            return Err(Code::PreconditionFailed.because(format_args!("{subject} in use")));
        }
        Ok(())
    }

    /// Stores an exchange, unless a concurrent declaration comes first.
    pub(super) async fn create_exchange(
        &self,
        name: &[u8],
        declaration: &ExchangeDeclaration,
    ) -> Result<(), Exception> {
        self.require_memory()?;
        let channel = self.exchange_address(name)?;
        let document = declaration.encode(&declaration.summarize("")?);

        let put = channel.put(vec![(DECLARATION.into(), document)]);
        self.amqp.commit_chain(vec![channel.create(), channel.require_none(DECLARATION), put]).await.map(drop)
    }

    pub(super) fn exchange_address(&self, name: &[u8]) -> Result<Address, Exception> {
        Ok(Address { kind: Kind::Exchange, name: self.host.new_channel(name)? })
    }

    pub(super) async fn existing_exchange(&self, name: &[u8]) -> Result<Exchange, Exception> {
        self.find_exchange(name).await?.ok_or_else(|| self.host.not_found(Kind::Exchange, name))
    }

    async fn find_exchange(&self, name: &[u8]) -> Result<Option<Exchange>, Exception> {
        let channel = self.host.channel(name);
        let stored = |state: &State| {
            let Some(exchange) = state.channel(Kind::Exchange, &channel) else { return Ok(None) };
            let declaration = ExchangeDeclaration::of(exchange)?;
            Ok(declaration.map(|declaration| Exchange { id: Some(exchange.id()), declaration }))
        };

        let predeclared =
            || ExchangeDeclaration::predeclared(name).map(|declaration| Exchange { id: None, declaration });
        Ok(self.amqp.find(stored).await?.or_else(predeclared))
    }
}

/// Rejects the default exchange, to which clients can only publish.
pub(super) fn not_default(name: &[u8]) -> Result<&[u8], Exception> {
    if name.is_empty() {
        return Err(Code::AccessRefused.because("operation not permitted on the default exchange"));
    }
    Ok(name)
}
