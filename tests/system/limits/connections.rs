//! Connection limits: flow control windows, keep-alive pings for idle connections, and the shutdown grace period.
#![expect(clippy::disallowed_types, reason = "these tests need raw TCP connections")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kubemq::{Empty, Event, QueuesDownstreamRequest, QueuesUpstreamRequest, StreamQueueMessagesRequest};
use kubemq_runtime::OnFailure;
use kubemq_tests::client::{get, legacy_receive, message};
use kubemq_tests::process::Options;
use kubemq_tests::pubsub::event;
use kubemq_tests::raw::{Raw, unary_with_delayed_body};
use kubemq_tests::rest::Rest;
use kubemq_tests::shim::hung_disk;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Client, Server, connected, connected_with, timed, wait_until};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::codegen::http::uri::PathAndQuery;

/// The server's flow control window: how many unread bytes one stream may have in flight.
const STREAM_WINDOW: usize = 1 << 20;
/// The same limit for all streams of a connection together.
const CONNECTION_WINDOW: usize = 64 << 20;
/// How long calls may continue during shutdown, plus how long connections may then take to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5 + 2);

/// Opens a stream of invalid events and never reads the error responses, so that the node stops reading. Adds the bytes
/// that the library accepts to `sent`. The stream stays open until the returned value is dropped.
async fn unread_stream(client: &Client, sent: &Arc<AtomicUsize>) -> impl Sized + use<> {
    let invalid_event = event("not a name", vec![7; 4096]).encode_to_vec();
    repeat_unread(client, "SendEventsStream", invalid_event.into(), sent).await
}

/// The same for any method and request.
async fn repeat_unread(client: &Client, method: &str, request: Bytes, sent: &Arc<AtomicUsize>) -> impl Sized + use<> {
    let sent = Arc::clone(sent);
    let requests = futures_util::stream::repeat_with(move || {
        sent.fetch_add(request.len(), Ordering::Relaxed);
        request.clone()
    });
    let mut grpc = tonic::client::Grpc::new(client.channel().clone());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::try_from(format!("/kubemq.kubemq/{method}")).unwrap();
    grpc.streaming(tonic::Request::new(requests), path, Raw::default()).await.unwrap().into_inner()
}

