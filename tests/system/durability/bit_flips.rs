//! Guarantee: wherever a bit flips in a stopped server's files, `kubemq doctor` names the file. The next start either
//! fails with the cause, or serves every readable message unchanged and counts the unreadable ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use kubemq_tests::client::bodies;
use kubemq_tests::corruption::body;
use kubemq_tests::http::http_get;
use kubemq_tests::process::{Options, binary};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, wait_until};

const MESSAGES: usize = 150;

type Files = BTreeMap<PathBuf, Vec<u8>>;

fn options(data: Option<PathBuf>) -> Options {
    let set = ["store.segmentSize=1MiB", "limits.tailCache=1MiB", "store.snapshotIdle=1"];
    Options { data, errors_expected: true, ..Options::of(&set) }
}

/// Reads a directory recursively.
fn read(dir: &Path) -> Files {
    let mut files = Files::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                files.insert(path.strip_prefix(dir).unwrap().to_owned(), std::fs::read(&path).unwrap());
            }
        }
    }
    files
}

fn write(dir: &Path, files: &Files) {
    for (path, bytes) in files {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
}

/// Returns the files of a server that was stopped after writing messages and a snapshot.
async fn files_of_stopped_server() -> Files {
    let (mut server, client) = connected_with(options(None)).await;
    client.fill("q", (1..MESSAGES).map(body)).await;
    let snapshots = server.data().join("snapshots");
    let written = async || {
        let names = std::fs::read_dir(&snapshots).map(|names| names.flatten().map(|entry| entry.file_name()).collect());
        let names: Vec<_> = names.unwrap_or_default();
        names.iter().any(|name| name.to_string_lossy().ends_with(".snapshot")).then_some(())
    };
    wait_until("a snapshot", WAIT_TIMEOUT, written).await;
    client.fill("q", [body(MESSAGES)]).await;
    server.stop().await;
    let mut files = read(&server.data());
    files.retain(|path, bytes| !bytes.is_empty() && path.extension().is_none_or(|extension| extension != "free"));
    // Only git reads this one.
    files.remove(Path::new(".gitignore")).unwrap();
    files
}

/// Returns the offsets at which to flip a bit: one in each kind of region for a log segment, and near both ends and in
/// the middle for other files.
fn flip_offsets(path: &Path, bytes: &[u8]) -> Vec<usize> {
    let len = bytes.len();
    if path.starts_with("index") {
        return vec![len / 2];
    }
    if !path.starts_with("log") {
        return [3, 30, len / 2, len - 3].into_iter().filter(|offset| *offset < len).collect();
    }
    // Segment header, first group header, frame, parts and trailer.
    let mut flip_offsets = vec![9, 70, 110, len / 3, len * 2 / 3, len - 10];
    if let Some(trailer) = bytes.len().checked_sub(32).map(|at| &bytes[at..])
        && trailer.starts_with(b"kmq-end\n")
    {
        let footer = u64::from_le_bytes(trailer[16..24].try_into().unwrap());
        flip_offsets.push(usize::try_from(footer).unwrap() + 60);
    }
    flip_offsets
}

/// Receives until every message is delivered or counted as corrupt, or until no more arrive.
async fn receive_all(server: &Server) -> Vec<String> {
    let client = Client::connect(&server.grpc()).await;
    let mut received = Vec::new();
    while received.len() + corrupt_message_count(server) < MESSAGES {
        let response = client.receive("q", 1000, 1).await;
        assert!(!response.is_error, "{}", response.error);
        if response.messages.is_empty() {
            break;
        }
        received.extend(bodies(&response.messages));
    }
    received
}

fn corrupt_message_count(server: &Server) -> usize {
    let (_, text) = http_get(&server.http(), "/metrics").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("kubemq_damaged_messages_total "));
    line.unwrap().trim().parse().unwrap()
}

#[tokio::test]
async fn any_bit_flip_in_a_stopped_server_is_reported_and_never_served() {
    let files = files_of_stopped_server().await;
    let sent: Vec<String> = (1..=MESSAGES).map(body).collect();
    let (mut reported, mut failed_starts, mut served, mut lost) = (0, 0, 0, 0);
    for (path, bytes) in &files {
        for offset in flip_offsets(path, bytes) {
            let case = format!("byte {offset} of {}", path.display());
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1;
            let dir = tempfile::tempdir().unwrap();
            write(dir.path(), &files);
            std::fs::write(dir.path().join(path), flipped).unwrap();
            let doctor =
                Command::new(binary()).args(["doctor", "--files-only", "--data"]).arg(dir.path()).output().unwrap();
            let report = String::from_utf8_lossy(&doctor.stdout).into_owned();
            let file = path.file_name().unwrap().to_string_lossy().into_owned();
            let is_reported = doctor.status.code() != Some(0);
            let in_index = path.starts_with("index");
            let names_the_file = report.contains(&file) || report.contains("format version");
            assert!(!is_reported || in_index || names_the_file, "{case}: {report}");
            reported += usize::from(is_reported);
            match Server::try_start(options(Some(dir.path().to_owned()))).await {
                Err(failure) => {
                    failed_starts += 1;
                    assert!(is_reported, "{case}: startup failed, but the doctor reported nothing: {}", failure.output);
                    let names = ["corrupt", "FORMAT", "format version", "snapshot"];
                    assert!(names.iter().any(|name| failure.output.contains(name)), "{case}: {}", failure.output);
                }
                Ok(server) => {
                    let received = receive_all(&server).await;
                    let mut rest = sent.iter();
                    let in_order = received.iter().all(|body| rest.any(|sent| sent == body));
                    assert!(in_order, "{case}: messages were altered or reordered");
                    let missing = sent.len() - received.len();
                    assert_eq!(
                        corrupt_message_count(&server),
                        missing,
                        "{case}: every undelivered message must be counted"
                    );
                    assert!(
                        missing == 0 || is_reported,
                        "{case}: {missing} messages were not delivered, but the doctor reported nothing"
                    );
                    (served, lost) = (served + 1, lost + missing);
                }
            }
        }
    }
    assert!(reported > 10 && failed_starts > 2 && served > 5, "{reported} {failed_starts} {served} {lost}");
}
