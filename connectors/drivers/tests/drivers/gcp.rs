//! The Google Cloud kinds against their emulators.

use kubemq_connectors::template::escape_path_segment;
use kubemq_connectors::{FailureClass, Item};
use kubemq_drivers::sources;
use kubemq_drivers::targets::gcp::{bigtable, pubsub, storage};
use serde_json::{Value, json};

use crate::brokers::{self, Broker, RunningSource, tagged};
use crate::clouds::{self, call, mapped, respond, run};
use crate::compliance::binding::{self, Store};
use crate::compliance::{
    self, Properties, Subject, connected, extended, fetch, request, retry_while_unavailable, subject,
};
use crate::servers::clouds::Emulator;
use crate::servers::line::FaultProxy;

fn endpoint(port: u16) -> Properties {
    vec![("endpoint", format!("http://127.0.0.1:{port}"))]
}

fn project(port: u16) -> Properties {
    extended(endpoint(port), &[("project_id", "shop")])
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn pubsub_works_in_both_directions() {
    let emulator = Emulator::pubsub().await;
    let port = emulator.port;
    let proxy = FaultProxy::to(emulator.port).await;
    let broker = Broker {
        target: &pubsub::KIND,
        target_properties: extended(project(port), &[("topic_id", "orders")]),
        source: &sources::pubsub::KIND,
        source_properties: extended(
            project(proxy.port),
            &[("subscriber_id", "orders"), ("ack_deadline_seconds", "10")],
        ),
    };
    let target = connected(&pubsub::KIND, &broker.target_properties).await;
    let raw = extended(broker.source_properties.clone(), &[("body_format", "raw")]);
    let mut source = RunningSource::open(broker.source, &raw).await;
    let bytes = (0..=255).collect::<Vec<u8>>().repeat(4096);
    let sent = retry_while_unavailable(async || target.execute(tagged(&bytes, &[])).await).await;
    let item = source.next().await;
    assert!(item.data == bytes && item.id == Some(format!("pubsub:{}", sent.metadata["event_id"])));
    let keyed = connected(&pubsub::KIND, &extended(broker.target_properties.clone(), &[("ordering_key", "k")])).await;
    keyed.execute(tagged(b"x", &[])).await.unwrap();
    let key = async |item: &Item| brokers::ordering_key(broker.source, &raw, item).await;
    assert_eq!([key(&item).await, key(&source.next().await).await], [None, Some("k".into())]);
    source.stop().await;
    clouds::leased_source(&broker, &proxy, "pubsub").await;
    let write = |bytes: &[u8]| call("topic_id=orders tags={\"a\":\"b\"}", bytes);
    compliance::all(&subject(&pubsub::KIND, port, project, write, call("topic_id=missing", "x"))).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn storage_works() {
    let emulator = Emulator::cloud_storage().await;
    let port = emulator.port;
    let target = connected(&storage::KIND, &endpoint(emulator.port)).await;
    for line in [
        "create_bucket bucket=orders project_id=shop",
        "create_bucket bucket=archive project_id=shop location=EU storage_class=STANDARD",
        "upload bucket=orders object=a/1",
        "copy bucket=orders object=a/1 dst_bucket=archive rename_object=copied",
        "rename bucket=orders object=a/1 rename_object=a/2",
        "rename bucket=orders object=a/2 rename_object=a/2",
        "move bucket=orders object=a/2 dst_bucket=archive rename_object=moved",
        "delete bucket=archive object=copied",
    ] {
        respond(&*target, line, "abc").await;
    }
    assert_eq!(run(&*target, "list bucket=orders", "").await, json!([]));
    let listed = run(&*target, "list bucket=archive", "").await;
    assert_eq!(json!([listed[0]["Name"], listed[0]["Size"], listed[1]]), json!(["moved", 3, null]));
    let local_file = target.execute(call("upload bucket=orders object=a path=file.txt", "")).await.unwrap_err();
    assert_eq!(local_file.class(), FailureClass::Permanent);

    let write = |bytes: &[u8]| call("upload bucket=orders object=a/b+ü", bytes);
    let subject = subject(&storage::KIND, port, endpoint, write, call("download bucket=orders object=missing", ""));
    compliance::all(&Subject { read: Some(|| call("download bucket=orders object=a/b+ü", "")), ..subject }).await;
    let properties = |port| mapped(endpoint(port), "upload", &json!({"bucket": "orders", "object": "{body.id}"}));
    let read = async |id: &str| {
        let get = request(&[("method", "download"), ("bucket", "orders"), ("object", &escape_path_segment(id))], b"");
        binding::text_of(&fetch(&*target, get).await?)
    };
    binding::all(&Store { kind: &storage::KIND, server: port, properties, rejected: None }, read, None).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn bigtable_works() {
    fn instance(port: u16) -> Properties {
        extended(project(port), &[("instance", "main")])
    }
    let emulator = Emulator::bigtable().await;
    let port = emulator.port;
    let target = connected(&bigtable::KIND, &instance(emulator.port)).await;
    let value = |cell: &Value| reqsign::hash::base64_decode(cell["Value"].as_str().unwrap()).unwrap();
    run(&*target, "create_table table_name=orders", "").await;
    run(&*target, "create_column_family table_name=orders column_family=f", "").await;
    assert_eq!(run(&*target, "get_tables", "").await, json!(["orders"]));
    let rows = r#"[{"set_row_key": "a1", "n": 12345678901234567890.10, "s": "x"}, {"set_row_key": "b", "s": "y"}]"#;
    run(&*target, "write_batch table_name=orders column_family=f", rows).await;
    let row = run(&*target, "get_row table_name=orders row_key_prefix=a1", "").await;
    assert_eq!((&row["f"][0]["Column"], value(&row["f"][0])), (&json!("f:n"), b"12345678901234567890.10".to_vec()));
    let filtered = run(&*target, "get_all_rows_by_column table_name=orders column_name=s", r#"["a1"]"#).await;
    assert_eq!(json!([filtered[0]["f"][0]["Column"], filtered[0]["f"][1], filtered[1]]), json!(["f:s", null, null]));
    run(&*target, "delete_row table_name=orders row_key_prefix=a", "").await;
    let remaining = run(&*target, "get_all_rows table_name=orders", "").await;
    assert_eq!(json!([remaining[0]["f"][0]["Row"], remaining[1]]), json!(["b", null]));
    let failed_row = call("write_batch table_name=orders column_family=missing", rows);
    target.execute(failed_row).await.expect_err("the status of each row is checked");

    let write = |_: &[u8]| call("write table_name=orders column_family=f", r#"{"set_row_key": "x", "a": 1}"#);
    compliance::all(&subject(&bigtable::KIND, port, instance, write, call("get_all_rows table_name=missing", "")))
        .await;
    let properties = |port| {
        mapped(instance(port), "write", &json!({"table_name": "orders", "column_family": "f", "row_key": "{body.id}"}))
    };
    let read = async |id: &str| {
        let get = request(&[("method", "get_row"), ("table_name", "orders"), ("row_key_prefix", id)], b"");
        let row: Value = serde_json::from_slice(&fetch(&*target, get).await?).ok()?;
        // The newest version comes first.
        let cell = row["f"].as_array()?.iter().find(|cell| cell["Column"] == "f:text")?;
        serde_json::from_slice::<String>(&value(cell)).ok()
    };
    binding::all(&Store { kind: &bigtable::KIND, server: port, properties, rejected: None }, read, None).await;
    run(&*target, "delete_table table_name=orders", "").await;
    assert_eq!(run(&*target, "get_tables", "").await, json!([]));
}
