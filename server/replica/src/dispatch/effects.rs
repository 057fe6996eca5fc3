//! Serves the polls and subscribers that the effects of a change of the state concern.

use std::collections::BTreeSet;

use kubemq_broker::Effect;

use super::in_flight_set::LEASED;
use super::{Core, Exposure};

impl Core {
    /// Processes the effects of applied entries, and serves the polls that they satisfy.
    pub(super) fn process_effects(&mut self, effects: impl IntoIterator<Item = Effect>) {
        let mut ready = BTreeSet::new();
        let mut redeclared = BTreeSet::new();
        for effect in effects {
            match effect {
                Effect::Ready { channel } => {
                    ready.insert(channel);
                }
                Effect::Settled { channel, sequences } => {
                    if self.dispatch.settled(channel, &sequences, &self.state) {
                        ready.insert(channel);
                    }
                }
                Effect::LeasesBegan { channel, sequences } => self.begin_leases(channel, &sequences),
                Effect::LeasesEnded { channel, sequences } => {
                    self.make_ready(LEASED, channel, sequences.iter(), Exposure::MayBeDelivered);
                    ready.insert(channel);
                }
                Effect::WaitsEnded { channel } => {
                    self.dispatch.rewind(channel);
                    ready.insert(channel);
                }
                Effect::Deleted { channel } => {
                    self.dispatch.deleted(channel);
                    self.dispatch.watches.deleted(channel);
                }
                Effect::DocumentsChanged { channel } => {
                    self.dispatch.watches.documents_changed(channel);
                    // The queue may have got bounds.
                    self.dispatch.removals.first_droppable.remove(&channel);
                    redeclared.insert(channel);
                }
                Effect::DeclarationsChanged => self.dispatch.watches.declarations_changed(),
                Effect::Lost { queue, reason, count } => self.dispatch.drops.add(&queue, reason, count),
                Effect::CursorReset { channel } => self.dispatch.subscriptions.end_outdated(&self.state, Some(channel)),
                Effect::GroupRewound { channel, group, after } => {
                    self.dispatch.subscriptions.rewind(&self.state, channel, group, after);
                }
                Effect::Expiring { channel, sequences, at } => {
                    self.dispatch.removals.schedule(channel, sequences, at, self.state.time());
                }
                Effect::TimerSet { .. } => self.dispatch.timer_set.notify_one(),
                Effect::Created { .. } | Effect::Sealed { .. } | Effect::Dropped { .. } => {}
            }
        }

        self.update_pauses();
        // Blocked channels come first, or a busy channel would take all the capacity that settlements free.
        self.serve_blocked_channels();
        for channel in ready {
            self.serve(channel);
        }
        redeclared.into_iter().for_each(|channel| self.enforce_ready_bounds(channel));
        self.dispatch.applied.notify_waiters();
    }
}
