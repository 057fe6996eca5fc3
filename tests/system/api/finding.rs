//! Guarantee: dead letters are grouped by cause, a search finds what a person would, and a live tail consumes nothing.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::texts;
use kubemq_tests::rest::Rest;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Server, connected, message, shell};
use serde_json::{Value, json};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, BufReader};

use super::browse::column;

/// Returns a message as a binding leaves it in the queue `dead`.
fn dead_letter(body: &'static str, error: &str) -> QueueMessage {
    let reason = format!("All attempts fail: #1: the service responded with {error}");
    let tags = [("x-source", "orders"), ("x-error", &reason), ("Region", "Europe")];
    QueueMessage { tags: tags.map(|(name, value)| (name.into(), value.into())).into(), ..message("dead", body) }
}

async fn removed(server: &Server, selection: &[&str]) -> Value {
    let output = shell::run(server, &[&["queues", "remove", "dead"], selection].concat(), "").await;
    shell::lines(&output).pop().unwrap_or_else(|| panic!("{output:?}"))
}

#[tokio::test]
async fn dead_letters_are_counted_and_selected_by_cause_and_by_any_text() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    client.fill_with((0..150).map(|id| dead_letter("a", &format!("404 Not Found: no order {id}")))).await;
    client.fill_with([dead_letter(r#"{"name": "M\u00fcller"}"#, "410 Gone"), message("dead", "plain")]).await;

    let causes = api.ok("POST", "/channels/queues/dead/causes", &Value::Null).await;
    assert_eq!(column(&causes, "cause"), json!(["404 Not Found: no order *", null, "410 Gone"]));
    assert_eq!(column(&causes, "count"), json!([150, 1, 1]));
    let listed = shell::lines(&shell::run(&server, &["queues", "causes", "dead"], "").await);
    assert_eq!(json!(listed), causes["items"]);

    for (text, expected) in [("MÜLLER", 151), ("gone", 151), ("no ORDER 149", 150), ("PLAIN", 152)] {
        let found = api.ok("POST", "/channels/queues/dead/browse", &json!({"text": text})).await;
        assert_eq!(column(&found, "sequence"), json!([expected]), "{text}");
    }
    assert_eq!(api.get("/channels/queues/dead/messages/8").await["summary"], "404 Not Found: no order 7");
    assert_eq!(removed(&server, &["--cause", "404 Not Found: no order *"]).await["done"], 150);
    assert_eq!(removed(&server, &["--text", "region=europe"]).await["done"], 1);
    server.wait_for_queue("dead", &["plain"]).await;
}

/// The response of a live tail.
pub(crate) struct Tail(Box<dyn AsyncBufRead + Unpin>);

impl Tail {
    /// Returns once the tail is watching.
    pub(crate) async fn open(server: &Server, channel: &str, request: &Value) -> Self {
        let path = format!("/api/v1/channels/{channel}/tail");
        let headers = [("Content-Type", "application/json")];
        let socket = Rest::new(server.http()).begin("POST", &path, &headers, &request.to_string()).await;
        let mut tail = Self(Box::new(BufReader::new(socket)));
        assert_eq!(tail.update().await["items"], json!([]));
        tail
    }

    /// Returns the next update. Each is one chunk of the response, so it has a line of its own.
    async fn update(&mut self) -> Value {
        loop {
            let mut line = String::new();
            assert_ne!(timeout(WAIT_TIMEOUT, self.0.read_line(&mut line)).await.unwrap().unwrap(), 0);
            if line.starts_with('{') {
                return serde_json::from_str(&line).unwrap();
            }
        }
    }

    /// Returns the channels and bodies of the next events.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<String> {
        let mut events = Vec::new();
        let reading = async {
            while events.len() < count {
                for event in self.update().await["items"].as_array().unwrap() {
                    let body = event["message"]["body"].as_str().unwrap();
                    events.push(format!("{} {body}", event["channel"].as_str().unwrap()));
                }
            }
        };
        timeout(WAIT_TIMEOUT, reading).await.unwrap();
        events
    }
}

#[tokio::test]
async fn a_tail_sees_the_events_of_every_node_and_takes_none() {
    let cluster = Cluster::start().await;
    let watched = &cluster.nodes[1];
    let api = Api::of(watched);
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let mut worker = client.events("prices.eu", "workers").await;
    let mut tail = Tail::open(watched, "events/prices.*", &json!({"text": "TEA"})).await;
    client.publish("prices.eu", ["tea 1", "coffee", "tea 2"]).await;
    assert_eq!(tail.take(2).await, ["prices.eu tea 1", "prices.eu tea 2"]);
    assert_eq!(texts(&worker.take(3).await), ["tea 1", "coffee", "tea 2"]);

    let mut before_creation = Tail::open(watched, "events_store/history", &json!({})).await;
    client.store("history", 1..3).await;
    let mut later = Tail::open(watched, "events_store/history", &json!({})).await;
    client.store("history", 3..4).await;
    assert_eq!(before_creation.take(3).await, ["history 1", "history 2", "history 3"]);
    assert_eq!(later.take(1).await, ["history 3"]);
    assert_eq!(api.get("/channels/events_store/history/subscribers").await["items"], json!([]));
    assert_eq!(api.problem("POST", "/channels/queues/orders/tail", &Value::Null).await, (422, "kind".to_owned()));
    api.get_when("/audit?search=channel.tail", |page| page["items"].as_array().is_some_and(|it| it.len() >= 2)).await;

    let mut direct = Tail::open(watched, "events/quiet", &json!({})).await;
    api.get_when("/channels/events/quiet", |channel| channel["consumers"] == 1).await;
    client.publish("quiet", ["x"]).await;
    direct.take(1).await;
    drop(direct);
    api.get_when("/channels/events/quiet", |channel| channel["consumers"] == 0).await;
}

#[tokio::test]
async fn a_binding_from_yaml_shows_its_backlog_and_its_dead_letter_queue() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let yaml = |kind: &str| {
        let source = format!("source:\r\n  kind: {kind}\r\n  properties:\r\n    channel: in\r\n");
        json!({"yaml": format!("{source}target: {{kind: kubemq.queue, properties: {{channel: out}}}}")})
    };
    api.ok("PUT", "/bindings/mover", &yaml("kubemq.queue")).await;
    api.ok("PUT", "/bindings/feed.1", &yaml("kubemq.events-store")).await;
    api.get_when("/bindings/feed.1", |binding| binding["status"]["state"] == "running").await;
    client.store("in", 0..1).await;
    server.wait_for_queue("out", &["0"]).await;
    for name in ["mover", "feed.1"] {
        api.ok("POST", &format!("/bindings/{name}/pause"), &Value::Null).await;
    }
    api.ok("PUT", "/rules/queues/in", &json!({"spec": {"deadLetterQueue": "failed", "maxReceiveCount": 3}})).await;
    client.fill("in", ["a", "b"]).await;
    client.store("in", 1..4).await;

    let mover = api.get_when("/bindings/mover/channels", |page| page["items"][0]["messages"] == 2).await;
    assert_eq!(column(&mover, "role"), json!(["source", "target", "dead_letters"]));
    assert_eq!(column(&mover, "name"), json!(["in", "out", "failed"]));
    let feed = api.get_when("/bindings/feed.1/channels", |page| page["items"][0]["messages"] == 3).await;
    assert_eq!(column(&feed, "name"), json!(["in", "out", "feed.1.dead-letters"]));
    assert_eq!(api.problem("GET", "/bindings/unknown/channels", &Value::Null).await.0, 404);
    assert_eq!(api.problem("PUT", "/bindings/bad", &json!({"yaml": "source: ["})).await, (422, "/yaml".to_owned()));
}
