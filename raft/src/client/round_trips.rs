//! Measures the round trips of heartbeats, and derives the leases that a leader requests from them.
//!
//! A slow heartbeat does not prove a slow network. It may have waited for the end of a brief cut, or for a stalled
//! process, and a lease of four times that would delay the failover if the fault returns. So a round trip counts only
//! as far as the next one confirms it.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_runtime::Instant;

use crate::options::Options;

/// The lease that a leader requests, in round trips.
const LEASE_ROUND_TRIPS: u32 = 4;
/// The longest round trip that was measured fades by one part in this many with each heartbeat interval.
const ROUND_TRIP_DECAY: u32 = 16;

/// The recent round trips to each member, in one term.
#[derive(Default)]
pub(crate) struct RoundTrips {
    term: u64,
    members: BTreeMap<u64, Measurements>,
    next_decay: Instant,
}

#[derive(Default)]
struct Measurements {
    /// The longest recent round trip that was confirmed.
    longest: Duration,
    latest: Duration,
    latest_ended_at: Instant,
}

impl RoundTrips {
    /// Records that `member` has now responded to the heartbeat that was sent at `sent_at`.
    pub(super) fn record(&mut self, member: u64, sent_at: Instant, now: Instant) {
        let is_first_of_term = self.members.is_empty();
        let known = self.members.entry(member).or_default();

        // One fault delays all the heartbeats that are in flight, so they cannot confirm each other.
        if sent_at < known.latest_ended_at {
            return;
        }

        // The first response comes from the nearest member, and a new leader needs its timeouts at once.
        let round_trip = now.since(sent_at);
        let confirmed = if is_first_of_term { round_trip } else { round_trip.min(known.latest) };

        *known = Measurements { longest: known.longest.max(confirmed), latest: round_trip, latest_ended_at: now };
    }

    /// Lets old measurements fade, and forgets those of another term.
    pub(super) fn decay(&mut self, term: u64, now: Instant, interval: Duration) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }

        if now >= self.next_decay {
            self.next_decay = now.max(self.next_decay + interval);
            self.members.values_mut().for_each(|known| known.longest -= known.longest / ROUND_TRIP_DECAY);
        }
    }

    /// Returns the lease to request from `member`.
    pub(super) fn lease(&self, member: u64, options: &Options) -> Duration {
        let round_trip = self.members.get(&member).map_or(Duration::ZERO, |known| known.longest);
        (round_trip * LEASE_ROUND_TRIPS).clamp(options.election_timeout_max, options.max_lease())
    }

    /// Returns the longest lease to request from any member.
    pub(super) fn longest_lease(&self, options: &Options) -> Duration {
        let leases = self.members.keys().map(|member| self.lease(*member, options));
        leases.max().unwrap_or(options.election_timeout_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the longest lease after these responses: the member, and when the heartbeat left and returned. All times
    /// are in milliseconds.
    fn lease_after(responses: &[(u64, u64, u64)]) -> u128 {
        let at = |millis| Instant::default() + Duration::from_millis(millis);
        let mut round_trips = RoundTrips::default();

        for (member, sent, received) in responses {
            round_trips.record(*member, at(*sent), at(*received));
        }
        round_trips.longest_lease(&Options::new(1)).as_millis()
    }

    #[test]
    fn heartbeats_that_waited_for_one_fault_do_not_lengthen_the_lease() {
        assert_eq!(lease_after(&[(2, 0, 1), (2, 100, 520), (2, 200, 620), (2, 630, 631)]), 500);
    }

    #[test]
    fn a_heartbeat_that_was_overtaken_does_not_lengthen_the_lease() {
        assert_eq!(lease_after(&[(2, 500, 510), (2, 100, 1100), (2, 200, 1200)]), 500);
    }

    #[test]
    fn the_first_response_of_a_member_that_returns_does_not_lengthen_the_lease() {
        assert_eq!(lease_after(&[(2, 0, 1), (3, 0, 1000), (3, 1000, 1001)]), 500);
    }

    #[test]
    fn two_slow_round_trips_in_a_row_lengthen_the_lease() {
        assert_eq!(lease_after(&[(2, 0, 1), (2, 100, 450), (2, 500, 800)]), 1200);
    }

    #[test]
    fn a_new_leader_of_distant_members_needs_only_one_round_trip() {
        assert_eq!(lease_after(&[(2, 0, 300)]), 1200);
    }
}
