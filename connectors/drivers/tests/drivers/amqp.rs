//! `messaging.amqp` against ActiveMQ Artemis, which also stands in for the protocol of Service Bus.

use kubemq_connectors::FailureClass;
use kubemq_drivers::{sources, targets};

use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{self, Broker, RunningSource, item_to_request, tagged};
use crate::compliance::faults::{self, Case};
use crate::compliance::{self, Properties, Subject, TlsProperties, connected, extended, request, subject};
use crate::servers::artemis::Artemis;
use crate::servers::line::FaultProxy;

fn login(port: u16) -> Properties {
    let url = vec![("url", format!("amqp://127.0.0.1:{port}"))];
    extended(url, &[("username", "tester"), ("password", Artemis::PASSWORD)])
}

fn queue(port: u16, name: &str) -> Properties {
    extended(login(port), &[("address", name)])
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_and_binding_suites() {
    let server = Artemis::start().await;
    let kind = &targets::amqp::KIND;
    let port = server.process.port;
    let write = |bytes: &[u8]| request(&[("address", "a")], bytes);
    let rejected = request(&[("address", "missing")], b"x");
    let subject = Subject {
        bad_credentials: Some(|port| extended(login(port), &[("password", "wrong-password")])),
        ..subject(kind, port, login, write, rejected)
    };
    let route = Route {
        target: kind,
        source: &sources::amqp::KIND,
        server: port,
        to: |port| queue(port, "canary"),
        from: |port| queue(port, "canary"),
        rejected: Rejected::Tag("amqp.h64.x", "?"),
        templates: &[Templated::destination("address", "{body.id}")],
    };
    properties_survive_a_channel(port).await;
    let proxy = FaultProxy::to(port).await;
    tokio::join!(Box::pin(compliance::all(&subject)), Box::pin(binding::all(&route, &proxy)));
    let url = format!("amqps://tester:{}@127.0.0.1:{}", Artemis::PASSWORD, server.tls_port);
    let other_ca = crate::servers::certificates::Certificates::new(crate::servers::folder().path()).ca;
    let with_ca = |ca: &str| vec![("url", url.clone()), ("ca_cert", ca.to_owned())];
    let tls = TlsProperties { trusting: with_ca(&server.certificates.ca), untrusting: with_ca(&other_ca) };
    compliance::certificates_are_checked(kind, &tls).await;

    // Neither a missing queue nor a full one is the fault of a message, and neither stops the other queues.
    let missing = compliance::connect(kind, &queue(port, "missing")).await.unwrap();
    assert_eq!(missing.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);
    let target = connected(kind, &extended(login(port), &[("timeout_seconds", "2")])).await;
    target.execute(request(&[("address", "full")], b"x")).await.unwrap();
    let failure = target.execute(request(&[("address", "full")], b"x")).await.unwrap_err();
    assert!(failure.class() == FailureClass::Unavailable && !failure.is_ambiguous(), "{failure}");
    target.execute(request(&[("address", "a")], b"x")).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_are_kept_unless_the_binding_asks_for_a_topic() {
    let mut server = Artemis::start().await;
    let port = server.process.port;
    let topic = extended(queue(port, "auto.news"), &[("address_type", "topic")]);

    let mut subscriber = RunningSource::open(&sources::amqp::KIND, &topic).await;
    connected(&targets::amqp::KIND, &topic).await.execute(tagged(b"news", &[])).await.unwrap();
    assert_eq!(subscriber.next().await.data, "news");
    subscriber.stop().await;

    // One address is missing, and the other is a topic without a subscription.
    let target = connected(&targets::amqp::KIND, &login(port)).await;
    for address in ["auto.orders", "auto.news"] {
        target.execute(request(&[("address", address)], b"kept")).await.unwrap();
    }
    server.process.crash_and_restart().await;

    for address in ["auto.orders", "auto.news"] {
        let mut source = RunningSource::open(&sources::amqp::KIND, &queue(port, address)).await;
        assert_eq!(source.next().await.data, "kept");
        source.stop().await;
    }
}

async fn properties_survive_a_channel(port: u16) {
    let given = [
        ("address", "b"),
        ("priority", "7"),
        ("message_id", "m1"),
        ("subject", "ä"),
        ("group_sequence", "3"),
        ("application_properties", r#"{"region":"eu"}"#),
    ];
    let mut first = request(&given, b"text");
    first.message = tagged(b"", &[("amqp.h.n", "5"), ("amqp.type.n", "int"), ("amqp.body_type", "text")]).message;
    connected(&targets::amqp::KIND, &login(port)).await.execute(first).await.unwrap();
    let mut source = RunningSource::open(&sources::amqp::KIND, &queue(port, "b")).await;
    let item = source.next().await;
    let names = ["priority", "subject", "group_sequence", "h.region", "type.n", "body_type"];
    let tags = names.map(|name| item.tag(&format!("amqp.{name}")).unwrap_or_default());
    assert_eq!((tags.join(" ").as_str(), item.id.as_deref()), ("7 ä 3 eu int text", Some("amqp:m1")));
    connected(&targets::amqp::KIND, &queue(port, "b")).await.execute(item_to_request(&item)).await.unwrap();
    assert_eq!(source.next().await, item);
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn queue_messages_are_delivered_once_and_in_order() {
    let mut server = Artemis::start().await;
    let port = server.process.port;
    let broker = Broker {
        target: &targets::amqp::KIND,
        target_properties: queue(port, "a"),
        source: &sources::amqp::KIND,
        source_properties: queue(port, "a"),
    };
    let key = [("shared_access_key_name", "tester"), ("shared_access_key", Artemis::PASSWORD)];
    let namespace = extended(vec![("end_point", format!("amqp://127.0.0.1:{port}"))], &key);
    let entity = extended(namespace, &[("queue_name", "b"), ("sasl_plain", "true")]);
    let service_bus = Broker {
        target: &targets::azure::servicebus::KIND,
        target_properties: entity.clone(),
        source: &sources::servicebus::KIND,
        source_properties: entity,
    };
    let run = async |broker: &Broker| {
        brokers::without_a_crash(broker).await;
        brokers::requeued_message_is_overtaken(broker).await;
    };
    tokio::join!(Box::pin(run(&broker)), Box::pin(run(&service_bus)));
    brokers::survives_a_server_crash(&broker, async || server.process.crash_and_restart().await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_wait_for_the_right_to_send() {
    let server = Artemis::start().await;
    let deny = async |is_on| server.process.set_switch("denied", is_on);
    faults::waits(&targets::amqp::KIND, &queue(server.process.port, "a"), Case::Denied, deny).await;
}
