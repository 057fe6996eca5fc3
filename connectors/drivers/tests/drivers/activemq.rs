//! `messaging.activemq` against ActiveMQ Classic.

use kubemq_connectors::Request;
use kubemq_drivers::{sources, targets};

use crate::brokers;
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{Broker, RunningSource, item_to_request, tagged};
use crate::compliance;
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, request, subject};
use crate::servers::activemq::ActiveMq;
use crate::servers::line::FaultProxy;

fn properties(port: u16, more: &[(&'static str, &str)]) -> Properties {
    let host = format!("127.0.0.1:{port}");
    extended(vec![("host", host), ("username", "tester".into()), ("password", ActiveMq::PASSWORD.into())], more)
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = ActiveMq::start().await;
    let rejected = Request {
        metadata: request(&[("destination", "/queue/a")], b"").metadata,
        ..tagged(b"x", &[("activemq.h64.x", "?")])
    };
    let write = |bytes: &[u8]| request(&[("destination", "/queue/a")], bytes);
    compliance::all(&Subject {
        bad_credentials: Some(|port| properties(port, &[("password", "wrong-password")])),
        ..subject(&targets::activemq::KIND, server.process.port, |port| properties(port, &[]), write, rejected)
    })
    .await;
    let key = std::fs::read_to_string(&server.certificates.key).unwrap();
    let certificate = std::fs::read_to_string(&server.certificates.certificate).unwrap();
    let host = format!("ssl://127.0.0.1:{}", server.tls_port);
    let with_client_cert =
        properties(0, &[("host", &host), ("client_certificate", &certificate), ("client_key", &key)]);
    let tls = TlsProperties::new(with_client_cert, &server.certificates.ca);
    compliance::certificates_are_checked(&targets::activemq::KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn queue_messages_are_delivered_once_and_in_order() {
    let mut server = ActiveMq::start().await;
    let port = server.process.port;
    let broker = Broker {
        target: &targets::activemq::KIND,
        target_properties: properties(port, &[("destination", "/queue/a")]),
        source: &sources::activemq::KIND,
        source_properties: properties(port, &[("destination", "/queue/a")]),
    };
    brokers::all(&broker, async || server.process.crash_and_restart().await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn headers_survive_a_channel() {
    let server = ActiveMq::start().await;
    let port = server.process.port;
    let to = properties(port, &[("destination", "/queue/{channel}")]);
    let target = connected(&targets::activemq::KIND, &to).await;
    let tags = [("region", "eu"), ("trace:id", "a\nb"), ("activemq.content-type", "application/json")];
    let mut first = tagged(b"{}", &tags);
    std::sync::Arc::make_mut(&mut first.message).channel = "out".into();
    target.execute(first).await.unwrap();
    let read = async |queue: &str| {
        let queue = format!("/queue/{queue}");
        let from =
            properties(port, &[("destination", &queue), ("dynamic_mapping", "true"), ("empty_messages", "accept")]);
        let mut source = RunningSource::open(&sources::activemq::KIND, &from).await;
        let item = source.next().await;
        source.stop().await;
        item
    };
    let item = read("out").await;
    assert_eq!(item.channel, "/queue/out");
    target.execute(item_to_request(&item)).await.unwrap();
    let again = read("mirror").await;
    let headers_of = |item: &kubemq_connectors::Item| {
        let kept = |name: &str| name.contains(".h.") || name.ends_with("content-type");
        item.tags.iter().filter(|(name, _)| kept(name)).cloned().collect::<Vec<_>>()
    };
    assert_eq!(headers_of(&item), headers_of(&again));
    assert!(headers_of(&again).contains(&("activemq.h.trace:id".into(), "a\nb".into())));

    let map = r#"{"map":[{"entry":[{"string":["item","espresso"]}]}]}"#;
    for (body_type, body) in [("text", "hello"), ("text", ""), ("map", map)] {
        let tags =
            [("activemq.body_type", body_type), ("activemq.h.reply-to", "/queue/replies"), ("activemq.priority", "7")];
        let mut request = tagged(body.as_bytes(), &tags);
        std::sync::Arc::make_mut(&mut request.message).channel = "typed".into();
        target.execute(request).await.unwrap();
        let item = read("typed").await;
        assert_eq!(String::from_utf8_lossy(&item.data).contains("espresso"), body_type == "map", "{item:?}");
        for (name, value) in tags {
            assert!(item.tags.contains(&(name.into(), value.into())), "{name} is missing: {item:?}");
        }
    }

    // To a STOMP client, a StreamMessage looks like this empty text.
    for (body, id) in [("", "empty"), ("full", "full")] {
        let mut request = tagged(body.as_bytes(), &[("activemq.body_type", "text"), ("which", id)]);
        std::sync::Arc::make_mut(&mut request.message).channel = "strict".into();
        target.execute(request).await.unwrap();
    }
    let from = properties(port, &[("destination", "/queue/strict")]);
    let mut source = RunningSource::open(&sources::activemq::KIND, &from).await;
    assert_eq!(source.next().await.data, "full");

    // ActiveMQ would discard a message that is not persistent, and one that is a dead letter already.
    let to = properties(port, &[("destination", "/queue/strict"), ("persistent", "false")]);
    let transient = tagged(b"", &[("activemq.body_type", "text"), ("which", "transient")]);
    connected(&targets::activemq::KIND, &to).await.execute(transient).await.unwrap();
    assert_eq!(source.next().await.tag("activemq.h.which").unwrap(), "transient");
    source.stop().await;

    let from = properties(port, &[("destination", "/queue/ActiveMQ.DLQ")]);
    let mut dead_letters = RunningSource::open(&sources::activemq::KIND, &from).await;
    assert_eq!(dead_letters.next().await.tag("activemq.h.which").unwrap(), "empty");
    dead_letters.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = ActiveMq::start().await;
    let route = Route {
        target: &targets::activemq::KIND,
        source: &sources::activemq::KIND,
        server: server.process.port,
        to: |port| properties(port, &[("destination", "/queue/canary")]),
        from: |port| properties(port, &[("destination", "/queue/canary")]),
        rejected: Rejected::Tag("activemq.h64.x", "/w=="),
        templates: &[Templated::destination("destination", "/queue/{body.id}")],
    };
    binding::all(&route, &FaultProxy::to(route.server).await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_wait_for_a_right_and_room() {
    let server = ActiveMq::start().await;
    let to = properties(server.process.port, &[("destination", "/queue/a")]);
    for (case, switch) in [(Case::Denied, "denied"), (Case::Full, "full")] {
        faults::waits(&targets::activemq::KIND, &to, case, async |is_on| server.process.set_switch(switch, is_on))
            .await;
    }
}
