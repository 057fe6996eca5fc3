//! Filters: a group gets every matching event and no other, and its offset advances when nothing matches.
//!
//! The members confirm stored events as a binding does, some time after taking them, and may leave before that. The
//! offset must never pass a matching event that no member has processed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use futures_util::{FutureExt as _, stream};
use kubemq_broker::{Kind, Name, State, SubscriberKey};
use kubemq_formats::{DeliveredEvent, Message, Subscriber};
use kubemq_gateway::Session;
use kubemq_port_kubemq::api::events;
use kubemq_proto::kubemq::Event;
use kubemq_proto::subscribe::Position;
use kubemq_replica::connection::Connection;
use kubemq_runtime::sync::mpsc;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::super::clients::{CLIENT, Client};
use super::contents::message;
use super::{Stage, Workload};
use crate::run::PlantedBug;

const STORED: &str = "filters-stored";
const EVENTS: &str = "filters-events";
/// The group that gets the warm colors.
const WARM: &str = "warm";
/// The group that no event matches.
const NOTHING: &str = "nothing";
/// The first two are warm.
const COLORS: [&str; 4] = ["red", "orange", "blue", "green"];
/// The number of events at the end that match no group: more than a subscription reads at a time.
const TAIL_EVENTS: usize = 1_100;
/// How many times the final members subscribe before the offsets must have reached the end.
const MAX_FINAL_ROUNDS: usize = 15;
/// Marks the events that test whether a subscription has reached the sender's node.
const PROBE: &str = "probe";

const TOO_WIDE: &str = "filter-too-wide";
const TOO_NARROW: &str = "filter-too-narrow";
const UNFILTERED_EVENTS: &str = "filter-not-on-events";
const COUNTS_SKIPPED: &str = "filter-counts-skipped";
const OFFSET_STUCK: &str = "filter-offset-stuck";

pub(super) const WORKLOAD: Workload = Workload {
    name: "filters",
    rules,
    planted_bugs: &[
        (TOO_WIDE, "does not match"),
        (TOO_NARROW, "before it was processed"),
        (UNFILTERED_EVENTS, "instead of"),
        (COUNTS_SKIPPED, "before it was processed"),
        (OFFSET_STUCK, "did not reach"),
    ],
    run: |stage| Box::pin(run(stage)),
};

fn rules(bug: PlantedBug) -> Value {
    let filters = |colors: usize| json!({WARM: {"tags.color": COLORS[..colors]}, NOTHING: {"tags.color": "black"}});
    let (stored, events) = match bug {
        PlantedBug::Named(TOO_WIDE) => (3, 2),
        PlantedBug::Named(TOO_NARROW) => (1, 2),
        PlantedBug::Named(UNFILTERED_EVENTS) => (2, 4),
        _ => (2, 2),
    };
    json!([
        {"kind": "events_store", "pattern": STORED, "filters": filters(stored)},
        {"kind": "events", "pattern": EVENTS, "filters": filters(events)},
    ])
}

fn colored(channel: &str, id: &str, color: &str) -> Message {
    Message { tags: [("color".to_owned(), color.to_owned())].into(), ..message(channel, id) }
}

fn is_warm(event: &Message) -> bool {
    event.tags.get("color").is_some_and(|color| COLORS[..2].contains(&color.as_str()))
}

/// The clients, and what they saw of the group [`WARM`].
#[derive(Clone)]
struct Filters {
    stage: Stage,
    /// When each stored event was first processed.
    processed: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// When each offset was first seen.
    offsets: Arc<Mutex<BTreeMap<u64, u64>>>,
}

async fn run(stage: Stage) -> Result<String, String> {
    let filters = Filters { stage: stage.clone(), processed: Arc::default(), offsets: Arc::default() };
    let (scenario, client) = (&stage.scenario, stage.client("filters publisher", 0));
    let members = (0..).zip([WARM, WARM, NOTHING]).map(|(number, group)| filters.keep_reading(number, group));
    join3(Box::pin(publish(&client)), join_all(members), Box::pin(filters.watch_offset())).await;
    stage.calm().await?;
    let tail = (0..TAIL_EVENTS).map(|number| colored(STORED, &format!("tail.{number}"), "green")).collect();
    scenario.manage(scenario.leader().await?, |session, _| send(session, tail, true)).await;
    let stored = scenario.stored_events(STORED).await?;
    Box::pin(filters.read_to_the_end(&client, stored.len() as u64)).await?;
    let matching = filters.check_offsets(&stored)?;
    Box::pin(check_events(&client)).await?;
    Ok(format!("{matching} of {} events matched", stored.len()))
}

