//! Guarantee: an unauthenticated caller gets nothing, and an authenticated one gets only what it is authorized for.
//! Covers the rules in the specification's security section.

use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{
    Empty, Event, QueueMessage, QueueMessagePolicy, QueuesDownstreamRequest, QueuesDownstreamRequestType, Request,
    Response, Subscribe,
};
use kubemq_tests::client::{CLIENT_ID, message, message_with, receive_request};
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::{SecurityFiles, with_token};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, get, settle, wait_until};
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tonic::Code;

/// Starts a server with TLS but without tokens. It requires client certificates if the files include any.
async fn with_tls(files: &SecurityFiles) -> Server {
    Server::start_with(files.options(&["authentication.enable=false"])).await
}

#[tokio::test]
async fn s58_every_port_accepts_only_tls() {
    let files = SecurityFiles::create(&[]);
    let server = with_tls(&files).await;
    let client = files.connect(&server, None).await.unwrap();
    client.fill("q", ["1"]).await;
    for (address, path) in [(server.rest(), "/"), (server.http(), "/metrics"), (server.http(), "/health")] {
        let encrypted = format!("https://{address}{path}");
        assert_eq!(files.curl(&[&encrypted]).await.0, 200, "{address}");
        assert_eq!(files.curl(&["--http1.1", &encrypted]).await.0, 200, "{address}");
        assert_eq!(files.curl(&[&format!("http://{address}{path}")]).await.0, 0, "{address} in plain text");
        assert_eq!(files.curl(&["--tls-max", "1.1", &encrypted]).await.0, 0, "{address} with TLS 1.1");
    }
    // Rule a_06.
    let is_rejected = match Client::try_connect(&server.grpc()).await {
        Err(_) => true,
        Ok(plain) => plain.api.clone().ping(Empty {}).await.is_err(),
    };
    assert!(is_rejected, "gRPC in plain text");
}

#[tokio::test]
async fn s59_clients_need_a_certificate_if_a_ca_is_configured() {
    let files = SecurityFiles::create(&[CLIENT_ID]);
    let server = with_tls(&files).await;
    files.connect(&server, Some(CLIENT_ID)).await.unwrap().fill("q", ["1"]).await;
    // Rule a_07.
    let anonymous = files.connect(&server, None).await;
    let rejected = match anonymous {
        Err(_) => true,
        // With TLS 1.3, the client learns of the rejection only after its side of the handshake has completed.
        Ok(client) => client.api.clone().ping(Empty {}).await.is_err(),
    };
    assert!(rejected, "a client without a certificate was served");
    let [rest, http] = [server.rest(), server.http()].map(|address| format!("https://{address}"));
    let certificate_arguments = ["--cert", "C.pem", "--key", "C.key"];
    assert_eq!(files.curl(&[&rest]).await.0, 0);
    assert_eq!(files.curl(&[&certificate_arguments[..], &[&rest]].concat()).await.0, 200);
    assert_eq!(files.curl(&[&format!("{http}/health")]).await.0, 200);
    assert_eq!(files.curl(&[&format!("{http}/metrics")]).await.0, 401);
    assert_eq!(files.curl(&[&certificate_arguments[..], &[&format!("{http}/metrics")]].concat()).await.0, 200);
}

#[tokio::test]
async fn certificate_without_a_key_fails_startup() {
    let files = SecurityFiles::create(&[]);
    let certificate = format!("security.cert.filename={}", files.path("server.pem").display());
    let failure = Server::expect_startup_failure(Options::of(&[&certificate])).await;
    assert_eq!(failure.status.code(), Some(1));
    assert!(failure.output.contains("a certificate is configured without its private key"), "{}", failure.output);
}

#[tokio::test]
async fn certificate_is_reloaded_without_dropping_connections() {
    let files = SecurityFiles::create(&[]);
    let server = with_tls(&files).await;
    let client = files.connect(&server, None).await.unwrap();
    client.fill("q", ["1"]).await;
    let address = format!("https://{}/health", server.http());
    let served_certificate = async || {
        let (_, printed) = files.curl(&["--write-out", "%{certs}\n%{http_code}", &address]).await;
        printed.lines().filter(|line| line.starts_with("Serial") || line.contains("BEGIN")).collect::<String>()
            + &printed
    };
    let before = served_certificate().await;
    files.run(&["tls", "create", "--directory", "."]);
    wait_until("the new certificate", WAIT_TIMEOUT * 2, async || (served_certificate().await != before).then_some(()))
        .await;
    client.fill("q", ["2"]).await;
    assert_eq!(client.take("q", 2).await.len(), 2, "the existing connection must keep working");
}

