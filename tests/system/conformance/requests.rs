//! Commands and queries: one test per API rule, over the wire against the real binary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_proto::kubemq::request::RequestType::{self, Command, Query};
use kubemq_proto::kubemq::subscribe::SubscribeType::{self, Commands, Queries};
use kubemq_proto::kubemq::{Request, Response, Subscribe};
use kubemq_tests::client::{MANAGEMENT_CHANNEL, receive_request};
use kubemq_tests::errors::error_message;
use kubemq_tests::pubsub::{executed, request, subscribe};
use kubemq_tests::raw::unary_with_deadline;
use kubemq_tests::{Client, Options, assert_punctual, connected, connected_with, sleep, timed};
use prost::Message as _;
use tonic::Code;

const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// A request timeout in milliseconds that no test reaches.
const LONG_TIMEOUT_MS: i32 = 60_000;

async fn assert_rejected(client: &Client, request: Request, text: &str) {
    let status = client.send_request(request.clone()).await.expect_err(text);
    assert_eq!((status.code(), status.message()), (Code::Internal, text), "{request:?}");
}

async fn assert_subscription_rejected(client: &Client, subscribe: Subscribe, text: &str) {
    let rejected = match client.try_requests(subscribe.clone()).await {
        Ok(mut subscribed) => subscribed.try_next().await.map(drop),
        Err(status) => Err(status),
    };
    let status = rejected.expect_err(text);
    assert_eq!((status.code(), status.message()), (Code::Internal, text), "{subscribe:?}");
}

/// Each request type with its matching subscription type.
const KINDS: [(RequestType, SubscribeType); 2] = [(Command, Commands), (Query, Queries)];

#[tokio::test]
async fn c_01_a_request_has_a_type() {
    let (_server, client) = connected().await;
    for kind in [0, 3, -1] {
        let untyped = Request { request_type_data: kind, client_id: String::new(), ..request(Query, "", "", 0) };
        assert_rejected(&client, untyped, error_message(206)).await;
    }
}

#[tokio::test]
async fn c_02_a_requester_has_a_client_id() {
    let (_server, client) = connected().await;
    let without_id = Request { client_id: String::new(), ..request(Command, "", "", 0) };
    assert_rejected(&client, without_id, error_message(101)).await;
}

#[tokio::test]
async fn c_03_a_request_has_a_channel() {
    let (_server, client) = connected().await;
    let rows = [("", 102), ("a.", 119), ("a b", 108), ("a.*", 107), ("a.>", 107), ("a\nb", 108), ("a *.", 119)];
    for (channel, number) in rows {
        assert_rejected(&client, request(Query, channel, "", 0), error_message(number)).await;
    }
    // The reserved channel accepts only queries.
    assert_rejected(&client, request(Command, MANAGEMENT_CHANNEL, "b", LONG_TIMEOUT_MS), error_message(102)).await;
}

#[tokio::test]
async fn c_04_a_request_needs_a_positive_timeout() {
    let (_server, client) = connected().await;
    for timeout in [0, -1, i32::MIN] {
        assert_rejected(&client, request(Command, "c-04", "b", timeout), error_message(109)).await;
    }
}

#[tokio::test]
async fn c_05_timeout_is_validated_before_the_payload() {
    let (_server, client) = connected().await;
    assert_rejected(&client, request(Query, "c-05", "", 0), error_message(109)).await;
}

#[tokio::test]
async fn c_06_a_request_has_a_payload() {
    let (_server, client) = connected().await;
    assert_rejected(&client, request(Query, "c-06", "", 1000), error_message(115)).await;
}

#[tokio::test]
async fn c_07_a_cache_key_needs_a_ttl() {
    let (_server, client) = connected().await;
    for (kind, ttl) in [(Query, 0), (Command, 0), (Query, -1)] {
        let keyed = Request { cache_key: "k".into(), cache_ttl: ttl, ..request(kind, "c-07", "b", 1000) };
        assert_rejected(&client, keyed, error_message(116)).await;
    }
}

#[tokio::test]
async fn c_08_request_without_a_responder_times_out() {
    let (_server, client) = connected().await;
    for (kind, _) in KINDS {
        let send = async || assert_rejected(&client, request(kind, "c-08", "b", 1000), error_message(301)).await;
        assert_punctual(1.0, 0.2, send).await;
    }
}

