//! Finds out for operators which client holds a message. Only the node that the client is connected to knows that.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::ChannelId;
use kubemq_replica::links::wire::ReadHolders;
use kubemq_status::report::Holder;

use super::Inspector;

/// How long the other nodes may take to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Inspector {
    /// Returns those of a queue's messages that are in flight, by sequence. A message has no holder while it is on its
    /// way to a client or being settled, or if the client's node does not respond.
    pub async fn holders(&self, queue: ChannelId, sequences: Vec<u64>) -> BTreeMap<u64, Option<Holder>> {
        let mut all = self.observed.settlements.local_holders(queue, &sequences);
        let broadcast = self.links.broadcast(&ReadHolders { queue, sequences });
        let responses = broadcast.gather(&self.runtime.clock, REQUEST_TIMEOUT).await;
        for (sequence, holder) in responses.received.into_values().flatten() {
            let known = all.entry(sequence).or_default();
            *known = known.take().or(holder);
        }
        all
    }
}
