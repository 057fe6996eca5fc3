//! Guarantees: a group gets only the events that match its filter, a routed message reaches all of its destinations or
//! none, and a modified message replaces the held one in one step.

use kubemq_proto::kubemq::{
    Event, QueueMessage, QueueMessagePolicy, QueuesUpstreamRequest, StreamQueueMessagesRequest, StreamRequestType,
    Subscribe,
};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, legacy_receive, legacy_request, message, message_with};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{event, texts};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, connected, connected_with, wait_until};
use serde_json::{Value, json};

use super::with_rules;

const ROUTED: &str = "X-KUBEMQ-ROUTED";

fn options(rules: &Value, more: &[&str]) -> Options {
    let mut options = with_rules(rules);
    options.set(more);
    options
}

fn from_region(region: &str, event: Event) -> Event {
    Event { tags: [("region".to_owned(), region.to_owned())].into(), ..event }
}

fn eu_filter(kind: &str) -> Value {
    json!({"kind": kind, "pattern": "orders", "filters": {"eu.*": {"tags.region": ["de", "fr"]}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_at_any_node_gets_only_matching_events() {
    let cluster = Cluster::start_with(&options(&json!([eu_filter("events"), eu_filter("events_store")]), &[])).await;
    let leader = cluster.leader().await;
    let sender = Client::connect(&cluster.nodes[leader].grpc()).await;
    let remote = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let mut filtered = [sender.events("orders", "eu.local").await, remote.events(">", "eu.remote").await];
    let mut others = [remote.events("orders", "us.remote").await, remote.events("orders", "").await];
    let member = |group: &str| Subscribe { group: group.to_owned(), ..from_first("orders", "member") };
    let mut readers = [sender.read(member("eu.local")).await, remote.read(member("eu.remote")).await];

    let (regions, stream) = (["us", "de", "us", "us", "fr", "us"], sender.events_stream().await);
    for region in regions {
        stream.send(from_region(region, event("orders", region))).await;
        assert!(sender.store_event(from_region(region, stored("orders", region))).await.sent);
    }
    for subscription in &mut filtered {
        assert_eq!(texts(&subscription.take(2).await), ["de", "fr"]);
    }
    for subscription in &mut others {
        assert_eq!(texts(&subscription.take(6).await), regions);
    }
    for reader in &mut readers {
        assert_eq!(reader.sequences(2).await, [2, 5]);
    }
    let is_at_the_end = |page: &Value| [0, 1].iter().all(|index| page["items"][index]["sequence"] == 6);
    Api::of(&cluster.nodes[leader]).get_when("/channels/events_store/orders/subscribers", is_at_the_end).await;
}

#[tokio::test]
async fn a_binding_gets_only_matching_events_and_its_offset_passes_the_others() {
    let source = json!({"channel": "orders", "group": "eu.copy", "start_from": "first"});
    let bindings = json!([{
        "name": "copy",
        "source": {"kind": "kubemq.events-store", "properties": source},
        "target": {"kind": "kubemq.queue", "properties": {"channel": "eu"}},
    }]);
    let (server, client) =
        connected_with(options(&json!([eu_filter("events_store")]), &[&format!("KUBEMQ_BINDINGS={bindings}")])).await;
    for region in ["us", "de", "us", "fr", "us"] {
        assert!(client.store_event(from_region(region, stored("orders", region))).await.sent);
    }
    Api::of(&server).get_when("/channels/events_store/orders/subscribers", |it| it["items"][0]["sequence"] == 5).await;
    assert_eq!(bodies(&client.peek("eu", 10, 1).await.messages), ["de", "fr"]);
}

#[tokio::test]
async fn without_routing_a_semicolon_is_part_of_the_name() {
    let (_server, client) = connected().await;
    client.fill("a;b", ["1"]).await;
    assert!(client.take("a;b", 1).await[0].tags.is_empty());
}

#[tokio::test]
async fn a_routed_message_reaches_all_destinations_or_none() {
    let rules = json!([{"kind": "queues", "pattern": "small", "maxMessages": 1}]);
    let (_server, client) = connected_with(options(&rules, &["ROUTING_ENABLE=true"])).await;
    let (mut events, mut history) = (client.events("e", "").await, client.read(from_first("s", "reader")).await);
    let route = "events:e; q; events_store:s; small";
    let policy = QueueMessagePolicy { max_receive_count: 3, ..Default::default() };
    let first = QueueMessage { message_id: String::new(), ..message_with(route, "1", policy) };
    let messages = vec![first, message(route, "2"), message("q", "3"), message("q;a*", "4"), message("events:e", "5")];
    let request = QueuesUpstreamRequest { request_id: "r".to_owned(), messages };
    let results = client.upstream().await.round_trip(request).await.results;
    let errors: Vec<&str> = results.iter().map(|result| result.error.split(':').next().unwrap()).collect();
    let no_queue = "no valid queue message channel destination was found in routes";
    assert_eq!(errors, ["", "queue is full", "", "Error 120", no_queue]);
    assert!(results[0].sent_at > 0);

    let (id, queued) = (&results[0].message_id, client.take("q", 2).await);
    assert_eq!(bodies(&queued), ["1", "3"]);
    for copy in [&queued[0], &client.take("small", 1).await[0]] {
        assert_eq!((&copy.message_id, copy.tags[ROUTED].as_str()), (id, "true"));
        assert_eq!(copy.policy.as_ref().unwrap().max_receive_count, 3);
    }
    assert!(!client.send(message(route, "6")).await.is_error);
    for copies in [events.take(2).await, vec![history.next().await, history.next().await]] {
        assert_eq!(texts(&copies), ["1", "6"]);
        assert_eq!((&copies[0].event_id, copies[0].tags[ROUTED].as_str()), (id, "true"));
    }

    // On a stream, an event that is not stored gets a result only if it is rejected.
    let mut stream = client.events_stream().await;
    let sent = [event("e;queues:q", "7"), event("e;queues:small", "8"), event("e;f", "9"), stored("s;queues:q", "10")];
    for event in &sent {
        stream.send(event.clone()).await;
    }
    let results = [stream.next().await, stream.next().await].map(|result| (result.event_id, result.sent));
    assert_eq!(results, [(sent[1].event_id.clone(), false), (sent[3].event_id.clone(), true)]);
    let mut received = texts(&events.take(2).await);
    received.sort();
    assert_eq!(received, ["7", "9"]);
    assert_eq!(bodies(&client.take("q", 3).await), ["6", "7", "10"]);
    let status = client.send_event(event("queues:q", "11")).await.unwrap_err();
    assert_eq!(status.message(), "no valid events channel destination was found in routes");
}

#[tokio::test]
async fn the_routing_table_is_reloaded_from_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let write =
        |routes: &str| std::fs::write(&file, json!([{"Key": "^orders", "Routes": routes}]).to_string()).unwrap();
    write("queues:{2}.q;events:e");
    let environment = ["ROUTING_ENABLE=true", &format!("ROUTING_FILE_PATH={}", file.path().display())];
    let (_server, client) =
        connected_with(Options { errors_expected: true, ..options(&json!([]), &environment) }).await;
    let mut events = client.events("e", "").await;
    client.publish("route:orders.eu", ["1"]).await;
    assert_eq!(bodies(&client.take("eu.q", 1).await), texts(&events.take(1).await));

    write("events_store:s");
    let is_stored = async || client.send_event(stored("route:orders.eu", "2")).await.ok();
    assert!(wait_until("the new table", WAIT_TIMEOUT, is_stored).await.sent);
}

#[tokio::test]
async fn a_modified_message_follows_the_rules_and_a_rejection_leaves_the_input_held() {
    let rules = json!([{"kind": "queues", "pattern": "out", "maxMessages": 1, "maxDelay": "300d"}]);
    let (server, client) = connected_with(options(&rules, &[])).await;
    client.fill_with([message("in", "input"), message("out", "blocker")]).await;
    let mut stream = client.stream().await;
    assert!(stream.round_trip(legacy_receive("in", 600, 30)).await.message.is_some());
    let policy = QueueMessagePolicy { delay_seconds: 299 * 86_400, ..Default::default() };
    let replace = StreamQueueMessagesRequest {
        modified_message: Some(message_with("out", "output", policy)),
        ..legacy_request(StreamRequestType::SendModifiedMessage, "")
    };
    assert_eq!(stream.round_trip(replace.clone()).await.error, "queue is full");
    let api = Api::of(&server);
    assert_eq!(api.get("/channels/queues/in").await["inFlight"], 1);
    client.take("out", 1).await;
    assert_eq!(stream.round_trip(replace).await.error, "");
    stream.assert_ends().await;
    let (input, output) = (api.get("/channels/queues/in").await, api.get("/channels/queues/out").await);
    assert_eq!(json!([input["ready"], input["inFlight"], output["delayed"]]), json!([0, 0, 1]));
}
