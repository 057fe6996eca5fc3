//! Which clients use which channels, for operators. Each connection keeps its own record, which ends with it.
//! Only its queue consumers count for a little longer.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_runtime::{FixedHashSet, Instant};
use parking_lot::Mutex;

/// How many channels a connection remembers in addition to those that it is receiving from.
pub const MAX_IDLE_CHANNELS: usize = 32;
/// A longer client id is recorded cut.
pub const MAX_CLIENT_ID_BYTES: usize = 256;
/// A client counts as a consumer for this long after a receive, so that one that polls does not come and go.
const CONSUMER_WINDOW: Duration = Duration::from_secs(10);

/// How many consumers are remembered after their connections have closed.
const MAX_DEPARTED_CONSUMERS: usize = 4096;

/// The connections of one node that have used a channel.
#[derive(Default)]
pub struct Clients {
    open: Mutex<Vec<Weak<Activity>>>,
    departed: Departed,
}

/// The queue consumers of closed connections, by their key. A worker that connects for each poll is among them.
type Departed = Arc<Mutex<BTreeMap<u64, Arc<ChannelUse>>>>;

/// A connection's place in [`Clients`]. It is empty until the connection uses a channel.
#[derive(Debug, Default)]
pub struct Registration(OnceLock<Arc<Activity>>);

impl Registration {
    /// Returns the connection's record, if it has one yet.
    #[inline]
    pub fn activity(&self) -> Option<&Activity> {
        self.0.get().map(Arc::as_ref)
    }
}

/// What one connection has done.
#[derive(Debug)]
pub struct Activity {
    /// The client's address, if it is known.
    pub address: Option<IpAddr>,
    /// The key of the last send. Most sends repeat it, and so need no lock.
    last_send: AtomicU64,
    uses: Mutex<Uses>,
    departed: Departed,
}

impl Drop for Activity {
    fn drop(&mut self) {
        let uses = std::mem::take(&mut self.uses.get_mut().by_key);
        for (key, used) in uses {
            if used.kind == Kind::Queue && used.consumes_until.load(Ordering::Relaxed) > 0 {
                let mut departed = self.departed.lock();
                if departed.len() < MAX_DEPARTED_CONSUMERS || departed.contains_key(&key) {
                    departed.insert(key, used);
                }
            }
        }
    }
}

#[derive(Debug, Default)]
struct Uses {
    /// By a hash of client and channel. A collision only hides a line from operators.
    by_key: BTreeMap<u64, Arc<ChannelUse>>,
    /// The number of entries that were in use at the last cleanup.
    active: usize,
}

/// A client and a channel.
#[derive(Clone, Copy, Hash)]
pub struct Subject<'a> {
    /// The identity, or else the client id.
    pub client: &'a str,
    /// The client id that the caller sent.
    pub client_id: &'a str,
    /// The kind of the channel.
    pub kind: Kind,
    /// The name of the channel.
    pub channel: &'a str,
}

/// One client's use of one channel. A waiting receive, a subscription and unsettled messages each hold a reference.
#[derive(Debug)]
pub struct ChannelUse {
    client: Box<str>,
    client_id: Box<str>,
    kind: Kind,
    channel: Box<str>,
    sends: AtomicBool,
    /// Until when the client counts as a consumer, in nanoseconds; 0 if it has never received.
    consumes_until: AtomicU64,
    in_flight: AtomicU64,
    extended: AtomicU64,
}

/// A [`ChannelUse`] at one moment.
pub struct UseView<'a> {
    /// The client and the channel.
    pub subject: Subject<'a>,
    /// Whether the client has sent to the channel.
    pub sends: bool,
    /// Whether the client consumes from the channel now.
    pub is_consuming: bool,
    /// How many of the channel's messages the client holds.
    pub in_flight: u64,
    /// For how many of those it has asked for more time.
    pub extended: u64,
}

