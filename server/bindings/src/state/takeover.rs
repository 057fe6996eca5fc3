//! Fences a binding's previous owner.
//!
//! A node that was frozen or cut off still sends the acknowledgements and offsets that wait in its outbox. By then the
//! next owner may be repeating those messages. If it skipped the rest of them, the target would keep an older value.

use kubemq_broker::{Name, Operation, OperationError, Outcome};
use kubemq_replica::catalog::CatalogError;
use kubemq_replica::{Fence, Unavailable};

use super::{BindingStore, StateValue};

/// The name of the saved value whose revision is the fence. No channel has a space in its name.
const OWNER: &str = "current owner";

impl BindingStore {
    /// Makes the caller the owner of a binding. Whatever an earlier owner has submitted under its fence is either
    /// applied on this node when this returns, or will be rejected.
    ///
    /// # Errors
    ///
    /// If there is no leader, or another node takes over at the same time.
    pub(crate) async fn take_over_binding(&self, binding: &str) -> Result<Fence, CatalogError> {
        self.leadership.barrier().await?;

        let state = self.binding_state(binding, "", OWNER);
        let documents = self.documents();
        let document = Name::new(&state.document_name()).map_err(|_| OperationError::Name)?;
        let previous = documents.revision(document.as_str());

        // This write can be late too. With the expected revision, it cannot displace a later owner.
        let value = StateValue { body: self.node.to_string(), metadata: String::new() };
        let outcome = match state.write_operations(value, Some(previous)) {
            Ok(operations) => self.proposer.submit(operations.iter().map(Operation::to_bytes).collect()).await?.pop(),
            Err(error) => Some(Outcome::Rejected(error)),
        };

        match outcome {
            Some(Outcome::Written { revision }) => Ok(Fence::new(document, revision)),
            Some(Outcome::Rejected(OperationError::CatalogFull)) => {
                tracing::warn!(
                    binding,
                    "no space to record the binding's owner, so a failover may break its order; delete other bindings"
                );
                Ok(Fence::new(document, previous))
            }
            Some(Outcome::Rejected(error)) => Err(error.into()),
            _ => Err(Unavailable::Unknown.into()),
        }
    }

    /// Waits until the operations under this fence are rejected.
    pub(crate) async fn wait_until_fenced(&self, fence: &Fence) {
        let name = fence.document();

        // The watch may not show the takeover yet.
        self.catalog.wait_for(|documents| documents.revision(name) >= fence.revision()).await;
        self.catalog.wait_for(|documents| documents.revision(name) != fence.revision()).await;
    }
}
