//! Guarantee: an action that carries an `asOf` reaches only what its caller saw.

use kubemq_proto::kubemq::QueueMessagePolicy;
use kubemq_tests::api::Api;
use kubemq_tests::client::message_with;
use kubemq_tests::connected;
use serde_json::{Value, json};

use super::browse::column;

const QUEUE: &str = "/channels/queues/q";

fn with_as_of(mut request: Value, seen: &Value) -> Value {
    request["asOf"] = seen["asOf"].clone();
    request
}

async fn finish(api: &Api, job: &Value) -> Value {
    let id = api.ok("POST", "/jobs", job).await["id"].take();
    api.get_when(&format!("/jobs/{}", id.as_str().unwrap()), |job| job["state"] == "done").await
}

#[tokio::test]
async fn jobs_and_purges_leave_what_arrived_after_the_preview() {
    let (server, client) = connected().await;
    let api = Api::of(&server);

    for (action, to) in [("delete", None), ("move", Some("parked")), ("redrive", Some("again"))] {
        client.fill(action, ["old"; 10]).await;
        let job = json!({"action": action, "channel": action, "to": to});
        let preview = api.ok("POST", "/jobs?dryRun", &job).await;
        assert_eq!(preview["count"], 10);

        client.take(action, 6).await;
        client.fill(action, ["new"; 8]).await;
        let job = with_as_of(job, &preview);
        assert_eq!(api.ok("POST", "/jobs?dryRun", &job).await["count"], 4, "{action}");
        assert_eq!(finish(&api, &job).await["done"], 4, "{action}");
        server.wait_for_queue(action, &["new"; 8]).await;
    }

    let delayed = |body| message_with("q", body, QueueMessagePolicy { delay_seconds: 3600, ..Default::default() });
    client.fill("q", ["old"]).await;
    client.fill_with([delayed("old")]).await;
    let seen = api.get(QUEUE).await;
    client.fill("q", ["new"]).await;
    client.fill_with([delayed("new")]).await;

    let purge = format!("{QUEUE}/purge?asOf={}", seen["asOf"].as_str().unwrap());
    assert_eq!(api.ok("POST", &purge, &Value::Null).await["count"], 1);
    let job = with_as_of(json!({"action": "delete", "channel": "q", "state": "delayed"}), &seen);
    assert_eq!(api.ok("POST", "/jobs?dryRun", &job).await["count"], 1);
    finish(&api, &job).await;
    for state in ["stored", "delayed"] {
        let left = api.ok("POST", &format!("{QUEUE}/browse"), &json!({"state": state})).await;
        assert_eq!(column(&left, "body"), json!(["new"]), "{state}");
    }
}

#[tokio::test]
async fn nothing_reaches_a_queue_that_was_created_again() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    client.fill("q", ["old"]).await;
    let seen = api.ok("POST", &format!("{QUEUE}/browse"), &Value::Null).await;
    let query = format!("asOf={}", seen["asOf"].as_str().unwrap());

    api.ok("DELETE", &format!("{QUEUE}?{query}"), &Value::Null).await;
    client.fill("q", ["a", "b", "c"]).await;

    let selected = with_as_of(json!({"action": "delete", "channel": "q", "sequences": [1]}), &seen);
    for (method, path, body) in [
        ("POST", "/jobs?dryRun".to_owned(), selected.clone()),
        ("POST", "/jobs".to_owned(), selected),
        ("POST", format!("{QUEUE}/messages/1/correct"), with_as_of(json!({"body": "x"}), &seen)),
        ("POST", format!("{QUEUE}/browse"), with_as_of(json!({}), &seen)),
        ("GET", format!("{QUEUE}/messages/1?{query}"), Value::Null),
        ("POST", format!("{QUEUE}/purge?{query}"), Value::Null),
        ("DELETE", format!("{QUEUE}/delayed?key=k&{query}"), Value::Null),
        ("DELETE", format!("{QUEUE}?{query}"), Value::Null),
    ] {
        assert_eq!(api.problem(method, &path, &body).await.0, 409, "{method} {path}");
    }
    assert_eq!(api.problem("POST", &format!("{QUEUE}/purge?asOf="), &Value::Null).await, (422, "asOf".to_owned()));
    server.wait_for_queue("q", &["a", "b", "c"]).await;
}

#[tokio::test]
async fn no_offset_changes_in_a_stream_that_was_created_again() {
    let (server, _client) = connected().await;
    let api = Api::of(&server);
    let stream = "/channels/events_store/s";
    let create = async || {
        api.ok("POST", &format!("{stream}/messages"), &json!({"body": "x"})).await;
        api.get(stream).await["asOf"].as_str().unwrap().to_owned()
    };
    let seen = create().await;
    api.ok("DELETE", stream, &Value::Null).await;
    let current = create().await;

    // The group has no offset, which only a request for the current stream finds out.
    for (as_of, status) in [(seen, 409), (current, 404)] {
        let offset = format!("{stream}/subscribers/group/g?asOf={as_of}");
        assert_eq!(api.problem("PUT", &offset, &json!({"to": "last"})).await.0, status);
        assert_eq!(api.problem("DELETE", &offset, &Value::Null).await.0, status);
    }
}
