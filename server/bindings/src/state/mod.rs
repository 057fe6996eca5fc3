//! What the broker keeps for its bindings, out of the reach of clients and rules: their saved values, and their owners.

mod legacy;
mod takeover;
#[cfg(test)]
mod tests;
mod value;

use bytes::Bytes;
use kubemq_broker::{Documents, Operation, Outcome};
use kubemq_gateway::Gateway;
use kubemq_replica::catalog::{Catalog, CatalogError};
use kubemq_replica::{Leadership, Proposer, Replica, StateReader};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

pub(super) use self::value::check_document;
pub use self::value::{BindingState, MAX_STATE_BYTES, MAX_STATE_DOCUMENTS, StateValue};

/// Reads and writes what the broker keeps for bindings. It checks no permissions.
#[derive(Clone)]
pub struct BindingStore {
    state: StateReader,
    proposer: Proposer,
    leadership: SyncArc<Leadership>,
    catalog: Catalog,
    clock: Clock,
    node: u64,
    /// Knows which bindings exist, and reads the messages in which old releases kept the values.
    gateway: Gateway,
}

impl BindingStore {
    /// Returns the store of a node.
    #[must_use]
    pub fn new(replica: &Replica, gateway: &Gateway) -> Self {
        Self {
            state: replica.state(),
            proposer: replica.proposer(),
            leadership: replica.leadership().clone(),
            catalog: Catalog::new(replica),
            clock: replica.runtime().clock.clone(),
            node: replica.node(),
            gateway: gateway.clone(),
        }
    }

    fn documents(&self) -> Documents {
        self.state.read_local(|state| state.documents().clone())
    }

    /// Commits operations, and fails if the last one is rejected. Unlike `Catalog::commit`, it does not wait for the other
    /// nodes, because a load has a read barrier.
    async fn commit(&self, operations: &[Operation]) -> Result<(), CatalogError> {
        let encoded: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
        match self.proposer.submit(encoded).await?.pop() {
            Some(Outcome::Rejected(error)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}
