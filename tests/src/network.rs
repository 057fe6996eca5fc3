//! Three nodes, each in its own network namespace, joined by a switch that drops, delays and partitions traffic on
//! request.
//!
//! Requires root and must run in an otherwise empty network namespace, which `tests/run` creates.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Output, Stdio};

use kubemq_runtime::OnFailure;

use crate::client::Client;
use crate::http::http_get;
use crate::process::{Options, Server, binary};
use crate::wait::{WAIT_TIMEOUT, runtime, wait_until};

/// The node names.
const NAMES: [&str; 3] = ["a", "b", "c"];
/// The peer port.
const PEER_PORT: u16 = 5228;
/// Jumbo frames, so that the switch keeps up with 100 Mbit/s.
const MTU: u32 = 9000;
/// Lifetime in seconds of each namespace holder, so that a killed test leaves nothing behind.
const HOLDER_LIFETIME_SECONDS: &str = "900";

/// A three-node cluster on a simulated network.
pub struct Network {
    /// The nodes.
    pub nodes: Vec<Server>,
    switch_input: ChildStdin,
    /// The switch process, followed by the process that holds each node's namespace.
    helper_processes: Vec<Child>,
}

/// A node's view of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The leader's index.
    pub leader: usize,
    /// The Raft term.
    pub term: u64,
}

fn run(program: &str, arguments: &str) {
    let status = Command::new(program).args(arguments.split(' ')).status().expect("to run a command");
    assert!(status.success(), "{program} {arguments}: {status}");
}

impl Network {
    /// Starts the nodes and waits until all are ready.
    ///
    /// # Panics
    ///
    /// Panics if network namespaces cannot be created.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Like [`Self::start`], with further arguments for each node.
    ///
    /// # Panics
    ///
    /// Panics if the network cannot be set up.
    pub async fn start_with(arguments: &[&str]) -> Self {
        run("ip", "link set lo up");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/network/switch.py");
        let mut switch = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "python3", script, "node0", "node1", "node2", "clients"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("to start the switch");
        let switch_input = switch.stdin.take().expect("the switch's stdin");
        let mut ready = String::new();
        BufReader::new(switch.stdout.take().expect("the switch's stdout"))
            .read_line(&mut ready)
            .expect("a line from the switch");
        assert_eq!(ready, "ready\n");
        run("ip", "addr add 10.77.0.100/24 dev clients");
        run("ip", &format!("link set clients mtu {MTU} up"));
        let mut network = Self { nodes: Vec::new(), switch_input, helper_processes: vec![switch] };
        let peers: Vec<String> =
            NAMES.iter().enumerate().map(|(node, name)| format!("{name}={}:{PEER_PORT}", address(node))).collect();
        for (node, name) in NAMES.iter().enumerate() {
            let holder = Command::new("setpriv")
                .args(["--pdeathsig", "KILL", "unshare", "--net", "sleep", HOLDER_LIFETIME_SECONDS])
                .spawn()
                .expect("to create a network namespace");
            let namespace = format!("/proc/{}/ns/net", holder.id());
            network.helper_processes.push(holder);
            let current_namespace = std::fs::read_link("/proc/self/ns/net").expect("this process's network namespace");
            wait_until("a new network namespace", WAIT_TIMEOUT, async || {
                std::fs::read_link(&namespace).ok().filter(|other| *other != current_namespace)
            })
            .await;
            run("ip", &format!("link set node{node} netns {}", network.helper_processes[node + 1].id()));
            for command in [
                "link set lo up".to_owned(),
                format!("addr add {}/24 dev node{node}", address(node)),
                format!("link set node{node} mtu {MTU} up"),
            ] {
                run("nsenter", &format!("--net={namespace} ip {command}"));
            }
            network.nodes.push(Server::start_without_waiting(Options {
                arguments: ["--name", name, "--peers", &peers.join(",")]
                    .iter()
                    .chain(arguments)
                    .map(ToString::to_string)
                    .collect(),
                environment: [
                    ("CLUSTER_SECRET".to_owned(), "7".repeat(64)),
                    ("KUBEMQ_DEFAULT_BIND_ADDRESS".to_owned(), "::".to_owned()),
                ]
                .into(),
                shell: Some(format!("exec nsenter --net={namespace} \"$@\"")),
                ..Options::default()
            }));
        }
        for node in &mut network.nodes {
            node.wait_ready().await;
        }
        network
    }

