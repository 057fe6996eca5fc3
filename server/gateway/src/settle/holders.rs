//! Which client of this node holds a message.
//!
//! Most messages are held in a stream's transaction, and are looked up there when an operator asks. Bindings and the
//! single-message stream register what they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kubemq_broker::{ChannelId, Sequences};
use kubemq_runtime::Instant;
use kubemq_status::report::Holder;
use parking_lot::Mutex;

use super::Settlements;
use crate::Caller;

/// The messages that are held outside a transaction. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Holders(Arc<Mutex<Registered>>);

impl Holders {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().holds.is_empty()
    }
}

#[derive(Default)]
struct Registered {
    /// In the order of their deliveries.
    holds: BTreeMap<u64, Hold>,
    next: u64,
}

struct Hold {
    queue: ChannelId,
    /// The messages as they were delivered. Some may have been settled since.
    sequences: Sequences,
    client: String,
    address: Option<IpAddr>,
    delivered_at: Instant,
    /// When the messages that back off are tried again, by sequence.
    retries: BTreeMap<u64, Instant>,
    is_prefetched: bool,
}

/// Keeps a hold in [`Holders`].
pub(super) struct HolderRegistration {
    holders: Holders,
    number: u64,
}

impl HolderRegistration {
    pub(super) fn mark_prefetched(&self) {
        if let Some(hold) = self.holders.0.lock().holds.get_mut(&self.number) {
            hold.is_prefetched = true;
        }
    }

    pub(super) fn set_sequences(&self, sequences: Sequences) {
        if let Some(hold) = self.holders.0.lock().holds.get_mut(&self.number) {
            hold.sequences = sequences;
        }
    }

    /// Replaces the times at which the held messages are tried again.
    pub(super) fn set_retries(&self, retries: impl Iterator<Item = (u64, Instant)>) {
        let retries: BTreeMap<u64, Instant> = retries.collect();
        if let Some(hold) = self.holders.0.lock().holds.get_mut(&self.number) {
            hold.retries = retries;
        }
    }
}

impl Drop for HolderRegistration {
    fn drop(&mut self) {
        let hold = self.holders.0.lock().holds.remove(&self.number);
        debug_assert!(hold.is_some(), "a hold stays registered for as long as its messages are held");
    }
}

impl Settlements {
    pub(super) fn register_holder(
        &self,
        caller: &Caller,
        client: &str,
        queue: ChannelId,
        sequences: Sequences,
    ) -> HolderRegistration {
        let client = caller.identity.full_name(client);
        let delivered_at = self.0.runtime.clock.now();
        let holders = self.0.holders.clone();
        let mut registered = holders.0.lock();
        let number = registered.next;
        registered.next += 1;
        let hold = Hold {
            queue,
            sequences,
            client,
            address: caller.address,
            delivered_at,
            retries: BTreeMap::new(),
            is_prefetched: false,
        };
        registered.holds.insert(number, hold);
        drop(registered);
        HolderRegistration { holders, number }
    }

    /// Returns those of a queue's messages that are in flight, by sequence, each with its holder if that is on this node.
    #[must_use]
    pub fn local_holders(&self, queue: ChannelId, sequences: &[u64]) -> BTreeMap<u64, Option<Holder>> {
        let in_flight: BTreeSet<u64> = self
            .0
            .shared_state
            .view(|view| sequences.iter().copied().filter(|sequence| view.is_in_flight(queue, *sequence)).collect());
        let mut all: BTreeMap<u64, Option<Holder>> = in_flight.iter().map(|sequence| (*sequence, None)).collect();
        let name = self.0.shared_state.read(|state| state.channel_by_id(queue).map(|it| Arc::clone(it.name())));
        let Some(name) = name.filter(|_| !all.is_empty()) else { return all };

        let now = self.0.runtime.clock.now();
        let holder = |client: &str, address: Option<IpAddr>, delivered_at: Instant| Holder {
            client: client.to_owned(),
            node: self.0.node,
            address,
            held_for: now.since(delivered_at),
            retry_in: None,
            is_prefetched: false,
        };

        for hold in self.0.holders.0.lock().holds.values().filter(|hold| hold.queue == queue) {
            for sequence in in_flight.iter().filter(|sequence| hold.sequences.contains(**sequence)) {
                let retry_in = hold.retries.get(sequence).filter(|time| **time > now).map(|time| time.since(now));
                all.insert(
                    *sequence,
                    Some(Holder {
                        retry_in,
                        is_prefetched: hold.is_prefetched,
                        ..holder(&hold.client, hold.address, hold.delivered_at)
                    }),
                );
            }
        }

        for transaction in self.0.transactions.of_queue(&name) {
            let transaction = transaction.lock();
            let Some(held) = transaction.held.as_ref().filter(|held| held.belongs_to_channel(queue)) else { continue };
            let client = transaction.identity.full_name(&transaction.client_id);
            for sequence in held.unsettled().filter(|sequence| in_flight.contains(sequence)) {
                all.insert(sequence, Some(holder(&client, transaction.address, transaction.delivered_at)));
            }
        }
        all
    }
}
