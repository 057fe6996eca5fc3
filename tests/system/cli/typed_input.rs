//! Guarantee: commands read what people type as it was meant, or name the real cause.

use kubemq_tests::api::Api;
use kubemq_tests::client::bodies;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::shell::{lines, run};
use kubemq_tests::{Server, connected};
use serde_json::json;

/// Runs a command with table output, and returns all that it printed.
async fn typed(server: &Server, line: &str, code: i32) -> String {
    let line = format!("{line} --address {}", server.grpc());
    printed(&kubemq(&Vec::from_iter(line.split(' '))).await, code)
}

#[tokio::test]
async fn a_hint_names_the_real_cause() {
    let server = Server::start().await;
    typed(&server, "queues send orders x", 0).await;
    typed(&server, "events_store send sales x", 0).await;

    for (line, code, expected) in [
        ("queues send later x --expiration 600", 2, "write 600s for seconds"),
        ("queues send later x --delay 600", 0, "600 has no unit and is read in seconds"),
        ("queues browse odrers", 1, "did you mean queues/orders?"),
        ("queues info odrers", 3, "did you mean 'orders'?"),
        ("queues export sales", 1, "did you mean events_store/sales?"),
        ("queues receive ordres -t 1ms", 3, "did you mean 'orders'?"),
        ("queues receive sales -t 1ms", 3, "try `kubemq events_store receive`"),
        ("queues receive later -t 1ms", 3, "not due yet"),
        ("events_store receive sales -t 1ms", 3, "--start-first"),
        ("events receive orders.# -t 1ms", 0, "the only wildcards"),
        ("events receive orders* -t 1ms", 0, "the only wildcards"),
        (&format!("rules list --management {}", server.rest()), 1, "is a REST port"),
    ] {
        let text = typed(&server, line, code).await;
        assert!(text.contains(expected), "{line}: {text}");
    }
    assert!(printed(&kubemq(&["rules", "list", "--address", &server.rest()]).await, 1).contains("is a REST port"));
    server.wait_for_log("a subscription may receive nothing").await;

    assert!(!typed(&server, "queues receive unrelated -t 1ms", 3).await.contains("hint"));
    assert!(!typed(&server, "rules set queues a.# maxAge=1h", 1).await.contains("matched literally"));
    assert!(!typed(&server, "events receive *.eu.> -t 1ms", 0).await.contains("warning"));
}

#[tokio::test]
async fn every_command_reads_every_time_format() {
    let server = Server::start().await;
    typed(&server, "events_store send sales x", 0).await;
    typed(&server, "events_store receive sales --group g --start-first -m 1", 0).await;

    for time in [
        "2020-01-31T12:00:00+02:00",
        "2020-01-31 12:00:00.123",
        "2020-1-5 1:2:3",
        "2020-01-31",
        "2020-01-31 12:00:00 -0500",
        "2h",
        "2h ago",
    ] {
        for command in [
            "events_store export sales --from",
            "events_store receive sales -m 1 -t 60s --start-time",
            "subscribers reset sales --group g --dry-run --to",
        ] {
            printed(&run(&server, &Vec::from_iter(command.split(' ').chain([time])), "").await, 0);
        }
    }
    typed(&server, "events_store export sales --from 2200-01-31", 3).await;

    for (to, is_beyond) in [(2, false), (1_769_860_800, true)] {
        let text = typed(&server, &format!("subscribers reset sales --group g --dry-run --to {to}"), 0).await;
        assert_eq!(text.contains("is read as a sequence"), is_beyond, "{text}");
    }
}

