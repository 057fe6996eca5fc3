//! Guarantee: a message with a sampled trace context gets spans under that context, and is otherwise unaffected.
//!
//! `tests/monitoring` checks the export against the real collector.

use std::collections::BTreeMap;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{
    Event, QueueMessage, QueueMessagePolicy, QueuesDownstreamRequestType, QueuesUpstreamRequest, Request, Response,
};
use kubemq_tests::collector::{Collector, Span};
use kubemq_tests::http_source::WithHttpSource;
use kubemq_tests::process::free_port;
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, message, settle, wait_until};
use serde_json::json;

/// Returns the `traceparent` of a sampled trace.
fn parent(trace: u8) -> String {
    format!("00-{trace:032x}-00f067aa0ba902b7-01")
}

fn tags(parent: &str) -> BTreeMap<String, String> {
    [("traceparent".to_owned(), parent.to_owned())].into()
}

fn traced(channel: &str, trace: u8) -> QueueMessage {
    QueueMessage { tags: tags(&parent(trace)), ..message(channel, "x") }
}

fn exporting_to(url: &str) -> Options {
    Options::of(&[&format!("OTEL_EXPORTER_OTLP_ENDPOINT={url}")])
}

async fn start() -> (Collector, Server, Client) {
    let collector = Collector::start();
    let (server, client) = connected_with(exporting_to(&collector.url)).await;
    (collector, server, client)
}

/// Waits for the spans of a trace and returns them. Each is expected as its name, followed by the values of those of
/// its attributes that tell it from others.
async fn expect(collector: &Collector, trace: u8, expected: &[&str]) -> Vec<Span> {
    let mut spans: Vec<Span> = wait_until(&format!("{expected:?}"), WAIT_TIMEOUT, async || {
        let spans: Vec<Span> = collector.spans().into_iter().filter(|span| span.parent == parent(trace)).collect();
        (spans.len() >= expected.len()).then_some(spans)
    })
    .await;
    let describe = |span: &Span| {
        let keys = ["kubemq.delivery_count", "kubemq.outcome", "consumer.group.name", "kubemq.binding"];
        let keys = keys.map(|key| format!("messaging.{key}")).into_iter().chain(["error.type".to_owned()]);
        keys.filter_map(|key| span.attributes.get(&key)).fold(span.name.clone(), |text, value| text + " " + value)
    };
    // Spans of different tasks arrive in any order.
    spans.sort_by_key(|span| expected.iter().position(|text| *text == describe(span)));
    assert_eq!(spans.iter().map(describe).collect::<Vec<_>>(), expected);
    spans
}

#[tokio::test]
async fn a_queue_message_is_traced_from_its_send_to_its_dead_letter() {
    let (collector, mut server, client) = start().await;
    let policy = QueueMessagePolicy { max_receive_count: 2, max_receive_queue: "dead".into(), ..Default::default() };
    let mut sent = QueueMessage { message_id: String::new(), policy: Some(policy), ..traced("orders", 1) };
    sent.tags.insert("tracestate".to_owned(), "vendor=7".to_owned());
    let unsampled = QueueMessage { tags: tags(&parent(1).replace("-01", "-00")), ..message("others", "x") };
    let invalid = QueueMessage { tags: tags("00-zebra"), ..message("others", "x") };
    let messages = vec![message("others", "x"), unsampled, sent.clone(), invalid];
    let stored = client.upstream().await.round_trip(QueuesUpstreamRequest { request_id: "r".into(), messages }).await;
    client.take("others", 3).await;

    let mut consumer = client.downstream().await;
    for kind in [QueuesDownstreamRequestType::CloseByClient, QueuesDownstreamRequestType::NAckAll] {
        let mut consumer = client.downstream().await;
        let (transaction, _) = consumer.hold("orders", 1).await;
        consumer.send(settle(kind, &transaction)).await;
        consumer.half_close();
        while let Ok(Some(_)) = consumer.next_within(WAIT_TIMEOUT).await {}
    }
    let (transaction, _) = consumer.hold("orders", 1).await;
    consumer.send(settle(QueuesDownstreamRequestType::NAckAll, &transaction)).await;
    assert_eq!(client.take("dead", 1).await[0].tags, sent.tags);

    // Shutdown exports the spans that are still queued.
    drop((consumer, client));
    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    let expected = [
        "send orders",
        "receive orders 1",
        "receive orders 1",
        "settle orders 1 release",
        "settle orders 1 nack",
        "receive orders 2",
        "settle orders 2 dead_letter",
        "receive dead 1",
        "settle dead 1 ack",
    ];
    let spans = expect(&collector, 1, &expected).await;
    assert_eq!(collector.spans().len(), expected.len(), "no other message has spans");
    for span in &spans {
        let attribute = |key: &str| span.attributes[&format!("messaging.{key}")].as_str();
        assert_eq!(format!("{} {}", attribute("operation.type"), attribute("destination.name")), span.name);
        assert_eq!((attribute("system"), attribute("client.id"), &*span.state), ("kubemq", "C", "vendor=7"));
        assert_eq!(attribute("message.id"), stored.results[2].message_id);
    }
    assert!(spans[0].nanos > 0 && spans[1].attributes["messaging.kubemq.wait_seconds"].parse::<f64>().unwrap() > 0.0);
}

