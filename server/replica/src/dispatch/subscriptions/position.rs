//! Which events of its channel a subscription has yet to assign, and which of them a member gets next.

use kubemq_broker::{Channel, ChannelId, Lookup, MessageRange, PackedRange};

use super::member::{FetchLimit, Member, Window};
use super::spans::{Span, Spans};
use crate::dispatch::evicted;

/// The number of checks after which events claimed under a previous leader are reassigned, if their member has not
/// rejoined.
pub(super) const MAX_CLAIM_CHECKS: u32 = 5;

/// A subscription's position in its channel.
pub(super) struct Position {
    pub(super) channel: ChannelId,
    /// The first event that has never been assigned.
    pub(super) next: u64,
    /// Events that were assigned and then released undelivered.
    pub(super) released: Spans,
    /// Events that members received under a previous leader, or before their node reconnected. They stay reserved until
    /// those members rejoin, or until `claim_checks_left` reaches 0.
    pub(super) claimed: Spans,
    pub(super) claim_checks_left: u32,
    /// The cursor that was last proposed.
    pub(super) proposed: u64,
    /// Whether to propose the cursor even if it did not move, to show that it is still in use.
    pub(super) refresh: bool,
    /// Whether it was logged that events were removed before they were assigned.
    pub(super) has_warned: bool,
}

impl Position {
    /// Returns the position after event `after`, for a group whose members have already received the later events in
    /// `claimed`.
    pub(super) fn starting_after(channel: ChannelId, after: u64, mut claimed: Spans) -> Self {
        claimed.remove((0, after + 1));
        let mut next = after + 1;
        let mut released = Spans::default();
        for (first, end) in claimed.iter() {
            released.add((next, first));
            next = end;
        }

        Self {
            channel,
            next,
            released,
            claimed,
            claim_checks_left: MAX_CLAIM_CHECKS,
            proposed: after,
            refresh: false,
            has_warned: false,
        }
    }

    /// Reserves events for a member that has them and will rejoin.
    pub(super) fn claim(&mut self, span: Span) {
        if span.0 < span.1 {
            self.claimed.add(span);
            self.claim_checks_left = MAX_CLAIM_CHECKS;
        }
    }

    /// Assigns to a member the events that its connection received under a previous leader.
    pub(super) fn restore_claim(&mut self, member: &Member) {
        let taken = member.report_received();
        taken.iter().for_each(|span| self.claimed.remove(*span));
        member.adopt(&taken);
    }

    pub(super) fn has_more(&self, channel: &Channel) -> bool {
        self.next < channel.stable_sequence() || !self.released.is_empty()
    }

    /// Takes the next events for a member if they are packed: released events first, then new ones.
    pub(super) fn take_packed(
        &mut self,
        channel: &Channel,
        want: FetchLimit,
        window: &mut Window,
    ) -> Option<PackedRange> {
        let packed_end = channel.packs().sequences()?.end;
        let mut candidates =
            self.released.iter().chain([(self.next, u64::MAX)]).take_while(|(from, _)| *from < packed_end);
        let range = candidates.find_map(|(from, end)| channel.packs().plan(from..end, want.events, want.bytes))?;
        drop(candidates);

        // Released events before the range were trimmed in the meantime.
        self.released.remove((0, range.sequences.end));
        self.next = self.next.max(range.sequences.end);
        window.add(range.sequences.start, range.sequences.end);
        Some(range)
    }

    /// Takes the next unpacked ranges for a member: released events first, then new ones. Also returns the evicted index block,
    /// if any, that must be loaded for the following events.
    pub(super) fn take(
        &mut self,
        channel: &Channel,
        want: FetchLimit,
        window: &mut Window,
    ) -> (Vec<MessageRange>, Option<u64>) {
        let mut ranges = Vec::new();
        let mut events = want.events;
        let mut bytes = want.bytes;
        let stable = channel.stable_sequence();

        while events > 0 && bytes > 0 {
            let released = self.released.pop_first();
            let (from, end) = released.unwrap_or((self.next, stable));
            let range = match channel.next_range(from) {
                Lookup::Found(range) if range.first_sequence < end => range,
                Lookup::Evicted(block) => {
                    released.into_iter().for_each(|span| self.released.add(span));
                    return (ranges, Some(block));
                }
                // The released events were trimmed in the meantime, or no events are left.
                Lookup::Found(_) | Lookup::Missing if released.is_some() => continue,
                Lookup::Found(_) | Lookup::Missing => {
                    // Only aborted events can remain. Skip them, so that they do not hold back the offset.
                    if channel.has_aborts() {
                        self.next = self.next.max(stable);
                    }
                    break;
                }
            };

            let bytes_per_event = (range.bytes / u64::from(range.count)).max(1);
            let count =
                u64::from(range.count).min(end - range.first_sequence).min(events).min(bytes.div_ceil(bytes_per_event));
            let range_end = range.first_sequence + count;
            match released {
                None => self.next = range_end,
                Some(_) if range_end < end => self.released.add((range_end, end)),
                Some(_) => {}
            }

            events -= count;
            bytes = bytes.saturating_sub(count * bytes_per_event);
            window.add(range.first_sequence, range_end);
            ranges.push(MessageRange {
                count: u16::try_from(count).unwrap_or(range.count),
                bytes: count * bytes_per_event,
                ..range
            });
        }
        (ranges, evicted::next_prefetch(channel, self.next))
    }
}
