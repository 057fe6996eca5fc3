//! Clients that send each message in a separate frame, as several libraries do, and faster than the server can process
//! them.

use bytes::Bytes;
use kubemq_proto::kubemq::{QueueMessage, QueuesUpstreamRequest};
use kubemq_tests::connected;
use kubemq_tests::pubsub::{event, texts};
use kubemq_tests::raw::Raw;
use prost::Message as _;
use tonic::codegen::http::uri::PathAndQuery;

/// Sends each message in a separate frame.
const ONE_PER_FRAME: Raw = Raw { one_per_frame: true };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_event_per_frame_is_accepted_at_full_speed() {
    // Each part ends with an event that is received, so that the timeout limits a stall and not the whole transfer.
    const PARTS: usize = 30;
    const EVENTS_PER_PART: usize = 10_000;

    let (_server, client) = connected().await;
    let mut last = client.events("small.last", "").await;
    let small = kubemq_proto::kubemq::Event { event_id: "e".into(), ..event("small", "b") };
    let small = Bytes::from(small.encode_to_vec());
    let end = Bytes::from(event("small.last", "end").encode_to_vec());
    let all = (0..PARTS).flat_map(move |_| std::iter::repeat_n(small.clone(), EVENTS_PER_PART).chain([end.clone()]));
    let requests = futures_util::StreamExt::chain(tokio_stream::iter(all), futures_util::stream::pending());
    let mut grpc = tonic::client::Grpc::new(client.channel().clone());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/kubemq.kubemq/SendEventsStream");
    let _results = grpc.streaming(tonic::Request::new(requests), path, ONE_PER_FRAME).await.unwrap();
    assert_eq!(texts(&last.take(PARTS).await), ["end"; PARTS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_message_per_frame_is_throttled_by_the_disk() {
    const MESSAGES: usize = 100_000;
    let (_server, client) = connected().await;
    let message =
        QueueMessage { client_id: "c".into(), channel: "small".into(), body: "b".into(), ..Default::default() };
    let small = Bytes::from(QueuesUpstreamRequest { request_id: "r".into(), messages: vec![message] }.encode_to_vec());
    let all = (0..MESSAGES).map(move |_| small.clone());
    let requests = futures_util::StreamExt::chain(tokio_stream::iter(all), futures_util::stream::pending());
    let mut grpc = tonic::client::Grpc::new(client.channel().clone());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/kubemq.kubemq/QueuesUpstream");
    let mut responses = grpc.streaming(tonic::Request::new(requests), path, ONE_PER_FRAME).await.unwrap().into_inner();
    for received in 0..MESSAGES {
        assert!(responses.message().await.unwrap().is_some(), "after {received}");
    }
}
