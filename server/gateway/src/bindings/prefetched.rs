//! Lets purges and jobs reach the messages that a binding has prefetched.
//!
//! They remove those messages from the replicated state although they are in flight. The binding checks its own node's
//! copy of that state before each request.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use kubemq_broker::limits::MAX_MOVE_ITEMS;
use kubemq_broker::{Channel, ChannelId, Kind, Operation};

use super::KnownBindings;

impl<'a> KnownBindings<'a> {
    /// Returns those of a queue's messages that a binding holds and would discard after their removal.
    #[must_use]
    pub fn prefetched(self, queue: ChannelId, sequences: &'a [u64]) -> BoxFuture<'a, BTreeSet<u64>> {
        async move {
            let mut prefetched = BTreeSet::new();
            if self.binding_sources().is_some_and(|sources| sources.is_empty()) {
                return prefetched;
            }

            let mut requests = Vec::new();
            for chunk in sequences.chunks(MAX_MOVE_ITEMS) {
                requests.push(self.gateway.inspector().holders(queue, chunk.to_vec()));
            }

            for (sequence, holder) in join_all(requests).await.into_iter().flatten() {
                if holder.is_some_and(|holder| holder.is_prefetched) {
                    prefetched.insert(sequence);
                }
            }
            prefetched
        }
        .boxed()
    }

    /// Extends a purge to the messages that bindings hold.
    pub(crate) async fn include_prefetched(self, purge: &mut Operation) {
        let Operation::Purge { channel, in_flight, .. } = purge else { return };
        let queue =
            self.gateway.state().read_local(|state| state.channel(Kind::Queue, channel.as_str()).map(Channel::id));
        let Some(queue) = queue else { return };

        let sequences: Vec<u64> = in_flight.ranges().iter().flat_map(|(first, last)| *first..=*last).collect();
        let prefetched = self.prefetched(queue, &sequences).await;
        *in_flight = sequences.into_iter().filter(|sequence| !prefetched.contains(sequence)).collect();
    }
}
