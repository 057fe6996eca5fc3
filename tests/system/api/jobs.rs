//! Guarantee: a job handles each matching message exactly once and counts exactly, also through failovers.

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy, QueuesDownstreamRequestType as Kind};
use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, bodies, message_with};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Client, connected, get, message, now, settle, wait_until};
use serde_json::{Value, json};

use super::browse::column;

/// Sends messages that become dead letters in `dead` at their first nack.
async fn send_poison(client: &Client, queue: &str, numbers: std::ops::Range<usize>) {
    let policy = QueueMessagePolicy {
        expiration_seconds: 3600,
        max_receive_count: 1,
        max_receive_queue: "dead".into(),
        ..Default::default()
    };
    for batch in numbers.collect::<Vec<_>>().chunks(1000) {
        let messages = batch.iter().map(|number| message_with(queue, number.to_string(), policy.clone()));
        assert!(!client.batch(messages).await.have_errors);
    }
}

async fn nack(client: &Client, queue: &str, mut count: usize) {
    let mut stream = client.downstream().await;
    while count > 0 {
        let response = stream.get(get(queue, count.min(1000) as i32, 5000)).await;
        assert!(!response.messages.is_empty(), "{count} messages are missing from {queue}");
        count -= response.messages.len();
        stream.send(settle(Kind::NAckAll, &response.transaction_id)).await;
    }
    // The response to a get follows the settlements before it.
    stream.get(get("unused", 1, 1)).await;
}

fn path(job: &Value) -> String {
    format!("/jobs/{}", job["id"].as_str().unwrap())
}

async fn run(api: &Api, job: Value) -> Value {
    api.get_when(&path(&api.ok("POST", "/jobs", &job).await), |job| job["finishedAt"].is_string()).await
}

fn counts(job: &Value) -> Value {
    json!([job["state"], job["total"], job["scanned"], job["done"], job["skipped"]])
}

#[tokio::test]
async fn dead_letters_return_to_their_origins_with_their_policies() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    for (queue, numbers) in [("a", 0..2), ("b", 2..3)] {
        send_poison(&client, queue, numbers.clone()).await;
        nack(&client, queue, numbers.len()).await;
    }
    let tags = [("x-source", "b"), ("x-error", "status 400")].map(|(name, value)| (name.into(), value.into())).into();
    client.fill_with([QueueMessage { tags, ..message("dead", "from a binding") }, message("dead", "stray")]).await;
    let moved = run(&api, json!({"action": "move", "channel": "dead", "to": "parked"})).await;
    assert_eq!(counts(&moved), json!(["done", 5, 5, 5, 0]));
    let letters = api.ok("POST", "/channels/queues/parked/browse", &Value::Null).await;
    assert_eq!(column(&letters, "origin"), json!(["a", "a", "b", "b", null]));
    let limit = "receive limit of 1 reached";
    assert_eq!(column(&letters, "reason"), json!([limit, limit, limit, "status 400", null]));

    let into_itself = json!({"action": "redrive", "channel": "parked", "to": "parked"});
    assert_eq!(api.problem("POST", "/jobs", &into_itself).await, (422, "/to".to_owned()));
    let redrive = json!({"action": "redrive", "channel": "parked"});
    let preview = api.ok("POST", "/jobs?dryRun", &redrive).await;
    assert_eq!(preview, json!({"count": 4, "exact": true, "total": 5, "inFlight": 0, "asOf": preview["asOf"]}));
    assert_eq!(counts(&run(&api, redrive).await), json!(["done", 5, 5, 4, 1]));
    let again = client.take("b", 2).await;
    assert_eq!(bodies(&again), ["2", "from a binding"]);
    let first = attributes(&again[0]);
    assert!(first.receive_count == 1 && !first.re_routed && first.expiration_at > first.timestamp, "{first:?}");
    nack(&client, "a", 2).await;
    assert_eq!(bodies(&client.take("dead", 2).await), ["0", "1"], "their policy applies again");
    assert_eq!(column(&api.get("/jobs").await, "done"), json!([4, 5]));
}