#[tokio::test]
async fn the_rows_of_a_csv_file_stay_whole() {
    let (server, client) = connected().await;
    let file = tempfile::Builder::new().suffix(".CSV").tempfile().unwrap();
    let rows = ["1,5\" nail", "2;\"a \"\"b\"\"\n\nc\"", "\"\",3", "4, \"d\re\""];
    let windows = format!("\u{feff}  \r\n{}\r\n", rows.join("\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for contents in [windows.as_bytes(), &wide, rows.join("\r").as_bytes()] {
        std::fs::write(&file, contents).unwrap();
        typed(&server, &format!("queues send rows @{} --lines", file.path().display()), 0).await;
        assert_eq!(bodies(&client.take("rows", 4).await), rows);
    }

    // A file with an error sends nothing, which the next rows show.
    let invalid: [(&[u8], &str); 2] =
        [(b"0,a\n1,\"a\n2,b\n", "line 2 is never closed"), (b"0,a\n1,caf\xe9\n", "line 2 is not text in UTF-8")];
    for (contents, expected) in invalid {
        std::fs::write(&file, contents).unwrap();
        let path = file.path().display().to_string();
        let error = printed(&run(&server, &["queues", "send", "rows", &format!("@{path}"), "--lines"], "").await, 2);
        assert!(error.contains(&path) && error.contains(expected), "{error}");
    }

    let output = run(&server, &["queues", "send", "rows", "-", "--lines"], "\u{feff}1,\"a\n2,b\n").await;
    assert!(printed(&output, 0).contains("line 1 ends within quotes"), "{output:?}");
    assert_eq!(bodies(&client.take("rows", 2).await), ["1,\"a", "2,b"]);

    printed(&run(&server, &["queues", "send", "rows", "-", "--lines"], "a\0b\n").await, 0);
    assert_eq!(bodies(&client.take("rows", 1).await), ["a\0b"]);
}

#[tokio::test]
async fn an_import_takes_numbers_as_other_tools_write_them() {
    let server = Server::start().await;
    let import = async |line: &str| run(&server, &["queues", "import", "q", "-"], line).await;

    let policy = r#"{"maxReceiveCount": 3.0, "expirationSeconds": "600", "delaySeconds": null}"#;
    printed(&import(&format!(r#"{{"body": "x", "tags": {{"v": 1.10}}, "policy": {policy}}}"#)).await, 0);
    let message = lines(&run(&server, &["queues", "export", "q"], "").await).remove(0);
    assert_eq!(message["policy"]["maxReceiveCount"], 3);
    assert_eq!(message["policy"]["expirationSeconds"], 600);
    assert_eq!(message["tags"]["v"], "1.10");

    for count in ["3.5", "-3", r#""3.000""#] {
        printed(&import(&format!(r#"{{"body": "x", "policy": {{"maxReceiveCount": {count}}}}}"#)).await, 1);
    }
    assert!(printed(&import(r#"{"id": 1}"#).await, 1).contains("--lines"));
}

#[tokio::test]
async fn a_schedule_may_have_any_name() {
    let (server, client) = connected().await;
    let spec = json!({"spec": {"cron": "@yearly", "channel": "q", "message": {"body": "x"}}});
    Api::of(&server).ok("PUT", "/schedules/t%C3%A4glich%20%231", &spec).await;

    for action in ["pause", "fire", "delete"] {
        server.manage(&["schedules", action, "täglich #1"]).await;
    }
    assert!(client.take("q", 1).await[0].message_id.starts_with("täglich #1@"));
}

#[tokio::test]
async fn a_wrong_port_is_named_with_tls_too() {
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(files.options(&[])).await;
    let ca = format!("--ca={}", files.path("ca.pem").display());

    for (address, expected) in [(server.http(), "is a management port"), (server.rest(), "is a REST port")] {
        let text = printed(&kubemq(&["queues", "list", "--address", &address, &ca]).await, 1);
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn a_pasted_file_gets_a_warning_for_its_other_sections() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let body = json!({"yaml": "x-target: &echo {kind: echo}
authentication: {enable: true}
bindings: [{name: a, source: {kind: events, properties: {channel: a}}, target: *echo}]"});
    let expected = "`authentication` (line 2) has no effect: only `bindings` is applied";

    assert_eq!(api.ok("PUT", "/bindings/a?dryRun", &body).await["status"]["error"], expected);
    api.ok("PUT", "/bindings/a", &body).await;
    server.wait_for_log(expected).await;
}

#[tokio::test]
async fn a_binding_from_the_api_gets_a_warning_for_a_missing_unit() {
    let server = Server::start().await;
    let file = "bindings: [{name: a, target: {kind: echo}, source: {kind: queue, properties: {channel: a, wait_timeout: 77}}}]";
    let expected = "`wait_timeout`: 77 has no unit";

    let applied = printed(&run(&server, &["bindings", "apply", "-"], file).await, 0);
    assert!(applied.contains(expected), "{applied}");
    server.wait_for_log(expected).await;
}
