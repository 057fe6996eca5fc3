//! `kubemq events|commands|queries` as scripts use them: JSON on standard output, and exit codes.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_tests::http::http_get;
use kubemq_tests::pubsub::{executed, texts};
use kubemq_tests::shell::{command, finish, lines, measure, run};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected, wait_until};
use serde_json::Value;

/// Waits until `channel` has one subscriber.
async fn subscribed(server: &Server, kind: &str, channel: &str) {
    subscriptions(server, kind, channel, 1).await;
}

/// Waits until `channel` has `count` subscribers.
async fn subscriptions(server: &Server, kind: &str, channel: &str, count: u32) {
    let line = format!("type=\"{kind}\",side=\"receive\",channel=\"{channel}\"}} {count}");
    wait_until("a subscription", Duration::from_secs(20), async || {
        let (_, text) = http_get(&server.http(), "/metrics").unwrap();
        text.lines().any(|metric| metric.starts_with("kubemq_clients_count") && metric.ends_with(&line)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn events_are_sent_from_an_argument_standard_input_and_on_a_stream() {
    let (server, client) = connected().await;
    let mut events = client.events("cli.events", "").await;
    let output = run(&server, &["events", "send", "cli.events", "{\"a\":1}", "--tag", "k=v"], "").await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(lines(&output)[0]["body_json"]["a"], 1);
    assert_eq!(run(&server, &["e", "s", "cli.events", "-"], "piped").await.status.code(), Some(0));
    let output = run(&server, &["events", "send", "cli.events", "x", "--messages", "3", "--stream"], "").await;
    assert_eq!((output.status.code(), lines(&output).len()), (Some(0), 3));
    let received = events.take(5).await;
    assert_eq!(texts(&received), ["{\"a\":1}", "piped", "x", "x", "x"]);
    assert_eq!(received[0].tags["k"], "v");
    for stream in [&[][..], &["--stream"]] {
        let output = run(&server, &[&["events", "send", "a b", "x"], stream].concat(), "").await;
        assert_eq!(output.status.code(), Some(1));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains("error: Error 108"), "{text}");
    }
}

#[tokio::test]
async fn events_receive_stops_after_the_requested_count() {
    let (server, client) = connected().await;
    let receiving = ["events", "receive", "cli.watch.*", "--messages", "2", "--timeout", "60"];
    let child = command(&server, &receiving).spawn().unwrap();
    subscribed(&server, "events", "cli.watch.*").await;
    client.publish("cli.watch.a", ["1", "2", "3"]).await;
    let output = finish(child, "").await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let shown = lines(&output);
    assert_eq!(shown.iter().map(|event| event["body_json"].as_u64()).collect::<Vec<_>>(), [Some(1), Some(2)]);
    assert_eq!(shown[0]["channel"], "cli.watch.a");
    let nothing = run(&server, &["events", "receive", "cli.silent", "--messages", "1", "--timeout", "1"], "").await;
    assert_eq!((nothing.status.code(), lines(&nothing).len()), (Some(3), 0));
}

#[tokio::test]
async fn cli_query_gets_a_response_from_a_cli_responder() {
    let (server, _client) = connected().await;
    let child = command(&server, &["queries", "receive", "cli.prices", "-a", "-n", "1"]).spawn().unwrap();
    subscribed(&server, "queries", "cli.prices").await;
    let output = run(&server, &["queries", "send", "cli.prices", "espresso", "--timeout", "20"], "").await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let response = &lines(&output)[0];
    assert_eq!((&response["executed"], &response["body_string"]), (&"true".into(), &"executed your query".into()));
    let requested = finish(child, "").await;
    assert_eq!((requested.status.code(), &lines(&requested)[0]["body_string"]), (Some(0), &"espresso".into()));
}

#[tokio::test]
async fn command_is_executed_rejected_or_times_out() {
    let (server, client) = connected().await;
    for (line, code) in [("y\n", 0), ("n\n", 1), ("", 1)] {
        let child = command(&server, &["commands", "receive", "cli.lights", "-n", "1"]).spawn().unwrap();
        subscribed(&server, "commands", "cli.lights").await;
        let requesting = run(&server, &["commands", "send", "cli.lights", "on", "--timeout", "30"], "");
        let (requested, responded) = tokio::join!(requesting, finish(child, line));
        assert_eq!(
            (requested.status.code(), responded.status.code()),
            (Some(code), Some(0)),
            "{line:?}: {requested:?}"
        );
        // Make sure that the next command is not routed to the subscriber that has exited.
        subscriptions(&server, "commands", "cli.lights", 0).await;
    }
    let no_responder = run(&server, &["commands", "send", "cli.nobody", "on", "--timeout", "1"], "").await;
    assert_eq!(no_responder.status.code(), Some(3), "{no_responder:?}");
    let _responder = client.respond(SubscribeType::Commands, "cli.mine", "", |request| executed(&request)).await;
    assert_eq!(run(&server, &["cmd", "s", "cli.mine", "on"], "").await.status.code(), Some(0));
    assert_eq!(run(&server, &["commands", "send", "a", "on", "--timeout", "0"], "").await.status.code(), Some(2));
}

#[tokio::test]
async fn bench_measures_pubsub_loads() {
    let (server, _client) = connected().await;
    for load in [&["events", "--receivers", "3", "--in-flight", "60"][..], &["commands"], &["queries", "--rate", "200"]]
    {
        let report = measure(&server, &[load, &["--prefix", "cli.load"]].concat()).await;
        assert_eq!((report["refused"].as_u64(), report["unanswered"].as_u64()), (Some(0), Some(0)), "{report}");
    }
    let left = run(&server, &["channels", "list", "--filter", "cli.load"], "").await;
    assert_eq!(lines(&left).len(), 0, "the benchmark must leave no channels behind: {left:?}");
}

#[tokio::test]
async fn channels_of_stored_events_are_listed() {
    let (server, client) = connected().await;
    client.store("cli.listed.a", 1..=3).await;
    client.store("cli.listed.b", [1]).await;
    client.publish("cli.listed.c", ["not stored"]).await;
    let output = run(&server, &["es", "l", "--filter", "cli.listed"], "").await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let listed: Vec<_> = lines(&output)
        .iter()
        .map(|channel| (channel["name"].clone(), channel["type"].clone(), channel["incoming"]["messages"].clone()))
        .collect();
    let row = |name: &str, count: u64| (Value::from(name), Value::from("events_store"), Value::from(count));
    assert_eq!(listed, [row("cli.listed.a", 3), row("cli.listed.b", 1)]);
}

#[tokio::test]
async fn group_resumes_after_the_last_printed_event() {
    let (server, client) = connected().await;
    client.store("cli.team", 1..=50).await;
    let arguments = ["events_store", "receive", "cli.team", "--group", "team", "--start-first", "-m", "10"];
    for call in 0..3 {
        let shown: Vec<u64> = lines(&run(&server, &arguments, "").await)
            .iter()
            .map(|event| event["sequence"].as_u64().unwrap())
            .collect();
        assert_eq!(shown, (10 * call + 1..=10 * call + 10).collect::<Vec<_>>());
    }
    let reader = serde_json::json!([{"name": "team", "type": "group", "sequence": 30, "lag": 20}]);
    wait_until("the list to show the group", WAIT_TIMEOUT, async || {
        let list = lines(&run(&server, &["events_store", "list", "--filter", "cli.team"], "").await);
        (list[0]["readers"] == reader && list[0]["outgoing"]["messages"] == 30).then_some(())
    })
    .await;
}

#[tokio::test]
async fn attach_shows_traffic_without_consuming_it() {
    // Use a separate server, because this test attaches to the queries of all channels.
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let attach = |pattern: &str, channel: &str, count: &str| {
        command(&server, &[pattern, "attach", channel, "-n", count, "--exclude", "never shown"]).spawn().unwrap()
    };
    let events = attach("events", "cli.attach.>", "2");
    subscribed(&server, "events", "cli.attach.>").await;
    for body in ["1", "never shown", "2"] {
        run(&server, &["events", "send", "cli.attach.a", body], "").await;
    }
    let shown: Vec<Value> = lines(&finish(events, "").await);
    assert_eq!(shown.iter().map(|line| line["body_json"].clone()).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(shown[0]["channel"], "cli.attach.a");

    let stored = attach("events_store", "cli.attach.es", "1");
    subscribed(&server, "events_store", "cli.attach.es").await;
    run(&server, &["events_store", "send", "cli.attach.es", "3"], "").await;
    assert_eq!(lines(&finish(stored, "").await)[0]["body_json"], 3);

    // The attached observer does not respond; the responder does.
    let requested = attach("queries", "all", "1");
    subscribed(&server, "queries", ">").await;
    let responder = command(&server, &["queries", "receive", "cli.attach.q", "-a", "-n", "1"]).spawn().unwrap();
    subscribed(&server, "queries", "cli.attach.q").await;
    let responded = run(&server, &["queries", "send", "cli.attach.q", "4"], "").await;
    assert_eq!(responded.status.code(), Some(0), "{responded:?}");
    assert_eq!(lines(&finish(requested, "").await)[0]["body_json"], 4);
    finish(responder, "").await;

    client.fill("cli.attach.queue", ["5"]).await;
    let queue = attach("queues", "cli.attach.queue", "2");
    client.fill("cli.attach.queue", ["never shown", "6"]).await;
    let shown: Vec<Value> = lines(&finish(queue, "").await);
    assert_eq!(shown.iter().map(|line| line["body_json"].clone()).collect::<Vec<_>>(), [5, 6]);
    assert_eq!(client.take("cli.attach.queue", 3).await.len(), 3, "no message was consumed");
}

#[tokio::test]
async fn watching_commands_reconnect_after_a_broker_restart() {
    let mut server = Server::start().await;
    let watch = |arguments: &[&str]| command(&server, arguments).spawn().unwrap();
    let subscribers = [
        ("events", watch(&["events", "receive", "cli.back", "-m", "1"])),
        ("events_store", watch(&["events_store", "receive", "cli.back", "-m", "1"])),
        ("commands", watch(&["commands", "receive", "cli.back", "-a", "-n", "1"])),
        ("queries", watch(&["queries", "attach", "cli.back", "-n", "1"])),
    ];
    let peeking = watch(&["queues", "attach", "cli.back", "-n", "1"]);
    let mut receiving = watch(&["queues", "receive", "cli.back.watched", "--watch"]);
    let printed = BufReader::new(receiving.stdout.take().unwrap());
    let tasks = kubemq_tests::wait::runtime().tasks;
    let received = tasks.spawn_blocking("first line", move || printed.lines().next().unwrap().unwrap());

    let wait_for_all_clients = async |server: &Server| {
        for (kind, _) in &subscribers {
            subscribed(server, kind, "cli.back").await;
        }
        // One command is polling for messages, and the other has peeked at its queue.
        wait_until("a poll and a peek", WAIT_TIMEOUT, async || {
            let (_, text) = http_get(&server.http(), "/metrics").unwrap();
            let is_peek =
                |line: &str| line.starts_with("kubemq_request_duration_seconds_count") && line.contains("Receive");
            let peeked = text.lines().any(|line| is_peek(line) && !line.ends_with(" 0"));
            (server.metric("kubemq_queue_polls") > 0.0 && peeked).then_some(())
        })
        .await;
    };
    wait_for_all_clients(&server).await;
    server.kill();
    server.restart().await;
    wait_for_all_clients(&server).await;
    server.stop().await;
    server.restart().await;
    wait_for_all_clients(&server).await;

    let client = Client::connect(&server.grpc()).await;
    client.publish("cli.back", ["1"]).await;
    client.store("cli.back", [1]).await;
    client.fill("cli.back", ["1"]).await;
    client.fill("cli.back.watched", ["1"]).await;
    assert_eq!(run(&server, &["commands", "send", "cli.back", "1"], "").await.status.code(), Some(0));
    let requested = run(&server, &["queries", "send", "cli.back", "1", "--timeout", "1"], "").await;
    assert_eq!(requested.status.code(), Some(3), "an attached observer must not respond: {requested:?}");
    for (kind, child) in subscribers {
        let output = finish(child, "").await;
        assert_eq!((output.status.code(), &lines(&output)[0]["body_json"]), (Some(0), &1.into()), "{kind}: {output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.matches("retrying every second").count(), 2, "{kind}: {stderr}");
        assert_eq!(stderr.matches("reconnected").count(), 2, "{kind}: {stderr}");
    }
    assert_eq!(lines(&finish(peeking, "").await)[0]["body_json"], 1);
    assert!(received.await.unwrap().contains("\"body_json\":1"));
    receiving.kill().unwrap();
    receiving.wait().unwrap();
}

#[tokio::test]
async fn a_benchmark_that_is_terminated_deletes_its_channel() {
    let server = Server::start().await;
    let is_listed = async || !lines(&run(&server, &["queues", "list", "--filter", "bench"], "").await).is_empty();
    let bench = command(&server, &["bench", "queue", "--duration", "60", "--rate", "20"]).spawn().unwrap();
    wait_until("the benchmark's queue", WAIT_TIMEOUT, async || is_listed().await.then_some(())).await;

    assert!(std::process::Command::new("kill").arg(bench.id().to_string()).status().unwrap().success());

    assert_eq!(finish(bench, "").await.status.code(), Some(1));
    assert!(!is_listed().await);
}