async fn publish(client: &Client) {
    for batch in (0..).take_while(|_| client.is_running()) {
        // Some batches have no matching event.
        let colors = &COLORS[if client.rng.below(3) == 0 { 2 } else { 0 }..];
        let draw = |number| colored(STORED, &format!("{batch}.{number}"), colors[client.below(colors.len() as u64)]);
        let events = (0..1 + client.rng.below(12)).map(draw).collect();
        client.scenario.manage(client.node(), |session, _| send(session, events, true)).await;
        client.sleep_up_to(150).await;
    }
}

/// Sends events on a stream, which passes them on as one batch.
async fn send(session: Session, messages: Vec<Message>, store: bool) {
    let (results, _receiver) = mpsc::channel(messages.len());
    let requests: Vec<Result<Event, Infallible>> =
        messages.into_iter().map(|message| Ok(Event { store, ..message.into() })).collect();
    events::serve(&session, stream::iter(requests), results, Arc::default()).await.ok();
}

fn offset_of(state: &State, group: &str) -> Option<u64> {
    state.channel(Kind::EventsStore, STORED)?.cursor(&SubscriberKey::group(&Name::new(group).ok()?))
}

impl Filters {
    fn now(&self) -> u64 {
        self.stage.scenario.cluster.world().now()
    }

    async fn keep_reading(&self, number: u64, group: &'static str) {
        let client = self.stage.client("filters member", number);
        while client.is_running() {
            self.read(&client, group, Duration::from_millis(200 + client.rng.below(2_500))).await;
            client.sleep_up_to(200).await;
        }
    }

    /// Joins a group at some node for a while.
    async fn read(&self, client: &Client, group: &'static str, lifetime: Duration) {
        if group == NOTHING && self.stage.has_bug(OFFSET_STUCK) {
            // Any subscription would advance the offset, even one that takes nothing.
            return client.scenario.cluster.world().sleep(lifetime).await;
        }
        let (filters, rng) = (self.clone(), client.rng.clone());
        let reading = client.scenario.manage(client.node(), move |mut session, _| async move {
            session.caller.connection = Connection::with_explicit_confirmation();
            let subscriber = Subscriber { client: CLIENT.into(), channel: STORED.into(), group: group.into() };
            let mut subscription = session.stored_events().subscribe_stored(&subscriber, Position::First).await.ok()?;
            let (clock, deadline, mut confirmed) = (&session.runtime().clock, session.after(lifetime), 0_u64);
            while clock.now() < deadline {
                let first = clock.timeout_at(deadline, poll_fn(|cx| subscription.poll_next(cx))).await.ok()?;
                let more = std::iter::from_fn(|| poll_fn(|cx| subscription.poll_next(cx)).now_or_never()).take(7);
                let taken = std::iter::once(first).chain(more).map(|event| event.ok()?.into_event().ok());
                let taken: Vec<DeliveredEvent> = taken.collect::<Option<_>>()?;
                if let Some(event) = taken.iter().find(|event| group == NOTHING || !is_warm(&event.message)) {
                    filters.stage.scenario.cluster.world().fail(format!("{event:?} does not match the group {group}"));
                }
                let step = if filters.stage.has_bug(COUNTS_SKIPPED) { 2 } else { 1 };
                for event in taken {
                    clock.timeout_at(deadline, clock.sleep(Duration::from_millis(rng.below(30)))).await.ok()?;
                    filters.processed.lock().entry(event.sequence).or_insert(filters.now());
                    confirmed += step;
                    let progress = subscription.write_progress();
                    progress.record_written(confirmed.min(progress.taken().0));
                }
            }
            Some(())
        });
        reading.await;
    }

