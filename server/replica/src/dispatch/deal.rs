//! Deals the ready messages of a queue to its waiting polls, longest wait first.
//!
//! A poll that fills a batch takes all that it wants. A streaming poll takes an equal share and leaves the wait queue, so
//! a burst is spread over the consumers, and single messages go to each in turn.

use kubemq_broker::Channel;

use super::evicted::BlockRequests;
use super::in_flight::InFlightLimit;
use super::queue::ChannelDispatch;
use super::reserve::{Conditions, Demand};
use super::wakeups::Wakeups;
use super::{Dispatcher, WaitingPoll};

/// What is needed to reserve the messages of one queue.
struct Dealer<'a> {
    channel: &'a Channel,
    dispatch: &'a mut ChannelDispatch,
    conditions: Conditions<'a>,
    in_flight: &'a mut InFlightLimit,
    evicted: &'a mut BlockRequests,
    wakeups: &'a mut Wakeups,
}

impl Dealer<'_> {
    /// Returns the share of each of `polls` polls, which is at least one message.
    fn share(&self, polls: usize) -> usize {
        let ready = usize::try_from(self.dispatch.ready_count(self.channel)).unwrap_or(usize::MAX);

        ready.div_ceil(polls).max(1)
    }

    /// Reserves up to `max` messages for a poll, and returns their number.
    #[inline]
    fn give(&mut self, poll: &mut WaitingPoll, max: usize) -> usize {
        let id = self.channel.id();
        let before = poll.reserved.len();
        let want = self.in_flight.allowance(max);
        let demand = Demand { gateway: poll.gateway, want, max_bytes: poll.max_bytes };

        let evicted = self.dispatch.reserve(self.channel, demand, &self.conditions, &mut poll.reserved);
        self.evicted.request(id, evicted);
        self.wakeups.schedule(id, self.dispatch);

        let got = poll.reserved.len() - before;
        self.in_flight.acquire_allowed(got);
        // The limit ended this reservation, so the queue may have more ready messages.
        if want < max && got == want {
            self.in_flight.mark_blocked(id);
        }
        if got > 0 {
            poll.want -= got;
            poll.notify.notify_one();
        }
        got
    }
}

impl Dispatcher {
    /// Serves the wait queue of `channel`. `applied_at` is the time of the last applied entry.
    pub(super) fn deal(&mut self, channel: &Channel, applied_at: u64) {
        let Self { channels, polls, controls, in_flight, evicted, wakeups, .. } = self;
        let Some(dispatch) = channels.get_mut(&channel.id()) else { return };
        let conditions = controls.of(channel, || wakeups.now(applied_at));
        let mut dealer = Dealer { channel, dispatch, conditions, in_flight, evicted, wakeups };

        // The streaming polls that want more than their share, with how much more.
        let mut unsatisfied = Vec::new();
        let mut position = 0;
        while let Some(next) = dealer.dispatch.queue.get(position).copied() {
            let Some(poll) = polls.get_mut(&next) else {
                dealer.dispatch.queue.remove(position);
                continue;
            };

            debug_assert!(poll.queued, "poll {next} is in a wait queue but not marked as queued");
            debug_assert_eq!(&poll.channel, channel.name(), "poll {next} waits at another queue than its own");

            let remaining = dealer.dispatch.queue.len() - position;
            let max = if poll.is_streaming { poll.want.min(dealer.share(remaining)) } else { poll.want };
            let got = dealer.give(poll, max);

            if poll.want == 0 || (poll.is_streaming && got > 0) {
                poll.queued = false;
                dealer.dispatch.queue.remove(position);
                if poll.want > 0 && dealer.dispatch.ready_count(channel) > 0 {
                    unsatisfied.push((poll.want, next));
                }
            } else if dealer.dispatch.oversized.is_empty() {
                // Nothing more can be delivered now, so the later polls would get nothing either.
                return;
            } else {
                // The remaining messages are too large for this poll, but a later one may accept them.
                position += 1;
            }
        }

        // Polls that wanted less than their share have left messages. In this order none is left a second time.
        unsatisfied.sort_unstable();
        for (index, (want, id)) in unsatisfied.iter().enumerate() {
            let max = dealer.share(unsatisfied.len() - index).min(*want);
            if polls.get_mut(id).is_some_and(|poll| dealer.give(poll, max) == 0) {
                return;
            }
        }
    }
}
