//! Guarantee: a message whose body is corrupt on disk is detected, logged, counted and never served, and no other
//! message is affected. If corruption prevents startup, the error names the cause.

use std::path::PathBuf;
use std::process::Command;

use kubemq_tests::client::{bodies, sequences};
use kubemq_tests::corruption::{CORRUPTED_MESSAGE, MESSAGES, body, files, find, flip, options, text};
use kubemq_tests::http::http_get;
use kubemq_tests::process::{Options, binary};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, wait_until};

/// Returns the bodies of all messages except the given ones.
fn all_but(excluded: &[usize]) -> Vec<String> {
    (1..=MESSAGES).filter(|number| !excluded.contains(number)).map(body).collect()
}

fn metric(server: &Server, name: &str) -> u64 {
    let (_, text) = http_get(&server.http(), "/metrics").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("no {name}"));
    line.trim().parse().unwrap_or_else(|error| panic!("{name}{line}: {error}"))
}

/// Waits for a new snapshot that is not in `before`.
async fn snapshot(server: &Server, before: &[PathBuf]) {
    let dir = server.data().join("snapshots");
    let is_new = |path: &PathBuf| !before.contains(path) && path.extension().is_some_and(|it| it == "snapshot");
    wait_until("a snapshot", WAIT_TIMEOUT, async || files(&dir).iter().any(is_new).then_some(())).await;
}

async fn filled() -> (Server, Client) {
    let (server, client) = connected_with(options()).await;
    client.fill("q", (1..=MESSAGES).map(body)).await;
    snapshot(&server, &[]).await;
    (server, client)
}

/// Receives all available messages.
async fn receive_all(client: &Client) -> Vec<String> {
    let mut received = Vec::new();
    loop {
        let response = client.receive("q", 100, 1).await;
        assert!(!response.is_error, "{}", response.error);
        if response.messages.is_empty() {
            return received;
        }
        received.extend(bodies(&response.messages));
    }
}

