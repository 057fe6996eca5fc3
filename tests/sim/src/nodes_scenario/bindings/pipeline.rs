//! One binding with its producer, the outages of its target, and its final checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, Kind, State};
use kubemq_connectors::config::{self, Entry, Tree, ValueResolver};
use kubemq_connectors::{Binding, Failure};
use kubemq_formats::{Dequeued, Message};
use kubemq_gateway::receive::Take;
use parking_lot::Mutex;

use super::super::Scenario;
use super::super::clients::{CLIENT, Client};
use super::model::{Model, PartialOutage, Sent};
use super::target;
use crate::run::PlantedBug;

/// How many keys are in use at a time.
const LIVE_KEYS: u64 = 3;
/// The keys change after this many messages, so that later messages do not repair an old value.
const MESSAGES_PER_KEY_SET: u64 = 12;
/// Only the first two of this many messages can be poison. A longer row would look like an outage.
const POISON_INTERVAL: u64 = 25;
/// Enough for a batch to be halved, and for its first message to fail more often than its limit allows.
const MAX_SHORT_OUTAGE_REQUESTS: u64 = 9;
/// How long a binding may take to drain.
const DRAIN_SECONDS: u64 = 420;
/// Time for the repeats that follow the last new message.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

pub(super) struct Pipeline {
    scenario: Scenario,
    /// The name of the binding and of its channel.
    name: &'static str,
    kind: Kind,
    order: &'static str,
    model: Arc<Mutex<Model>>,
}

impl Pipeline {
    pub(super) fn new(scenario: &Scenario, name: &'static str, kind: Kind, order: &'static str) -> Self {
        let model = Arc::new(Mutex::new(Model::new(order != "strict")));
        model.lock().blames_messages = scenario.planted_bug == PlantedBug::BlamedOutage;
        target::register(name, Arc::clone(&model), scenario.cluster.world().random(name));

        Self { scenario: scenario.clone(), name, kind, order, model }
    }

    pub(super) fn binding(&self) -> Result<Binding, String> {
        let channel = ("channel", value(self.name));
        let (kind, properties) = match self.kind {
            Kind::Queue => ("kubemq.queue", section([channel])),
            _ => ("kubemq.events-store", section([channel, ("start_from", value("first"))])),
        };
        let binding = section([
            ("name", value(self.name)),
            ("order", value(self.order)),
            ("on_error", value("dead_letter")),
            ("max_receive_count", value("3")),
            ("source", section([("kind", value(kind)), ("properties", properties)])),
            ("target", section([("kind", value("model"))])),
        ]);

        let resolver = ValueResolver::new(BTreeMap::new(), PathBuf::new());
        let bindings = config::read(&Tree::List(vec![binding]), &target::REGISTRY, &resolver);
        Ok(bindings.map_err(|problems| problems.join("; "))?.remove(0))
    }

    /// Sends messages and interrupts the target until the given time.
    pub(super) async fn run(&self, until: u64) {
        let client = |number| Client::new(&self.scenario, self.name, number, until);
        futures_util::future::join(self.produce(client(1)), self.interrupt(client(2))).await;
    }

    async fn produce(&self, client: Client) {
        for number in (0..).take_while(|_| client.is_running()) {
            let key = number / MESSAGES_PER_KEY_SET * LIVE_KEYS + client.rng.below(LIVE_KEYS);
            let poison = match client.rng.below(8) {
                _ if number % POISON_INTERVAL >= 2 => None,
                0 => Some(Failure::permanent("malformed")),
                1 => Some(Failure::retryable("rejected")),
                _ => None,
            };

            self.send(client.node(), Sent { key, poison, is_acknowledged: false }).await;
            client.sleep_up_to(150).await;
        }
    }

