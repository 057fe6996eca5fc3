//! `messaging.nats` against NATS.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use kubemq_connectors::engine::Phase;
use kubemq_connectors::{Engine, FailureClass, Request, config};
use kubemq_drivers::{REGISTRY, sources, targets};
use kubemq_schema::{Resolver, file};

use crate::brokers;
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{Broker, RunningSource, item_to_request, tagged};
use crate::compliance;
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, request, subject, wait_until};
use crate::servers::line::FaultProxy;
use crate::servers::nats::Nats;
use crate::testing::MemoryBroker;

fn properties(port: u16, more: &[(&'static str, &str)]) -> Properties {
    extended(vec![("url", Nats::url(port))], more)
}

async fn client(port: u16) -> async_nats::Client {
    let options = async_nats::ConnectOptions::with_user_and_password("tester".into(), Nats::PASSWORD.into());
    options.connect(format!("127.0.0.1:{port}")).await.expect("the server is up")
}

/// Creates a stream that stores the given subjects.
async fn create_stream(port: u16, subject: &str) {
    let config = async_nats::jetstream::stream::Config {
        name: subject.split('.').next().unwrap().to_uppercase(),
        subjects: vec![subject.into()],
        ..Default::default()
    };
    async_nats::jetstream::new(client(port).await).create_stream(config).await.expect("the stream can be created");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Nats::start().await;
    create_stream(server.process.port, "kept.>").await;
    let to_stream: fn(&[u8]) -> Request = |bytes| request(&[("subject", "kept.a")], bytes);
    let to_core: fn(&[u8]) -> Request = |bytes| request(&[("subject", "a")], bytes);
    for write in [to_stream, to_core] {
        let rejected = request(&[("subject", "denied.a")], b"");
        compliance::all(&Subject {
            bad_credentials: Some(|port| vec![("url", format!("nats://tester:wrong-password@127.0.0.1:{port}"))]),
            ..subject(&targets::nats::KIND, server.process.port, |port| properties(port, &[]), write, rejected)
        })
        .await;
    }
    let server = Nats::encrypted().await;
    let key = std::fs::read_to_string(&server.certificates.key).unwrap();
    let certificate = std::fs::read_to_string(&server.certificates.certificate).unwrap();
    let with_client_cert =
        properties(server.process.port, &[("cert_file", &certificate), ("cert_key", &key), ("tls", "true")]);
    let tls = TlsProperties::new(with_client_cert, &server.certificates.ca);
    compliance::certificates_are_checked(&targets::nats::KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn stream_messages_are_delivered_once_and_in_order() {
    let mut server = Nats::start().await;
    let port = server.process.port;
    create_stream(port, "kept.>").await;
    let broker = Broker {
        target: &targets::nats::KIND,
        target_properties: properties(port, &[("subject", "kept.a")]),
        source: &sources::nats::KIND,
        source_properties: properties(port, &[("subject", "kept.*")]),
    };
    brokers::requeued_message_is_overtaken(&broker).await;
    brokers::without_a_crash(&broker).await;
    // A crash can lose the nacks of the messages in flight. As the kind's notes say, only this keeps the order then.
    let broker =
        Broker { source_properties: properties(port, &[("subject", "kept.*"), ("max_inflight", "1")]), ..broker };
    brokers::survives_a_server_crash(&broker, async || server.process.crash_and_restart().await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn headers_survive_a_channel() {
    let server = Nats::start().await;
    let port = server.process.port;
    let out = connected(&targets::nats::KIND, &properties(port, &[("subject", "out.{tags.region}")])).await;
    let mut first = RunningSource::open(
        &sources::nats::KIND,
        &properties(port, &[("subject", "out.>"), ("dynamic_mapping", "true")]),
    )
    .await;
    let mut subscriber = client(port).await.subscribe("mirror").await.unwrap();
    let mirror = connected(&targets::nats::KIND, &properties(port, &[("subject", "{channel}")])).await;
    let tags = [("region", "eu"), ("nats.h.Trace", "1"), ("nats.h.Trace.1", "2")];
    out.execute(tagged(b"body", &tags)).await.unwrap();
    let item = first.next().await;
    assert_eq!(item.channel, "out.eu");
    let metadata: serde_json::Value = serde_json::from_str(&item.metadata).unwrap();
    assert_eq!(metadata, serde_json::json!({"replay": "", "subject": "out.eu"}));
    mirror.execute(item_to_request(&item)).await.unwrap();
    let message = subscriber.next().await.unwrap();
    let headers = message.headers.unwrap();
    let all = |name: &str| headers.get_all(name).map(|value| value.as_str().to_owned()).collect::<Vec<_>>();
    assert_eq!((all("Trace"), all("region")), (vec!["1".to_owned(), "2".to_owned()], vec!["eu".to_owned()]));
    assert_eq!(headers.len(), 2, "nothing was added: {headers:?}");
    first.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn stream_drops_duplicates() {
    let server = Nats::start().await;
    let port = server.process.port;
    create_stream(port, "kept.>").await;
    let settings = [("subject", "kept.a"), ("deduplicate_by", "{message_id}")];
    let target = connected(&targets::nats::KIND, &properties(port, &settings)).await;
    let send = async || target.execute(tagged(b"x", &[])).await.unwrap().metadata;
    let expected: BTreeMap<String, String> =
        [("result", "ok"), ("stream", "KEPT"), ("sequence", "1")].map(|(a, b)| (a.to_owned(), b.to_owned())).into();
    assert_eq!((send().await, send().await), (expected.clone(), expected));
    let denied = connected(&targets::nats::KIND, &properties(port, &[("subject", "denied.a")])).await;
    assert_eq!(denied.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn subscriber_of_everything_does_not_stop_the_target() {
    let server = Nats::core_only().await;
    let port = server.process.port;
    let client = client(port).await;
    let mut everything = client.subscribe(">").await.unwrap();
    client.publish("ready", "".into()).await.unwrap();
    everything.next().await.unwrap();
    let target =
        connected(&targets::nats::KIND, &properties(port, &[("subject", "a"), ("timeout_seconds", "4")])).await;
    target.execute(tagged(b"x", &[])).await.unwrap();
    while everything.next().await.unwrap().subject.as_str() != "a" {}
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn user_without_jetstream_permissions_uses_core_nats() {
    let server = Nats::start().await;
    let url = Nats::url(server.process.port).replace("tester", "restricted");
    let restricted = properties(0, &[("url", &url), ("subject", "orders.new")]);
    let mut source = RunningSource::open(&sources::nats::KIND, &restricted).await;
    connected(&targets::nats::KIND, &restricted).await.execute(tagged(b"x", &[])).await.unwrap();
    assert_eq!(source.next().await.data, "x");
    source.stop().await;
    let to_stream = connected(&targets::nats::KIND, &[&restricted[..], &[("jetstream", "true".into())]].concat()).await;
    assert_eq!(to_stream.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);
    create_stream(server.process.port, "orders.>").await;
    assert_eq!(to_stream.execute(tagged(b"x", &[])).await.unwrap().metadata["stream"], "ORDERS");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn rejected_message_without_a_stream_becomes_a_dead_letter() {
    let server = Nats::start().await;
    let url = Nats::url(server.process.port);
    let text = serde_json::json!({"bindings": [{
        "name": "b",
        "source": {"kind": "messaging.nats", "properties": {"url": url, "subject": "in"}},
        "target": {"kind": "messaging.nats", "properties": {"url": url, "subject": "out.{tags.missing}"}},
    }]});
    let tree = file::parse(&text.to_string(), Path::new("bindings.yaml")).unwrap();
    let bindings = config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap().bindings;
    let memory = MemoryBroker::default();
    let engine = Engine::new(Arc::new(memory.clone()));
    engine.apply(bindings).await;

    let limit = Duration::from_secs(60);
    wait_until("the binding runs", limit, async || engine.status()[0].phase == Phase::Running).await;
    let publisher = client(server.process.port).await;
    publisher.publish("in", "order".into()).await.unwrap();
    wait_until("there is a dead letter", limit, async || !memory.stored("b.dead-letters").is_empty()).await;

    assert_eq!(memory.stored("b.dead-letters")[0].body, "order");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn burst_without_a_stream_is_buffered() {
    let server = Nats::start().await;
    let port = server.process.port;
    let mut source = RunningSource::open(&sources::nats::KIND, &properties(port, &[("subject", "burst")])).await;
    source.set_holding(true);
    let client = client(port).await;
    for number in 0..5000 {
        client.publish("burst", number.to_string().into()).await.unwrap();
    }
    client.request("$JS.API.INFO", "".into()).await.unwrap();
    source.set_holding(false);
    assert_eq!(source.receive_until("4999").await.len(), 5000);
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn subject_is_read_from_every_stream_that_stores_it() {
    let server = Nats::start().await;
    let port = server.process.port;
    create_stream(port, "eu.>").await;
    create_stream(port, "us.>").await;
    let mut source = RunningSource::open(&sources::nats::KIND, &properties(port, &[("subject", "*.orders")])).await;
    for subject in ["eu.orders", "us.orders"] {
        client(port).await.request(subject, subject.into()).await.unwrap();
        assert_eq!(source.next().await.data, subject);
    }
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn sources_of_one_binding_keep_their_own_consumers() {
    let server = Nats::start().await;
    let port = server.process.port;
    create_stream(port, "shop.>").await;
    let kind = &sources::nats::KIND;
    let client = client(port).await;
    let open = async |subject: &str, others: &[&str]| {
        let of = |subject: &str| properties(port, &[("subject", subject)]);
        let others = others.iter().map(|other| brokers::values(kind, &of(other))).collect();
        RunningSource::with(kind, &of(subject), |settings| settings.siblings.before = others).await
    };
    open("shop.orders", &[]).await.stop().await;
    client.request("shop.orders", "while alone".into()).await.unwrap();
    let mut refunds = open("shop.refunds", &["shop.orders"]).await;
    let mut orders = open("shop.orders", &["shop.refunds"]).await;
    client.request("shop.refunds", "refund".into()).await.unwrap();
    assert_eq!(orders.next().await.data, "while alone");
    assert_eq!(refunds.next().await.data, "refund");
    orders.stop().await;
    refunds.stop().await;
    client.request("shop.refunds", "alone again".into()).await.unwrap();
    let mut refunds = open("shop.refunds", &[]).await;
    assert_eq!(refunds.next().await.data, "alone again");
    refunds.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn held_messages_outlast_the_ack_timeout() {
    let server = Nats::start().await;
    let port = server.process.port;
    create_stream(port, "kept.>").await;
    let mut source = RunningSource::open(&sources::nats::KIND, &properties(port, &[("subject", "kept.a")])).await;
    source.set_holding(true);
    let client = client(port).await;
    for body in ["in flight", "waiting"] {
        client.request("kept.a", body.into()).await.unwrap();
    }
    // The ack timeout is 30 seconds.
    tokio::time::sleep(Duration::from_secs(33)).await;
    source.set_holding(false);
    client.request("kept.a", "last".into()).await.unwrap();
    assert_eq!(source.receive_until("last").await, ["in flight", "waiting", "last"]);
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = Nats::start().await;
    create_stream(server.process.port, "canary").await;
    let route = Route {
        target: &targets::nats::KIND,
        source: &sources::nats::KIND,
        server: server.process.port,
        to: |port| properties(port, &[("subject", "canary")]),
        from: |port| properties(port, &[("subject", "canary")]),
        rejected: Rejected::Body(9 << 20),
        templates: &[Templated::destination("subject", "{body.id}"), Templated::other("deduplicate_by")],
    };
    binding::all(&route, &FaultProxy::to(route.server).await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_wait_for_a_right_a_stream_and_room() {
    let server = Nats::start().await;
    let port = server.process.port;
    let kind = &targets::nats::KIND;
    let to = properties(port, &[("subject", "kept.a"), ("jetstream", "true")]);
    let streams = async_nats::jetstream::new(client(port).await);
    create_stream(port, "kept.>").await;
    let delete = async |is_on: bool| {
        if is_on {
            streams.delete_stream("KEPT").await.unwrap();
        } else {
            create_stream(port, "kept.>").await;
        }
    };
    faults::waits(kind, &to, Case::Missing, delete).await;
    let detecting = connected(kind, &properties(port, &[("subject", "kept.a")])).await;
    detecting.execute(tagged(b"x", &[])).await.unwrap();
    delete(true).await;
    for _ in 0..2 {
        assert_eq!(detecting.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);
    }
    delete(false).await;
    detecting.execute(tagged(b"x", &[])).await.unwrap();
    let fill = async |is_on: bool| {
        let mut config = streams.get_stream("KEPT").await.unwrap().cached_info().config.clone();
        config.discard = async_nats::jetstream::stream::DiscardPolicy::New;
        config.max_messages = if is_on { 1 } else { -1 };
        streams.update_stream(config).await.unwrap();
    };
    faults::waits(kind, &to, Case::Full, fill).await;
    faults::waits(kind, &to, Case::Denied, async |is_on| server.deny(if is_on { "kept" } else { "denied" }).await)
        .await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn source_that_may_not_subscribe_fails() {
    let server = Nats::start().await;
    let url = Nats::url(server.process.port).replace("tester", "restricted");
    let values = brokers::values(&sources::nats::KIND, &vec![("url", url), ("subject", "secret".into())]);
    let settings = kubemq_connectors::Settings::standalone("b", values);
    let mut source = (sources::nats::KIND.open)(settings).await.unwrap();
    let sink = kubemq_connectors::Sink::new(|_| Box::pin(std::future::pending()));
    let ended = tokio::time::timeout(Duration::from_secs(60), source.run(sink, Default::default())).await;
    assert!(ended.unwrap().unwrap_err().is_setup());
}
