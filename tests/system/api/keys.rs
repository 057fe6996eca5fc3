//! Guarantee: an operator sees the keys of a queue and what holds back its messages, and can pause one key. A queue that
//! is only limited is not reported as stuck, and autoscalers do not count what more consumers could not get.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, get, message, shell, wait_until};
use serde_json::{Value, json};

use crate::delivery::job_queues::{Worker, send_jobs, set_rule};

const NO_BODY: &Value = &Value::Null;
const QUEUE: &str = "/channels/queues/q";
const KEYS: &str = "/channels/queues/q/keys";

fn fields(value: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| value[name].clone()).collect()
}

fn rows(page: &Value, names: &[&str]) -> Value {
    page["items"].as_array().unwrap().iter().map(|item| fields(item, names)).collect()
}

/// Returns the status of each message, with what limits it.
async fn statuses(api: &Api) -> Value {
    rows(&api.ok("POST", &format!("{QUEUE}/browse"), &json!({})).await, &["status", "limitedBy"])
}

/// Waits for the numbers of ready, in-flight and limited messages.
async fn wait_for_counts(api: &Api, expected: [u64; 3]) -> Value {
    api.get_when(QUEUE, |queue| fields(queue, &["ready", "inFlight", "limited"]) == json!(expected)).await
}

