//! Guarantee: a binding from the API survives restarts and failovers, yields to files, keeps its secrets out of the log,
//! and has only the permissions that the policy gives it.

use std::path::Path;
use std::process::Command;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

const NO_BODY: &Value = &Value::Null;

fn queue(channel: &str) -> Value {
    json!({"kind": "kubemq.queue", "properties": {"channel": channel}})
}

fn binding(source: &Value, target: &Value) -> Value {
    json!({"spec": {"source": source, "target": target}})
}

/// Returns a source that needs the secret `token`.
fn queue_with_secret(channel: &str) -> Value {
    json!({"kind": "kubemq.queue", "properties": {"channel": channel, "auth_token": "secret:token"}})
}

fn with_secrets(directory: &Path) -> Options {
    Options::of(&[&format!("connectors.secretsDir={}", directory.display())])
}

async fn in_state(api: &Api, name: &str, state: &str) -> Value {
    api.get_when(&format!("/bindings/{name}"), |binding| binding["status"]["state"] == state).await
}

#[tokio::test]
async fn a_binding_is_created_changed_paused_and_deleted() {
    let mut server = Server::start().await;
    let (api, path) = (Api::of(&server), "/bindings/mover");
    let (first, second) = (binding(&queue("in"), &queue("one")), binding(&queue("in"), &queue("two")));
    assert_eq!(api.ok("PUT", "/bindings/mover?dryRun=true", &first).await["revision"], Value::Null);
    assert_eq!(api.problem("GET", path, NO_BODY).await.0, 404);
    assert_eq!(api.with_header("If-Match", "*").problem("PUT", path, &first).await.0, 412);
    let created = api.with_header("If-None-Match", "*").call("PUT", path, &first).await;
    assert_eq!((created.status, &created.json()["source"]), (201, &json!("api")), "{created:?}");
    server.fill("in", &["a"]).await;
    server.wait_for_queue("one", &["a"]).await;

    let etag = &created.headers["etag"];
    assert_eq!(&api.call("PUT", path, &first).await.headers["etag"], etag, "an equal definition is not written");
    assert_eq!(api.with_header("If-None-Match", "*").problem("PUT", path, &second).await.0, 412);
    assert_eq!(api.with_header("If-Match", "soon").problem("PUT", path, &second).await, (422, "If-Match".into()));
    let conditional = api.with_header("If-Match", etag);
    assert_eq!(conditional.call("PUT", path, &second).await.status, 200);
    assert_eq!(conditional.problem("PUT", path, &first).await.0, 412);
    assert_eq!(conditional.problem("DELETE", path, NO_BODY).await.0, 412);
    assert_eq!(api.ok("POST", "/bindings/mover/pause", NO_BODY).await["status"]["state"], "paused");

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    server.fill("in", &["b"]).await;
    assert_eq!(in_state(&api, "mover", "paused").await["spec"]["target"], queue("two"));
    server.wait_for_queue("in", &["b"]).await;
    api.ok("POST", "/bindings/mover/resume", NO_BODY).await;
    server.wait_for_queue("two", &["b"]).await;

    api.ok("POST", "/bindings/mover/pause", NO_BODY).await;
    api.ok("DELETE", path, NO_BODY).await;
    assert_eq!(api.get("/bindings").await["items"], json!([]));
    assert_eq!(api.problem("POST", "/bindings/mover/try", &json!({"payload": {}})).await.0, 404);
    api.ok("PUT", path, &first).await;
    in_state(&api, "mover", "running").await;
    let records = api.get("/audit?search=bindings/mover").await;
    let actions: Vec<&Value> = records["items"].as_array().unwrap().iter().rev().map(|it| &it["action"]).collect();
    let expected = ["create", "update", "pause", "resume", "pause", "delete", "create"];
    assert_eq!(json!(actions), json!(expected.map(|action| format!("binding.{action}"))));
}

