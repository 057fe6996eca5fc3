//! Guarantee: a send that its sender has given up on while it waited for a rate is never executed, and operators see which
//! quota throttles which client.

use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, QueueMessage, QueuesUpstreamRequest};
use kubemq_tests::api::Api;
use kubemq_tests::client::{CLIENT_ID, bodies};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::{Client, Server, message};
use serde_json::{Value, json};
use tonic::transport::Endpoint;

const SHOP: &str = "/quotas/shop";
const TOO_FAST: &str = "quota exceeded: shop (maxSendRate)";
const UNLIMITED: u64 = 1_000_000_000;

async fn set_rate(api: &Api, rate: u64) {
    api.ok("PUT", SHOP, &json!({"spec": {"clients": [CLIENT_ID], "maxSendRate": rate}})).await;
}

/// Allows one message per second, and uses that up for some time.
async fn use_up(api: &Api, client: &Client, seconds: usize) {
    set_rate(api, 1).await;
    assert!(!client.batch(vec![message("import", "row"); seconds]).await.have_errors);
}

async fn wait_until_throttled(api: &Api) -> Value {
    api.get_when(SHOP, |quota| quota["status"]["throttled"].is_array()).await["status"]["throttled"].clone()
}

fn streamed(message: QueueMessage) -> QueuesUpstreamRequest {
    QueuesUpstreamRequest { request_id: "r".to_owned(), messages: vec![message] }
}

fn with_deadline<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(Duration::from_secs(100));
    request
}

fn stored(body: &'static str) -> Event {
    Event { store: true, ..event("stored", body) }
}

#[tokio::test]
async fn a_send_that_is_canceled_or_would_time_out_is_never_executed() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let rest = Rest::new(server.rest());
    let client = Client::connect(&server.grpc()).await;
    let mut commands = client.requests(SubscribeType::Commands, "charge", "").await;
    let mut events = client.events("live", "").await;
    use_up(&api, &client, 1000).await;

    let body = json!({"ClientID": CLIENT_ID, "Channel": "q", "Metadata": "canceled"});
    let canceled = rest.begin("POST", "/queue/send", &[("Content-Type", "application/json")], &body.to_string()).await;
    tokio::select! {
        result = client.send(message("q", "canceled")) => panic!("it did not wait: {result:?}"),
        throttled = wait_until_throttled(&api) => assert_eq!(throttled[0]["rejected"], false),
    }
    drop(canceled);

    for kind in [RequestType::Command, RequestType::Query] {
        assert_eq!(client.send_request(request(kind, "charge", "late", 2000)).await.unwrap_err().message(), TOO_FAST);
    }
    let command =
        json!({"RequestTypeData": 1, "ClientID": CLIENT_ID, "Channel": "charge", "Metadata": "late", "Timeout": 2000});
    assert_eq!(rest.post("/send/request", &command).await.rejection(), (400, TOO_FAST.to_owned()));

    let mut grpc = client.api.clone();
    assert_eq!(grpc.send_queue_message(with_deadline(message("q", "late"))).await.unwrap().get_ref().error, TOO_FAST);
    assert_eq!(grpc.send_event(with_deadline(stored("late"))).await.unwrap().get_ref().error, TOO_FAST);
    assert_eq!(grpc.send_event(with_deadline(event("live", "late"))).await.unwrap_err().message(), TOO_FAST);

    let mut upstream = client.upstream().await;
    let mut event_stream = client.events_stream().await;
    assert_eq!(upstream.round_trip(streamed(message("q", "late"))).await.results[0].error, TOO_FAST);
    assert_eq!(event_stream.round_trip(stored("late")).await.error, TOO_FAST);
    // Its sender waits for no result, so it is only delayed.
    event_stream.send(event("live", "delayed")).await;

    // These pass after all sends that still wait.
    set_rate(&api, UNLIMITED).await;
    assert_eq!(events.next().await.body, "delayed");
    assert_eq!(upstream.round_trip(streamed(message("q", "streamed"))).await.results[0].error, "");
    assert!(event_stream.round_trip(stored("last")).await.sent);
    assert_eq!(client.send(message("q", "last")).await.error, "");
    assert_eq!(bodies(&client.take("q", 2).await), ["streamed", "last"]);
    assert_eq!(api.get("/channels/events_store/stored").await["lastSequence"], 1);

    let responding = async {
        let command = commands.next().await;
        assert_eq!(command.body, "last");
        client.send_response(executed(&command)).await.unwrap();
    };
    tokio::join!(client.send_request(request(RequestType::Command, "charge", "last", 50_000)), responding).0.unwrap();
}

