//! Sending to queues, and rules common to all calls: one test per API rule, over the wire against the real binary. As
//! in the other conformance files, test names start with the rule's id.
//!
//! `w_06` tests only `SendQueueMessage`, because all calls share one limit. `w_08` pings every five seconds, as SDKs
//! do, and for a shorter time every second.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::{
    Empty, QueueMessage, QueueMessageAttributes, QueueMessagePolicy, QueueMessagesBatchRequest,
};
use kubemq_tests::client::{attributes, bodies, message, message_with, sequences};
use kubemq_tests::errors::error_message;
use kubemq_tests::http::http_get;
use kubemq_tests::pubsub::texts;
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout, wall};
use kubemq_tests::{Client, Options, Server, assert_soon, connected, now, sleep, timed, wait_until};
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_reflection::pb::v1alpha::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1alpha::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1alpha::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1alpha::{ListServiceResponse, ServerReflectionRequest};

const SECOND: i64 = 1_000_000_000;

#[tokio::test]
async fn w_01_reflection_lists_the_service_with_its_methods() {
    let (_server, client) = connected().await;
    let send = async |request: MessageRequest| {
        let mut api = ServerReflectionClient::new(client.channel().clone());
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
        let mut responses = api.server_reflection_info(tokio_stream::iter([request])).await.unwrap().into_inner();
        responses.message().await.unwrap().expect("a response").message_response.expect("a body")
    };
    let services = match send(MessageRequest::ListServices(String::new())).await {
        MessageResponse::ListServicesResponse(ListServiceResponse { service }) => service,
        other => panic!("{other:?}"),
    };
    assert!(services.iter().any(|service| service.name == "kubemq.kubemq"), "{services:?}");
    let files = match send(MessageRequest::FileContainingSymbol("kubemq.kubemq".into())).await {
        MessageResponse::FileDescriptorResponse(files) => files.file_descriptor_proto,
        other => panic!("{other:?}"),
    };
    // The method names appear in the descriptor as plain text.
    let text = String::from_utf8_lossy(&files.concat()).into_owned();
    let methods = "SendEvent SendEventsStream SubscribeToEvents SubscribeToRequests SendRequest SendResponse \
                   SendQueueMessage SendQueueMessagesBatch ReceiveQueueMessages StreamQueueMessage \
                   AckAllQueueMessages Ping QueuesDownstream QueuesUpstream QueuesInfo";
    let missing: Vec<&str> = methods.split_whitespace().filter(|method| !text.contains(method)).collect();
    assert_eq!(missing, [""; 0]);
    assert_eq!(methods.split_whitespace().count(), 15);
}

#[tokio::test]
async fn w_02_ping_reports_host_version_and_times() {
    let (_server, mut client) = connected().await;
    let ping = client.api.ping(Empty {}).await.unwrap().into_inner();
    assert_ne!(ping.host, "");
    assert_ne!(ping.version, "");
    let age = wall() / SECOND - ping.server_start_time;
    assert!((0..600).contains(&age), "the server reports an age of {age} s");
    assert!(ping.server_up_time_seconds >= 0);
}

#[tokio::test]
async fn w_02b_ping_reports_the_configured_version() {
    let server = Server::start_with(Options::of(&["grpc.reportedVersion=2.4.0"])).await;
    let ping = Client::connect(&server.grpc()).await.api.ping(Empty {}).await.unwrap().into_inner();
    assert_eq!(ping.version, "2.4.0");
}

#[tokio::test]
async fn w_03_uptime_grows_and_start_time_stays() {
    let (_server, mut client) = connected().await;
    let first = client.api.ping(Empty {}).await.unwrap().into_inner();
    let started = now();
    sleep(Duration::from_secs(2)).await;
    let second = client.api.ping(Empty {}).await.unwrap().into_inner();
    let passed = i64::try_from(now().since(started).as_secs()).unwrap();
    let grown = second.server_up_time_seconds - first.server_up_time_seconds;
    assert!((1..=passed + 1).contains(&grown), "grew by {grown} in {passed} s");
    assert_eq!(first.server_start_time, second.server_start_time);
}

#[tokio::test]
async fn w_04_ping_ignores_authorization() {
    let (_server, mut client) = connected().await;
    let mut request = tonic::Request::new(Empty {});
    request.metadata_mut().insert("authorization", "garbage".parse().unwrap());
    client.api.ping(request).await.unwrap();
}

