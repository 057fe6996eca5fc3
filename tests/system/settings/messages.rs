//! The bounds and defaults of requests, routing, and the query cache.

use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{QueueMessagePolicy, Request};
use kubemq_tests::Client;
use kubemq_tests::client::{bodies, legacy_receive, message, message_with};
use kubemq_tests::pubsub::{executed, request};
use kubemq_tests::wait::{WAIT_TIMEOUT, now};
use kubemq_tests::wait_until;
use serde_json::json;
use tonic::transport::Endpoint;

use super::connected;
use super::web_server::WebServer;

#[tokio::test]
async fn a_request_may_reach_each_configured_bound_but_not_exceed_it() {
    let (_server, client) = connected(&[
        "queue.maxExpirationSeconds=100",
        "queue.maxDelaySeconds=110",
        "queue.maxReceiveCount=120",
        "queue.maxNumberOfMessages=2",
        "queue.maxWaitTimeoutSeconds=130",
        "queue.maxVisibilitySeconds=140",
    ])
    .await;
    client.fill("q", ["x"; 8]).await;

    for (excess, is_rejected) in [(0, false), (1, true)] {
        for policy in [
            QueueMessagePolicy { expiration_seconds: 100 + excess, ..Default::default() },
            QueueMessagePolicy { delay_seconds: 110 + excess, ..Default::default() },
            QueueMessagePolicy { max_receive_count: 120 + excess, ..Default::default() },
        ] {
            assert_eq!(client.send(message_with("p", "x", policy.clone())).await.is_error, is_rejected, "{policy:?}");
        }

        assert_eq!(client.receive("q", 2 + excess, 30).await.is_error, is_rejected);
        assert_eq!(client.receive("q", 1, 130 + excess).await.is_error, is_rejected);
        assert_eq!(client.stream().await.round_trip(legacy_receive("q", 140 + excess, 30)).await.is_error, is_rejected);
    }
}

#[tokio::test]
async fn a_request_without_a_wait_or_a_visibility_gets_the_configured_one() {
    let (_server, client) = connected(&["queue.defaultWaitTimeoutSeconds=3", "queue.defaultVisibilitySeconds=1"]).await;

    let started = now();
    assert_eq!(client.receive("q", 1, 0).await.messages, []);
    assert!(now().since(started) > Duration::from_secs(2), "load can only lengthen the wait");

    client.fill("q", ["held"]).await;
    let mut stream = client.stream().await;
    assert!(stream.round_trip(legacy_receive("q", 0, 30)).await.message.is_some());
    assert_eq!(bodies(&client.receive("q", 1, 40).await.messages), ["held"]);
}

#[tokio::test]
async fn a_response_ends_at_the_configured_size() {
    let (_server, client) = connected(&["queue.responseBytes=10000"]).await;
    client.fill("q", vec![vec![7; 4000]; 4]).await;

    assert_eq!(client.receive("q", 4, 30).await.messages.len(), 2);
}

#[tokio::test]
async fn a_cached_response_expires_at_the_configured_age() {
    let (_server, client) = connected(&["queries.cacheMaxSeconds=2"]).await;
    let _responder = client.respond(SubscribeType::Queries, "q", "", |query| executed(&query)).await;
    let query =
        || Request { cache_key: "k".to_owned(), cache_ttl: 900, ..request(RequestType::Query, "q", "x", 30_000) };

    for (description, is_cached) in [("a hit", true), ("a miss", false)] {
        let is_reached = async || (client.send_request(query()).await.unwrap().cache_hit == is_cached).then_some(());
        wait_until(description, WAIT_TIMEOUT, is_reached).await;
    }
}

#[tokio::test]
async fn a_long_ttl_counts_as_milliseconds_only_from_go_and_java() {
    let (server, client) = connected(&[]).await;
    let _responder = client.respond(SubscribeType::Queries, "q", "", |query| executed(&query)).await;
    let is_hit = async |agent: &'static str, cache_ttl| {
        let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap().user_agent(agent).unwrap();
        let cache_key = format!("{agent} {cache_ttl}");
        let query = Request { cache_key, cache_ttl, ..request(RequestType::Query, "q", "x", 30_000) };
        Client::from_channel(endpoint.connect().await.unwrap()).send_request(query).await.unwrap().cache_hit
    };

    let in_seconds = [("grpc-python/1.68.0", 1000), ("grpc-go/1.63.2", 999)];
    for (agent, ttl) in in_seconds {
        assert!(!is_hit(agent, ttl).await);
    }

    for agent in ["grpc-go/1.63.2", "grpc-java-netty/1.34.1"] {
        assert!(!is_hit(agent, 1000).await);
        wait_until("a miss", WAIT_TIMEOUT, async || (!is_hit(agent, 1000).await).then_some(())).await;
    }

    for (agent, ttl) in in_seconds {
        assert!(is_hit(agent, ttl).await, "{agent}");
    }
}

#[tokio::test]
async fn the_routing_table_comes_from_text_or_is_refetched_from_a_url() {
    let table = |key: &str| json!([{"Key": key, "Routes": format!("queues:{key}.routed")}]);

    let (_server, client) = connected(&["routing.enable=true", &format!("routing.data={}", table("a"))]).await;
    client.fill("route:a", ["x"]).await;
    client.take("a.routed", 1).await;

    let source = WebServer::start(table("a"));
    let url = format!("routing.url={}", source.url);
    let (_server, client) = connected(&["routing.enable=true", &url, "routing.autoReload=1"]).await;
    assert!(client.send(message("route:b", "x")).await.is_error);

    source.set(table("b"));
    let is_routed = async || (!client.send(message("route:b", "x")).await.is_error).then_some(());
    wait_until("the new table", WAIT_TIMEOUT, is_routed).await;
    client.take("b.routed", 1).await;
}

#[tokio::test]
async fn a_configured_schedule_sends_its_message() {
    let schedules = json!([{"name": "report", "cron": "@yearly", "channel": "q", "message": {"body": "run"}}]);
    let (server, client) = connected(&[&format!("schedules={schedules}")]).await;

    server.manage(&["schedules", "fire", "report"]).await;
    assert_eq!(bodies(&client.take("q", 1).await), ["run"]);
}
