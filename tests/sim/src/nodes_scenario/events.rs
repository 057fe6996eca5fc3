//! The publishers and subscribers of stored events, and a client that checks the saved offsets.
//!
//! A subscriber keeps its identity across subscriptions. Events are in flight on its connection for a while. The
//! connection either closes cleanly or breaks and loses the events in flight.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use kubemq_broker::{Kind, Name, Operation};
use kubemq_gateway::Caller;
use kubemq_gateway::events::StoredSubscription;
use kubemq_maintenance::retention::{Retention, RetentionLimits};
use kubemq_port_kubemq::api::{KubemqApi as _, events};
use kubemq_proto::frame::Frame;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{Event, EventReceive, Result as EventResult, Subscribe};
use kubemq_proto::strings::Rejection;
use kubemq_replica::connection::Connection;
use kubemq_runtime::sync::mpsc;
use prost::Message as _;

use super::clients::Client;
use super::{Running, Scenario};
use crate::oracle::{ChannelNumber, Id, Outcome, body, id_of};
use crate::run::PlantedBug;
use crate::stored_events::{LeaderConnection, ObservedEvent, Subscriber, SubscriptionId, Write};

/// The channels: one that retains everything, and one that retains only its latest events.
const CHANNELS: [&str; 2] = ["feed", "trail"];
/// The channel that retains only its latest events.
pub(super) const TRAIL: ChannelNumber = 1;
/// How many events it retains.
pub(super) const RETAINED_EVENTS: u64 = 150;

/// The subscribers. Each consumer group has several members at a time.
const SUBSCRIBERS: [Subscriber; 5] = [
    Subscriber { channel: 0, number: 1, group: false, from_first: true },
    Subscriber { channel: 0, number: 2, group: false, from_first: false },
    Subscriber { channel: 0, number: 3, group: true, from_first: true },
    Subscriber { channel: TRAIL, number: 4, group: false, from_first: true },
    Subscriber { channel: TRAIL, number: 5, group: true, from_first: true },
];

/// The longest that an event is in flight to its subscriber, in nanoseconds.
const MAX_TRANSIT_NANOS: u64 = 300_000_000;
/// The maximum number of events in flight on one connection.
const CONNECTION_BUFFER: usize = 4096;
/// How long a subscriber may take to catch up once the faults have ended.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the retention policy of the channels.
pub(super) fn retention() -> Retention {
    let trail = RetentionLimits { events: Some(RETAINED_EVENTS), ..RetentionLimits::default() };
    Retention { rules: vec![(CHANNELS[TRAIL].to_owned(), trail)].into(), ..Retention::default() }
}

/// Returns all clients of stored events.
pub(super) fn all(scenario: &Scenario, until: u64) -> Vec<BoxFuture<'static, ()>> {
    let mut clients: Vec<BoxFuture<'static, ()>> = Vec::new();
    for number in 1..=2 {
        clients.push(Box::pin(Client::new(scenario, "publisher", number, until).publish()));
    }
    for subscriber in SUBSCRIBERS {
        for member in 0..if subscriber.group { 2 } else { 1 } {
            let client = Client::new(scenario, "reader of events", 10 * subscriber.number + member, until);
            clients.push(Box::pin(client.subscribe_repeatedly(subscriber)));
        }
    }
    clients.push(Box::pin(Client::new(scenario, "watcher of places", 1, until).watch_offsets()));
    clients
}

/// An event in flight to a subscriber: its arrival time and its sequence.
type InFlightEvent = (u64, u64);

/// How a subscription behaves, drawn before it starts.
#[derive(Clone, Copy)]
struct SubscriptionPlan {
    /// How long it lasts.
    duration: Duration,
    /// Whether it ends with a broken connection.
    breaks: bool,
    /// Events per thousand before which the connection stalls for a while.
    slow: u64,
}

/// Reports the course of one subscription to the event oracle. The subscription is open until this is dropped.
struct Tracker {
    scenario: Scenario,
    node: usize,
    id: SubscriptionId,
}

impl Tracker {
    fn open(scenario: &Scenario, subscriber: Subscriber, node: usize, requested: u64) -> Self {
        let id = scenario.event_oracle.lock().subscriptions.open(subscriber, node, requested);
        scenario.cluster.world().trace(node, format_args!("{id:?} of subscriber {} starts", subscriber.number));
        Self { scenario: scenario.clone(), node, id }
    }

