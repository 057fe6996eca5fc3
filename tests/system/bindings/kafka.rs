//! Guarantees: messages do not loop, even through another kind of broker; no record of a strict batch overtakes a rejected
//! one; and a crash of the Kafka driver loses no message and leaves the broker running.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use crate::servers::kafka::Kafka;
use crate::servers::line::FaultProxy;
use futures_util::future::join;
use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::{Client, Server, sleep, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{BindingsFile, endpoint, wait_for_bodies};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts a server that writes the queue `orders` to a topic, and reads that topic into the queue `back`.
async fn start(port: u16, back: &str) -> (Server, BindingsFile) {
    let file = BindingsFile::new(&bindings(port, back));
    let rule = r#"[{"kind": "queues", "pattern": "back", "dedupBy": "message_id", "dedupWindow": "1h"}]"#;
    let mut options = file.options();
    options.set(&[&format!("KUBEMQ_CHANNELS={rule}")]);
    (Server::start_with(options).await, file)
}

fn bindings(port: u16, back: &str) -> String {
    format!(
        "bindings:
  - name: out
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    target: {{kind: messaging.kafka, properties: {{brokers: '127.0.0.1:{port}', topic: orders}}}}
  - name: in
    source:
      kind: messaging.kafka
      properties:
        {{brokers: '127.0.0.1:{port}', topics: orders, consumer_group: g, initial_offset: oldest, session_timeout_ms: 6000}}
    target: {{kind: kubemq.queue, properties: {{channel: {back}}}}}
"
    )
}

/// Returns how many messages each binding has forwarded: `in`, then `out`.
fn forwarded(server: &Server) -> [u64; 2] {
    let (_, text) = http_get(&server.http(), "/bindings/stats").expect("a response");
    let all: Value = serde_json::from_str(&text).expect("valid JSON");
    [0, 1].map(|at| all[at]["response_count"].as_u64().unwrap_or(0))
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn message_returning_from_kafka_does_not_loop() {
    let kafka = Kafka::start().await;
    let (server, _file) = start(kafka.process.port, "orders").await;
    let client = Client::connect(&server.grpc()).await;
    let wait_for_counts = async |expected: [u64; 2]| {
        let what = format!("{expected:?}");
        wait_until(&what, Duration::from_secs(60), async || (forwarded(&server) == expected).then_some(())).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(forwarded(&server), expected, "no further messages loop");
    };
    client.send(message("orders", "from here")).await;
    wait_for_counts([1, 1]).await;
    // A record from another producer reaches the queue, and is written back to the topic once.
    kafka.write("orders", "none", "a:b\tkey\tfrom there");
    wait_for_counts([3, 2]).await;
    client.assert_empty("orders").await;
}

/// The records of a topic, as the numbers in their bodies, by partition and offset.
type Stored = BTreeMap<(String, u64), usize>;

/// Receives the records that a binding copies into `queue`, until there are `count` different numbers.
async fn read_back(client: &Client, queue: &str, count: usize, stored: &mut Stored) {
    wait_until(&format!("{count} records in {queue}"), TIMEOUT, async || {
        for message in client.receive(queue, 1000, 1).await.messages {
            let position = (message.tags["kafka.partition"].clone(), message.tags["kafka.offset"].parse().unwrap());
            stored.insert(position, String::from_utf8_lossy(&message.body).parse().unwrap());
        }
        (stored.values().collect::<BTreeSet<_>>().len() >= count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn no_record_of_a_strict_batch_overtakes_a_rejected_one() {
    const COUNT: usize = 900;
    const REJECTED: usize = 333;
    let kafka = Kafka::start().await;
    let brokers = format!("127.0.0.1:{}", kafka.process.port);
    let server = Server::start_with(Options { errors_expected: true, ..Options::default() }).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;

    for (topic, key_run) in [("keyless", None), ("keyed", Some(40))] {
        let numbered = |number: usize| {
            let key = key_run.map(|run| ("kafka.key".to_owned(), (number / run % 5).to_string()));
            // Kafka rejects a whole record batch if one timestamp is far in the future.
            let timestamp = (number == REJECTED).then(|| ("kafka.timestamp_ms".to_owned(), "9000000000000".to_owned()));
            QueueMessage { tags: key.into_iter().chain(timestamp).collect(), ..message(topic, number.to_string()) }
        };
        client.fill_with((0..COUNT).map(numbered)).await;

        let back = format!("{topic}.back");
        let from = json!({"brokers": brokers, "topics": topic, "consumer_group": topic, "initial_offset": "oldest"});
        let spec =
            json!({"source": {"kind": "messaging.kafka", "properties": from}, "target": endpoint("queue", &back)});
        api.ok("PUT", &format!("/bindings/{topic}-back"), &json!({"spec": spec})).await;
        let bind = async |on_error: &str| {
            let target = json!({"kind": "messaging.kafka", "properties": {"brokers": brokers, "topic": topic}});
            let spec = json!({"source": endpoint("queue", topic), "target": target, "on_error": on_error});
            api.ok("PUT", &format!("/bindings/{topic}"), &json!({"spec": spec})).await;
        };

        let mut stored = Stored::new();
        bind("block").await;
        read_back(&client, &back, REJECTED, &mut stored).await;
        api.get_when(&format!("/bindings/{topic}"), |binding| binding["status"]["state"] == "waiting").await;
        assert_eq!(stored.values().max(), Some(&(REJECTED - 1)), "{topic}");

        bind("dead_letter").await;
        wait_for_bodies(&api, &format!("{topic}.dead-letters"), &[&REJECTED.to_string()]).await;
        read_back(&client, &back, COUNT - 1, &mut stored).await;
        assert_eq!(stored.len(), COUNT - 1, "{topic}: a record was stored twice");

        let records: Vec<(&String, usize)> =
            stored.iter().map(|((partition, _), number)| (partition, *number)).collect();
        assert!(records.is_sorted(), "{topic}: a partition is out of order");
        let followers = records.windows(2).filter(|pair| pair[0].1 + 1 == pair[1].1).count();
        assert!(followers > COUNT / 2, "{topic}: only {followers} records share a partition with the previous one");
        if let Some(run) = key_run {
            let placements: BTreeSet<_> =
                records.iter().map(|(partition, number)| (number / run % 5, partition)).collect();
            assert_eq!(placements.len(), 5, "a key is in several partitions");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn strict_batches_skip_no_record_when_their_responses_are_lost() {
    const ROUND: usize = 500;
    let proxy = FaultProxy::to(0).await;
    let kafka = Kafka::behind_proxy(proxy.port).await;
    proxy.switch_to(kafka.proxied_port);

    let server = Server::start_with(Options { errors_expected: true, ..Options::default() }).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;

    // Only the producer goes through the proxy.
    let direct = format!("127.0.0.1:{}", kafka.process.port);
    let from = json!({"brokers": direct, "topics": "orders", "consumer_group": "back", "initial_offset": "oldest"});
    let spec = json!({"source": {"kind": "messaging.kafka", "properties": from}, "target": endpoint("queue", "back")});
    api.ok("PUT", "/bindings/back", &json!({"spec": spec})).await;

    let to = json!({"brokers": format!("127.0.0.1:{}", proxy.port), "topic": "orders"});
    let spec = json!({"source": endpoint("queue", "orders"), "target": {"kind": "messaging.kafka", "properties": to}});
    api.ok("PUT", "/bindings/orders", &json!({"spec": spec})).await;

    let keyed = |number: usize| QueueMessage {
        tags: [("kafka.key".to_owned(), "one".to_owned())].into(),
        ..message("orders", number.to_string())
    };
    let mut stored = Stored::new();

    // Single messages and batches have a producer each. Both need the topic's metadata before the proxy goes silent.
    client.fill_with([keyed(0)]).await;
    read_back(&client, "back", 1, &mut stored).await;
    client.fill_with((1..ROUND).map(keyed)).await;
    read_back(&client, "back", ROUND, &mut stored).await;

    for round in 1..4 {
        // Kafka stores a request, and its response never arrives.
        wait_for_bodies(&api, "orders", &[]).await;
        proxy.silence();
        client.fill_with((round * ROUND..(round + 1) * ROUND).map(keyed)).await;
        read_back(&client, "back", round * ROUND + 1, &mut stored).await;

        proxy.close_existing();
        proxy.open();
        read_back(&client, "back", (round + 1) * ROUND, &mut stored).await;
    }

    let mut seen = BTreeSet::new();
    let first_copies: Vec<usize> = stored.into_values().filter(|number| seen.insert(*number)).collect();
    assert_eq!(first_copies, (0..4 * ROUND).collect::<Vec<_>>());
}

/// Returns the ids of a server's child processes.
fn children(server: &Server) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.id())).expect("the server's threads");
    let lists = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok());
    lists.collect::<String>().split_whitespace().map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn killed_drivers_lose_nothing_and_none_outlives_the_broker() {
    let kafka = Kafka::start().await;
    let (mut server, _file) = start(kafka.process.port, "back").await;
    let client = Client::connect(&server.grpc()).await;
    let (mut missing, mut records, mut killed) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for round in 0..3 {
        let sent: Vec<String> = (0..2_000).map(|number| format!("{round}-{number}")).collect();
        client.fill("orders", sent.clone()).await;
        missing.extend(sent);
        let drivers = wait_until("two new drivers", TIMEOUT, async || {
            let drivers = children(&server);
            (drivers.len() == 2 && !drivers.iter().any(|id| killed.contains(id))).then_some(drivers)
        });
        let drivers = drivers.await;
        // The kill comes after this round's first message has returned, and usually before its last one.
        let goal = if round < 2 { missing.len() - 1 } else { 0 };
        wait_until("the messages to return", TIMEOUT, async || {
            for message in client.receive("back", if goal == 0 { 1_000 } else { 100 }, 1).await.messages {
                missing.remove(&*String::from_utf8_lossy(&message.body));
                assert!(records.insert(message.message_id), "`dedupBy` must store each record once");
            }
            (missing.len() <= goal).then_some(())
        })
        .await;
        if round < 2 {
            assert!(Command::new("kill").arg("-KILL").args(&drivers).status().expect("kill").success());
        }
        killed = drivers;
    }
    server.kill();
    let is_running = |id: &String| std::fs::read_link(format!("/proc/{id}/exe")).is_ok();
    wait_until("the drivers to exit", TIMEOUT, async || (!killed.iter().any(is_running)).then_some(())).await;
}

/// Passes the connection check, and then sends a response at which librdkafka aborts.
async fn crash_clients(listener: TcpListener) {
    while let Ok((mut client, _)) = listener.accept().await {
        let Ok(size) = client.read_u32().await else { continue };
        let mut request = vec![0; size as usize];
        client.read_exact(&mut request).await.ok();
        let is_check = request.ends_with(&[0xff, 0xff]);
        let body = if is_check { [0, 0, 0, 0, 0, 1, 0, 18, 0, 0, 0, 3] } else { [0; 12] };
        client.write_all(&[&[0, 0, 0, 16], &request[4..8], &body].concat()).await.ok();
    }
}

#[tokio::test]
#[ignore = "needs the Kafka driver: tests/services"]
async fn response_that_crashes_the_driver_is_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (server, _file) = start(listener.local_addr().expect("an address").port(), "back").await;
    let (client, api) = (Client::connect(&server.grpc()).await, Api::of(&server));
    client.send(message("orders", "kept")).await;
    let has_crashed = |it: &Value| it["status"]["error"].to_string().contains("driver ended (signal");
    tokio::select! {
        () = crash_clients(listener) => panic!("the listener failed"),
        _ = join(api.get_when("/bindings/in", has_crashed), api.get_when("/bindings/out", has_crashed)) => {}
    }
    assert_eq!(bodies(&client.take("orders", 1).await), ["kept"]);
}