#[tokio::test]
async fn c_09_request_without_a_response_times_out() {
    let (_server, client) = connected().await;
    let mut silent = client.requests(Commands, "c-09", "").await;
    let send = async || assert_rejected(&client, request(Command, "c-09", "b", 500), error_message(301)).await;
    assert_punctual(0.5, 0.2, send).await;
    assert_eq!(silent.next().await.channel, "c-09");
}

/// Returns a response with every field set.
fn full_response(request: &Request) -> Response {
    Response {
        metadata: "meta".into(),
        body: "body".into(),
        cache_hit: true,
        timestamp: 1_700_000_000,
        span: "span".into(),
        tags: [("k".to_owned(), "v".to_owned())].into(),
        ..executed(request)
    }
}

#[tokio::test]
async fn c_10_command_response_has_no_payload() {
    let (_server, client) = connected().await;
    let _responder = client.respond(Commands, "c-10", "", |request| full_response(&request)).await;
    let sent_request = request(Command, "c-10", "b", LONG_TIMEOUT_MS);
    let expected = Response {
        metadata: String::new(),
        body: "".into(),
        cache_hit: false,
        reply_channel: String::new(),
        ..full_response(&sent_request)
    };
    assert_eq!(client.send_request(sent_request).await.unwrap(), expected);
}

#[tokio::test]
async fn c_11_query_response_is_passed_through() {
    let (_server, client) = connected().await;
    let _responder = client.respond(Queries, "c-11", "", |request| full_response(&request)).await;
    let sent_request = request(Query, "c-11", "b", LONG_TIMEOUT_MS);
    let expected = Response { reply_channel: String::new(), ..full_response(&sent_request) };
    assert_eq!(client.send_request(sent_request).await.unwrap(), expected);
}

#[tokio::test]
async fn c_12_a_responder_may_set_cache_hit() {
    let (_server, client) = connected().await;
    let handler = |request: Request| Response { cache_hit: request.metadata == "hit", ..executed(&request) };
    let _responder = client.respond(Queries, "c-12", "", handler).await;
    for (metadata, hit) in [("hit", true), ("miss", false)] {
        let sent_request = Request { metadata: metadata.into(), ..request(Query, "c-12", "b", LONG_TIMEOUT_MS) };
        assert_eq!(client.send_request(sent_request).await.unwrap().cache_hit, hit);
    }
}

#[tokio::test]
async fn response_without_a_timestamp_gets_one() {
    let (_server, client) = connected().await;
    let _responder = client.respond(Commands, "time", "", |request| executed(&request)).await;
    let before = kubemq_tests::wait::wall();
    let response = client.send_request(request(Command, "time", "b", LONG_TIMEOUT_MS)).await.unwrap();
    assert!((before..=kubemq_tests::wait::wall()).contains(&response.timestamp), "{response:?}");
}

#[tokio::test]
async fn c_13_not_executed_is_a_normal_response() {
    let (_server, client) = connected().await;
    let response = |request: Request| Response { executed: false, error: "boom".into(), ..executed(&request) };
    for (kind, subscribe) in KINDS {
        let _responder = client.respond(subscribe, "c-13", "", response).await;
        let response = client.send_request(request(kind, "c-13", "b", LONG_TIMEOUT_MS)).await.unwrap();
        assert_eq!((response.executed, response.error.as_str()), (false, "boom"));
    }
}

#[tokio::test]
async fn c_14_a_responder_gets_the_request_as_it_was_sent() {
    let (_server, client) = connected().await;
    let mut subscription = client.requests(Queries, "c-14", "").await;
    let sent = Request {
        metadata: "meta".into(),
        reply_channel: "mine".into(),
        cache_key: "k".into(),
        cache_ttl: 7,
        span: "span".into(),
        tags: [("k".to_owned(), "v".to_owned())].into(),
        ..request(Query, "c-14", "body", 200)
    };
    let without_id = Request { request_id: String::new(), cache_key: "other".into(), ..sent.clone() };
    // No response is sent: this test checks only the delivered requests.
    assert_rejected(&client, sent.clone(), error_message(301)).await;
    assert_rejected(&client, without_id, error_message(301)).await;
    let (first, second) = (subscription.next().await, subscription.next().await);
    assert!(!first.reply_channel.is_empty() && first.reply_channel != "mine", "{first:?}");
    assert_ne!(first.reply_channel, second.reply_channel);
    assert_eq!(second.request_id.len(), 22, "{second:?}");
    assert_eq!(Request { reply_channel: "mine".into(), ..first }, sent);
}