    fn sent(&self, running: &Running, sequence: u64) {
        let (world, leadership) = (self.scenario.cluster.world(), running.leadership(self.node));
        let now = world.now();
        self.scenario.cluster.record_fatal_errors();
        let sent =
            self.scenario.event_oracle.lock().subscriptions.sent(self.id, sequence, leadership, now, &world.outages());
        match sent {
            Ok(Some(excuse)) => self.scenario.event_oracle.lock().excuses.record(excuse),
            Ok(None) => {}
            Err(reason) => world.fail(reason),
        }
    }

    fn pause(&self, time: Duration) {
        let world = self.scenario.cluster.world();
        world.trace(self.node, format_args!("{:?} pauses for {time:?}", self.id));
        let (start, nanos) = (world.now(), u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        self.scenario.event_oracle.lock().subscriptions.pause(self.id, start..start.saturating_add(nanos));
    }

    fn close_cleanly(self, running: &Running) {
        let connection = self.scenario.leader_connection(running, self.node);
        self.scenario.cluster.world().trace(self.node, format_args!("{:?} is closed", self.id));
        self.scenario.event_oracle.lock().subscriptions.close_cleanly(self.id, connection);
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        let now = self.scenario.cluster.world().now();
        self.scenario.event_oracle.lock().subscriptions.end(self.id, now);
    }
}

impl Client {
    async fn publish(self) {
        let mut next = 1;
        while self.is_running() {
            let count = if self.rng.below(8) == 0 { 2 + self.rng.below(20) } else { 1 };
            let channel = self.below(2);
            let large = self.rng.below(60) == 0;
            let events: Vec<(Id, usize)> = (0..count)
                .map(|number| {
                    let size = if large { 20_000 + self.below(80_000) } else { self.below(300) };
                    ((100 + self.number) << 32 | (next + number), size)
                })
                .collect();
            next += count;
            let stored = self.scenario.store(self.node(), channel, events).await;
            self.sleep_up_to(if stored { 60 } else { 150 }).await;
        }
    }

    /// Subscribes repeatedly as the given subscriber, or as one member of it if it is a group.
    async fn subscribe_repeatedly(self, subscriber: Subscriber) {
        while self.is_running() {
            let plan = SubscriptionPlan {
                duration: match self.rng.below(8) {
                    0 => Duration::from_millis(self.rng.below(300)),
                    _ => Duration::from_millis(500 + self.rng.below(6_000)),
                },
                breaks: self.rng.below(2) == 0,
                slow: if self.rng.below(4) == 0 { 20 } else { 0 },
            };
            let node = self.node();
            let (sender, in_flight) = mpsc::channel(CONNECTION_BUFFER);
            let broken = Arc::new(AtomicBool::new(false));
            let (client, at) = (self.clone(), Arc::clone(&broken));
            let serve = self.scenario.cluster.call(node, Duration::from_secs(60), move |running| async move {
                client.serve(&running, node, subscriber, plan, sender, &at).await;
            });
            let breaks_with_node = self.rng.below(2) == 0;
            let serve = async {
                if serve.await.is_none() && breaks_with_node {
                    broken.store(true, Ordering::Relaxed);
                }
            };
            futures_util::join!(serve, self.scenario.receive(subscriber, in_flight, &broken));
            self.sleep_up_to(600).await;
        }
    }

    /// The node's side: subscribes, and writes events to the connection as fast as it accepts them.
    async fn serve(
        &self,
        running: &Running,
        node: usize,
        subscriber: Subscriber,
        plan: SubscriptionPlan,
        sender: mpsc::Sender<InFlightEvent>,
        broken: &AtomicBool,
    ) {
        let (connection, requested) = (Connection::default(), self.scenario.cluster.world().now());
        let Some(mut subscription) = self.scenario.subscribe(running, subscriber, connection.clone()).await else {
            return;
        };
        if self.scenario.planted_bug == PlantedBug::EarlyOffset {
            save_offset_early(running, subscriber).await;
        }
        let clock = &running.runtime.clock;
        let end = clock.now() + plan.duration;
        let mut arrives = 0;
        let tracker = Tracker::open(&self.scenario, subscriber, node, requested);
        while let Ok(next) = clock.timeout_at(end, poll_fn(|cx| subscription.poll_next(cx))).await {
            let Ok(frame) = next else { break };
            let Some(sequence) = self.scenario.record_sent(running, node, subscriber, &frame.into()) else { return };
            tracker.sent(running, sequence);
            arrives = arrives.max(self.scenario.cluster.world().now() + self.rng.below(MAX_TRANSIT_NANOS));
            if sender.send((arrives, sequence)).await.is_err() {
                break;
            }
            if self.rng.below(1000) < plan.slow {
                let pause = Duration::from_millis(self.rng.below(3_000));
                tracker.pause(pause);
                clock.sleep(pause).await;
            }
        }
        if plan.breaks {
            connection.mark_lost();
            broken.store(true, Ordering::Relaxed);
        } else {
            tracker.close_cleanly(running);
        }
    }