#[tokio::test]
async fn the_wait_for_a_rate_is_taken_from_the_timeout_of_a_command() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let mut commands = client.requests(SubscribeType::Commands, "charge", "").await;
    use_up(&api, &client, 100).await;

    let responding = async {
        wait_until_throttled(&api).await;
        set_rate(&api, UNLIMITED).await;

        let command = commands.next().await;
        assert!((100_000..200_000).contains(&command.timeout), "{command:?}");
        client.send_response(executed(&command)).await.unwrap();
    };
    tokio::join!(client.send_request(request(RequestType::Command, "charge", "x", 200_000)), responding).0.unwrap();
}

/// Sends messages on a stream without waiting for their results. Returns the errors.
async fn send_pipelined(client: &Client, queue: &str, count: usize) -> Vec<String> {
    let mut stream = client.upstream().await;
    for _ in 0..count {
        stream.send(streamed(message(queue, "x"))).await;
    }

    let mut errors = Vec::new();
    for _ in 0..count {
        errors.push(stream.next().await.results.remove(0).error);
    }
    errors.retain(|error| !error.is_empty());
    errors
}

#[tokio::test]
async fn a_stream_rejects_only_the_requests_that_its_sdk_would_give_up_on() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let go = Client::connect(&server.grpc()).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap();
    let python = Client::from_channel(endpoint.user_agent("grpc-python/1.68.0").unwrap().connect().await.unwrap());
    set_rate(&api, 10).await;

    // Each would wait only 100 ms for the one before it, but the last one 30 seconds in all.
    let errors = send_pipelined(&python, "python", 300).await;
    assert!(!errors.is_empty() && errors.iter().all(|error| error == TOO_FAST), "{errors:?}");
    assert_eq!(api.get("/channels/queues/python").await["ready"], 300 - errors.len());

    assert_eq!(send_pipelined(&go, "go", 25).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_tells_which_quota_throttles_which_client() {
    let cluster = Cluster::start().await;
    let gateway = &cluster.nodes[0];
    let other = &cluster.nodes[1];
    let api = Api::of(other);
    let client = Client::connect(&gateway.grpc()).await;
    use_up(&Api::of(gateway), &client, 1000).await;
    assert_eq!(gateway.metric("kubemq_quota_throttled"), 0.0);

    assert!(client.upstream().await.round_trip(streamed(message("q", "x"))).await.results[0].is_error);
    let node = Api::of(gateway).get("/overview").await["node"].clone();
    let throttled =
        json!([{"client": CLIENT_ID, "node": node, "quota": "shop", "limit": "maxSendRate", "rejected": true}]);
    assert_eq!(wait_until_throttled(&api).await, throttled);
    api.get_when("/clients", |clients| clients["items"][0]["throttled"] == throttled).await;

    let summary = format!("The maxSendRate of the quota shop throttles {CLIENT_ID}. Calls were rejected");
    api.get_when("/overview", |overview| overview["problems"].to_string().contains(&summary)).await;
    assert!(other.manage(&["clients", "list"]).await.contains("shop (maxSendRate)"));
    assert!(other.manage(&["quotas", "list"]).await.split_whitespace().any(|cell| cell == CLIENT_ID));
    let metrics = Rest::new(gateway.http()).get("/metrics").await.text;
    let series = format!(r#"kubemq_quota_throttled{{client="{CLIENT_ID}",limit="maxSendRate",quota="shop"}} 1"#);
    assert!(metrics.contains(&series), "{metrics}");

    api.ok("DELETE", SHOP, &Value::Null).await;
    api.get_when("/overview", |overview| !overview["problems"].to_string().contains("clients_throttled")).await;
}
