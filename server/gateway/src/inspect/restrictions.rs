//! Finds out for operators which limit, wait or pause keeps a key or a queue from delivering.
//!
//! Waits and pauses are in the replicated state. Only the leader knows all messages in flight and the last deliveries
//! under a rate. Every other node knows a part of that, so each figure is the highest that any node reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_broker::{Channel, ChannelId, Feature, QueueKey};
use kubemq_policy::rules::DeliveryLimits;
use kubemq_replica::dispatch::View;
use kubemq_replica::limits::rules::MAX_SKIPPED_PER_TURN;
use kubemq_replica::links::wire::ReadDeliveries;
use kubemq_status::report::{Deliveries, QueueDeliveries};

use super::Inspector;

/// How long the other nodes may take to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Stands for the messages without a key, among the keys whose statuses are requested. No text is known to have this hash.
pub const KEYLESS: QueueKey = QueueKey::new(0, 1);

/// What keeps messages from being delivered. Times are in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// An operator has paused their key.
    KeyPause,
    /// A consumer has postponed their key until this time.
    KeyWait(u64),
    /// A consumer has postponed their queue until this time.
    QueueWait(u64),
    /// An operator has paused their queue.
    QueuePause,
    /// Their key has reached `maxInFlightPerKey`.
    MaxInFlightPerKey,
    /// Their queue has reached `maxInFlight`.
    MaxInFlight,
    /// Their key's next delivery is not due yet.
    MaxDeliveryRatePerKey,
    /// Their queue's next delivery is not due yet.
    MaxDeliveryRate,
}

/// Whether a key delivers.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyStatus {
    /// The number of its messages in flight.
    pub in_flight: u64,
    /// The cluster time until which a consumer has postponed it.
    pub wait_end: Option<u64>,
    /// The first restriction that applies to it, in the order of the variants.
    pub restriction: Option<Restriction>,
}

/// Whether some keys of a queue deliver.
#[derive(Debug, Default)]
pub struct KeyStatuses {
    /// The status of each key.
    pub by_key: BTreeMap<QueueKey, KeyStatus>,
    /// What restricts the messages without a key.
    pub without_key: Option<Restriction>,
    /// The nodes that did not respond.
    pub missing: Vec<u64>,
}

/// Returns the cluster time until which a key waits. A short key stands for several.
pub(super) fn key_wait_end(queue: &Channel, key: QueueKey) -> u64 {
    queue.jobs().key_wait_ends(key.covered()).max().unwrap_or(0)
}

/// Returns whether any key of a queue may be limited, paused or waiting at `now`.
pub(super) fn has_key_restrictions(view: &View<'_>, queue: &Channel, now: u64) -> bool {
    let limits = view.delivery_limits(queue);

    limits.max_in_flight_per_key.is_some()
        || limits.rate_per_key.is_some()
        || !view.paused_keys(queue.id()).is_empty()
        || queue.jobs().key_wait_ends(QueueKey::default()..=QueueKey::new(u32::MAX, u64::MAX)).any(|end| end > now)
}

