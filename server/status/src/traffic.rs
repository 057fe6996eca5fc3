//! Traffic counters for the metrics: messages and bytes by pattern, direction, channel and client.
//!
//! Clients choose the names, so the number of rows is limited. Clients without a row of their own share one row per
//! channel. A row is looked up once for a run of messages from one client, not for each message. The counters are not
//! persisted and start at zero with the process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_broker::{Kind, Outcome};
use kubemq_formats::names::is_server_named_queue;
use kubemq_raft::ClockOffset;
use kubemq_runtime::{FixedHashMap, UnixNanos};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The maximum number of channels with their own rows, per pattern and direction.
pub const MAX_CHANNELS: usize = 1_000;
/// Clients and channels with longer names are counted under `OTHERS`.
pub const MAX_LABEL_BYTES: usize = 256;
/// The label of the row for clients or channels without one of their own.
pub const OTHERS: &str = "_other";
/// The label that all server-named queues share, because each has a new name and a short life.
pub const TEMPORARY: &str = "_temporary";

/// Returns the label of a queue in the metrics, provided that there is room for it.
#[must_use]
pub fn queue_label(queue: &str) -> &str {
    if is_server_named_queue(queue) { TEMPORARY } else { queue }
}

/// A category of traffic in the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficKind {
    /// Messages of channels of one kind.
    Messages(Kind),
    /// Responses to commands and queries.
    Responses,
}

impl TrafficKind {
    /// The number of categories.
    pub const COUNT: usize = Kind::ALL.len() + 1;

    /// Returns all categories.
    pub fn all() -> impl Iterator<Item = Self> {
        Kind::ALL.into_iter().map(Self::Messages).chain([Self::Responses])
    }

    /// Returns the index of this category in a table of all categories.
    #[inline]
    pub fn index(self) -> usize {
        match self {
            Self::Messages(kind) => kind.index(),
            Self::Responses => Kind::ALL.len(),
        }
    }

    /// Returns the name that metrics use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Messages(kind) => kind.name(),
            Self::Responses => "responses",
        }
    }
}

impl From<Kind> for TrafficKind {
    fn from(kind: Kind) -> Self {
        Self::Messages(kind)
    }
}

/// The direction of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// From a client.
    Send,
    /// To a client.
    Receive,
}

impl Side {
    /// Both directions, in the order of their discriminants.
    pub const ALL: [Self; 2] = [Self::Send, Self::Receive];

    /// Returns the name that metrics use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Receive => "receive",
        }
    }
}

/// The counters of what one client sent to a channel, or received from it.
#[derive(Debug)]
pub struct TrafficRow {
    channel: Box<str>,
    client: Box<str>,
    /// Whether the row counts all clients of the channel.
    covers_all_clients: bool,
    messages: AtomicU64,
    bytes: AtomicU64,
    errors: AtomicU64,
    last_seen: AtomicU64,
}

impl TrafficRow {
    /// Returns the channel and the client. One that shares the row with others has an empty name.
    #[must_use]
    pub fn names(&self) -> (&str, &str) {
        [&*self.channel, &*self.client].map(|name| if name == OTHERS || name == TEMPORARY { "" } else { name }).into()
    }

    fn new(channel: &str, client: &str, covers_all_clients: bool) -> Arc<Self> {
        Arc::new(Self {
            channel: channel.into(),
            client: client.into(),
            covers_all_clients,
            messages: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            last_seen: AtomicU64::new(0),
        })
    }

    /// Counts messages and their bytes, the last of them seen at `time`.
    #[inline]
    pub fn add(&self, messages: u64, bytes: u64, time: UnixNanos) {
        if messages > 0 {
            self.messages.fetch_add(messages, Ordering::Relaxed);
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            self.last_seen.store(time.0, Ordering::Relaxed);
        }
    }

    /// Counts a request that timed out or that the responder did not execute.
    pub fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether this row is known to be the one for `client` and `channel`.
    fn covers(&self, channel: &str, client: &str) -> bool {
        *self.channel == *channel && (self.covers_all_clients || *self.client == *client)
    }
}

/// A snapshot of a [`TrafficRow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Messages and requests that failed.
    pub errors: u64,
    /// When the last message was seen, in nanoseconds since the Unix epoch.
    pub last_seen: u64,
}

/// What a node has counted for an exchange since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExchangeCounts {
    /// Messages that clients published to it.
    pub published: u64,
    /// Messages that reached no queue and were dropped.
    pub unroutable: u64,
}

/// The traffic counters of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct Traffic {
    rows: Arc<Mutex<Rows>>,
    max_client_rows: usize,
}

