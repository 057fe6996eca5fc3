//! Guarantee: a leased delivery outlives its connection, its node and the leader, and fails once its lease is overdue.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::CloseByClient;
use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest};
use kubemq_tests::api::Api;
use kubemq_tests::client::{legacy_receive, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::run_and_disconnect;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, corruption, get, now, settle, wait_until};
use serde_json::{Value, json};

use super::receipts::{Via, assert_not_held, lease_through_rest};
use super::{LONG_WAIT, RECEIPT_TAG, TENANT, Worker, followers, send_jobs, set_rule, wait_for_deliveries};

/// Returns a rule under which a leased message holds up the next one of its key.
fn one_per_key(lease: &str) -> Value {
    json!({"lease": lease, "fairBy": TENANT, "maxInFlightPerKey": 1})
}

/// Receives one message on each kind of stream, and breaks the connection.
async fn take_two_and_crash(server: &Server, queue: &'static str) -> [QueueMessage; 2] {
    let address = server.grpc();

    run_and_disconnect(move || async move {
        let client = Client::connect(&address).await;
        let mut downstream = client.downstream().await;
        let mut legacy = client.stream().await;

        let first = downstream.get(get(queue, 1, LONG_WAIT)).await.messages.remove(0);
        let second = legacy.round_trip(legacy_receive(queue, 3600, 120)).await.message.unwrap();
        ([first, second], (client, downstream, legacy))
    })
    .await
}

#[tokio::test]
async fn an_open_stream_renews_its_lease() {
    let server = Server::start().await;

    // A stalled machine can miss a renewal, so this may take several attempts. Without renewals, all of them fail.
    wait_until("a renewed lease to outlast two that are not renewed", WAIT_TIMEOUT, async || {
        let queue = unique("renewed");
        set_rule([&server], &queue, &json!({"lease": "1s"})).await;
        send_jobs(&server, &queue, &["renewed", "abandoned"]).await;
        let mut worker = Worker::connect(&server, &queue).await;
        let job = worker.take_expected("renewed").await;

        for _ in 0..3 {
            lease_through_rest(&server, &queue).await;
        }
        Via::Query.act(&server, "ack", job.receipt()).await.then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_clean_close_releases_the_message_and_a_nack_keeps_its_position() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxInFlight": 1})).await;
    send_jobs(&server, "q", &["a1", "a2"]).await;
    let mut worker = Worker::connect(&server, "q").await;

    let closed = worker.take_expected("a1").await;
    worker.commit(settle(CloseByClient, &closed.transaction)).await;
    let dropped = worker.take_expected("a1").await;
    worker.stream = worker.client.downstream().await;

    let nacked = worker.take_expected("a1").await;
    assert_eq!(nacked.receive_count(), 1);
    worker.nack(&nacked).await;
    assert_eq!(worker.take_expected("a1").await.receive_count(), 2);

    for job in [closed, dropped, nacked] {
        assert_not_held(&server, job.receipt()).await;
    }
}

#[tokio::test]
async fn auto_ack_and_the_unary_receive_take_no_lease() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxInFlight": 1})).await;
    send_jobs(&server, "q", &["a1", "a2", "a3"]).await;
    let mut worker = Worker::connect(&server, "q").await;

    let auto_acked = worker.stream.get(QueuesDownstreamRequest { auto_ack: true, ..get("q", 1, LONG_WAIT) }).await;
    assert!(!auto_acked.messages[0].tags.contains_key(RECEIPT_TAG));
    assert!(!worker.client.receive("q", 1, 60).await.messages[0].tags.contains_key(RECEIPT_TAG));

    worker.take_expected("a3").await;
}

#[tokio::test]
async fn a_lease_outlives_a_broken_connection_until_it_is_overdue() {
    let server = Server::start().await;
    set_rule([&server], "long", &one_per_key("1h")).await;
    set_rule([&server], "short", &one_per_key("1s")).await;
    send_jobs(&server, "long", &["a1", "a2", "b1", "b2"]).await;
    send_jobs(&server, "short", &["a1", "b1"]).await;
    let kept = take_two_and_crash(&server, "long").await;

    let began = now();
    take_two_and_crash(&server, "short").await;
    let mut worker = Worker::connect(&server, "short").await;
    for _ in 0..2 {
        assert!(worker.take().await.receive_count() >= 2);
        assert!(now().since(began) >= Duration::from_secs(1));
    }

    let mut worker = Worker::connect(&server, "long").await;
    for (message, next) in kept.iter().zip(["a2", "b2"]) {
        worker.assert_gets_nothing().await;
        assert!(Via::Query.act(&server, "ack", &message.tags[RECEIPT_TAG]).await);
        worker.take_expected(next).await;
    }
}

#[tokio::test]
async fn an_overdue_lease_counts_backs_off_and_dead_letters() {
    let server = Server::start().await;
    set_rule([&server], "backoff", &json!({"lease": "1s", "backoff": {"first": "1h"}})).await;
    send_jobs(&server, "backoff", &["a1"]).await;
    lease_through_rest(&server, "backoff").await;

    let with_lease = |lease: &str| json!({"lease": lease, "maxReceiveCount": 2});
    set_rule([&server], "q", &with_lease("1s")).await;
    send_jobs(&server, "q", &["a1"]).await;
    let expired = lease_through_rest(&server, "q").await;

    set_rule([&server], "q", &with_lease("1h")).await;
    let current = lease_through_rest(&server, "q").await;
    assert_eq!(current.receive_count, 2);
    assert_not_held(&server, &expired.receipt).await;

    // An extension starts the rule's duration again, which here shortens the lease.
    set_rule([&server], "q", &with_lease("1s")).await;
    assert!(Via::Rest.act(&server, "extend", &current.receipt).await);
    server.wait_for_queue("q.dead", &["a1"]).await;

    Api::of(&server).get_when("/channels/queues/backoff", |queue| queue["backingOff"] == 1).await;
    Worker::connect(&server, "backoff").await.assert_gets_nothing().await;
    server.wait_for_log("a lease was neither extended nor settled in time").await;
}

#[tokio::test]
async fn the_processing_timeout_ends_a_lease_that_is_still_renewed() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "2s", "processingTimeout": "2s", "maxReceiveCount": 1})).await;
    send_jobs(&server, "q", &["streamed", "extended"]).await;

    let began = now();
    let mut hung = Worker::connect(&server, "q").await;
    let streamed = hung.take_expected("streamed").await;
    let extended = lease_through_rest(&server, "q").await;

    let is_over = async || (!Via::Rest.act(&server, "extend", &extended.receipt).await).then_some(());
    wait_until("an extension to be rejected", WAIT_TIMEOUT, is_over).await;
    assert!(now().since(began) >= Duration::from_secs(2));

    Api::of(&server).get_when("/channels/queues/q.dead", |queue| queue["ready"] == 2).await;
    assert_not_held(&server, streamed.receipt()).await;
}