#[tokio::test]
async fn events_and_requests_are_traced() {
    let (collector, server, client) = start().await;
    let mut events = client.events("news.*", "readers").await;
    client.send_event(Event { tags: tags(&parent(1)), ..event("news.local", "x") }).await.unwrap();
    let stream = client.events_stream().await;
    stream.send(Event { tags: tags(&parent(2)), ..event("news.world", "x") }).await;
    events.take(2).await;
    client.store_event(Event { tags: tags(&parent(3)), ..stored("log", "x") }).await;
    client.read(from_first("log", "reader")).await.next().await;
    let _responder = client.respond(SubscribeType::Queries, "prices", "", |request| executed(&request)).await;
    let span = format!("{}\nvendor=7", parent(4)).into();
    client.send_request(Request { span, ..request(RequestType::Query, "prices", "x", 60_000) }).await.unwrap();

    expect(&collector, 1, &["send news.local", "receive news.local readers"]).await;
    expect(&collector, 2, &["send news.world", "receive news.world readers"]).await;
    let stored = expect(&collector, 3, &["send log", "receive log"]).await;
    assert!(stored[1].attributes.contains_key("messaging.kubemq.wait_seconds"));
    assert_eq!(expect(&collector, 4, &["send prices", "receive prices"]).await[0].state, "vendor=7");
    server.wait_for_metric("kubemq_spans_exported_total", |count| count == 8.0).await;
}

#[tokio::test]
async fn failed_sends_and_requests_have_an_error_type() {
    let (collector, _server, client) = start().await;
    let invalid = QueueMessage { message_id: "é".repeat(1000), ..traced("a b", 1) };
    assert!(client.send(invalid).await.is_error);
    client.send_event(Event { tags: tags(&parent(2)), ..event("news", "") }).await.unwrap_err();
    let command = |channel, trace, timeout| Request {
        tags: tags(&parent(trace)),
        ..request(RequestType::Command, channel, "x", timeout)
    };
    client.send_request(command("nobody", 3, 10)).await.unwrap_err();
    let decline = |request| Response { executed: false, ..executed(&request) };
    let _responder = client.respond(SubscribeType::Commands, "locks", "", decline).await;
    client.send_request(command("locks", 4, 60_000)).await.unwrap();

    let rejected = expect(&collector, 1, &["send a b rejected"]).await;
    assert_eq!(rejected[0].attributes["messaging.message.id"], "é".repeat(128));
    expect(&collector, 2, &["send news rejected"]).await;
    expect(&collector, 3, &["send nobody timeout"]).await;
    expect(&collector, 4, &["send locks not_executed", "receive locks"]).await;
}

/// Sends a queue message over REST with these tags and the headers of trace 1, and returns the tags that arrive.
async fn tags_over_rest(server: &Server, tags: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let body = json!({"ClientID": "C", "Channel": "orders", "Metadata": "x", "Tags": tags}).to_string();
    let headers = [("traceparent", &*parent(1)), ("tracestate", "vendor=7")];
    Rest::new(server.rest()).call("POST", "/queue/send", &headers, &body).await.data();
    Client::connect(&server.grpc()).await.take("orders", 1).await.remove(0).tags
}

#[tokio::test]
async fn the_traceparent_header_continues_a_trace() {
    let collector = Collector::start();
    let started = WithHttpSource::start(exporting_to(&collector.url), &[]).await;
    let copied = tags_over_rest(&started.server, BTreeMap::new()).await;
    assert_eq!((&copied["traceparent"], &*copied["tracestate"]), (&parent(1), "vendor=7"));
    assert_eq!(tags_over_rest(&started.server, tags(&parent(2))).await, tags(&parent(2)), "a tag is never replaced");
    expect(&collector, 1, &["send orders", "receive orders 1", "settle orders 1 ack"]).await;

    let message = json!({"ClientID": "C", "Channel": "c", "Metadata": "x", "RequestTypeData": 1, "Timeout": 1});
    let rows = [
        (3, "/queue/send_batch", json!({"Messages": [message]}), "send c"),
        (4, "/send/event", message.clone(), "send c"),
        (5, "/send/request", message, "send c timeout"),
    ];
    for (trace, path, body, expected) in rows {
        let headers = [("traceparent", &*parent(trace))];
        Rest::new(started.server.rest()).call("POST", path, &headers, &body.to_string()).await;
        expect(&collector, trace, &[expected]).await;
    }
    Rest::new(&*started.source).call("POST", "/hook", &[("traceparent", &parent(6))], "x").await;
    expect(&collector, 6, &["process hook hook", "send hooks"]).await;

    assert_eq!(tags_over_rest(&Server::start().await, BTreeMap::new()).await, BTreeMap::new(), "tracing is off");
}

#[tokio::test]
async fn a_binding_records_what_it_processes() {
    let collector = Collector::start();
    let queue = |channel| json!({"kind": "kubemq.queue", "properties": {"channel": channel}});
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml");
    let bindings = json!({"bindings": [{"name": "copy", "source": queue("in"), "target": queue("out")}]});
    std::fs::write(&file, bindings.to_string()).unwrap();
    let arguments = vec!["--bindings".to_owned(), file.display().to_string()];
    let server = Server::start_with(Options { arguments, ..exporting_to(&collector.url) }).await;
    // The binding takes several of these at once, and sends them to its target in a batch.
    Client::connect(&server.grpc()).await.fill_with((1..=10).map(|trace| traced("in", trace))).await;
    for trace in 1..=10 {
        expect(&collector, trace, &["send in", "receive in 1", "process in copy", "send out", "settle in 1 ack"]).await;
    }
}

#[tokio::test]
async fn an_absent_collector_costs_only_spans() {
    let (_reserved, port) = free_port();
    let (server, client) = connected_with(exporting_to(&format!("http://127.0.0.1:{port}"))).await;
    assert!(!client.send(traced("orders", 1)).await.is_error);
    let is_reported = async || {
        (server.metric("kubemq_spans_dropped_total") == 1.0 && server.log().contains("cannot export spans"))
            .then_some(())
    };
    wait_until("the dropped span to be reported", WAIT_TIMEOUT, is_reported).await;
    client.take("orders", 1).await;
}
