//! Checking a binding before its ends exist, for the dry run of an import.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kubemq_broker::{ChannelId, Kind};
use kubemq_policy::access::Action;

use super::exchanges::not_default;
use super::{BindingDeclaration, Client};
use crate::documents::{ExchangeDeclaration, ExchangeSummary};
use crate::exception::Exception;

/// The exchanges and queues of one virtual host that do not exist yet, and count as if they did.
#[derive(Debug, Default)]
pub struct Planned {
    /// The exchanges, by name.
    pub exchanges: BTreeMap<Bytes, ExchangeDeclaration>,
    /// The names of the queues.
    pub queues: BTreeSet<Bytes>,
}

impl Client {
    /// Makes every check of [`Self::bind`], and changes nothing. Returns whether the binding exists.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn check_binding(&self, declaration: &BindingDeclaration, planned: &Planned) -> Result<bool, Exception> {
        let name = &declaration.destination;
        let destination = if declaration.destination_kind != Kind::Queue {
            let (id, summary) = self.planned_exchange(name, Action::Write, planned).await?;
            self.check_destination(name, &summary)?;
            id
        } else if planned.queues.contains(name) {
            self.require(Kind::Queue, name, Action::Write)?;
            None
        } else {
            Some(self.use_queue(name, Action::Write).await?.id)
        };

        let (source, summary) = self.planned_exchange(&declaration.source, Action::Read, planned).await?;
        declaration.check(summary.kind)?;

        let Some((source, destination)) = source.zip(destination) else { return Ok(false) };
        Ok(self.has_binding(source, &declaration.between(source, destination).names(summary.kind)?))
    }

    /// Finds an exchange on which the caller has this right. It has no id unless it is stored.
    async fn planned_exchange(
        &self,
        name: &[u8],
        action: Action,
        planned: &Planned,
    ) -> Result<(Option<ChannelId>, ExchangeSummary), Exception> {
        self.require(Kind::Exchange, not_default(name)?, action)?;
        if let Some(declaration) = planned.exchanges.get(name) {
            return Ok((None, declaration.summarize("")?));
        }

        let exchange = self.existing_exchange(name).await?;
        Ok((exchange.id, exchange.declaration.summarize("")?))
    }
}
