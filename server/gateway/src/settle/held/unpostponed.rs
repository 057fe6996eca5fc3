//! Messages whose consumer has asked to try later, but with an invalid name.

use kubemq_replica::Submitted;

use super::Held;
use crate::Error;

impl Held {
    /// Nacks messages that their consumer has tried to postpone with an invalid name. Some SDKs hide the `error` and allow
    /// no other settlement, so the messages would otherwise stay in flight for as long as their stream is open.
    pub fn nack_unpostponed(&mut self, sequences: &[u64], error: &Error) -> Submitted {
        let service = &self.service.0;
        if let Some(count) = service.postponement_log.admit(service.runtime.clock.now(), self.channel()) {
            tracing::warn!(
                channel = self.channel(),
                %error,
                count,
                "a consumer asked to try later with an invalid name, which counts as a nack; correct the consumer"
            );
        }

        self.nack(sequences)
    }
}
