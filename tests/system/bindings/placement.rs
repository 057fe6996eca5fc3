//! Guarantee: in a cluster, each binding runs on one node and every node runs some. When a node dies, the others resume
//! its bindings where it stopped. Nodes of two versions work together, and use new features once all are upgraded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_tests::client::bodies;
use kubemq_tests::cluster::{Cluster, send_until, take_sent};
use kubemq_tests::http::http_get;
use kubemq_tests::process::{binary, free_port};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, sleep, wait_until};
use serde_json::Value;

use super::BindingsFile;

/// Enough bindings that every node gets some, whatever the node ids are.
const QUEUES: usize = 30;
const EVENTS: u64 = 500;

fn bindings() -> String {
    let queue = |number| {
        format!(
            "  - name: move-{number}
    source: {{kind: kubemq.queue, properties: {{channel: in-{number}}}}}
    target: {{kind: kubemq.queue, properties: {{channel: out}}}}
"
        )
    };
    let queues: String = (0..QUEUES).map(queue).collect();
    format!(
        "bindings:
  - name: store
    source: {{kind: kubemq.events-store, properties: {{channel: events, start_from: first}}}}
    target: {{kind: kubemq.queue, properties: {{channel: stored}}}}
{queues}"
    )
}

/// Maps each running binding to its node's index. Returns `None` if a binding runs twice or is not running.
fn running(cluster: &Cluster) -> Option<BTreeMap<String, usize>> {
    let mut all = BTreeMap::new();
    for (number, node) in cluster.nodes.iter().enumerate().filter(|(_, node)| node.is_running()) {
        let (_, text) = http_get(&node.http(), "/bindings").ok()?;
        for binding in serde_json::from_str::<Value>(&text).ok()?.as_array()? {
            let name = binding["binding"].as_str()?.to_owned();
            if binding["ready"] != true || all.insert(name, number).is_some() {
                return None;
            }
        }
    }
    (all.len() == QUEUES + 1).then_some(all)
}

