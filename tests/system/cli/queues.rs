//! `kubemq queues|channels|ping|bench queue` as scripts use them: JSON on standard output, and exit codes.

use std::io::{BufRead as _, BufReader};

use kubemq_tests::client::bodies;
use kubemq_tests::operator::printed;
use kubemq_tests::shell::{command, finish, lines, measure, program, run};
use kubemq_tests::{Options, Server, connected};
use serde_json::Value;

#[expect(clippy::disallowed_types, reason = "tests do not use the broker's disk interface")]
type File = std::fs::File;

fn column(output: &std::process::Output, name: &str) -> Vec<Value> {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    lines(output).into_iter().map(|line| line[name].clone()).collect()
}

#[tokio::test]
async fn messages_are_sent_peeked_received_and_discarded() {
    let (server, client) = connected().await;
    let sent = run(&server, &["queues", "send", "cli.q", "{\"a\":1}", "--tag", "k=v", "-m", "meta"], "").await;
    assert!(column(&sent, "message_id")[0].as_str().is_some_and(|id| !id.is_empty()));
    let copies = run(&server, &["q", "s", "cli.q", "-", "--messages", "2"], "piped").await;
    assert_eq!(column(&copies, "is_error"), [Value::Null, Value::Null]);
    let rejected = run(&server, &["queues", "send", "a b", "x"], "").await;
    assert_eq!((rejected.status.code(), &lines(&rejected)[0]["is_error"]), (Some(1), &true.into()));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("error: Error 120"), "{rejected:?}");

    run(&server, &["queues", "send", "cli.q", "later", "--delay", "3600"], "").await;
    let listed = run(&server, &["queues", "list", "--filter", "cli.q"], "").await;
    assert_eq!((column(&listed, "name"), column(&listed, "waiting")), (vec!["cli.q".into()], vec![3.into()]));
    assert_eq!((column(&listed, "delayed"), column(&listed, "clients")), (vec![1.into()], vec![0.into()]));
    let peek = ["queues", "peek", "cli.q", "--messages", "5", "--wait", "1"];
    let seen = run(&server, &peek, "").await;
    assert_eq!(column(&seen, "sequence"), [1, 2, 3]);
    let received = run(&server, &["queues", "receive", "cli.q", "--messages", "2"], "").await;
    assert_eq!(column(&received, "sequence"), [1, 2]);
    let first = &lines(&received)[0];
    assert_eq!(
        (&first["body_json"]["a"], &first["tags"]["k"], &first["metadata"]),
        (&1.into(), &"v".into(), &"meta".into())
    );
    // Fewer messages are available than requested.
    let rest = run(&server, &["queues", "receive", "cli.q", "--messages", "2", "--wait-timeout", "1"], "").await;
    assert_eq!(column(&rest, "body_string"), ["piped"]);
    let listed = run(&server, &["queues", "list", "--filter", "cli.q"], "").await;
    assert_eq!(column(&listed, "clients"), [0], "disconnected clients are not counted");

    client.fill("cli.q", ["1", "2"]).await;
    assert_eq!(column(&run(&server, &["queues", "ack", "cli.q"], "").await, "acked"), [2]);
    for nothing in [&peek[..], &["queues", "receive", "cli.q", "--wait-timeout", "1"]] {
        let output = run(&server, nothing, "").await;
        assert_eq!((output.status.code(), lines(&output).len()), (Some(3), 0), "{output:?}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn unprinted_messages_stay_in_the_queue() {
    let (server, client) = connected().await;
    client.fill("cli.unread", vec!["x".repeat(500); 1000]).await;
    let receive = ["queues", "receive", "cli.unread", "--messages", "1000"];
    let mut full = command(&server, &receive);
    full.stdout(File::options().write(true).open("/dev/full").expect("to open /dev/full"));
    let output = finish(full.spawn().expect("to start"), "").await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(client.queue_info("cli.unread").await.waiting, 1000, "nothing was printed");

    // The reader takes one line and exits, like `head -1`. That is not an error, and at most one pipe buffer of
    // messages is lost.
    for arguments in [&receive[..], &["queues", "receive", "cli.unread", "--watch"]] {
        let mut child = command(&server, arguments).spawn().expect("to start");
        let before = client.queue_info("cli.unread").await.waiting;
        let mut reader = BufReader::with_capacity(1, child.stdout.take().expect("the switch's stdout"));
        reader.read_line(&mut String::new()).expect("a line");
        drop(reader);
        let output = finish(child, "").await;
        assert_eq!((output.status.code(), output.stderr.len()), (Some(0), 0), "{output:?}");
        let left = client.queue_info("cli.unread").await.waiting;
        assert!(left < before && left > before - 300, "{left} of {before} are left");
    }
}

#[tokio::test]
async fn bodies_are_printed_unchanged() {
    let (server, client) = connected().await;
    let exact = r#"{"b":12345678901234567890123,"a":1.10,"a":1}"#;
    client.fill("cli.exact", [exact]).await;
    let shown = run(&server, &["queues", "receive", "cli.exact", "--no-ack"], "").await;
    assert!(String::from_utf8_lossy(&shown.stdout).contains(&format!("\"body_json\":{exact}")), "{shown:?}");
    let raw = run(&server, &["queues", "receive", "cli.exact", "--raw"], "").await;
    assert_eq!(raw.stdout, exact.as_bytes(), "the message was released earlier, and --raw prints only its body");

    let input = "one\n\n2\r\nthree";
    let sent = run(&server, &["queues", "send", "cli.exact", "-", "--lines"], input).await;
    assert_eq!(column(&sent, "message_id").len(), 3);
    assert_eq!(bodies(&client.take("cli.exact", 3).await), ["one", "2", "three"]);
}

#[tokio::test]
async fn a_queue_is_shown_emptied_and_deleted() {
    let (server, client) = connected().await;
    client.fill("cli.whole", ["1", "2"]).await;
    assert_eq!(column(&run(&server, &["queues", "info", "cli.whole"], "").await, "waiting"), [2]);
    assert_eq!(column(&run(&server, &["queues", "purge", "cli.whole"], "").await, "acked"), [2]);
    for existed in [true, false] {
        let deleted = run(&server, &["queues", "delete", "cli.whole"], "").await;
        assert_eq!(column(&deleted, "existed"), [existed]);
        assert_eq!(String::from_utf8_lossy(&deleted.stderr).contains("there is no 'queues' channel"), !existed);
    }
    let purged = run(&server, &["queues", "purge", "cli.whole"], "").await;
    assert_eq!(column(&purged, "acked"), [0]);
    assert!(String::from_utf8_lossy(&purged.stderr).contains("there is no queue 'cli.whole'"), "{purged:?}");
    assert_eq!(run(&server, &["queues", "info", "cli.whole"], "").await.status.code(), Some(3));
}

#[tokio::test]
async fn wrong_port_error_names_the_right_address() {
    let (server, _client) = connected().await;
    let ping = |address: &str| {
        let mut ping = program();
        ping.args(["ping", "--output", "json"]).env("KUBEMQ_ADDRESS", address);
        ping.spawn().expect("to start")
    };
    let output = finish(ping(&server.grpc()), "").await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let output = finish(ping(&server.http()), "").await;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains(&format!("--address {}", server.grpc())), "{stderr}");
    // This listener accepts connections but never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let output = finish(ping(&silent.local_addr().expect("the socket's address").to_string()), "").await;
    assert!(String::from_utf8_lossy(&output.stderr).contains("no response from"), "{output:?}");
}

