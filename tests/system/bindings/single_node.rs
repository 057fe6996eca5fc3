//! Guarantee: every message given to a binding reaches its target or is dead-lettered, even if the broker is killed.
//! The configuration can change while the broker runs.

use kubemq_proto::kubemq::Response;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::connected_with;
use kubemq_tests::http::http_get;
use kubemq_tests::operator::kubemq;
use kubemq_tests::process::free_port;
use kubemq_tests::pubsub::{executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, wait_until};
use serde_json::Value;

use super::BindingsFile;

const ECHO: &str = "
bindings:
  - name: asks
    source: {kind: source.query, properties: {channel: lookup}}
    target: {kind: target.echo}
  - name: works
    max_receive_count: 1
    source: {kind: kubemq.queue, properties: {channel: jobs, response_channel: done}}
    target: {kind: echo, properties: {}}
";

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test]
async fn binding_that_is_bound_to_itself_is_invalid_and_the_others_run() {
    let end = "{kind: kubemq.queue, properties: {channel: q}}";
    let file = BindingsFile::new(&format!("{ECHO}  - {{name: circle, source: {end}, target: {end}}}\n"));
    let server = Server::start_with(file.options()).await;
    let api = kubemq_tests::api::Api::of(&server);
    api.get_when("/bindings/circle", |binding| binding["status"]["state"] == "invalid").await;
    api.get_when("/bindings/works", |binding| binding["status"]["state"] == "running").await;
}

#[tokio::test]
async fn binding_that_closes_a_circle_runs_only_while_another_is_paused() {
    let end = |channel: &str| serde_json::json!({"kind": "kubemq.events-store", "properties": {"channel": channel}});
    let link =
        |name: &str, from: &str, to: &str| serde_json::json!({"name": name, "source": end(from), "target": end(to)});
    let file = BindingsFile::new(&format!("bindings: [{}, {}]", link("out", "a", "b"), link("back", "b", "a")));
    let server = Server::start_with(file.options()).await;
    let api = kubemq_tests::api::Api::of(&server);

    api.get_when("/bindings/out", |binding| binding["status"]["state"] == "running").await;
    api.get_when("/bindings/back", |binding| binding["status"]["state"] == "invalid").await;
    let (_, metrics) = kubemq_tests::http::http_get(&server.http(), "/metrics").unwrap();
    let is_not_ready = |line: &str| line.starts_with("kubemq_targets_ready{binding=\"back\"") && line.ends_with(" 0");
    assert!(metrics.lines().any(is_not_ready), "its alert could not fire: {metrics}");
    api.get_when("/overview", |overview| overview.to_string().contains("Binding back is invalid")).await;

    let third = serde_json::json!({"spec": link("third", "b", "a")});
    assert_eq!(api.problem("PUT", "/bindings/third", &third).await.0, 422);

    api.ok("POST", "/bindings/out/pause", &json("{}")).await;
    api.get_when("/bindings/back", |binding| binding["status"]["state"] == "running").await;
}

