//! Guarantee: a node that runs but does not do its work is not called healthy and does not keep leading, and the
//! commands about the cluster say only what is true.

use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_proto::strings::Rejection;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::cluster::{Cluster, NAMES, take_all};
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::proxy::Fault;
use kubemq_tests::shim::{Shim, hung_disk, slow_disk, wall_clock};
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, Server, wait_until};
use serde_json::Value;

/// Stall timeouts in seconds: one that a test waits for, and one that it never reaches.
pub(super) const SHORT: u32 = 2;
pub(super) const NEVER: u32 = 3600;

pub(super) fn options(shim: Option<&Shim>, stall_timeout: u32) -> Options {
    let mut environment = shim.map(Shim::environment).unwrap_or_default();
    environment.insert("HEALTH_STALL_TIMEOUT_SECONDS".to_owned(), stall_timeout.to_string());
    Options { environment, errors_expected: true, ..Options::default() }
}

async fn transfer(through: &Server, to: &str) -> std::process::Output {
    kubemq(&["cluster", "transfer", to, "--management", &through.http()]).await
}

pub(crate) async fn make_leader(cluster: &Cluster, node: usize) {
    let is_done = async || transfer(&cluster.nodes[node], NAMES[node]).await.status.success().then_some(());
    wait_until("the transfer", WAIT_TIMEOUT, is_done).await;
}

async fn wait_for_metric(node: &Server, line: &str) {
    let has_line = async || http_get(&node.http(), "/metrics").ok()?.1.lines().any(|it| it == line).then_some(());
    wait_until(line, WAIT_TIMEOUT, has_line).await;
}

/// Waits until the overview has a problem with this code and this text.
pub(crate) async fn wait_for_finding(node: &Server, code: &str, text: &str) {
    let is_it = |found: &Value| found["code"] == code && found["summary"].as_str().is_some_and(|it| it.contains(text));
    let has_it = |overview: &Value| overview["problems"].as_array().is_some_and(|all| all.iter().any(is_it));
    Api::of(node).get_when("/overview", has_it).await;
}

/// Waits until the status, the overview and the metrics of all nodes agree that a member has a problem.
pub(super) async fn wait_until_reported(cluster: &Cluster, member: usize, problem: &str, description: &str) {
    let observer = (member + 1) % 3;
    wait_until("the problem in the status", WAIT_TIMEOUT, async || {
        let is_shown = cluster.member(observer, member)?["ails"].as_str()?.contains(description);
        (is_shown && cluster.status(observer)?["tolerated_failures"] == 0).then_some(())
    })
    .await;
    wait_for_finding(&cluster.nodes[observer], "unhealthy_node", description).await;
    wait_for_metric(&cluster.nodes[member], &format!("kubemq_node_problem{{problem=\"{problem}\"}} 1")).await;
    for node in &cluster.nodes {
        wait_for_metric(node, "kubemq_cluster_tolerated_failures 0").await;
    }
}

pub(super) async fn wait_until_recovered(cluster: &Cluster) {
    cluster.wait_until_healthy().await;
    for node in &cluster.nodes {
        wait_for_metric(node, "kubemq_cluster_tolerated_failures 1").await;
        wait_for_metric(node, "kubemq_ready 1").await;
    }
}