#[tokio::test]
async fn invalid_definitions_are_rejected_by_field_and_secrets_stay_out_of_the_log() {
    let secrets = tempfile::tempdir().unwrap();
    let server = Server::start_with(with_secrets(secrets.path())).await;
    let (api, (_reserved, port)) = (Api::of(&server), kubemq_tests::process::free_port());
    let http = |more: Value| {
        let mut properties = json!({"methods": "post", "path": "/a", "listen": format!("127.0.0.1:{port}")});
        properties.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        binding(&json!({"kind": "http", "properties": properties}), &queue("out"))
    };
    api.ok("PUT", "/bindings/first", &http(json!({}))).await;
    let folder = json!({"kind": "storage.filesystem", "properties": {"base_path": secrets.path()}});
    for (definition, pointer) in [
        (http(json!({})), "/spec/source/properties/path"),
        (http(json!({"hosts": "a:80"})), "/spec/source/properties/hosts"),
        (http(json!({"auth": "api-key", "auth_keys": "hidden-value"})), "/spec/source/properties/auth_keys"),
        (binding(&queue("in"), &folder), "/spec/target/kind"),
        (binding(&queue("a b"), &queue("out")), "/spec/source/properties"),
        (binding(&queue("in"), &queue("in")), "/spec"),
        (json!({"spec": {"name": "other"}}), "/spec/name"),
    ] {
        assert_eq!(api.problem("PUT", "/bindings/b", &definition).await, (422, pointer.into()), "{definition}");
    }
    api.ok("PUT", "/bindings/b", &http(json!({"hosts": "b.example"}))).await;

    api.ok("PUT", "/bindings/b", &binding(&queue_with_secret("in"), &queue("out"))).await;
    let error = in_state(&api, "b", "waiting").await["status"]["error"].to_string();
    assert!(error.contains("the secret `token` is missing"), "{error}");
    assert_eq!(api.problem("POST", "/bindings/b/try", &json!({"payload": {}})).await.0, 409);
    std::fs::write(secrets.path().join("token"), "hidden-value\n").unwrap();
    let shown = in_state(&api, "b", "running").await.to_string();
    assert!(shown.contains("secret:token") && !(shown + &server.log()).contains("hidden-value"));
    let is_stored = |text| Command::new("grep").args(["-rqa", text]).arg(server.data()).status().unwrap().success();
    assert!(is_stored("secret:token") && !is_stored("hidden-value"));
}

#[tokio::test]
async fn a_file_shadows_a_definition_and_is_never_changed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml");
    std::fs::write(&file, "bindings: []").unwrap();
    let server = Server::start_with(Options::of(&[&format!("connectors.files={}", file.display())])).await;
    let (api, from_api) = (Api::of(&server), binding(&queue("in"), &queue("from-api")));
    api.ok("PUT", "/bindings/b", &from_api).await;
    let source = json!({"kind": "kubemq.queue", "properties": {"channel": "in", "auth_token": "hidden-value"}});
    let bindings = json!({"bindings": [{"name": "b", "source": source, "target": queue("from-file")}]});
    std::fs::write(&file, bindings.to_string()).unwrap();
    let shown = api.get_when("/bindings/b", |binding| binding["shadowed"] == true).await;
    assert_eq!((&shown["source"], &shown["revision"]), (&json!("file"), &Value::Null));
    assert_eq!(shown["spec"]["source"]["properties"], json!({"channel": "in", "auth_token": "***"}));
    let runs_the_file = async || server.manage(&["bindings", "list", "--output", "json"]).await.contains("from-file");
    let timeout = kubemq_tests::wait::WAIT_TIMEOUT;
    kubemq_tests::wait_until("the file's binding", timeout, async || runs_the_file().await.then_some(())).await;
    assert_eq!(api.problem("PUT", "/bindings/b", &from_api).await.0, 409);
    api.ok("DELETE", "/bindings/b", NO_BODY).await;
    assert_eq!(api.problem("DELETE", "/bindings/b", NO_BODY).await.0, 409);
    server.fill("in", &["a"]).await;
    server.wait_for_queue("from-file", &["a"]).await;
}