impl Clients {
    /// Returns the record of a connection, which is created on first use.
    pub fn activity<'a>(&self, registration: &'a Registration, address: Option<IpAddr>) -> &'a Activity {
        registration.0.get_or_init(|| {
            let departed = Arc::clone(&self.departed);
            let activity =
                Arc::new(Activity { address, last_send: AtomicU64::new(0), uses: Mutex::default(), departed });
            let mut all = self.open.lock();
            if all.len() == all.capacity() {
                all.retain(|activity| activity.strong_count() > 0);
                // Leave as much space as is used, so that the next cleanup is far away.
                let open = all.len();
                all.reserve(open);
            }
            all.push(Arc::downgrade(&activity));
            activity
        })
    }

    /// Returns the open connections, the oldest first.
    pub fn open(&self) -> Vec<Arc<Activity>> {
        self.open.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the queue of each client that has received a moment ago, and does not consume on an open connection.
    pub fn queues_between_polls(&self, now: Instant) -> Vec<String> {
        let mut recent = {
            let mut departed = self.departed.lock();
            departed.retain(|_, used| now.as_nanos() < used.consumes_until.load(Ordering::Relaxed));
            departed.clone()
        };
        if !recent.is_empty() {
            for connection in self.open() {
                connection.visit(now, |view| {
                    if view.is_consuming {
                        recent.remove(&view.subject.key());
                    }
                });
            }
        }
        recent.values().map(|used| used.channel.as_ref().to_owned()).collect()
    }
}

impl Activity {
    /// Records that a client has sent to a channel.
    #[inline]
    pub fn record_send(&self, subject: Subject<'_>) {
        let key = subject.key();
        if self.last_send.load(Ordering::Relaxed) != key {
            self.channel_use(key, subject).sends.store(true, Ordering::Relaxed);
            self.last_send.store(key, Ordering::Relaxed);
        }
    }

    /// The client counts as a consumer while the result exists, and for a while after `now`.
    #[inline]
    pub fn record_receive(&self, subject: Subject<'_>, now: Instant) -> Arc<ChannelUse> {
        let used = self.channel_use(subject.key(), subject);
        // A subscription ends when its stream does, whereas a queue's consumer may be between two polls.
        let window = if subject.kind == Kind::Queue { CONSUMER_WINDOW } else { Duration::ZERO };
        used.consumes_until.store((now + window).as_nanos(), Ordering::Relaxed);
        used
    }

    fn channel_use(&self, key: u64, Subject { client, client_id, kind, channel }: Subject<'_>) -> Arc<ChannelUse> {
        let mut uses = self.uses.lock();
        if let Some(used) = uses.by_key.get(&key) {
            return Arc::clone(used);
        }
        if uses.by_key.len() >= 2 * uses.active + MAX_IDLE_CHANNELS {
            uses.by_key.retain(|_, used| Arc::strong_count(used) > 1);
            uses.active = uses.by_key.len();
            self.last_send.store(0, Ordering::Relaxed);
        }
        let used = Arc::new(ChannelUse {
            client: client[..client.floor_char_boundary(MAX_CLIENT_ID_BYTES)].into(),
            client_id: client_id[..client_id.floor_char_boundary(MAX_CLIENT_ID_BYTES)].into(),
            kind,
            channel: channel[..channel.floor_char_boundary(kubemq_proto::validate::MAX_NAME_BYTES)].into(),
            sends: AtomicBool::new(false),
            consumes_until: AtomicU64::new(0),
            in_flight: AtomicU64::new(0),
            extended: AtomicU64::new(0),
        });
        uses.by_key.insert(key, Arc::clone(&used));
        used
    }