/// Sends a message through each binding, using a client of a running node, and waits for all of them.
async fn assert_all_bindings_work(client: &Client, round: &str) {
    let mut missing: BTreeSet<String> = (0..QUEUES).map(|number| format!("{round} {number}")).collect();
    for (number, body) in missing.iter().enumerate() {
        client.fill(&format!("in-{number}"), [body.clone()]).await;
    }
    wait_until("all messages", WAIT_TIMEOUT, async || {
        for body in bodies(&client.receive("out", 100, 1).await.messages) {
            missing.remove(&body);
        }
        missing.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_binding_runs_on_one_node_and_fails_over() {
    let file = BindingsFile::new(&bindings());
    let mut cluster = Cluster::start_with(&Options { errors_expected: false, ..file.options() }).await;
    let nodes = |all: &BTreeMap<String, usize>| all.values().copied().collect::<BTreeSet<_>>();
    let all = wait_until("all bindings", WAIT_TIMEOUT, async || running(&cluster)).await;
    assert_eq!(nodes(&all), [0, 1, 2].into(), "bindings must be spread over all nodes: {all:?}");

    // Kill the node that reads the events, after its offset has been replicated.
    let victim = all["store"];
    let survivor = Client::connect(&cluster.nodes[(victim + 1) % 3].grpc()).await;
    assert_all_bindings_work(&survivor, "first").await;
    survivor.store("events", 0..EVENTS).await;
    let (mut missing, mut repeated): (BTreeSet<String>, usize) =
        ((0..2 * EVENTS).map(|number| number.to_string()).collect(), 0);
    let mut take_until = async |left: u64| {
        wait_until("the events", WAIT_TIMEOUT, async || {
            let received = bodies(&survivor.receive("stored", 1000, 1).await.messages);
            repeated += received.iter().filter(|body| !missing.remove(*body)).count();
            (missing.len() as u64 <= left).then_some(repeated)
        })
        .await
    };
    take_until(EVENTS).await;
    sleep(Duration::from_secs(3)).await;
    cluster.nodes[victim].kill();
    cluster.leader().await;
    survivor.store("events", EVENTS..2 * EVENTS).await;
    let repeated = take_until(0).await;
    assert!(repeated < 100, "{repeated} of {EVENTS} already forwarded events were redelivered");
    let after = wait_until("all bindings to run on two nodes", WAIT_TIMEOUT, async || running(&cluster)).await;
    assert!(
        all.iter().all(|(name, node)| *node == victim || after[name] == *node),
        "only the dead node's bindings may move"
    );
    assert_all_bindings_work(&survivor, "second").await;

    cluster.nodes[victim].restart().await;
    let back = async || running(&cluster).filter(|all| nodes(all).len() == 3);
    assert_eq!(wait_until("the node's bindings to move back", WAIT_TIMEOUT, back).await, all);
    assert_all_bindings_work(&survivor, "third").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_keep_their_nodes_through_an_upgrade_and_any_node_pauses_one() {
    let list = bindings().replacen("bindings:\n  -", "-", 1).replace("\n  ", "\n");
    let mut cluster =
        Cluster::start_with(&Options::of(&[&format!("KUBEMQ_BINDINGS={list}"), "CLUSTER_PROTOCOL=8"])).await;
    let spread = |cluster: &Cluster| running(cluster).filter(|all| all.values().collect::<BTreeSet<_>>().len() == 3);
    let all = wait_until("all bindings", WAIT_TIMEOUT, async || spread(&cluster)).await;
    let (binding, _) = all.iter().find(|(_, node)| **node == 1).expect("a binding on the second node");
    let first = cluster.nodes[0].http();
    let run_on_first = |action: &str| {
        let mut command = std::process::Command::new(binary());
        command.args(["bindings", "--management", &first, action, binding]).output().expect("to run the program")
    };
    for node in 0..3 {
        assert_eq!(cluster.status(0).expect("a status")["protocol"], 8);
        let client = Client::connect(&cluster.nodes[(node + 1) % 3].grpc()).await;
        let upgraded = &mut cluster.nodes[node];
        let upgrade = async {
            upgraded.stop().await;
            upgraded.options().environment.remove("CLUSTER_PROTOCOL");
            upgraded.restart().await;
        };
        let (count, _) = send_until(&client, upgrade).await;
        take_sent(&client, count).await;
        wait_until("all bindings", WAIT_TIMEOUT, async || spread(&cluster).filter(|now| *now == all)).await;
    }
    wait_until("the new protocol version", WAIT_TIMEOUT, async || cluster.status(0).filter(|it| it["protocol"] == 9))
        .await;
    wait_until("the pause command to succeed", WAIT_TIMEOUT, async || {
        run_on_first("pause").status.success().then_some(())
    })
    .await;
    wait_until("the binding to pause", WAIT_TIMEOUT, async || running(&cluster).is_none().then_some(())).await;
    assert!(run_on_first("resume").status.success());
    wait_until("the binding to run", WAIT_TIMEOUT, async || running(&cluster)).await;
}

/// Returns the rows of `bindings list` on a node as binding, node and state.
fn listed(node: &Server) -> Option<Vec<String>> {
    let rows: Vec<Value> = serde_json::from_str(&http_get(&node.http(), "/bindings?scope=cluster").ok()?.1).ok()?;
    let text = |row: &Value| ["binding", "node", "state"].map(|key| row[key].as_str().unwrap_or("?")).join(" ");
    Some(rows.iter().map(text).collect())
}

async fn wait_for_list(node: &Server, expected: &[&str]) {
    wait_until(&expected.join(", "), WAIT_TIMEOUT, async || listed(node).filter(|rows| rows == expected)).await;
}

fn with_bindings(bindings: &[String]) -> Options {
    Options::of(&[&format!("KUBEMQ_BINDINGS=[{}]", bindings.join(","))])
}

fn to_queue(name: &str, source: &str, properties: &str) -> String {
    format!(
        "{{name: {name}, source: {{kind: {source}, properties: {{{properties}}}}}, \
         target: {{kind: kubemq.queue, properties: {{channel: {name}-out}}}}}}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_runs_on_a_node_that_has_it_and_stays_paused() {
    let binding = |name: &str| to_queue(name, "kubemq.queue", &format!("channel: {name}-in"));
    let own = |node: usize| with_bindings(&["one", "two"].map(|name| binding(&format!("{name}-of-{node}"))));
    let mut cluster = Cluster::start_each(|node| if node == 0 { Options::default() } else { own(node) }).await;
    let mut expected = ["one-of-1 b running", "one-of-2 c running", "two-of-1 b running", "two-of-2 c running"];
    wait_for_list(&cluster.nodes[0], &expected).await;
    cluster.nodes[0].manage(&["bindings", "pause", "one-of-2"]).await;
    cluster.nodes[0].fill("one-of-2-in", &["waits"]).await;

    // Move the paused binding to another node, and restart all of them.
    cluster.stop_all().await;
    cluster.nodes[0].options().environment = std::mem::take(&mut cluster.nodes[2].options().environment);
    cluster.start_all().await;
    (expected[1], expected[3]) = ("one-of-2 a paused", "two-of-2 a running");
    wait_for_list(&cluster.nodes[2], &expected).await;
    cluster.nodes[2].wait_for_queue("one-of-2-in", &["waits"]).await;
    cluster.nodes[2].manage(&["bindings", "resume", "one-of-2"]).await;
    cluster.nodes[2].wait_for_queue("one-of-2-out", &["waits"]).await;

    cluster.nodes[1].kill();
    wait_for_list(
        &cluster.nodes[2],
        &["one-of-1 b unknown", "one-of-2 a running", "two-of-1 b unknown", "two-of-2 a running"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_sources_run_on_every_node_or_say_that_they_are_idle() {
    let (folders, ports) = (tempfile::tempdir().unwrap(), [free_port(), free_port(), free_port()]);
    let folder = |name: &str, node: usize| {
        let path = folders.path().join(format!("{name}-{node}"));
        std::fs::create_dir(&path).unwrap();
        to_queue(name, "storage.filesystem", &format!("folders: '{}'", path.display()))
    };
    let options = |node: usize| {
        let mut options = with_bindings(&[
            folder("all", node).replacen('{', "{placement: every_node, ", 1),
            folder("one", node),
            to_queue("web", "http", &format!("methods: post, path: /in, listen: '127.0.0.1:{}'", ports[node].1)),
        ]);
        options.environment.insert("CLUSTER_REPLICA".to_owned(), (node == 2).to_string());
        options
    };
    let cluster = Cluster::start_each(options).await;
    let expected = |a: &str, b: &str| {
        let one = [format!("one a {a}"), format!("one b {b}"), "one c idle".to_owned()];
        let everywhere = |name: &str| ["a", "b", "c"].map(|node| format!("{name} {node} running"));
        [everywhere("all"), one, everywhere("web")].concat()
    };
    let is_placed = |rows: &Vec<String>| *rows == expected("running", "idle") || *rows == expected("idle", "running");
    wait_until("the bindings", WAIT_TIMEOUT, async || listed(&cluster.nodes[2]).filter(is_placed)).await;
    cluster.nodes[2].wait_for_log("placement: every_node").await;
}
