//! Guarantee: what a binding remembers survives upgrades, failovers and backups, and no rule reaches it.

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use serde_json::json;

use super::{bind, endpoint, redrive, redrive_one, wait_for_bodies};
use crate::durability::older_formats::unpack;

/// Stores events in the channel `sales`, with the ids that those in `format-4-bindings` had.
pub(crate) async fn sell(server: &Server, bodies: &[&str]) {
    for body in bodies {
        let event = json!({"id": format!("sale-{body}"), "body": body});
        Api::of(server).ok("POST", "/channels/events_store/sales/messages", &event).await;
    }
}

/// Copies the sales of `remote` to the queue `NAME.copies`. Without its offset, it would copy all of them again.
pub(crate) async fn bridge(api: &Api, name: &str, remote: &Server) {
    let sales = json!({"address": remote.grpc(), "channel": "sales", "start_from": "first"});
    let source = json!({"kind": "kubemq.events-store", "properties": sales});
    bind(api, name, json!({"source": source, "target": endpoint("queue", &format!("{name}.copies"))})).await;
}

async fn has_state_queue(api: &Api) -> bool {
    api.get("/channels?kind=queues").await["items"].to_string().contains(".place.")
}

async fn wait_for_migration(api: &Api) {
    wait_until("the migration", WAIT_TIMEOUT, async || (!has_state_queue(api).await).then_some(())).await;
}

/// Version 0.3.0 wrote the directory and was then killed. Its bridges `shop` and `retired` have copied three sales from
/// port 14044, and `retired` was deleted.
#[tokio::test]
async fn directory_of_0_3_0_keeps_its_offsets_and_dead_letters() {
    let remote = Server::start_with(Options { grpc_port: Some(14044), ..Options::default() }).await;
    sell(&remote, &["1", "2", "3", "4"]).await;
    let directory = unpack("format-4-bindings");
    let mut server =
        Server::start_with(Options { data: Some(directory.path().to_owned()), ..Options::default() }).await;
    let api = Api::of(&server);
    wait_for_bodies(&api, "shop.copies", &["1", "2", "3", "4"]).await;
    wait_for_migration(&api).await;
    assert_eq!(server.metric("kubemq_messages_dropped_total"), 0.0);

    server.stop().await;
    sell(&remote, &["5"]).await;
    server.restart().await;
    bridge(&api, "retired", &remote).await;
    for queue in ["shop.copies", "retired.copies"] {
        wait_for_bodies(&api, queue, &["1", "2", "3", "4", "5"]).await;
    }
    redrive_dead_letters_of_0_3_0(&api).await;
}

/// Four bindings of that directory have one dead letter each, because their target needs a tag. There are queues and
/// stored events under both of the names `orders` and `jobs`. The binding `gone` read the stored events `orders`.
async fn redrive_dead_letters_of_0_3_0(api: &Api) {
    let rows = [
        ("index", endpoint("events-store", "orders"), "stored event"),
        ("alarms", endpoint("events", "orders"), "event"),
        ("worker", endpoint("queue", "jobs"), "job"),
    ];
    for (name, source, body) in rows {
        let done = format!("{name}.done");
        bind(api, name, json!({"source": source, "target": endpoint("queue", &done)})).await;
        redrive_one(api, &format!("{name}.dead-letters")).await;
        wait_for_bodies(api, &done, &[body]).await;
    }
    assert_eq!(redrive(api, "gone.dead-letters").await, json!({"done": 0, "skipped": 1}));
    wait_for_bodies(api, "orders", &["unrelated"]).await;
}

#[tokio::test]
async fn offset_is_in_no_queue_and_is_part_of_a_backup() {
    let remote = Server::start().await;
    let mut server = Server::start().await;
    let api = Api::of(&server);
    sell(&remote, &["1", "2"]).await;
    bridge(&api, "shop", &remote).await;
    wait_for_bodies(&api, "shop.copies", &["1", "2"]).await;
    server.stop().await;
    server.restart().await;
    assert!(!has_state_queue(&api).await);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.backup").display().to_string();
    server.manage(&["backup", "save", &file]).await;
    let mut restored = Server::prepare(Options::default());
    printed(&kubemq(&["backup", "restore", &file, "--data", restored.data().to_str().unwrap()]).await, 0);
    sell(&remote, &["3"]).await;
    restored.restart().await;
    restored.manage(&["cluster", "resume"]).await;
    wait_for_bodies(&Api::of(&restored), "shop.copies", &["1", "2", "3"]).await;
}