    /// Reads the saved offsets. None may be beyond the events that its subscriber was sent.
    async fn watch_offsets(self) {
        while self.is_running() {
            self.sleep_up_to(1_000).await;
            let scenario = self.scenario.clone();
            let read = self.scenario.cluster.call(self.node(), Duration::from_secs(12), |running| async move {
                let checked = running.node.gateway().state().read(|state| {
                    let mut event_oracle = scenario.event_oracle.lock();
                    SUBSCRIBERS.into_iter().try_for_each(|subscriber| {
                        let channel = state.channel(Kind::EventsStore, CHANNELS[subscriber.channel]);
                        let offset =
                            channel.zip(broker_subscriber(subscriber)).and_then(|(channel, it)| channel.cursor(&it));
                        offset.map_or(Ok(()), |offset| event_oracle.check_offset(subscriber, offset))
                    })
                });
                scenario.check(checked.await.unwrap_or(Ok(())));
            });
            read.await;
        }
    }
}

impl Scenario {
    /// Publishes events and reports the outcomes to the event oracle. Returns whether all were stored.
    async fn store(&self, node: usize, channel: ChannelNumber, events: Vec<(Id, usize)>) -> bool {
        let (world, ids) = (self.cluster.world(), events.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        for id in &ids {
            self.event_oracle.lock().publishing(*id, channel, world.now());
        }
        let mut events: Vec<Event> = events.into_iter().map(|(id, size)| to_wire(channel, id, size)).collect();
        let scenario = self.clone();
        let response = self.cluster.call(node, Duration::from_secs(12), move |running| async move {
            let (session, world) = (running.node.session(), scenario.cluster.world());
            let (connection, submitted) = (scenario.leader_connection(&running, node), world.now());
            let started = world.monotonic(node);
            let results: Result<Vec<EventResult>, Rejection> = match events.pop() {
                Some(event) if events.is_empty() => session.kubemq().send_event(event).await.map(|result| vec![result]),
                last => {
                    events.extend(last);
                    let (sender, mut results) = mpsc::channel(events.len().max(1));
                    let requests = stream::iter(events.into_iter().map(Ok::<_, Infallible>));
                    // The results show how the stream ended: one that gave up returns too few.
                    events::serve(&session, requests, sender, Arc::default()).await.ok();
                    Ok(std::iter::from_fn(|| results.try_recv().ok()).collect())
                }
            };
            let is_stored = results.iter().flatten().any(|result| result.sent);
            if is_stored && connection == scenario.leader_connection(&running, node) {
                let node_times = (started, world.monotonic(node));
                let write = Write { connection, submitted, confirmed: world.now(), node_times };
                scenario.event_oracle.lock().subscriptions.writes.record(node, write);
            }
            results
        });
        let outcome: Vec<Outcome> = match response.await {
            Some(Ok(results)) if results.len() == ids.len() => results.iter().map(outcome_of).collect(),
            Some(Ok(results)) => {
                world.fail(format!("{} events were sent, but {} results came back", ids.len(), results.len()));
                return false;
            }
            Some(Err(Rejection::NoLeader | Rejection::DiskStalled | Rejection::OutOfService(_))) => {
                vec![Outcome::NotDone; ids.len()]
            }
            Some(Err(_)) | None => vec![Outcome::Unknown; ids.len()],
        };
        for (id, outcome) in ids.iter().zip(&outcome) {
            world.trace(0, format_args!("stored {id:x}: {outcome:?}"));
            self.check(self.event_oracle.lock().published(*id, *outcome, world.now()));
        }
        outcome.iter().all(|outcome| *outcome == Outcome::Done)
    }

    /// Returns the current connection of `node` to its leader.
    fn leader_connection(&self, running: &Running, node: usize) -> LeaderConnection {
        let incarnation = self.cluster.incarnation(node).map_or(0, |incarnation| incarnation.number);
        LeaderConnection { incarnation, losses: running.node.gateway().leadership().losses() }
    }

    async fn subscribe(
        &self,
        running: &Running,
        subscriber: Subscriber,
        connection: Connection,
    ) -> Option<StoredSubscription> {
        let start = if subscriber.from_first { EventsStoreType::StartFromFirst } else { EventsStoreType::StartNewOnly };
        let subscribe = Subscribe {
            subscribe_type_data: SubscribeType::EventsStore as i32,
            client_id: client_id(subscriber),
            channel: CHANNELS[subscriber.channel].to_owned(),
            group: if subscriber.group { client_id(subscriber) } else { String::new() },
            events_store_type_data: start as i32,
            ..Subscribe::default()
        };
        let session = running.node.gateway().session(Caller { connection, ..Caller::default() });
        match session.kubemq().subscribe_stored(&subscribe).await {
            Ok(subscription) => {
                self.event_oracle.lock().subscribed(subscriber, self.cluster.world().now());
                Some(subscription)
            }
            _ => None,
        }
    }

    /// Reports to the event oracle that a subscriber's connection at `node` accepted an event. Returns its sequence, or
    /// `None` if the oracle rejects it.
    fn record_sent(&self, running: &Running, node: usize, subscriber: Subscriber, frame: &Frame) -> Option<u64> {
        let world = self.cluster.world();
        let mut event_oracle = self.event_oracle.lock();
        let event = EventReceive::decode(Bytes::from(frame.encode_to_vec())).unwrap_or_default();
        let Some(id) = id_of(&event.body).filter(|_| event.channel == CHANNELS[subscriber.channel]) else {
            world.fail(format!("{subscriber:?} was sent an event that was never published: {event:?}"));
            return None;
        };
        let documents = running.node.gateway().state().read_local(|state| state.documents().clone());
        event_oracle.observe_clock(documents.clock());
        let time = event.timestamp.unsigned_abs();
        let seen = ObservedEvent { id, sequence: event.sequence, time };
        world.trace(
            node,
            format_args!("event {id:x} as sequence {} to subscriber {}", event.sequence, subscriber.number),
        );
        let taken = event_oracle.sent(subscriber, seen);
        drop(event_oracle);
        let is_valid = taken.is_ok();
        self.check(taken);
        is_valid.then_some(event.sequence)
    }

    /// The subscriber's side: receives the events that arrive before its connection breaks.
    async fn receive(&self, subscriber: Subscriber, mut in_flight: mpsc::Receiver<InFlightEvent>, broken: &AtomicBool) {
        let world = self.cluster.world();
        while let Some((arrives, sequence)) = in_flight.recv().await {
            world.sleep(Duration::from_nanos(arrives.saturating_sub(world.now()))).await;
            let mut event_oracle = self.event_oracle.lock();
            if broken.load(Ordering::Relaxed) {
                world.trace(0, format_args!("event {sequence} never reached subscriber {}", subscriber.number));
                event_oracle.lost(subscriber, sequence);
                continue;
            }
            let arrived = event_oracle.arrived(subscriber, sequence);
            drop(event_oracle);
            self.check(arrived);
        }
    }

    /// Publishes one more event to each channel and lets every subscriber read up to it. Returns those events.
    pub(super) async fn finish_events(&self) -> Result<BTreeMap<ChannelNumber, Id>, String> {
        let node = self.leader().await?;
        let latest = BTreeMap::from([(0, 199 << 32), (TRAIL, 199 << 32 | 1)]);
        for (channel, id) in &latest {
            if !self.store(node, *channel, vec![(*id, 10)]).await {
                return Err(format!("an event was not stored in {} after the faults ended", CHANNELS[*channel]));
            }
        }
        for subscriber in SUBSCRIBERS {
            if !subscriber.from_first && !self.event_oracle.lock().is_known(subscriber) {
                // It would start only now, after the last event.
                continue;
            }
            self.read_up_to(node, subscriber, latest.get(&subscriber.channel).copied().unwrap_or(0)).await?;
        }
        Ok(latest)
    }

    /// Reads every event at `node` as a new subscriber, which proves that the bodies are on that node's disk.
    pub(super) async fn read_all_events(
        &self,
        node: usize,
        latest: &BTreeMap<ChannelNumber, Id>,
    ) -> Result<(), String> {
        for (channel, id) in latest {
            let number = 100 + 10 * (node as u64) + *channel as u64;
            let subscriber = Subscriber { channel: *channel, number, group: false, from_first: true };
            self.read_up_to(node, subscriber, *id).await?;
        }
        Ok(())
    }

    /// Lets a subscriber read at `node` until it has every event up to `latest`.
    async fn read_up_to(&self, node: usize, subscriber: Subscriber, latest: Id) -> Result<(), String> {
        let scenario = self.clone();
        let read = self.cluster.call(node, CATCH_UP_TIMEOUT, move |running| async move {
            let requested = scenario.cluster.world().now();
            let mut subscription = loop {
                // The client's previous subscription may have ended only a moment ago.
                match scenario.subscribe(&running, subscriber, Connection::default()).await {
                    Some(subscription) => break subscription,
                    None => running.runtime.clock.sleep(Duration::from_millis(100)).await,
                }
            };
            let tracker = Tracker::open(&scenario, subscriber, node, requested);
            loop {
                {
                    let mut event_oracle = scenario.event_oracle.lock();
                    let last = event_oracle.sequence(latest);
                    if last.is_some_and(|last| event_oracle.has_received(subscriber, last)) {
                        return Ok(());
                    }
                }
                let next = poll_fn(|cx| subscription.poll_next(cx)).await;
                let frame = next.map_err(|rejection| format!("a subscription ended: {rejection}"))?;
                let sequence = scenario
                    .record_sent(&running, node, subscriber, &frame.into())
                    .ok_or("the subscriber was sent an invalid event")?;
                tracker.sent(&running, sequence);
                scenario.event_oracle.lock().arrived(subscriber, sequence)?;
            }
        });
        match read.await {
            Some(read) => read,
            None => Err(format!("{subscriber:?} did not reach the last event after the faults ended")),
        }
    }
}

/// The planted bug: saves a subscriber's offset at the end of the channel before it has been sent the events.
async fn save_offset_early(running: &Running, subscriber: Subscriber) {
    let replica = running.node.replica();
    let end = running.node.gateway().state().read(|state| {
        let channel = state.channel(Kind::EventsStore, CHANNELS[subscriber.channel])?;
        Some((channel.id(), channel.next_sequence() - 1))
    });
    let (Ok(Some((channel, after))), Some(subscriber)) = (end.await, broker_subscriber(subscriber)) else { return };
    let early = Operation::MoveCursor { channel, subscriber, after, events: 0, bytes: 0, generation: 0 };
    // Other checks must detect whether the offset was saved.
    replica.proposer().submit(vec![early.to_bytes()]).await.ok();
}

fn client_id(subscriber: Subscriber) -> String {
    format!("reader-{}", subscriber.number)
}

fn broker_subscriber(subscriber: Subscriber) -> Option<kubemq_broker::SubscriberKey> {
    let name = Name::new(&client_id(subscriber)).ok()?;
    Some(if subscriber.group {
        kubemq_broker::SubscriberKey::group(&name)
    } else {
        kubemq_broker::SubscriberKey::client(&name)
    })
}

fn to_wire(channel: ChannelNumber, id: Id, size: usize) -> Event {
    Event {
        client_id: "simulated".to_owned(),
        channel: CHANNELS[channel].to_owned(),
        body: Bytes::from(body(id, size)),
        store: true,
        tags: [("b", "2"), ("a", "1")].map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..Event::default()
    }
}

fn outcome_of(result: &EventResult) -> Outcome {
    if result.sent {
        Outcome::Done
    } else if result.error == Rejection::NoLeader.to_string()
        || result.error == Rejection::DiskStalled.to_string()
        || result.error.starts_with("this node is out of service")
    {
        Outcome::NotDone
    } else {
        // The only other error that these events can get is that the outcome is unknown.
        Outcome::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::super::scripted::{next_leader, scripted};
    use super::*;

    #[test]
    fn events_in_flight_to_a_group_member_are_redelivered_after_a_leader_change() {
        scripted(|scenario, old| async move {
            const EVENTS: u64 = 20;
            let subscriber = SUBSCRIBERS[2];
            let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
            let others: Vec<usize> = cluster.nodes().into_iter().filter(|node| *node != old).collect();
            assert!(scenario.store(old, 0, (1..=EVENTS).map(|id| (100 << 32 | id, 10)).collect()).await);
            let (reading, to) = (scenario.clone(), others[1] as u64);
            let member = cluster.call(others[0], Duration::from_secs(60), move |running| async move {
                let connection = Connection::default();
                let mut subscription = reading.subscribe(&running, subscriber, connection.clone()).await.unwrap();
                for _ in 0..EVENTS {
                    poll_fn(|cx| subscription.poll_next(cx)).await.unwrap();
                }
                let transfer = reading.cluster.call(old, Duration::from_secs(5), move |running| async move {
                    running.node.raft().transfer_leader(to).await.is_ok()
                });
                assert_eq!(transfer.await, Some(true));
                next_leader(&reading, old).await;
                running.runtime.clock.sleep(Duration::from_millis(50)).await;
                // None of the events that were sent has reached the client.
                connection.mark_lost();
            });
            assert!(member.await.is_some());
            world.sleep(Duration::from_secs(1)).await;
            let reading = scenario.clone();
            let again = cluster.call(others[1], Duration::from_secs(20), move |running| async move {
                let mut subscription = reading.subscribe(&running, subscriber, Connection::default()).await.unwrap();
                for _ in 0..EVENTS {
                    poll_fn(|cx| subscription.poll_next(cx)).await.unwrap();
                }
            });
            assert!(again.await.is_some(), "some events were lost");
            Ok(())
        });
    }

    /// A slow disk makes the old leader learn of the new one after the follower has.
    #[test]
    fn each_event_goes_to_one_member_of_a_group_across_a_leadership_transfer() {
        for (stall, only_follower) in [(0, false), (0, true), (100, false), (600, false), (100, true)] {
            scripted(move |scenario, old| async move {
                const EVENTS: u64 = 40;
                let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
                let others: Vec<usize> = cluster.nodes().into_iter().filter(|node| *node != old).collect();
                let nodes = if only_follower { vec![others[0]] } else { cluster.nodes() };
                let members = nodes.into_iter().map(|node| {
                    let reading = scenario.clone();
                    cluster.call(node, Duration::from_secs(60), move |running| async move {
                        let mut subscription =
                            reading.subscribe(&running, SUBSCRIBERS[2], Connection::default()).await.unwrap();
                        let (clock, mut received) = (&running.runtime.clock, 0);
                        let end = clock.now() + Duration::from_secs(6);
                        while clock.timeout_at(end, poll_fn(|cx| subscription.poll_next(cx))).await.is_ok() {
                            received += 1;
                        }
                        received
                    })
                });
                let meanwhile = async {
                    world.sleep(Duration::from_secs(1)).await;
                    for id in 1..=EVENTS {
                        assert!(scenario.store(old, 0, vec![(100 << 32 | id, 10)]).await);
                    }
                    world.sleep(Duration::from_millis(20)).await;
                    cluster.set_disk(old, |faults| faults.next_stall = Some(Duration::from_millis(stall)));
                    scenario.transfer_leader(old, others[1]).await;
                };
                let (received, ()) = futures_util::join!(futures_util::future::join_all(members), meanwhile);
                assert_eq!(received.into_iter().sum::<Option<u64>>(), Some(EVENTS), "{stall} ms, {only_follower}");
                Ok(())
            });
        }
    }

    #[test]
    fn a_corrupt_event_is_not_skipped_while_the_other_copies_are_unreachable() {
        scripted(|scenario, leader| async move {
            const EVENTS: u64 = 60;
            let (subscriber, cluster) = (SUBSCRIBERS[0], scenario.cluster.clone());
            let follower = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
            for id in 1..=EVENTS {
                assert!(scenario.store(leader, 0, vec![(100 << 32 | id, 100_000)]).await);
            }
            let segment = std::path::Path::new("data/log").join("000000000003.seg");
            cluster.corrupt_disk(follower, |disk| disk.flip_bit(&segment, 8 * 550_000));
            let reading = scenario.clone();
            let read = cluster.call(follower, Duration::from_secs(100), move |running| async move {
                let mut subscription = reading.subscribe(&running, subscriber, Connection::default()).await.unwrap();
                reading.isolate(follower);
                let mut received = Vec::new();
                while let Ok(frame) = poll_fn(|cx| subscription.poll_next(cx)).await {
                    received.push(reading.record_sent(&running, follower, subscriber, &frame.into()).unwrap());
                    assert_eq!(received.last(), Some(&(received.len() as u64)), "an event was skipped");
                }
                received.len() as u64
            });
            let received = read.await.expect("the subscription to fail at the corrupt event");
            assert!((1..EVENTS).contains(&received), "{received}");
            Ok(())
        });
    }
}