#[tokio::test]
async fn stalled_tls_handshake_times_out() {
    let files = SecurityFiles::create(&[]);
    let server = with_tls(&files).await;
    let address = server.grpc().parse().unwrap();
    let mut silent = tokio::net::TcpSocket::new_v4().unwrap().connect(address).await.unwrap();
    let ended = kubemq_tests::wait::timeout(WAIT_TIMEOUT, silent.read(&mut [0; 16])).await.unwrap();
    assert!(ended.is_err() || ended.is_ok_and(|read| read == 0));
}

#[tokio::test]
async fn s60_to_s63_calls_need_a_token() {
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(files.options(&[])).await;
    let rest = format!("https://{}/ping", server.rest());
    let ping_with = async |header: &str| {
        let (status, text) = files.curl(&["--header", header, &rest]).await;
        let response: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        (status, response["message"].as_str().unwrap_or_default().to_owned())
    };
    let token = files.token("orders");
    assert_eq!(ping_with("X: y").await, (401, "invalid authentication header".to_owned()));
    assert_eq!(
        ping_with(&format!("Authorization: Basic {token}")).await,
        (401, "invalid authentication header".to_owned())
    );
    let (status, printed) = ping_with("Authorization: Bearer x").await;
    assert_eq!(status, 401);
    assert!(printed.starts_with("Error 421: authentication verification failed, "), "{printed}");
    for header_line in [format!("Authorization: Bearer {token}"), format!("Authorization: {token}")] {
        assert_eq!(ping_with(&header_line).await, (200, "OK".to_owned()));
    }

    let client = files.connect(&server, None).await.unwrap();
    let mut api = client.api.clone();
    api.ping(Empty {}).await.unwrap();
    // Load balancers check health without a token: an empty request gets the response "serving".
    let path = "/grpc.health.v1.Health/Check".parse().unwrap();
    let mut health = tonic::client::Grpc::new(client.channel().clone());
    health.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<Empty, kubemq_proto::kubemq::Subscribe>::default();
    let response = health.unary(tonic::Request::new(Empty {}), path, codec).await.unwrap().into_inner();
    assert_eq!(response.subscribe_type_data, 1);
    let sent = message("q", "1");
    let rejected = api.send_queue_message(sent.clone()).await.unwrap_err();
    assert_eq!((rejected.code(), rejected.message()), (Code::Unauthenticated, "Authorization token is not supplied"));
    let rejected = api.send_queue_message(with_token("x", sent.clone())).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unauthenticated);
    assert!(rejected.message().starts_with("Error 421: authentication verification failed, "), "{rejected}");
    let orders = QueueMessage { client_id: "orders".into(), ..sent.clone() };
    for token in [token.clone(), format!("Bearer {token}")] {
        let result = api.send_queue_message(with_token(&token, orders.clone())).await.unwrap().into_inner();
        assert!(!result.is_error, "{result:?}");
    }
    let metrics = format!("https://{}/metrics", server.http());
    assert_eq!(files.curl(&[&metrics]).await.0, 401);
    let (status, text) = files.curl(&["--header", &format!("Authorization: Bearer {token}"), &metrics]).await;
    assert_eq!(status, 200);
    let counted = text.lines().find_map(|line| line.strip_prefix("kubemq_refused_callers_total "));
    assert!(counted.unwrap().parse::<f64>().unwrap() >= 6.0, "{counted:?}");
    assert!(!server.log().contains(&token), "a token is in the log");
}

#[tokio::test]
async fn stream_ends_when_its_token_expires() {
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(files.options(&[])).await;
    let token = files.run(&["token", "create", "orders", "--ttl", "1s", "--config", "server.yaml"]);
    let client = files.connect(&server, None).await.unwrap();
    let subscribe = kubemq_tests::pubsub::subscribe(SubscribeType::Events, "news", "");
    let subscribe = Subscribe { client_id: "orders".into(), ..subscribe };
    let mut events = client.api.clone().subscribe_to_events(with_token(&token, subscribe)).await.unwrap().into_inner();
    // The server allows one minute of clock skew.
    let ended = kubemq_tests::wait::timeout(Duration::from_secs(90), events.message()).await.unwrap().unwrap_err();
    assert_eq!(ended.code(), Code::Unauthenticated, "{ended}");
}

