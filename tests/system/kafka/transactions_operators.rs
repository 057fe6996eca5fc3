//! Guarantee: operators see open transactions and what waits behind them, and can abort one. None of their tools shows a
//! record that is not committed.

use kubemq_tests::api::Api;
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Server, shell};
use serde_json::{Value, json};

use super::connection::Connection;
use super::error_codes::PRODUCER_FENCED;
use super::raw::*;
use super::security::{logged_in, plain, token, with_policy};
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use super::{KafkaCluster, address, start};
use crate::api::browse::column;
use crate::api::finding::Tail;

const ABORT: &str = "/transactions/abort";
const ORDERS: &str = "/channels/events_store/orders";

fn problems<'a>(overview: &'a Value, code: &str) -> Vec<&'a Value> {
    overview["problems"].as_array().unwrap().iter().filter(|problem| problem["code"] == code).collect()
}

/// Begins a transaction with records in one partition of `orders`.
async fn begin(address: &str, id: &str, partition: i32, values: &[&str]) -> Producer {
    let mut producer = Producer::init(address, id, LONG_TIMEOUT_MS).await;
    producer.send("orders", partition, values).await;
    producer
}

#[tokio::test]
async fn a_follower_lists_and_aborts_transactions_with_any_id() {
    let KafkaCluster { cluster, addresses, _reserved_ports } = KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let api = Api::of(follower);
    let mut kafka = Connection::open(&addresses[leader]).await;
    kafka.create("orders", 2).await;
    kafka.create("input", 1).await;

    let longest = "é".repeat(128);
    let ids = ["team/app 1?#%2F", "..", "-x", &longest];
    let mut producers = Vec::new();
    for id in ids {
        producers.push(begin(&addresses[leader], id, 0, &[id]).await);
    }
    producers[0].send("orders", 1, &["a", "b"]).await;
    producers[0].send_offset("billing", "input", 0).await;

    let first = api.get("/transactions?limit=3").await;
    let second = api.get(&format!("/transactions?limit=3&cursor={}", first["next"].as_str().unwrap())).await;
    assert_eq!(column(&first, "transactionalId"), json!(ids[..3]));
    assert_eq!(column(&second, "transactionalId"), json!(ids[3..]));
    assert!(first["total"] == 4 && second["next"].is_null(), "{first} {second}");

    let oldest = &first["items"][0];
    assert_eq!(oldest["topics"], json!([{"name": "orders", "partitions": [0, 1], "records": 3}]));
    assert_eq!(oldest["groups"], json!(["billing"]));
    assert!(oldest["records"] == 3 && oldest["timeoutMs"] == LONG_TIMEOUT_MS, "{oldest}");
    assert_eq!(column(&api.get("/transactions?topic=input").await, "transactionalId"), json!(ids[..1]));
    assert!(follower.manage(&["transactions", "list"]).await.contains("orders:0,1"));

    assert_eq!(follower.metric("kubemq_transactions_open"), 4.0);
    assert!(follower.metric("kubemq_transaction_oldest_age_seconds") > 0.0);

    // None of these may abort anything.
    follower.manage(&["transactions", "abort", ids[0], "--dry-run"]).await;
    printed(&shell::run(follower, &["transactions", "abort", "unknown"], "").await, 1);
    assert_eq!(api.problem("POST", ABORT, &json!({"transactionalId": ids[0], "firstEntry": 1})).await.0, 409);
    for invalid in [String::new(), format!("{longest}x")] {
        assert_eq!(api.problem("POST", ABORT, &json!({"transactionalId": invalid})).await.0, 422);
    }
    let remote = api.with_header("X-Forwarded-For", "192.0.2.1");
    assert_eq!(remote.problem("POST", ABORT, &json!({"transactionalId": ids[0]})).await.0, 403);
    assert_eq!(column(&remote.get("/transactions").await, "canAbort"), json!([false, false, false, false]));

    kafka.produce("orders", 0, batch_of(&["plain"])).await.unwrap();
    for (id, producer) in ids.iter().zip(&mut producers) {
        printed(&kubemq(&["transactions", "abort", "--management", &follower.http(), "--", id]).await, 0);
        assert_eq!(producer.end(true).await, PRODUCER_FENCED, "{id}");
    }

    assert_eq!(kafka.read_committed("orders", 0).await, ["plain"]);
    assert_eq!(kafka.committed("billing", "input", 0).await, -1);
    assert_eq!(api.get("/transactions").await["items"], json!([]));
    assert_eq!(api.problem("POST", ABORT, &json!({"transactionalId": ids[0]})).await.0, 404);

    let audit = api.get("/audit?search=transaction.abort").await;
    assert_eq!(column(&audit, "target"), ids.iter().rev().map(|id| format!("transactions/{id}")).collect::<Value>());
    assert_eq!(audit["items"][3]["details"]["records"], 3);

    let (_, metrics) = http_get(&follower.http(), "/metrics").unwrap();
    for line in [
        "kubemq_transactions_open 0",
        "kubemq_transaction_oldest_age_seconds 0",
        "kubemq_transactions_total{outcome=\"by_operator\"} 4",
        "kubemq_transactions_total{outcome=\"committed\"} 0",
        "kubemq_transactional_ids 4",
    ] {
        assert!(metrics.lines().any(|other| other == line), "{line}");
    }
}

