//! Guarantee: every reader on every node crosses the gaps of a compacted channel, and one node's rule removes nothing.

use std::time::Duration;

use kubemq_proto::kubemq::subscribe::EventsStoreType::{StartAtSequence, StartAtTime};
use kubemq_proto::kubemq::{Event, Subscribe};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::{from, from_first, stored};
use kubemq_tests::{Client, Server, shell, sleep};
use serde_json::{Value, json};

use super::log_files::wait_until_packed;
use super::{assert_events, body, label, options, store};
use crate::cluster::health::make_leader;
use crate::kafka::address;
use crate::kafka::connection::Connection;
use crate::kafka::raw::{configured_topic, values};

const CHANNEL: &str = "prices";
/// The last event of each key. The long gap is larger than a block, and than a group's window.
const KEPT: [u64; 5] = [3, 4, 1500, 1507, 1510];
/// The first event that has a later time than those before it. It is in the long gap.
const FIRST_LATE: u64 = 700;
/// An event without a key follows the compacted ones.
const ALL: [u64; 6] = [3, 4, 1500, 1507, 1510, 1511];

/// Returns an event whose key is the next sequence that is kept.
fn price(channel: &str, sequence: u64) -> Event {
    let key = KEPT.into_iter().find(|kept| *kept >= sequence).unwrap();
    let parity = if sequence.is_multiple_of(2) { "even" } else { "odd" };
    let tags = [("key".to_owned(), key.to_string()), ("parity".to_owned(), parity.to_owned())].into();

    Event { tags, ..stored(channel, body(channel, sequence)) }
}

fn rule() -> Value {
    json!({"spec": {"compactBy": "tags.key"}})
}

/// Creates a channel in which any new event makes a pass due. By default, a pass that starts while the last events are too
/// young would leave them until many more follow.
async fn create_channel(server: &Server, channel: &str) {
    let mut kafka = Connection::open(&address(server)).await;

    assert_eq!(kafka.try_create(configured_topic(channel, 1, &[("min.cleanable.dirty.ratio", "0")])).await, 0);
}

async fn wait_for_count(server: &Server, channel: &str, count: usize) {
    Api::of(server).get_when(&format!("/channels/events_store/{channel}"), |it| it["ready"] == count).await;
}

async fn browse(server: &Server, search: Value) -> Vec<Value> {
    let page = Api::of(server).ok("POST", &format!("/channels/events_store/{CHANNEL}/browse"), &search).await;

    page["items"].as_array().unwrap().clone()
}

fn sequences(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["sequence"].as_u64().unwrap()).collect()
}

fn all_bodies() -> Vec<String> {
    ALL.map(|sequence| body(CHANNEL, sequence)).into()
}

/// The stored time of the event [`FIRST_LATE`], from before it was removed.
struct LateTime {
    text: Value,
    nanoseconds: i64,
}

async fn assert_subscribers(server: &Server, late: &LateTime) {
    assert_events(server, CHANNEL, ALL).await;

    let client = Client::connect(&server.grpc()).await;
    for (start, value) in [(StartAtSequence, 5), (StartAtTime, late.nanoseconds)] {
        let mut events = client.read(from(CHANNEL, &unique("reader"), start, value)).await;
        assert_eq!(events.sequences(4).await, ALL[2..], "{start:?}");
    }

    let mut group = client.read(Subscribe { group: unique("even.group"), ..from_first(CHANNEL, "member") }).await;
    assert_eq!(group.sequences(3).await, [4, 1500, 1510]);
}

async fn assert_browsing_and_export(server: &Server, late: &LateTime) {
    for (search, expected) in [
        (json!({}), &ALL[..]),
        (json!({"from": 5, "limit": 2}), &[1500, 1507]),
        (json!({"from": 1499, "reverse": true}), &[4, 3]),
        (json!({"from": late.text}), &ALL[2..]),
        (json!({"filter": {"tags.parity": "odd"}}), &[3, 1507]),
    ] {
        assert_eq!(sequences(&browse(server, search.clone()).await), expected, "{search}");
    }
    let removed = format!("/channels/events_store/{CHANNEL}/messages/5");
    assert_eq!(Api::of(server).problem("GET", &removed, &Value::Null).await.0, 404);

    let exported = shell::lines(&shell::run(server, &["events_store", "export", CHANNEL], "").await);
    assert_eq!(exported.iter().map(|line| line["body"].as_str().unwrap()).collect::<Vec<_>>(), all_bodies());
}