/// Waits until more than `window` bytes were accepted and the count has stopped growing.
async fn wait_for_stall(description: &str, sent: &AtomicUsize, window: usize) {
    let mut last = (0, 0);
    wait_until(description, WAIT_TIMEOUT, async || {
        let now = sent.load(Ordering::Relaxed);
        last = if now == last.0 { (now, last.1 + 1) } else { (now, 0) };
        (now > window && last.1 >= 40).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backpressure_applies_per_stream_and_then_per_connection() {
    let (server, client) = connected().await;
    let sent = Arc::new(AtomicUsize::new(0));
    let first = unread_stream(&client, &sent).await;
    wait_for_stall("one stream to stall", &sent, STREAM_WINDOW).await;
    // The stalled stream does not block other calls on this connection.
    assert!(!client.send(message("windows", "1")).await.is_error);
    let mut streams = vec![first];
    for _ in 0..CONNECTION_WINDOW / STREAM_WINDOW + 4 {
        streams.push(unread_stream(&client, &sent).await);
    }
    wait_for_stall("all streams to stall", &sent, CONNECTION_WINDOW).await;
    // Now the whole connection is stalled, so any send on it waits. Other connections are unaffected.
    let mut waiting = std::pin::pin!(client.send(message("windows", "2")));
    let result = runtime().clock.timeout(Duration::from_secs(1), &mut waiting).await;
    assert!(result.is_err(), "the connection's window must be exhausted");
    let other = Client::connect(&server.grpc()).await;
    assert!(!other.send(message("windows", "3")).await.is_error);
    drop(streams);
    assert!(!waiting.await.is_error, "the window must have capacity again");
}

#[tokio::test]
async fn idle_connection_is_pinged() {
    let server = Server::start().await;
    let mut connection = tokio::net::TcpStream::connect(("127.0.0.1", server.grpc_port())).await.unwrap();
    // Send the preface and empty settings, then nothing except the settings acknowledgement.
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let ping_received = async {
        loop {
            let mut head = [0; 9];
            connection.read_exact(&mut head).await.unwrap();
            let [a, b, c, kind, flags, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            connection.read_exact(&mut payload).await.unwrap();
            match (kind, flags & 1) {
                (4, 0) => connection.write_all(b"\0\0\0\x04\x01\0\0\0\0").await.unwrap(),
                (6, 0) => return,
                _ => {}
            }
        }
    };
    runtime().clock.timeout(Duration::from_secs(60), ping_received).await.expect("a keep-alive ping");
}

/// Starts a call that never completes.
async fn begin_endless_call(client: &Client) -> impl Sized + use<> {
    let channel = client.channel().clone();
    let call = runtime().tasks.spawn("call", OnFailure::Log, async move {
        unary_with_delayed_body(&channel, "/kubemq.kubemq/SendQueueMessage", std::future::pending()).await.ok();
    });
    // The call starts before the ping on the same connection.
    tokio::task::yield_now().await;
    wait_until("the call to be in progress", WAIT_TIMEOUT, async || client.api.clone().ping(Empty {}).await.ok()).await;
    call.abort_on_drop()
}

#[tokio::test]
async fn shutdown_aborts_an_endless_call_and_its_connection() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let _call = begin_endless_call(&client).await;
    server.terminate();
    let status = server.wait_exit(SHUTDOWN_TIMEOUT + Duration::from_secs(3)).await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    assert!(server.log().contains("shutdown timed out; aborted the calls still in progress"), "{}", server.log());
}

#[tokio::test]
async fn stopping_takes_no_longer_than_configured() {
    let (mut server, client) = connected_with(Options::of(&["shutdown.graceSeconds=2"])).await;
    let _call = begin_endless_call(&client).await;
    server.terminate();
    server.wait_exit(SHUTDOWN_TIMEOUT).await;
    let log = server.log();
    assert!(log.contains("shutdown exceeded the grace period and was aborted"), "{log}");
    assert!(!log.contains("shutdown timed out; aborted the calls still in progress"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stream_is_read_while_its_responses_are_not() {
    // Each request is invalid, and its response repeats this id.
    let id = || "i".repeat(2048);
    let upstream = QueuesUpstreamRequest { request_id: id(), messages: vec![message("not a name", "x")] };
    let downstream = QueuesDownstreamRequest { request_id: id(), ..get("", 1, 1) };
    let legacy = StreamQueueMessagesRequest { request_id: id(), ..legacy_receive("q", -1, 1) };
    let server = Server::start().await;

    for (method, request) in [
        ("SendEventsStream", Event { event_id: id(), ..event("not a name", "x") }.encode_to_vec()),
        ("QueuesUpstream", upstream.encode_to_vec()),
        ("QueuesDownstream", downstream.encode_to_vec()),
        ("StreamQueueMessage", legacy.encode_to_vec()),
    ] {
        let client = Client::connect(&server.grpc()).await;
        let sent = Arc::new(AtomicUsize::new(0));
        let _stream = repeat_unread(&client, method, request.into(), &sent).await;
        wait_for_stall(method, &sent, STREAM_WINDOW).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_web_socket_is_not_read_while_its_responses_are_not() {
    let server = Server::start().await;
    let mut socket = Rest::new(server.rest()).open("/queue/stream").await.unwrap();
    let invalid = serde_json::json!({"RequestID": "i".repeat(32 << 10), "StreamRequestTypeData": 1}).to_string();

    let sent = AtomicUsize::new(0);
    let sending = async {
        while sent.fetch_add(invalid.len(), Ordering::Relaxed) < 256 << 20 {
            socket.send(&invalid).await;
        }
    };
    tokio::select! {
        biased;
        () = wait_for_stall("the WebSocket to stall", &sent, 1 << 20) => {}
        () = sending => panic!("the server read every request"),
    }
}

#[tokio::test]
#[ignore = "depends on a duration: tests/run timing"]
async fn timing_a_call_waits_a_minute_for_a_node_that_does_not_start() {
    let disk = hung_disk();
    disk.set(1);
    let server = Server::start_without_waiting(Options { environment: disk.environment(), ..Options::default() });
    let mut client =
        wait_until("the port", WAIT_TIMEOUT, async || Client::try_connect(&server.grpc()).await.ok()).await;

    let (result, took) = timed(client.api.send_queue_message(message("q", "x"))).await;

    assert_eq!(result.unwrap_err().code(), tonic::Code::Unavailable);
    assert!((60..70).contains(&took.as_secs()), "{took:?}");
}