const POLICY: &str = r#"[
    {"ClientID": "orders", "Channel": "orders", "Queues": true, "Read": true, "Write": true},
    {"ClientID": "orders", "Channel": "news\\..*", "Events": true, "EventsStore": true, "Write": true},
    {"ClientID": "reader", "Channel": "news\\.(a|>)", "Events": true, "Read": true},
    {"ClientID": "answers", "Channel": "prices", "Queries": true, "Read": true},
    {"ClientID": "asks", "Channel": "prices", "Queries": true, "Write": true}
]"#;

/// Starts a server with a policy that trusts the client ids that clients send.
async fn under_policy() -> (Server, Client) {
    let options = Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_POLICY_DATA={POLICY}")]);
    connected_with(options).await
}

const DENIED: &str = "Error 412: access denied to resource";

#[tokio::test]
async fn s67_policy_controls_access_to_queues() {
    let (server, client) = under_policy().await;
    let as_client = |client: &str, message: QueueMessage| QueueMessage { client_id: client.into(), ..message };
    let sent = client.send(as_client("orders", message("orders", "1"))).await;
    assert!(!sent.is_error, "{sent:?}");
    let other = client.send(as_client("billing", message("orders", "2"))).await;
    assert_eq!(other.error, DENIED);
    // The policy also applies to a message's dead-letter queue.
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".into(), ..Default::default() };
    let dead = client.send(as_client("orders", message_with("orders", "3", policy))).await;
    assert_eq!(dead.error, DENIED);
    let received = client.receive_with(receive_request("orders", 1, 1)).await;
    assert_eq!(received.error, DENIED, "the policy grants the default test client nothing");

    // Rule a_05.
    let mut stream = client.downstream().await;
    let response = stream.get(get("orders", 1, 1)).await;
    assert_eq!((response.is_error, response.error.as_str()), (true, DENIED));
    let mine = QueuesDownstreamRequest { client_id: "orders".into(), ..get("orders", 1, 1000) };
    let response = stream.get(mine).await;
    assert_eq!(response.messages.len(), 1, "{response:?}");
    let requeue = QueuesDownstreamRequest {
        client_id: "orders".into(),
        re_queue_channel: "elsewhere".into(),
        ..settle(QueuesDownstreamRequestType::ReQueueAll, &response.transaction_id)
    };
    assert_eq!(stream.round_trip(requeue).await.error, DENIED);
    let rest = Rest::new(server.rest());
    let body = json!({"ClientID": "billing", "Channel": "orders", "WaitTimeSeconds": 1});
    assert_eq!(rest.post("/queue/ack_all", &body).await.data()["Error"], DENIED);
}

#[tokio::test]
async fn s69_policy_controls_access_to_events_and_requests() {
    let (_server, client) = under_policy().await;
    let mut api = client.api.clone();
    let event = |channel: &str| Event { client_id: "orders".into(), ..event(channel, "1") };
    // Rule a_04.
    let rejected = api.send_event(event("weather")).await.unwrap_err();
    assert_eq!((rejected.code(), rejected.message()), (Code::PermissionDenied, DENIED));
    let subscription = |client: &str, kind, channel: &str| Subscribe {
        client_id: client.into(),
        ..kubemq_tests::pubsub::subscribe(kind, channel, "")
    };
    let mut news = api.subscribe_to_events(subscription("reader", SubscribeType::Events, "news.>")).await.unwrap();
    // A wildcard subscriber receives only the matching channels that it may read.
    for channel in ["news.b", "news.a"] {
        assert!(api.send_event(event(channel)).await.unwrap().into_inner().sent);
    }
    let first = kubemq_tests::wait::timeout(WAIT_TIMEOUT, news.get_mut().message()).await.unwrap().unwrap().unwrap();
    assert_eq!(first.channel, "news.a");
    let denied = api.subscribe_to_events(subscription("orders", SubscribeType::Events, "news.a")).await;
    let denied = match denied {
        Err(status) => status,
        Ok(stream) => stream.into_inner().message().await.unwrap_err(),
    };
    assert_eq!(denied.message(), DENIED);

    let incoming = subscription("answers", SubscribeType::Queries, "prices");
    let mut queries = api.subscribe_to_requests(incoming).await.unwrap().into_inner();
    let mut requester = api.clone();
    let query = Request { client_id: "asks".into(), ..request(RequestType::Query, "prices", "espresso", 10_000) };
    let (response, ()) = tokio::join!(requester.send_request(query), async {
        let incoming = queries.message().await.unwrap().unwrap();
        let response = Response { client_id: "answers".into(), ..executed(&incoming) };
        api.send_response(response).await.unwrap();
    });
    assert!(response.unwrap().into_inner().executed);
}
