//! `stores.rethinkdb` against reqlite.

use kubemq_connectors::Fault;
use kubemq_drivers::targets::rethinkdb::KIND;
use serde_json::{Value, json};

use crate::clouds::{call, failure, mapped, respond, run};
use crate::compliance::binding::{self, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{self, Properties, Subject, connected, extended, fetch, message, request, subject};
use crate::servers::clouds::Emulator;
use crate::servers::line::FaultProxy;

const ORDERS: &str = "db_name=shop table=orders";

fn server(port: u16) -> Properties {
    vec![("host", format!("127.0.0.1:{port}"))]
}

fn replacing(port: u16) -> Properties {
    mapped(server(port), "insert", &json!({"db_name": "shop", "table": "orders", "conflict": "replace"}))
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn operations_work() {
    let reqlite = Emulator::reqlite().await;
    let broken = FaultProxy::to(reqlite.port).await;
    broken.break_connections();
    let target =
        connected(&KIND, &vec![("host", format!("127.0.0.1:{},127.0.0.1:{}", broken.port, reqlite.port))]).await;
    // As a term, the array would drop the database.
    let document = json!({"id": "a/%", "list": [58, ["shop"]], "nested": {"a": 0.5, "b": null}});
    respond(&*target, &format!("insert {ORDERS}"), &document.to_string()).await;
    assert_eq!(run(&*target, &format!("get {ORDERS} key=a/%"), "").await, json!([document]));
    respond(&*target, &format!("update {ORDERS} key=a/%"), r#"{"nested": {"a": 1}}"#).await;
    assert_eq!(run(&*target, &format!("get {ORDERS} key=a/%"), "").await[0]["nested"], json!({"a": 1, "b": null}));
    for data in [r#"{"id": "a/%"}"#, r#"{"n": 9007199254740993}"#, r#"{"a": {"$reql_type$": "LITERAL"}}"#, "[]", ""] {
        let failure = failure(&*target, &format!("insert {ORDERS}"), data).await;
        assert_eq!(failure.fault(), Fault::Message, "{data}: {failure}");
    }
    let deleting =
        mapped(server(reqlite.port), "delete", &json!({"db_name": "shop", "table": "orders", "key": "{body}"}));
    let deleting = connected(&KIND, &deleting).await;
    for _ in 0..2 {
        deleting.execute(message("m", b"a/%")).await.unwrap();
    }
    let gone = failure(&*target, &format!("get {ORDERS} key=a/%"), "").await;
    assert_eq!(gone.to_string(), "failed to find value for request on table orders");

    let generated = respond(&*target, &format!("insert {ORDERS}"), "{}").await.metadata["key"].clone();
    respond(&*target, &format!("get {ORDERS} key={generated}"), "").await;
    respond(&*target, &format!("insert {ORDERS}"), r#"{"id": 7}"#).await;
    assert_eq!(run(&*target, &format!("get {ORDERS} key=7 key_type=number"), "").await, json!([{"id": 7}]));
    let keyed =
        mapped(server(reqlite.port), "insert", &json!({"db_name": "shop", "table": "orders", "key": "{message_id}"}));
    let keyed = connected(&KIND, &keyed).await;
    assert_eq!(keyed.execute(message("m", br#"{"id": "other"}"#)).await.unwrap_err().fault(), Fault::Message);
    keyed.execute(message("m", b"{}")).await.unwrap();
    assert_eq!(run(&*target, &format!("get {ORDERS} key=m"), "").await, json!([{"id": "m"}]));
    for (database, table, expected) in
        [("shop", "none", Fault::Setup), ("shop", "{channel}s", Fault::Message), ("none", "{channel}", Fault::Setup)]
    {
        let properties = mapped(server(reqlite.port), "insert", &json!({"db_name": database, "table": table}));
        let failure = connected(&KIND, &properties).await.execute(message("m", b"{}")).await.unwrap_err();
        assert_eq!(failure.fault(), expected, "{failure}");
    }
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn passes_the_compliance_suite() {
    let reqlite = Emulator::reqlite().await;
    let port = reqlite.port;
    let write = |_: &[u8]| call(&format!("insert {ORDERS} conflict=replace"), r#"{"id": "a"}"#);
    compliance::all(&Subject {
        bad_credentials: Some(|port| extended(server(port), &[("password", "wrong-password")])),
        ..subject(&KIND, port, server, write, call(&format!("insert {ORDERS}"), r#"{"id": "a"}"#))
    })
    .await;

    let target = connected(&KIND, &server(port)).await;
    let read = async |id: &str| {
        let get = request(&[("method", "get"), ("db_name", "shop"), ("table", "orders"), ("key", id)], b"");
        let found: Value = serde_json::from_slice(&fetch(&*target, get).await?).unwrap();
        Some(found[0]["text"].as_str()?.to_owned())
    };
    let properties = |port| {
        let metadata = json!({"db_name": "shop", "table": "orders", "conflict": "replace", "key": "{body.id}"});
        mapped(server(port), "insert", &metadata)
    };
    let rejected = Some(r#"{"id":"id-1","n":9007199254740993}"#);
    binding::all(&Store { kind: &KIND, server: port, properties, rejected }, read, None).await;
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn messages_wait_out_faults() {
    let reqlite = Emulator::reqlite().await;
    let file = reqlite.folder.path().join("fault");
    let unavailable = "Cannot perform write: primary replica for shard [\"\", +inf) not available";
    for (case, response) in [
        (
            Case::Denied,
            json!({"t": 18, "e": 6_000_000, "r": ["User `u` does not have the required `write` permission."]}),
        ),
        (Case::Missing, json!({"t": 18, "e": 4_100_000, "r": ["Table `shop.orders` does not exist."]})),
        (Case::Full, json!({"t": 1, "r": [{"errors": 1, "first_error": unavailable}]})),
    ] {
        let set_fault = async |is_on: bool| {
            std::fs::write(&file, if is_on { response.to_string() } else { String::new() }).unwrap()
        };
        faults::waits(&KIND, &replacing(reqlite.port), case, set_fault).await;
    }
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn a_numeric_key_is_found_and_a_missing_document_is_reported() {
    let reqlite = Emulator::reqlite().await;
    let target = connected(&KIND, &server(reqlite.port)).await;
    let metadata = json!({"db_name": "shop", "table": "orders", "primary_key": "{body.id}"});
    let keyed = |method: &str| mapped(server(reqlite.port), method, &metadata);
    let updating = connected(&KIND, &keyed("update")).await;
    respond(&*target, &format!("insert {ORDERS}"), r#"{"id": 7}"#).await;

    for _ in 0..2 {
        let updated = updating.execute(message("m", br#"{"id": 7, "paid": true}"#)).await.unwrap();
        assert_eq!(updated.unapplied_reason(), None);
    }
    assert_eq!(run(&*target, &format!("get {ORDERS} key=7 key_type=number"), "").await[0]["paid"], true);

    assert_eq!(updating.execute(message("m", br#"{"id": 8}"#)).await.unwrap_err().fault(), Fault::Message);
    assert!(respond(&*target, &format!("update {ORDERS} key=8"), "{}").await.unapplied_reason().is_some());

    let bodies = [r#"{"id": 7}"#; 2].map(str::to_owned);
    let deleting = binding::RunningBinding::start(&KIND, &keyed("delete"), &bodies).await;
    deleting.drained().await;
    assert_eq!((deleting.status().stats.unapplied_writes, deleting.dead_letters().len()), (1, 0));
    deleting.stop().await;
}