    async fn watch_offset(&self) {
        let client = self.stage.client("filters watcher", 0);
        while client.is_running() {
            self.record_offset();
            client.sleep_up_to(40).await;
        }
    }

    fn record_offset(&self) {
        for offset in self.stage.scenario.read_each_state(|state| offset_of(state, WARM)).into_iter().flatten() {
            self.offsets.lock().entry(offset).or_insert(self.now());
        }
    }

    /// Lets both groups read until their offsets are at the `last` event, which matches neither.
    async fn read_to_the_end(&self, client: &Client, last: u64) -> Result<(), String> {
        let read_offsets =
            || self.stage.scenario.read_each_state(|state| [WARM, NOTHING].map(|it| offset_of(state, it)));
        for _ in 0..MAX_FINAL_ROUNDS {
            join_all([WARM, NOTHING].map(|group| self.read(client, group, Duration::from_secs(3)))).await;
            self.record_offset();
            if read_offsets().contains(&[Some(last); 2]) {
                return Ok(());
            }
        }
        Err(format!("the offsets {:?} did not reach the last event, which is {last}", read_offsets()))
    }

    /// Checks that each matching event was processed before an offset covered it. Returns how many there are.
    fn check_offsets(&self, stored: &[Message]) -> Result<usize, String> {
        let (processed, offsets) = (self.processed.lock(), self.offsets.lock());
        let matching: Vec<u64> = (1..).zip(stored).filter(|(_, event)| is_warm(event)).map(|(at, _)| at).collect();
        for sequence in &matching {
            let covered_at = offsets.range(*sequence..).map(|(_, seen_at)| *seen_at).min().unwrap_or(u64::MAX);
            if processed.get(sequence).is_none_or(|processed_at| *processed_at > covered_at) {
                return Err(format!("the offset passed the matching event {sequence} before it was processed"));
            }
        }
        Ok(matching.len())
    }
}

/// Sends events that are not stored, to members at any nodes. Without faults, none of them may be lost.
async fn check_events(client: &Client) -> Result<(), String> {
    let (scenario, received) = (&client.scenario, Arc::<Mutex<BTreeMap<&'static str, Vec<String>>>>::default());
    let listen = |group: &'static str| {
        let received = Arc::clone(&received);
        scenario.manage(client.node(), move |session, _| async move {
            let subscriber = Subscriber { client: CLIENT.into(), channel: EVENTS.into(), group: group.into() };
            let mut subscription = session.events().subscribe_events(&subscriber).await.ok()?;
            let (clock, deadline) = (&session.runtime().clock, session.after(Duration::from_secs(3)));
            while let Ok(event) = clock.timeout_at(deadline, poll_fn(|cx| subscription.poll_next(cx))).await {
                received.lock().entry(group).or_default().push(event.ok()?.into_event().ok()?.message.id);
            }
            Some(())
        })
    };
    let sent: Vec<Message> = (0..30).map(|id| colored(EVENTS, &id.to_string(), COLORS[client.below(4)])).collect();
    let (sender, world) = (client.node(), scenario.cluster.world());
    let sending = async {
        for _ in 0..20 {
            world.sleep(Duration::from_millis(100)).await;
            if [WARM, ""].iter().all(|group| received.lock().contains_key(group)) {
                break;
            }
            scenario.manage(sender, |session, _| send(session, vec![colored(EVENTS, PROBE, "red")], false)).await;
        }
        scenario.manage(sender, |session, _| send(session, sent.clone(), false)).await;
    };
    join(join_all([WARM, WARM, NOTHING, ""].map(listen)), Box::pin(sending)).await;
    for group in [WARM, NOTHING, ""] {
        let expected = sent.iter().filter(|event| group.is_empty() || group == WARM && is_warm(event));
        let expected: BTreeSet<&str> = expected.map(|event| event.id.as_str()).collect();
        let mut ids = received.lock().remove(group).unwrap_or_default();
        ids.retain(|id| id != PROBE);
        if ids.len() != expected.len() || ids.iter().map(String::as_str).collect::<BTreeSet<_>>() != expected {
            return Err(format!("the group {group:?} got the events {ids:?} instead of {expected:?}"));
        }
    }
    Ok(())
}