#[tokio::test]
async fn c_15_other_subscribe_types_are_rejected() {
    let (_server, client) = connected().await;
    for kind in [SubscribeType::Undefined, SubscribeType::Events, SubscribeType::EventsStore] {
        assert_subscription_rejected(&client, subscribe(kind, "c-15", ""), error_message(207)).await;
        let without_id = Subscribe { client_id: String::new(), ..subscribe(kind, "", "") };
        assert_subscription_rejected(&client, without_id, error_message(207)).await;
    }
}

#[tokio::test]
async fn c_16_a_responder_has_a_client_id_and_a_channel() {
    let (_server, client) = connected().await;
    for (_, kind) in KINDS {
        let without_id = Subscribe { client_id: String::new(), ..subscribe(kind, "", "") };
        assert_subscription_rejected(&client, without_id, error_message(101)).await;
        for (channel, number) in [("", 102), (MANAGEMENT_CHANNEL, 102), ("a.", 119), ("a b", 108)] {
            assert_subscription_rejected(&client, subscribe(kind, channel, ""), error_message(number)).await;
        }
        assert_subscription_rejected(&client, subscribe(kind, "a..b", ""), "nats: invalid subject").await;
        assert_subscription_rejected(&client, subscribe(kind, "a", "g 1"), "nats: invalid queue name").await;
    }
}

#[tokio::test]
async fn c_17_responders_use_wildcards() {
    let (_server, client) = connected().await;
    let handler = |request: Request| Response { metadata: request.channel.clone(), ..executed(&request) };
    let _responder = client.respond(Queries, "c-17.>", "", handler).await;
    assert_eq!(client.send_request(request(Query, "c-17.b", "b", LONG_TIMEOUT_MS)).await.unwrap().metadata, "c-17.b");
    assert_rejected(&client, request(Query, "c-17", "b", 300), error_message(301)).await;
}

/// Returns a counter and a handler that increments it and responds with `name`.
fn counting(name: &'static str) -> (Arc<AtomicU32>, impl FnMut(Request) -> Response + Send + 'static) {
    let count = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&count);
    let handler = move |request: Request| {
        counted.fetch_add(1, Ordering::Relaxed);
        Response { metadata: name.into(), ..executed(&request) }
    };
    (count, handler)
}

#[tokio::test]
async fn c_18_group_members_share_requests() {
    let (_server, client) = connected().await;
    let mut counters = Vec::new();
    let mut members = Vec::new();
    for name in ["1", "2", "3"] {
        let (count, handler) = counting(name);
        counters.push(count);
        members.push(client.respond(Queries, "c-18", "g", handler).await);
    }
    for _ in 0..200 {
        assert!(client.send_request(request(Query, "c-18", "b", LONG_TIMEOUT_MS)).await.unwrap().executed);
    }
    let counts: Vec<u32> = counters.iter().map(|count| count.load(Ordering::Relaxed)).collect();
    assert_eq!(counts.iter().sum::<u32>(), 200);
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}

#[tokio::test]
async fn c_19_without_a_group_all_get_the_request_and_the_first_response_wins() {
    let (_server, client) = connected().await;
    let mut silent = client.requests(Queries, "c-19", "").await;
    let mut other_group = client.requests(Queries, "c-19", "g").await;
    let (_, handler) = counting("quick");
    let _quick = client.respond(Queries, "c-19", "", handler).await;
    let sent_request = request(Query, "c-19", "b", LONG_TIMEOUT_MS);
    assert_eq!(client.send_request(sent_request.clone()).await.unwrap().metadata, "quick");
    for late in [silent.next().await, other_group.next().await] {
        assert_eq!(late.request_id, sent_request.request_id);
        client.send_response(executed(&late)).await.unwrap();
    }
}

#[tokio::test]
async fn c_20_commands_and_queries_do_not_mix() {
    let (_server, client) = connected().await;
    let mut queries = client.requests(Queries, "c-20", "").await;
    let mut events = client.events("c-20", "").await;
    assert_rejected(&client, request(Command, "c-20", "b", 300), error_message(301)).await;
    queries.assert_silent(QUIET_PERIOD).await;
    events.assert_silent(QUIET_PERIOD).await;
}