#[derive(Debug, Default)]
struct Rows {
    channels: BTreeMap<(TrafficKind, Side), FixedHashMap<Box<str>, Clients>>,
    /// The number of per-client rows.
    named: usize,
    /// The messages that reached no queue, by exchange.
    unroutable: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct Clients {
    named: FixedHashMap<Box<str>, Arc<TrafficRow>>,
    others: Option<Arc<TrafficRow>>,
}

/// A snapshot of the counters, by pattern, direction, channel and client.
pub type TrafficCounts = BTreeMap<(TrafficKind, Side, Box<str>, Box<str>), Counts>;

impl Traffic {
    /// Creates counters with at most this many per-client rows. With 0, traffic is counted only per channel.
    pub fn new(max_client_rows: usize) -> Self {
        Self { rows: Arc::default(), max_client_rows }
    }

    /// Returns the row that counts messages of `client` and `channel`.
    pub fn row(&self, category: impl Into<TrafficKind>, side: Side, channel: &str, client: &str) -> Arc<TrafficRow> {
        let category = category.into();
        let channel = if category == Kind::Queue.into() { queue_label(channel) } else { channel };

        let mut rows = self.rows.lock();
        let Rows { channels, named, .. } = &mut *rows;
        let channels = channels.entry((category, side)).or_default();
        let has_name =
            channel.len() <= MAX_LABEL_BYTES && (channels.len() < MAX_CHANNELS || channels.contains_key(channel));
        let channel = if has_name { channel } else { OTHERS };
        let clients = match channels.get_mut(channel) {
            Some(clients) => clients,
            None => channels.entry(channel.into()).or_default(),
        };
        if let Some(row) = clients.named.get(client) {
            return Arc::clone(row);
        }
        if has_name && *named < self.max_client_rows && client.len() <= MAX_LABEL_BYTES {
            *named += 1;
            return Arc::clone(
                clients.named.entry(client.into()).or_insert_with(|| TrafficRow::new(channel, client, false)),
            );
        }
        let others = if self.max_client_rows == 0 { "" } else { OTHERS };
        Arc::clone(clients.others.get_or_insert_with(|| TrafficRow::new(channel, others, self.max_client_rows == 0)))
    }

    /// Counts a message that an exchange dropped. The exchanges beyond [`MAX_CHANNELS`] share one count.
    pub fn count_unroutable(&self, exchange: &str) {
        let counts = &mut self.rows.lock().unroutable;
        let label = if counts.len() < MAX_CHANNELS || counts.contains_key(exchange) { exchange } else { OTHERS };

        *counts.entry(label.to_owned()).or_default() += 1;
    }

    /// Returns the counts of the messages that reached no queue, by exchange.
    pub fn unroutable(&self) -> BTreeMap<String, u64> {
        self.rows.lock().unroutable.clone()
    }

    /// Returns the counters of each exchange, summed over its clients.
    pub fn exchanges(&self) -> BTreeMap<String, ExchangeCounts> {
        let rows = self.rows.lock();
        let mut all = BTreeMap::<String, ExchangeCounts>::new();

        for (exchange, clients) in rows.channels.get(&(Kind::Exchange.into(), Side::Send)).into_iter().flatten() {
            let counts = clients.named.values().chain(&clients.others).map(|row| row.messages.load(Ordering::Relaxed));
            all.entry(exchange.as_ref().to_owned()).or_default().published = counts.sum();
        }
        for (exchange, count) in &rows.unroutable {
            all.entry(exchange.clone()).or_default().unroutable = *count;
        }
        all
    }

    /// Returns the number of per-client rows and its limit.
    pub fn usage(&self) -> (usize, usize) {
        (self.rows.lock().named, self.max_client_rows)
    }