#[tokio::test]
async fn requested_number_of_large_messages_is_received() {
    let (server, client) = connected().await;
    client.fill("cli.large", vec!["x".repeat(100_000); 100]).await;
    // On a busy machine the transfer can take longer than the commands' default wait.
    let [peek, receive] = [["peek", "--wait", "300"], ["receive", "--wait-timeout", "300"]];
    for command in [peek, receive] {
        let output = run(&server, &[&["queues"], &command[..], &["cli.large", "--messages", "100"]].concat(), "").await;
        assert_eq!(column(&output, "sequence").len(), 100, "{command:?}");
    }
    // More data than fits in one response.
    client.fill("cli.larger", vec!["x".repeat(1 << 20); 40]).await;
    let larger = ["cli.larger", "--messages", "40"];
    let seen = run(&server, &[&["queues"], &peek[..], &larger].concat(), "").await;
    let count = column(&seen, "sequence").len();
    let notice = format!("showing only {count} messages, because the broker limits the size of a response");
    assert!(count < 40 && String::from_utf8_lossy(&seen.stderr).contains(&notice), "{count}");
    let received = run(&server, &[&["queues"], &receive[..], &larger].concat(), "").await;
    assert_eq!(column(&received, "sequence"), (1..=40).collect::<Vec<_>>());
}

