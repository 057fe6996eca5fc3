//! Malformed input is rejected, affects no other client, and never stops the server.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Empty, QueueMessage, QueuesDownstreamRequestType, QueuesUpstreamRequest, Request};
use kubemq_tests::client::{bodies, legacy_receive, message, unique};
use kubemq_tests::pubsub::{event, executed, request, subscribe, texts};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected, get, raw, settle, wait_until};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::Code;

/// A method of the API.
struct Method {
    path: String,
    is_stream: bool,
    /// Requests with invalid UTF-8, one for each string field.
    with_invalid_utf8: Vec<Bytes>,
}

/// Returns all API methods, from the API's file descriptor set.
fn methods() -> Vec<Method> {
    let files = FileDescriptorSet::decode(kubemq_proto::FILE_DESCRIPTOR_SET).unwrap();
    let mut messages = BTreeMap::new();
    for message in files.file.iter().flat_map(|file| &file.message_type) {
        messages
            .extend(message.nested_type.iter().map(|inner| (format!("{}.{}", message.name(), inner.name()), inner)));
        messages.insert(message.name().to_owned(), message);
    }
    let methods = files.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    let methods = methods.map(|method| Method {
        path: format!("/kubemq.kubemq/{}", method.name()),
        is_stream: method.client_streaming() || method.server_streaming(),
        with_invalid_utf8: with_invalid_utf8(&messages, method.input_type()).into_iter().map(Bytes::from).collect(),
    });
    methods.collect()
}

/// Returns encoded messages of type `name`, each with invalid UTF-8 in one string field.
fn with_invalid_utf8(messages: &BTreeMap<String, &DescriptorProto>, name: &str) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for field in &messages[name.trim_start_matches(".kubemq.")].field {
        let values = match field.r#type() {
            Type::String => vec![b"\xff\xfe".to_vec()],
            Type::Message => with_invalid_utf8(messages, field.type_name()),
            _ => continue,
        };
        for value in values {
            let mut bytes = Vec::new();
            encode_key(field.number().unsigned_abs(), WireType::LengthDelimited, &mut bytes);
            encode_varint(value.len() as u64, &mut bytes);
            bytes.extend(value);
            found.push(bytes);
        }
    }
    found
}

async fn assert_undecodable(client: &Client, method: &Method, bytes: &Bytes) {
    let response = if method.is_stream {
        raw::streaming(client.channel(), &method.path, vec![bytes.clone()]).await.map(drop)
    } else {
        raw::unary(client.channel(), &method.path, bytes.clone()).await.map(drop)
    };
    let code = response.map_err(|status| status.code());
    assert_eq!(code, Err(Code::Internal), "{} with {bytes:?}", method.path);
}

