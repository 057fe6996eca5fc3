//! Guarantee: every port applies the same limits to time, size and memory, and the client can read why it was rejected.
#![expect(clippy::disallowed_types, reason = "these tests need raw TCP connections")]

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kubemq_proto::kubemq::QueueMessagesBatchResponse;
use kubemq_tests::http_source::WithHttpSource;
use kubemq_tests::raw::{streaming, unary, unary_with_delayed_body};
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, Server, assert_soon, message, timed, wait_until};
use prost::Message as _;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

const MIB: usize = 1024 * 1024;
/// The HTTP/2 preface with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const UPGRADE: &str = "GET /send/stream HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
     Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";

/// Starts a server that dies if it allocates more than 2 GiB.
async fn capped(settings: &[&str]) -> WithHttpSource {
    let shell = Some(format!("ulimit -c 0 && ulimit -d {} && exec \"$@\"", 2 * MIB));
    WithHttpSource::start(Options { shell, ..Options::default() }, settings).await
}

async fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(bytes).await.unwrap();
    connection
}

fn post_head(path: &str, length: usize) -> Vec<u8> {
    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n").into_bytes()
}

/// Returns a WebSocket handshake and the header of a text frame.
fn frame_head(length: usize) -> Vec<u8> {
    [UPGRADE.as_bytes(), &[0x81, 0xff], &(length as u64).to_be_bytes(), &[0; 4]].concat()
}