#[tokio::test]
async fn a_caller_sees_and_aborts_a_transaction_by_its_rights_to_all_its_topics() {
    let policy = r#"[{"ClientID": "owner", "Channel": "orders|secret", "EventsStore": true, "Read": true, "Write": true},
                     {"ClientID": "neighbor", "Channel": "orders", "EventsStore": true, "Read": true, "Write": true},
                     {"ClientID": "reader", "Channel": "orders|secret", "EventsStore": true, "Read": true}]"#;
    let server = Server::start_with(with_policy(policy, &[])).await;
    let api = |client: &str| Api::of(&server).with_header("Authorization", &format!("Bearer {}", token(client, 600)));
    let connect = async || logged_in(&server, plain("owner", &token("owner", 600))).await;
    for topic in ["orders", "secret"] {
        connect().await.create(topic, 1).await;
    }

    let mut shared = Producer::init_on(connect().await, "shared", LONG_TIMEOUT_MS).await;
    shared.send("orders", 0, &["a"]).await;
    shared.send_offset("hidden-group", "secret", 0).await;
    let mut private = Producer::init_on(connect().await, "private", LONG_TIMEOUT_MS).await;
    private.send("orders", 0, &["b"]).await;
    private.send("secret", 0, &["c"]).await;

    let neighbor = api("neighbor");
    let seen = neighbor.get("/transactions").await;
    assert_eq!(column(&seen, "transactionalId"), json!(["shared"]));
    assert!(seen["total"] == 1 && seen["items"][0]["groups"] == json!([]), "{seen}");
    assert_eq!(neighbor.problem("GET", "/transactions?topic=secret", &Value::Null).await.0, 403);
    assert_eq!(column(&api("reader").get("/transactions").await, "canAbort"), json!([false, false]));

    let request = json!({"transactionalId": "private"});
    for path in [ABORT, "/transactions/abort?dryRun"] {
        assert_eq!(neighbor.problem("POST", path, &request).await.0, 404);
        assert_eq!(api("reader").problem("POST", path, &request).await.0, 403);
    }
    assert_eq!(api("owner").ok("POST", ABORT, &request).await["records"], 2);
    assert_eq!(shared.end(true).await, 0);
}