#[tokio::test]
async fn c_21_a_response_is_validated() {
    let (_server, client) = connected().await;
    let response = |client: &str, reply: &str, id: &str| Response {
        client_id: client.into(),
        reply_channel: reply.into(),
        request_id: id.into(),
        ..Response::default()
    };
    let rows = [
        (response("", "", ""), 101),
        (response("c", "", ""), 102),
        (response("c", "a.", ""), 119),
        (response("c", "a b", ""), 108),
        (response("c", "a.*", ""), 107),
        (response("c", "a", ""), 117),
    ];
    for (response, number) in rows {
        let status = client.send_response(response.clone()).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Internal, error_message(number)), "{response:?}");
    }
}

#[tokio::test]
async fn c_22_response_without_a_waiting_requester_is_accepted() {
    let (_server, client) = connected().await;
    for token in ["_INBOX.nobody", "a", "_EVENTS_.x"] {
        let unknown = Request { reply_channel: token.into(), ..request(Query, "c-22", "b", LONG_TIMEOUT_MS) };
        client.send_response(executed(&unknown)).await.unwrap();
    }
}

#[tokio::test]
async fn c_23_a_second_response_is_ignored() {
    let (_server, client) = connected().await;
    let mut subscription = client.requests(Queries, "c-23", "").await;
    let responding = async {
        let request = subscription.next().await;
        for metadata in ["first", "second"] {
            client.send_response(Response { metadata: metadata.into(), ..executed(&request) }).await.unwrap();
        }
    };
    let (response, ()) = tokio::join!(client.send_request(request(Query, "c-23", "b", LONG_TIMEOUT_MS)), responding);
    assert_eq!(response.unwrap().metadata, "first");
}

#[tokio::test]
async fn c_24_responses_are_routed_by_reply_channel_only() {
    let (_server, client) = connected().await;
    let handler = |request: Request| Response { request_id: "wrong".into(), ..executed(&request) };
    let _responder = client.respond(Commands, "c-24", "", handler).await;
    assert_eq!(client.send_request(request(Command, "c-24", "b", LONG_TIMEOUT_MS)).await.unwrap().request_id, "wrong");
}

#[tokio::test]
async fn c_25_a_response_is_not_delivered_as_an_event() {
    let (_server, client) = connected().await;
    let mut events = client.events("x", "").await;
    let mut all = client.events("_EVENTS_.>", "").await;
    let forged = Request { reply_channel: "_EVENTS_.x".into(), ..request(Query, "c-25", "b", LONG_TIMEOUT_MS) };
    client.send_response(full_response(&forged)).await.unwrap();
    events.assert_silent(QUIET_PERIOD).await;
    all.assert_silent(QUIET_PERIOD).await;
}

fn keyed(channel: &str, key: &str, seconds: i32) -> Request {
    Request { cache_key: key.into(), cache_ttl: seconds, ..request(Query, channel, "b", LONG_TIMEOUT_MS) }
}

