//! Fan-out: each routed message reaches all of its stored channels or none, although one of them is often full, and
//! its event is sent only if they have it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join4};
use kubemq_broker::{Kind, State};
use kubemq_formats::{Enqueue, Message, Subscriber};
use kubemq_gateway::send::Published;
use kubemq_gateway::{Error, Session};
use parking_lot::Mutex;
use serde_json::json;

use super::super::clients::{CLIENT, Client};
use super::contents::{Contents, message, stored_count};
use super::{Stage, Workload};

const FIRST: &str = "fan-out-first";
const BOUNDED: &str = "fan-out-bounded";
const STORED: &str = "fan-out-stored";
const EVENTS: &str = "fan-out-events";
/// Gets the messages of the same batches that are not routed.
const PLAIN: &str = "fan-out-plain";
const ROUTE: &str = "fan-out-first;events:fan-out-events;fan-out-bounded;events_store:fan-out-stored";
/// Three copies of this size exceed the byte limit of a batch.
const LARGE_BYTES: usize = 90_000;

const ONE_BY_ONE: &str = "fan-out-one-by-one";
const EARLY_EVENT: &str = "fan-out-early-event";

pub(super) const WORKLOAD: Workload = Workload {
    name: "fan-out",
    rules: |_| json!([{"kind": "queues", "pattern": BOUNDED, "maxMessages": 20}]),
    planted_bugs: &[(ONE_BY_ONE, "some destinations"), (EARLY_EVENT, "was not stored")],
    run: |stage| Box::pin(run(stage)),
};

/// What the clients saw.
#[derive(Default)]
struct Observed {
    /// Whether each message with a known outcome was stored.
    results: BTreeMap<String, bool>,
    events: BTreeSet<String>,
}

async fn run(stage: Stage) -> Result<String, String> {
    let (scenario, observed) = (&stage.scenario, Arc::<Mutex<Observed>>::default());
    let bounded = Contents::of(BOUNDED);
    let clients = join4(
        join_all((0..2).map(|number| send(&stage, stage.client("fan-out sender", number), &observed))),
        Box::pin(bounded.consume(stage.client("fan-out consumer", 0), 20)),
        Box::pin(listen(stage.client("fan-out subscriber", 0), &observed)),
        Box::pin(watch(stage.client("fan-out watcher", 0))),
    );
    clients.await;
    stage.calm().await?;
    let (first, bounded) = (Contents::of(FIRST).drain(scenario).await?, bounded.drain(scenario).await?);
    let stored: Vec<String> = scenario.stored_events(STORED).await?.into_iter().map(|event| event.id).collect();
    if first != bounded || first != stored {
        return Err(format!("messages reached only some destinations: {first:?}, {bounded:?}, {stored:?}"));
    }
    let plain = Contents::of(PLAIN).drain(scenario).await?;
    let mut all = BTreeSet::new();
    if let Some(id) = first.iter().chain(&plain).find(|id| !all.insert(*id)) {
        return Err(format!("{id} was stored twice"));
    }
    let Observed { results, events } = &*observed.lock();
    if let Some((id, is_ok)) = results.iter().find(|(id, is_ok)| all.contains(id) != **is_ok) {
        return Err(format!("{id} was {}", if *is_ok { "confirmed but is missing" } else { "rejected but exists" }));
    }
    if let Some(id) = events.iter().find(|id| !all.contains(id)) {
        return Err(format!("the event of {id} was sent, although the message was not stored"));
    }
    let rejected = results.values().filter(|is_ok| !**is_ok).count();
    Ok(format!("{} routed, {rejected} rejected, {} events", first.len(), events.len()))
}

async fn send(stage: &Stage, client: Client, observed: &Mutex<Observed>) {
    for batch in (0..).take_while(|_| client.is_running()) {
        // The largest batches have more operations than one entry.
        let count = if client.rng.below(40) == 0 { 350 } else { 1 + client.rng.below(6) };
        let draw = |number| {
            let channel = if client.rng.below(8) == 0 { PLAIN } else { ROUTE };
            let bytes = if count < 10 && client.rng.below(40) == 0 { LARGE_BYTES } else { 1 };
            Message { body: vec![7; bytes].into(), ..message(channel, &format!("{}.{batch}.{number}", client.number)) }
        };
        let (stage, messages) = (stage.clone(), (0..count).map(draw).collect());
        let sent = client.scenario.manage(client.node(), |session, _| send_batch(stage, session, messages)).await;
        for Published { id, result } in sent.into_iter().flatten() {
            match result {
                Err(Error::Unconfirmed) => {}
                Ok(_) | Err(Error::QueueFull | Error::Unavailable(_) | Error::NoSpace | Error::IndexFull) => {
                    observed.lock().results.insert(id, result.is_ok());
                }
                Err(error) => client.scenario.cluster.world().fail(format!("{id} was rejected: {error}")),
            }
        }
        client.sleep_up_to(150).await;
    }
}

async fn send_batch(stage: Stage, session: Session, messages: Vec<Message>) -> Vec<Published> {
    for routed in &messages {
        if stage.has_bug(EARLY_EVENT) {
            session.events().send_event(message(EVENTS, &routed.id)).await.ok();
        } else if stage.has_bug(ONE_BY_ONE) {
            session.sender().send_all([FIRST, BOUNDED].map(|queue| message(queue, &routed.id).into())).await;
            session.events().store_event(message(STORED, &routed.id)).await.ok();
            return Vec::new();
        }
    }
    session.sender().send_all_routed(messages.into_iter().map(Enqueue::from).collect::<Vec<_>>()).await
}

async fn listen(client: Client, observed: &Arc<Mutex<Observed>>) {
    while client.is_running() {
        let observed = Arc::clone(observed);
        let listening = client.scenario.manage(client.node(), |session, _| async move {
            let subscriber = Subscriber { client: CLIENT.into(), channel: EVENTS.into(), group: String::new() };
            let mut subscription = session.events().subscribe_events(&subscriber).await.ok()?;
            let (clock, deadline) = (&session.runtime().clock, session.after(Duration::from_secs(2)));
            while let Ok(event) = clock.timeout_at(deadline, poll_fn(|cx| subscription.poll_next(cx))).await {
                observed.lock().events.insert(event.ok()?.into_event().ok()?.message.id);
            }
            Some(())
        });
        listening.await;
        client.sleep_up_to(50).await;
    }
}

/// Checks the state of every node as it goes through the log.
async fn watch(client: Client) {
    let check = |state: &State| {
        let channels = [(Kind::Queue, FIRST), (Kind::Queue, BOUNDED), (Kind::EventsStore, STORED)];
        match channels.map(|(kind, channel)| stored_count(state, kind, channel)) {
            [first, bounded, stored] if first == bounded && first == stored => Ok(()),
            counts => Err(format!("messages reached only some destinations, which have {counts:?}")),
        }
    };
    while client.is_running() {
        client.scenario.check(client.scenario.read_each_state(check).into_iter().collect());
        client.sleep_up_to(20).await;
    }
}