/// Runs `kubemq doctor` on a stopped server's files. Returns its exit code and output.
fn doctor(server: &Server) -> (Option<i32>, String) {
    let output = Command::new(binary()).args(["doctor", "--data"]).arg(server.data()).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Exports a stopped server's messages. Returns the exit code and the lines.
fn export(server: &Server) -> (Option<i32>, Vec<serde_json::Value>) {
    let output = Command::new(binary()).args(["doctor", "export", "--data"]).arg(server.data()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), text.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

/// Decodes a base64 body into text.
fn decoded(body: &serde_json::Value) -> String {
    let digit = |byte: u8| match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' => 62,
        _ => 63,
    };
    let text = body.as_str().unwrap().trim_end_matches('=');
    let (mut bits, mut held, mut bytes) = (0_u32, 0, Vec::new());
    for byte in text.bytes() {
        (bits, held) = (bits << 6 | u32::from(digit(byte)), held + 6);
        if held >= 8 {
            held -= 8;
            bytes.push((bits >> held & 0xff) as u8);
        }
    }
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn bit_flip_under_a_running_server_costs_one_message() {
    let (mut server, client) = filled().await;
    let file = flip(&server, &text(CORRUPTED_MESSAGE));
    wait_until("the scrubber", WAIT_TIMEOUT, async || (metric(&server, "kubemq_scrub_damaged ") == 1).then_some(()))
        .await;
    let peeked = client.peek("q", 50, 1).await;
    let expected: Vec<u64> = (1..=51).filter(|number| *number != CORRUPTED_MESSAGE as u64).collect();
    assert_eq!(sequences(&peeked.messages), expected);
    let mut stream = client.downstream().await;
    let (transaction, held) = stream.hold("q", 50).await;
    assert_eq!(sequences(&held), expected);
    assert!(!stream.active_offsets(&transaction).await.contains(&(CORRUPTED_MESSAGE as i64)));
    drop(stream);
    let returned = async || (sequences(&client.peek("q", 50, 1).await.messages) == expected).then_some(());
    wait_until("the in-flight messages to be released", WAIT_TIMEOUT, returned).await;
    let snapshots = files(&server.data().join("snapshots"));
    assert!(receive_all(&client).await == all_but(&[CORRUPTED_MESSAGE]));
    assert_eq!(client.ack_all("q", 1).await.affected_messages, 0, "a corrupt message cannot be settled");
    assert_eq!(client.queue_info("q").await.waiting, 1, "nothing is deleted");
    assert_eq!(metric(&server, "kubemq_damaged_messages_total "), 1);
    let lines = server.error_lines();
    let is_corruption_error = |line: &&String| line.contains("skipping a stored message that is corrupt on this node");
    assert_eq!(lines.iter().filter(is_corruption_error).count(), 1, "{lines:?}");
    snapshot(&server, &snapshots).await;
    server.kill();
    assert!(file.exists());
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    client.assert_empty("q").await;
    assert_eq!(metric(&server, "kubemq_damaged_messages_total "), 1);
    client.fill("q", ["after"]).await;
    assert_eq!(receive_all(&client).await, ["after"]);
}

#[tokio::test]
async fn bit_flip_while_stopped_is_reported_by_the_doctor_and_costs_one_message() {
    let (mut server, _) = filled().await;
    server.stop().await;
    assert_eq!(doctor(&server).0, Some(0), "{}", doctor(&server).1);
    let file = flip(&server, &text(CORRUPTED_MESSAGE));
    let (code, report) = doctor(&server);
    let name = file.file_name().unwrap().to_string_lossy().into_owned();
    assert!(code == Some(70) && report.contains(&name) && report.contains("checksum"), "{code:?}: {report}");
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert!(receive_all(&client).await == all_but(&[CORRUPTED_MESSAGE]));
    assert_eq!(metric(&server, "kubemq_damaged_messages_total "), 1);
}

#[tokio::test]
async fn missing_file_is_detected_by_the_doctor_and_at_startup() {
    const KEPT: usize = 3;
    let (mut server, client) = connected_with(options()).await;
    for number in 1..=KEPT {
        client.fill("kept", [format!("<kept {number}>")]).await;
        client.fill("q", (0..MESSAGES / KEPT).map(body)).await;
    }
    client.take("q", MESSAGES).await;
    // Compaction copies the remaining messages of full segments into a small file.
    let compacted = async || (1..=KEPT).all(|number| find(&server, &format!("<kept {number}>")).1.len() < 10_000);
    wait_until("the kept messages to be compacted into a small file", WAIT_TIMEOUT, async || {
        compacted().await.then_some(())
    })
    .await;
    client.fill("q", ["other"]).await;
    server.stop().await;
    assert_eq!(doctor(&server).0, Some(0), "{}", doctor(&server).1);
    let (file, ..) = find(&server, "<kept 1>");
    std::fs::remove_file(file).unwrap();
    let (code, report) = doctor(&server);
    assert!(code == Some(70) && report.contains(&format!("{KEPT} UNREADABLE")), "{code:?}: {report}");

    server.restart().await;
    assert_eq!(metric(&server, "kubemq_missing_bodies "), KEPT as u64);
    let lines = server.error_lines();
    assert!(
        lines.iter().any(|line| line.contains("bodies of stored messages are missing from this node's files")),
        "{lines:?}"
    );
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(receive_all(&client).await, ["other"]);
    client.assert_empty("kept").await;
    assert_eq!(metric(&server, "kubemq_damaged_messages_total "), KEPT as u64);
}

#[tokio::test]
async fn unrecoverable_corruption_fails_startup_with_its_cause() {
    let (mut server, client) = filled().await;
    // Every start reads the newest segment in full.
    client.fill("q", ["<message 1000>"; 20].map(|text| format!("{text}{}", "x".repeat(200)))).await;
    client.fill("q", ["last"]).await;
    server.kill();
    flip(&server, &text(1000));
    let data = Some(server.data());
    let failure = Server::expect_startup_failure(Options { data, ..options() }).await;
    assert_eq!(failure.status.code(), Some(70), "{}", failure.output);
    assert!(failure.output.contains("is corrupt at byte"), "{}", failure.output);
    assert!(failure.output.contains("kubemq doctor"), "{}", failure.output);
    let (code, report) = doctor(&server);
    assert!(code == Some(70) && report.contains("checksum"), "{code:?}: {report}");
    let (code, lines) = export(&server);
    assert_eq!(code, Some(70));
    let unreadable: Vec<u64> = lines
        .iter()
        .filter(|line| line["unreadable"].is_string())
        .filter_map(|line| line["sequence"].as_u64())
        .collect();
    assert_eq!(
        (lines.len(), unreadable),
        (MESSAGES + 21, vec![MESSAGES as u64 + 1]),
        "all messages but one must be exported"
    );
}

#[tokio::test]
async fn export_returns_messages_as_they_were_sent() {
    let (mut server, client) = filled().await;
    let mut sent = kubemq_tests::message("other", "a body");
    sent.metadata = "meta".to_owned();
    sent.tags.insert("key".to_owned(), "value".to_owned());
    assert!(!client.send(sent).await.is_error);
    client.take("q", 10).await;
    server.stop().await;
    let (code, lines) = export(&server);
    assert_eq!(code, Some(0));
    let lines_of = |channel: &str| lines.iter().filter(|line| line["channel"] == channel).collect::<Vec<_>>();
    let exported: Vec<_> = lines_of("q").iter().map(|line| decoded(&line["body"])).collect();
    assert!(exported == all_but(&(1..=10).collect::<Vec<_>>()));
    let other = lines_of("other");
    assert_eq!((other.len(), decoded(&other[0]["body"]).as_str()), (1, "a body"));
    assert_eq!((&other[0]["metadata"], &other[0]["tags"]["key"]), (&"meta".into(), &"value".into()));
    assert_eq!((&other[0]["kind"], &other[0]["sequence"]), (&"queues".into(), &1.into()));
}
