//! Fences a binding's previous owner.
//!
//! A node that was frozen or cut off still sends the acknowledgements and offsets that wait in its outbox. By then the
//! next owner may be repeating those messages. If it skipped the rest of them, the target would keep an older value.

use kubemq_broker::{ChannelId, Name, Operation, OperationError, Outcome, Sequences};

use super::{BindingStore, StateValue};
use crate::catalog::{Catalog, CatalogError};
use crate::session::{Gateway, Held, Unavailable};
use crate::types::fence::Fence;

/// The name of the saved value whose revision is the fence. No channel has a space in its name.
const OWNER: &str = "current owner";

impl BindingStore<'_> {
    /// Makes the caller the owner of a binding. Whatever an earlier owner has submitted under its fence is either
    /// applied on this node when this returns, or will be rejected.
    ///
    /// # Errors
    ///
    /// If there is no leader, or another node takes over at the same time.
    pub async fn take_over_binding(self, binding: &str) -> Result<Fence, CatalogError> {
        self.gateway.replica().leadership().barrier().await?;

        let state = self.binding_state(binding, "", OWNER);
        let documents = state.documents();
        let document = Name::new(&state.document_name()).map_err(|_| OperationError::Name)?;
        let previous = Fence { revision: documents.revision(document.as_str()), document };

        // This write can be late too. With the expected revision, it cannot displace a later owner.
        let value = StateValue { body: self.gateway.replica().node().to_string(), metadata: String::new() };
        let outcome = match state.write_operations(value, Some(previous.revision)) {
            Ok(operations) => {
                self.gateway.replica().submit(operations.iter().map(Operation::to_bytes).collect()).await?.pop()
            }
            Err(error) => Some(Outcome::Rejected(error)),
        };

        match outcome {
            Some(Outcome::Written { revision }) => Ok(Fence { revision, ..previous }),
            Some(Outcome::Rejected(OperationError::CatalogFull)) => {
                tracing::warn!(
                    binding,
                    "no space to record the binding's owner, so a failover may break its order; delete other bindings"
                );
                Ok(previous)
            }
            Some(Outcome::Rejected(error)) => Err(error.into()),
            _ => Err(Unavailable::Unknown.into()),
        }
    }

    /// Waits until the operations under this fence are rejected.
    pub async fn wait_until_fenced(self, fence: &Fence) {
        let catalog = Catalog::new(self.gateway.replica());
        let name = fence.document.as_str();

        // The watch may not show the takeover yet.
        catalog.wait_for(|documents| documents.revision(name) >= fence.revision).await;
        catalog.wait_for(|documents| documents.revision(name) != fence.revision).await;
    }
}

impl Held {
    /// Like [`Held::ack`], but rejected once the binding has a later owner. Unless the future succeeds, the messages
    /// are released. Otherwise this node would claim them when it reconnects, and the next owner would read past them.
    pub fn ack_fenced(
        &mut self,
        sequences: &[u64],
        fence: &Fence,
    ) -> impl Future<Output = Result<(), CatalogError>> + use<> {
        let settled = self.begin_ack(sequences);
        let gateway = self.gateway().clone();

        let mut operations = Vec::new();
        if let Some(channel) = self.channel_id().filter(|_| !settled.is_empty()) {
            for sequences in settled.iter().copied().collect::<Sequences>().split() {
                operations.push(fence.guard(Operation::Ack { channel, sequences }).to_bytes());
            }
        }

        let submitted = gateway.replica().submit(operations);
        let pending = PendingAck { gateway, channel: self.channel_id(), sequences: settled };
        async move {
            for outcome in submitted.await? {
                if let Outcome::Rejected(error) = outcome {
                    return Err(error.into());
                }
            }

            pending.confirm();
            Ok(())
        }
    }
}

/// Releases messages when it is dropped, unless their acknowledgement was confirmed.
struct PendingAck {
    gateway: Gateway,
    channel: Option<ChannelId>,
    sequences: Vec<u64>,
}

impl PendingAck {
    fn confirm(mut self) {
        self.channel = None;
    }
}

impl Drop for PendingAck {
    fn drop(&mut self) {
        if let Some(channel) = self.channel {
            self.gateway.settlements().release_remaining(channel, &self.sequences);
        }
    }
}
