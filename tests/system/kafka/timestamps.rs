//! Guarantee: the timestamp of a stored record, event or message never changes, on any node.

use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::kubemq::subscribe::EventsStoreType::StartAtTime;
use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shim::{Shim, wall_clock};
use kubemq_tests::stored::{from, from_first};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, message, shell, wait_until};
use serde_json::{Value, json};

use super::connection::Connection;
use super::raw::*;
use super::{address, with_kafka};

const HOUR_SECONDS: i64 = 3_600;
/// The timestamp that asks for the record with the greatest one.
const MAX_TIMESTAMP: i64 = -3;

/// The times of what [`store`] has stored, as each kind of client sees them.
#[derive(Debug, Default, PartialEq)]
struct Times {
    /// In milliseconds.
    records: Vec<i64>,
    /// In nanoseconds, as are those of the messages.
    events: Vec<i64>,
    messages: Vec<i64>,
    browsed: Vec<Value>,
}

fn options(clock: &Shim) -> Options {
    let options = Options { environment: clock.environment(), ..Options::default() };

    with_kafka(options, &["store.packAfter=1s", "store.snapshotIdle=1"])
}

async fn create(server: &Server, topic: &str) {
    let mut kafka = Connection::open(&address(server)).await;
    assert_eq!(kafka.try_create(configured_topic(topic, 1, &[("message.timestamp.type", "LogAppendTime")])).await, 0);
}

/// Stores a record that is large enough to be packed, and a message. Returns the times in the responses.
async fn store(server: &Server, name: &str) -> (i64, i64) {
    let mut kafka = Connection::open(&address(server)).await;
    let request = produce_request(name, 0, batch_of(&[&"x".repeat(20_000)]));
    let produced = kafka.call(9, &request).await.responses.remove(0).partition_responses.remove(0);
    assert_eq!(produced.error_code, 0);

    let sent = Client::connect(&server.grpc()).await.send(message(name, "x")).await;
    (produced.log_append_time_ms, sent.sent_at)
}

async fn browse(server: &Server, kind: &str, name: &str, search: &Value) -> Vec<Value> {
    let page = Api::of(server).ok("POST", &format!("/channels/{kind}/{name}/browse"), search).await;

    page["items"].as_array().unwrap().clone()
}

async fn read_times(server: &Server, count: usize) -> Times {
    let mut times = Times::default();
    let mut kafka = Connection::open(&address(server)).await;
    wait_until("a leader", WAIT_TIMEOUT, async || kafka.offset("t", 0, LATEST).await.ok()).await;
    times.records = kafka.fetch_until("t", 0, count).await.iter().map(|record| record.timestamp).collect();

    // The leader serves the members of a group, and every node its other subscribers.
    let client = Client::connect(&server.grpc()).await;
    let mut alone = client.read(from_first("t", &unique("reader"))).await;
    let mut member = client.read(Subscribe { group: unique("group"), ..from_first("t", "member") }).await;
    for _ in 0..count {
        let time = alone.next().await.timestamp;
        assert_eq!(member.next().await.timestamp, time);
        times.events.push(time);
    }

    let peeked = client.peek("t", count as i32, 30).await;
    times.messages = peeked.messages.iter().map(|message| attributes(message).timestamp).collect();

    for kind in ["events_store", "queues"] {
        times.browsed.extend(browse(server, kind, "t", &json!({})).await.iter().map(|item| item["time"].clone()));
    }
    times
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_changes_no_timestamp() {
    let clocks = [-20, 0, 20].map(wall_clock);
    let mut cluster = Cluster::start_each(|node| options(&clocks[node])).await;
    let leader = cluster.leader().await;
    create(&cluster.nodes[leader], "t").await;
    store(&cluster.nodes[leader], "t").await;
    let before = read_times(&cluster.nodes[leader], 1).await;

    cluster.nodes[leader].kill();
    let survivor = &cluster.nodes[(leader + 1) % 3];
    wait_until("an entry of the next leader", WAIT_TIMEOUT, async || {
        let sent = Client::connect(&survivor.grpc()).await.send(message("other", "x")).await;
        (!sent.is_error).then_some(())
    })
    .await;
    assert_eq!(read_times(survivor, 1).await, before);

    cluster.nodes[leader].restart().await;
    for node in &cluster.nodes {
        assert_eq!(read_times(node, 1).await, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_the_clock_changes_no_timestamp_in_packs_backups_or_exports() {
    let clock = wall_clock(0);
    let mut server = Server::start_with(options(&clock)).await;
    create(&server, "t").await;
    let mut responses = Vec::new();
    for seconds in [0, HOUR_SECONDS, -HOUR_SECONDS] {
        clock.set(seconds);
        responses.push(store(&server, "t").await);
    }

    clock.set(60);
    server.fill("other", &["x"]).await;
    wait_until("the records to be packed", WAIT_TIMEOUT, async || {
        let channel = Api::of(&server).get("/channels/events_store/t").await;
        (channel["storedBytes"].as_u64()? < 20_000).then_some(())
    })
    .await;
    let times = read_times(&server, 3).await;
    assert_eq!(Vec::from_iter(times.records.iter().copied().zip(times.messages.iter().copied())), responses);

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    server.manage(&["backup", "save", backup.to_str().unwrap()]).await;
    server.kill();
    let exported = kubemq(&["doctor", "export", "--data", server.data().to_str().unwrap(), "--channel", "t"]).await;
    let exported: Vec<i64> = shell::lines(&exported).iter().map(|line| line["time"].as_i64().unwrap()).collect();
    assert_eq!(exported, [&times.messages[..], &times.events].concat());

    clock.set(120);
    server.restart().await;
    assert_eq!(read_times(&server, 3).await, times);

    let data = directory.path().join("restored");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);
    let restored = Server::start_with(Options { data: Some(data), ..options(&clock) }).await;
    assert_eq!(read_times(&restored, 3).await, times);
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_find_the_first_match_after_the_clock_was_ahead() {
    let clock = wall_clock(0);
    let server = Server::start_with(options(&clock)).await;
    let mut kafka = Connection::open(&address(&server)).await;
    let client = Client::connect(&server.grpc()).await;
    create(&server, "t").await;
    create(&server, "quiet").await;

    let mut stored = Vec::new();
    for (seconds, name) in [(0, "t"), (3 * HOUR_SECONDS, "t"), (60, "t"), (60, "quiet"), (HOUR_SECONDS, "quiet")] {
        clock.set(seconds);
        stored.push(store(&server, name).await.0);
    }

    // Both have their first match at offset 1, but only `t` got a record while the clock was ahead.
    let seconds = stored[0] / 1_000 + HOUR_SECONDS / 2;
    clock.set(HOUR_SECONDS / 2);
    server.fill("marker", &["x"]).await;
    let search = json!({"from": browse(&server, "queues", "marker", &json!({})).await[0]["time"]});
    for name in ["t", "quiet"] {
        assert_eq!(kafka.offset(name, 0, seconds * 1_000).await, Ok(1), "{name}");

        let mut events = client.read(from(name, "reader", StartAtTime, seconds)).await;
        assert_eq!(events.next().await.sequence, 2, "{name}");

        for kind in ["events_store", "queues"] {
            assert_eq!(browse(&server, kind, name, &search).await[0]["sequence"], 2, "{kind} {name}");
        }
    }

    let greatest = kafka.call(9, &list_offsets_request("t", 0, MAX_TIMESTAMP)).await;
    assert_eq!(greatest.topics[0].partitions[0].timestamp, stored[1]);
}
