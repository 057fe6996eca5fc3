//! Guarantee: a node that cannot serve is not ready, fails calls instead of finding queues empty, ends its client
//! connections and lets new ones fail, so that clients try their next address. Operators still reach it, and it recovers by itself. `kafka/cluster.rs` tests the Kafka port.

use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use kubemq_proto::kubemq::QueuesUpstreamRequest;
use kubemq_proto::strings::Rejection;
use kubemq_tests::api::Api;
use kubemq_tests::client::{get, message, receive_request};
use kubemq_tests::cluster::{Cluster, take_all};
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::free_port;
use kubemq_tests::rest::Rest;
use kubemq_tests::shim::{hung_disk, hung_reads, unreachable_port};
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Server, wait_until};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tonic::Code;

use super::health::{
    NEVER, SHORT, make_leader, options, wait_for_finding, wait_for_other_leader, wait_until_recovered,
    wait_until_reported,
};

/// A client's preface and settings.
const HTTP2_HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Sends bytes on a new connection.
async fn send_bytes(address: &str, request: &[u8]) -> impl AsyncRead + Unpin + use<> {
    let mut socket = TcpSocket::new_v4().unwrap().connect(address.parse().unwrap()).await.unwrap();
    socket.write_all(request).await.unwrap();
    socket
}

/// Returns all that arrives until the server closes the connection.
async fn read_until_closed(mut socket: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut response = Vec::new();
    timeout(WAIT_TIMEOUT, socket.read_to_end(&mut response)).await.expect("the connection to be closed").unwrap();
    response
}

