//! Where the subscriptions of clients without a group have recently ended.
//!
//! Replicas of a service may share a client id, and so one offset, which those that stay connected keep moving. One that
//! reconnects would miss the events in between. So every node remembers each departure for a while, and the next
//! subscription with that id starts no later than there.
//!
//! Replicas with one id cannot be told apart. So each starts at the earliest departure, and the latest is forgotten. A
//! departure expires because its replica may never return, as when a new one has replaced it.
//!
//! A node may miss that a departure was resumed. So one counts only while another subscription with its id is open, and a
//! client without replicas never gets events again that it has confirmed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kubemq_broker::{ChannelId, SubscriberKey};
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use kubemq_replica::Replica;
use kubemq_replica::connection::Connection;
use kubemq_replica::dispatch::{OpenedCursor, SharedState, SubscriptionKey};
use kubemq_replica::links::Links;
use kubemq_replica::links::wire::{CountMembers, Departure, Notification};
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

/// For how long a departure is remembered.
pub const DEPARTURE_TTL: Duration = Duration::from_secs(300);
/// How many departures a node remembers. Beyond this the oldest are forgotten.
pub const MAX_DEPARTURES: usize = 16 * 1024;
/// How long the other nodes may take to count their subscriptions.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// An offset's channel, client and generation. A reset starts a new generation, so that earlier departures do not count.
type OffsetKey = (ChannelId, String, u64);
/// An offset's key, the last event that a subscription received, and a serial number.
type DepartureKey = (OffsetKey, u64, u64);

/// The recent departures at all nodes.
#[derive(Default)]
struct RecentDepartures {
    /// When each expires.
    expiries: BTreeMap<DepartureKey, Instant>,
    /// The oldest first, including those that were resumed.
    order: VecDeque<DepartureKey>,
    next_serial: u64,
}

impl RecentDepartures {
    fn add(&mut self, offset: OffsetKey, after: u64, now: Instant) {
        self.forget_expired(now);
        if self.order.len() >= MAX_DEPARTURES
            && let Some(oldest) = self.order.pop_front()
        {
            self.expiries.remove(&oldest);
        }

        let key = (offset, after, self.next_serial);
        self.next_serial += 1;
        self.expiries.insert(key.clone(), now + DEPARTURE_TTL);
        self.order.push_back(key);
        debug_assert!(
            self.expiries.len() <= self.order.len(),
            "a departure that is not in the order would never expire"
        );
    }

    /// Returns the earliest position at which a subscription has ended, and forgets the latest.
    fn resume(&mut self, offset: OffsetKey, now: Instant) -> Option<u64> {
        self.forget_expired(now);

        let all = (offset.clone(), 0, 0)..=(offset, u64::MAX, u64::MAX);
        let ((_, earliest, _), _) = self.expiries.range(all.clone()).next()?;
        let earliest = *earliest;
        let latest = self.expiries.range(all).next_back()?.0.clone();

        self.expiries.remove(&latest);
        Some(earliest)
    }

    fn forget_expired(&mut self, now: Instant) {
        while let Some(oldest) = self.order.front() {
            if self.expiries.get(oldest).is_some_and(|expiry| *expiry > now) {
                break;
            }

            self.expiries.remove(oldest);
            self.order.pop_front();
        }
    }
}

/// Tells the other nodes where subscriptions have ended, and remembers that for all nodes.
pub struct Departures {
    recent: Mutex<RecentDepartures>,
    is_strict: bool,
    shared_state: SharedState,
    links: Links,
    clock: Clock,
}

impl Departures {
    pub(super) fn new(replica: &Replica, is_strict: bool) -> Self {
        Self {
            recent: Mutex::default(),
            is_strict,
            shared_state: replica.shared_state().clone(),
            links: replica.links().clone(),
            clock: replica.runtime().clock.clone(),
        }
    }

    /// Tells all nodes that a subscription has ended at `cursor`.
    pub(super) fn record(&self, subscriber: &SubscriberKey, cursor: OpenedCursor, connection: &Connection) {
        if let Some(departure) = self.departure(subscriber, cursor, connection) {
            self.apply(departure.clone());
            self.links.notify_all(&Notification::Departure(departure));
        }
    }

    /// Returns the sequence after which a new subscription must start at the latest, if an earlier one has just ended.
    pub(super) fn resume(
        &self,
        subscriber: &SubscriberKey,
        cursor: OpenedCursor,
        connection: &Connection,
    ) -> Option<u64> {
        let resumed = Departure { is_resumed: true, ..self.departure(subscriber, cursor, connection)? };
        let after = self.apply(resumed.clone())?;

        self.links.notify_all(&Notification::Departure(resumed));
        Some(after)
    }

    /// Returns whether a node that responds has an open subscription with this offset.
    pub(super) async fn has_connected_replica(&self, key: &SubscriptionKey) -> bool {
        let broadcast = self.links.broadcast(&CountMembers { channel: key.channel.to_string() });
        let remote = broadcast.gather(&self.clock, self.links.stretch(COUNT_TIMEOUT)).await;
        let own = self.shared_state.subscribers().member_counts(&key.channel);

        remote
            .received
            .into_values()
            .flatten()
            .chain(own)
            .any(|(subscriber, count)| subscriber == key.subscriber && count > 0)
    }

    /// Records a departure, or that one was resumed. In that case it returns the earliest position.
    pub fn apply(&self, departure: Departure) -> Option<u64> {
        let offset = (ChannelId(departure.channel), departure.client, departure.generation);
        let now = self.clock.now();
        let mut departures = self.recent.lock();
        if departure.is_resumed {
            return departures.resume(offset, now);
        }

        departures.add(offset, departure.after, now);
        None
    }

    /// Returns `None` for a subscriber that no replica shares its offset with in this way.
    fn departure(
        &self,
        subscriber: &SubscriberKey,
        cursor: OpenedCursor,
        connection: &Connection,
    ) -> Option<Departure> {
        let is_binding = connection.confirms_explicitly();
        let is_one_off = subscriber.name().starts_with(ONE_OFF_CLIENT_PREFIX);
        if subscriber.is_group() || is_binding || is_one_off || self.is_strict {
            return None;
        }

        let OpenedCursor { channel, after, generation } = cursor;
        Some(Departure {
            channel: channel.0,
            client: subscriber.name().to_owned(),
            generation,
            after,
            is_resumed: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(generation: u64) -> OffsetKey {
        (ChannelId(1), "shop".to_owned(), generation)
    }

    #[test]
    fn every_replica_that_returns_starts_at_the_earliest_departure() {
        let now = Instant::default();
        let mut departures = RecentDepartures::default();
        departures.add(offset(0), 9, now);
        departures.add(offset(0), 3, now);

        assert_eq!(departures.resume(offset(1), now), None, "the offset was reset");
        assert_eq!([(); 3].map(|()| departures.resume(offset(0), now)), [Some(3), Some(3), None]);
    }

    #[test]
    fn departures_are_forgotten_by_age_and_at_the_limit() {
        let start = Instant::default();
        let later = start + DEPARTURE_TTL;
        let mut departures = RecentDepartures::default();
        departures.add(offset(0), 3, start);
        assert_eq!(departures.resume(offset(0), later), None);

        for after in 0..=MAX_DEPARTURES as u64 {
            departures.add(offset(0), after, later);
        }
        assert_eq!(departures.order.len(), MAX_DEPARTURES);
        assert_eq!(departures.resume(offset(0), later), Some(1));
    }
}
