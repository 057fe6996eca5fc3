//! Guarantee: a dead leader is replaced quickly under load, and at all on slow disks.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_tests::cluster::{Cluster, NAMES, take_all};
use kubemq_tests::operator::kubemq;
use kubemq_tests::settings::setting;
use kubemq_tests::shim::slow_disk;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, message, now, sleep, wait_until};

const SENDERS: usize = 40;
const RECEIVERS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_although_each_flush_outlasts_the_election_timeout() {
    let disk = slow_disk();
    let mut cluster = Cluster::start_with(&Options { environment: disk.environment(), ..Options::default() }).await;
    let leader = cluster.leader().await;
    let client = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    disk.set(600);
    client.fill("queue", ["before"]).await;
    cluster.nodes[leader].kill();
    let is_stored = async || (!client.send(message("probe", "after")).await.is_error).then_some(());
    wait_until("a send to succeed", WAIT_TIMEOUT, is_stored).await;
    disk.set(0);
    take_all(&client, "queue", &["before"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_leader_stays_for_the_configured_election_timeout() {
    let cluster = Cluster::start_with(&Options::of(&["cluster.electionTimeoutMilliseconds=10000"])).await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let term = follower.metric("kubemq_raft_term");

    cluster.nodes[leader].freeze(Duration::from_secs(3)).await;
    follower.fill("queue", &["after"]).await;
    assert_eq!(follower.metric("kubemq_raft_term"), term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_steps_down_without_a_majority_leaves_a_cluster_that_can_elect() {
    let mut cluster = Cluster::start_with(&Options { errors_expected: true, ..Options::default() }).await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    let management = cluster.nodes[leader].http();
    let client = Client::connect(&cluster.nodes[leader].grpc()).await;
    client.fill("queue", ["before"]).await;

    // Only the leader gets this entry, so the node that returns cannot win. After two seconds it sends no more entries.
    cluster.nodes[(leader + 2) % 3].kill();
    cluster.nodes[behind].signal("-STOP");
    timeout(Duration::from_secs(1), client.send(message("probe", "ahead"))).await.ok();
    cluster.nodes[behind].kill();
    sleep(Duration::from_secs(2)).await;

    let recover = async {
        sleep(Duration::from_secs(1)).await;
        cluster.nodes[behind].restart().await;
    };
    let arguments = ["cluster", "transfer", "--management", &management];
    tokio::join!(kubemq(&arguments), recover);

    let is_stored = async || (!client.send(message("probe", "after")).await.is_error).then_some(());
    wait_until("a send to succeed", WAIT_TIMEOUT, is_stored).await;
    take_all(&client, "queue", &["before"]).await;
}

/// How a leader is replaced.
#[derive(Clone, Copy, Debug)]
enum Change {
    Kill,
    Shutdown,
    Transfer,
}

/// Replaces the leader while sixty clients use the other nodes. Returns how long the slowest send took.
async fn pause_of_one_failover(cluster: &mut Cluster, change: Change) -> Duration {
    let leader = cluster.leader().await;
    let mut clients = Vec::new();
    for number in 0..SENDERS + RECEIVERS {
        clients.push(Client::connect(&cluster.nodes[(leader + 1 + number % 2) % 3].grpc()).await);
    }

    let has_begun = Cell::new(false);
    let is_done = Cell::new(false);
    let pause = Cell::new(Duration::ZERO);
    let run = async |(number, client): (usize, &Client)| {
        let queue = format!("queue-{}", number % RECEIVERS);
        while !is_done.get() {
            if number >= SENDERS {
                client.receive(&queue, 100, 1).await;
                continue;
            }
            let started = now();
            client.fill(&queue, [vec![0; 1000]]).await;
            if has_begun.get() {
                pause.set(pause.get().max(now().since(started)));
            }
        }
    };
    let replace = async {
        sleep(Duration::from_millis(500)).await;
        has_begun.set(true);
        let node = &mut cluster.nodes[leader];
        match change {
            Change::Kill => node.kill(),
            Change::Shutdown => node.stop().await,
            Change::Transfer => drop(node.manage(&["cluster", "transfer", NAMES[(leader + 1) % 3]]).await),
        }
        sleep(Duration::from_millis(500)).await;
        is_done.set(true);
    };
    tokio::join!(join_all(clients.iter().enumerate().map(run)), replace);

    if !cluster.nodes[leader].is_running() {
        cluster.nodes[leader].restart().await;
    }
    pause.get()
}

/// The default limit suits an unoptimized build, and rules out waiting for an election timeout. The command for a release
/// build is in `tests/bench/README.md`.
async fn assert_short_pauses(change: Change) {
    let mut cluster = Cluster::start_with(&Options::of(&["KUBEMQ_WORKER_THREADS=1"])).await;

    let mut pauses = Vec::new();
    for _ in 0..setting::<u64>("KUBEMQ_KILL_ROUNDS", 5) {
        pauses.push(pause_of_one_failover(&mut cluster, change).await);
    }

    pauses.sort();
    let at = |percent: usize| pauses[(pauses.len() * percent).div_ceil(100) - 1];
    eprintln!("{change:?}, {} times: p50 {:.0?}, p99 {:.0?}, max {:.0?}", pauses.len(), at(50), at(99), at(100));

    assert!(at(99) < Duration::from_millis(setting("KUBEMQ_MAX_PAUSE_MS", 750)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "asserts a duration: tests/run timing"]
async fn timing_sixty_clients_wait_briefly_after_a_kill() {
    assert_short_pauses(Change::Kill).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "asserts a duration: tests/run timing"]
async fn timing_sixty_clients_wait_briefly_after_a_shutdown() {
    assert_short_pauses(Change::Shutdown).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "asserts a duration: tests/run timing"]
async fn timing_sixty_clients_wait_briefly_after_a_transfer() {
    assert_short_pauses(Change::Transfer).await;
}