#[tokio::test]
async fn c_26_without_a_cache_every_query_reaches_a_responder() {
    let (_server, client) = connected_with(Options::of(&["queries.cacheSize=0"])).await;
    let (count, handler) = counting("r");
    let _responder = client.respond(Queries, "c-26", "", handler).await;
    for _ in 0..2 {
        assert!(!client.send_request(keyed("c-26", "k", 60)).await.unwrap().cache_hit);
    }
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn c_27_a_response_is_cached_for_its_ttl() {
    let (_server, client) = connected().await;
    let (count, handler) = counting("r");
    let _responder = client.respond(Queries, "c-27", "", handler).await;
    // On a busy machine, seconds can pass between the two queries.
    let (first, second) = (keyed("c-27", "k", 10), keyed("c-27", "k", 10));
    let uncached = client.send_request(first.clone()).await.unwrap();
    assert_eq!((uncached.cache_hit, uncached.request_id.as_str()), (false, first.request_id.as_str()));
    let cached = client.send_request(second.clone()).await.unwrap();
    assert_eq!(cached, Response { cache_hit: true, request_id: second.request_id, ..uncached });
    assert_eq!(count.load(Ordering::Relaxed), 1);
    sleep(Duration::from_secs(11)).await;
    assert!(!client.send_request(keyed("c-27", "k", 10)).await.unwrap().cache_hit);
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn only_executed_queries_are_cached_per_channel_and_key() {
    let (_server, client) = connected().await;
    let handler = |request: Request| Response { executed: request.metadata.is_empty(), ..executed(&request) };
    let _responders = [
        client.respond(Queries, "kept", "", handler).await,
        client.respond(Queries, "kept-elsewhere", "", handler).await,
        client.respond(Commands, "kept", "", handler).await,
    ];
    let hit = async |request: Request| client.send_request(request).await.unwrap().cache_hit;
    let failing = Request { metadata: "fail".into(), ..keyed("kept", "k", 60) };
    assert!(!hit(failing).await && !hit(keyed("kept", "k", 60)).await, "a failure must not be cached");
    assert!(hit(keyed("kept", "k", 60)).await);
    assert!(!hit(keyed("kept", "other", 60)).await);
    assert!(!hit(keyed("kept-elsewhere", "k", 60)).await);
    assert!(!hit(request(Query, "kept", "b", LONG_TIMEOUT_MS)).await, "a query without a key must bypass the cache");
    let command = Request { request_type_data: Command.into(), ..keyed("kept", "k", 60) };
    assert!(!hit(command).await);
}

#[tokio::test]
async fn c_28_a_thousand_concurrent_queries_get_responses() {
    let (_server, client) = connected().await;
    let response = |request: Request| Response { body: request.body.clone(), ..executed(&request) };
    let _responder = client.respond(Queries, "c-28", "", response).await;
    let send = async |number: usize| {
        let response = client.send_request(request(Query, "c-28", number.to_string(), LONG_TIMEOUT_MS)).await;
        assert_eq!(response.unwrap().body, number.to_string());
    };
    let sending: FuturesUnordered<_> = (0..1000).map(send).collect();
    assert_eq!(sending.count().await, 1000);
}

#[tokio::test]
async fn shorter_grpc_deadline_ends_the_request() {
    let (_server, client) = connected().await;
    let mut subscription = client.requests(Commands, "deadline", "").await;
    let mut call = tonic::Request::new(request(Command, "deadline", "b", LONG_TIMEOUT_MS));
    call.set_timeout(Duration::from_millis(300));
    // Either the client's timer or the server's ends the call, whichever fires first.
    let status = client.api.clone().send_request(call).await.unwrap_err();
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status}");
    client.send_response(executed(&subscription.next().await)).await.unwrap();
}

/// Left to itself, the gRPC library reports a cancelled call, which SDKs mistake for a lost server.
#[tokio::test]
async fn server_reports_deadline_exceeded() {
    let (server, client) = connected().await;
    let sent_request = request(Command, "grpc-timeout", "b", LONG_TIMEOUT_MS).encode_to_vec();
    let status = unary_with_deadline(&server.grpc(), "/kubemq.kubemq/SendRequest", &sent_request, "300m").await;
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status}");
    // Such an error would lose messages, so a receive call that waits as long as its deadline responds before it.
    let mut receive = tonic::Request::new(receive_request("grpc-timeout", 1, 3));
    receive.set_timeout(Duration::from_secs(3));
    let response =
        client.api.clone().receive_queue_messages(receive).await.expect("a response before the timeout").into_inner();
    assert!(!response.is_error && response.messages.is_empty(), "{response:?}");
}

#[tokio::test]
async fn requests_beyond_the_pending_limit_are_rejected() {
    let (server, client) = connected_with(Options::of(&["limits.pendingRequests=3"])).await;
    let mut subscription = client.requests(Commands, "full", "").await;
    let waiting: Vec<_> = (0..3).map(|_| client.send_request(request(Command, "full", "b", LONG_TIMEOUT_MS))).collect();
    let rejection = async {
        let waiting = subscription.take(3).await;
        let status = client.send_request(request(Command, "full", "b", LONG_TIMEOUT_MS)).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        assert_eq!(server.metric("kubemq_errors_count"), 1.0);
        for request in waiting {
            client.send_response(executed(&request)).await.unwrap();
        }
    };
    let (responses, ()) = tokio::join!(futures_util::future::join_all(waiting), rejection);
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    assert_rejected(&client, request(Command, "full", "b", 100), error_message(301)).await;
}

#[tokio::test]
async fn request_too_large_to_deliver_fails_immediately() {
    let (_server, client) = connected().await;
    let mut subscription = client.requests(Commands, "large", "").await;
    let large = request(Command, "large", vec![0; 104_857_600 - 100], LONG_TIMEOUT_MS);
    let (response, took) = timed(Box::pin(client.send_request(large))).await;
    assert_eq!(response.unwrap_err().message(), error_message(301));
    assert!(took < Duration::from_secs(30));
    subscription.assert_silent(QUIET_PERIOD).await;
}