/// It waits 30 seconds for the transaction to become old.
#[tokio::test]
async fn readers_that_wait_behind_an_old_transaction_are_named() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    kafka.produce("orders", 1, batch_of(&["before"])).await.unwrap();

    let end = |channel: &str| json!({"kind": "kubemq.events-store", "properties": {"channel": channel}});
    api.ok("PUT", "/bindings/copy", &json!({"spec": {"source": end("orders"), "target": end("copies")}})).await;
    api.get_when("/bindings/copy", |binding| binding["status"]["state"] == "running").await;
    let mut subscriber = client.read(from_first("orders", "shop")).await;
    subscriber.next().await;
    kafka.join_alone("joined", "orders", &[0, 1]).await;

    kafka.create("input", 1).await;
    let mut producer = begin(&address(&server), "stuck/1", 1, &["open"]).await;
    producer.send_offset("billing", "input", 0).await;
    kafka.produce("orders", 1, batch_of(&["behind"])).await.unwrap();
    for (group, offset) in [("behind", 0), ("waiting", 1), ("uncommitted-reader", 3)] {
        assert_eq!(kafka.commit(&Member::outside(group), "orders", 1, offset).await, 0);
    }

    // A stalled machine may have let the transaction grow old already.
    let early = api.get("/overview").await;
    let is_young = api.get("/transactions").await["items"][0]["ageMs"].as_u64() < Some(30_000);
    assert!(!is_young || !early["problems"].to_string().contains("stuck/1"), "{early}");

    let is_reported =
        |overview: &Value| ["transaction_blocking", "binding_waiting"].map(|it| problems(overview, it).len());
    let overview = api.get_when("/overview", |overview| is_reported(overview) == [2, 1]).await;
    let about = |topic| *problems(&overview, "transaction_blocking").iter().find(|it| it["subject"] == topic).unwrap();
    let expected = "In input, a consumer that joins group billing has to wait behind the transaction \"stuck/1\"";
    assert!(about("input")["summary"].as_str().unwrap().starts_with(expected), "{overview}");

    let found = about("orders");
    let expected = "In orders, client bindings-copy, client shop, group joined and 1 more wait behind the transaction \
                    \"stuck/1\", which has been open for ";
    assert!(found["summary"].as_str().unwrap().starts_with(expected), "{found}");
    assert!(found["advice"].as_str().unwrap().contains("kubemq transactions abort"), "{found}");
    assert_eq!(problems(&overview, "binding_waiting")[0]["advice"], found["advice"]);

    let status = &api.get("/bindings/copy").await["status"];
    assert!(status["state"] == "waiting" && status["error"].as_str().unwrap().contains("stuck/1"), "{status}");
    assert!(server.manage(&["bindings", "list"]).await.contains("stuck/1"));

    let older_route: Value = serde_json::from_str(&http_get(&server.http(), "/bindings").unwrap().1).unwrap();
    assert!(older_route[0]["state"] == "waiting" && older_route[0]["ready"] == false, "{older_route}");
    assert_eq!(server.metric("kubemq_bridges_ready"), 0.0);

    api.ok("POST", ABORT, &json!({"transactionalId": "stuck/1"})).await;

    assert_eq!(subscriber.next().await.body, "behind");
    assert_eq!(is_reported(&api.get("/overview").await), [0, 0]);
    assert_eq!(api.get("/bindings/copy").await["status"]["state"], "running");
    assert_eq!(server.metric("kubemq_bridges_ready"), 1.0);
}

