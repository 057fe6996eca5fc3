//! Firestore and Spanner against the emulators of the Google Cloud CLI, which no package registry has.

use kubemq_connectors::Fault;
use kubemq_drivers::targets::gcp::spanner::KIND;
use serde_json::json;

use crate::clouds::{mapped, respond};
use crate::compliance::{connected, extended, message};
use crate::servers::clouds::Emulator;
use crate::{firestore, spanner};

#[tokio::test]
#[ignore = "needs the Google Cloud CLI: tests/services"]
async fn firestore_works() {
    let emulator = Emulator::firestore().await;
    firestore::check_operations(emulator.port).await;
    firestore::check_compliance(emulator.port).await;
}

/// The request for a new instance or database.
#[derive(Clone, PartialEq, prost::Message)]
struct Create {
    #[prost(string, tag = "1")]
    parent: String,
    #[prost(string, tag = "2")]
    name: String,
}

async fn create(port: u16, method: &str, parent: &str, name: &str) {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    client.ready().await.unwrap();
    let request = tonic::Request::new(Create { parent: parent.to_owned(), name: name.to_owned() });
    let path = format!("/google.spanner.admin.{method}").parse().unwrap();
    client.unary(request, path, tonic_prost::ProstCodec::<Create, ()>::default()).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the Google Cloud CLI: tests/services"]
async fn spanner_works() {
    let emulator = Emulator::spanner().await;
    let port = emulator.port;
    create(port, "instance.v1.InstanceAdmin/CreateInstance", "projects/shop", "main").await;
    create(port, "database.v1.DatabaseAdmin/CreateDatabase", "projects/shop/instances/main", "CREATE DATABASE shop")
        .await;
    spanner::check_operations(port).await;

    let target = connected(&KIND, &spanner::database(port)).await;
    let columns =
        "id INT64, n NUMERIC, j JSON, t TIMESTAMP, d DATE, s STRING(2), f FLOAT32, b BYTES(MAX), CHECK (id > 0)";
    spanner::create_table(&*target, "typed", columns).await;
    let writing = connected(&KIND, &mapped(spanner::database(port), "insert", &json!({"table_name": "typed"}))).await;
    let row = r#"{"id": 1, "n": 12345678901234567890.123456789, "j": {"a": [1]}, "t": "2024-01-01T01:00:00.5+01:00",
        "d": "2024-02-29", "f": 0.1000000001}"#;
    writing.execute(message("m", row.as_bytes())).await.unwrap();
    let read = respond(&*target, "read table_name=typed", r#"["n", "j", "t", "d", "f"]"#).await;
    let expected = json!([["12345678901234567890.123456789", {"a": [1]}, "2024-01-01T00:00:00.5Z", "2024-02-29", 0.1]]);
    assert_eq!(json!(spanner::values(&read)), expected);
    for cell in
        [r#""s": "long""#, r#""d": "2023-02-29""#, r#""n": 1e40"#, r#""t": "soonZ""#, r#""b": "*""#, r#""id": 0"#]
    {
        let failure = writing.execute(message("m", format!(r#"{{"id": 2, {cell}}}"#).as_bytes())).await.unwrap_err();
        assert_eq!(failure.fault(), Fault::Message, "{cell}: {failure}");
    }
    let elsewhere = extended(spanner::database(port), &[("db", "projects/shop/instances/main/databases/other")]);
    let elsewhere = crate::compliance::connect(&KIND, &elsewhere).await.unwrap();
    assert_eq!(elsewhere.probe().await.unwrap_err().fault(), Fault::Setup);
    spanner::check_compliance(port).await;
}
