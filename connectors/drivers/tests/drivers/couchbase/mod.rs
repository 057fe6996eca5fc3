//! `stores.couchbase` against Couchbase's mock, and against an in-test server for what the mock lacks.

mod stand_in;

use std::io::{Read as _, Write as _};

use futures_util::future::join_all;
use kubemq_connectors::Fault;
use kubemq_drivers::targets::couchbase::KIND;

use self::stand_in::StandIn;
use crate::clouds::{call, failure, respond};
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{
    self, Properties, Subject, TlsProperties, connect, connected, extended, fetch, message, request, subject,
};
use crate::servers::clouds::Emulator;

/// Runs a command of `Couchbase.java`.
fn control(mock: &Emulator, command: &str) -> u16 {
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", mock.port)).unwrap();
    writeln!(stream, "{command}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.parse().unwrap()
}

fn bucket(name: &str, port: u16) -> Properties {
    let login = [("bucket", name), ("username", name), ("password", "couchbase-password")];
    extended(vec![("url", format!("couchbase://127.0.0.1:{port}"))], &login)
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn passes_the_compliance_suite() {
    let mock = Emulator::couchbase().await;
    let port = control(&mock, "port single");
    let single = |port| bucket("single", port);
    let target = connected(&KIND, &single(port)).await;
    respond(&*target, "set key=a expiry_seconds=40000000", "1").await;
    let cas = respond(&*target, "get key=a", "").await.metadata["cas"].parse::<u64>().unwrap();
    assert_eq!(failure(&*target, &format!("delete key=a cas={}", cas + 1), "").await.fault(), Fault::Message);
    respond(&*target, &format!("delete key=a cas={cas}"), "").await;
    for line in ["get key=a", "delete key=a"] {
        assert_eq!(failure(&*target, line, "").await.to_string(), "document not found");
    }
    let deleting = connected(&KIND, &extended(single(port), &[("key", "{body}"), ("method", "delete")])).await;
    deleting.execute(message("m", b"a")).await.unwrap();
    let replicating = connected(&KIND, &extended(single(port), &[("num_to_replicate", "1")])).await;
    assert_eq!(failure(&*replicating, "set key=a", "").await.fault(), Fault::Setup);

    compliance::all(&Subject {
        read: Some(|| call("get key=a", "")),
        bad_credentials: Some(|port| extended(bucket("single", port), &[("password", "wrong-password")])),
        ..subject(&KIND, port, single, |bytes| call("set key=a", bytes), call("get key=missing", ""))
    })
    .await;
    let properties = |port| extended(bucket("single", port), &[("key", "{body.id}"), ("value_type", "json")]);
    let read =
        async |id: &str| binding::text_of(&fetch(&*target, request(&[("method", "get"), ("key", id)], b"")).await?);
    let degrade = |is_on: bool| {
        control(&mock, if is_on { "fail single ETMPFAIL -1" } else { "fail single SUCCESS 0" });
    };
    binding::all(&Store { kind: &KIND, server: port, properties, rejected: None }, read, Some(&degrade)).await;
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn writes_follow_a_failover_and_a_rebalance() {
    let mock = Emulator::couchbase().await;
    let settings = [("key", "{body.id}"), ("num_to_replicate", "1"), ("num_to_persist", "2"), ("timeout_seconds", "2")];
    let properties = extended(bucket("cluster", control(&mock, "port cluster")), &settings);
    let binding = RunningBinding::start(&KIND, &properties, &[]).await;
    // The first node is the only one in `url`.
    for (round, change) in ["port cluster", "failover cluster 0", "respawn cluster 0"].into_iter().enumerate() {
        control(&mock, change);
        (0..40).for_each(|number| binding.memory.put("in", &binding::body(&format!("ä-{number}"), round), &[]));
        binding.drained().await;
        assert_eq!((control(&mock, "count cluster"), binding.dead_letters()), (40, Vec::new()), "{change}");
    }
    binding.stop().await;
}

#[tokio::test]
async fn collections_formats_and_tls_work() {
    let server = StandIn::start().await;
    let trusting = server.properties();
    let untrusting = trusting.iter().filter(|(name, _)| *name != "ca_cert").cloned().collect();
    compliance::certificates_are_checked(&KIND, &TlsProperties { trusting, untrusting }).await;
    let target = connected(&KIND, &extended(server.properties(), &[("value_type", "json")])).await;
    respond(&*target, "set key=a expiry_seconds=7", "{}").await;
    // The flags and the TTL, the collection's id 300, the key and the value.
    assert_eq!(server.state().last_write, b"\x02\0\0\0\0\0\0\x07\xac\x02a{}");
    for (line, data) in [("set key=a", "not JSON"), (&format!("set key={}", "k".repeat(251)), "{}")] {
        assert_eq!(failure(&*target, line, data).await.fault(), Fault::Message);
    }
    for wrong in ["password", "bucket", "collection"] {
        let target = connect(&KIND, &extended(server.properties(), &[(wrong, "wrong")])).await.unwrap();
        assert_eq!(target.probe().await.unwrap_err().fault(), Fault::Setup, "{wrong}");
    }
}

#[tokio::test]
async fn a_write_is_confirmed_only_once_it_is_durable() {
    let server = StandIn::start().await;
    let target = connected(&KIND, &extended(server.properties(), &[("timeout_seconds", "1")])).await;
    server.state().observed = vec![1, 4, 5];
    assert_eq!(failure(&*target, "set key=a", "").await.fault(), Fault::Availability);
    // After a failover, the new history may have reached the write's number without the write.
    server.state().observed = vec![2, 9, 9, 1, 4];
    let target = connected(&KIND, &server.properties()).await;
    assert!(failure(&*target, "set key=a", "").await.to_string().contains("lost in a failover"));
    server.state().observed = vec![2, 9, 9, 1, 5];
    respond(&*target, "set key=a", "").await;
}

#[tokio::test]
async fn messages_wait_out_faults() {
    let wait = async |(case, status): (Case, u16)| {
        let server = StandIn::start().await;
        let set_fault = async |is_on: bool| server.state().write_status = if is_on { status } else { 0 };
        faults::waits(&KIND, &extended(server.properties(), &[("key", "{body.id}")]), case, set_fault).await;
    };
    join_all([(Case::Denied, 0x24), (Case::Missing, 0x88), (Case::Full, 0x82)].map(wait)).await;
}

#[tokio::test]
async fn a_silent_node_does_not_hold_up_the_map() {
    let server = StandIn::start().await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut properties = extended(server.properties(), &[("timeout_seconds", "120")]);
    let (_, url) = properties.iter_mut().find(|(name, _)| *name == "url").unwrap();
    *url = url.replace("://", &format!("://{},", silent.local_addr().unwrap()));

    let target = connect(&KIND, &properties).await.unwrap();
    respond(&*target, "set key=a", "").await;

    // The request to the silent node has not timed out: its connection is still open.
    let mut stream = silent.accept().await.unwrap().0.into_std().unwrap();
    assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
