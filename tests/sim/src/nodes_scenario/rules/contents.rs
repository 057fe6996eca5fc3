//! Finds out what channels contain or have contained, for workloads that compare several channels.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, Kind, State};
use kubemq_formats::{Dequeued, Message, Subscriber};
use kubemq_gateway::receive::Take;
use kubemq_proto::subscribe::Position;
use parking_lot::Mutex;

use super::super::Scenario;
use super::super::clients::{CLIENT, Client};

/// How many times the final consumer polls before it concludes that a message is stuck.
const MAX_DRAIN_POLLS: usize = 100;

/// Returns a message with this id.
pub(super) fn message(channel: &str, id: &str) -> Message {
    Message { id: id.into(), client: CLIENT.into(), channel: channel.into(), body: "x".into(), ..Message::default() }
}

/// Returns how many messages a channel has ever stored.
pub(super) fn stored_count(state: &State, kind: Kind, channel: &str) -> u64 {
    state.channel(kind, channel).map_or(0, |channel| channel.next_sequence() - 1)
}

/// Checks the state of every node as it goes through the log.
pub(super) async fn watch_states(client: Client, check: fn(&State) -> Result<(), String>) {
    while client.is_running() {
        client.scenario.check(client.scenario.read_each_state(check).into_iter().collect());
        client.sleep_up_to(20).await;
    }
}

impl Scenario {
    /// Reads the state of each running node.
    pub(super) fn read_each_state<T>(&self, read: impl Fn(&State) -> T) -> Vec<T> {
        let running = self.cluster.nodes().into_iter().filter_map(|node| self.cluster.running(node));
        running.map(|running| running.node.gateway().state().read_local(&read)).collect()
    }

    /// Returns all events of a channel in order, after the faults have ended.
    pub(super) async fn stored_events(&self, channel: &'static str) -> Result<Vec<Message>, String> {
        let counts = self.read_each_state(|state| stored_count(state, Kind::EventsStore, channel));
        let count = counts.into_iter().max().unwrap_or(0);
        let reading = self.read(move |session, _| async move {
            let subscriber = Subscriber { client: "final".into(), channel: channel.into(), group: String::new() };
            let mut subscription = session.stored_events().subscribe_stored(&subscriber, Position::First).await?;
            let mut events = Vec::new();
            for _ in 0..count {
                events.push(poll_fn(|cx| subscription.poll_next(cx)).await?.into_event().unwrap_or_default().message);
            }
            Ok(events)
        });
        reading.await
    }
}

/// The id of each message that was received from a queue, by sequence. Clones share them.
#[derive(Clone)]
pub(super) struct Contents {
    queue: &'static str,
    ids: Arc<Mutex<BTreeMap<u64, String>>>,
}

impl Contents {
    pub(super) fn of(queue: &'static str) -> Self {
        Self { queue, ids: Arc::default() }
    }

    /// Receives and acknowledges up to `max` messages at a time while the client is running.
    pub(super) async fn consume(&self, client: Client, max: usize) {
        while client.is_running() {
            self.poll(&client.scenario, client.node(), max).await;
            client.sleep_up_to(200).await;
        }
    }

    /// Empties the queue after the faults have ended. Returns the ids of all messages that were ever received from it,
    /// in the order in which they were stored.
    pub(super) async fn drain(&self, scenario: &Scenario) -> Result<Vec<String>, String> {
        let waiting = |state: &State| state.channel(Kind::Queue, self.queue).map_or(0, Channel::waiting);
        for _ in 0..MAX_DRAIN_POLLS {
            if scenario.read_each_state(waiting).iter().all(|count| *count == 0) {
                return Ok(self.ids.lock().values().cloned().collect());
            }
            self.poll(scenario, scenario.leader().await?, 1_000).await;
        }
        Err(format!("{} has messages that are not delivered", self.queue))
    }

    async fn poll(&self, scenario: &Scenario, node: usize, max: usize) {
        let Self { queue, ids } = self.clone();
        let polling = scenario.manage(node, move |session, _| async move {
            let mut held =
                session.receiver().take(Take::new(queue, max, session.after(Duration::from_millis(200)))).await.ok()?;
            let messages: Vec<Dequeued> = held.messages().ok()?;
            ids.lock().extend(messages.into_iter().map(|dequeued| (dequeued.sequence, dequeued.message.id)));
            held.ack_all().await.ok()
        });
        polling.await;
    }
}
