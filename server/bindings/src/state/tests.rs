use kubemq_broker::{Kind, OperationError};
use kubemq_formats::Message;
use kubemq_gateway::bindings::{SOURCES_DOCUMENT, Sources};
use kubemq_node::Node;
use kubemq_node::testing::start;
use kubemq_replica::catalog::put_operation;
use kubemq_storage::fs::MemoryDisk;
use serde_json::json;

use super::value::PREFIX;
use super::*;

fn store(node: &Node) -> BindingStore {
    BindingStore::new(node.replica(), node.gateway())
}

fn value(body: &str) -> StateValue {
    StateValue { body: body.to_owned(), metadata: "fingerprint".to_owned() }
}

fn state_of(node: &Node, binding: &str) -> BindingState {
    store(node).binding_state(binding, "shop:50000", "prices")
}

fn queues(node: &Node) -> Vec<String> {
    node.gateway().state().read_local(|state| state.channels(Kind::Queue).map(|it| it.name().to_string()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_value_is_separate_and_survives_a_restart_without_a_queue() {
    let disk = MemoryDisk::default();
    let long = "x".repeat(300);
    let keys = [
        ["a", "shop:50000", "prices"],
        ["a", "harbor:50000", "prices"],
        ["a", "shop:50000", "pri.ces"],
        ["a", "shop:50000", "pri-ces"],
        ["a.b", "shop:50000", "prices"],
        ["a", &long, "one"],
        ["a", &long, "two"],
    ];
    let node = start(&disk).await;
    for key @ [binding, address, name] in keys {
        let state = store(&node).binding_state(binding, address, name);
        assert_eq!(state.load().await, Ok(None));
        state.save(value("replaced"), None).await.unwrap();
        state.save(value(&key.concat()), None).await.unwrap();
    }
    node.stop().await;

    let node = start(&disk).await;
    for key @ [binding, address, name] in keys {
        assert_eq!(store(&node).binding_state(binding, address, name).load().await, Ok(Some(value(&key.concat()))));
    }
    assert_eq!(queues(&node), [""; 0]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_migration_keeps_newer_values_and_the_queues_of_applications() {
    let node = start(&MemoryDisk::default()).await;
    for binding in ["bridge", "running"] {
        let saved = Message {
            client: format!("bindings/{binding}"),
            channel: format!("{binding}.place.shop_3a_50000.prices"),
            body: "old".into(),
            metadata: "fingerprint".to_owned(),
            ..Message::default()
        };
        node.session().sender().send(saved.into()).await.result.unwrap();
    }
    let channel = "market.place.eu.orders".to_owned();
    let order = Message { client: "shop".to_owned(), channel, body: "order".into(), ..Message::default() };
    node.session().sender().send(order.into()).await.result.unwrap();

    assert_eq!(state_of(&node, "running").load().await, Ok(Some(value("old"))));
    state_of(&node, "running").save(value("new"), None).await.unwrap();
    store(&node).migrate_binding_state().await;
    assert_eq!(queues(&node), ["market.place.eu.orders"]);
    assert_eq!(state_of(&node, "bridge").load().await, Ok(Some(value("old"))));
    assert_eq!(state_of(&node, "running").load().await, Ok(Some(value("new"))));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_state_is_bounded_and_only_deleted_bindings_lose_theirs() {
    let large = value(&"x".repeat(60_000));
    for (value, capacity) in [(value("1"), MAX_STATE_DOCUMENTS), (large, MAX_STATE_BYTES / 60_100)] {
        let node = start(&MemoryDisk::default()).await;
        let sources: Sources = [("kept".to_owned(), false)].into();
        let document = format!("members/{}/{SOURCES_DOCUMENT}", node.gateway().node_id());
        Catalog::new(node.replica()).put(&document, None, Some(&sources)).await.unwrap();
        for binding in ["kept", "deleted"] {
            state_of(&node, binding).save(value.clone(), None).await.unwrap();
        }
        let filler = json!({"binding": "kept", "value": value});
        let fill = |number: usize| put_operation(&format!("{PREFIX}{number}"), None, Some(&filler)).unwrap();
        store(&node).commit(&(2..capacity).map(fill).collect::<Vec<_>>()).await.unwrap();
        state_of(&node, "kept").save(value.clone(), None).await.unwrap();
        assert_eq!(state_of(&node, "deleted").load().await, Ok(Some(value.clone())));

        store(&node).binding_state("kept", "shop:50000", "second").save(value.clone(), None).await.unwrap();
        assert_eq!(state_of(&node, "deleted").load().await, Ok(None));
        assert_eq!(state_of(&node, "new").save(value.clone(), None).await, Err(OperationError::CatalogFull.into()));
        assert_eq!(state_of(&node, "kept").load().await, Ok(Some(value)));
        node.stop().await;
    }
}
