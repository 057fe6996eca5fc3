//! Guarantee: Kafka clients meet quotas in the ways that they know from Kafka, and share them with the other ports.

use kubemq_tests::rest::Rest;
use kubemq_tests::secured::with_token;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, message, wait_until};

use super::connection::Connection;
use super::error_codes::*;
use super::raw::*;
use super::security::{log_in, logged_in, plain, token, with_policy};
use super::{address, start};

#[tokio::test]
async fn a_producer_retries_at_a_full_quota_and_is_throttled_at_its_rate() {
    let server = start(&[]).await;
    server.manage(&["quotas", "set", "shop", "channels=orders", "maxBytes=5000", "maxChannels=3"]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    assert_eq!(kafka.try_create(new_topic("orders", 3)).await, POLICY_VIOLATION);
    kafka.create("orders", 2).await;

    let producer = kafka.producer_id().await;
    let large = "x".repeat(3000);
    let numbered = |sequence: i32, value: &str| idempotent_batch(producer, 0, sequence, &[value]);
    assert_eq!(kafka.produce("orders", 0, numbered(0, &large)).await, Ok(0));
    assert_eq!(kafka.produce("orders", 1, numbered(0, &large)).await, Err(KAFKA_STORAGE_ERROR));
    assert!(kafka.produce("orders", 1, numbered(1, "small")).await.is_err(), "it must not overtake");

    server.manage(&["quotas", "set", "shop", "maxBytes=1MiB", "clients=*", "maxSendByteRate=1"]).await;
    let response = kafka.call(9, &produce_request("orders", 1, numbered(0, &large))).await;
    assert_eq!(produced(&response), Ok(0));
    assert!((2_900_000..3_200_000).contains(&response.throttle_time_ms), "{response:?}");

    let too_late = kafka.call(9, &produce_request("orders", 1, numbered(1, "small"))).await;
    assert_eq!(produced(&too_late), Err(KAFKA_STORAGE_ERROR));
    let error = too_late.responses[0].partition_responses[0].error_message.as_deref();
    assert_eq!(error, Some("quota exceeded: shop (maxSendByteRate)"));

    let meanwhile = async {
        assert_eq!(Connection::open(&address(&server)).await.offset("orders", 1, -1).await, Ok(1));
        server.manage(&["quotas", "unset", "shop", "maxSendByteRate"]).await;
    };
    let next = produce_request("orders", 1, numbered(1, "small")).with_timeout_ms(i32::MAX);
    let (response, ()) = tokio::join!(kafka.call(9, &next), meanwhile);
    assert_eq!((produced(&response), response.throttle_time_ms), (Ok(1), 0));
}

#[tokio::test]
async fn a_new_connection_does_not_escape_the_send_rate() {
    let server = start(&[]).await;
    let connect = async || Connection::open(&address(&server)).await;
    connect().await.create("clicks", 1).await;
    server.manage(&["quotas", "set", "job", "clients=*", "maxSendRate=1"]).await;
    assert_eq!(connect().await.produce("clicks", 0, batch_of(&["click"; 1000])).await, Ok(0));

    let mut kafka = connect().await;
    let producer = kafka.producer_id().await;
    let numbered = |sequence: i32| idempotent_batch(producer, 0, sequence, &["numbered"]);
    assert_eq!(kafka.produce("clicks", 0, numbered(0)).await, Err(KAFKA_STORAGE_ERROR));

    let request = || produce_request("clicks", 0, batch_of(&["click"]));
    let mut abandoned = connect().await;
    for _ in 0..2 {
        abandoned.send(9, &request().with_timeout_ms(i32::MAX)).await;
    }
    drop(abandoned);
    connect().await.send(9, &request().with_acks(0)).await;
    assert_eq!(kafka.offset("clicks", 0, -1).await, Ok(1000));

    server.manage(&["quotas", "set", "job", "maxSendRate=1000000"]).await;
    let is_stored = async || kafka.offset("clicks", 0, -1).await.ok().filter(|end| *end > 1000);
    wait_until("the record without an ack", WAIT_TIMEOUT, is_stored).await;
    assert!(kafka.produce("clicks", 0, numbered(1)).await.is_err(), "it must not overtake");
    assert_eq!(kafka.produce("clicks", 0, numbered(0)).await, Ok(1001));
}

#[tokio::test]
async fn connections_to_all_ports_count_together() {
    const REJECTION: &str = "quota exceeded: shop (maxConnections)";
    let policy = r#"[{"ClientID": "C", "Channel": "q", "Queues": true, "Write": true}]"#;
    let server = Server::start_with(with_policy(policy, &["api.admins=root"])).await;
    let own = token("C", 600);
    let admin = token("root", 600);

    let older = logged_in(&server, plain("C", &own)).await;
    server.manage(&["quotas", "set", "shop", "clients=C", "maxConnections=1", "--token", &admin]).await;
    logged_in(&server, plain("root", &admin)).await;

    let response = log_in(&mut Connection::open(&address(&server)).await, plain("C", &own)).await;
    assert_eq!((response.error_code, response.error_message.as_deref()), (SASL_AUTHENTICATION_FAILED, Some(REJECTION)));

    let bearer = format!("Bearer {own}");
    let headers = [("Authorization", bearer.as_str())];
    let rest = Rest::new(server.rest()).call("GET", "/queue/info", &headers, "").await;
    assert_eq!(rest.rejection(), (429, REJECTION.to_owned()));
    assert_eq!(Rest::new(server.http()).call("GET", "/api/v1/quotas/shop", &headers, "").await.status, 200);

    let client = Client::connect(&server.grpc()).await;
    let send = async || client.api.clone().send_queue_message(with_token(&own, message("q", "x"))).await;
    assert_eq!(send().await.unwrap_err().code(), tonic::Code::ResourceExhausted);

    let quota = Rest::new(server.http()).call("GET", "/api/v1/quotas/shop", &headers, "").await.json();
    assert_eq!(quota["status"]["throttled"][0]["limit"], "maxConnections");

    drop(older);
    wait_until("the closed connection to stop counting", WAIT_TIMEOUT, async || send().await.ok()).await;
}
