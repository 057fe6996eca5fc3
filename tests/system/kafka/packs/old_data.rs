//! Guarantee: the events of older versions are packed and stay as they were, and a hold stops packing and compaction.

use std::path::Path;
use std::time::Duration;

use kubemq_proto::kubemq::Event;
use kubemq_tests::api::Api;
use kubemq_tests::stored::stored;
use kubemq_tests::{Client, Options, Server, shell, sleep};
use serde_json::{Value, json};

use super::log_files::{blocks, wait_until_packed};
use super::{label, options, store};
use crate::durability::older_formats::unpack;
use crate::kafka::older_formats::assert_contents;

/// Without a hold, the node would have packed and compacted in half of this time.
const HOLD_DURATION: Duration = Duration::from_secs(6);

async fn export(server: &Server, channels: &[&str]) -> Vec<Value> {
    let mut events = Vec::new();
    for channel in channels {
        events.extend(shell::lines(&shell::run(server, &["events_store", "export", channel], "").await));
    }
    events
}

/// Starts a node on hold, and adds enough events to its channels for a pack.
async fn start_on_hold(data: &Path, channels: &[&str]) -> Server {
    // Disable retention, because the stored events get older every day.
    let mut options = Options { data: Some(data.to_owned()), ..options(&["store.maxRetention=0"]) };
    options.arguments.push("--hold".to_owned());
    let mut server = Server::start_with(options).await;
    server.options().arguments.pop();

    for channel in channels {
        assert!(!export(&server, &[channel]).await.is_empty(), "{channel} has old events");
        store(&server, channel, 1..=32).await;
    }
    server
}

/// Ends the hold, and checks that the channels are packed and do not change.
async fn resume_and_pack(server: &mut Server, channels: &[&str]) {
    let before = export(server, channels).await;
    server.manage(&["cluster", "resume"]).await;

    // Packs cover a channel from its start, so the old events are packed once the first new one is.
    for channel in channels {
        wait_until_packed(server, &label(channel, 1)).await;
    }
    server.kill();
    server.restart().await;

    assert!(export(server, channels).await == before);
}

#[tokio::test]
async fn events_in_format_4_are_packed_and_nothing_is_packed_or_compacted_on_hold() {
    let channels = ["jobs", "orders"];
    let directory = unpack("format-4-bindings");
    let mut server = start_on_hold(directory.path(), &channels).await;
    let api = Api::of(&server);

    // They would connect to the port of another test.
    for binding in api.get("/bindings").await["items"].as_array().unwrap() {
        api.ok("DELETE", &format!("/bindings/{}", binding["name"].as_str().unwrap()), &Value::Null).await;
    }

    api.ok("PUT", "/rules/events_store/prices", &json!({"spec": {"compactBy": "tags.key"}})).await;
    let price = |value| Event { tags: [("key".to_owned(), "tea".to_owned())].into(), ..stored("prices", value) };
    Client::connect(&server.grpc()).await.store_all(&["old", "new"].map(price)).await;

    sleep(HOLD_DURATION).await;
    assert!(blocks(&server).is_empty());
    assert_eq!(api.get("/channels/events_store/prices").await["ready"], 2);

    resume_and_pack(&mut server, &channels).await;
    api.get_when("/channels/events_store/prices", |channel| channel["ready"] == 1).await;
}

#[tokio::test]
async fn events_and_partitions_in_format_5_are_packed() {
    let channels = ["left", "right", "topic"];
    let directory = unpack("format-5-bodies");
    let mut server = start_on_hold(&directory.path().join("data"), &channels).await;

    resume_and_pack(&mut server, &channels).await;

    assert_contents(&server).await;
}