/// Returns the start of an HTTP/2 connection with one POST that declares no length, and the first bytes of its body.
fn http2_post(path: &str, body: &[u8]) -> Vec<u8> {
    let frame = |kind, flags, payload: &[u8]| {
        [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    };
    let headers = [&[0x83, 0x86, 0x04, u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
    let data = body.chunks(16 * 1024).flat_map(|chunk| frame(0, 0, chunk));
    let settings_ack = b"\0\0\0\x04\x01\0\0\0\0";
    [PREFACE, settings_ack, &frame(1, 4, &headers)].concat().into_iter().chain(data).collect()
}

/// Starts an upload of 100 MiB in each protocol, and sends only its first bytes.
async fn begin_uploads(WithHttpSource { server, source, .. }: &WithHttpSource, first: usize) -> Vec<TcpStream> {
    let (length, first) = (100 * MIB, vec![b' '; first]);
    let grpc_message = [&[0][..], &u32::try_from(length).unwrap().to_be_bytes(), &first].concat();
    let starts = [
        (server.rest(), [post_head("/queue/send", length), first.clone()].concat()),
        (server.rest(), [frame_head(length), first.clone()].concat()),
        (server.rest(), http2_post("/queue/send", &first)),
        (source.clone(), [post_head("/hook", length), first.clone()].concat()),
        (server.grpc(), http2_post("/kubemq.kubemq/SendQueueMessage", &grpc_message)),
        (server.grpc(), http2_post("/kubemq.kubemq/QueuesUpstream", &grpc_message)),
    ];
    let begin = async |(address, bytes): &(String, Vec<u8>)| {
        let (early, late) = bytes.split_at(bytes.len().min(60_000));
        let mut connection = send(address, early).await;
        if bytes.starts_with(PREFACE) {
            // Wait for the server's settings, its acknowledgment of ours, and a larger flow-control window.
            connection.read_exact(&mut [0; 33 + 9 + 13]).await.unwrap();
        }
        connection.write_all(late).await.unwrap();
        connection
    };
    join_all(starts.iter().map(begin)).await
}

#[tokio::test]
async fn silent_connections_and_half_requests_are_closed_on_every_port() {
    let WithHttpSource { server, source, .. } = &capped(&["rest.readTimeout=1"]).await;
    let ports = [server.grpc(), server.rest(), server.http(), source.clone()];
    let starts: [&[u8]; 5] = [b"", b"POST /hoo", &PREFACE[..18], b"POST /hook HTTP/1.1\r\nHost:", PREFACE];
    let closed = async |address: &str, start: &[u8]| {
        let mut response = Vec::new();
        send(address, start).await.read_to_end(&mut response).await.ok();
        String::from_utf8_lossy(&response).into_owned()
    };
    let silent = join_all(ports.iter().flat_map(|address| starts.map(|start| closed(address, start))));
    let bodies = [
        (&ports[1], post_head("/queue/send", 9)),
        (&ports[2], post_head("/cluster/snapshot", 9)),
        (source, post_head("/hook", 9)),
    ];
    let bodies = join_all(bodies.iter().map(|(address, start)| closed(address, start)));
    let client = Client::connect(&server.grpc()).await;
    let call = unary_with_delayed_body(client.channel(), "/kubemq.kubemq/SendQueueMessage", std::future::pending());
    let all = Box::pin(async { tokio::join!(silent, bodies, call) });
    let (_, bodies, call) = timeout(Duration::from_secs(120), all).await.expect("all to be closed");
    let statuses: Vec<_> = bodies.iter().map(|response| response.split(' ').nth(1).unwrap_or_default()).collect();
    assert_eq!((statuses, call.unwrap_err().code()), (vec!["408"; 3], Code::DeadlineExceeded));
    assert!(!client.send(message("q", "1")).await.is_error, "an idle gRPC connection stays open");
}

#[tokio::test]
async fn oversized_request_gets_a_readable_error_on_every_port() {
    let WithHttpSource { server, source, .. } = &capped(&["rest.bodyLimit=20MiB", "grpc.bodyLimit=20MiB"]).await;
    let rows = [
        (server.rest(), "/queue/send", 21),
        (server.rest(), "/queue/receive", 5),
        (server.http(), "/cluster/snapshot", 21),
        (source.clone(), "/hook", 101),
    ];
    for (address, path, mebibytes) in rows {
        // The response does not wait for the body, but a client that sends all of it first can read it too.
        let mut connection = send(&address, &post_head(path, mebibytes * MIB)).await;
        let (_, took) = timed(connection.readable()).await;
        assert_soon(took);
        for _ in 0..mebibytes {
            connection.write_all(&vec![b' '; MIB]).await.unwrap();
        }
        let mut response = String::new();
        connection.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 413"), "{path}: {response}");
    }
    let client = Client::connect(&server.grpc()).await;
    for (method, bytes) in [("SendEvent", 21 * MIB), ("ReceiveQueueMessages", 5 * MIB), ("Ping", MIB)] {
        let rejected = unary(client.channel(), &format!("/kubemq.kubemq/{method}"), vec![0; bytes].into()).await;
        assert_eq!(rejected.unwrap_err().code(), Code::ResourceExhausted, "{method}");
    }
    let mut socket = Rest::new(server.rest()).open("/send/stream").await.unwrap();
    let event = |bytes| format!(r#"{{"ClientID": "a", "Channel": "b", "Metadata": "{}"}}"#, "x".repeat(bytes));
    socket.send(event(17 * MIB)).await;
    assert_eq!(socket.next().await["Sent"], true, "one frame may be as large as the limit");
    socket.send(event(21 * MIB)).await;
    assert_eq!(socket.try_next().await, Err(1009));
}

#[tokio::test]
async fn batch_of_millions_of_empty_messages_is_rejected() {
    let WithHttpSource { server, .. } = &capped(&[]).await;
    let (client, rest) = (Client::connect(&server.grpc()).await, Rest::new(server.rest()));
    let batch = |count| Bytes::from([0x12, 0].repeat(count));
    let (channel, method) = (client.channel(), "/kubemq.kubemq/SendQueueMessagesBatch");
    assert_eq!(unary(channel, method, batch(5_000_000)).await.unwrap_err().code(), Code::ResourceExhausted);
    let rejected = streaming(channel, "/kubemq.kubemq/QueuesUpstream", vec![batch(5_000_000)]).await;
    assert_eq!(rejected.unwrap_err().code(), Code::ResourceExhausted);
    let text = format!(r#"{{"Messages":[{}{{}}]}}"#, "{},".repeat(3_000_000));
    let (status, reason) = rest.call("POST", "/queue/send_batch", &[], &text).await.rejection();
    assert!(status == 413 && reason.contains("smaller batches"), "{status} {reason}");
    let mut socket = rest.open("/send/stream").await.unwrap();
    socket.send(format!(r#"{{"Tags":{{{}"":""}}}}"#, r#""":"","#.repeat(2_000_000))).await;
    assert!(socket.next().await["Error"].as_str().unwrap().contains("tags"));

    let mut large = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(100 * MIB);
    large.ready().await.unwrap();
    let response =
        large.unary(tonic::Request::new(batch(100_000)), method.parse().unwrap(), kubemq_tests::raw::Raw::default());
    assert_eq!(
        QueueMessagesBatchResponse::decode(response.await.unwrap().into_inner()).unwrap().results.len(),
        100_000
    );
}

#[tokio::test]
async fn declared_lengths_take_no_memory() {
    let broker = capped(&[]).await;
    let uploads = join_all((0..30).map(|_| begin_uploads(&broker, 10))).await;
    let client = Client::connect(&broker.server.grpc()).await;
    broker.server.wait_for_metric("kubemq_connections", |open| open > 60.0).await;
    assert_eq!(client.send(message("q", vec![7; MIB])).await.error, "");
    assert_eq!(broker.server.metric("kubemq_ingest_waiting"), 0.0);
    drop(uploads);
}

#[tokio::test]
async fn uploads_on_every_port_wait_for_one_budget() {
    let broker = capped(&["limits.ingest=1MiB"]).await;
    let server = &broker.server;
    // This upload exceeds the budget, and keeps sending so that it is not aborted.
    let mut first = send(&server.rest(), &[post_head("/queue/send", 100 * MIB), vec![b' '; 2 * MIB]].concat()).await;
    server.wait_for_metric("kubemq_ingest_bytes", |bytes| bytes > 1.5e6).await;
    let uploads = begin_uploads(&broker, 100 * 1024).await;
    wait_until("an upload in each protocol to wait", WAIT_TIMEOUT, async || {
        first.write_all(&vec![b' '; 128 * 1024]).await.unwrap();
        (server.metric("kubemq_ingest_waiting") == 6.0).then_some(())
    })
    .await;
    assert!(!Client::connect(&server.grpc()).await.send(message("small", "1")).await.is_error);
    drop(first);
    server.wait_for_metric("kubemq_ingest_waiting", |waiting| waiting == 0.0).await;
    drop(uploads);
    server.wait_for_metric("kubemq_ingest_bytes", |bytes| bytes == 0.0).await;
}

#[tokio::test]
async fn waiting_receive_holds_no_ingest_memory() {
    let server = Server::start().await;
    let body = json!({"ClientID": "a", "Channel": "q", "MaxNumberOfMessages": 1, "WaitTimeSeconds": 600}).to_string();
    let body = body + &" ".repeat(MIB);
    let head = "POST /queue/receive HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    let _receive = send(&server.rest(), format!("{head}{:x}\r\n{body}\r\n0\r\n\r\n", body.len()).as_bytes()).await;
    server.wait_for_metric("kubemq_queue_polls", |polls| polls == 1.0).await;
    assert_eq!(server.metric("kubemq_ingest_bytes"), 0.0);
}

#[tokio::test]
async fn every_web_socket_closes_with_1001_at_shutdown() {
    let mut server = Server::start().await;
    let rest = Rest::new(server.rest());
    let paths = [
        "/send/stream",
        "/queue/stream",
        "/subscribe/events?subscribe_type=events&client_id=a&channel=b",
        "/subscribe/events?subscribe_type=events_store&client_id=a&channel=b&events_store_type_data=1",
        "/subscribe/requests?subscribe_type=queries&client_id=a&channel=b",
    ];
    let sockets = join_all(paths.map(|path| rest.open(path))).await;
    server.stop().await;
    for (path, socket) in paths.into_iter().zip(sockets) {
        let mut socket = socket.unwrap();
        let mut next = socket.try_next().await;
        if path.starts_with("/subscribe") {
            assert_eq!(next.unwrap()["is_error"], true, "{path}");
            next = socket.try_next().await;
        }
        assert_eq!(next, Err(1001), "{path}");
    }
}
