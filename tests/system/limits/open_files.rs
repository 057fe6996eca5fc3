//! Guarantee: a backlog with more segments, or more connections, than the open file limit allows neither stops the node
//! nor prevents it from starting.
#![expect(clippy::disallowed_types, reason = "these tests need raw TCP connections")]

use kubemq_tests::client::bodies;
use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, wait_until};
use tokio::net::TcpStream;

/// The process's open file limit.
const MAX_OPEN_FILES: usize = 128;
/// The number of messages. Each is so large that it needs its own log segment.
const MESSAGES: usize = MAX_OPEN_FILES + 20;

fn body(number: usize) -> String {
    format!("{number} {}", "x".repeat(600_000))
}

/// Opens more connections to a port than its limit allows, and waits until the given number of ports have logged
/// rejections.
async fn flood_with_connections(server: &Server, address: String, rejecting_ports: usize) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for _ in 0..MAX_OPEN_FILES {
        connections.push(TcpStream::connect(&address).await.unwrap());
    }
    let has_rejected =
        async || (server.log().matches("rejecting connections").count() == rejecting_ports).then_some(());
    wait_until("connections to be rejected", WAIT_TIMEOUT, has_rejected).await;
    connections
}

#[tokio::test]
async fn long_backlog_and_many_connections_do_not_stop_the_node() {
    let shell = Some(format!("ulimit -n {MAX_OPEN_FILES} && exec \"$@\""));
    let options = Options { shell, ..Options::of(&["store.segmentSize=1MiB", "limits.tailCache=1MiB"]) };
    let mut server = Server::start_with(options).await;
    assert!(server.log().contains("the limit on open files is low"), "{}", server.log());
    let client = Client::connect(&server.grpc()).await;
    let clients = flood_with_connections(&server, server.grpc(), 1).await;
    // Operators can still read the metrics, until they exceed the management port's own limit.
    assert!(server.metric("process_open_fds") < server.metric("process_max_fds"));
    let operators = flood_with_connections(&server, server.http(), 2).await;
    for number in 0..MESSAGES {
        client.fill("q", [body(number)]).await;
    }
    assert!(std::fs::read_dir(server.data().join("log")).unwrap().count() > MAX_OPEN_FILES);
    drop((clients, operators));
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    for number in 0..MESSAGES {
        assert_eq!(bodies(&client.take("q", 1).await), [body(number)]);
    }
    client.assert_empty("q").await;
}
