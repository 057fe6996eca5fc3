//! A three-node cluster of local processes.

use std::cell::Cell;
use std::time::Duration;

use tokio::net::TcpSocket;

use crate::client::{Client, numbers};
use crate::http::http_get;
use crate::process::{Options, Server, free_port};
use crate::proxy::Proxy;
use crate::wait::{WAIT_TIMEOUT, now, wait_until};

/// The node names.
pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// The nodes of a cluster.
pub struct Cluster {
    /// The nodes, each either running or killed and awaiting a restart.
    pub nodes: Vec<Server>,
    /// The peer addresses, each as `name=host:port`.
    pub peers: Vec<String>,
    /// Sockets that reserve the peer ports.
    _reserved_ports: Vec<TcpSocket>,
}

impl Cluster {
    /// Starts three nodes and waits until all are ready.
    pub async fn start() -> Self {
        Self::start_with(&Options::default()).await
    }

    /// Starts three nodes with the same options and waits until all are ready.
    pub async fn start_with(options: &Options) -> Self {
        Self::start_each(|_| options.clone()).await
    }

    /// Starts three nodes, each with the options for its index, and waits until all are ready.
    pub async fn start_each(options: impl Fn(usize) -> Options) -> Self {
        let mut cluster = Self::prepare(options);
        cluster.start_all().await;
        cluster
    }

    /// Configures three nodes, each with the options for its index, without starting them.
    pub fn prepare(options: impl Fn(usize) -> Options) -> Self {
        let (reserved_ports, ports): (Vec<TcpSocket>, Vec<u16>) = NAMES.iter().map(|_| free_port()).unzip();
        Self::prepare_at(&ports, reserved_ports, options)
    }

    /// Like [`Self::start_each`], with a proxy in front of each node's peer port.
    pub async fn start_behind_proxies(options: impl Fn(usize) -> Options) -> (Self, Vec<Proxy>) {
        let (reserved_ports, ports): (Vec<TcpSocket>, Vec<u16>) = NAMES.iter().map(|_| free_port()).unzip();
        let proxies: Vec<Proxy> = ports.iter().copied().map(Proxy::in_front_of).collect();
        let proxied_options = |node: usize| {
            let mut options = options(node);
            options.environment.insert("CLUSTER_PORT".to_owned(), ports[node].to_string());
            options
        };
        let proxy_ports: Vec<u16> = proxies.iter().map(Proxy::port).collect();
        let mut cluster = Self::prepare_at(&proxy_ports, reserved_ports, proxied_options);
        cluster.start_all().await;
        (cluster, proxies)
    }

    fn prepare_at(ports: &[u16], reserved_ports: Vec<TcpSocket>, options: impl Fn(usize) -> Options) -> Self {
        let peers: Vec<String> =
            NAMES.iter().zip(ports).map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
        let prepare = |(node, name)| {
            let mut options = options(node);
            options.set_peers(name, &peers);
            Server::prepare(options)
        };
        Self { nodes: NAMES.into_iter().enumerate().map(prepare).collect(), peers, _reserved_ports: reserved_ports }
    }

    /// Starts all nodes, which must be stopped, and waits until they are ready.
    pub async fn start_all(&mut self) {
        self.nodes.iter_mut().for_each(Server::launch);
        for node in &mut self.nodes {
            node.wait_ready().await;
        }
    }

    /// Stops all nodes with SIGTERM.
    pub async fn stop_all(&mut self) {
        futures_util::future::join_all(self.nodes.iter_mut().map(Server::stop)).await;
    }

    /// Waits until all nodes know the cluster's id, and returns it.
    pub async fn id(&self) -> String {
        wait_until("the cluster id in every directory", WAIT_TIMEOUT, async || {
            let id = self.status(0)?["id"].as_str()?.to_owned();
            let has_id = |node: &Server| {
                std::fs::read_to_string(node.data().join("CLUSTER_ID")).is_ok_and(|stored| stored.trim() == id)
            };
            self.nodes.iter().all(has_id).then_some(id)
        })
        .await
    }