#[tokio::test]
async fn channels_are_created_listed_and_deleted() {
    let (server, client) = connected().await;
    let arguments_for = |action: &'static str| ["channels", action, "cli.made", "--type", "queues"];
    assert_eq!(column(&run(&server, &arguments_for("create"), "").await, "created"), ["cli.made"]);
    client.fill("cli.made", ["1"]).await;
    let list = ["channels", "list", "--filter", "cli.made"];
    let listed = run(&server, &list, "").await;
    assert_eq!((column(&listed, "name"), column(&listed, "type")), (vec!["cli.made".into()], vec!["queues".into()]));
    assert_eq!(column(&run(&server, &arguments_for("delete"), "").await, "deleted"), ["cli.made"]);
    assert_eq!(column(&run(&server, &list, "").await, "name"), [Value::Null; 0]);
    client.fill("cli.made", ["2"]).await;
    assert_eq!(bodies(&client.take("cli.made", 1).await), ["2"], "the earlier message was deleted");
    let rejected = run(&server, &["channels", "create", "a b", "--type", "queues"], "").await;
    assert_eq!(rejected.status.code(), Some(1), "{rejected:?}");
}

#[tokio::test]
async fn ping_reports_host_and_version() {
    let (server, _client) = connected().await;
    let responses = run(&server, &["ping", "--count", "2"], "").await;
    assert_eq!(column(&responses, "host").len(), 2);
    assert!(column(&responses, "version").iter().all(|version| version.as_str().is_some_and(|text| !text.is_empty())));
}

#[tokio::test]
async fn bench_measures_queue_loads() {
    let (server, client) = connected().await;
    for mode in ["upstream", "unary", "end-to-end"] {
        let prefix = format!("cli.bench.{mode}");
        let report = measure(&server, &["queue", "--mode", mode, "--prefix", &prefix]).await;
        assert_eq!((report["refused"].as_u64(), report["unanswered"].as_u64()), (Some(0), Some(0)), "{report}");
        let left = run(&server, &["queues", "list", "--filter", &prefix], "").await;
        assert_eq!(column(&left, "name"), [Value::Null; 0], "the benchmark must leave no queues behind");
    }
    // The benchmark deletes a preexisting queue only with `--delete`.
    client.fill("cli.bench.mine.0", ["1"]).await;
    for (flags, expected) in [(&[][..], 1), (&["--delete"], 0)] {
        measure(&server, &[&["queue", "--prefix", "cli.bench.mine"], flags].concat()).await;
        let left = run(&server, &["queues", "list", "--filter", "cli.bench.mine"], "").await;
        assert_eq!(column(&left, "name").len(), expected);
    }
}

#[tokio::test]
async fn receiving_without_an_ack_never_counts_as_a_delivery() {
    let server = kubemq_tests::Server::start().await;
    run(&server, &["queues", "send", "q", "x", "-r", "1", "-q", "q.dead"], "").await;
    for _ in 0..12 {
        let received = run(&server, &["queues", "receive", "q", "--no-ack", "-t", "10"], "").await;
        assert_eq!(received.status.code(), Some(0), "{received:?}");
    }
}

#[tokio::test]
async fn purging_or_deleting_a_queue_that_the_policy_hides_fails() {
    let policy = r#"[{"ClientID": ".*", "Channel": "other", "Queues": true, "Read": true, "Write": true}]"#;
    let options = Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_POLICY_DATA={policy}")]);
    let server = Server::start_with(options).await;
    for command in ["purge", "delete"] {
        assert_eq!(run(&server, &["queues", command, "hidden"], "").await.status.code(), Some(1), "{command}");
        assert_eq!(run(&server, &["queues", command, "other"], "").await.status.code(), Some(0), "{command}");
    }
}

#[tokio::test]
async fn commands_report_the_messages_that_they_leave() {
    let (server, client) = connected().await;
    let kubemq = async |line: &str| run(&server, &line.split(' ').collect::<Vec<_>>(), "").await;
    client.fill("q", ["held", "ready"]).await;
    printed(&kubemq("queues send q later --delay 3600").await, 0);
    assert_eq!(column(&kubemq("queues list").await, "in_flight"), [0]);

    let mut worker = client.downstream().await;
    worker.hold("q", 1).await;
    assert_eq!(column(&kubemq("queues list").await, "in_flight"), [1]);

    let exported = printed(&kubemq("queues export q").await, 0);
    assert!(exported.contains("also has 1 delayed message"), "{exported}");
    assert!(!printed(&kubemq("queues export q --delayed").await, 0).contains("also has"));

    let removed = printed(&kubemq("queues remove q --sequence 1").await, 1);
    assert!(removed.contains("could not remove 1 matching message"), "{removed}");

    let purged = printed(&kubemq("queues purge q").await, 0);
    assert!(purged.contains("1 delayed message") && purged.contains("1 message in flight"), "{purged}");
}
