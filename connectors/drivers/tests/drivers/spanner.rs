//! `gcp.spanner` against the in-memory server of Google's Go client. `google_emulators` runs the same checks, and more,
//! against Google's emulator.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::{Fault, Response, Target};
use kubemq_drivers::targets::gcp::spanner::KIND;
use serde_json::{Value, json};

use crate::clouds::{call, failure, mapped, respond, run, send_batch};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, Subject, connected, extended, message, subject, wait_until};
use crate::servers::clouds::Emulator;
use crate::servers::line::FaultProxy;

pub fn database(port: u16) -> Properties {
    vec![("endpoint", format!("http://127.0.0.1:{port}")), ("db", "projects/shop/instances/main/databases/shop".into())]
}

/// Creates a table whose key is the column `id`, and waits until it exists.
pub async fn create_table(target: &dyn Target, name: &str, columns: &str) {
    let statements = json!([format!("CREATE TABLE {name} ({columns}) PRIMARY KEY (id)")]).to_string();
    assert!(run(target, "update_database_ddl", &statements).await["name"].as_str().unwrap().contains("/operations/"));
    let read = format!("read table_name={name}");
    let exists = async || failure(target, &read, r#"["id"]"#).await.to_string() == "no rows found";
    wait_until("the table is created", Duration::from_secs(60), exists).await;
}

/// Returns the values of each row.
pub fn values(response: &Response) -> Vec<Vec<Value>> {
    let rows: Vec<Value> = serde_json::from_slice(response.data.as_ref().unwrap()).unwrap();
    rows.iter()
        .map(|row| row["columns"].as_array().unwrap().iter().map(|cell| cell["value"].clone()).collect())
        .collect()
}

pub async fn check_operations(port: u16) {
    let target = connected(&KIND, &database(port)).await;
    create_table(&*target, "items", "id INT64, price FLOAT64, name STRING(MAX) NOT NULL, tags ARRAY<INT64>").await;
    let rows = |names: Value, values: Value| {
        json!([{"table_name": "items", "column_names": names, "column_values": values}]).to_string()
    };
    let big = 9_007_199_254_740_993_i64;
    let first = rows(json!(["id", "price", "name", "tags"]), json!([big, 1, "a", [1, null]]));
    respond(&*target, "insert", &first).await;
    respond(&*target, "update", &rows(json!(["id", "name"]), json!([big, "b"]))).await;
    respond(&*target, "insert_or_update table_name=items", r#"{"id": 1, "name": "c"}"#).await;
    let read = respond(&*target, "read table_name=items", r#"["id", "price", "name", "tags"]"#).await;
    assert_eq!(json!(values(&read)), json!([[1, null, "c", null], [big, 1, "b", [1, null]]]));
    let query = compliance::request(&[("method", "query"), ("query", "SELECT price FROM items WHERE id = 1")], b"");
    let as_kubemq = connected(&KIND, &extended(database(port), &[("strict_nulls", "false")])).await;
    assert_eq!(as_kubemq.execute(query).await.unwrap().data.unwrap(), r#"[{"columns":[{"name":"price","value":0}]}]"#);

    let writing = connected(&KIND, &mapped(database(port), "update", &json!({"table_name": "items"}))).await;
    assert_eq!(send_batch(&*writing, &[r#"{"id": 1, "name": "d"}"#, r#"{"id": 1, "name": "e"}"#]).await, 2);
    assert_eq!(values(&respond(&*target, "read table_name=items", r#"["name"]"#).await)[0], ["e"]);
    for (body, expected) in [
        (r#"{"id": 2, "name": "no such row"}"#, Fault::Message),
        (r#"{"id": 1, "name": null}"#, Fault::Message),
        (r#"{"id": 1.5}"#, Fault::Message),
        (r#"{"id": 1, "unknown": 1}"#, Fault::Unknown),
        (&first, Fault::Message),
    ] {
        let failure = writing.execute(message("m", body.as_bytes())).await.unwrap_err();
        assert_eq!(failure.fault(), expected, "{body}: {failure}");
    }
    assert_eq!(failure(&*target, "insert", &first).await.fault(), Fault::Message);
    let uneven = failure(&*target, "insert", &rows(json!(["id"]), json!([1, 2]))).await;
    assert_eq!(uneven.to_string(), "please verify column_values and column_names are the same size");
    let missing = connected(&KIND, &mapped(database(port), "insert", &json!({"table_name": "missing"}))).await;
    assert_eq!(missing.execute(message("m", br#"{"id": 1}"#)).await.unwrap_err().fault(), Fault::Setup);
}

pub async fn check_compliance(port: u16) {
    let target = connected(&KIND, &database(port)).await;
    create_table(&*target, "blobs", "id INT64, content BYTES(MAX)").await;
    create_table(&*target, "orders", "id STRING(MAX) NOT NULL, text STRING(MAX) NOT NULL").await;
    let write = |bytes: &[u8]| {
        call("insert_or_update table_name=blobs", json!({"id": 1, "content": STANDARD.encode(bytes)}).to_string())
    };
    compliance::all(&Subject {
        prepare: vec![write(b"")],
        read: Some(|| call("read table_name=blobs", r#"["content"]"#)),
        bytes: |response| STANDARD.decode(values(response)[0][0].as_str().unwrap()).unwrap(),
        ..subject(&KIND, port, database, write, call("insert table_name=blobs", r#"{"id": 1}"#))
    })
    .await;
    let properties = |port| mapped(database(port), "insert_or_update", &json!({"table_name": "orders"}));
    let read = async |id: &str| {
        let rows = values(&respond(&*target, "read table_name=orders", r#"["id", "text"]"#).await);
        Some(rows.iter().find(|row| row[0] == id)?[1].as_str()?.to_owned())
    };
    let rejected = Some(r#"{"id":"id-1","text":null}"#);
    binding::all(&Store { kind: &KIND, server: port, properties, rejected }, read, None).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Emulator::spannertest().await;
    check_operations(server.port).await;
    check_compliance(server.port).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn a_lost_session_and_a_changed_column_cost_no_message() {
    let servers = [Emulator::spannertest().await, Emulator::spannertest().await];
    for (server, columns) in servers.iter().zip(["id INT64", "id STRING(MAX)"]) {
        create_table(&*connected(&KIND, &database(server.port)).await, "items", columns).await;
    }
    let proxy = FaultProxy::to(servers[0].port).await;
    let target = connected(&KIND, &database(proxy.port)).await;
    respond(&*target, "insert table_name=items", r#"{"id": 1}"#).await;
    proxy.redirect(servers[1].port);
    compliance::retry_while_unavailable(async || {
        target.execute(call("insert table_name=items", r#"{"id": "a"}"#)).await
    })
    .await;
}