#[tokio::test]
async fn searches_stop_at_an_open_transaction_and_count_what_waits() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    let search = async |route: &str, request: Value| api.ok("POST", &format!("{ORDERS}/{route}"), &request).await;

    kafka.produce("orders", 0, batch_of(&["1"])).await.unwrap();
    assert_eq!(begin(&address(&server), "aborted", 0, &["2"]).await.end(false).await, 0);
    kafka.produce("orders", 0, batch_of(&["3"])).await.unwrap();
    let mut open = begin(&address(&server), "open", 1, &["4"]).await;
    kafka.produce("orders", 0, batch_of(&["5"])).await.unwrap();

    for route in ["browse", "export"] {
        for (reverse, bodies) in [(false, ["1", "3"]), (true, ["3", "1"])] {
            let page = search(route, json!({"reverse": reverse})).await;
            assert_eq!(column(&page, "body"), json!(bodies), "{route}");
            assert!(page["scanned"] == 2 && page["withheld"] == 2 && page["next"].is_null(), "{page}");
        }
        assert!(server.manage(&["events_store", route, "orders"]).await.contains("left out 2 events"), "{route}");
    }
    for (sequence, status) in [(2, 404), (4, 409), (5, 409), (6, 404)] {
        assert_eq!(api.problem("GET", &format!("{ORDERS}/messages/{sequence}"), &Value::Null).await.0, status);
    }

    // Lags leave aborted records out, and a reset to the end does not skip the open ones.
    kafka.wait_for_coordinator("billing").await;
    assert_eq!(kafka.commit(&Member::outside("billing"), "orders", 0, 0).await, 0);
    let topic = api.get(&format!("{ORDERS}/partitions")).await;
    assert!(topic["partitions"][0]["records"] == 3 && topic["groups"][0]["lag"] == 3, "{topic}");
    let reset = api.ok("PUT", &format!("{ORDERS}/subscribers/group/billing"), &json!({"to": "last"})).await;
    assert!(reset["before"]["lag"] == 3 && reset["after"]["lag"] == 1, "{reset}");

    // An export keeps the end that it had on its first page.
    let first = search("export", json!({"limit": 1})).await;
    assert_eq!(open.end(true).await, 0);
    let rest = search("export", json!({"cursor": first["next"]})).await;
    assert!(column(&rest, "body") == json!(["3"]) && rest["next"].is_null() && rest["unreadable"] == 0, "{rest}");

    let all = search("browse", json!({})).await;
    assert!(column(&all, "body") == json!(["1", "3", "4", "5"]) && all["withheld"] == 0, "{all}");
}

#[tokio::test]
async fn a_tail_shows_committed_events_and_takes_no_abort_for_lag() {
    let server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    let mut tail = Tail::open(&server, "events_store/orders", &json!({})).await;

    // The first update is full before the aborted records, which outnumber the lag that a tail tolerates.
    let mut committed = begin(&address(&server), "committed", 0, &["kept"; 150]).await;
    assert_eq!(begin(&address(&server), "aborted", 0, &["gone"; 1100]).await.end(false).await, 0);
    let mut open = begin(&address(&server), "open", 0, &["gone"]).await;
    kafka.produce("orders", 0, batch_of(&["last"])).await.unwrap();

    assert_eq!(committed.end(true).await, 0);
    assert_eq!(tail.take(150).await, ["orders kept"; 150]);

    assert_eq!(open.end(false).await, 0);
    assert_eq!(tail.take(1).await, ["orders last"]);
}

#[tokio::test]
async fn doctor_leaves_out_and_counts_the_records_of_open_transactions() {
    let mut server = start(&[]).await;
    let address = address(&server);
    Connection::open(&address).await.create("orders", 2).await;

    assert_eq!(begin(&address, "aborted", 0, &["1"]).await.end(false).await, 0);
    let mut open = begin(&address, "open", 0, &["2", "3"]).await;
    assert_eq!(begin(&address, "committed", 0, &["4"]).await.end(true).await, 0);
    open.send("orders", 1, &["5"]).await;
    assert!(Client::connect(&server.grpc()).await.store_event(stored("orders", "6")).await.sent);
    server.stop().await;

    let data = server.data();
    let data = data.to_str().unwrap();
    let report = printed(&kubemq(&["doctor", "--files-only", "--data", data]).await, 0);
    assert!(report.contains("with 2 messages") && report.contains("3 records of open transactions"), "{report}");

    let export = kubemq(&["doctor", "export", "--data", data, "--channel", "orders"]).await;
    assert!(printed(&export, 0).contains("left out 3 records of open transactions"));
    assert_eq!(shell::lines(&export).iter().map(|line| &line["sequence"]).collect::<Vec<_>>(), [4, 6]);
}