impl Inspector {
    /// Returns the statuses of some keys, which are in their comparable form.
    #[must_use]
    pub fn key_statuses(&self, queue: ChannelId, keys: BTreeSet<QueueKey>) -> BoxFuture<'_, KeyStatuses> {
        async move {
            // Read before the request, so that a slow response does not hide a rate.
            let now = self.time.now().0;
            let request = ReadDeliveries { queue, keys: keys.into_iter().collect() };
            let (deliveries, missing) = self.deliveries(&request).await;

            self.shared_state.view(|view| {
                let Some(channel) = view.state().channel_by_id(queue) else { return KeyStatuses::default() };
                let conditions = Conditions::of(view, channel, deliveries.queue, now);
                let without_key = conditions.of_key(false, None, Deliveries::default());

                let of_key = |(key, deliveries): (&QueueKey, Deliveries)| {
                    let wait_end = Some(key_wait_end(channel, *key)).filter(|end| *end > now);
                    let restriction = match *key {
                        KEYLESS => without_key,
                        key => conditions.of_key(view.is_key_paused(queue, key), wait_end, deliveries),
                    };
                    (*key, KeyStatus { in_flight: deliveries.in_flight, wait_end, restriction })
                };
                let by_key = request.keys.iter().zip(deliveries.keys).map(of_key).collect();

                KeyStatuses { by_key, without_key, missing }
            })
        }
        .boxed()
    }

    /// Returns what the nodes know about the deliveries of a queue, and those nodes that did not respond.
    async fn deliveries(&self, request: &ReadDeliveries) -> (QueueDeliveries, Vec<u64>) {
        let mut all = self.local_deliveries(request).await;
        let needs_others = self.shared_state.view(|view| {
            let state = view.state();
            let is_limited = state.channel_by_id(request.queue).is_some_and(|it| view.delivery_limits(it).is_any());
            (is_limited || !request.keys.is_empty()) && state.documents().supports(Feature::Jobs)
        });
        if !needs_others || self.leadership.is_leader() {
            return (all, Vec::new());
        }

        let broadcast = self.links.broadcast(request);
        let responses = broadcast.gather(&self.runtime.clock, self.links.stretch(REQUEST_TIMEOUT)).await;
        for other in responses.received.values() {
            all.merge(other);
        }
        (all, responses.missing.into_keys().collect())
    }

    /// Returns what this node knows about the deliveries of a queue and of some of its keys.
    #[must_use]
    pub fn local_deliveries<'a>(&'a self, request: &'a ReadDeliveries) -> BoxFuture<'a, QueueDeliveries> {
        async move {
            let ReadDeliveries { queue, keys } = request;
            let mut counts: BTreeMap<QueueKey, u64> = keys.iter().map(|key| (*key, 0)).collect();
            let in_flight = self.shared_state.view(|view| view.sequences_in_flight(*queue));

            for part in in_flight.chunks(MAX_SKIPPED_PER_TURN).filter(|_| !keys.is_empty()) {
                self.shared_state.read(|state| {
                    let Some(channel) = state.channel_by_id(*queue) else { return };
                    for key in part.iter().map(|sequence| channel.order(*sequence).key()) {
                        let key = key.map_or(KEYLESS, |key| channel.keyed().comparable(key));
                        counts.entry(key).and_modify(|count| *count += 1);
                    }
                });
                tokio::task::yield_now().await;
            }

            self.shared_state.view(|view| {
                let channel = view.state().channel_by_id(*queue);
                let describe = |key: Option<QueueKey>, in_flight: u64| Deliveries {
                    in_flight,
                    next_due: channel.map_or(0, |channel| view.next_delivery_due(channel, key)),
                };

                QueueDeliveries {
                    queue: describe(None, in_flight.len() as u64),
                    keys: keys.iter().map(|key| describe(Some(*key), counts[key])).collect(),
                }
            })
        }
        .boxed()
    }
}

/// What applies to all keys of a queue at one moment.
struct Conditions {
    limits: DeliveryLimits,
    is_paused: bool,
    wait_end: Option<u64>,
    deliveries: Deliveries,
    now: u64,
}

impl Conditions {
    fn of(view: &View<'_>, queue: &Channel, deliveries: Deliveries, now: u64) -> Self {
        Self {
            limits: view.delivery_limits(queue),
            is_paused: view.is_paused(queue.id()),
            wait_end: Some(queue.jobs().queue_wait_end()).filter(|end| *end > now),
            deliveries,
            now,
        }
    }

    fn of_key(&self, is_paused: bool, wait_end: Option<u64>, deliveries: Deliveries) -> Option<Restriction> {
        let is_key_full = self.limits.max_in_flight_per_key.is_some_and(|max| deliveries.in_flight >= max);
        let is_queue_full = self.limits.max_in_flight.is_some_and(|max| self.deliveries.in_flight >= max);

        let restrictions = [
            is_paused.then_some(Restriction::KeyPause),
            wait_end.map(Restriction::KeyWait),
            self.wait_end.map(Restriction::QueueWait),
            self.is_paused.then_some(Restriction::QueuePause),
            is_key_full.then_some(Restriction::MaxInFlightPerKey),
            is_queue_full.then_some(Restriction::MaxInFlight),
            (deliveries.next_due > self.now).then_some(Restriction::MaxDeliveryRatePerKey),
            (self.deliveries.next_due > self.now).then_some(Restriction::MaxDeliveryRate),
        ];
        restrictions.into_iter().flatten().next()
    }
}
