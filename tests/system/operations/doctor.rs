//! Guarantee: `kubemq doctor --files-only` passes only a complete copy of a data directory, and says what is wrong with
//! any other path.

use std::path::Path;
use std::process::Command;

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::{Options, binary};
use kubemq_tests::stored::stored;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{connected_with, shell};

/// Checks the files at a path. Returns the exit code and the output.
fn check(data: &Path, format: &str) -> (Option<i32>, String) {
    let mut command = Command::new(binary());
    let output = command.args(["doctor", "--files-only", "--output", format, "--data"]).arg(data).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn assert_reports(data: &Path, code: i32, expected: &str) {
    let (actual, report) = check(data, "table");
    assert!(actual == Some(code) && report.contains(expected), "{actual:?}: {report}");
    assert_eq!(code == 0, report.contains("No problems found"), "{report}");
}

#[tokio::test]
async fn only_a_complete_copy_passes() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    assert_reports(&data, 1, "the path does not exist");
    assert_reports(parent.path(), 1, "the directory is empty");

    let options = Options { data: Some(data.clone()), ..Options::of(&["store.segmentSize=1MiB"]) };
    let (mut server, client) = connected_with(options).await;
    for body in ["1", "2", "3"] {
        client.fill("q", [body]).await;
    }
    drop(client);
    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;

    std::fs::write(data.join("CLUSTER_ID"), "00ff00ff00ff00ff00ff00ff00ff00ff\n").unwrap();
    let report: serde_json::Value = serde_json::from_str(&check(&data, "json").1).unwrap();
    let files = &report["files"];
    assert_eq!(files["cluster_id"], "00ff00ff00ff00ff00ff00ff00ff00ff");
    let [term, index] = ["term", "index"].map(|field| files["last_entry"][field].as_u64().unwrap());
    assert!(term >= 1 && index > 3, "{files}");
    assert_reports(&data, 0, &format!("term {term}, index {index}\nCluster id      00ff00ff"));

    for wrong in [parent.path(), &data.join("log")] {
        assert_reports(wrong, 1, &format!("use --data {}\n", data.display()));
    }
    assert_reports(&data.join("FORMAT"), 1, "kubemq backup verify");

    for segment in std::fs::read_dir(data.join("log")).unwrap() {
        std::fs::write(segment.unwrap().path(), "").unwrap();
    }
    assert_reports(&data, 70, "The log is missing or empty");
    std::fs::remove_dir_all(data.join("log")).unwrap();
    assert_reports(&data, 70, "The log is missing or empty");
}

#[tokio::test]
async fn packed_events_are_restored_from_a_backup_and_exported() {
    let (server, client) = connected_with(Options::of(&["store.packAfter=1s"])).await;
    for _ in 0..3 {
        assert!(client.store_event(stored("log", "abc".repeat(10_000))).await.sent);
    }
    Api::of(&server).get_when("/channels/events_store/log", |channel| channel["unpackedBytes"] == 0).await;

    let directory = tempfile::tempdir().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    server.manage(&["backup", "save", &backup]).await;
    printed(&kubemq(&["backup", "restore", &backup, "--data", &data]).await, 0);

    assert_reports(Path::new(&data), 0, "1 events_store with 3 messages");
    let lines = shell::lines(&kubemq(&["doctor", "export", "--data", &data]).await);
    assert_eq!(lines.iter().map(|line| &line["sequence"]).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(lines.iter().all(|line| line["body"] == "YWJj".repeat(10_000)));
}