    /// Returns the counters, except those of deleted channels whose rows are no longer in use. Such rows are kept until
    /// their space is needed, so that a recreated channel continues counting: a counter that decreases is misleading.
    pub fn snapshot(&self, exists: impl Fn(TrafficKind, &str) -> bool) -> TrafficCounts {
        let mut snapshot = TrafficCounts::new();
        let mut rows = self.rows.lock();
        let is_retained = |category, channel: &str, clients: &Clients| {
            let mut all = clients.named.values().chain(&clients.others);
            all.any(|row| Arc::strong_count(row) > 1)
                || [OTHERS, TEMPORARY].contains(&channel)
                || exists(category, channel)
        };
        if rows.named >= self.max_client_rows.max(1)
            || rows.channels.values().any(|channels| channels.len() >= MAX_CHANNELS)
        {
            for ((category, _), channels) in &mut rows.channels {
                channels.retain(|channel, clients| is_retained(*category, channel, clients));
            }
            rows.named = rows.channels.values().flat_map(|channels| channels.values().map(|all| all.named.len())).sum();
        }
        for ((category, side), channels) in &rows.channels {
            let retained = channels.iter().filter(|(channel, clients)| is_retained(*category, channel, clients));
            for row in retained.flat_map(|(_, clients)| clients.named.values().chain(&clients.others)) {
                // Add rather than insert, because a client may itself be named `_other`.
                let counts = snapshot.entry((*category, *side, row.channel.clone(), row.client.clone())).or_default();
                let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
                counts.messages += load(&row.messages);
                counts.bytes += load(&row.bytes);
                counts.errors += load(&row.errors);
                counts.last_seen = counts.last_seen.max(load(&row.last_seen));
            }
        }
        snapshot
    }
}

/// Messages that wait for their commit, in order and grouped by sender. They are counted once they are stored.
#[derive(Debug, Default)]
pub struct PendingSends(Vec<Run>);

/// Consecutive messages that belong to one row.
#[derive(Debug)]
struct Run {
    kind: Kind,
    row: Arc<TrafficRow>,
    messages: usize,
    bytes: usize,
}

impl PendingSends {
    /// Records the next message.
    #[inline]
    pub fn add(&mut self, traffic: &Traffic, kind: Kind, channel: &str, client: &str, bytes: usize) {
        match self.0.last_mut().filter(|run| run.kind == kind && run.row.covers(channel, client)) {
            Some(run) => {
                run.messages += 1;
                run.bytes += bytes;
            }
            None => self.0.push(Run { kind, row: traffic.row(kind, Side::Send, channel, client), messages: 1, bytes }),
        }
    }

    /// Returns the [names](TrafficRow::names) for the message at this position.
    #[must_use]
    pub fn sender_of(&self, mut position: usize) -> Option<(&str, &str)> {
        let run = self.0.iter().find(|run| position.checked_sub(run.messages).map(|rest| position = rest).is_none())?;
        Some(run.row.names())
    }

    /// Counts all messages as stored at `time`.
    pub fn count_all(self, time: UnixNanos) {
        for Run { row, messages, bytes, .. } in self.0 {
            row.add(messages as u64, bytes as u64, time);
        }
    }

