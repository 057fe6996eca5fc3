//! Guarantee: a channel rule from a file or the API is in force as it is shown, and an invalid one changes nothing.

use std::path::Path;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::NAckAll;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::{Client, Options, Server, settle, shell};
use serde_json::{Value, json};

const NO_BODY: &Value = &Value::Null;

fn bound(max_messages: u64) -> Value {
    json!({"spec": {"maxMessages": max_messages}})
}

fn with_file(file: &Path) -> Options {
    let arguments = vec!["--config".to_owned(), file.display().to_string()];
    Options { arguments, errors_expected: true, ..Options::default() }
}

/// Replaces a file in one step, so that the server never reads half of it.
fn write_bound(file: &Path, list: &str, max_messages: &str) {
    let text = format!("{list}:\n  - kind: queues\n    pattern: q\n    maxMessages: {max_messages}\n");
    std::fs::write(file.with_extension("new"), text).unwrap();
    std::fs::rename(file.with_extension("new"), file).unwrap();
}

async fn send(api: &Api, queue: &str, tags: Value) -> u16 {
    api.call("POST", &format!("/channels/queues/{queue}/messages"), &json!({"body": "x", "tags": tags})).await.status
}

fn has_problem(overview: &Value, text: &str) -> bool {
    overview["problems"].to_string().contains(text)
}

#[tokio::test]
async fn a_rule_is_created_changed_and_deleted() {
    let server = Server::start().await;
    let (api, path) = (Api::of(&server), "/rules/queues/eu%2F1.%2A");
    assert_eq!(api.ok("PUT", &format!("{path}?dryRun"), &bound(1)).await["revision"], Value::Null);
    assert_eq!(api.problem("GET", path, NO_BODY).await.0, 404);
    let created = api.with_header("If-None-Match", "*").call("PUT", path, &bound(1)).await;
    assert_eq!((created.status, created.json()), (201, api.get(path).await));
    assert_eq!([send(&api, "eu%2F1.a", json!({})).await, send(&api, "eu%2F1.a", json!({})).await], [200, 507]);

    let etag = &created.headers["etag"];
    assert_eq!(&api.call("PUT", path, &bound(1)).await.headers["etag"], etag, "an equal rule is not written");
    let conditional = api.with_header("If-Match", etag);
    assert_eq!(conditional.call("PUT", path, &bound(2)).await.status, 200);
    assert_eq!(conditional.problem("PUT", path, &bound(3)).await.0, 412);
    assert_eq!(conditional.problem("DELETE", path, NO_BODY).await.0, 412);
    for (path, body, pointer) in [
        (path, json!({"spec": {"overflow": "drop"}}), "/spec/overflow"),
        (path, json!({"spec": {}}), "/spec"),
        ("/rules/queues/a%2A", bound(1), "pattern"),
        ("/rules/commands/a", bound(1), "kind"),
    ] {
        assert_eq!(api.problem("PUT", path, &body).await, (422, pointer.into()), "{body}");
    }
    assert_eq!([send(&api, "eu%2F1.a", json!({})).await, send(&api, "eu%2F1.a", json!({})).await], [200, 507]);

    assert_eq!(api.ok("DELETE", path, NO_BODY).await["spec"], bound(2)["spec"]);
    assert_eq!((send(&api, "eu%2F1.a", json!({})).await, &api.get("/rules").await["items"]), (200, &json!([])));
    let records = api.get("/audit?search=rules/queues").await;
    let actions: Vec<&Value> = records["items"].as_array().unwrap().iter().map(|it| &it["action"]).collect();
    assert_eq!(json!(actions), json!(["rule.delete", "rule.update", "rule.create"]));
}