async fn assert_kafka_consumer(server: &Server, late: &LateTime) {
    let mut kafka = Connection::open(&address(server)).await;
    let mut records = Vec::new();
    let mut offset = 0;
    while records.len() < ALL.len() {
        records.extend(kafka.fetch(CHANNEL, 0, offset).await.unwrap());
        offset = records.last().unwrap().offset + 1;
    }

    assert_eq!(records.iter().map(|record| record.offset as u64 + 1).collect::<Vec<_>>(), ALL);
    assert_eq!(values(&records), all_bodies());
    assert_eq!(kafka.offset(CHANNEL, 0, late.nanoseconds / 1_000_000).await, Ok(1499));
}

async fn assert_bindings(server: &Server) {
    let client = Client::connect(&server.grpc()).await;

    for (name, group) in [("alone", ""), ("grouped", "copiers")] {
        let properties = json!({"channel": CHANNEL, "start_from": "first", "group": group});
        let source = json!({"kind": "kubemq.events-store", "properties": properties});
        let target = json!({"kind": "kubemq.queue", "properties": {"channel": name}});
        let spec = json!({"spec": {"source": source, "target": target}});
        Api::of(server).ok("PUT", &format!("/bindings/{name}"), &spec).await;
        Api::of(server)
            .get_when(&format!("/channels/queues/{name}"), |queue| queue["ready"].as_u64() >= Some(ALL.len() as u64))
            .await;

        let mut copies = bodies(&client.take(name, ALL.len()).await);
        let mut expected = all_bodies();
        copies.sort();
        expected.sort();
        assert_eq!(copies, expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_on_every_node_crosses_the_gaps() {
    let cluster = Cluster::start_with(&options(&[])).await;
    let first = &cluster.nodes[0];
    create_channel(first, CHANNEL).await;

    let client = Client::connect(&first.grpc()).await;
    let events: Vec<Event> = (1..=KEPT[4]).map(|sequence| price(CHANNEL, sequence)).collect();
    let (early, later) = events.split_at(FIRST_LATE as usize - 1);
    client.store_all(early).await;
    // Searches by time have a resolution of milliseconds.
    sleep(Duration::from_millis(5)).await;
    client.store_all(later).await;

    // Compaction must rewrite packs.
    wait_until_packed(first, &label(CHANNEL, 1)).await;
    let mut reader = client.read(from(CHANNEL, "early", StartAtSequence, FIRST_LATE as i64)).await;
    let late = LateTime {
        text: browse(first, json!({"from": FIRST_LATE, "limit": 1})).await[0]["time"].clone(),
        nanoseconds: reader.next().await.timestamp,
    };
    drop(reader);

    let mut rule = rule();
    rule["spec"]["filters"] = json!({"even.*": {"tags.parity": "even"}});
    Api::of(first).ok("PUT", &format!("/rules/events_store/{CHANNEL}"), &rule).await;
    wait_for_count(first, CHANNEL, KEPT.len()).await;
    store(first, CHANNEL, ALL[5]..=ALL[5]).await;

    for node in &cluster.nodes {
        wait_for_count(node, CHANNEL, ALL.len()).await;
        assert_subscribers(node, &late).await;
        assert_browsing_and_export(node, &late).await;
        assert_kafka_consumer(node, &late).await;
    }
    assert_bindings(first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_compacts_only_once_all_members_have_it() {
    let with_file_rule = |node: usize| {
        let mut options = options(&[]);
        if node < 2 {
            let rules = json!([{"kind": "events_store", "pattern": "disputed", "compactBy": "tags.key"}]);
            options.environment.insert("KUBEMQ_CHANNELS".to_owned(), rules.to_string());
        }
        options
    };
    let cluster = Cluster::start_each(with_file_rule).await;
    let leader = &cluster.nodes[0];
    make_leader(&cluster, 0).await;

    let api = Api::of(leader);
    let client = Client::connect(&leader.grpc()).await;
    let store_three_values = async |channel: &str| {
        create_channel(leader, channel).await;
        client.store_all(&[1, 2, 3].map(|sequence| price(channel, sequence))).await;
    };
    store_three_values("disputed").await;

    // The check that compacts the first of these would have compacted the channel, and it ends before the next one.
    api.ok("PUT", "/rules/events_store/witness.%2A", &rule()).await;
    for channel in ["witness.1", "witness.2"] {
        store_three_values(channel).await;
        wait_for_count(leader, channel, 1).await;
    }
    assert_events(leader, "disputed", 1..=3).await;

    // This gives the last node the rule.
    Api::of(&cluster.nodes[2]).ok("PUT", "/rules/events_store/%3E", &rule()).await;
    wait_for_count(leader, "disputed", 1).await;
    assert_events(leader, "disputed", [3]).await;
}