    /// Waits until the members are exactly [`Self::peers`], and all are healthy voters that have caught up.
    pub async fn wait_until_healthy(&self) {
        let is_healthy = |member: &serde_json::Value| {
            let peer =
                format!("{}={}", member["name"].as_str().unwrap_or(""), member["address"].as_str().unwrap_or(""));
            self.peers.contains(&peer)
                && member["ails"].is_null()
                && member["behind"] == 0
                && member["role"] != "learner"
        };
        let all_are_healthy =
            |all: &Vec<serde_json::Value>| all.len() == self.peers.len() && all.iter().all(is_healthy);
        wait_until("a healthy cluster", WAIT_TIMEOUT, async || self.members(0).filter(all_are_healthy)).await;
    }

    /// Waits until a running node reports a healthy cluster with a running leader, and returns the leader's index.
    pub async fn leader(&self) -> usize {
        wait_until("a leader", WAIT_TIMEOUT, async || {
            let status = self.nodes.iter().filter(|node| node.is_running()).find_map(|node| {
                let (_, text) = http_get(&node.http(), "/cluster").ok()?;
                serde_json::from_str::<serde_json::Value>(&text).ok().filter(|status| status["problem"].is_null())
            })?;
            let leader = status["members"].as_array()?.iter().find(|member| member["role"] == "leader")?;
            let number = NAMES.iter().position(|name| leader["name"] == *name)?;
            self.nodes.get(number).filter(|node| node.is_running()).map(|_| number)
        })
        .await
    }

    /// Waits until the first node reports `count` members, all of them voters.
    pub async fn wait_for_voters(&self, count: usize) {
        let is_voter = |member: &serde_json::Value| member["role"] == "leader" || member["role"] == "follower";
        let all_are_voters = async || self.members(0).filter(|all| all.len() == count && all.iter().all(is_voter));
        wait_until("the expected number of voters", WAIT_TIMEOUT, all_are_voters).await;
    }

    /// Returns one member's status as reported by another node, or `None` if that node lists no such member. Both are
    /// given by index.
    #[must_use]
    pub fn member(&self, observer: usize, subject: usize) -> Option<serde_json::Value> {
        self.members(observer)?.into_iter().find(|member| member["name"] == NAMES[subject])
    }

    /// Returns all members that the given node reports. A member that is leaving is listed until its removal completes.
    #[must_use]
    pub fn members(&self, observer: usize) -> Option<Vec<serde_json::Value>> {
        self.status(observer)?["members"].as_array().cloned()
    }

    /// Returns the cluster status that the given node reports.
    #[must_use]
    pub fn status(&self, observer: usize) -> Option<serde_json::Value> {
        serde_json::from_str(&http_get(&self.nodes[observer].http(), "/cluster").ok()?.1).ok()
    }

    /// Returns how long the remaining nodes may take to serve again after a node fails. Tests wait for a state and fail
    /// after this timeout.
    #[must_use]
    pub fn failover_timeout() -> Duration {
        WAIT_TIMEOUT
    }
}

/// Sends messages one at a time until `work` completes. Returns the number sent and the maximum send latency.
pub async fn send_until(client: &Client, work: impl Future<Output = ()>) -> (usize, Duration) {
    let is_done = Cell::new(false);
    let (mut count, mut max_latency) = (0, Duration::ZERO);
    let sending = async {
        while !is_done.get() {
            let started = now();
            client.fill("sent", [count.to_string()]).await;
            max_latency = max_latency.max(now().since(started));
            count += 1;
        }
    };
    tokio::join!(sending, async {
        work.await;
        is_done.set(true);
    });
    (count, max_latency)
}

/// Receives the messages that [`send_until`] sent, expecting each once and in order.
///
/// # Panics
///
/// Panics if a message is missing, duplicated or out of order.
pub async fn take_sent(client: &Client, count: usize) {
    take_all(client, "sent", &numbers(0..count)).await;
}

/// Receives the `expected` bodies from a queue, each once and in order. A poll may return empty, because on a slow
/// machine an election can outlast it.
///
/// # Panics
///
/// Panics if an unexpected message arrives, or if some do not arrive in time.
pub async fn take_all(client: &Client, queue: &str, expected: &[impl AsRef<str>]) {
    let mut taken = 0;
    wait_until("all messages to be received", WAIT_TIMEOUT, async || {
        for message in client.receive(queue, 1000, 1).await.messages {
            let expected = expected.get(taken).map(AsRef::as_ref);
            assert_eq!(Some(&*String::from_utf8_lossy(&message.body)), expected, "after {taken} messages");
            taken += 1;
        }
        (taken == expected.len()).then_some(())
    })
    .await;
}
