//! Guarantee: a job delivers or removes each matching delayed message once, and a schedule can be fired at any time.

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message_with};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Client, Server, shell};
use serde_json::{Value, json};

const NO_BODY: &Value = &Value::Null;

fn delayed(queue: &str, number: usize, delay_seconds: i32) -> QueueMessage {
    let message = message_with(queue, number.to_string(), QueueMessagePolicy { delay_seconds, ..Default::default() });
    QueueMessage { tags: [("rest".to_owned(), (number % 3).to_string())].into(), ..message }
}

async fn ended(api: &Api, job: &Value) -> Value {
    api.get_when(&format!("/jobs/{}", job["id"].as_str().unwrap()), |job| job["finishedAt"].is_string()).await
}

#[tokio::test]
async fn delayed_messages_are_delivered_or_removed_by_filter() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    // They fill several index blocks of two minutes, together with those of another queue.
    let delay = |number: usize| if number < 150 { 7_200 } else { 3_600 };
    client
        .fill_with((0..300).flat_map(|number| ["q", "other"].map(|queue| delayed(queue, number, delay(number)))))
        .await;
    client.fill("q", ["stored"]).await;
    for (job, field) in [
        (json!({"action": "deliver", "channel": "q", "state": "stored"}), "/state"),
        (json!({"action": "move", "channel": "q", "state": "delayed", "to": "t"}), "/state"),
        (json!({"action": "deliver", "channel": "q", "to": "t"}), "/to"),
        (json!({"action": "deliver", "channel": "q", "sequences": [1]}), "/sequences"),
    ] {
        assert_eq!(api.problem("POST", "/jobs", &job).await, (422, field.into()));
    }
    let deliver = json!({"action": "deliver", "channel": "q", "filter": {"tags.rest": "0"}});
    let preview = api.ok("POST", "/jobs?dryRun", &deliver).await;
    assert_eq!(preview, json!({"count": 100, "exact": true, "total": 300, "inFlight": 0, "asOf": preview["asOf"]}));

    server.manage(&["queues", "deliver", "q", "--tag", "rest=0", "--yes"]).await;
    let by_due_time = (150..300).chain(0..150).filter(|number| number % 3 == 0).map(|number| number.to_string());
    let expected: Vec<String> = ["stored".to_owned()].into_iter().chain(by_due_time).collect();
    server.manage(&["queues", "remove", "q", "--delayed", "--tag", "rest=1", "--limit", "70", "--yes"]).await;
    assert_eq!(bodies(&client.take("q", 101).await), expected);
    assert_eq!(api.get("/channels/queues/q").await["delayed"], 130);
    assert_eq!(api.get("/channels/queues/other").await["delayed"], 300);
    assert_eq!(server.metric("kubemq_messages_dropped_total"), 70.0);
    let page =
        api.ok("POST", "/channels/queues/q/browse", &json!({"state": "delayed", "filter": {"tags.rest": "1"}})).await;
    assert_eq!((page["items"].as_array().unwrap().len(), &page["items"][0]["status"]), (30, &json!("delayed")));
}

#[tokio::test]
async fn a_removal_counts_exactly_while_its_messages_become_due() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    client.fill_with((0..50).map(|number| delayed("q", number, 3_600))).await;
    // Sent one at a time, these become due one after another.
    let mut sent = 50;
    while client.queue_info("q").await.waiting == 0 {
        client.send(delayed("q", sent, 1)).await;
        sent += 1;
    }
    let remove =
        json!({"action": "delete", "channel": "q", "state": "delayed", "filter": {"tags.rest": {"exists": true}}});
    let job = ended(&api, &api.ok("POST", "/jobs", &remove).await).await;
    let queue = api.get_when("/channels/queues/q", |queue| queue["delayed"] == 0).await;
    assert_eq!(job["state"], "done");
    assert_eq!(job["done"].as_u64().unwrap() + queue["ready"].as_u64().unwrap(), sent as u64, "{job} {queue}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_delivers_each_delayed_message_once_through_a_failover() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let api = Api::of(&cluster.nodes[(leader + 1) % 3]);
    let client = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    client.fill_with((0..200).map(|number| delayed("q", number, 3_600))).await;
    let job = api.ok("POST", "/jobs", &json!({"action": "deliver", "channel": "q", "rate": 60})).await;
    api.get_when("/channels/queues/q", |queue| queue["ready"] != 0).await;
    cluster.nodes[leader].kill();
    client.fill_with([delayed("q", 200, 3_600)]).await;
    let job = ended(&api, &job).await;
    assert_eq!([&job["done"], &job["skipped"]], [200, 0], "{job}");
    assert_eq!(bodies(&client.take("q", 200).await), (0..200).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(api.get("/channels/queues/q").await["delayed"], 1, "the job leaves a later message alone");
}

#[tokio::test]
async fn a_schedule_is_fired_now_and_keeps_its_ticks() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(api.problem("POST", "/schedules/yearly/fire", NO_BODY).await.0, 404);
    let spec = json!({"cron": "0 0 29 2 *", "channel": "q", "message": {"body": "run", "tags": {"t": "same"}}});
    api.ok("PUT", "/schedules/yearly", &json!({"spec": spec})).await;
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"dedupBy": "message_id"}})).await;
    let before = api.get("/schedules/yearly").await;
    let first = api.ok("POST", "/schedules/yearly/fire", NO_BODY).await;
    assert_eq!(api.get("/schedules/yearly").await, before);
    api.ok("POST", "/schedules/yearly/pause", NO_BODY).await;
    let second = shell::lines(&shell::run(&server, &["schedules", "fire", "yearly"], "").await).remove(0);
    let messages = client.take("q", 2).await;
    assert_eq!(json!([messages[0].message_id, messages[1].message_id]), json!([first["id"], second["id"]]));
    assert_eq!(bodies(&messages), ["run", "run"]);
    assert_eq!(api.get("/audit?search=schedule.fire").await["items"].as_array().unwrap().len(), 2);

    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"dedupBy": "tags.t"}})).await;
    for is_duplicate in [false, true] {
        assert_eq!(api.ok("POST", "/schedules/yearly/fire", NO_BODY).await["duplicate"], is_duplicate);
    }
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"maxMessages": 1}})).await;
    assert_eq!(api.problem("POST", "/schedules/yearly/fire", NO_BODY).await.0, 507);
}