#[tokio::test]
async fn a_job_takes_only_what_it_selects_and_can_be_canceled() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    client.batch((1..=500).map(|number| message("q", format!("<{number}>")))).await;
    let delete = |mut job: Value| {
        (job["action"], job["channel"]) = ("delete".into(), "q".into());
        job
    };
    assert_eq!(counts(&run(&api, delete(json!({"sequences": [3, 1, 3, 999]}))).await), json!(["done", 2, 2, 2, 0]));
    assert_eq!(counts(&run(&api, delete(json!({"text": "0>", "limit": 2}))).await), json!(["done", 498, 18, 2, 0]));
    assert_eq!(api.ok("POST", "/jobs?dryRun=true", &delete(json!({"text": "0>"}))).await["count"], 48);

    let started = now();
    let slow = api.ok("POST", "/jobs", &delete(json!({"rate": 5}))).await;
    assert_eq!(api.problem("POST", "/jobs", &delete(json!({}))).await.0, 409);
    api.get_when(&path(&slow), |job| job["done"].as_u64() >= Some(2)).await;
    let canceled = api.ok("DELETE", &path(&slow), &Value::Null).await;
    let done = canceled["done"].as_u64().unwrap();
    assert_eq!(canceled["state"], "canceled");
    assert!(done as f64 <= 1.0 + 5.0 * now().since(started).as_secs_f64(), "{canceled}");
    assert_eq!(api.ok("POST", "/jobs?dryRun", &delete(json!({}))).await["count"], 496 - done);
    assert_eq!(api.ok("DELETE", &path(&slow), &Value::Null).await, canceled);

    for (job, field) in [
        (json!({"action": "move", "channel": "q"}), "/to"),
        (json!({"action": "redrive", "channel": "q", "to": "a b"}), "/to"),
        (delete(json!({"to": "t"})), "/to"),
        (delete(json!({"sequences": []})), "/sequences"),
        (delete(json!({"rate": 0})), "/rate"),
        (delete(json!({"filter": {"region": "de"}})), "/filter/region"),
    ] {
        assert_eq!(api.problem("POST", "/jobs", &job).await, (422, field.to_owned()), "{job}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_is_exact_although_the_leader_is_killed_twice() {
    let (count, rate) = (6000, 2000);
    let mut cluster = Cluster::start().await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let share = count / 4;
    let sending = (0..4).map(|part| send_poison(&client, "work", part * share..(part + 1) * share));
    futures_util::future::join_all(sending).await;
    nack(&client, "work", count).await;

    let mut leader = cluster.leader().await;
    let job = json!({"action": "redrive", "channel": "dead", "rate": rate});
    let path = path(&Api::of(&cluster.nodes[0]).ok("POST", "/jobs", &job).await);
    for third in [1, 2] {
        let is_there = |job: &Value| job["done"].as_u64() >= Some((count * third / 3) as u64);
        Api::of(&cluster.nodes[(leader + 1) % 3]).get_when(&path, is_there).await;
        cluster.nodes[leader].kill();
        cluster.nodes[leader].restart().await;
        leader = cluster.leader().await;
    }
    let job = Api::of(&cluster.nodes[leader]).get_when(&path, |job| job["finishedAt"].is_string()).await;
    assert_eq!(counts(&job), json!(["done", count, count, count, 0]));

    let (client, mut seen) = (Client::connect(&cluster.nodes[leader].grpc()).await, Vec::new());
    wait_until("all messages", Cluster::failover_timeout() * 5, async || {
        while seen.len() < count {
            let received = client.receive("work", 1000, 1).await.messages;
            received.first()?;
            seen.extend(bodies(&received).iter().map(|body| body.parse::<usize>().unwrap()));
        }
        Some(())
    })
    .await;
    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..count), "each message arrives once");
    assert_eq!(client.queues_info("").await.waiting, 0);
}
