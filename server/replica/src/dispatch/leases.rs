//! Follows the leases of the replicated state. A leased message is in flight at no node, but at [`LEASED`].

use kubemq_broker::{ChannelId, Kind, Lease, Lookup, Sequences};

use super::in_flight_set::LEASED;
use super::{Core, Reserved};

impl Core {
    /// Takes messages over from the nodes that have reserved them.
    pub(super) fn begin_leases(&mut self, id: ChannelId, sequences: &Sequences) {
        if let Some(dispatch) = self.dispatch.channels.get_mut(&id) {
            let holders = sequences.iter().map(|sequence| dispatch.in_flight.remove(sequence)).sum();
            self.dispatch.in_flight.release(holders);
        }

        self.dispatch.with_leases.insert(id);
        self.claim(LEASED, id, sequences.iter());
    }

    /// Makes the messages in flight match the leases of a state from a snapshot.
    pub(super) fn adopt_leases(&mut self) {
        let of_queues = self.state.channels(Kind::Queue).filter(|queue| queue.jobs().lease_count() > 0);
        let leased = of_queues.map(|queue| (queue.id(), queue.jobs().leases(0, u64::MAX).map(|(it, _)| it).collect()));
        let leased: Vec<(ChannelId, Vec<u64>)> = leased.collect();

        // A message that this node has reserved may have got its lease in an entry that the snapshot skips.
        self.dispatch.with_leases.clear();
        for (id, sequences) in &leased {
            self.begin_leases(*id, &sequences.iter().copied().collect());
        }
        self.claim_all(LEASED, leased);
    }

    /// Returns up to `max` messages of each queue whose leases are overdue at `now`, without those whose index blocks must
    /// be loaded first.
    pub(super) fn overdue_leases(&mut self, now: u64, max: usize) -> Vec<(Reserved, Lease)> {
        let has_leases = |id: &ChannelId| self.state.channel_by_id(*id).is_some_and(|it| it.jobs().lease_count() > 0);
        self.dispatch.with_leases.retain(has_leases);

        let mut overdue = Vec::new();
        for queue in self.dispatch.with_leases.iter().filter_map(|id| self.state.channel_by_id(*id)) {
            for (sequence, lease) in queue.jobs().overdue(now).take(max) {
                match queue.locate(sequence) {
                    Lookup::Found(location) => overdue.push((Reserved::new(queue.id(), sequence, &location), lease)),
                    Lookup::Evicted(block) => self.dispatch.evicted.request(queue.id(), Some(block)),
                    Lookup::Missing => {}
                }
            }
        }
        overdue
    }
}
