//! The keepalive of gRPC connections.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::AckAll;
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, receive_counts};
use kubemq_tests::proxy::{Fault, Proxy};
use kubemq_tests::{Client, Server, get, settle, sleep, wait_until};
use serde_json::json;

use super::connected;

/// Less than the default interval and timeout together.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens a stream through a proxy. During a partition, the proxy's kernel responds as that of a frozen client does.
async fn worker(server: &Server) -> (Proxy, Client, Downstream) {
    let proxy = Proxy::in_front_of(server.grpc_port());
    let client = Client::connect(&format!("127.0.0.1:{}", proxy.port())).await;
    let stream = client.downstream().await;
    (proxy, client, stream)
}

async fn wait_for_connections(server: &Server, count: f64) {
    let is_reached = async || (server.metric("kubemq_connections") == count).then_some(());
    wait_until("the frozen client's connection to close", CLOSE_TIMEOUT, is_reached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_worker_stays_connected_only_while_its_processing_timeout_runs() {
    let (server, client) = connected(&["grpc.keepaliveIntervalSeconds=1", "grpc.keepaliveTimeoutSeconds=4"]).await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/timed", &json!({"spec": {"processingTimeout": "10m"}})).await;
    client.fill("timed", ["long", "short"]).await;
    client.fill("plain", ["job"]).await;
    let mut idle = client.downstream().await;

    // This worker freezes first, so it would also be cut off first.
    let (busy_proxy, _busy_client, mut busy) = worker(&server).await;
    let (long, _) = busy.hold("timed", 1).await;
    busy_proxy.set_fault(Some(Fault::Partition));
    sleep(Duration::from_secs(1)).await;

    // Neither a settled job nor one without a timeout keeps a connection open.
    let (other_proxy, _other_client, mut other) = worker(&server).await;
    let (short, _) = other.hold("timed", 1).await;
    other.send(settle(AckAll, &short)).await;
    other.hold("plain", 1).await;
    other_proxy.set_fault(Some(Fault::Partition));
    wait_for_connections(&server, 2.0).await;
    assert_eq!(receive_counts(&idle.get(get("plain", 1, 60_000)).await.messages), [2]);

    busy_proxy.set_fault(None);
    assert_eq!(busy.active_offsets(&long).await, [1]);

    // Nor does a job that has timed out.
    busy_proxy.set_fault(Some(Fault::Partition));
    api.ok("PUT", "/rules/queues/timed", &json!({"spec": {"processingTimeout": "1s"}})).await;
    wait_for_connections(&server, 1.0).await;
    assert_eq!(receive_counts(&idle.get(get("timed", 1, 60_000)).await.messages), [2]);
}
