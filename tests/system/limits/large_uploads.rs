//! Guarantee: large messages wait for their share of the memory budget instead of exceeding it, and do not delay other
//! clients.

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Request, Response};
use kubemq_tests::process::Options;
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Server, assert_soon, message, timed};

const MIB: usize = 1024 * 1024;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn concurrent_large_uploads_stay_within_budget_and_block_no_other_client() {
    const UPLOADS: usize = 32;
    const SIZE: usize = 16 * MIB;
    // Without the last setting, the peak would include whatever freed memory the allocator happens to keep for reuse.
    let options = Options::of(&["LIMITS_INGEST=32MiB", "LIMITS_TAIL_CACHE=16MiB", "MIMALLOC_PURGE_DELAY=0"]);
    let server = Server::start_with(options).await;
    let before = server.peak_memory();
    let body = Bytes::from(vec![7; SIZE]);

    // Use one connection per upload, so that flow control does not throttle them.
    let mut uploads = FuturesUnordered::new();
    for number in 0..UPLOADS {
        let (address, body) = (server.grpc(), body.clone());
        uploads.push(async move {
            let client = Client::connect(&address).await;
            client.send(message(&format!("large.{}", number % 4), body)).await
        });
    }
    let other = Client::connect(&server.grpc()).await;
    while !uploads.is_empty() {
        let (sent, took) = timed(other.send(message("small", "a".as_bytes()))).await;
        assert!(!sent.is_error, "{}", sent.error);
        assert_soon(took);
        let sent = uploads.next().await.unwrap();
        assert!(!sent.is_error, "{}", sent.error);
    }
    let grown = server.peak_memory() - before;
    assert!(grown < 144 * MIB as u64, "{UPLOADS} uploads of {SIZE} bytes took {} MiB", grown / MIB as u64);

    for channel in 0..4 {
        for _ in 0..UPLOADS / 4 {
            let [message] = other.take(&format!("large.{channel}"), 1).await.try_into().unwrap();
            assert_eq!(message.body, body);
        }
    }
}

#[tokio::test]
async fn the_largest_body_passes_in_every_pattern() {
    // The size limit of a call, minus what delivery adds and the fields other than the body.
    const LARGEST: usize = 100 * MIB - 2048;
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let body = Bytes::from(vec![7; LARGEST]);

    // Test one pattern at a time, because each needs several times the message size on both client and server.
    let mut events = client.events("largest", "").await;
    assert!(client.send_event(event("largest", body.clone())).await.unwrap().sent);
    assert!(events.next().await.body == body, "an event");
    let sent = client.store_event(stored("largest", body.clone())).await;
    assert_eq!(sent.error, "");
    assert!(client.read(from_first("largest", "reader")).await.next().await.body == body, "a stored event");
    assert_eq!(client.send(message("largest", body.clone())).await.error, "");
    assert!(client.take("largest", 1).await[0].body == body, "a queue message");
    let echo = |request: Request| Response { body: request.body.clone(), ..executed(&request) };
    let _responder = client.respond(SubscribeType::Queries, "largest", "", echo).await;
    let response = client.send_request(request(RequestType::Query, "largest", body.clone(), 60_000)).await.unwrap();
    assert!(response.body == body, "a request and its response");
}

#[tokio::test]
async fn messages_exceeding_the_in_flight_limit_are_all_stored() {
    const UPLOADS: usize = 8;
    // Two of these exceed the in-flight limit, so each is confirmed before the next one is sent.
    const SIZE: usize = 40 * MIB;
    let server = Server::start().await;
    let body = Bytes::from(vec![7; SIZE]);
    let uploads: FuturesUnordered<_> = (0..UPLOADS)
        .map(|_| async {
            let client = Client::connect(&server.grpc()).await;
            client.send(message("large", body.clone())).await
        })
        .collect();
    let errors: Vec<_> =
        uploads.map(|sent| sent.error).filter(|error| std::future::ready(!error.is_empty())).collect().await;
    assert_eq!(errors, Vec::<String>::new());
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..UPLOADS {
        assert_eq!(client.take("large", 1).await[0].body.len(), SIZE);
    }
}
