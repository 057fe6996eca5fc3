//! Guarantee: what a release stored is served whole, and the broker then works at the newest protocol level.
//!
//! `tests/upgrade/record` wrote `tests/data/release-VERSION.tar.gz` with the real program of each release:
//!
//! | Entry | Written by |
//! |---|---|
//! | `node`, `backup` | A standalone broker, which was killed |
//! | `finalized` | Three nodes, which were stopped |
//! | `unfinalized` | Three nodes of the release before, two of them upgraded, which were killed. For 0.3.0, `cluster.protocol` held all three back |
//!
//! Each has every kind of data that its level allows. The messages named `first` are in a snapshot, and those named
//! `second` in the log after it. Node `c` lacks the last three. A release is named by its minor version here.

use std::path::Path;

use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, bodies, unique};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};
use serde_json::json;

use super::older_formats::{options, unpack};
use crate::bindings::saved_state::{bridge, sell};
use crate::bindings::wait_for_bodies;
use crate::kafka::older_formats::assert_recorded_topics;
use crate::security::users::{api_as, with_users};

const SENT: [&str; 6] = ["first-0", "first-1", "first-2", "second-0", "second-1", "second-2"];

/// Returns the recorded port of the broker that the bridge `shop` reads. The next three are the nodes' peer ports.
fn remote_port(release: u16) -> u16 {
    14100 + 10 * release
}

/// Starts the broker that the bridge reads, with the events that it has copied already.
async fn start_remote(release: u16) -> Server {
    let remote = Server::start_with(Options { grpc_port: Some(remote_port(release)), ..Options::default() }).await;
    sell(&remote, &["first", "second"]).await;
    remote
}

/// Checks the recorded data without changing it.
async fn assert_data(server: &Server, release: u16) {
    let api = Api::of(server);
    wait_for_bodies(&api, "due", &["delayed"]).await;
    wait_for_bodies(&api, "dead", &["first", "second"]).await;
    wait_for_bodies(&api, "limited", &["waiting"]).await;
    assert_eq!(api.get("/channels/queues/later").await["delayed"], 2);
    assert!(!api.get("/channels").await.to_string().contains("limited.dead"), "dropped messages must not come back");

    let client = Client::connect(&server.grpc()).await;
    let orders = client.peek("orders", 4, 30).await.messages;
    assert_eq!(bodies(&orders), SENT[2..]);
    for (order, sequence) in orders.iter().zip(3..) {
        let policy = order.policy.as_ref().unwrap();
        assert_eq!((attributes(order).sequence, &*order.metadata, &*order.tags["region"]), (sequence, "note", "eu"));
        assert_eq!((policy.max_receive_count, &*policy.max_receive_queue), (3, "dead"));
    }

    let mut history = client.read(from_first("history", &unique("new"))).await;
    for (body, sequence) in SENT.into_iter().zip(1..) {
        let event = history.next().await;
        assert_eq!((event.sequence, &*event.body), (sequence, body.as_bytes()));
    }

    if release >= 3 {
        assert_eq!(api.get("/rules/queues/limited").await["spec"]["maxReceiveCount"], 1);
        assert_eq!(api.get("/schedules/yearly").await["spec"]["cron"], "0 0 1 1 *");
    }
    if release >= 4 {
        assert_recorded_topics(server, &SENT, release >= 5).await;
    }
    if release >= 7 {
        assert_eq!(api.get("/users/shop").await["spec"]["grants"][0]["pattern"], "orders");
        assert_eq!(api.get("/quotas/shop").await["limits"]["maxChannels"], 100);
    }
}

/// Checks that the subscriber and the bindings continue where they were.
async fn assert_work_continues(server: &Server, remote: &Server, release: u16) {
    let client = Client::connect(&server.grpc()).await;
    let mut reader = client.read(from_first("history", "reader")).await;
    assert_eq!(reader.sequences(3).await, [4, 5, 6]);
    assert_eq!(reader.next().await.body, "7");
    assert_eq!(bodies(&client.take("orders", 5).await), [&SENT[2..], &["new"]].concat());

    let api = Api::of(server);
    if release == 2 {
        // That release had its bindings in a file.
        bridge(&api, "shop", remote).await;
    }
    sell(remote, &["third"]).await;
    wait_for_bodies(&api, "shop.copies", &["first", "second", "third"]).await;

    if release >= 3 {
        server.fill("inbox", &["copied"]).await;
        wait_for_bodies(&api, "outbox", &["copied"]).await;
    }
}

