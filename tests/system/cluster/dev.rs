//! `kubemq cluster dev` serves REST and Kafka, survives the death of a node, and takes its nodes with it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kubemq_tests::cluster::take_all;
use kubemq_tests::http::http_get;
use kubemq_tests::process::{binary, consecutive_ports, free_port};
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, wait_until};
use serde_json::{Value, json};

/// The running command. Dropping it stops the nodes.
struct DevCluster {
    process: Child,
    output: PathBuf,
}

impl DevCluster {
    /// Returns the ready lines that the node has printed.
    fn ready_lines(&self, node: &str) -> Vec<Value> {
        let output = std::fs::read_to_string(&self.output).unwrap_or_default();
        let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line["message"] == "ready" && line["host"] == node).collect()
    }

    /// Waits until the node has been ready `count` times, and returns the address of one of its ports.
    async fn address(&self, node: &str, count: usize, port: &str) -> String {
        let ready = wait_until("a ready line", WAIT_TIMEOUT, async || self.ready_lines(node).get(count - 1).cloned());
        ready.await[port].as_str().unwrap().to_owned()
    }

    fn node_ids(&self) -> Vec<String> {
        let id = self.process.id();
        let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
        children.split_whitespace().map(str::to_owned).collect()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            signal("-TERM", &self.process.id().to_string());
            self.process.wait().ok();
        }
    }
}

fn signal(name: &str, id: &str) {
    assert!(Command::new("kill").args([name, id]).status().unwrap().success());
}

fn start(directory: &Path, peer_port: u16) -> DevCluster {
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$@" > output 2> log"#, "sh"]).arg(binary()).args(["cluster", "dev"]);
    command.args([
        "--grpc-port",
        "0",
        "--http-port",
        "0",
        "--rest-port",
        "0",
        "--kafka-port",
        "0",
        "--cluster-port",
        &peer_port.to_string(),
    ]);
    command.current_dir(directory).args(["--set", "store.segmentSize=1MiB"]);
    DevCluster { process: command.spawn().unwrap(), output: directory.join("output") }
}

#[tokio::test]
async fn the_nodes_stop_when_the_command_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let (_reserved_ports, peer_port) = consecutive_ports();
    let mut cluster = start(directory.path(), peer_port);
    for node in ["a", "b", "c"] {
        cluster.address(node, 1, "grpc").await;
    }

    cluster.process.kill().unwrap();

    wait_until("all nodes to stop", WAIT_TIMEOUT, async || {
        let log = std::fs::read_to_string(directory.path().join("log")).unwrap();
        (log.matches("shutdown completed").count() == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_killed_node_is_restarted_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (_reserved_ports, peer_port) = consecutive_ports();
    let mut cluster = start(directory.path(), peer_port);
    for node in ["a", "b", "c"] {
        let rest = cluster.address(node, 1, "rest").await;
        assert!(rest.starts_with("127.0.0.1:"), "{rest}");
        assert_eq!(http_get(&rest, "/ping").unwrap().0, 200);
        assert_eq!(cluster.address(node, 1, "kafka_advertised").await, cluster.address(node, 1, "kafka").await);
    }
    Client::connect(&cluster.address("a", 1, "grpc").await).await.fill("q", ["kept"]).await;

    let before = cluster.node_ids();
    signal("-KILL", &before[0]);
    take_all(&Client::connect(&cluster.address("a", 2, "grpc").await).await, "q", &["kept"]).await;
    let after = cluster.node_ids();
    assert_eq!(after[..2], before[1..], "the other nodes keep running");

    signal("-TERM", &cluster.process.id().to_string());
    let status = wait_until("the command to exit", WAIT_TIMEOUT, async || cluster.process.try_wait().unwrap()).await;
    assert!(status.success(), "{status}");
    assert!(after.iter().all(|id| !PathBuf::from("/proc").join(id).exists()), "all nodes have stopped");
    let log = std::fs::read_to_string(directory.path().join("log")).unwrap();
    assert!(!log.contains("leader transfer failed"), "the leader does not wait for a successor: {log}");
}

#[tokio::test]
async fn a_webhook_that_one_node_serves_is_no_problem() {
    let directory = tempfile::tempdir().unwrap();
    let (_reserved_ports, peer_port) = consecutive_ports();
    let (_reserved_port, port) = free_port();
    let listen = format!("127.0.0.1:{port}");
    let config = json!({"bindings": [{
        "name": "webhook",
        "source": {"kind": "http", "properties": {"listen": listen, "methods": "post", "path": "/orders"}},
        "target": {"kind": "kubemq.queue", "properties": {"channel": "orders"}},
    }]});
    std::fs::write(directory.path().join("config.yaml"), config.to_string()).unwrap();
    let cluster = start(directory.path(), peer_port);
    let management = Rest::new(cluster.address("a", 1, "http").await);

    wait_until("one node to serve the port, and no problem", WAIT_TIMEOUT, async || {
        let rows = management.get("/api/v1/binding-rows").await.json();
        let mut states: Vec<&str> = rows["list"].as_array()?.iter().filter_map(|row| row["state"].as_str()).collect();
        states.sort_unstable();

        let problems = management.get("/api/v1/overview").await.json().get("problems")?.to_string();
        (states == ["idle", "idle", "running"] && !problems.contains("webhook")).then_some(())
    })
    .await;
    assert_eq!(Rest::new(listen).post("/orders", &json!({"id": 1})).await.status, 200);
}