#[tokio::test]
async fn a_file_shadows_the_api_and_an_invalid_change_keeps_its_rules() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "").unwrap();
    let mut server = Server::start_with(with_file(&file)).await;
    let (api, path) = (Api::of(&server), "/rules/queues/q");
    api.ok("PUT", path, &bound(9)).await;
    write_bound(&file, "channels", "1");
    let shown = api.get_when(path, |rule| rule["shadowed"] == true).await;
    assert_eq!((&shown["source"], &shown["revision"]), (&json!("file"), &Value::Null));
    assert_eq!(api.problem("PUT", path, &bound(2)).await.0, 409);
    printed(&shell::run(&server, &["rules", "unset", "queues", "q", "maxMessages"], "").await, 1);
    api.ok("DELETE", path, NO_BODY).await;
    assert_eq!(api.problem("DELETE", path, NO_BODY).await.0, 409);

    write_bound(&file, "chanels", "5");
    api.get_when("/overview", |overview| has_problem(overview, "did you mean `channels`")).await;
    write_bound(&file, "channels", "many");
    api.get_when("/overview", |overview| has_problem(overview, "(line 4)")).await;
    assert_eq!([send(&api, "q", json!({})).await, send(&api, "q", json!({})).await], [200, 507]);
    let remote = api.with_header("X-Forwarded-For", "192.0.2.1").get("/overview").await;
    assert!(has_problem(&remote, "reload_failed") && !has_problem(&remote, "many"), "{remote}");
    let checked = printed(&kubemq(&["config", "check", file.to_str().unwrap()]).await, 1);
    assert!(checked.contains("`channels[0].maxMessages`") && checked.contains("(line 4)"), "{checked}");
    assert!(Server::expect_startup_failure(with_file(&file)).await.output.contains("(line 4)"));

    // The report of the error does not outlive a restart with a corrected file.
    server.kill();
    write_bound(&file, "channels", "2");
    server.restart().await;
    let api = Api::of(&server);
    assert_eq!([send(&api, "q", json!({})).await, send(&api, "q", json!({})).await], [200, 507]);
    api.get_when("/overview", |overview| !has_problem(overview, "reload_failed")).await;
}

