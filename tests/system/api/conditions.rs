//! Guarantee: the overview and the figures tell what is really happening, and an empty selector selects nothing.

use kubemq_proto::kubemq::{StreamQueueMessagesRequest, StreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{legacy_receive, legacy_request};
use kubemq_tests::http::http_get;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected, shell, wait_until};
use serde_json::{Value, json};

#[tokio::test]
async fn rejected_sends_are_listed_and_a_cut_list_says_so() {
    let server = Server::start().await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/full.*", &json!({"spec": {"maxMessages": 1}})).await;
    for number in 0..7 {
        let path = format!("/channels/queues/full.{number}/messages");
        api.ok("POST", &path, &json!({"body": "fits"})).await;
        api.problem("POST", &path, &json!({"body": "rejected"})).await;
    }

    let is_cut = |overview: &Value| overview["problems"].to_string().contains("Not listed: 2 more problems");
    let overview = api.get_when("/overview", is_cut).await;
    let found = overview["problems"].as_array().unwrap().iter().find(|it| it["subject"] == "full.0").unwrap();
    assert_eq!(found["code"], "sends_rejected");
    assert!(found["summary"].as_str().unwrap().contains("the queue is full"), "{found}");

    let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();
    assert!(metrics.contains("kubemq_condition{code=\"sends_rejected\""), "{metrics}");
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn an_old_queue_without_a_consumer_stays_listed_among_larger_new_ones() {
    let clock = kubemq_tests::shim::wall_clock(-3600);
    let mut server = Server::start_with(Options { environment: clock.environment(), ..Options::default() }).await;
    for number in 0..6 {
        server.fill(&format!("old.{number}"), &["a"]).await;
    }
    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    clock.set(0);
    server.restart().await;
    for number in 0..5 {
        server.fill(&format!("new.{number}"), &["a", "b"]).await;
    }

    let overview = Api::of(&server).get("/overview").await;
    let found: Vec<&Value> =
        overview["problems"].as_array().unwrap().iter().filter(|it| it["code"] == "no_consumers").collect();
    let subjects: Value = found.iter().map(|it| it["subject"].clone()).collect();
    assert_eq!(subjects, json!(["old.0", "old.1", "old.2", "old.3", "old.4", null]));
    assert_eq!(found[5]["summary"], "Not listed: 1 more problem of this kind.");
    assert_eq!(found[5]["omitted"], 1);
}

#[tokio::test]
async fn a_job_with_heartbeats_is_not_stuck_and_hides_no_hung_one() {
    let (server, client) = connected().await;
    let mut streams = Vec::new();
    for (queue, has_heartbeat) in [("working", true), ("mixed", true), ("mixed", false)] {
        client.fill(queue, ["job"]).await;
        let mut stream = client.stream().await;
        assert!(stream.round_trip(legacy_receive(queue, 600, 60)).await.message.is_some());
        if has_heartbeat {
            let request = legacy_request(StreamRequestType::ModifyVisibility, queue);
            let response = stream.round_trip(StreamQueueMessagesRequest { visibility_seconds: 600, ..request }).await;
            assert!(!response.is_error, "{response:?}");
        }
        streams.push(stream);
    }

    let api = Api::of(&server);
    let stuck = wait_until("a stuck consumer", 3 * WAIT_TIMEOUT, async || {
        let overview = api.get("/overview").await;
        let problems = overview["problems"].as_array().unwrap().iter().filter(|it| it["code"] == "consumers_stuck");
        let queues: Vec<Value> = problems.map(|it| it["subject"].clone()).collect();
        (!queues.is_empty()).then_some(queues)
    });
    assert_eq!(stuck.await, ["mixed"]);
}

#[tokio::test]
async fn only_acknowledged_messages_count_as_delivered_also_after_a_restart() {
    let mut server = Server::start().await;
    let api = Api::of(&server);
    Client::connect(&server.grpc()).await.fill("q", ["a", "b", "c"]).await;

    server.manage(&["queues", "move", "q", "other", "--limit", "1", "--yes"]).await;
    api.ok("POST", "/channels/queues/q/purge", &Value::Null).await;
    let queue = api.get_when("/channels/queues/q", |queue| queue["ready"] == 0).await;
    assert_eq!(queue["totals"]["delivered"], 0, "{queue}");

    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    server.restart().await;
    assert_eq!(Api::of(&server).get("/channels/queues/q").await["totals"], queue["totals"]);
}

#[tokio::test]
async fn a_job_with_an_empty_selector_is_rejected() {
    let server = Server::start().await;
    let api = Api::of(&server);
    Client::connect(&server.grpc()).await.fill("q", ["a"]).await;

    for (selector, pointer) in [(json!({"text": ""}), "/text"), (json!({"filter": {"id": {"prefix": ""}}}), "/filter")]
    {
        let mut job = selector;
        job["action"] = json!("delete");
        job["channel"] = json!("q");
        assert_eq!(api.problem("POST", "/jobs", &job).await, (422, pointer.to_owned()));
    }
}

#[tokio::test]
async fn a_removal_with_an_empty_filter_is_rejected_and_removes_nothing() {
    let server = Server::start().await;
    let api = Api::of(&server);
    Client::connect(&server.grpc()).await.fill("q", ["a"]).await;

    let removal = shell::run(&server, &["queues", "remove", "q", "--filter", "{}", "--yes"], "").await;
    assert_eq!((removal.status.code(), &api.get("/channels/queues/q").await["ready"]), (Some(2), &json!(1)));
}

#[tokio::test]
async fn an_export_that_matches_nothing_keeps_the_existing_file() {
    let server = Server::start().await;
    Client::connect(&server.grpc()).await.fill("q", ["a"]).await;

    let earlier = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&earlier, "earlier").unwrap();
    let path = earlier.path().to_str().unwrap();

    let export = shell::run(&server, &["queues", "export", "q", "--text", "absent", "--file", path], "").await;
    assert_eq!((export.status.code(), std::fs::read_to_string(path).unwrap().as_str()), (Some(3), "earlier"));
}

