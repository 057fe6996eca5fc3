//! Guarantee: commands and queries in progress survive the restart of a node, and a silent peer does not prolong it.

use std::time::Duration;

use kubemq_proto::kubemq::Response;
use kubemq_proto::kubemq::request::RequestType::Query;
use kubemq_proto::kubemq::subscribe::SubscribeType::Queries;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::Options;
use kubemq_tests::pubsub::{event, executed, request, texts};
use kubemq_tests::wait::{WAIT_TIMEOUT, wait_until};
use kubemq_tests::{Client, sleep};

/// Long enough for a node that does not wait to act.
const PAUSE: Duration = Duration::from_millis(150);

/// Starts a cluster whose nodes wait up to 20 s for each other, because those waits grow with the election timeout.
async fn cluster_with_long_waits(grace_seconds: u32) -> Cluster {
    let grace = format!("shutdown.graceSeconds={grace_seconds}");
    let arguments = ["--set", "cluster.electionTimeoutMilliseconds=10000", "--set", &grace].map(str::to_owned).into();
    Cluster::start_with(&Options { arguments, ..Options::default() }).await
}

async fn followers(cluster: &Cluster) -> [usize; 2] {
    let leader = cluster.leader().await;
    [(leader + 1) % 3, (leader + 2) % 3]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_does_not_use_up_the_grace_period_of_another() {
    let mut cluster = cluster_with_long_waits(8).await;
    let followers = followers(&cluster).await;
    let [frozen, stopping] = cluster.nodes.get_disjoint_mut(followers).unwrap();

    let stop = async {
        stopping.terminate();
        assert!(stopping.wait_exit(WAIT_TIMEOUT).await.success());
    };
    frozen.freeze_during(stop).await;

    let log = stopping.log();
    assert!(!log.contains("exceeded the grace period"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_shuts_down_passes_on_the_responses_that_it_has_accepted() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let mut queries = responder.requests(Queries, "lookup", "").await;

    let respond_and_stop = async {
        // The response is larger than a socket's buffer, so part of it is still on the stopping node.
        let response = Response { body: vec![7; 6 << 20].into(), ..executed(&queries.next().await) };
        let respond = async move {
            responder.send_response(response).await.unwrap();
            drop((queries, responder));
            stopping.terminate();
            sleep(PAUSE).await;
        };
        asking.freeze_during(respond).await;
    };
    let (response, ()) = tokio::join!(requester.send_request(request(Query, "lookup", "x", 20_000)), respond_and_stop);

    assert_eq!(response.unwrap().body.len(), 6 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_responder_finishes_a_query_from_another_node_before_its_node_shuts_down() {
    let cluster = cluster_with_long_waits(120).await;
    let [asking, stopping] = followers(&cluster).await.map(|node| &cluster.nodes[node]);
    let requester = Client::connect(&asking.grpc()).await;
    let responder = Client::connect(&stopping.grpc()).await;
    let mut queries = responder.requests(Queries, "lookup", "").await;

    let stop_and_respond = async {
        let query = queries.next().await;
        stopping.terminate();
        let is_stopping = async || stopping.log().contains("shutdown started").then_some(());
        wait_until("the start of the shutdown", WAIT_TIMEOUT, is_stopping).await;

        sleep(PAUSE).await;
        responder.send_response(executed(&query)).await.unwrap();
    };
    let (response, ()) = tokio::join!(requester.send_request(request(Query, "lookup", "x", 20_000)), stop_and_respond);

    assert!(response.unwrap().executed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_started_reaches_the_subscribers_of_a_slow_node() {
    let mut cluster = cluster_with_long_waits(120).await;
    let followers = followers(&cluster).await;
    let [slow, restarted] = cluster.nodes.get_disjoint_mut(followers).unwrap();
    let subscriber = Client::connect(&slow.grpc()).await;
    let _responder = subscriber.respond(Queries, "lookup", "", |query| executed(&query)).await;
    let mut events = subscriber.events("prices", "").await;

    restarted.stop().await;
    slow.signal("-STOP");
    restarted.restart().await;

    let sender = Client::connect(&restarted.grpc()).await;
    let resume = async {
        sleep(PAUSE).await;
        slow.signal("-CONT");
    };
    let query = sender.send_request(request(Query, "lookup", "x", 20_000));
    let (response, sent, ()) = tokio::join!(query, sender.send_event(event("prices", "2.20")), resume);

    assert!(response.unwrap().executed && sent.unwrap().sent);
    assert_eq!(texts(&events.take(1).await), ["2.20"]);
}