/// Waits until a node is at the newest level and has the cluster's id in its directory, and returns the id.
async fn wait_for_upgrade(server: &Server) -> String {
    let api = Api::of(server);
    let format = std::fs::read_to_string(server.data().join("FORMAT")).unwrap();
    assert_eq!(format, "kubemq data directory, format 9\n");

    // A standalone broker does not show its level, but this setting needs the newest.
    let rule = json!({"spec": {"onReceiveLimit": "drop"}});
    wait_until("the newest level and an id", WAIT_TIMEOUT, async || {
        let is_active = api.call("PUT", "/rules/queues/new", &rule).await.json()["status"]["state"] == "active";
        let id = std::fs::read_to_string(server.data().join("CLUSTER_ID")).ok()?;
        (is_active && api.get("/cluster").await["id"] == id.trim()).then_some(id)
    })
    .await
}

/// Checks running nodes, writes to them, kills them, and checks them again.
async fn assert_upgraded(nodes: &mut [Server], remote: &Server, release: u16) {
    let id = wait_for_upgrade(&nodes[0]).await;
    assert_data(&nodes[0], release).await;
    // Their messages have expired, and have moved to `dead`.
    tokio::join!(nodes[0].wait_for_queue("gone", &[]), nodes[0].wait_for_queue("failing", &[]));

    nodes[0].fill("orders", &["new"]).await;
    Client::connect(&nodes[0].grpc()).await.store("history", [7]).await;

    nodes.iter_mut().for_each(Server::kill);
    nodes.iter_mut().for_each(Server::launch);
    for node in &mut *nodes {
        node.wait_ready().await;
        assert_eq!(wait_for_upgrade(node).await, id);
    }

    let last = nodes.last().unwrap();
    assert_data(last, release).await;
    assert_work_continues(last, remote, release).await;
}

async fn open_node(data: &Path, release: u16, is_restored: bool) -> Server {
    let remote = start_remote(release).await;
    let mut server = Server::start_with(options(data)).await;
    if is_restored {
        server.manage(&["cluster", "resume"]).await;
    }

    assert_upgraded(std::slice::from_mut(&mut server), &remote, release).await;
    server.stop().await;
    printed(&kubemq(&["doctor", "--files-only", "--data", data.to_str().unwrap()]).await, 0);
    server
}

/// The nodes start together, at new addresses.
async fn open_finalized(directory: &Path, release: u16) {
    let remote = start_remote(release).await;
    let mut cluster = Cluster::start_each(|node| options(&directory.join(NAMES[node]))).await;

    assert_upgraded(&mut cluster.nodes, &remote, release).await;
    assert_eq!(cluster.status(0).unwrap()["protocol"], 9);
}

/// The nodes keep their addresses, and two of them must serve before the third starts.
async fn open_unfinalized(directory: &Path, release: u16) {
    let remote = start_remote(release).await;
    let ports = NAMES.iter().zip(remote_port(release) + 1..);
    let peers: Vec<String> = ports.map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
    let mut nodes = ["a", "c", "b"].map(|name| {
        let mut options = options(&directory.join(name));
        options.set_peers(name, &peers);
        Server::prepare(options)
    });

    nodes[0].launch();
    nodes[1].restart().await;
    nodes[0].wait_ready().await;
    assert_data(&nodes[1], release - 1).await;
    nodes[1].fill("majority", &["written"]).await;

    nodes[2].restart().await;
    assert_upgraded(&mut nodes, &remote, release - 1).await;
    wait_for_bodies(&Api::of(&nodes[2]), "majority", &["written"]).await;
}

async fn open_release(release: u16) {
    let archive = unpack(&format!("release-0.{release}.0"));
    let path = |entry: &str| archive.path().join(entry);

    let mut server = open_node(&path("node"), release, false).await;
    if release == 7 {
        server.wait_for_log("upgrade from 0.7.0: clients on other machines are rejected").await;
        server
            .wait_for_log("upgrade from 0.7.0: bindings copy, shop: a message that always gets an unclear error")
            .await;

        let _remote = start_remote(release).await;
        *server.options() = Options { data: Some(path("node")), ..with_users() };
        server.restart().await;
        api_as(&server, "Bearer shop:the-shops-password")
            .ok("POST", "/channels/queues/orders/browse", &json!({}))
            .await;
        server.stop().await;
    }

    let data = path("restored");
    let backup = path("backup");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);
    open_node(&data, release, true).await;

    open_finalized(&path("finalized"), release).await;
    open_unfinalized(&path("unfinalized"), release).await;
}

macro_rules! releases {
    ($($name:ident: $release:literal,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin(open_release($release)).await;
        }
    )*};
}

releases! {
    data_of_0_3_0_is_served: 3,
    data_of_0_4_0_is_served: 4,
    data_of_0_5_0_is_served: 5,
    data_of_0_6_0_is_served: 6,
    data_of_0_7_0_is_served: 7,
}