#[tokio::test]
async fn w_05_ten_mebibytes_pass_intact() {
    let (_server, client) = connected().await;
    let body: Bytes = (0..10 * 1024 * 1024_u32).map(|at| u8::try_from(at % 251).unwrap()).collect::<Vec<u8>>().into();
    let result = client.send(message("w-05", body.clone())).await;
    assert!(!result.is_error, "{}", result.error);
    assert!(client.take("w-05", 1).await[0].body == body, "the body changed");
}

#[tokio::test]
async fn w_06_more_than_the_body_limit_is_resource_exhausted() {
    let (_server, mut client) = connected().await;
    let body = Bytes::from(vec![0; 104_857_601]);
    let status = client.api.send_queue_message(message("w-06", body)).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let mut client = Client::from_channel(client.channel().clone());
    client.api.ping(Empty {}).await.unwrap();
}

#[tokio::test]
async fn w_07_a_call_to_a_starting_server_waits_until_it_is_ready() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..20 {
        client.fill("w-07", (0..1000).map(|number| number.to_string())).await;
    }
    // Each start replays all these messages. A busy machine may miss one start-up window, but not all of them.
    for _ in 0..20 {
        server.kill();
        server.launch();
        let started = now();
        let client = loop {
            assert!(now().since(started) < WAIT_TIMEOUT, "the port did not open");
            if let Ok(client) = Client::try_connect(&server.grpc()).await {
                break client;
            }
        };
        let was_starting = http_get(&server.http(), "/health").unwrap().0 != 200;
        let rest = Rest::new(server.rest());
        let (sent, pinged) = tokio::join!(client.send(message("w-07", "first")), rest.get("/ping"));
        assert_eq!((sent.error.as_str(), pinged.status), ("", 200));
        if was_starting {
            return;
        }
    }
    panic!("no call arrived before the server was ready");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn w_08_frequent_pings_without_streams_are_tolerated() {
    assert_stays_connected(Duration::from_secs(1), Duration::from_secs(12)).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn w_08_pings_of_sdks_are_tolerated_for_two_minutes() {
    assert_stays_connected(Duration::from_secs(5), Duration::from_secs(120)).await;
}

/// Sends keep-alive pings at `interval` on two connections, one without streams and one with an idle stream, and checks
/// that both stay open.
async fn assert_stays_connected(interval: Duration, duration: Duration) {
    let server = Server::start().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap();
    let endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_while_idle(true);
    let subscribed = Client::from_channel(endpoint.clone().keep_alive_timeout(WAIT_TIMEOUT).connect().await.unwrap());
    let mut events = subscribed.events("w-08", "").await;
    let channel = endpoint.keep_alive_timeout(WAIT_TIMEOUT).connect().await.unwrap();
    let mut client = KubemqClient::new(channel);
    client.ping(Empty {}).await.unwrap();
    let before = connections(server.grpc_port());
    assert_eq!(before.len(), 2, "{before:?}");
    sleep(duration).await;
    client.ping(Empty {}).await.unwrap();
    subscribed.publish("w-08", ["still here"]).await;
    assert_eq!(texts(&events.take(1).await), ["still here"]);
    assert_eq!(connections(server.grpc_port()), before, "the client had to reconnect");
}

/// A machine that disappears without closing its connections must not hold its client ids for long, so the kernel sends
/// TCP keep-alive probes.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn silent_connections_are_probed_within_seconds() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    client.api.clone().ping(Empty {}).await.unwrap();
    let port = format!(":{:04X}", server.grpc_port());
    wait_until("the keep-alive timer", WAIT_TIMEOUT, async || {
        let table = table();
        let mut connections = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        // For the server's end of the connection: the timer's kind, and hundredths of a second until it fires.
        let timer = connections.find(|fields| fields[1].ends_with(&port) && fields[3] == "01")?[5];
        let (kind, due) = timer.split_once(':')?;
        (kind == "02" && u64::from_str_radix(due, 16).is_ok_and(|due| due <= 500)).then_some(())
    })
    .await;
}

/// Returns this machine's TCP connections. Dual-stack sockets appear in the IPv6 table.
fn table() -> String {
    ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| std::fs::read_to_string(path).unwrap_or_default()).concat()
}