    /// Calls `visit` for each channel that the connection uses.
    pub fn visit(&self, now: Instant, mut visit: impl FnMut(UseView<'_>)) {
        for used in self.uses.lock().by_key.values() {
            let is_consuming =
                Arc::strong_count(used) > 1 || now.as_nanos() < used.consumes_until.load(Ordering::Relaxed);
            visit(UseView {
                subject: Subject {
                    client: &used.client,
                    client_id: &used.client_id,
                    kind: used.kind,
                    channel: &used.channel,
                },
                sends: used.sends.load(Ordering::Relaxed),
                is_consuming,
                in_flight: used.in_flight.load(Ordering::Relaxed),
                extended: used.extended.load(Ordering::Relaxed),
            });
        }
    }
}

impl Subject<'_> {
    fn key(self) -> u64 {
        FixedHashSet::<()>::default().hasher().hash_one(self)
    }
}

/// Counts the unsettled messages of one transaction toward its client. The default counts nothing.
#[derive(Default)]
pub struct InFlightGauge {
    used: Option<Arc<ChannelUse>>,
    count: u64,
    is_extended: bool,
}

impl InFlightGauge {
    /// Returns a gauge at zero. Without `used` it records nothing.
    #[inline]
    pub fn new(used: Option<Arc<ChannelUse>>) -> Self {
        Self { used, count: 0, is_extended: false }
    }

    /// Sets how many messages the gauge's owner holds.
    #[inline]
    pub fn set(&mut self, count: usize) {
        if let Some(used) = &self.used {
            let change = (count as u64).wrapping_sub(self.count);
            used.in_flight.fetch_add(change, Ordering::Relaxed);
            if self.is_extended {
                used.extended.fetch_add(change, Ordering::Relaxed);
            }
            self.count = count as u64;
        }
    }

    /// Counts the messages as extended from now on.
    pub fn mark_extended(&mut self) {
        if let Some(used) = &self.used
            && !self.is_extended
        {
            used.extended.fetch_add(self.count, Ordering::Relaxed);
            self.is_extended = true;
        }
    }
}

impl Drop for InFlightGauge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(channel: &str) -> Subject<'_> {
        Subject { client: "worker", client_id: "worker", kind: Kind::Queue, channel }
    }

    fn consuming(activity: &Activity, now: Instant) -> Vec<(String, u64)> {
        let mut found = Vec::new();
        activity.visit(now, |view| {
            found.extend(view.is_consuming.then(|| (view.subject.channel.to_owned(), view.in_flight)));
        });
        found
    }

    #[test]
    fn a_connection_forgets_idle_channels_but_not_its_deliveries() {
        let clients = Clients::default();
        let registration = Registration::default();
        let start = Instant::default();
        let activity = clients.activity(&registration, None);
        let mut gauge = InFlightGauge::new(Some(activity.record_receive(queue("orders"), start)));
        gauge.set(5);
        gauge.set(3);
        (0..1000).for_each(|number| activity.record_send(queue(&number.to_string())));
        assert!(activity.uses.lock().by_key.len() <= MAX_IDLE_CHANNELS + 2);
        assert_eq!(consuming(activity, start + CONSUMER_WINDOW), [("orders".to_owned(), 3)]);
        drop(gauge);
        assert_eq!(consuming(activity, start), [("orders".to_owned(), 0)]);
        assert_eq!(consuming(activity, start + CONSUMER_WINDOW), []);
    }

    #[test]
    fn a_worker_that_connects_for_each_poll_is_one_consumer() {
        let clients = Clients::default();
        let start = Instant::default();
        for _ in 0..3 {
            clients.activity(&Registration::default(), None).record_receive(queue("orders"), start);
        }
        assert_eq!(clients.queues_between_polls(start), ["orders"]);
        let open = Registration::default();
        clients.activity(&open, None).record_receive(queue("orders"), start);
        assert!(clients.queues_between_polls(start).is_empty());
        drop(open);
        assert!(clients.queues_between_polls(start + CONSUMER_WINDOW).is_empty());
    }

    #[test]
    fn closed_connections_leave_nothing_behind() {
        let clients = Clients::default();
        let open = Registration::default();
        clients.activity(&open, None);
        for _ in 0..1000 {
            clients.activity(&Registration::default(), None);
        }
        assert_eq!(clients.open().len(), 1);
        assert!(clients.open.lock().len() <= 8);
    }
}
