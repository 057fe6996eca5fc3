//! Guarantee: a slow or stalled log reader blocks nothing: the server still starts, serves and stops. Lines that do not
//! fit in the buffer are dropped and counted, and the count is logged when the reader resumes.

use std::path::Path;
use std::process::{Child, Command};

use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, wait_until};

/// Returns options for a server whose standard error is a named pipe at `pipe`, which is already full and stays open.
fn options(pipe: &Path, arguments: &[&str]) -> Options {
    let pipe = pipe.display();
    // `dd` opens the pipe separately, because a shared non-blocking descriptor would make the server's writes
    // non-blocking too.
    let fill = format!("dd if=/dev/zero of={pipe} bs=4096 count=64 oflag=nonblock 2>/dev/null");
    let shell = format!("mkfifo {pipe} && exec 3<>{pipe} && {{ {fill}; exec \"$@\" 2>{pipe}; }}");
    let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    Options { shell: Some(shell), arguments, ..Options::default() }
}

/// Starts copying a pipe into a file until all writers have closed it.
fn read(pipe: &Path, into: &Path) -> Child {
    Command::new("sh").args(["-c", "exec cat \"$0\" >\"$1\""]).args([pipe, into]).spawn().unwrap()
}

#[tokio::test]
async fn stalled_log_reader_blocks_nothing_and_dropped_lines_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (pipe, log) = (dir.path().join("pipe"), dir.path().join("log"));
    let (mut server, client) = connected_with(options(&pipe, &["--log-level", "trace"])).await;
    let dropped = async || {
        client.fill("q", ["message"]).await;
        (server.metric("kubemq_log_lines_dropped_total") > 0.0).then_some(())
    };
    wait_until("lines to be dropped", WAIT_TIMEOUT, dropped).await;
    let dropped = server.metric("kubemq_log_lines_dropped_total");
    let mut reader = read(&pipe, &log);
    let has_caught_up = async || {
        let (_, text) = http_get(&server.http(), "/metrics").unwrap();
        let waiting = "kubemq_buffer_used{buffer=\"log_lines_bytes\"} ";
        let bytes: f64 = text.lines().find_map(|line| line.strip_prefix(waiting))?.parse().unwrap();
        (bytes < 500_000.0).then_some(())
    };
    wait_until("the reader to catch up", WAIT_TIMEOUT, has_caught_up).await;
    server.stop().await;
    reader.wait().unwrap();
    let log = std::fs::read(log).unwrap();
    let log = String::from_utf8_lossy(&log);
    let lines = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let reported: f64 = lines.filter_map(|line| line["dropped"].as_f64()).sum();
    assert!(reported >= dropped, "only {reported} of {dropped} dropped lines were reported");
    assert!(log.contains("shutdown completed"), "the last line must be written");
}

#[tokio::test]
async fn server_with_a_blocked_log_exits_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(options(&dir.path().join("log"), &[])).await;
    Client::connect(&server.grpc()).await.fill("q", ["message"]).await;
    server.stop().await;
}
