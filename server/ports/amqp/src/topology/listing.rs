//! The topology as operators see it. It names channels, so it covers all virtual hosts.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Channel, Kind, State};
use kubemq_proto::amqp::Table;

use crate::documents::{
    BINDINGS, Binding, ExchangeDeclaration, INCOMING_BINDINGS, QueueDeclaration, StoredQueue, Unreadable,
};
use crate::exception::Exception;
use crate::service::Amqp;

/// A stored exchange.
#[derive(Clone, Debug, PartialEq)]
pub struct ExchangeInfo {
    /// The name of its channel.
    pub channel: Arc<str>,
    /// Its declaration.
    pub declaration: ExchangeDeclaration,
}

/// A binding whose ends both exist.
#[derive(Clone, Debug, PartialEq)]
pub struct BindingInfo {
    /// The channel of the exchange that messages come from.
    pub source: Arc<str>,
    /// Whether they go to a queue or to an exchange.
    pub destination_kind: Kind,
    /// The channel of that.
    pub destination: Arc<str>,
    /// The routing key or the pattern.
    pub key: Bytes,
    /// The arguments.
    pub arguments: Table,
}

/// These read this node's copy of the state, and check no permission. Each fails if a document is unreadable.
#[expect(clippy::missing_errors_doc, reason = "stated once above")]
impl Amqp {
    /// Describes an exchange, if it is stored.
    pub fn exchange(&self, channel: &str) -> Result<Option<ExchangeInfo>, Exception> {
        let declaration = self.read(|state| state.channel(Kind::Exchange, channel).map(ExchangeDeclaration::of));

        Ok(declaration.transpose()?.flatten().map(|declaration| ExchangeInfo { channel: channel.into(), declaration }))
    }

    /// Returns the declaration of a queue, if it has one.
    pub fn queue_declaration(&self, channel: &str) -> Result<Option<QueueDeclaration>, Exception> {
        let stored = self.read(|state| state.channel(Kind::Queue, channel).map(StoredQueue::of));

        Ok(stored.transpose()?.flatten().map(|stored| stored.declaration))
    }

    /// Returns up to `max` of the bindings from an exchange.
    pub fn bindings_from(&self, exchange: &str, max: usize) -> Result<Vec<BindingInfo>, Exception> {
        Ok(self.read(|state| bindings(state, state.channel(Kind::Exchange, exchange), BINDINGS, max))?)
    }

    /// Returns up to `max` of the bindings to a queue or an exchange.
    pub fn bindings_to(&self, kind: Kind, channel: &str, max: usize) -> Result<Vec<BindingInfo>, Exception> {
        Ok(self.read(|state| bindings(state, state.channel(kind, channel), INCOMING_BINDINGS, max))?)
    }
}

impl Amqp {
    /// Returns the number of bindings from an exchange. One whose destination was just deleted may still count.
    #[must_use]
    pub fn binding_count(&self, exchange: &str) -> usize {
        let documents: Vec<Bytes> = self.read(|state| {
            let stored = state.channel(Kind::Exchange, exchange).into_iter();
            stored.flat_map(|it| it.documents().list(BINDINGS)).map(|(_, document)| document.clone()).collect()
        });

        // A binding with `x-match: any` has several equal documents.
        documents.iter().map(Bytes::as_ref).collect::<BTreeSet<&[u8]>>().len()
    }
}

fn bindings(
    state: &State,
    channel: Option<&Channel>,
    prefix: &[u8],
    max: usize,
) -> Result<Vec<BindingInfo>, Unreadable> {
    let mut found = Vec::new();
    // A binding with `x-match: any` has several documents.
    let mut seen = BTreeSet::new();

    for (_, document) in channel.into_iter().flat_map(|channel| channel.documents().list(prefix)) {
        if found.len() >= max {
            break;
        }

        let Binding { source, destination, key, arguments } = Binding::decode(document)?;
        let ends = state.channel_by_id(source).zip(state.channel_by_id(destination));
        if let Some((source, destination)) = ends.filter(|_| seen.insert(document)) {
            found.push(BindingInfo {
                source: Arc::clone(source.name()),
                destination_kind: destination.kind(),
                destination: Arc::clone(destination.name()),
                key,
                arguments,
            });
        }
    }
    Ok(found)
}