/// Asserts that a server whose clients have disconnected holds none of their resources and still serves every pattern.
async fn assert_unharmed(server: &Server, sockets: usize) {
    for metric in [
        "kubemq_clients_count",
        "kubemq_queue_polls",
        "kubemq_queue_inflight",
        "kubemq_requests_pending",
        "kubemq_stream_unanswered_requests",
        "kubemq_subscribers_waiting_bytes",
        "kubemq_readers_waiting_events",
        "kubemq_ingest_bytes",
    ] {
        server.wait_for_metric(metric, |value| value == 0.0).await;
    }
    wait_until("the connections to close", WAIT_TIMEOUT, async || (server.sockets() == sockets).then_some(())).await;

    let client = Client::connect(&server.grpc()).await;
    client.fill("honest", ["unary"]).await;
    assert_eq!(bodies(&client.take("honest", 1).await), ["unary"]);
    let sent = QueuesUpstreamRequest { request_id: "1".into(), messages: vec![message("honest", "stream")] };
    assert!(!client.upstream().await.round_trip(sent).await.is_error);
    let mut downstream = client.downstream().await;
    let (transaction, messages) = downstream.hold("honest", 1).await;
    assert_eq!(bodies(&messages), ["stream"]);
    downstream.send(settle(QueuesDownstreamRequestType::AckAll, &transaction)).await;
    let mut events = client.events("honest", "").await;
    client.publish("honest", ["event"]).await;
    assert_eq!(texts(&events.take(1).await), ["event"]);
    client.store("honest", [1]).await;
    assert_eq!(client.read(from_first("honest", "honest")).await.sequences(1).await, [1]);
    for (kind, request_type) in
        [(SubscribeType::Commands, RequestType::Command), (SubscribeType::Queries, RequestType::Query)]
    {
        let _responder = client.respond(kind, "honest", "", |request| executed(&request)).await;
        assert!(client.send_request(request(request_type, "honest", "b", 60_000)).await.unwrap().executed);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn undecodable_bytes_are_internal() {
    let server = Server::start().await;
    let sockets = server.sockets();
    let client = Client::connect(&server.grpc()).await;
    let (garbage, methods) = (Bytes::from_static(&[0xff; 12]), methods());
    assert_eq!(methods.len(), 15);
    for method in &methods {
        assert_undecodable(&client, method, &garbage).await;
    }
    drop(client);
    assert_unharmed(&server, sockets).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn text_that_is_not_utf_8_is_internal() {
    let server = Server::start().await;
    let sockets = server.sockets();
    let client = Client::connect(&server.grpc()).await;
    for method in &methods() {
        assert_eq!(method.with_invalid_utf8.is_empty(), method.path.ends_with("/Ping"), "{}", method.path);
        for bytes in &method.with_invalid_utf8 {
            assert_undecodable(&client, method, bytes).await;
        }
    }
    drop(client);
    assert_unharmed(&server, sockets).await;
}

#[tokio::test]
async fn message_acknowledged_before_a_bad_frame_is_stored() {
    let (_server, client) = connected().await;
    let good = QueuesUpstreamRequest { request_id: "good".into(), messages: vec![message("interrupted", "1")] };
    let frames = vec![good.encode_to_vec().into(), Bytes::from_static(b"\xff\xff\xff")];
    match raw::streaming(client.channel(), "/kubemq.kubemq/QueuesUpstream", frames).await {
        Ok(response) => {
            assert!(response.is_some());
            assert_eq!(bodies(&client.take("interrupted", 1).await), ["1"]);
        }
        // Without a response the outcome is unknown, which is also correct.
        Err(status) => assert_eq!(status.code(), Code::Internal, "{status}"),
    }
}

#[tokio::test]
async fn a_method_that_does_not_exist_is_unimplemented() {
    let (_server, client) = connected().await;
    let status = raw::unary(client.channel(), "/kubemq.kubemq/Nonsense", Bytes::new()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}

#[tokio::test]
async fn extreme_numbers_get_a_response() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    for max in [0, -1, i32::MIN, i32::MAX] {
        let response = stream.get(get("extreme", max, 1)).await;
        assert!(!response.is_error, "{response:?}");
    }
    let response = client.receive("extreme", i32::MIN, i32::MIN).await;
    assert!(response.is_error);
    let extreme = QueueMessage { partition: i32::MIN, ..message("extreme", "1") };
    assert!(!client.send(extreme).await.is_error);
    assert_eq!(client.take("extreme", 1).await[0].partition, i32::MIN);
}

#[tokio::test]
async fn partial_input_is_dropped_with_its_connection() {
    use std::io::Write;
    let (server, mut client) = connected().await;
    for bytes in [&b""[..], b"GET / HTTP/1.1\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0\0\0\0"] {
        let mut socket = std::net::TcpStream::connect(server.grpc()).unwrap();
        socket.write_all(bytes).unwrap();
    }
    client.api.ping(Empty {}).await.unwrap();
}

#[tokio::test]
async fn many_idle_streams_do_not_block_delivery() {
    let (_server, client) = connected().await;
    let mut streams = Vec::new();
    for number in 0..500 {
        let stream = client.downstream().await;
        stream.send(get(&format!("idle-{number}"), 1, 3_600_000)).await;
        streams.push(stream);
    }
    client.fill("idle-250", ["1"]).await;
    assert_eq!(bodies(&streams[250].next().await.messages), ["1"]);
}

#[tokio::test]
async fn huge_names_and_reply_tokens_are_rejected() {
    let (_server, client) = connected().await;
    let huge = "x".repeat(10 << 20);
    let deep = "a.".repeat(16_000) + "a";
    let status = client.send_event(event(&huge, "b")).await.unwrap_err();
    assert_eq!(status.code(), Code::Internal, "{}", status.code());
    // A subscription has a lower size limit than a message.
    for (group, code) in [(&huge[..3 << 20], Code::Internal), (&huge, Code::ResourceExhausted)] {
        let status = client.try_events(subscribe(SubscribeType::Events, "a", group)).await.err().unwrap();
        assert_eq!(status.code(), code);
    }
    let forged = Request { reply_channel: huge, ..request(RequestType::Query, "a", "b", 1000) };
    assert_eq!(client.send_response(executed(&forged)).await.unwrap_err().code(), Code::Internal);
    // A name with the maximum number of tokens.
    let mut events = [client.events(&deep, "").await, client.events(&deep.replace('a', "*"), "").await];
    client.publish(&deep, ["deep"]).await;
    for events in &mut events {
        assert_eq!(texts(&events.take(1).await), ["deep"]);
    }
}

/// Opens one stream of every kind, each with an operation in progress.
async fn open_all(client: &Client) -> impl Sized + use<> {
    let mut upstream = client.upstream().await;
    let sent = QueuesUpstreamRequest { request_id: "1".into(), messages: vec![message("opened", "1")] };
    assert!(!upstream.round_trip(sent).await.is_error);
    let (mut holding, waiting) = (client.downstream().await, client.downstream().await);
    holding.hold("opened", 1).await;
    waiting.send(get("opened.never", 1, 3_600_000)).await;
    upstream.send(QueuesUpstreamRequest { request_id: "2".into(), messages: vec![message("opened.late", "1")] }).await;
    let legacy = client.stream().await;
    legacy.send(legacy_receive("opened.never", 600, 3600)).await;
    let events = client.events_stream().await;
    events.send(event("opened.x", "1")).await;
    events.send(stored("opened.x", "1")).await;
    let subscribed = (
        client.events("opened.>", "").await,
        client.read(from_first("opened.x", &unique("reader"))).await,
        client.requests(SubscribeType::Commands, "opened.x", "").await,
        client.requests(SubscribeType::Queries, "opened.x", "").await,
    );
    (upstream, holding, waiting, legacy, events, subscribed)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn streams_that_are_opened_and_dropped_leave_nothing_behind() {
    let server = Server::start().await;
    let sockets = server.sockets();
    for _ in 0..50 {
        // Five thousand streams in total. Each round uses a new connection, because the client library closes a
        // connection that receives too much data for dropped streams.
        let client = Client::connect(&server.grpc()).await;
        let mut streams = Vec::new();
        for _ in 0..10 {
            streams.push(open_all(&client).await);
        }
    }
    assert_unharmed(&server, sockets).await;
}

#[tokio::test]
async fn a_request_may_be_compressed_only_with_gzip() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;

    let mut request = tonic::Request::new(message("compressed", "snappy"));
    request.metadata_mut().insert("grpc-encoding", "snappy".parse().unwrap());
    let status = client.api.clone().send_queue_message(request).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "gzip,identity");

    let mut compressing = client.api.clone().send_compressed(tonic::codec::CompressionEncoding::Gzip);
    compressing.send_queue_message(message("compressed", "gzip")).await.unwrap();
    assert_eq!(bodies(&client.take("compressed", 1).await), ["gzip"]);
}
