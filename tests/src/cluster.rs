//! Three nodes of one cluster as processes, on this machine.

use std::cell::Cell;
use std::time::Duration;

use tokio::net::TcpSocket;

use crate::client::Client;
use crate::http::http_get;
use crate::process::{Options, Server, free_port};
use crate::proxy::Proxy;
use crate::wait::{SOON, now, wait_until};

/// What the nodes are called.
pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// The nodes of a cluster.
pub struct Cluster {
    /// Running, or killed and to be started again.
    pub nodes: Vec<Server>,
    /// Where they reach each other, by name.
    pub peers: Vec<String>,
    /// Keep their ports for the others.
    _kept: Vec<TcpSocket>,
}

impl Cluster {
    /// Starts three nodes and waits until all of them serve.
    pub async fn start() -> Self {
        Self::start_with(&Options::default()).await
    }

    /// Starts three nodes alike, and waits until all of them serve.
    pub async fn start_with(options: &Options) -> Self {
        Self::start_each(|_| options.clone()).await
    }

    /// Starts three nodes, each with the options for its number, and waits until all of them serve.
    pub async fn start_each(options: impl Fn(usize) -> Options) -> Self {
        let (kept, ports): (Vec<TcpSocket>, Vec<u16>) = NAMES.iter().map(|_| free_port()).unzip();
        Self::start_at(&ports, kept, options).await
    }

    /// The same with a proxy before each node, through which the others reach it.
    pub async fn start_behind_proxies(options: impl Fn(usize) -> Options) -> (Self, Vec<Proxy>) {
        let (kept, ports): (Vec<TcpSocket>, Vec<u16>) = NAMES.iter().map(|_| free_port()).unzip();
        let proxies: Vec<Proxy> = ports.iter().copied().map(Proxy::before).collect();
        let behind = |node: usize| {
            let mut options = options(node);
            options.environment.insert("CLUSTER_PORT".to_owned(), ports[node].to_string());
            options
        };
        (Self::start_at(&proxies.iter().map(Proxy::port).collect::<Vec<_>>(), kept, behind).await, proxies)
    }

    async fn start_at(ports: &[u16], kept: Vec<TcpSocket>, options: impl Fn(usize) -> Options) -> Self {
        let peers: Vec<String> =
            NAMES.iter().zip(ports).map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
        let start = |(node, name)| {
            let mut options = options(node);
            options.arguments.extend(["--name", name, "--peers", &peers.join(",")].map(str::to_owned));
            Server::start_without_waiting(options)
        };
        let mut nodes: Vec<Server> = NAMES.into_iter().enumerate().map(start).collect();
        for node in &mut nodes {
            node.wait_ready().await;
        }
        Self { nodes, peers, _kept: kept }
    }

    /// Returns the number of the node that leads, as soon as those that run agree.
    pub async fn leader(&self) -> usize {
        wait_until("a leader", SOON, async || {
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

    /// Waits until the first node shows so many members, each with a vote.
    pub async fn has_voters(&self, count: usize) {
        let votes = |member: &serde_json::Value| member["role"] == "leader" || member["role"] == "follower";
        let are_there = async || self.members(0).filter(|all| all.len() == count && all.iter().all(votes));
        wait_until("the voters", SOON, are_there).await;
    }

    /// Returns what the node with number `at` shows of the member with number `of`; nothing when it shows none of that name.
    #[must_use]
    pub fn member(&self, at: usize, of: usize) -> Option<serde_json::Value> {
        self.members(at)?.into_iter().find(|member| member["name"] == NAMES[of])
    }

    /// Returns all members that the node with number `at` shows; those that leave are among them until that is done.
    #[must_use]
    pub fn members(&self, at: usize) -> Option<Vec<serde_json::Value>> {
        self.status(at)?["members"].as_array().cloned()
    }

    /// Returns what the node with number `at` shows of the cluster.
    #[must_use]
    pub fn status(&self, at: usize) -> Option<serde_json::Value> {
        serde_json::from_str(&http_get(&self.nodes[at].http(), "/cluster").ok()?.1).ok()
    }

    /// Returns how long a node may be gone before those that are left must serve: tests wait for states, and fail beyond it.
    #[must_use]
    pub fn patience() -> Duration {
        SOON
    }
}

/// Has a client send one message after the other until `work` is done. Returns how many it sent, and the longest time that
/// one took.
pub async fn send_until(client: &Client, work: impl Future<Output = ()>) -> (usize, Duration) {
    let is_done = Cell::new(false);
    let (mut count, mut longest) = (0, Duration::ZERO);
    let sending = async {
        while !is_done.get() {
            let began = now();
            client.fill("sent", [count.to_string()]).await;
            longest = longest.max(now().since(began));
            count += 1;
        }
    };
    tokio::join!(sending, async {
        work.await;
        is_done.set(true);
    });
    (count, longest)
}

/// Takes what [`send_until`] sent: each once, and in order.
///
/// # Panics
///
/// Panics when it is not.
pub async fn take_sent(client: &Client, count: usize) {
    let sent: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    take_all(client, "sent", &sent).await;
}

/// Takes the bodies of `expected` from a queue: each once, and in order. One poll may bring nothing, as a slow machine may
/// be without a leader for longer than it lasts.
///
/// # Panics
///
/// Panics when something else comes, or not everything in time.
pub async fn take_all(client: &Client, queue: &str, expected: &[impl AsRef<str>]) {
    let mut taken = 0;
    wait_until("everything to be taken", SOON, async || {
        for message in client.receive(queue, 1000, 1).await.messages {
            let expected = expected.get(taken).map(AsRef::as_ref);
            assert_eq!(Some(&*String::from_utf8_lossy(&message.body)), expected, "after {taken}");
            taken += 1;
        }
        (taken == expected.len()).then_some(())
    })
    .await;
}