/// Returns whether a port refuses connections.
pub(crate) async fn is_refused(address: &str) -> bool {
    let connected = TcpSocket::new_v4().unwrap().connect(address.parse().unwrap()).await;
    connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Waits until a node is out of service, and checks what new clients and probes get.
async fn assert_out_of_service(node: &Server, reason: &str, error: &Rejection) {
    wait_until("the REST port to close", WAIT_TIMEOUT, async || is_refused(&node.rest()).await.then_some(())).await;

    // Most gRPC libraries send this, and settle on an address as soon as the server's settings arrive.
    assert_eq!(read_until_closed(send_bytes(&node.grpc(), HTTP2_HANDSHAKE).await).await, b"");

    // This client does not wait for them.
    let mut client = Client::connect(&node.grpc()).await;
    let status = wait_until("a call that precedes the end of its connection", WAIT_TIMEOUT, async || {
        let status = client.api.send_queue_message(message("work", "rejected")).await.unwrap_err();
        std::error::Error::source(&status).is_none().then_some(status)
    })
    .await;
    assert_eq!((status.code(), status.message()), (Code::Unavailable, error.to_string().as_str()));

    let (status, body) = http_get(&node.http(), "/ready").unwrap();
    assert!(status == 500 && body.contains(reason), "{body}");
    assert_eq!(http_get(&node.http(), "/health").unwrap().0, 200);
    assert_eq!(node.metric("kubemq_ready"), 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_fails_receives_and_ends_its_connections_on_every_port() {
    let (_reserved, port) = free_port();
    let source = format!("127.0.0.1:{port}");
    let bindings = json!([{
        "name": "hook",
        "source": {"kind": "http", "properties": {"methods": "post", "path": "/hook", "listen": source}},
        "target": {"kind": "kubemq.queue", "properties": {"channel": "work"}},
    }]);
    let mut cluster = Cluster::prepare(|_| options(None, NEVER));
    cluster.nodes[0].options().environment.insert("KUBEMQ_BINDINGS".to_owned(), bindings.to_string());
    cluster.start_all().await;
    wait_until("the source to listen", WAIT_TIMEOUT, async || http_get(&source, "/").ok()).await;

    let mut client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("work", ["stored"]).await;
    let mut worker = client.downstream().await;
    let mut subscription = client.events("news", "").await;
    let mut socket = Rest::new(cluster.nodes[0].rest()).open("/send/stream").await.unwrap();
    let idle_grpc = send_bytes(&cluster.nodes[0].grpc(), HTTP2_HANDSHAKE).await;
    let idle_rest = send_bytes(&cluster.nodes[0].rest(), HTTP2_HANDSHAKE).await;
    cluster.nodes[1..].iter_mut().for_each(Server::kill);

    // The first wait ends before the node goes out of service, and the second would outlast that.
    let node = &cluster.nodes[0];
    worker.send(get("other", 1, 8000)).await;
    let waiting = client.api.receive_queue_messages(receive_request("other", 1, 600)).await;
    assert_eq!(waiting.unwrap_err().code(), Code::Unavailable);
    let response = worker.next().await;
    assert!(response.is_error && response.error.contains("no leader"), "{response:?}");
    for status in [worker.final_status().await, subscription.try_next().await.unwrap_err()] {
        assert_eq!(status.code(), Code::Aborted);
        assert!(status.message().contains("out of service because it has no leader"), "{status}");
    }
    assert_eq!(socket.try_next().await, Err(1001));

    assert_out_of_service(node, "no leader", &Rejection::NoLeader).await;
    printed(&kubemq(&["queues", "receive", "work", "--address", &node.grpc()]).await, 1);
    for connection in [idle_grpc, idle_rest] {
        const GOAWAY_WITHOUT_ERROR: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\0";
        let frames = read_until_closed(connection).await;
        assert!(frames.windows(GOAWAY_WITHOUT_ERROR.len()).any(|frame| frame == GOAWAY_WITHOUT_ERROR), "{frames:?}");
    }
    let post = b"POST /hook HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx";
    let response = String::from_utf8(read_until_closed(send_bytes(&source, post).await).await).unwrap();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("connection: close"), "{response}");

    cluster.nodes[1].restart().await;
    cluster.nodes[0].wait_for_queue("work", &["stored"]).await;
    cluster.nodes[0].wait_for_log("in service again").await;
    client.downstream().await.hold("work", 1).await;
    cluster.nodes[0].wait_until_in_service().await;
    assert_eq!(Rest::new(cluster.nodes[0].rest()).get("/").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_started_long_before_the_others_opens_its_ports_before_its_ready_line() {
    let mut cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    cluster.nodes.iter_mut().for_each(Server::kill);
    cluster.nodes[0].launch();
    cluster.nodes[0].wait_for_log("out of service").await;

    cluster.nodes[1..].iter_mut().for_each(Server::launch);
    cluster.nodes[0].wait_ready().await;

    assert!(!is_refused(&cluster.nodes[0].rest()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_and_the_dashboard_agree_that_the_last_node_does_not_lead() {
    let mut cluster = Cluster::start().await;
    make_leader(&cluster, 0).await;
    cluster.nodes[1].wait_for_log(r#""leader":"a""#).await;
    cluster.nodes[1..].iter_mut().for_each(Server::kill);

    let node = &cluster.nodes[0];
    assert_out_of_service(node, "no leader", &Rejection::NoLeader).await;
    wait_for_finding(node, "no_leader", "has no leader").await;
    let shown = &Api::of(node).get("/cluster").await["members"][0];
    assert_eq!([&shown["role"], &shown["health"]], ["follower", "it has no leader"]);

    // The command finds the management port through the gRPC port.
    let said = printed(&kubemq(&["cluster", "status", "--address", &node.grpc()]).await, 1);
    let row = said.lines().find(|row| row.starts_with("a ")).unwrap_or_default();
    assert!(row.contains("follower") && row.contains("it has no leader"), "{said}");
    assert!(said.contains("cannot store or deliver") && !said.contains("if a voter fails"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_to_the_node_that_reaches_both_others() {
    let links = [unreachable_port(), unreachable_port()];
    let cluster = Cluster::start_each(|node| options(links.get(node), SHORT)).await;
    make_leader(&cluster, 0).await;

    let peer_port = |node: usize| cluster.peers[node].rsplit(':').next().unwrap().parse().unwrap();
    links[0].set(peer_port(1));
    links[1].set(peer_port(0));
    cluster.nodes[2].wait_for_metric("kubemq_raft_leader", |value| value == 1.0).await;

    // Events would not pass between the two followers, so one of them gives up its clients.
    let reason = "its link to another follower is broken";
    let unready =
        async || cluster.nodes.iter().position(|it| http_get(&it.http(), "/ready").unwrap().1.contains(reason));
    let unready = wait_until("a node to go out of service", WAIT_TIMEOUT, unready).await;
    assert_out_of_service(&cluster.nodes[unready], reason, &Rejection::OutOfService(reason.to_owned())).await;
    wait_for_finding(&cluster.nodes[2], "unhealthy_node", reason).await;
    cluster.nodes[2].fill("work", &["job"]).await;
    cluster.nodes[1 - unready].wait_for_queue("work", &["job"]).await;

    links.iter().for_each(|link| link.set(0));
    for node in &cluster.nodes {
        node.wait_for_queue("work", &["job"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_follower_sends_its_clients_to_the_other_nodes() {
    // The follower never reports its disk, so it learns of its lag from the leader.
    let disk = hung_disk();
    let options = |node| if node == 2 { options(Some(&disk), NEVER) } else { options(None, SHORT) };
    let cluster = Cluster::start_each(options).await;
    make_leader(&cluster, 0).await;
    cluster.nodes[2].fill("work", &["before"]).await;
    let mut worker = Client::connect(&cluster.nodes[2].grpc()).await.downstream().await;

    disk.set(1);
    cluster.nodes[0].fill("work", &["during"]).await;
    assert_eq!(worker.final_status().await.code(), Code::Aborted);
    assert_out_of_service(&cluster.nodes[2], "does not keep up", &Rejection::CatchingUp).await;
    Api::of(&cluster.nodes[2]).get_when("/cluster", |view| view["leader"] == "a").await;
    let addresses = [cluster.nodes[2].grpc(), cluster.nodes[0].grpc()].join(",");
    printed(&kubemq(&["queues", "send", "work", "elsewhere", "--address", &addresses]).await, 0);

    disk.set(0);
    wait_until_recovered(&cluster).await;
    cluster.nodes[2].wait_for_queue("work", &["before", "during", "elsewhere"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_reads_hang_hands_over_and_releases_its_consumer() {
    let disk = hung_reads();
    let mut cluster = Cluster::prepare(|node| options((node == 0).then_some(&disk), SHORT));
    cluster.nodes[0].options().environment.insert("LIMITS_TAIL_CACHE".to_owned(), "1MiB".to_owned());
    cluster.start_all().await;
    make_leader(&cluster, 0).await;

    let mut client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("work", ["on disk"]).await;
    cluster.wait_until_healthy().await;
    for _ in 0..8 {
        client.fill("filler", [vec![7; 256 << 10]]).await;
    }
    cluster.wait_until_healthy().await;

    disk.set(1);
    let status = client.api.receive_queue_messages(receive_request("work", 1, 30)).await.unwrap_err();
    assert_eq!(status.message(), Rejection::DiskStalled.to_string());
    assert_out_of_service(&cluster.nodes[0], "its disk hangs", &Rejection::DiskStalled).await;
    wait_for_other_leader(&cluster, 0).await;
    wait_until_reported(&cluster, 0, "disk_stalled", "its disk hangs").await;
    let refusal = printed(&kubemq(&["cluster", "transfer", "a", "--address", &cluster.nodes[1].grpc()]).await, 1);
    assert!(refusal.contains("its disk hangs"), "{refusal}");
    take_all(&Client::connect(&cluster.nodes[1].grpc()).await, "work", &["on disk"]).await;

    disk.set(0);
    wait_until_recovered(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_sends_its_clients_away() {
    let cluster = Cluster::start().await;
    let mut subscription = Client::connect(&cluster.nodes[2].grpc()).await.events("news", "").await;

    cluster.nodes[0].manage(&["cluster", "remove", "c"]).await;

    assert_eq!(subscription.try_next().await.unwrap_err().code(), Code::Aborted);
    assert_out_of_service(&cluster.nodes[2], "was removed", &Rejection::NoLeader).await;
    wait_for_finding(&cluster.nodes[2], "unhealthy_node", "was removed").await;
    assert_eq!(cluster.nodes[2].metric("kubemq_cluster_voters"), 0.0);

    // Its management port still works, but a command with another address must not use it.
    let addresses = format!("{},{}", cluster.nodes[2].grpc(), cluster.nodes[0].grpc());
    let change = ["rules", "set", "queues", "orders", "maxReceiveCount=3", "--address", &addresses];
    let output = kubemq_tests::operator::kubemq(&change).await;
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_policy_leaves_its_clients_and_the_leadership_to_another() {
    let mut cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    make_leader(&cluster, 0).await;

    // The third node misses a write, so only the first can win the next election.
    cluster.nodes[2].kill();
    cluster.nodes[0].fill("work", &["stored"]).await;
    cluster.nodes[..2].iter_mut().for_each(Server::kill);

    let (_reserved, closed_port) = free_port();
    let options = cluster.nodes[0].options();
    options.arguments.push("--set=authorization.enable=true".to_owned());
    options.arguments.push(format!("--set=authorization.url=http://127.0.0.1:{closed_port}"));
    options.errors_expected = true;
    cluster.nodes[0].launch();
    cluster.nodes[2].restart().await;

    cluster.nodes[2].wait_for_metric("kubemq_raft_leader", |value| value == 1.0).await;
    cluster.nodes[0].wait_for_log("this node is out of service").await;
    wait_for_finding(&cluster.nodes[2], "unhealthy_node", "its token keys or its policy").await;
    cluster.nodes[2].wait_for_queue("work", &["stored"]).await;
}

#[tokio::test]
async fn a_followers_own_stall_does_not_count_against_a_send_that_waits_for_the_leader() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let client = Client::connect(&follower.grpc()).await;
    let mut stream = client.upstream().await;
    client.fill("q", ["before"]).await;

    // The follower notices its stall, and then waits for a leader that does not respond.
    let stall = async || {
        follower.freeze(Duration::from_secs(2)).await;
        follower.wait_for_log("this node stalled").await;
    };
    let mut sends = pin!(async {
        let request = QueuesUpstreamRequest { request_id: "r".into(), messages: vec![message("q", "on a stream")] };
        stream.send(request).await;
        tokio::join!(client.send(message("q", "unary")), stream.next())
    });
    let is_waiting = async || (follower.metric("kubemq_stream_unanswered_requests") == 1.0).then_some(());
    let without_leader = async {
        stall().await;
        tokio::select! {
            early = &mut sends => panic!("a send ended without a leader: {early:?}"),
            () = wait_until("the sends to wait", WAIT_TIMEOUT, is_waiting) => {}
        }
        follower.signal("-STOP");
    };
    let other = &cluster.nodes[(leader + 2) % 3];
    other.freeze_during(cluster.nodes[leader].freeze_during(without_leader)).await;

    // This stall outlasts the ten seconds for which a call waits for a leader.
    follower.freeze(Duration::from_secs(11)).await;
    let (unary, streamed) = sends.await;
    assert_eq!([unary.error.as_str(), streamed.results[0].error.as_str()], ["", ""]);
}