    /// Counts the messages that were stored according to `outcomes`. If only part of a run was stored, its bytes are
    /// prorated. `offset` converts their cluster time to wall-clock time.
    pub fn count_stored(&mut self, outcomes: &[Outcome], offset: ClockOffset) {
        let mut rest = outcomes;
        for Run { row, messages, bytes, .. } in std::mem::take(&mut self.0) {
            let (own, later) = rest.split_at(messages.min(rest.len()));
            rest = later;
            let times = own.iter().filter_map(|outcome| match outcome {
                Outcome::Stored { time, .. } | Outcome::Scheduled { time, .. } => Some(*time),
                _ => None,
            });
            let (stored, time) = times.fold((0, 0), |(stored, last), time| (stored + 1, time.max(last)));
            let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
            let each = bytes.checked_div(u64::try_from(messages).unwrap_or(u64::MAX)).unwrap_or(0);
            let all = usize::try_from(stored) == Ok(messages);
            row.add(
                stored,
                if all { bytes } else { each.saturating_mul(stored) },
                UnixNanos(offset.to_wall_time(time)),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::OperationError;

    use super::*;

    fn messages(snapshot: &TrafficCounts, kind: Kind, channel: &str, client: &str) -> u64 {
        snapshot.get(&(kind.into(), Side::Send, channel.into(), client.into())).map_or(0, |counts| counts.messages)
    }

    fn count(traffic: &Traffic, channel: &str, client: &str) {
        traffic.row(Kind::Queue, Side::Send, channel, client).add(1, 10, UnixNanos(7));
    }

    #[test]
    fn server_named_queues_share_a_row_that_outlives_them() {
        let traffic = Traffic::new(0);
        for queue in ["amq.gen-a", "shop.amq.gen-b", "orders"] {
            count(&traffic, queue, "client");
        }

        let snapshot = traffic.snapshot(|_, _| false);
        assert_eq!((snapshot.len(), messages(&snapshot, Kind::Queue, TEMPORARY, "")), (1, 2));
    }

    #[test]
    fn exchanges_beyond_the_limit_share_a_count_of_unroutable_messages() {
        let traffic = Traffic::new(0);
        for number in (0..MAX_CHANNELS + 2).chain([0]) {
            traffic.count_unroutable(&number.to_string());
        }

        let counts = traffic.unroutable();
        assert_eq!((counts.len(), counts["0"], counts[OTHERS]), (MAX_CHANNELS + 1, 2, 2));
    }

    #[test]
    fn clients_beyond_the_limit_share_a_row() {
        let traffic = Traffic::new(3);
        for client in ["a", "b", "a", "c", "d", "_other"] {
            count(&traffic, "q", client);
        }
        count(&traffic, "r", "a");
        let snapshot = traffic.snapshot(|_, _| true);
        let count_of = |channel, client| messages(&snapshot, Kind::Queue, channel, client);
        assert_eq!((count_of("q", "a"), count_of("q", "b"), count_of("q", "c"), count_of("q", OTHERS)), (2, 1, 1, 2));
        assert_eq!(
            (count_of("r", "a"), count_of("r", OTHERS)),
            (0, 1),
            "each channel has its own row for other clients"
        );
        assert_eq!((snapshot.len(), traffic.usage()), (5, (3, 3)));
        let long = "n".repeat(MAX_LABEL_BYTES + 1);
        let traffic = Traffic::new(3);
        count(&traffic, "q", &long);
        count(&traffic, &long, "a");
        let snapshot = traffic.snapshot(|_, _| true);
        assert_eq!(
            (messages(&snapshot, Kind::Queue, "q", OTHERS), messages(&snapshot, Kind::Queue, OTHERS, OTHERS)),
            (1, 1)
        );
    }

    #[test]
    fn a_limit_of_zero_counts_only_per_channel() {
        let traffic = Traffic::new(0);
        count(&traffic, "q", "a");
        count(&traffic, "q", "b");
        assert_eq!(messages(&traffic.snapshot(|_, _| true), Kind::Queue, "q", ""), 2);
        assert!(traffic.row(Kind::Queue, Side::Send, "q", "a").covers("q", "b"), "the row needs no new lookup");
    }

    #[test]
    fn channels_beyond_the_limit_share_a_row() {
        let traffic = Traffic::new(5);
        for number in 0..MAX_CHANNELS + 50 {
            count(&traffic, &number.to_string(), "a");
        }
        let snapshot = traffic.snapshot(|_, _| true);
        assert_eq!((snapshot.len(), messages(&snapshot, Kind::Queue, OTHERS, OTHERS)), (MAX_CHANNELS + 1, 50));
        assert_eq!(snapshot.values().map(|counts| counts.messages).sum::<u64>(), MAX_CHANNELS as u64 + 50);
    }

    #[test]
    fn rows_of_deleted_channels_are_evicted_at_the_limit() {
        let traffic = Traffic::new(2);
        let held = traffic.row(Kind::Queue, Side::Send, "held", "a");
        count(&traffic, "gone", "a");
        assert_eq!(traffic.snapshot(|_, channel| channel == "q").len(), 1);
        count(&traffic, "q", "a");
        held.add(1, 1, UnixNanos(1));
        let snapshot = traffic.snapshot(|_, channel| channel == "q");
        assert_eq!((messages(&snapshot, Kind::Queue, "held", "a"), messages(&snapshot, Kind::Queue, "q", "a")), (1, 1));
    }

    #[test]
    fn a_recreated_channel_continues_counting() {
        let traffic = Traffic::new(10);
        count(&traffic, "q", "a");
        assert!(traffic.snapshot(|_, _| false).is_empty(), "the channel is deleted");
        count(&traffic, "q", "a");
        assert_eq!(messages(&traffic.snapshot(|_, _| true), Kind::Queue, "q", "a"), 2);
    }

    #[test]
    fn only_stored_messages_are_counted() {
        let traffic = Traffic::new(10);
        let mut sent = PendingSends::default();
        for (channel, client) in [("q", "a"), ("q", "a"), ("q", "b"), ("r", "b")] {
            sent.add(&traffic, Kind::Queue, channel, client, 10);
        }
        sent.count_stored(
            &[
                Outcome::Stored { sequence: 1, time: 5 },
                Outcome::Rejected(OperationError::Malformed),
                Outcome::Scheduled { time: 6, due: 9 },
            ],
            ClockOffset(1),
        );
        let snapshot = traffic.snapshot(|_, _| true);
        let counts =
            |channel: &str, client: &str| snapshot[&(Kind::Queue.into(), Side::Send, channel.into(), client.into())];
        assert_eq!(counts("q", "a"), Counts { messages: 1, bytes: 10, errors: 0, last_seen: 6 });
        assert_eq!(counts("q", "b"), Counts { messages: 1, bytes: 10, errors: 0, last_seen: 7 });
        assert_eq!(counts("r", "b"), Counts::default());
    }
}
