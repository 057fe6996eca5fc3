//! Guarantee: packing frees disk space and index memory, and leaves the other features as they are.

use kubemq_proto::kubemq::{Event, QueueMessagePolicy, QueuesDownstreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message_with};
use kubemq_tests::stored::stored;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, settle, wait_until};
use serde_json::{Value, json};

use super::log_files::{blocks, wait_for_blocks, wait_until_packed};
use super::{assert_events, body, label, options, store};
use crate::kafka::address;
use crate::kafka::connection::Connection;
use crate::kafka::raw::{LATEST, idempotent_batch, values, with_topic};

/// Their bodies are twice the size from which a channel is packed.
const COUNT: u64 = 32;

fn all_bodies(channel: &str) -> Vec<String> {
    (1..=COUNT).map(|number| body(channel, number)).collect()
}

#[tokio::test]
async fn packing_frees_disk_and_index_and_deleting_a_channel_frees_its_packs() {
    const EVENTS: u64 = 1000;
    let channels: Vec<String> = (0..10).map(|number| format!("orders.{number}")).collect();
    let mut server = Server::start_with(options(&["store.packAfter=off"])).await;

    let round = |number| channels.iter().map(move |channel| stored(channel, body(channel, number)));
    let interleaved: Vec<Event> = (1..=EVENTS).flat_map(round).collect();
    Client::connect(&server.grpc()).await.store_all(&interleaved).await;
    let unpacked = ["kubemq_store_bytes", "kubemq_index_memory_bytes"].map(|name| (name, server.metric(name)));

    server.stop().await;
    server.options().arguments = options(&["store.packAfter=1s"]).arguments;
    server.restart().await;
    for (name, before) in unpacked {
        let has_shrunk = async || (server.metric(name) < before / 3.0).then_some(());
        wait_until(&format!("{name} to fall from {before}"), WAIT_TIMEOUT, has_shrunk).await;
    }
    assert_events(&server, &channels[7], 1..=EVENTS).await;

    let api = Api::of(&server);
    for channel in &channels {
        api.ok("DELETE", &format!("/channels/events_store/{channel}"), &Value::Null).await;
    }
    // The newest segment is never reclaimed, so fill it.
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..3 {
        client.fill("filler", ["f".repeat(700_000)]).await;
        client.take("filler", 1).await;
    }
    wait_for_blocks(&server, "the packs to be reclaimed", <[_]>::is_empty).await;
}

#[tokio::test]
async fn queues_dead_letters_and_the_audit_trail_are_never_packed() {
    let (server, client) = connected_with(options(&[])).await;
    let api = Api::of(&server);

    client.fill("jobs", all_bodies("jobs")).await;
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".into(), ..Default::default() };
    client.fill_with(all_bodies("dead").into_iter().map(|body| message_with("failing", body, policy.clone()))).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("failing", COUNT as usize).await;
    stream.send(settle(QueuesDownstreamRequestType::NAckAll, &transaction)).await;
    api.get_when("/channels/queues/dead", |queue| queue["ready"] == COUNT).await;

    let rule = format!("/rules/queues/{}", "audited".repeat(30));
    for limit in 1..=100 {
        api.ok("PUT", &rule, &json!({"spec": {"maxMessages": limit}})).await;
    }

    // The check that packs the first of these would have packed all of the above, and it ends before the next one.
    for channel in ["witness.1", "witness.2"] {
        store(&server, channel, 1..=COUNT).await;
        wait_until_packed(&server, &label(channel, 1)).await;
    }

    assert!(blocks(&server).iter().all(|block| block.text.contains("<witness.")));
    for queue in ["jobs", "dead"] {
        assert_eq!(bodies(&client.take(queue, COUNT as usize).await), all_bodies(queue));
    }
    assert_eq!(api.get("/audit?search=audited").await["items"].as_array().unwrap().len(), 100);
}

#[tokio::test]
async fn repeated_sends_are_recognized_after_their_events_were_packed() {
    let mut server = Server::start_with(options(&[])).await;
    let rule = json!({"spec": {"dedupBy": "tags.sale", "dedupWindow": "1h"}});
    Api::of(&server).ok("PUT", "/rules/events_store/sales", &rule).await;
    let sale = |number: u64| {
        let tags = [("sale".to_owned(), number.to_string())].into();
        Event { tags, ..stored("sales", body("sales", number)) }
    };
    let sales: Vec<Event> = (1..=COUNT).map(sale).collect();

    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    let producer = kafka.producer_id().await;
    let orders = all_bodies("orders");
    let batch = idempotent_batch(producer, 0, 0, &orders.iter().map(String::as_str).collect::<Vec<_>>());

    let send = async |server: &Server| {
        Client::connect(&server.grpc()).await.store_all(&sales).await;
        assert_eq!(Connection::open(&address(server)).await.produce("orders", 1, batch.clone()).await, Ok(0));
    };
    send(&server).await;
    for channel in ["sales", "orders"] {
        wait_until_packed(&server, &label(channel, 1)).await;
    }
    send(&server).await;
    server.stop().await;
    server.restart().await;
    send(&server).await;

    store(&server, "sales", COUNT + 1..=COUNT + 1).await;
    assert_events(&server, "sales", 1..=COUNT + 1).await;

    let mut kafka = Connection::open(&address(&server)).await;
    assert_eq!(kafka.offset("orders", 1, LATEST).await, Ok(COUNT as i64));
    assert_eq!(values(&kafka.fetch_until("orders", 1, COUNT as usize).await), orders);
    let next = idempotent_batch(producer, 0, COUNT as i32, &["next"]);
    assert_eq!(kafka.produce("orders", 1, next).await, Ok(COUNT as i64));
}