    /// Returns a client connected to a node.
    pub async fn client(&self, node: usize) -> Client {
        Client::connect(&self.grpc(node)).await
    }

    /// Returns the address of a node's gRPC port.
    #[must_use]
    pub fn grpc(&self, node: usize) -> String {
        format!("{}:{}", address(node), self.nodes[node].grpc_port())
    }

    /// Returns the cluster status that a node reports.
    async fn status(&self, node: usize) -> Option<serde_json::Value> {
        let port = self.nodes[node].http().rsplit(':').next().expect("a port").to_owned();
        let address = format!("{}:{port}", address(node));
        // The request may block waiting for the leader, so run it on a separate thread.
        let request =
            runtime().tasks.spawn_thread("ask", OnFailure::Log, async move { http_get(&address, "/cluster") });
        serde_json::from_str(&request.await.ok()?.ok()?.1).ok()
    }

    /// Runs the binary in a node's namespace, with the node's address as the last argument.
    ///
    /// # Panics
    ///
    /// Panics when it cannot be started.
    #[must_use]
    pub async fn run_at(&self, node: usize, arguments: &[&str]) -> Output {
        let mut command = self.command_at(node);
        command.arg(binary()).args(arguments).arg(format!("127.0.0.1:{}", self.nodes[node].grpc_port()));
        output(command).await
    }

    /// Returns a node's HTTP status for a request from inside its namespace, or 0 if it does not respond.
    ///
    /// # Panics
    ///
    /// Panics if Python is not installed.
    #[must_use]
    pub async fn status_at(&self, node: usize, path: &str) -> u16 {
        const GET_SCRIPT: &str = "import http.client, sys
client = http.client.HTTPConnection(sys.argv[1], timeout=10)
client.request('GET', sys.argv[2])
print(client.getresponse().status)";
        let mut command = self.command_at(node);
        command.args(["python3", "-c", GET_SCRIPT, &self.nodes[node].http(), path]);
        String::from_utf8_lossy(&output(command).await.stdout).trim().parse().unwrap_or(0)
    }

    /// Returns a command that runs in a node's namespace.
    fn command_at(&self, node: usize) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.helper_processes[node + 1].id()));
        command
    }

    /// Returns whether `leader` reports that all nodes are healthy and have its whole log.
    pub async fn has_caught_up(&self, leader: usize) -> bool {
        let Some(status) = self.status(leader).await else { return false };
        let is_current = |member: &serde_json::Value| member["ails"].is_null() && member["behind"] == 0;

        status["members"].as_array().is_some_and(|members| members.iter().all(is_current))
    }

    /// Waits until `node` knows a leader, and returns its view of the cluster.
    pub async fn view_of(&self, node: usize) -> ClusterView {
        wait_until("a leader", WAIT_TIMEOUT, async || {
            let status = self.status(node).await?;
            let leader = status["members"].as_array()?.iter().find(|member| member["role"] == "leader")?;
            let leader = NAMES.iter().position(|name| leader["name"] == *name)?;
            Some(ClusterView { leader, term: status["term"].as_u64()? })
        })
        .await
    }

    /// Injects a fault from now on. See `tests/network/switch.py` for the commands.
    ///
    /// # Panics
    ///
    /// Panics if the switch has exited.
    pub fn set(&mut self, command: &str) {
        writeln!(self.switch_input, "{command}")
            .and_then(|()| self.switch_input.flush())
            .expect("the switch to be running");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.nodes.clear();
        for process in &mut self.helper_processes {
            process.kill().ok();
            process.wait().ok();
        }
    }
}

/// Runs a command without blocking other tasks.
async fn output(mut command: Command) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("to start a command");
    wait_until("the command to exit", 2 * WAIT_TIMEOUT, async || child.try_wait().expect("a status")).await;
    child.wait_with_output().expect("the command's output")
}

fn address(node: usize) -> String {
    format!("10.77.0.{}", node + 1)
}
