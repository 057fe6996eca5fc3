//! Acknowledgements that count only while their sender owns a binding.

use kubemq_broker::{ChannelId, Operation, Outcome, Sequences};
use kubemq_replica::Fence;
use kubemq_replica::catalog::CatalogError;

use super::Settlements;
use super::held::Held;

impl Held {
    /// Like [`Held::ack`], but rejected once the binding has a later owner. Unless the future succeeds, the messages
    /// are released. Otherwise this node would claim them when it reconnects, and the next owner would read past them.
    pub fn ack_fenced(
        &mut self,
        sequences: &[u64],
        fence: &Fence,
    ) -> impl Future<Output = Result<(), CatalogError>> + use<> {
        let settled = self.begin_ack(sequences);
        debug_assert!(settled.is_empty() || self.channel_id().is_some(), "held messages belong to a queue");
        let service = self.service.clone();

        let mut operations = Vec::new();
        if let Some(channel) = self.channel_id().filter(|_| !settled.is_empty()) {
            for sequences in settled.iter().copied().collect::<Sequences>().split() {
                operations.push(fence.guard(Operation::Ack { channel, sequences }).to_bytes());
            }
        }

        let submitted = service.0.proposer.submit(operations);
        let pending = PendingAck { service, channel: self.channel_id(), sequences: settled };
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
    service: Settlements,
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
            self.service.release(channel, self.sequences.iter().copied());
        }
    }
}
