//! Binding queues and exchanges to exchanges.

use bytes::Bytes;
use kubemq_broker::{ChannelId, Kind};
use kubemq_policy::access::Action;
use kubemq_proto::amqp::Table;

use super::exchanges::not_default;
use super::{Client, check_size};
use crate::documents::{Address, Binding, ExchangeKind, ExchangeSummary};
use crate::exception::{Code, Exception};
use crate::service::Removal;

/// What a client states about a binding.
#[derive(Clone, Debug, PartialEq)]
pub struct BindingDeclaration {
    /// The name of the exchange that messages come from.
    pub source: Bytes,
    /// Whether they go to a queue or to an exchange.
    pub destination_kind: Kind,
    /// The name of that.
    pub destination: Bytes,
    /// The routing key or the pattern.
    pub key: Bytes,
    /// The headers that a headers exchange matches.
    pub arguments: Table,
}

impl BindingDeclaration {
    /// Checks that an exchange of this kind can have the binding.
    ///
    /// # Errors
    ///
    /// If its key or its arguments are invalid or too large.
    pub fn check(&self, source: ExchangeKind) -> Result<(), Exception> {
        if self.key.len() > u8::MAX.into() {
            return Err(Code::PreconditionFailed.because("a routing key may have at most 255 bytes"));
        }

        let binding = self.between(ChannelId::default(), ChannelId::default());
        check_size(&binding.encode(), "a binding")?;
        binding.names(source).map(drop)
    }

    pub(super) fn between(&self, source: ChannelId, destination: ChannelId) -> Binding {
        Binding { source, destination, key: self.key.clone(), arguments: self.arguments.clone() }
    }
}

/// A binding whose ends exist.
struct Resolved {
    binding: Binding,
    source: Address,
    destination: Address,
    /// The names of its documents in the source.
    names: Vec<Bytes>,
    exists: bool,
}

impl Client {
    /// Creates a binding, unless it exists.
    ///
    /// # Errors
    ///
    /// If it is invalid, one of its ends does not exist, or the caller lacks a right.
    pub async fn bind(&self, declaration: &BindingDeclaration) -> Result<(), Exception> {
        loop {
            let Resolved { binding, source, destination, names, exists } = self.resolve(declaration).await?;
            if exists {
                return Ok(());
            }

            self.require_memory()?;
            let document = binding.encode();
            let steps = vec![
                source.require_id(binding.source),
                destination.require_id(binding.destination),
                // This one comes first, so that a rejection of the other leaves nothing that routes.
                destination.put(vec![(binding.incoming_name(), document.clone())]),
                source.put(names.into_iter().map(|name| (name, document.clone())).collect()),
            ];
            if self.amqp.commit_chain(steps).await? {
                return Ok(());
            }
        }
    }

    /// Removes a binding if it exists, and an auto-delete exchange that has no other.
    ///
    /// # Errors
    ///
    /// If the caller lacks a right.
    pub async fn unbind(&self, declaration: &BindingDeclaration) -> Result<(), Exception> {
        self.amqp.catch_up().await?;
        let Resolved { binding, destination, names, .. } = match self.resolve(declaration).await {
            Ok(resolved) if resolved.exists => resolved,
            Err(error) if error.code != Code::NotFound => return Err(error),
            _ => return Ok(()),
        };

        let of_source =
            self.amqp.read(|state| state.channel_by_id(binding.source).map(|it| Removal::of_bindings(it, names)));
        let steps = vec![destination.require_id(binding.destination), destination.remove([binding.incoming_name()])];

        let removals = of_source.transpose()?.into_iter().chain([Removal { channel: destination, steps }]);
        self.amqp.remove(removals.collect()).await.map(drop)
    }

    async fn resolve(&self, declaration: &BindingDeclaration) -> Result<Resolved, Exception> {
        self.require(Kind::Exchange, not_default(&declaration.source)?, Action::Read)?;
        let (destination_id, destination) = self.find_destination(declaration).await?;

        let (source_id, summary) = self.stored_exchange(&declaration.source).await?;
        declaration.check(summary.kind)?;
        let binding = declaration.between(source_id, destination_id);
        let names = binding.names(summary.kind)?;

        let exists = self.has_binding(source_id, &names);
        Ok(Resolved { binding, source: self.exchange_address(&declaration.source)?, destination, names, exists })
    }

    /// Returns whether an exchange has the binding whose documents have these names.
    pub(super) fn has_binding(&self, source: ChannelId, names: &[Bytes]) -> bool {
        self.amqp.read(|state| {
            let source = state.channel_by_id(source);
            source.zip(names.first()).is_some_and(|(source, name)| source.documents().get(name).is_some())
        })
    }

    async fn find_destination(&self, declaration: &BindingDeclaration) -> Result<(ChannelId, Address), Exception> {
        let name = &declaration.destination;
        if declaration.destination_kind == Kind::Queue {
            let queue = self.use_queue(name, Action::Write).await?;
            return Ok((queue.id, queue.address));
        }

        self.require(Kind::Exchange, not_default(name)?, Action::Write)?;
        let (id, summary) = self.stored_exchange(name).await?;
        self.check_destination(name, &summary)?;
        Ok((id, self.exchange_address(name)?))
    }

    /// Checks that an exchange can be the destination of a binding.
    pub(super) fn check_destination(&self, name: &[u8], summary: &ExchangeSummary) -> Result<(), Exception> {
        if summary.is_delayed {
            let subject = self.host.describe(Kind::Exchange, name);
            let remedy = "it delays messages, so it cannot be the destination of a binding; publish to it directly";
            return Err(Code::PreconditionFailed.because(format_args!("invalid destination {subject}: {remedy}")));
        }
        Ok(())
    }

    /// Finds an exchange. It stores a predeclared one, which needs an id for its bindings.
    async fn stored_exchange(&self, name: &[u8]) -> Result<(ChannelId, ExchangeSummary), Exception> {
        loop {
            let exchange = self.existing_exchange(name).await?;
            match exchange.id {
                Some(id) => return Ok((id, exchange.declaration.summarize("")?)),
                None => self.create_exchange(name, &exchange.declaration).await?,
            }
        }
    }
}
