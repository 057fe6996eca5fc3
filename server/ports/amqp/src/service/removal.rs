//! Removals, and what follows from them: a deleted channel loses its bindings, which may be the last of an auto-delete
//! exchange, which may have bindings in turn.
//!
//! These are separate commits. What a failure leaves between them is void, and the leader's sweep removes it.

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Operation, State, Step};

use super::Amqp;
use crate::documents::{Address, BINDINGS, Binding, ExchangeSummary, INCOMING_BINDINGS, Unreadable};
use crate::exception::Exception;

/// The max number of a deleted channel's bindings that are removed at once. The sweep removes the others.
const MAX_BINDINGS: usize = 1_024;

/// A chain that removes documents of a channel, or the channel itself.
pub(crate) struct Removal {
    pub channel: Address,
    pub steps: Vec<Step>,
}

impl Removal {
    /// Returns the removal of these bindings from an exchange, and of an auto-delete exchange that has no others.
    pub(crate) fn of_bindings(exchange: &Channel, names: Vec<Bytes>) -> Result<Self, Unreadable> {
        let channel = Address::of(exchange)?;
        let mut steps = vec![channel.require_id(exchange.id()), channel.remove(names)];

        if ExchangeSummary::of(exchange)?.is_some_and(|summary| summary.auto_delete) {
            steps.extend([channel.require_none(BINDINGS), channel.delete()]);
        }
        Ok(Self { channel, steps })
    }

    /// Returns the id of the channel and the bindings to it, if it may be deleted.
    fn bindings_at_stake(&self, state: &State) -> Option<(ChannelId, Vec<Bytes>)> {
        let deletes = self.steps.iter().any(|step| matches!(step, Step::Run(Operation::Delete { .. })));
        let channel = state.channel(self.channel.kind, self.channel.name.as_str()).filter(|_| deletes)?;

        let bindings = channel.documents().list(INCOMING_BINDINGS).take(MAX_BINDINGS);
        Some((channel.id(), bindings.map(|(_, document)| document.clone()).collect()))
    }
}

impl Amqp {
    /// Commits removals and their consequences. Returns for each whether all its guards held.
    pub(crate) async fn remove(&self, removals: Vec<Removal>) -> Result<Vec<bool>, Exception> {
        let (results, mut consequences) = self.commit_removals(removals).await?;

        while !consequences.is_empty() {
            consequences = self.commit_removals(consequences).await?.1;
        }
        Ok(results)
    }

    async fn commit_removals(&self, removals: Vec<Removal>) -> Result<(Vec<bool>, Vec<Removal>), Exception> {
        let at_stake = |removal: &Removal| self.read(|state| removal.bindings_at_stake(state));
        let at_stake: Vec<_> = removals.iter().filter_map(at_stake).collect();

        let operations: Vec<_> = removals.into_iter().map(|Removal { steps, .. }| Operation::Chain { steps }).collect();
        let results = self.commit(&operations).await?;

        let mut consequences = Vec::new();
        for (id, bindings) in at_stake {
            self.read(|state| {
                if state.channel_by_id(id).is_none() {
                    consequences.extend(bindings.iter().filter_map(|binding| unbinding(state, binding)));
                }
            });
        }
        Ok((results, consequences))
    }
}

/// Returns the removal of a binding from its source, unless that is gone too, or the sweep must deal with it.
fn unbinding(state: &State, document: &Bytes) -> Option<Removal> {
    let binding = Binding::decode(document).ok()?;
    let source = state.channel_by_id(binding.source)?;
    let kind = ExchangeSummary::of(source).ok()??.kind;

    Removal::of_bindings(source, binding.names(kind).ok()?).ok()
}
