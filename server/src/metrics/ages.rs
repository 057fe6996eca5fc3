//! The age of the oldest message in each queue.
//!
//! The send time is in the message's log entry, not in the state. It is read once for each message that becomes the
//! oldest in its queue, usually from memory. One scrape reads only a limited number of queues.

use std::collections::BTreeMap;

use kubemq_broker::{ChannelId, Kind};
use kubemq_node::session::Gateway;
use kubemq_wire::metrics::MAX_LABELED_CHANNELS;
use parking_lot::Mutex;

/// The max number of messages read per scrape.
const MAX_READS_PER_SCRAPE: usize = 64;

/// Caches the sequence and send time of each queue's oldest message.
#[derive(Default)]
pub(super) struct Ages(Mutex<BTreeMap<ChannelId, (u64, Option<u64>)>>);

impl Ages {
    /// Returns the age in nanoseconds of each queue's oldest message, where it is known.
    pub(super) async fn read(&self, gateway: &Gateway) -> BTreeMap<String, u64> {
        let oldest: Vec<(ChannelId, String, u64)> = gateway.replica().dispatcher().view(|view| {
            let queues = view.state().channels(Kind::Queue).take(MAX_LABELED_CHANNELS);
            let first = |queue: &kubemq_broker::Channel| {
                Some((queue.id(), queue.name().as_ref().to_owned(), queue.first_sequence()?))
            };
            queues.filter_map(first).collect()
        });
        let mut known = std::mem::take(&mut *self.0.lock());
        let mut updated = BTreeMap::new();
        let mut ages = BTreeMap::new();
        let mut reads = 0;
        let now = gateway.replica().time().0;
        for (id, name, sequence) in oldest {
            let sent = match known.remove(&id).filter(|(oldest, sent)| *oldest == sequence && sent.is_some()) {
                Some((_, sent)) => sent,
                None if reads < MAX_READS_PER_SCRAPE => {
                    reads += 1;
                    // A read error is logged elsewhere, once.
                    gateway.replica().stored_at_for_display(id, sequence).await
                }
                None => continue,
            };
            updated.insert(id, (sequence, sent));
            if let Some(sent) = sent {
                ages.insert(name, now.saturating_sub(sent));
            }
        }
        *self.0.lock() = updated;
        ages
    }
}