pub(super) async fn wait_for_other_leader(cluster: &Cluster, former: usize) {
    let leads = |node: usize| cluster.nodes[node].metric("kubemq_raft_leader") == 1.0;
    let has_moved = async || (!leads(former) && (0..3).any(leads)).then_some(());
    wait_until("another leader", WAIT_TIMEOUT, has_moved).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_reported_and_hands_over() {
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 0).then_some(&disk), SHORT)).await;
    make_leader(&cluster, 0).await;
    disk.set(1);
    wait_for_other_leader(&cluster, 0).await;
    wait_until_reported(&cluster, 0, "disk_stalled", "its disk hangs").await;
    let (status, body) = http_get(&cluster.nodes[0].http(), "/ready").unwrap();
    assert!(status == 500 && body.contains("its disk hangs"), "{body}");
    assert!(printed(&transfer(&cluster.nodes[1], "a").await, 1).contains("its disk hangs"));
    cluster.nodes[1].fill("work", &["during"]).await;

    disk.set(0);
    wait_until_recovered(&cluster).await;
    cluster.nodes[0].wait_for_queue("work", &["during"]).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn messages_held_on_a_follower_whose_disk_hangs_go_to_other_consumers() {
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 2).then_some(&disk), SHORT)).await;
    make_leader(&cluster, 0).await;
    cluster.nodes[0].fill("work", &["held"]).await;
    let mut consumer = Client::connect(&cluster.nodes[2].grpc()).await.downstream().await;
    assert_eq!(bodies(&consumer.hold("work", 1).await.1), ["held"]);
    disk.set(1);
    wait_until_reported(&cluster, 2, "disk_stalled", "its disk hangs").await;
    take_all(&Client::connect(&cluster.nodes[1].grpc()).await, "work", &["held"]).await;
    disk.set(0);
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_hangs_tells_its_clients_so() {
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 2).then_some(&disk), SHORT)).await;
    make_leader(&cluster, 0).await;
    disk.set(1);
    cluster.nodes[0].fill("work", &["before"]).await;
    wait_until_reported(&cluster, 2, "disk_stalled", "its disk hangs").await;
    let address = cluster.nodes[2].grpc();
    let arguments = ["queues", "send", "work", "rejected", "--address", &address];
    let api = Api::of(&cluster.nodes[2]);
    let (sent, created) = tokio::join!(kubemq(&arguments), api.call("PUT", "/channels/queues/new", &Value::Null));
    assert!(printed(&sent, 1).contains("this node's disk hangs"), "{sent:?}");
    assert!(created.status == 503 && created.json().to_string().contains("this node's disk hangs"), "{created:?}");
    disk.set(0);
    wait_until_recovered(&cluster).await;
    cluster.nodes[2].wait_for_queue("work", &["before"]).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_is_not_ready_while_a_background_sync_hangs() {
    let disk = hung_disk();
    let mut options = options(Some(&disk), SHORT);
    options.environment.insert("KUBEMQ_DURABILITY".to_owned(), "interval".to_owned());
    let server = Server::start_with(options).await;
    server.fill("work", &["before"]).await;
    disk.set(1);
    let client = Client::connect(&server.grpc()).await;
    tokio::join!(client.fill("work", ["during"]), async {
        wait_for_finding(&server, "unhealthy_node", "its disk hangs").await;
        wait_for_metric(&server, "kubemq_ready 0").await;
        disk.set(0);
    });
    server.wait_for_queue("work", &["before", "during"]).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_buffers_a_bounded_amount_for_its_disk() {
    const MIB: usize = 1 << 20;
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 0).then_some(&disk), NEVER)).await;
    make_leader(&cluster, 0).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    disk.set(1);
    for _ in 0..32 {
        client.fill("work", [vec![0_u8; 2 * MIB]]).await;
    }
    let mut next = Box::pin(client.fill("work", ["beyond the limit"]));
    assert!(timeout(Duration::from_secs(1), &mut next).await.is_err(), "the leader went on without its disk");
    disk.set(0);
    next.await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_node_with_space_does_not_fill_the_disks_of_the_majority() {
    const MIB: u64 = 1 << 20;
    let disks = [1, 2].map(|_| SmallDisk::new(64 * MIB).expect("to mount a small file system"));
    let cluster = Cluster::start_each(|node| Options {
        data: disks.get(node).map(|disk| disk.path().join("data")),
        arguments: ["--set", "store.segmentSize=1MiB"].map(str::to_owned).into(),
        ..options(None, NEVER)
    })
    .await;
    let client = Client::connect(&cluster.nodes[2].grpc()).await;
    client.fill("work", ["before"]).await;
    for disk in &disks {
        disk.leave_free(2 * MIB).unwrap();
    }
    let rejection = wait_until("a rejected send", WAIT_TIMEOUT, async || {
        let response = client.send(message("probes", "x")).await;
        response.is_error.then_some(response.error)
    });
    assert_eq!(rejection.await, Rejection::NoSpace.to_string());
    take_all(&client, "work", &["before"]).await;

    disks[0].remove_filler().unwrap();
    let is_accepted = async || (!client.send(message("probes", "x")).await.is_error).then_some(());
    wait_until("an accepted send", WAIT_TIMEOUT, is_accepted).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_cannot_keep_up_is_reported() {
    let disk = slow_disk();
    let options = |node| if node == 2 { options(Some(&disk), NEVER) } else { options(None, SHORT) };
    let cluster = Cluster::start_each(options).await;
    make_leader(&cluster, 0).await;
    disk.set(4000);
    wait_until_reported(&cluster, 2, "lagging", "it does not keep up with the leader").await;
    disk.set(0);
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_needs_a_lagging_follower_is_rejected() {
    // The follower itself never reports its disk, so only the leader knows of a problem.
    let disk = hung_disk();
    let options = |node| if node == 2 { options(Some(&disk), NEVER) } else { options(None, SHORT) };
    let cluster = Cluster::start_each(options).await;
    make_leader(&cluster, 0).await;
    cluster.nodes[2].fill("work", &["on c"]).await;
    disk.set(1);
    cluster.nodes[0].fill("work", &["not on c"]).await;
    wait_for_finding(&cluster.nodes[0], "unhealthy_node", "it does not keep up with the leader").await;
    let removal = kubemq(&["cluster", "remove", "b", "--management", &cluster.nodes[0].http()]).await;
    assert!(printed(&removal, 1).contains("would lose its quorum"), "{removal:?}");
    disk.set(0);
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_is_rejected_before_the_lag_of_a_follower_is_reported() {
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 2).then_some(&disk), NEVER)).await;
    make_leader(&cluster, 0).await;
    cluster.nodes[2].fill("work", &["on c"]).await;
    disk.set(1);
    cluster.nodes[0].fill("work", &["not on c"]).await;
    let removal = kubemq(&["cluster", "remove", "b", "--management", &cluster.nodes[0].http()]).await;
    assert!(printed(&removal, 1).contains("would lose its quorum"), "{removal:?}");
    disk.set(0);
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_the_others_cannot_dial_hands_over() {
    let (cluster, proxies) = Cluster::start_behind_proxies(|_| options(None, SHORT)).await;
    make_leader(&cluster, 0).await;
    // The fault outlasts a call that is dropped.
    proxies[0].fail(Fault::Reset, WAIT_TIMEOUT).now_or_never();
    cluster.nodes[0].wait_for_log("handing over leadership, because other nodes cannot connect").await;
    wait_for_other_leader(&cluster, 0).await;
    cluster.nodes[1].fill("work", &["during"]).await;
    wait_until_reported(&cluster, 0, "unreachable", "").await;
    proxies[0].fail(Fault::Reset, Duration::ZERO).await;
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_entries_never_arrive_hands_over() {
    let (cluster, proxies) = Cluster::start_behind_proxies(|_| options(None, SHORT)).await;
    make_leader(&cluster, 0).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    for proxy in &proxies[1..] {
        // The fault outlasts a call that is dropped.
        proxy.fail(Fault::MaxChunk(4096), WAIT_TIMEOUT).now_or_never();
    }
    let large = async {
        client.send(message("work", vec![7; 100_000])).await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = cluster.nodes[0].wait_for_log("get this node's heartbeats but not its entries") => {}
        () = large => {}
    }
    wait_for_other_leader(&cluster, 0).await;
    for proxy in &proxies[1..] {
        proxy.fail(Fault::Reset, Duration::ZERO).await;
    }
    wait_until_recovered(&cluster).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_succeeds_only_if_the_chosen_node_leads() {
    let disk = hung_disk();
    let cluster = Cluster::start_each(|node| options((node == 2).then_some(&disk), NEVER)).await;
    make_leader(&cluster, 0).await;
    disk.set(1);
    cluster.nodes[0].fill("work", &["not on c"]).await;
    printed(&transfer(&cluster.nodes[1], "c").await, 1);
    disk.set(0);
    make_leader(&cluster, 2).await;
    assert_eq!(cluster.nodes[2].metric("kubemq_raft_leader"), 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_after_a_power_loss_says_so() {
    let mut cluster = Cluster::start_with(&Options::of(&["KUBEMQ_DURABILITY=interval"])).await;
    for node in &mut cluster.nodes {
        node.kill();
        std::fs::write(node.data().join("RUNNING"), "another boot of the machine").unwrap();
    }
    cluster.nodes[..2].iter_mut().for_each(Server::launch);
    cluster.nodes[0].wait_for_log("waiting for a leader, or for all nodes").await;
    let address = cluster.nodes[0].http();
    let said = printed(&kubemq(&["cluster", "status", "--management", &address]).await, 1);
    assert!(said.contains("may have lost recently acknowledged writes"), "{said}");
    assert!(said.contains("c does not respond") && !said.contains("standalone"), "{said}");
    assert!(http_get(&address, "/ready").unwrap().1.contains("may have lost"));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_differ_are_reported() {
    let clock = wall_clock(30);
    let cluster = Cluster::start_each(|node| options((node == 2).then_some(&clock), NEVER)).await;
    wait_for_finding(&cluster.nodes[0], "clocks_differ", "The clock of node c is 30 s ahead").await;
    let wait_for_skew = async |range: std::ops::Range<f64>| {
        let is_within = |node: &Server| range.contains(&node.metric("kubemq_clock_skew_seconds"));
        wait_until("the skew", WAIT_TIMEOUT, async || cluster.nodes.iter().all(is_within).then_some(())).await;
    };
    wait_for_skew(29.0..31.0).await;
    clock.set(0);
    wait_for_skew(0.0..0.5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_worker_threads_is_configurable() {
    let threads = async |workers: u32| {
        Server::start_with(Options::of(&[&format!("workerThreads={workers}")])).await.metric("process_threads")
    };
    assert!(threads(1).await < 64.0);
    assert!(threads(64).await > 64.0);
}

#[tokio::test]
#[ignore = "depends on a duration: tests/run timing"]
async fn timing_a_transfer_waits_for_a_successor_with_a_slow_disk() {
    let disk = slow_disk();
    let cluster = Cluster::start_each(|node| options((node == 0).then_some(&disk), NEVER)).await;
    cluster.leader().await;
    printed(&transfer(&cluster.nodes[1], NAMES[1]).await, 0);
    disk.set(1000);
    printed(&transfer(&cluster.nodes[1], NAMES[0]).await, 0);
    disk.set(0);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_frozen_follower_loses_its_messages() {
    let cluster = Cluster::start_with(&options(None, NEVER)).await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let at_leader = Client::connect(&cluster.nodes[leader].grpc()).await;
    let at_follower = Client::connect(&follower.grpc()).await;
    at_leader.fill("q", ["held"]).await;
    let mut worker = at_follower.downstream().await;
    worker.hold("q", 1).await;
    follower.freeze_during(async { assert_eq!(bodies(&at_leader.receive("q", 1, 50).await.messages), ["held"]) }).await;
    at_follower.fill("q", ["next"]).await;
    assert_eq!(bodies(&at_follower.receive("q", 1, 50).await.messages), ["next"]);
}
