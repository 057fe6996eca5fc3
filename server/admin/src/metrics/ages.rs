//! The age of the oldest message in each queue.
//!
//! The send time is in the message's log entry, not in the state. It is read once for each message that becomes the
//! oldest in its queue, usually from memory. One scrape reads only a limited number of queues, which take turns. A queue
//! that waits for its turn repeats its last age, because a missing sample would reset a pending alert.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, Kind, Lookup};
use kubemq_formats::names::is_server_named_queue;
use kubemq_gateway::Gateway;
use kubemq_telemetry::OTHER_LABEL;
use kubemq_telemetry::limits::MAX_LABELED_CHANNELS;
use parking_lot::Mutex;

/// The max number of messages read per scrape.
const MAX_READS_PER_SCRAPE: usize = 64;

/// Remembers the last scrape.
#[derive(Default)]
pub(super) struct Ages(Mutex<Scrape>);

#[derive(Clone, Default)]
struct Scrape {
    samples: BTreeMap<ChannelId, Sample>,
    /// The next scrape starts after this queue.
    last_read: Option<ChannelId>,
}

/// A message that is or was the oldest in its queue.
#[derive(Clone, Copy)]
struct Sample {
    sequence: u64,
    /// `None` if it could not be read.
    sent_at: Option<u64>,
    /// When it was last seen to be the oldest.
    seen_at: u64,
}

/// A queue that has messages.
struct Backlog {
    id: ChannelId,
    name: String,
    first: u64,
}

impl Backlog {
    fn of(queue: &Channel) -> Option<Self> {
        Some(Self { first: queue.first_sequence()?, id: queue.id(), name: queue.name().to_string() })
    }
}

/// Returns the backlogs of the queues that have their own label, and the oldest one among the others.
async fn find_backlogs(gateway: &Gateway) -> Vec<Backlog> {
    let mut labeled = 0;
    let mut oldest: Option<(u64, Backlog)> = None;

    let scan = gateway.state().scan(Kind::Queue).filter_map(|_, queue| {
        if is_server_named_queue(queue.name()) {
            return None;
        }
        if labeled < MAX_LABELED_CHANNELS {
            labeled += 1;
            return Backlog::of(queue);
        }

        let entry = match queue.next_range(1) {
            Lookup::Found(range) => range.entry,
            // Reading its age reloads this part of the index, so the next scrape can compare it.
            Lookup::Evicted(_) => 0,
            Lookup::Missing => return None,
        };
        if oldest.as_ref().is_none_or(|(known, _)| entry < *known) {
            oldest = Some((entry, Backlog::of(queue)?));
        }
        None
    });
    let mut backlogs = scan.await;

    backlogs.extend(oldest.map(|(_, backlog)| Backlog { name: OTHER_LABEL.to_owned(), ..backlog }));
    backlogs
}

impl Ages {
    /// Returns the age in nanoseconds of each queue's oldest message, where it is known.
    pub(super) async fn read(&self, gateway: &Gateway) -> BTreeMap<String, u64> {
        let previous = self.0.lock().clone();
        let mut backlogs = find_backlogs(gateway).await;
        backlogs.sort_unstable_by_key(|backlog| (Some(backlog.id) <= previous.last_read, backlog.id));

        let now = gateway.time().now().0;
        let mut scrape = Scrape { samples: BTreeMap::new(), last_read: previous.last_read };
        let mut ages = BTreeMap::new();
        let mut reads = 0;
        for Backlog { id, name, first } in backlogs {
            let sample = match previous.samples.get(&id) {
                Some(known) if known.sequence == first && known.sent_at.is_some() => Sample { seen_at: now, ..*known },
                _ if reads < MAX_READS_PER_SCRAPE => {
                    reads += 1;
                    scrape.last_read = Some(id);
                    // A read error is logged elsewhere, once.
                    let sent_at = gateway.state().stored_at_for_display(id, first).await;
                    Sample { sequence: first, sent_at, seen_at: now }
                }
                Some(outdated) => *outdated,
                None => continue,
            };

            scrape.samples.insert(id, sample);
            ages.extend(sample.sent_at.map(|sent_at| (name, sample.seen_at.saturating_sub(sent_at))));
        }

        *self.0.lock() = scrape;
        ages
    }
}
