//! Two runs of one binding stand for two of its owners. The earlier one writes late, as a node does after a freeze.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::broker::{FencedBroker, LocalBroker, Pattern, Policy, Start, StoredConsumer, Subscription};
use kubemq_connectors::config::{self, Entry, Tree, ValueResolver};
use kubemq_connectors::engine::Lease;
use kubemq_connectors::registry::Kinds;
use kubemq_connectors::saved_value::{Content, SavedValue, ValueKey};
use kubemq_connectors::{Binding, Engine, Message, Registry};
use kubemq_node::{Node, testing};
use kubemq_policy::access::Access;
use kubemq_port_kafka::Kafka;
use kubemq_runtime::Clock;
use kubemq_storage::fs::MemoryDisk;

use super::NodeBroker;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node whose channel `in` has three messages.
async fn start(pattern: Pattern) -> (Node, NodeBroker) {
    let mut opened = testing::open(testing::options(), &MemoryDisk::default()).await;
    let kafka = Kafka::attach(&mut opened);
    let node = opened.start().await.unwrap();

    let address = ([127, 0, 0, 1], 0).into();
    let broker = NodeBroker::new(node.replica(), node.gateway().clone(), kafka, Access::default(), address);
    for _ in 0..3 {
        let message = Message { channel: "in".to_owned(), body: "x".into(), ..Message::default() };
        broker.client("sender").send(pattern, message, &Policy::default()).await.unwrap();
    }

    (node, broker)
}

fn offset(run: &FencedBroker) -> Box<dyn SavedValue> {
    run.broker.saved_value(ValueKey { binding: "b", address: "shop:50000", name: "prices" })
}

async fn take_over(broker: &NodeBroker) -> FencedBroker {
    let run = broker.fenced("b").unwrap();
    offset(&run).load().await.unwrap();
    run
}

async fn open(broker: &dyn LocalBroker, pattern: Pattern, channel: &str) -> Box<dyn StoredConsumer> {
    let subscription = Subscription { channel: channel.to_owned(), start: Start::First, ..Subscription::default() };
    broker.client("reader").open(pattern, &subscription).await.unwrap()
}

/// Returns the sequences of the next `count` messages.
async fn receive(consumer: &dyn StoredConsumer, count: usize) -> Vec<u64> {
    let mut sequences = Vec::new();
    while sequences.len() < count {
        let deliveries = consumer.receive(count - sequences.len(), TIMEOUT).await.unwrap();
        assert!(!deliveries.is_empty(), "only {sequences:?} arrived");
        sequences.extend(deliveries.iter().map(|delivery| delivery.message.sequence));
    }
    sequences
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_offset_does_not_cut_off_the_replay() {
    let (node, broker) = start(Pattern::EventsStore).await;
    let first = take_over(&broker).await;
    let consumer = open(&*first.broker, Pattern::EventsStore, "in").await;
    assert_eq!(receive(&*consumer, 3).await, [1, 2, 3]);

    let second = take_over(&broker).await;
    consumer.settle(&[1, 2, 3]).await.unwrap();
    drop(consumer);

    let consumer = open(&*second.broker, Pattern::EventsStore, "in").await;
    assert_eq!(receive(&*consumer, 3).await, [1, 2, 3]);
    consumer.settle(&[1]).await.unwrap();
    drop(consumer);

    let third = take_over(&broker).await;
    let consumer = open(&*third.broker, Pattern::EventsStore, "in").await;
    assert_eq!(receive(&*consumer, 2).await, [2, 3]);
    drop(consumer);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_ack_is_rejected_and_releases_its_messages() {
    let (node, broker) = start(Pattern::Queue).await;
    let first = take_over(&broker).await;
    let late = open(&*first.broker, Pattern::Queue, "in").await;
    assert_eq!(receive(&*late, 3).await, [1, 2, 3]);
    late.settle(&[1]).await.unwrap();

    let second = broker.fenced("b").unwrap();
    let consumer = open(&*second.broker, Pattern::Queue, "in").await;
    late.settle(&[2, 3]).await.unwrap_err();

    assert_eq!(receive(&*consumer, 2).await, [2, 3]);
    consumer.settle(&[2, 3]).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_save_is_rejected() {
    let (node, broker) = start(Pattern::Queue).await;
    let content = |body: &str| Content { body: body.to_owned(), metadata: String::new() };
    let first = take_over(&broker).await;
    offset(&first).save(content("20")).await.unwrap();

    let second = take_over(&broker).await;
    offset(&first).save(content("43")).await.unwrap_err();

    assert_eq!(offset(&second).load().await.unwrap(), Some(content("20")));
    node.stop().await;
}

/// Returns the binding `b`, from the queue `in` to the queue `out`.
fn binding() -> Binding {
    static REGISTRY: Registry = Registry {
        sources: Kinds { built: &[], optional: &[], unsupported: &[] },
        targets: Kinds { built: &[], optional: &[], unsupported: &[] },
    };
    let entry = |name: &str, tree| Entry { name: name.to_owned(), line: 1, tree };
    let text = |name, value: &str| entry(name, Tree::Value(value.to_owned()));
    let queue = |channel| {
        let properties = Tree::Section(vec![text("channel", channel)]);
        Tree::Section(vec![text("kind", "kubemq.queue"), entry("properties", properties)])
    };

    let tree = Tree::Section(vec![text("name", "b"), entry("source", queue("in")), entry("target", queue("out"))]);
    let resolver = ValueResolver::new(BTreeMap::new(), PathBuf::new());
    config::read(&Tree::List(vec![tree]), &REGISTRY, &resolver).unwrap().remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_with_a_lease_takes_its_binding_back() {
    let (node, broker) = start(Pattern::Queue).await;
    let clock = Clock::real();
    let engine = Engine::new(Arc::new(broker.clone()));
    engine.set_lease(Lease::new(clock.clone(), clock.now() + 10 * TIMEOUT));
    engine.apply(vec![binding()]).await;
    receive(&*open(&broker, Pattern::Queue, "out").await, 3).await;

    let intruder = take_over(&broker).await;

    clock.timeout(TIMEOUT, intruder.ended).await.unwrap();
    engine.stop(TIMEOUT).await;
    node.stop().await;
}
