//! Guarantee: a skip hits only the message that its dry run showed and reports what became of it, and a binding's dead
//! letters are those that wait.

use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Request, Response};
use kubemq_tests::api::Api;
use kubemq_tests::pubsub::executed;
use kubemq_tests::{Client, connected};
use serde_json::{Value, json};

use super::{bind, endpoint, wait_for_bodies};

const DRY_RUN: &str = "/bindings/b/skip?dryRun";

fn rejection(request: &Request) -> Response {
    Response { executed: false, error: "no such address".to_owned(), ..executed(request) }
}

/// Skips a message whose retry is in flight, and lets that retry end with `response`. Returns the outcome.
async fn skip_during_retry(api: &Api, skip: &str, client: &Client, response: Response) -> Value {
    let end_retry = async {
        api.get_when("/bindings/b", |binding| binding["status"]["blocked"] == false).await;
        client.send_response(response).await.unwrap();
    };

    let (skipped, ()) = tokio::join!(api.ok("POST", skip, &Value::Null), end_retry);
    skipped["outcome"].clone()
}

fn skip_path(shown: &Value) -> String {
    format!("/bindings/b/skip?token={}", shown["token"].as_str().unwrap())
}

#[tokio::test]
async fn a_skip_names_its_message_and_reports_the_outcome() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let mut requests = client.requests(SubscribeType::Commands, "ship", "").await;
    let target = json!({"kind": "kubemq.command", "properties": {"channel": "ship", "timeout_seconds": 600}});
    let spec = json!({"source": endpoint("queue", "in"), "target": target, "on_error": "block", "order": "strict"});
    bind(&api, "b", spec).await;
    client.fill("in", ["ann", "bob"]).await;

    client.send_response(rejection(&requests.next().await)).await.unwrap();
    let retry = requests.next().await;
    let ann = api.ok("POST", DRY_RUN, &Value::Null).await;
    assert_eq!(json!([ann["preview"], ann["size"]]), json!(["ann", 3]));
    assert_eq!(skip_during_retry(&api, &skip_path(&ann), &client, executed(&retry)).await, "delivered");

    client.send_response(rejection(&requests.next().await)).await.unwrap();
    let retry = requests.next().await;
    assert_eq!(api.problem("POST", &skip_path(&ann), &Value::Null).await.0, 409);
    let shown = server.manage(&["bindings", "skip", "b", "--dry-run"]).await;
    let bob = api.ok("POST", DRY_RUN, &Value::Null).await;
    assert!(shown.contains("\"bob\"") && shown.contains(bob["token"].as_str().unwrap()), "{shown}");
    assert_eq!(skip_during_retry(&api, &skip_path(&bob), &client, rejection(&retry)).await, "skipped");

    wait_for_bodies(&api, "b.dead-letters", &["bob"]).await;
    let status = &api.get("/bindings/b").await["status"];
    assert_eq!(json!([status["requests"], status["delivered"], status["deadLetters"]]), json!([4, 1, 1]));
    assert_eq!(api.get("/audit?search=binding.skip").await["items"][1]["details"]["outcome"], "delivered");
}

#[tokio::test]
async fn dead_letters_in_a_shared_queue_are_counted_across_an_edit_and_a_restart() {
    let (mut server, client) = connected().await;
    let api = Api::of(&server);
    let spec = |source: &str, target: &str| json!({"source": endpoint("queue", source), "target": endpoint("queue", target), "dead_letter_queue": "dead"});
    let wait_for_counts = async |api: &Api, counts: [u64; 2]| {
        api.get_when("/bindings", |page| [0, 1].map(|index| &page["items"][index]["status"]["deadLetters"]) == counts)
            .await
    };

    client.fill("dead", ["not a dead letter"]).await;
    for (name, bodies) in [("a", &["1", "2"][..]), ("b", &["3"])] {
        bind(&api, name, spec(name, "{tags.missing}")).await;
        server.fill(name, bodies).await;
    }
    wait_for_counts(&api, [2, 1]).await;

    bind(&api, "a", spec("a", "out")).await;
    assert_eq!(api.get("/bindings/a").await["status"]["deadLetters"], 2);

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    wait_for_counts(&api, [2, 1]).await;

    api.ok("POST", "/channels/queues/dead/purge", &Value::Null).await;
    server.fill("b", &["4"]).await;
    wait_for_counts(&api, [0, 1]).await;
}