#[tokio::test]
async fn an_overdue_lease_frees_its_slot_although_its_body_is_corrupt() {
    let server = Server::start_with(corruption::options()).await;
    let client = Client::connect(&server.grpc()).await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxInFlight": 1})).await;
    client.fill("q", [corruption::body(0), "next".to_owned()]).await;
    let leased = lease_through_rest(&server, "q").await;

    // These push the body out of the cache.
    client.fill("other", (1..=corruption::MESSAGES).map(corruption::body)).await;
    corruption::flip(&server, &corruption::text(0));
    set_rule([&server], "q", &json!({"lease": "1s", "maxInFlight": 1})).await;
    assert!(Via::Rest.act(&server, "extend", &leased.receipt).await);

    Worker::connect(&server, "q").await.take_expected("next").await;
}

#[tokio::test]
async fn a_lease_outlives_a_shutdown_and_a_kill() {
    // The job outlasts the grace period.
    let options = Options { errors_expected: true, ..Options::of(&["shutdown.graceSeconds=2"]) };
    let mut server = Server::start_with(options).await;
    set_rule([&server], "q", &one_per_key("1h")).await;
    send_jobs(&server, "q", &["a1", "a2"]).await;
    let mut holder = Worker::connect(&server, "q").await;
    let job = holder.take_expected("a1").await;

    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    server.restart().await;
    assert!(Via::Rest.act(&server, "extend", job.receipt()).await);

    server.kill();
    server.restart().await;
    wait_for_deliveries([&server]).await;
    let mut worker = Worker::connect(&server, "q").await;
    worker.assert_gets_nothing().await;

    assert!(Via::Rest.act(&server, "ack", job.receipt()).await);
    worker.take_expected("a2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_outlive_their_node_and_the_leader() {
    let mut cluster = Cluster::start().await;
    set_rule(&cluster.nodes, "long", &one_per_key("1h")).await;
    set_rule(&cluster.nodes, "short", &one_per_key("1s")).await;
    let leader = cluster.leader().await;
    send_jobs(&cluster.nodes[leader], "long", &["a1", "a2", "b1", "b2"]).await;
    send_jobs(&cluster.nodes[leader], "short", &["a1"]).await;

    let mut at_leader = Worker::connect(&cluster.nodes[leader], "long").await;
    let orphaned = at_leader.take_expected("a1").await;
    let mut at_follower = Worker::connect(followers(&cluster, leader)[0], "long").await;
    let kept = at_follower.take_expected("b1").await;
    let mut short_lived = Worker::connect(&cluster.nodes[leader], "short").await;
    short_lived.take_expected("a1").await;

    cluster.nodes[leader].kill();
    let [first, second] = followers(&cluster, leader);
    assert_eq!(Worker::connect(second, "short").await.take_expected("a1").await.receive_count(), 2);

    let mut worker = Worker::connect(second, "long").await;
    worker.assert_gets_nothing().await;
    assert!(Via::Rest.act(first, "extend", orphaned.receipt()).await);
    at_follower.ack(&kept).await;
    worker.take_expected("b2").await;

    cluster.nodes[leader].restart().await;
    let restarted = &cluster.nodes[leader];
    wait_for_deliveries([restarted]).await;
    worker.assert_gets_nothing().await;

    assert!(Via::Query.act(restarted, "ack", orphaned.receipt()).await);
    worker.take_expected("a2").await;
}

#[tokio::test]
async fn the_processing_timeout_of_another_rule_ends_a_longer_lease() {
    let server = Server::start().await;
    set_rule([&server], "jobs.*", &json!({"processingTimeout": "1s"})).await;
    set_rule([&server], "jobs.a", &json!({"lease": "1h"})).await;
    send_jobs(&server, "jobs.a", &["a1"]).await;

    lease_through_rest(&server, "jobs.a").await;
    assert_eq!(lease_through_rest(&server, "jobs.a").await.receive_count, 2);
}

#[tokio::test]
async fn a_leader_that_wakes_from_a_freeze_leaves_time_for_renewals() {
    const LEASE: Duration = Duration::from_secs(3);
    const GRACE_PERIOD: Duration = Duration::from_secs(2);

    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "3s"})).await;
    send_jobs(&server, "q", &["a1"]).await;

    // The end of the first lease shows that the grace period after the start is over.
    lease_through_rest(&server, "q").await;
    lease_through_rest(&server, "q").await;
    let began = now();
    server.freeze(LEASE).await;

    lease_through_rest(&server, "q").await;
    assert!(now().since(began) >= LEASE + GRACE_PERIOD, "the lease ended after {:?}", now().since(began));
}