#[tokio::test]
async fn a_binding_has_the_permissions_of_its_own_client_and_not_those_of_its_creator() {
    let policy =
        r#"[{"ClientID": "bindings-allowed", "Channel": "in|out", "Queues": true, "Read": true, "Write": true}]"#;
    let options = Options {
        errors_expected: true,
        ..Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_POLICY_DATA={policy}")])
    };
    let server = Server::start_with(options).await;
    let (api, definition) = (Api::of(&server), binding(&queue("in"), &queue("out")));
    api.ok("PUT", "/bindings/denied", &definition).await;
    api.ok("POST", "/channels/queues/in/messages", &json!({"body": "a"})).await;
    api.get_when("/bindings/denied", |binding| binding["status"]["error"].to_string().contains("denied")).await;
    assert_eq!(api.get("/channels/queues/in/backlog").await["backlog"], 1);
    api.ok("PUT", "/bindings/allowed", &definition).await;
    api.get_when("/channels/queues/out/backlog", |out| out["backlog"] == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_message_is_skipped_through_any_node() {
    let cluster = Cluster::start_each(|_| Options::default()).await;
    let api = Api::of(&cluster.nodes[0]);
    let target = json!({"kind": "kubemq.command", "properties": {"channel": "nobody", "timeout_seconds": 1}});
    let mut definition = binding(&queue("in"), &target);
    definition["spec"]["on_error"] = "block".into();
    api.ok("PUT", "/bindings/b", &definition).await;
    in_state(&api, "b", "running").await;
    assert_eq!(api.problem("POST", "/bindings/b/skip", NO_BODY).await.0, 409);
    assert_eq!(api.problem("POST", "/bindings/none/skip", NO_BODY).await.0, 404);
    for (count, node) in (1..).zip(&cluster.nodes) {
        let id = api.ok("POST", "/channels/queues/in/messages", &json!({"body": "a"})).await["id"].clone();
        in_state(&api, "b", "waiting").await;
        let shown = Api::of(node).ok("POST", "/bindings/b/skip?dryRun", NO_BODY).await;
        assert_eq!(Api::of(node).problem("POST", "/bindings/b/skip?token=other", NO_BODY).await.0, 409);
        let skip = format!("/bindings/b/skip?token={}", shown["token"].as_str().unwrap());
        assert_eq!(Api::of(node).ok("POST", &skip, NO_BODY).await["messageId"], id);
        api.get_when("/channels/queues/b.dead-letters/backlog", |dead| dead["backlog"] == count).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_runs_where_its_secret_is_and_fails_over() {
    let secrets = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let give_secret = |node: usize| std::fs::write(secrets[node].path().join("token"), "t").unwrap();
    give_secret(1);
    let mut cluster = Cluster::start_each(|node| with_secrets(secrets[node].path())).await;
    let api = Api::of(&cluster.nodes[0]);
    api.ok("PUT", "/bindings/mover", &binding(&queue_with_secret("in"), &queue("out"))).await;
    assert_eq!(in_state(&api, "mover", "running").await["status"]["nodes"], json!([NAMES[1]]));
    assert_eq!(api.get("/overview").await["problems"].to_string().matches("mover").count(), 0);
    let tried = api.ok("POST", "/bindings/mover/try", &json!({"payload": {"data": "dHJpZWQ="}})).await;
    assert_eq!(tried["is_error"], false, "the request is forwarded: {tried}");
    let texts = ["test", r#"{"id": 1.10}"#, r#"{"metadata":{},"data":"test"}"#];
    for text in texts {
        api.ok("POST", "/bindings/mover/try", &json!({"text": text})).await;
    }
    cluster.nodes[0].wait_for_queue("out", &[&["tried"], &texts[..]].concat()).await;

    cluster.nodes[1].kill();
    cluster.leader().await;
    cluster.nodes[0].fill("in", &["after"]).await;
    assert_eq!(in_state(&api, "mover", "waiting").await["status"]["nodes"], json!([]));
    give_secret(2);
    api.get_when("/channels/queues/out/backlog", |out| out["backlog"] == 5).await;
    let list = api.get("/bindings").await;
    assert_eq!((&list["items"][0]["status"]["nodes"], &list["missing"]), (&json!([NAMES[2]]), &json!([NAMES[1]])));
}