#[tokio::test]
async fn a_dry_run_reports_a_placeholder_that_the_source_cannot_fill() {
    let server = Server::start().await;
    let api = Api::of(&server);

    let source = json!({"kind": "kubemq.events", "properties": {"channel": "e"}});
    let target =
        json!({"kind": "cache.redis", "properties": {"url": "redis://127.0.0.1:1", "key": "{sequence}-{message_id}"}});
    let checked =
        api.ok("PUT", "/bindings/b?dryRun=true", &json!({"spec": {"source": source, "target": target}})).await;
    assert!(checked["status"]["error"].as_str().unwrap().contains("placeholder `sequence`"), "{checked}");
}

#[tokio::test]
async fn a_compacted_channel_shows_its_key_its_lifted_retention_and_its_oldest_survivor() {
    let server = Server::start_with(Options::of(&["store.packAfter=1s"])).await;
    let api = Api::of(&server);
    let path = "/channels/events_store/prices";
    server.manage(&["rules", "set", "events_store", "prices", "compactBy=tags.id"]).await;
    for body in ["old", "new"] {
        api.ok("POST", &format!("{path}/messages"), &json!({"body": body, "tags": {"id": "a"}})).await;
    }

    let channel = api.get_when(path, |channel| channel["totals"]["compacted"] == 1).await;

    assert_eq!(channel["compactedBy"], "tags.id");
    let max_age = channel["settings"].as_array().unwrap().iter().find(|it| it["name"] == "maxAge").unwrap();
    assert_eq!((&max_age["value"], &max_age["rule"]), (&json!("unlimited"), &json!("rule prices")));
    let survivor = &api.ok("POST", &format!("{path}/browse"), &json!({})).await["items"][0];
    assert_eq!((&survivor["body"], &survivor["time"]), (&json!("new"), &channel["oldestAt"]), "{survivor}");
    assert_eq!(server.metric("kubemq_events_compacted_total"), 1.0);
}
