//! `cache.hazelcast` against Hazelcast.

use kubemq_connectors::FailureClass;
use kubemq_drivers::targets::hazelcast::KIND;
use serde_json::json;

use crate::clouds::{call, respond, run};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, Subject, connected, extended, fetch, request, subject};
use crate::servers::hazelcast::Hazelcast;
use crate::servers::line::FaultProxy;

fn member(port: u16) -> Properties {
    vec![("address", format!("127.0.0.1:{port}")), ("map_name", "orders".into())]
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Hazelcast::start().await;
    let port = server.process.port;
    let broken = FaultProxy::to(server.process.port).await;
    broken.break_connections();
    let target = connected(
        &KIND,
        &extended(member(port), &[("address", &format!("127.0.0.1:{},127.0.0.1:{port}", broken.port))]),
    )
    .await;

    for value_type in ["bytes", "string", "json"] {
        let typed = connected(&KIND, &extended(member(port), &[("value_type", value_type)])).await;
        respond(&*typed, &format!("set map_name=shared key={value_type} ttl=600"), "\"ä😀\"").await;
        assert_eq!(typed.execute(call("set key=a", b"\xff")).await.is_ok(), value_type == "bytes");
    }
    server.run_java_client();
    for length in 1..=8 {
        assert_eq!(run(&*target, &format!("get map_name=shared key=ä{}", "k".repeat(length)), "").await, length);
    }
    assert_eq!(
        run(&*target, "get_list list_name=items@shop", "").await,
        json!(["AQ==", "a", 5_000_000_000_u64, true, 1.5, {}])
    );
    assert_eq!(run(&*target, "get_list list_name=none", "").await, json!([]));
    let failure = async |line| target.execute(call(line, "")).await.unwrap_err();
    assert_eq!(failure("get map_name=shared key=object").await.class(), FailureClass::Permanent);
    respond(&*target, "delete map_name=shared key=object", "").await;
    assert_eq!(failure("get map_name=shared key=object").await.to_string(), "no data found for this key");
    let too_few = failure("set map_name=guarded key=a").await;
    assert!(too_few.class() == FailureClass::Unavailable && !too_few.is_ambiguous(), "{too_few}");
    assert!(too_few.to_string().contains("SplitBrainProtectionException"), "{too_few}");

    compliance::all(&Subject {
        read: Some(|| call("get key=a", "")),
        bad_credentials: Some(|port| extended(member(port), &[("username", "another-cluster")])),
        ..subject(&KIND, port, member, |bytes| call("set key=a", bytes), call("get key=missing", ""))
    })
    .await;
    let properties = |port| extended(member(port), &[("key", "{body.id}"), ("value_type", "json")]);
    let read =
        async |id: &str| binding::text_of(&fetch(&*target, request(&[("method", "get"), ("key", id)], b"")).await?);
    binding::all(&Store { kind: &KIND, server: port, properties, rejected: None }, read, None).await;
}