    /// Returns whether the send was acknowledged. It gives up early, so that a frozen node does not stop the traffic.
    async fn send(&self, node: usize, sent: Sent) -> bool {
        let number = self.model.lock().sent.len();
        let message = Message {
            id: number.to_string(),
            client: CLIENT.to_owned(),
            channel: self.name.to_owned(),
            body: "x".into(),
            tags: [("key".to_owned(), sent.key.to_string())].into(),
            ..Message::default()
        };
        self.model.lock().sent.push(sent);

        let kind = self.kind;
        let sending = self.scenario.cluster.call(node, Duration::from_millis(500), |running| async move {
            let session = running.node.session();
            match kind {
                Kind::Queue => session.sender().send(message.into()).await.result.is_ok(),
                _ => session.events().store_event(message).await.and_then(|published| published.result).is_ok(),
            }
        });
        let is_acknowledged = sending.await == Some(true);

        self.model.lock().sent[number].is_acknowledged = is_acknowledged;
        is_acknowledged
    }

    async fn interrupt(&self, client: Client) {
        while client.is_running() {
            let choice = client.rng.below(12);
            let outage = match choice {
                0 => Some(Failure::unavailable("connection refused")),
                1 | 2 => Some(Failure::ambiguous("status 500")),
                _ => None,
            };

            let partial_outage = match choice {
                3..=5 => Some(PartialOutage::Keys(client.rng.below(3))),
                6 | 7 => Some(PartialOutage::Requests(2 + client.rng.below(4))),
                _ => None,
            };

            self.model.lock().set_outage(outage);
            self.model.lock().partial_outage = partial_outage;
            if choice == 2 {
                self.model.lock().end_outage_after(1 + client.rng.below(MAX_SHORT_OUTAGE_REQUESTS));
            }
            client.sleep_up_to(6_000).await;
        }

        self.model.lock().set_outage(None);
        self.model.lock().partial_outage = None;
    }

    /// Waits until the binding has drained its channel, and checks the target. Returns a summary.
    pub(super) async fn finish(&self) -> Result<String, String> {
        // Without faults, a new message must get through too.
        if !self.send(self.scenario.leader().await?, Sent { key: u64::MAX, ..Sent::default() }).await {
            return Err(format!("{}: a send failed without faults", self.name));
        }

        let world = self.scenario.cluster.world();
        let mut dead_letters = BTreeSet::new();
        for _ in 0..DRAIN_SECONDS {
            dead_letters.extend(self.take_dead_letters().await?);
            if self.model.lock().first_missing(&dead_letters).is_none() && self.is_settled() {
                break;
            }
            world.sleep(Duration::from_secs(1)).await;
        }
        world.sleep(QUIET_PERIOD).await;
        dead_letters.extend(self.take_dead_letters().await?);

        let model = self.model.lock();
        model.check_end(&dead_letters).map_err(|reason| format!("{}: {reason}", self.name))?;
        if !self.is_settled() {
            return Err(format!("{}: messages stay in the queue", self.name));
        }
        Ok(format!("{}: {}, {} dead", self.name, model.summary(), dead_letters.len()))
    }

    fn is_settled(&self) -> bool {
        let cluster = &self.scenario.cluster;
        let waiting = |state: &State| state.channel(Kind::Queue, self.name).map_or(0, Channel::waiting);

        let leader = cluster.leader().and_then(|leader| cluster.running(leader));
        leader.is_some_and(|running| running.node.gateway().state().read_local(waiting) == 0)
    }

    async fn take_dead_letters(&self) -> Result<Vec<usize>, String> {
        let queue = format!("{}.dead-letters", self.name);
        let taking = self.scenario.manage(self.scenario.leader().await?, |session, _| async move {
            let mut held =
                session.receiver().take(Take::new(&queue, 1_000, session.after(Duration::ZERO))).await.ok()?;
            let messages: Vec<Dequeued> = held.messages().ok()?;
            if !messages.is_empty() {
                held.ack_all().await.ok()?;
            }
            messages.iter().map(|dequeued| dequeued.message.id.parse().ok()).collect::<Option<Vec<usize>>>()
        });

        taking.await.flatten().ok_or_else(|| format!("{}: the dead letters cannot be read", self.name))
    }
}

fn value(text: &str) -> Tree {
    Tree::Value(text.to_owned())
}

fn section<const N: usize>(entries: [(&str, Tree); N]) -> Tree {
    Tree::Section(entries.map(|(name, tree)| Entry { name: name.to_owned(), line: 1, tree }).into())
}