#[tokio::test]
async fn error_quotes_a_message_only_to_a_caller_that_may_read_it() {
    let file = BindingsFile::new(&format!("{ECHO}    on_error: block\n    transform: .body.card |= tonumber\n"));
    let server = Server::start_with(file.options()).await;
    let api = kubemq_tests::api::Api::of(&server);

    api.ok("POST", "/channels/queues/jobs/messages", &serde_json::json!({"body": r#"{"card": "4000 0002"}"#})).await;
    api.get_when("/bindings/works", |binding| binding.to_string().contains("4000 0002")).await;

    let viewer = api.with_header("X-Forwarded-For", "192.0.2.1");
    for path in ["/bindings", "/bindings/works", "/binding-rows", "/overview"] {
        let shown = viewer.get_when(path, |shown| shown.to_string().contains("can quote a message")).await;
        assert!(!shown.to_string().contains("4000 0002"), "{path}: {shown}");
    }
}

#[tokio::test]
async fn bindings_serve_a_query_and_consume_a_queue() {
    let file = BindingsFile::new(ECHO);
    let (server, client) = connected_with(file.options()).await;
    let payload = r#"{"metadata":{"a":"b"},"data":"eA=="}"#;
    let response = wait_until("a response", WAIT_TIMEOUT, async || {
        client.send_request(request(RequestType::Query, "lookup", payload, 1000)).await.ok()
    });
    let response = response.await;
    assert!(response.executed);
    let echoed = json(std::str::from_utf8(&response.body).unwrap());
    assert_eq!((echoed["data"].as_str(), echoed["metadata"]["a"].as_str()), (Some("eA=="), Some("b")));

    client.send(message("jobs", payload)).await;
    client.send(message("jobs", r#"{"metadata":{"is-error":"true"}}"#)).await;
    let done = client.take("done", 2).await;
    assert_eq!(json(std::str::from_utf8(&done[0].body).unwrap())["data"], "eA==");
    let dead = client.take("works.dead-letters", 1).await;
    assert!(dead[0].tags["x-error"].contains("echoed an error"), "{:?}", dead[0].tags);
    client.assert_empty("jobs").await;

    let (status, text) = http_get(&server.http(), "/bindings").unwrap();
    assert_eq!((status, &json(&text)[0]["ready"]), (200, &Value::Bool(true)), "{text}");
    let (_, text) = http_get(&server.http(), "/bindings/stats").unwrap();
    assert_eq!(json(&text)[1]["request_count"], 2, "{text}");
    assert!(server.metric("kubemq_targets_requests_count") >= 3.0);
    assert!(server.metric("kubemq_targets_errors_count") >= 1.0);
}

const MOVE: &str = "
bindings:
  - name: moves
    concurrency: 8
    source: {kind: kubemq.queue, properties: {channel: in}}
    target: {kind: kubemq.queue, properties: {channel: out}}
  - name: stores
    source: {kind: kubemq.events-store, properties: {channel: events, start_from: first}}
    target: {kind: kubemq.queue, properties: {channel: stored}}
";

#[tokio::test]
async fn nothing_is_lost_when_the_broker_is_killed() {
    const MESSAGES: usize = 2000;
    let file = BindingsFile::new(MOVE);
    let (mut server, client) = connected_with(file.options()).await;
    client.fill("in", (0..MESSAGES).map(|number| number.to_string())).await;
    client.store("events", 0..MESSAGES as u64).await;
    for _ in 0..5 {
        server.kill();
        server.restart().await;
    }
    let client = Client::connect(&server.grpc()).await;
    for queue in ["out", "stored"] {
        let mut missing: std::collections::BTreeSet<String> = (0..MESSAGES).map(|number| number.to_string()).collect();
        let all = wait_until("all messages", WAIT_TIMEOUT, async || {
            for body in bodies(&client.receive(queue, 1000, 1).await.messages) {
                missing.remove(&body);
            }
            missing.is_empty().then_some(())
        });
        all.await;
    }
    client.assert_empty("in").await;
}

#[tokio::test]
async fn changed_file_is_reloaded_unless_it_is_invalid() {
    let file = BindingsFile::new(ECHO);
    let (server, client) = connected_with(file.options()).await;
    let names = || {
        let (_, text) = http_get(&server.http(), "/bindings").unwrap();
        let all = json(&text);
        all.as_array().unwrap().iter().map(|of| of["binding"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let wait_for_names = async |expected: &[&str]| {
        wait_until("the new bindings", WAIT_TIMEOUT, async || (names() == expected).then_some(())).await;
    };
    wait_for_names(&["asks", "works"]).await;
    file.write(&ECHO.replace("channel: jobs", "chanel: jobs"));
    server.wait_for_log("did you mean `channel`?").await;
    assert_eq!(names(), ["asks", "works"]);
    let api = kubemq_tests::api::Api::of(&server);
    let is_reported = |overview: &Value| overview["problems"].to_string().contains("could not reload `bindings`");
    api.get_when("/overview", is_reported).await;
    file.write(&ECHO.replace("name: works", "name: toils"));
    wait_for_names(&["asks", "toils"]).await;
    api.get_when("/overview", |overview| !is_reported(overview)).await;
    client.send(message("jobs", "x")).await;
    client.take("done", 1).await;
}

#[tokio::test]
async fn invalid_bindings_fail_startup() {
    let file =
        BindingsFile::new(&ECHO.replace("channel: jobs", "chanel: jobs").replace("target.echo", "stores.aerospike"));
    let failure = Server::expect_startup_failure(file.options()).await;
    assert_eq!(failure.status.code(), Some(1), "{}", failure.output);
    for expected in ["did you mean `channel`?", "kind `stores.aerospike` is not supported in this version"] {
        assert!(failure.output.contains(expected), "{expected}: {}", failure.output);
    }
}

#[tokio::test]
async fn bindings_are_managed_from_the_cli() {
    let file = BindingsFile::new(&ECHO.replace("channel: lookup", "channel: lookup, auth_token: hidden"));
    let (server, client) = connected_with(file.options()).await;
    let address = server.http();
    let run = async |arguments: &[&str]| {
        let output = kubemq(&[&["bindings"], arguments, &["--management", &address]].concat()).await;
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    };
    wait_until("the bindings to run", WAIT_TIMEOUT, async || run(&["list"]).await.1.contains("running").then_some(()))
        .await;
    let (code, text) = run(&["list", "--output", "json"]).await;
    assert!(code == 0 && !text.contains("hidden"), "{text}");
    let (code, text) = run(&["try", "asks", r#"{"metadata": {"a": "b"}, "data": "eA=="}"#]).await;
    assert!(code == 0 && text.contains("\"x\""), "{text}");
    let (code, text) = run(&["try", "asks", r#"{"metadata": {}, "data": [1.10]}"#]).await;
    assert!(code == 0 && text.contains("[1.10]"), "numbers reach the target as they were written: {text}");
    let (code, text) = run(&["try", "none", "{}"]).await;
    assert!(code == 1 && text.contains("no such binding, none"), "{text}");
    assert_eq!(run(&["pause", "works"]).await.0, 0);
    wait_until("the binding to pause", WAIT_TIMEOUT, async || run(&["list"]).await.1.contains("paused").then_some(()))
        .await;
    client.send(message("jobs", "x")).await;
    assert!(client.receive("done", 1, 1).await.messages.is_empty());
    assert_eq!(run(&["resume", "works"]).await.0, 0);
    client.take("done", 1).await;
    assert!(run(&["kinds", "echo"]).await.1.contains("kind: echo"));
    assert_eq!(run(&["check", &file.path().display().to_string()]).await.0, 0);
}

#[tokio::test]
async fn binding_holds_few_messages_while_its_target_is_down() {
    let unreachable_target = ECHO.replace(
        "{kind: echo, properties: {}}",
        "{kind: kubemq.queue, properties: {address: '127.0.0.1:1', channel: x}}",
    );
    let file = BindingsFile::new(&unreachable_target);
    let (server, client) = connected_with(file.options()).await;
    client.fill("jobs", (0..60).map(|_| vec![7; 200_000])).await;
    let waits =
        async || http_get(&server.http(), "/bindings").ok().filter(|(_, text)| text.contains("waiting")).map(drop);
    wait_until("the binding to wait for its target", WAIT_TIMEOUT, waits).await;
    let held = server.metric("kubemq_queue_inflight");
    assert!((1.0..=20.0).contains(&held), "{held} messages are in flight");
    assert_eq!(client.queue_info("jobs").await.waiting, 60);
}

#[tokio::test]
async fn http_source_requires_a_token() {
    let (files, others) = (SecurityFiles::create(&[]), SecurityFiles::create(&[]));
    let (_reserved_port, port) = free_port();
    let at = format!("127.0.0.1:{port}");
    let file = BindingsFile::new(&format!(
        "
bindings:
  - name: ingress
    source:
      kind: http
      properties: {{methods: post, path: /, listen: '{at}', auth: jwt, jwt_key: 'file:{}', jwt_algorithm: HS256}}
    target: {{kind: kubemq.queue, properties: {{channel: orders}}}}
",
        files.path("token.key").display()
    ));
    let server = Server::start_with(file.options()).await;
    wait_until("the HTTP source to listen", WAIT_TIMEOUT, async || http_get(&at, "/").ok()).await;
    let send = async |header: &str| Rest::new(&*at).call("POST", "/", &[("Authorization", header)], "x").await;
    for wrong in ["", "Basic YTpi", &format!("Bearer {}", others.token("ann"))] {
        let response = send(wrong).await;
        assert!(response.status == 401 && response.headers["www-authenticate"].starts_with("Bearer"), "{response:?}");
    }
    assert_eq!(send(&format!("Bearer {}", files.token("ann"))).await.status, 200);
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("orders", 1).await), ["x"]);
    client.assert_empty("orders").await;
    server.wait_for_log("\"consumer\":\"ann\",\"message_id\":").await;
}

#[tokio::test]
async fn binding_waits_until_its_client_is_authorized() {
    let file = BindingsFile::new(ECHO);
    let policy = file.directory.path().join("policy.json");
    let allow = |client: &str| {
        let permissions = r#""Channel": ".*", "Queues": true, "Read": true, "Write": true"#;
        let records = ["[^b].*", client].map(|client| format!(r#"{{"ClientID": "{client}", {permissions}}}"#));
        std::fs::write(&policy, format!("[{}]", records.join(","))).unwrap();
    };
    allow("bindings-none");
    let mut options = file.options();
    options.set(&["authorization.enable=true", &format!("authorization.filePath={}", policy.display())]);
    let (server, client) = connected_with(options).await;
    client.send(message("jobs", "x")).await;
    let is_denied =
        async || http_get(&server.http(), "/bindings").ok().filter(|(_, text)| text.contains("access denied"));
    wait_until("the binding to be denied access", WAIT_TIMEOUT, is_denied).await;
    allow("bindings-works");
    // The server must reload the policy, and the binding must retry.
    let done = async || client.receive("done", 1, 1).await.messages.pop();
    wait_until("the message to be forwarded", WAIT_TIMEOUT, done).await;
}

#[tokio::test]
async fn json_that_curl_declares_as_a_form_reaches_a_service_as_json() {
    const FORM: &str = "application/x-www-form-urlencoded";

    let (_reserved, port) = free_port();
    let at = format!("127.0.0.1:{port}");
    let file = BindingsFile::new(&format!(
        "bindings:
  - name: webhook
    source: {{kind: http, properties: {{listen: '{at}', methods: post, path: /orders}}}}
    target: {{kind: kubemq.queue, properties: {{channel: orders}}}}
  - name: forward
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    target: {{kind: http, properties: {{url: 'http://{at}/service'}}}}
  - name: service
    source: {{kind: http, properties: {{listen: '{at}', methods: post, path: /service}}}}
    target: {{kind: kubemq.queue, properties: {{channel: arrived}}}}
"
    ));
    let (server, client) = connected_with(file.options()).await;
    for path in ["/bindings/webhook", "/bindings/service"] {
        Api::of(&server).get_when(path, |binding| binding["status"]["state"] == "running").await;
    }

    for (body, declared, expected) in [
        (r#"{"id": 1}"#, FORM, "application/json"),
        (" [1]", "application/x-www-form-urlencoded; charset=UTF-8", "application/json"),
        ("<id>1</id>", FORM, "text/plain; charset=utf-8"),
        ("id=1", FORM, FORM),
        ("[0].id=1", FORM, FORM),
        ("{}", "application/merge-patch+json", "application/merge-patch+json"),
    ] {
        Rest::new(&*at).call("POST", "/orders", &[("Content-Type", declared)], body).await;

        let arrived =
            wait_until(body, WAIT_TIMEOUT, async || client.receive("arrived", 1, 1).await.messages.pop()).await;
        assert_eq!(arrived.tags["content-type"], expected, "{body}");
    }
}

#[tokio::test]
async fn revoked_permission_for_the_target_is_an_outage() {
    let (_reserved_port, port) = free_port();
    let at = format!("127.0.0.1:{port}");
    let file = BindingsFile::new(&format!(
        "
bindings:
  - name: ingress
    source: {{kind: http, properties: {{methods: post, path: /, listen: '{at}'}}}}
    target: {{kind: kubemq.queue, properties: {{channel: orders}}}}
"
    ));
    let policy = file.directory.path().join("policy.json");
    let allow = |channel: &str| {
        let rule = serde_json::json!([{"ClientID": ".*", "Channel": channel, "Queues": true, "Write": true}]);
        std::fs::write(&policy, rule.to_string()).unwrap();
    };
    allow("orders");
    let mut options = file.options();
    options.set(&["authorization.enable=true", &format!("authorization.filePath={}", policy.display())]);
    let server = Server::start_with(options).await;
    wait_until("the HTTP source to listen", WAIT_TIMEOUT, async || http_get(&at, "/").ok()).await;
    for (channel, status, state) in [("nothing", 503, "waiting"), ("orders", 200, "running")] {
        allow(channel);
        let responds = async || (Rest::new(&*at).call("POST", "/", &[], "x").await.status == status).then_some(());
        wait_until("the new policy to apply", WAIT_TIMEOUT, responds).await;
        let (_, list) = http_get(&server.http(), "/bindings").unwrap();
        assert!(list.contains(state) && list.contains("access denied") == (status == 503), "{list}");
    }
}

#[tokio::test]
async fn a_message_that_a_binding_returns_is_delivered_again() {
    let file = BindingsFile::new(
        "
bindings:
  - name: fails
    on_error: requeue
    source: {kind: kubemq.queue, properties: {channel: jobs}}
    target: {kind: kubemq.command, properties: {channel: work}}
",
    );
    let (_server, client) = connected_with(file.options()).await;
    let mut commands = client.requests(SubscribeType::Commands, "work", "").await;
    client.fill("jobs", ["job"]).await;
    let failed = Response { executed: false, error: "try again".to_owned(), ..executed(&commands.next().await) };
    client.send_response(failed).await.unwrap();
    assert_eq!(commands.next().await.body, "job");
}

#[tokio::test]
async fn queue_that_is_ordered_by_key_is_archived_in_one_file() {
    // Only a batch with all ten digits is written before the test times out.
    let archive = tempfile::tempdir().unwrap();
    let file = BindingsFile::new(&format!(
        "
bindings:
  - name: archive
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    target:
      kind: storage.filesystem
      properties: {{base_path: '{}', filename: a.jsonl, format: jsonl, batch_max_bytes: 10, batch_max_age_seconds: 3600}}
",
        archive.path().display()
    ));
    let server = Server::start_with(file.options()).await;
    let api = kubemq_tests::api::Api::of(&server);
    api.ok("PUT", "/rules/queues/orders", &json(r#"{"spec": {"orderBy": "tags.customer"}}"#)).await;

    for digit in 0..10 {
        let message = serde_json::json!({"body": digit.to_string(), "tags": {"customer": "ann"}});
        api.ok("POST", "/channels/queues/orders/messages", &message).await;
    }

    let lines = wait_until("the file", WAIT_TIMEOUT, async || {
        let path = std::fs::read_dir(archive.path()).ok()?.next()?.ok()?.path();
        path.extension().and_then(|_| std::fs::read_to_string(&path).ok())
    })
    .await;
    assert_eq!(lines, "0\n1\n2\n3\n4\n5\n6\n7\n8\n9\n");
    super::wait_for_bodies(&api, "orders", &[]).await;
}