/// Checks the number that each of KEDA's two scalers reads.
async fn assert_workload(server: &Server, expected: u64) {
    assert_eq!(Api::of(server).get(&format!("{QUEUE}/backlog")).await["backlog"], expected);

    let client = Client::connect(&server.grpc()).await;
    let response =
        client.manage("list-channels", &[("channel_type", "queues"), ("channel_search", "q")]).await.unwrap();
    let listed: Vec<Value> = serde_json::from_slice(&response.body).unwrap();
    let queue = listed.iter().find(|channel| channel["name"] == "q").unwrap();
    assert_eq!(queue["outgoing"]["waiting"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_lists_the_keys_and_tells_which_limit_is_reached() {
    let cluster = Cluster::start().await;
    set_rule(&cluster.nodes, "q", &json!({"fairBy": "tags.tenant", "maxInFlightPerKey": 1, "maxInFlight": 2})).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    send_jobs(follower, "q", &["acme1", "acme2", "acme3", "zeta1", "zeta2", "1"]).await;

    let mut worker = Worker::connect(follower, "q").await;
    worker.take_expected("acme1").await;
    worker.take_expected("zeta1").await;

    for node in &cluster.nodes {
        let api = Api::of(node);
        wait_for_counts(&api, [0, 2, 4]).await;
        assert_workload(node, 2).await;

        let page = api.get(KEYS).await;
        let per_key = "max_in_flight_per_key";
        let expected = json!([["acme", 3, 1, per_key], ["zeta", 2, 1, per_key], ["", 1, 0, "max_in_flight"]]);
        assert_eq!(rows(&page, &["key", "backlog", "inFlight", "limitedBy"]), expected);
        assert_eq!(page["items"][0]["oldestAt"], api.get(&format!("{QUEUE}/messages/1")).await["time"]);

        let expected = json!([
            ["in_flight", null],
            ["limited", per_key],
            ["limited", per_key],
            ["in_flight", null],
            ["limited", per_key],
            ["limited", "max_in_flight"],
        ]);
        assert_eq!(statuses(&api).await, expected);
    }

    wait_until("the leader's metrics", WAIT_TIMEOUT, async || {
        let sum = |name| cluster.nodes.iter().map(|node| node.metric(name)).sum::<f64>();
        (["kubemq_messages_limited", "kubemq_queue_limited"].map(sum) == [4.0, 1.0]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_paused_key_stays_paused_until_it_is_resumed_by_name() {
    let mut server = Server::start().await;
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant"})).await;
    send_jobs(&server, "q", &["acme1", "zeta1", "zeta2", "1"]).await;
    for key in ["acme", "", "no messages & yet"] {
        server.manage(&["queues", "pause", "q", "--queue-key", key]).await;
    }
    server.manage(&["queues", "resume", "q"]).await;

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    assert_eq!(fields(&wait_for_counts(&api, [2, 0, 2]).await, &["paused", "pausedKeys"]), json!([false, 3]));
    assert_eq!(server.metric("kubemq_queue_paused_keys"), 3.0);
    assert_workload(&server, 2).await;

    let paused = json!(["limited", "key_pause"]);
    assert_eq!(statuses(&api).await, json!([paused, ["ready", null], ["ready", null], paused]));
    let listed = shell::lines(&shell::run(&server, &["queues", "keys", "q"], "").await);
    let last: Vec<Value> = listed[2..].iter().map(|key| fields(key, &["key", "backlog", "paused"])).collect();
    assert_eq!(json!(last), json!([["no messages & yet", 0, true], ["zeta", 2, false]]));

    let mut worker = Worker::connect(&server, "q").await;
    worker.take_expected("zeta1").await;
    worker.take_expected("zeta2").await;
    worker.assert_gets_nothing().await;
    server.manage(&["queues", "resume", "q", "--queue-key", "acme"]).await;
    worker.take_expected("acme1").await;

    let records = api.get("/audit?search=acme").await;
    let changes = json!([["channel.resume", {"key": "acme"}], ["channel.pause", {"key": "acme"}]]);
    assert_eq!(rows(&records, &["action", "details"]), changes);
    assert_eq!(rows(&api.get("/audit?search=channel.keys").await, &["action"]), json!([["channel.keys"]]));

    api.ok("DELETE", QUEUE, NO_BODY).await;
    send_jobs(&server, "q", &["2"]).await;
    Worker::connect(&server, "q").await.take_expected("2").await;
}

#[tokio::test]
async fn waits_are_shown_and_a_resume_ends_them() {
    let server = Server::start().await;
    let api = Api::of(&server);
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant"})).await;
    send_jobs(&server, "q", &["acme1", "acme2", "zeta1", "other1"]).await;

    let mut worker = Worker::connect(&server, "q").await;
    for (body, name) in [("acme1", "q..key.1h"), ("zeta1", "q..after.1h")] {
        let job = worker.take_expected(body).await;
        worker.requeue(&job, name).await;
    }
    assert_eq!(wait_for_counts(&api, [1, 0, 2]).await["waitUntil"], Value::Null);
    assert_workload(&server, 1).await;

    let of_key = json!(["limited", "key_wait"]);
    let of_message = json!(["backing_off", "message_wait"]);
    assert_eq!(statuses(&api).await, json!([of_key, of_key, of_message, ["ready", null]]));
    let key = api.get(&format!("{KEYS}?key=acme")).await["items"][0].take();
    assert!(key["waitUntil"].as_str() > key["oldestAt"].as_str(), "{key}");
    assert_eq!(api.get(&format!("{QUEUE}/messages/2")).await["nextAttemptAt"], key["waitUntil"]);

    let job = worker.take_expected("other1").await;
    worker.requeue(&job, "q..all.1h").await;
    assert!(wait_for_counts(&api, [0, 0, 3]).await["waitUntil"].is_string());
    assert_workload(&server, 0).await;
    assert_eq!(server.metric("kubemq_queue_limited"), 1.0);
    let output = shell::run(&server, &["queues", "keys", "q"], "").await;
    assert!(String::from_utf8_lossy(&output.stderr).contains("the whole queue waits until"), "{output:?}");

    server.manage(&["queues", "resume", "q", "--queue-key", "acme"]).await;
    let of_queue = json!(["limited", "queue_wait"]);
    assert_eq!(statuses(&api).await, json!([of_queue, of_queue, of_message, of_queue]));

    server.manage(&["queues", "resume", "q"]).await;
    wait_for_counts(&api, [4, 0, 0]).await;
    worker.take_expected("acme1").await;
}

#[tokio::test]
async fn a_rate_is_named_and_counts_as_the_cause_while_a_consumer_waits() {
    let server = Server::start().await;
    let api = Api::of(&server);
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant", "maxDeliveryRatePerKey": "1/h"})).await;
    send_jobs(&server, "q", &["acme1", "acme2", "acme3", "acme4"]).await;
    assert_eq!(server.metric("kubemq_queue_limited"), 0.0, "the queue lacks a consumer");

    let mut worker = Worker::connect(&server, "q").await;
    let job = worker.take_expected("acme1").await;
    worker.ack(&job).await;
    wait_for_counts(&api, [1, 0, 2]).await;
    assert_workload(&server, 1).await;
    assert_eq!(statuses(&api).await[0], json!(["limited", "max_delivery_rate_per_key"]));

    let idle = Client::connect(&server.grpc()).await.downstream().await;
    idle.send(get("q", 1, 120_000)).await;
    wait_until("the queue to count as limited", WAIT_TIMEOUT, async || {
        (server.metric("kubemq_queue_limited") == 1.0).then_some(())
    })
    .await;

    let table = server.manage(&["queues", "keys", "q", "--output", "table"]).await;
    assert!(table.contains("maxDeliveryRatePerKey"), "{table}");
}

#[tokio::test]
async fn a_lease_is_in_flight_once_with_or_without_a_stream() {
    let server = Server::start().await;
    let api = Api::of(&server);
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant", "lease": "1h"})).await;
    send_jobs(&server, "q", &["acme1", "acme2", "acme3"]).await;

    let request = json!({"ClientID": "curl", "Channel": "q", "MaxNumberOfMessages": 1, "WaitTimeSeconds": 60});
    Rest::new(server.rest()).post("/queue/receive", &request).await.data();
    wait_for_counts(&api, [2, 1, 0]).await;
    let leased = api.get(&format!("{QUEUE}/messages/1")).await;
    assert_eq!(leased["status"], "in_flight");
    assert!(leased["leaseUntil"].as_str() > leased["time"].as_str(), "{leased}");

    let mut worker = Worker::connect(&server, "q").await;
    worker.take_expected("acme2").await;
    wait_for_counts(&api, [1, 2, 0]).await;
    assert_eq!(api.get(KEYS).await["items"][0]["inFlight"], 2);
    assert_eq!(shell::lines(&shell::run(&server, &["queues", "list"], "").await)[0]["in_flight"], 2);
}

#[tokio::test]
async fn many_keys_are_listed_in_pages_and_add_no_metrics() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    set_rule([&server], "q", &json!({"orderBy": "tags.k", "maxDeliveryRatePerKey": "1/s"})).await;

    // These are more than one turn of a scan.
    let keyed = |key: String| QueueMessage { tags: [("k".to_owned(), key)].into(), ..message("q", "job") };
    for thousand in 0..20 {
        client.fill_with((0..1000).map(|number| keyed(format!("tenant-{thousand}-{number}")))).await;
    }
    client.fill_with(["tenant-19-1", "tenant-19-1", "tenant-0-0"].map(|key| keyed(key.to_owned()))).await;
    client.fill_with([keyed("k".repeat(1025))]).await;

    let first = api.get(&format!("{KEYS}?limit=1")).await;
    assert_eq!(first["total"], 20_001);
    assert_eq!(rows(&first, &["key", "backlog"]), json!([["tenant-19-1", 3]]));
    let second = api.get(&format!("{KEYS}?limit=1&cursor={}", first["next"].as_str().unwrap())).await;
    assert_eq!(rows(&second, &["key", "backlog"]), json!([["tenant-0-0", 2]]));

    assert_eq!(
        rows(&api.get(&format!("{KEYS}?key=tenant-7-7")).await, &["key", "backlog"]),
        json!([["tenant-7-7", 1]])
    );
    assert_eq!(api.get(&format!("{KEYS}?key=unknown")).await["items"], json!([]));
    assert_eq!(shell::lines(&shell::run(&server, &["queues", "keys", "q", "--limit", "3"], "").await).len(), 3);

    api.get_when(QUEUE, |queue| fields(queue, &["ready", "behindKey", "limited"]) == json!([20_001, 3, 0])).await;
    assert!(!http_get(&server.http(), "/metrics").unwrap().1.contains("tenant-"));
}

#[tokio::test]
async fn messages_from_before_the_rule_are_listed_together() {
    let server = Server::start().await;
    let api = Api::of(&server);
    send_jobs(&server, "q", &["acme1", "zeta1", "zeta2"]).await;
    assert_eq!(api.get(KEYS).await["items"], json!([]));

    let mut worker = Worker::connect(&server, "q").await;
    worker.take_expected("acme1").await;
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant", "maxInFlightPerKey": 1})).await;
    send_jobs(&server, "q", &["acme2"]).await;

    let page = api.get(KEYS).await;
    let expected = json!([[null, true, 3, 1, null], ["acme", false, 1, 0, null]]);
    assert_eq!(rows(&page, &["key", "keyless", "backlog", "inFlight", "limitedBy"]), expected);
    assert_eq!(page["items"][0]["oldestAt"], api.get(&format!("{QUEUE}/messages/1")).await["time"]);

    let table = server.manage(&["queues", "keys", "q", "--output", "table"]).await;
    assert!(table.contains("(no key assigned)"), "{table}");
}

#[tokio::test]
async fn a_key_that_is_too_long_to_be_listed_can_be_paused() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let key = "k".repeat(5000);
    let job = format!("{key}1");
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant"})).await;
    send_jobs(&server, "q", &["acme1"]).await;

    server.manage(&["queues", "pause", "q", "--queue-key", &key]).await;
    let expected = json!([[null, 0, true], ["acme", 1, false]]);
    assert_eq!(rows(&api.get(KEYS).await, &["key", "backlog", "paused"]), expected);

    send_jobs(&server, "q", &[&job]).await;
    let mut worker = Worker::connect(&server, "q").await;
    worker.take_expected("acme1").await;
    worker.assert_gets_nothing().await;

    server.manage(&["queues", "resume", "q", "--queue-key", &key]).await;
    worker.take_expected(&job).await;
}

#[tokio::test]
async fn a_pause_that_would_hold_back_nothing_is_rejected() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let pause = async |key: &str| api.problem("POST", &format!("{QUEUE}/pause?key={key}"), NO_BODY).await;
    assert_eq!(api.problem("GET", KEYS, NO_BODY).await.0, 404);
    assert_eq!(api.problem("GET", "/channels/events_store/q/keys", NO_BODY).await, (422, "kind".into()));

    send_jobs(&server, "q", &["acme1"]).await;
    assert_eq!(pause("acme").await, (422, "key".into()));

    set_rule([&server], "q", &json!({"orderBy": "tags.tenant"})).await;
    assert_eq!(pause("").await, (422, "key".into()));
    assert_eq!(fields(&api.get(QUEUE).await, &["paused", "pausedKeys"]), json!([false, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_wait_for_the_upgrade_but_a_queue_can_be_resumed() {
    let cluster = Cluster::start_with(&Options::of(&["CLUSTER_PROTOCOL=8"])).await;
    let api = Api::of(&cluster.nodes[0]);
    set_rule(&cluster.nodes, "q", &json!({"orderBy": "tags.tenant"})).await;
    send_jobs(&cluster.nodes[0], "q", &["acme1"]).await;

    assert_eq!(api.problem("GET", KEYS, NO_BODY).await.0, 503);
    assert_eq!(api.problem("POST", &format!("{QUEUE}/pause?key=acme"), NO_BODY).await.0, 503);

    api.ok("POST", &format!("{QUEUE}/pause"), NO_BODY).await;
    assert_eq!(statuses(&api).await, json!([["ready", "queue_pause"]]));
    assert_eq!(api.ok("POST", &format!("{QUEUE}/resume"), NO_BODY).await["paused"], false);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_queue_lacks_consumers_only_if_one_could_get_a_message() {
    let clock = kubemq_tests::shim::wall_clock(-3600);
    let mut server = Server::start_with(Options { environment: clock.environment(), ..Options::default() }).await;
    for queue in ["limited", "paused"] {
        set_rule([&server], queue, &json!({"fairBy": "tags.tenant", "maxInFlight": 1})).await;
        send_jobs(&server, queue, &["acme1", "acme2"]).await;
    }
    server.manage(&["queues", "pause", "paused", "--queue-key", "acme"]).await;

    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    clock.set(0);
    server.restart().await;

    // Cluster time catches up with the clock only with the next entry.
    let has_finding = |overview: &Value| overview["problems"].to_string().contains("no_consumers");
    let overview = Api::of(&server).get_when("/overview", has_finding).await;
    let of_queues = overview["problems"].as_array().unwrap().iter().filter(|problem| problem["kind"] == "queues");
    let found: Value = of_queues.map(|problem| fields(problem, &["code", "subject"])).collect();
    assert_eq!(found, json!([["no_consumers", "limited"]]));
    assert_eq!(fields(&overview["totals"], &["ready", "limited"]), json!([1, 3]));
}
