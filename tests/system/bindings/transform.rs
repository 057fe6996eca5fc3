//! Guarantee: a transform filters, reshapes, splits and routes messages, and a message on which it fails becomes a dead
//! letter as it was.

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::free_port;
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use serde_json::{Value, json};

use super::{bind, endpoint, redrive_one, wait_for_bodies};

fn spec(transform: &str, to: &str) -> Value {
    json!({"source": endpoint("queue", "in"), "target": endpoint("queue", to), "transform": transform})
}

async fn send(api: &Api, id: &str, body: &str) {
    api.ok("POST", "/channels/queues/in/messages", &json!({"id": id, "body": body})).await;
}

#[tokio::test]
async fn messages_are_split_routed_dropped_and_redriven_after_a_correction() {
    let server = Server::start().await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/out.eu", &json!({"spec": {"dedupBy": "message_id"}})).await;
    bind(&api, "split", spec(".channel = .body.to | .body = .body.lines[]", "out.{channel}")).await;
    let bad = r#"{ "lines": [3] }"#;
    for _ in 0..2 {
        send(&api, "a", r#"{"to":"eu","lines":[1.10,2]}"#).await;
    }
    send(&api, "b", r#"{"to":"eu","lines":[]}"#).await;
    send(&api, "c", bad).await;
    send(&api, "d", r#"{"to":"us","lines":[4]}"#).await;
    assert_eq!(wait_for_bodies(&api, "out.us", &["4"]).await[0]["id"], "d");
    let split = wait_for_bodies(&api, "out.eu", &["1.10", "2"]).await;
    assert_eq!([&split[0]["id"], &split[1]["id"]], ["a:1", "a:2"]);
    wait_for_bodies(&api, "split.dead-letters", &[bad]).await;
    api.get_when("/bindings/split", |binding| binding["status"]["dropped"] == 1).await;
    let (_, metrics) = kubemq_tests::http::http_get(&server.http(), "/metrics").unwrap();
    assert!(metrics.lines().any(|line| line.starts_with("kubemq_bridges_dropped_total{") && line.ends_with(" 1")));

    // Without a placeholder, the program cannot choose the channel.
    bind(&api, "split", spec(r#".channel = "other" | .body = .body.lines[]"#, "fixed")).await;
    redrive_one(&api, "split.dead-letters").await;
    wait_for_bodies(&api, "fixed", &["3"]).await;
}

#[tokio::test]
async fn outputs_of_an_http_request_are_each_stored_once_under_its_idempotency_key() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let (_reserved, port) = free_port();
    let address = format!("127.0.0.1:{port}");
    let source = json!({"kind": "http", "properties": {"methods": "post", "path": "/lines", "listen": address}});
    api.ok("PUT", "/rules/queues/lines", &json!({"spec": {"dedupBy": "message_id"}})).await;
    let hook = json!({"source": source, "target": endpoint("queue", "lines"), "transform": ".body = .body[]"});
    bind(&api, "hook", hook).await;
    let rest = Rest::new(&address);
    for (key, body, status) in
        [("a", "[1,2]", 200), ("a", "[1,2]", 200), ("b", "[]", 200), ("c", "7", 400), ("d", "[3]", 200)]
    {
        let headers = [("Content-Type", "application/json"), ("Idempotency-Key", key)];
        let response = rest.call("POST", "/lines", &headers, body).await;
        assert_eq!(response.status, status, "{response:?}");
    }
    wait_for_bodies(&api, "lines", &["1", "2", "3"]).await;
}

#[tokio::test]
async fn sample_is_transformed_and_not_sent() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let invalid = json!({"spec": spec(".body |= lenght", "out")});
    assert_eq!(api.problem("PUT", "/bindings/b", &invalid).await, (422, "/spec/transform".into()));
    bind(&api, "b", spec("{tags:.tags,body:.body|@base64d}", "out")).await;
    let path = "/bindings/b/transform";
    let result = api.ok("POST", path, &json!({"message": {"body": "/wA="}})).await;
    let output =
        json!({"id": "sample", "channel": "in", "metadata": "", "tags": {}, "body": null, "bodyBase64": "/wA="});
    assert_eq!(result, json!({"outputs": [output], "count": 1, "error": null}));
    let many = api.ok("POST", path, &json!({"message": {}, "transform": "{body: range(150)}"})).await;
    assert_eq!((many["outputs"].as_array().unwrap().len(), &many["count"]), (100, &json!(150)));
    let failed = api.ok("POST", path, &json!({"message": {}, "transform": "def f: 1 + f; f"})).await;
    assert_eq!(failed["error"], "the transform failed: its recursion is too deep");
    assert_eq!(api.problem("POST", path, &json!({"message": {}, "transform": "("})).await, (422, "/transform".into()));
    assert_eq!(api.problem("POST", "/bindings/none/transform", &json!({"message": {}})).await.0, 404);

    let shown = server.manage(&["bindings", "transform", "--binding", "b", "--tag", "a=1", "MS4xMA=="]).await;
    assert_eq!(shown.trim(), r#"{"id":"sample","channel":"in","metadata":"","tags":{"a":"1"},"body":1.10}"#);
    assert_eq!(api.get("/bindings/b").await["status"]["requests"], 0);
}

#[tokio::test]
async fn programs_are_checked_and_tried_without_a_broker() {
    let page = include_str!("../../../deploy/manual/bindings-transform.md");
    let code = r#"select(.body.total > 100) | .body |= {id, total} | .tags.region = "eu""#;
    let body = r#"{"id": 5, "total": 120.50, "note": "x"}"#;
    let shown = printed(&kubemq(&["bindings", "transform", "--program", code, body]).await, 0);
    assert!(page.contains(&format!("--program '{code}' \\\n    '{body}'\n{shown}")), "{shown}");

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml").display().to_string();
    let example = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    std::fs::write(&file, example).unwrap();
    let try_body =
        async |body| kubemq(&["bindings", "transform", "--file", &file, "--binding", "large-orders", body]).await;
    assert_eq!(printed(&try_body(body).await, 0), shown.replace(r#""channel":"""#, r#""channel":"orders""#));
    assert!(printed(&try_body("{}").await, 0).contains("would be dropped"));
    assert!(printed(&try_body("text").await, 1).contains("the transform failed: cannot index"));

    std::fs::write(&file, example.replace("100", "")).unwrap();
    let problem = printed(&kubemq(&["bindings", "check", &file]).await, 1);
    assert!(
        problem.contains("at line 1, column 22 of the program: expected term") && problem.contains("(line 5)"),
        "{problem}"
    );
}

#[tokio::test]
async fn default_that_is_never_assigned_is_reported_by_the_check_and_at_every_start() {
    const REWRITE: &str = "write `.a = (.b // 1)`";
    let code = ".body.n = .body.count // 1";
    assert!(printed(&kubemq(&["bindings", "transform", "--program", code, "{}"]).await, 0).contains(REWRITE));

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml").display().to_string();
    let mut binding = spec(code, "out");
    binding["name"] = "from-file".into();
    std::fs::write(&file, json!({"bindings": [binding]}).to_string()).unwrap();
    assert!(printed(&kubemq(&["bindings", "check", &file]).await, 0).contains(REWRITE));

    let mut server = Server::start_with(Options::of(&[&format!("CONNECTORS_FILES={file}")])).await;
    server.wait_for_log("binding `from-file`: `transform`: at line 1, column 23").await;

    let warning = "binding `from-api`: `transform`: at line 1, column 23";
    bind(&Api::of(&server), "from-api", spec(code, "out")).await;
    server.wait_for_log(warning).await;

    server.stop().await;
    server.restart().await;
    wait_until("the warning after the restart", WAIT_TIMEOUT, async || {
        (server.log().matches(warning).count() == 2).then_some(())
    })
    .await;
}
