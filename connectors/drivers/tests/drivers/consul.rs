//! `stores.consulkv` against Consul.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::template::escape_path_segment;
use kubemq_drivers::targets::consul::KIND;
use serde_json::{Value, json};

use crate::clouds::{call, mapped, respond, run};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, Subject, connected, extended, fetch, request, subject};
use crate::servers::clouds::Emulator;

fn agent(port: u16) -> Properties {
    vec![("address", format!("127.0.0.1:{port}")), ("token", Emulator::CONSUL_TOKEN.into())]
}

fn value(data: &[u8]) -> Vec<u8> {
    let entry: Value = serde_json::from_slice(data).unwrap();
    STANDARD.decode(entry["Value"].as_str().unwrap_or_default()).unwrap()
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let consul = Emulator::consul().await;
    let port = consul.port;
    let target = connected(&KIND, &agent(consul.port)).await;
    for key in ["a/1", "ab"] {
        respond(&*target, "put", &json!({"Key": key, "Value": "eA==", "Flags": 7}).to_string()).await;
    }
    let listed = run(&*target, "list prefix=a/ require_consistent=true", "").await;
    assert_eq!(json!([listed[0]["Key"], listed[0]["Flags"], listed[1]]), json!(["a/1", 7, null]));
    respond(&*target, "delete key=a/1", "").await;
    assert_eq!(run(&*target, "list prefix=a/", "").await, Value::Null);
    assert_eq!(run(&*target, "list", "").await[0]["Key"], "ab");

    let write = |bytes: &[u8]| call("put", json!({"Key": "a/b+ü", "Value": STANDARD.encode(bytes)}).to_string());
    compliance::all(&Subject {
        read: Some(|| call("get key=a/b+ü", "")),
        bytes: |response| value(response.data.as_ref().unwrap()),
        bad_credentials: Some(|port| extended(agent(port), &[("token", "wrong-password")])),
        ..subject(&KIND, port, agent, write, call("get key=missing", ""))
    })
    .await;
    let properties = |port| mapped(agent(port), "put", &json!({"key": "orders/{body.id}"}));
    let read = async |id: &str| {
        let get = request(&[("method", "get"), ("key", &format!("orders/{}", escape_path_segment(id)))], b"");
        binding::text_of(&value(&fetch(&*target, get).await?))
    };
    binding::all(&Store { kind: &KIND, server: port, properties, rejected: None }, read, None).await;
}
