//! The worker threads follow the load.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::AckAll;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, settle, wait_until};
use serde_json::{Value, json};

use super::{connected, start};

const ALWAYS_SPREAD: [&str; 3] = ["workerThreads=0", "workers.maxThreads=4", "workers.busyPercent=0"];

async fn bind(server: &Server, from: &str, to: &str, transform: &str) {
    let queue = |name| json!({"kind": "kubemq.queue", "properties": {"channel": name}});
    let spec = json!({"source": queue(from), "target": queue(to), "transform": transform});
    Api::of(server).ok("PUT", &format!("/bindings/{from}"), &json!({"spec": spec})).await;
}

async fn wait_for_threads(server: &Server, count: f64) {
    server.wait_for_metric("kubemq_worker_threads", |threads| threads == count).await;
}

/// Returns the CPU time of the threads with this name, in hundredths of a second.
#[cfg(target_os = "linux")]
fn cpu_time(server: &Server, name: &str) -> u64 {
    let mut total = 0;
    for thread in std::fs::read_dir(format!("/proc/{}/task", server.id())).unwrap().flatten() {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let Some((_, fields)) = stat.split_once(&format!("({name})")) else { continue };
        total += fields.split_whitespace().skip(11).take(2).map(|time| time.parse::<u64>().unwrap()).sum::<u64>();
    }
    total
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn connections_of_a_quiet_node_spread_under_load_and_keep_their_messages() {
    let (server, client) = connected(&["workers.maxThreads=4", "workers.busyPercent=20"]).await;
    let other = Client::connect(&server.grpc()).await;
    client.fill("held", ["job"]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("held", 1).await;

    let before = cpu_time(&server, "kubemq-pool");
    let load = join_all(
        [&client, &other].repeat(16).into_iter().map(
            async |client| {
                while !client.send(message("load", "x")).await.is_error {}
            },
        ),
    );
    let has_moved = async || (cpu_time(&server, "kubemq-pool") > before + 20).then_some(());
    tokio::select! {
        _ = load => panic!("the sends failed"),
        () = wait_until("the pool to serve the connections", WAIT_TIMEOUT, has_moved) => {}
    }

    // Frequent scrapes would be a load themselves.
    let has_returned = async || {
        kubemq_tests::sleep(std::time::Duration::from_secs(2)).await;
        (server.metric("kubemq_worker_threads") == 1.0).then_some(())
    };
    wait_until("the node to return to one thread", WAIT_TIMEOUT, has_returned).await;
    assert_eq!(stream.active_offsets(&transaction).await, [1]);
}

#[tokio::test]
async fn a_node_that_has_spread_runs_bindings_and_stops_cleanly() {
    let (mut server, client) = connected(&ALWAYS_SPREAD).await;
    wait_for_threads(&server, 4.0).await;
    bind(&server, "in", "out", ".").await;

    client.fill("in", ["1", "2"]).await;
    let mut stream = client.downstream().await;
    assert_eq!(bodies(&stream.hold("out", 2).await.1), ["1", "2"]);

    server.terminate();
    assert_eq!(stream.final_status().await.code(), tonic::Code::Aborted);
    assert!(server.wait_exit(WAIT_TIMEOUT).await.success());
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_spread_delivers_each_message_once() {
    const CLIENTS: usize = 9;
    const ROUNDS: usize = 10;

    let cluster = Cluster::start_each(|_| Options::of(&ALWAYS_SPREAD)).await;
    cluster.leader().await;

    let work = async |number: usize| {
        let client = Client::connect(&cluster.nodes[number % 3].grpc()).await;
        let mut stream = client.downstream().await;
        let mut received = Vec::new();
        for round in 0..ROUNDS {
            client.fill("jobs", [format!("{number}-{round}")]).await;
            let (transaction, messages) = stream.hold("jobs", 1).await;
            stream.send(settle(AckAll, &transaction)).await;
            received.extend(bodies(&messages));
        }

        stream.half_close();
        stream.assert_ends().await;
        received
    };

    let received: BTreeSet<String> = join_all((0..CLIENTS).map(work)).await.into_iter().flatten().collect();
    assert_eq!(received.len(), CLIENTS * ROUNDS);
}

#[tokio::test]
#[ignore = "depends on a duration: tests/run timing"]
async fn timing_saturated_workers_show_in_the_overview() {
    let server = start(&["workerThreads=1"]).await;
    let api = Api::of(&server);
    let is_reported = |overview: &Value| overview["problems"].to_string().contains("workers_saturated");
    assert!(!is_reported(&api.get("/overview").await));

    // Sending a message costs far less than transforming it, so the backlog grows.
    bind(&server, "in", "out", "select(([range(200)] | add) == 0)").await;
    let client = Client::connect(&server.grpc()).await;
    wait_until("the overview to report it", WAIT_TIMEOUT, async || {
        client.fill("in", vec!["{}"; 5000]).await;
        is_reported(&api.get("/overview").await).then_some(())
    })
    .await;
    assert!(server.metric("kubemq_worker_busy_ratio") > 0.5);

    api.ok("DELETE", "/bindings/in", &Value::Null).await;
    api.get_when("/overview", |overview| !is_reported(overview)).await;
}