/// Returns the remote ports of the established connections to `port` on this machine. The kernel may list one twice
/// if its table changes during the read.
fn connections(port: u16) -> BTreeSet<u16> {
    let table = table();
    let port_of = |address: &str| u16::from_str_radix(address.rsplit(':').next().unwrap_or_default(), 16).ok();
    let established = |line: &str| -> Option<u16> {
        let mut fields = line.split_whitespace().skip(1);
        let (local, remote, state) = (fields.next()?, fields.next()?, fields.next()?);
        (state == "01" && port_of(local) == Some(port)).then(|| port_of(remote))?
    };
    table.lines().filter_map(established).collect()
}

#[tokio::test]
async fn w_09_topic_and_partition_come_back_verbatim() {
    let (_server, client) = connected().await;
    let sent = QueueMessage {
        topic: "topic".into(),
        partition: -7,
        partition_key: "key".into(),
        metadata: "metadata".into(),
        tags: [("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())].into(),
        ..message("w-09", "body")
    };
    client.fill_with([sent.clone()]).await;
    let received = client.take("w-09", 1).await.remove(0);
    let server_set = QueueMessage { attributes: None, policy: sent.policy.clone(), ..received };
    assert_eq!(server_set, sent);
}

#[tokio::test]
async fn q_01_a_client_id_is_mandatory() {
    let (_server, client) = connected().await;
    let sent = QueueMessage { client_id: String::new(), message_id: String::new(), ..message("q-01", "body") };
    let result = client.send(sent).await;
    assert!(result.is_error);
    assert_eq!(result.error, error_message(101));
    assert_eq!(result.sent_at, 0);
    assert_generated(&result.message_id);
}

fn assert_generated(id: &str) {
    assert_eq!(id.len(), 22, "{id}");
    assert!(id.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{id}");
}

async fn assert_rejected(client: &Client, rejected: QueueMessage, expected: &str) {
    let id = rejected.message_id.clone();
    let result = client.send(rejected.clone()).await;
    assert!(result.is_error, "{rejected:?} was accepted");
    assert_eq!(result.error, expected, "for {rejected:?}");
    assert_eq!((result.message_id, result.sent_at, result.expiration_at, result.delayed_to), (id, 0, 0, 0));
}

#[tokio::test]
async fn q_02_malformed_names_are_rejected() {
    let (_server, client) = connected().await;
    for name in ["", "a.", "a b", "a*", "a>", "*", ">", "a.*", "a.>"] {
        assert_rejected(&client, message(name, "body"), error_message(120)).await;
    }
}

#[tokio::test]
async fn q_03_a_message_has_metadata_or_a_body() {
    let (_server, client) = connected().await;
    let tags = [("tags".to_owned(), "do not count".to_owned())].into();
    assert_rejected(&client, QueueMessage { tags, ..message("q-03", "") }, error_message(110)).await;
    let result = client.send(QueueMessage { metadata: "enough".into(), ..message("q-03", "") }).await;
    assert!(!result.is_error, "{}", result.error);
}

#[tokio::test]
async fn q_04_expiration_has_bounds() {
    let (_server, client) = connected().await;
    for expiration_seconds in [-1, 366 * 24 * 3600 + 1] {
        let policy = QueueMessagePolicy { expiration_seconds, ..QueueMessagePolicy::default() };
        assert_rejected(&client, message_with("q-04", "body", policy), error_message(133)).await;
    }
}

#[tokio::test]
async fn q_05_the_receive_count_has_bounds() {
    let (_server, client) = connected().await;
    for max_receive_count in [-1, 1025] {
        let policy = QueueMessagePolicy { max_receive_count, ..QueueMessagePolicy::default() };
        assert_rejected(&client, message_with("q-05", "body", policy), error_message(134)).await;
    }
}

#[tokio::test]
async fn q_06_delay_has_bounds() {
    let (_server, client) = connected().await;
    for delay_seconds in [-1, 366 * 24 * 3600 + 1] {
        let policy = QueueMessagePolicy { delay_seconds, ..QueueMessagePolicy::default() };
        assert_rejected(&client, message_with("q-06", "body", policy), error_message(135)).await;
    }
}

/// Celery gives its results a TTL of a day, and does not look at the result of a send.
#[tokio::test]
async fn a_ttl_of_a_day_is_accepted_and_rejected_sends_are_logged_at_a_bounded_rate() {
    let (server, client) = connected().await;
    let with_ttl = |expiration_seconds| {
        message_with("results", "body", QueueMessagePolicy { expiration_seconds, ..QueueMessagePolicy::default() })
    };
    client.fill_with([with_ttl(24 * 3600)]).await;
    assert!(client.batch(vec![with_ttl(i32::MAX); 100]).await.have_errors);
    client.send(message("last", "")).await;
    let log = async || Some(server.log()).filter(|log| log.contains("neither metadata nor a body"));
    let log = kubemq_tests::wait_until("the last log line", kubemq_tests::wait::WAIT_TIMEOUT, log).await;
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("queue.maxExpirationSeconds")).collect();
    assert!(matches!(lines[..], [line] if line.contains(r#""channel":"results""#)), "{log}");
}

#[tokio::test]
async fn q_07_the_dead_letter_queue_needs_a_valid_name() {
    let (_server, client) = connected().await;
    for name in ["a b", "a.", ">"] {
        let policy = QueueMessagePolicy { max_receive_queue: name.into(), ..QueueMessagePolicy::default() };
        assert_rejected(&client, message_with("q-07", "body", policy), error_message(120)).await;
    }
}

#[tokio::test]
async fn q_08_expiration_is_validated_first() {
    let (_server, client) = connected().await;
    let policy =
        QueueMessagePolicy { expiration_seconds: -1, delay_seconds: -1, max_receive_count: -1, ..Default::default() };
    assert_rejected(&client, message_with("q-08", "body", policy.clone()), error_message(133)).await;
    let policy = QueueMessagePolicy { expiration_seconds: 0, ..policy };
    assert_rejected(&client, message_with("q-08", "body", policy.clone()), error_message(134)).await;
    let policy = QueueMessagePolicy { max_receive_count: 0, ..policy };
    assert_rejected(&client, message_with("q-08", "body", policy), error_message(135)).await;
}

#[tokio::test]
async fn q_09_a_valid_message_is_confirmed() {
    let (_server, client) = connected().await;
    for id in ["mine", ""] {
        let before = wall();
        let result = client.send(QueueMessage { message_id: id.into(), ..message("q-09", "body") }).await;
        assert!(!result.is_error, "{}", result.error);
        assert_eq!((result.error.as_str(), result.expiration_at, result.delayed_to), ("", 0, 0));
        assert!(result.sent_at >= before - SECOND && result.sent_at <= wall() + SECOND, "{}", result.sent_at);
        if id.is_empty() {
            assert_generated(&result.message_id);
        } else {
            assert_eq!(result.message_id, id);
        }
    }
}

#[tokio::test]
async fn q_10_due_times_are_reported() {
    let (_server, client) = connected().await;
    let policy = QueueMessagePolicy { expiration_seconds: 10, delay_seconds: 5, ..QueueMessagePolicy::default() };
    let before = wall();
    let result = client.send(message_with("q-10", "body", policy)).await;
    let after = wall();
    assert!(!result.is_error, "{}", result.error);
    let about = |at: i64, seconds: i64| at >= before + (seconds - 1) * SECOND && at <= after + (seconds + 1) * SECOND;
    assert!(about(result.delayed_to, 5), "{} is not 5 s after {before}", result.delayed_to);
    assert!(about(result.expiration_at, 15), "{} is not 15 s after {before}", result.expiration_at);
}

#[tokio::test]
async fn q_11_attributes_of_a_client_are_ignored() {
    let (_server, client) = connected().await;
    let forged = QueueMessageAttributes {
        timestamp: 1,
        sequence: 77,
        md5_of_body: "lie".into(),
        receive_count: 5,
        re_routed: true,
        re_routed_from_queue: "elsewhere".into(),
        expiration_at: 1,
        delayed_to: 1,
    };
    client.fill_with([QueueMessage { attributes: Some(forged), ..message("q-11", "body") }]).await;
    let received = client.take("q-11", 1).await;
    let actual = attributes(&received[0]);
    assert!(actual.timestamp > wall() - 600 * SECOND, "{actual:?}");
    let plain =
        QueueMessageAttributes { timestamp: actual.timestamp, sequence: 1, receive_count: 1, ..Default::default() };
    assert_eq!(actual, &plain);
}

#[tokio::test]
async fn q_12_names_with_empty_tokens_are_rejected() {
    let (_server, client) = connected().await;
    for name in ["a..b", ".a"] {
        assert_rejected(&client, message(name, "body"), "stan: invalid publish request").await;
    }
}

#[tokio::test]
async fn q_13_an_empty_batch_fails_the_call() {
    let (_server, mut client) = connected().await;
    let status = client.api.send_queue_messages_batch(QueueMessagesBatchRequest::default()).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unknown, "empty messages batch"));
}

async fn batch_with_a_bad_message(client: &Client, queue: &str) -> kubemq_proto::kubemq::QueueMessagesBatchResponse {
    let request = QueueMessagesBatchRequest {
        batch_id: "batch".into(),
        messages: vec![message(queue, "1"), message(queue, ""), message(queue, "3")],
    };
    client.api.clone().send_queue_messages_batch(request).await.unwrap().into_inner()
}

#[tokio::test]
async fn q_14_a_bad_message_does_not_affect_the_rest_of_its_batch() {
    let (_server, client) = connected().await;
    let response = batch_with_a_bad_message(&client, "q-14").await;
    assert_eq!(response.batch_id, "batch");
    let errors: Vec<&str> = response.results.iter().map(|result| result.error.as_str()).collect();
    assert_eq!(errors, ["", error_message(110), ""]);
    let flags: Vec<bool> = response.results.iter().map(|result| result.is_error).collect();
    assert_eq!(flags, [false, true, false]);
    assert_eq!(bodies(&client.take("q-14", 2).await), ["1", "3"]);
    client.assert_empty("q-14").await;
}

#[tokio::test]
async fn q_15_a_bad_message_sets_the_batch_error_flag() {
    let (_server, client) = connected().await;
    let response = batch_with_a_bad_message(&client, "q-15").await;
    assert!(response.have_errors);
}

#[tokio::test]
async fn q_16_a_batch_keeps_its_order() {
    let (_server, client) = connected().await;
    let numbers: Vec<String> = (0..1000).map(|number: u32| number.to_string()).collect();
    client.fill("q-16", numbers.clone()).await;
    let received = client.take("q-16", 1000).await;
    assert_eq!(bodies(&received), numbers);
    assert_eq!(sequences(&received), (1..=1000).collect::<Vec<u64>>());
}

#[tokio::test]
async fn the_length_of_a_name_is_bounded() {
    let (_server, client) = connected().await;
    let longest = "n".repeat(256);
    client.fill(&longest, ["body"]).await;
    assert_eq!(bodies(&client.take(&longest, 1).await), ["body"]);

    let too_long = format!("{}; this name is too long: the limit is 256 bytes", error_message(120));
    assert_rejected(&client, message(&"n".repeat(257), "body"), &too_long).await;
    let policy = QueueMessagePolicy { max_receive_queue: "n".repeat(257), ..QueueMessagePolicy::default() };
    assert_rejected(&client, message_with("orders", "body", policy), &too_long).await;
}

#[tokio::test]
async fn white_space_and_control_bytes_count_as_space() {
    let (_server, client) = connected().await;
    for name in ["a\tb", "a\nb", "a\rb", "a\0b", "a\u{2003}b"] {
        assert_rejected(&client, message(name, "body"), error_message(120)).await;
    }
}

#[tokio::test]
async fn unstorable_dead_letter_queue_name_is_rejected() {
    let (_server, client) = connected().await;
    for name in ["a..b".to_owned(), ".a".to_owned()] {
        let policy = QueueMessagePolicy { max_receive_queue: name, ..QueueMessagePolicy::default() };
        assert_rejected(&client, message_with("dead-letter-name", "body", policy), error_message(120)).await;
    }
}

#[tokio::test]
async fn a_send_does_not_wait_for_anything_but_the_disk() {
    let (_server, client) = connected().await;
    let sends = async {
        for number in 0..50 {
            let result = client.send(message("quick", format!("{number}"))).await;
            assert!(!result.is_error, "{}", result.error);
        }
    };
    let (outcome, took) = timed(timeout(WAIT_TIMEOUT, sends)).await;
    outcome.unwrap();
    assert_soon(took);
}