#[tokio::test]
async fn commands_set_rules_whose_effects_are_shown_and_backed_up() {
    let (server, directory) = (Server::start().await, tempfile::tempdir().unwrap());
    let (api, client) = (Api::of(&server), Client::connect(&server.grpc()).await);
    let set = async |words: &str| server.manage(&[vec!["rules"], words.split(' ').collect()].concat()).await;
    set("set queues > maxReceiveCount=9 deadLetterQueue={channel}.dead").await;
    set("set queues q backoff.first=1h maxReceiveCount=3 maxAge=1d").await;
    set("set queues q dedupBy=tags.request dedupWindow=1h priorityBy=tags.priority").await;
    set("unset queues q maxAge").await;
    let explained = shell::lines(&shell::run(&server, &["rules", "explain", "queues", "q"], "").await);
    let origins = |name: &str| -> Vec<&Value> {
        explained.iter().filter(|setting| setting["name"] == name).map(|setting| &setting["rule"]).collect()
    };
    let origins = ["backoff", "maxReceiveCount", "deadLetterQueue", "maxDelay", "maxAge"].map(origins);
    assert_eq!(json!(origins), json!([["rule q"], ["rule q"], ["rule >"], ["queue.maxDelaySeconds"], []]));

    for request in ["a", "b", "a", "c"] {
        assert_eq!(send(&api, "q", json!({"request": request, "priority": "1"})).await, 200);
    }
    let malformed = json!({"body": "x", "tags": {"priority": "high"}});
    assert_eq!(api.problem("POST", "/channels/queues/q/messages", &malformed).await, (422, "/tags".into()));
    let mut worker = client.downstream().await;
    let (failed, _) = worker.hold("q", 1).await;
    worker.hold("q", 1).await;
    worker.send(settle(NAckAll, &failed)).await;
    let is_split = |queue: &Value| ["ready", "inFlight", "backingOff"].iter().all(|field| queue[field] == 1);
    assert_eq!(api.get_when("/channels/queues/q", is_split).await["settings"], json!(explained));
    assert!(is_split(&api.get("/overview").await["totals"]));
    assert_eq!(shell::lines(&shell::run(&server, &["queues", "list"], "").await)[0]["backing_off"], 1);
    let metrics = ["kubemq_messages_backing_off", "kubemq_messages_duplicate_total"].map(|name| server.metric(name));
    assert_eq!(metrics, [1.0, 1.0]);
    client.fill("q.dead", ["parked by hand"]).await;
    assert_eq!(api.get("/channels?deadLetters").await["items"], json!([]), "it is no dead letter");

    let (backup, mut restored) = (directory.path().join("backup"), Server::prepare(Options::default()));
    let (backup, data) = (backup.to_str().unwrap(), restored.data().display().to_string());
    server.manage(&["backup", "save", backup]).await;
    printed(&kubemq(&["backup", "restore", backup, "--data", &data]).await, 0);
    restored.restart().await;
    let copy = Api::of(&restored);
    assert_eq!(copy.get("/rules").await, api.get("/rules").await);
    assert_eq!(send(&copy, "q", json!({"request": "b"})).await, 200);
    let queue = copy.get("/channels/queues/q").await;
    assert_eq!([&queue["ready"], &queue["backingOff"]], [2, 1], "the key and the backoff were restored: {queue}");
    assert_eq!(send(&copy, "q", json!({"request": "d", "priority": "2"})).await, 200);
    restored.kill();
    assert!(printed(&kubemq(&["doctor", "--files-only", "--data", &data]).await, 0).contains("No problems found"));
    let exported = kubemq(&["doctor", "export", "--data", &data, "--channel", "q"]).await;
    assert_eq!(shell::lines(&exported).len(), 4, "{exported:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_applies_a_rule_at_once_and_reports_files_that_differ() {
    let directory = tempfile::tempdir().unwrap();
    let file = |node: usize| directory.path().join(format!("{node}.yaml"));
    (0..3).for_each(|node| std::fs::write(file(node), "").unwrap());
    write_bound(&file(2), "channels", "1");
    let cluster = Cluster::start_each(|node| with_file(&file(node))).await;
    let apis: Vec<Api> = cluster.nodes.iter().map(Api::of).collect();
    apis[0].get_when("/rules/queues/q", |rule| rule["status"]["state"] == "differs").await;
    assert_eq!(apis[0].problem("PUT", "/rules/queues/q", &bound(2)).await.0, 409);
    apis[0].get_when("/overview", |overview| has_problem(overview, &format!("from those of {}.", NAMES[2]))).await;

    apis[1].ok("PUT", "/rules/queues/other", &bound(1)).await;
    for api in &apis {
        assert_eq!(api.get("/channels/queues/other/settings").await["items"][0]["pattern"], "other");
    }
    (0..2).for_each(|node| write_bound(&file(node), "channels", "1"));
    apis[2].get_when("/rules/queues/q", |rule| rule["status"]["state"] == "active").await;
    assert!(!has_problem(&apis[2].get("/overview").await, "`channels`"));
}

#[tokio::test]
async fn a_rule_that_cannot_act_on_dead_letters_is_reported_whichever_rule_comes_last() {
    const WARNING: &str = "rule for queues standby cannot act on the dead letters that the rule for jobs sends";
    let server = Server::start().await;
    let api = Api::of(&server);
    let set = async |rule: [&str; 2]| server.manage(&[&["rules", "set", "queues"][..], &rule].concat()).await;
    let jobs = ["jobs", "deadLetterQueue=standby"];
    let standby = ["standby", "maxAge=2s"];

    for [first, last] in [[jobs, standby], [standby, jobs]] {
        assert!(!set(first).await.contains("warning"));
        assert!(!has_problem(&api.get("/overview").await, WARNING));

        let output = set(last).await;
        assert!(output.contains(WARNING) && output.contains("`backoff`"), "{output}");
        assert!(has_problem(&api.get("/overview").await, WARNING));

        for [queue, _] in [first, last] {
            api.ok("DELETE", &format!("/rules/queues/{queue}"), NO_BODY).await;
        }
    }

    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    let rules =
        "[{kind: queues, pattern: standby, maxAge: 2s}, {kind: queues, pattern: jobs, deadLetterQueue: standby}]";
    std::fs::write(&file, format!("channels: {rules}")).unwrap();
    assert!(printed(&kubemq(&["config", "check", file.path().to_str().unwrap()]).await, 0).contains(WARNING));
}
