//! Guarantee: dead letters are counted exactly, and a search or a job says what it left out.

use kubemq_proto::kubemq::QueueMessagePolicy;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::NAckAll;
use kubemq_tests::api::Api;
use kubemq_tests::client::message_with;
use kubemq_tests::operator::printed;
use kubemq_tests::{connected, settle, shell};
use serde_json::{Value, json};

use super::browse::column;

async fn dead_letters(api: &Api) -> Value {
    let queues = api.get("/channels?deadLetters&sort=messages").await;
    let total = api.get("/overview").await["totals"]["deadLetters"].take();

    json!([column(&queues, "name"), column(&queues, "deadLetterCount"), total])
}

#[tokio::test]
async fn dead_letters_are_counted_among_other_messages_and_across_restarts() {
    let (mut server, client) = connected().await;
    let api = Api::of(&server);
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".into(), ..Default::default() };
    client.fill("dead", ["before"]).await;
    client.fill_with((0..30).map(|_| message_with("q", "x", policy.clone()))).await;
    let mut worker = client.downstream().await;
    let (transaction, _) = worker.hold("q", 30).await;
    worker.send(settle(NAckAll, &transaction)).await;
    api.get_when("/channels/queues/dead", |queue| queue["ready"] == 31).await;
    client.fill("dead", ["after"]).await;

    client.fill("busy", ["work"; 100]).await;
    printed(&shell::run(&server, &["queues", "move", "dead", "busy", "--sequence", "2"], "").await, 0);
    let expected = json!([["dead", "busy"], [29, 1], 30]);
    assert_eq!(dead_letters(&api).await, expected);
    assert!(api.get("/overview").await["problems"].to_string().contains("Queue busy holds 1 dead letter."));

    server.stop().await;
    server.restart().await;
    let api = Api::of(&server);
    assert_eq!(dead_letters(&api).await, expected);

    let only_letters = json!({"action": "delete", "channel": "busy", "filter": {"reason": {"exists": true}}});
    assert_eq!(api.ok("POST", "/jobs?dryRun", &only_letters).await["count"], 1);
    printed(&shell::run(&server, &["queues", "redrive", "busy"], "").await, 0);
    assert_eq!(dead_letters(&api).await, json!([["dead"], [29], 29]));
}

#[tokio::test]
async fn delayed_messages_and_those_in_flight_are_not_left_out_silently() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let later = QueueMessagePolicy { delay_seconds: 3600, ..Default::default() };
    client.fill_with([message_with("q", "later", later)]).await;
    client.fill("q", ["held"]).await;

    for route in ["browse", "export"] {
        let path = format!("/channels/queues/q/{route}");
        assert_eq!(api.ok("POST", &path, &json!({"text": "later"})).await["delayed"], 1);
        assert_eq!(api.ok("POST", &path, &json!({"state": "delayed"})).await["delayed"], 0);
        let output = shell::run(&server, &["queues", route, "q", "--text", "later"], "").await;
        assert!(printed(&output, 3).contains("also has 1 delayed message"), "{output:?}");
    }

    let mut worker = client.downstream().await;
    worker.hold("q", 1).await;
    let job = json!({"action": "delete", "channel": "q", "sequences": [1]});
    assert_eq!(api.ok("POST", "/jobs?dryRun", &job).await["inFlight"], 1);
    let output = shell::run(&server, &["queues", "move", "q", "parked"], "").await;
    assert!(printed(&output, 1).contains("nothing was changed"), "{output:?}");
}
