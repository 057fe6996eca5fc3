//! `messaging.mqtt` against Mosquitto.

use std::sync::Arc;

use futures_util::future::join_all;
use kubemq_connectors::{FailureClass, Request};
use kubemq_drivers::{sources, targets};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::brokers;
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{Broker, RunningSource, tagged, wait_for_saved};
use crate::compliance;
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, request, subject};
use crate::servers::line::FaultProxy;
use crate::servers::mosquitto::Mosquitto;
use crate::testing::MemoryBroker;

fn properties(port: u16, more: &[(&'static str, &str)]) -> Properties {
    let host = format!("127.0.0.1:{port}");
    extended(vec![("host", host), ("username", "tester".into()), ("password", Mosquitto::PASSWORD.into())], more)
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Mosquitto::start().await;
    let once: fn(&[u8]) -> Request = |bytes| request(&[("topic", "a"), ("qos", "2")], bytes);
    let at_least_once: fn(&[u8]) -> Request = |bytes| request(&[("topic", "a")], bytes);
    for write in [once, at_least_once] {
        let rejected = request(&[("topic", "a/#")], b"");
        compliance::all(&Subject {
            bad_credentials: Some(|port| properties(port, &[("password", "wrong-password")])),
            ..subject(&targets::mqtt::KIND, server.process.port, |port| properties(port, &[]), write, rejected)
        })
        .await;
    }
    let key = std::fs::read_to_string(&server.certificates.key).unwrap();
    let certificate = std::fs::read_to_string(&server.certificates.certificate).unwrap();
    let host = format!("mqtts://127.0.0.1:{}", server.tls_port);
    let with_client_cert =
        properties(0, &[("host", &host), ("client_certificate", &certificate), ("client_key", &key)]);
    let tls = TlsProperties::new(with_client_cert, &server.certificates.ca);
    compliance::certificates_are_checked(&targets::mqtt::KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn topic_messages_are_delivered_once_and_in_order() {
    for (qos, version) in [("1", "3.1.1"), ("2", "3.1.1"), ("1", "5"), ("2", "5")] {
        let mut server = Mosquitto::start().await;
        let port = server.process.port;
        let broker = Broker {
            target: &targets::mqtt::KIND,
            target_properties: properties(
                port,
                &[("topic", "orders/eu"), ("qos", qos), ("client_id", "out"), ("version", version)],
            ),
            source: &sources::mqtt::KIND,
            source_properties: properties(
                port,
                &[("topic", "orders/+"), ("qos", qos), ("client_id", "in"), ("version", version)],
            ),
        };
        brokers::all(&broker, async || {
            // Stop it gracefully: when killed, Mosquitto loses unsaved messages even if it confirmed them.
            server.process.stop();
            server.process.run().await;
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn topic_is_rendered_from_the_message() {
    let server = Mosquitto::start().await;
    let port = server.process.port;
    let from = properties(port, &[("topic", "devices/#"), ("dynamic_mapping", "true"), ("client_id", "in")]);
    let mut source = RunningSource::open(&sources::mqtt::KIND, &from).await;
    let to = properties(port, &[("topic", "devices/{tags.device}"), ("retain", "true"), ("client_id", "out")]);
    connected(&targets::mqtt::KIND, &to).await.execute(tagged(b"on", &[("device", "7")])).await.unwrap();
    let item = source.next().await;
    assert_eq!(item.channel, "devices/7");
    let metadata: serde_json::Value = serde_json::from_str(&item.metadata).unwrap();
    let expected = serde_json::json!({
        "message_id": "1", "topic": "devices/7", "duplicate": "false", "qos": "1", "retained": "false",
    });
    assert_eq!(metadata, expected);
    source.stop().await;
    let later = properties(port, &[("topic", "devices/#"), ("client_id", "later")]);
    let mut later = RunningSource::open(&sources::mqtt::KIND, &later).await;
    assert!(later.next().await.tags.contains(&("mqtt.retained".into(), "true".into())));
    later.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tags_round_trip_through_mqtt_5() {
    let server = Mosquitto::start().await;
    let port = server.process.port;
    let from = properties(port, &[("topic", "a"), ("client_id", "in"), ("version", "5")]);
    let mut source = RunningSource::open(&sources::mqtt::KIND, &from).await;
    let target = connected(&targets::mqtt::KIND, &properties(port, &[("topic", "a"), ("version", "5")])).await;
    let tags = [("region", "eu"), ("mqtt.content_type", "text/plain"), ("mqtt.h.trace", "1"), ("mqtt.h.trace.1", "2")];
    target.execute(tagged(b"x", &tags)).await.unwrap();
    let item = source.next().await;
    let tag_value = |name: &str| item.tags.iter().find(|(tag, _)| tag == name).map(|(_, value)| value.as_str());
    assert_eq!([tag_value("mqtt.h.region"), tag_value("mqtt.content_type")], [Some("eu"), Some("text/plain")]);
    assert_eq!([tag_value("mqtt.h.trace"), tag_value("mqtt.h.trace.1")], [Some("1"), Some("2")]);
    target.execute(brokers::item_to_request(&item)).await.unwrap();
    assert_eq!(source.next().await.tags, item.tags, "the tags are unchanged after passing through a channel");
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn many_messages_with_qos_2_all_arrive() {
    for version in ["3.1.1", "5"] {
        let server = Mosquitto::start().await;
        let of = |id| {
            properties(server.process.port, &[("topic", "a"), ("qos", "2"), ("client_id", id), ("version", version)])
        };
        let mut source = RunningSource::open(&sources::mqtt::KIND, &of("in")).await;
        let target =
            connected(&targets::mqtt::KIND, &[&of("out")[..], &[("timeout_seconds", "60".into())]].concat()).await;
        let sent = join_all((0..100).map(|_| target.execute(tagged(b"x", &[])))).await;
        assert!(sent.iter().all(Result::is_ok), "{sent:?}");
        target.execute(tagged(b"last", &[])).await.unwrap();
        assert_eq!(source.receive_until("last").await.len(), 101, "MQTT {version}");
        source.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn session_has_only_the_current_topic_and_does_not_repeat_retained_messages() {
    for version in ["3.1.1", "5"] {
        let server = Mosquitto::start().await;
        let memory = MemoryBroker::default();
        let port = server.process.port;
        let to = properties(port, &[("topic", "{body}"), ("retain", "true"), ("client_id", "out")]);
        let target = connected(&targets::mqtt::KIND, &to).await;
        let publish = async |topic: &str| target.execute(tagged(topic.as_bytes(), &[])).await.unwrap();
        let open = async |topic: &str| {
            let from = properties(port, &[("topic", topic), ("version", version)]);
            let local_broker = Arc::new(memory.clone());
            let source =
                RunningSource::with(&sources::mqtt::KIND, &from, |settings| settings.local_broker = Some(local_broker))
                    .await;
            wait_for_saved(&memory, &format!("complete:{topic}")).await;
            source
        };
        publish("alarms/retained").await;
        let mut source = open("alarms/#").await;
        assert_eq!(source.next().await.data, "alarms/retained");
        source.stop().await;
        publish("alarms/while-away").await;
        let mut source = open("alarms/#").await;
        assert_eq!(source.next().await.data, "alarms/while-away");
        source.assert_no_item().await;
        source.stop().await;
        let mut source = open("windows/#").await;
        publish("alarms/later").await;
        publish("windows/open").await;
        assert_eq!(source.next().await.data, "windows/open", "MQTT {version}");
        source.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn message_that_makes_the_broker_disconnect_is_blamed() {
    let server = Mosquitto::start().await;
    let to = properties(server.process.port, &[("topic", "a"), ("version", "5")]);
    let target = connected(&targets::mqtt::KIND, &to).await;
    let failure = target.execute(tagged(b"x", &[("note", "two\nlines")])).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Retryable, "{failure}");
    target.execute(tagged(b"x", &[])).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = Mosquitto::start().await;
    let route = Route {
        target: &targets::mqtt::KIND,
        source: &sources::mqtt::KIND,
        server: server.process.port,
        to: |port| properties(port, &[("topic", "canary"), ("version", "5"), ("client_id", "out")]),
        from: |port| properties(port, &[("topic", "canary"), ("version", "5"), ("client_id", "in")]),
        rejected: Rejected::Tag("mqtt.h64.x", "?"),
        templates: &[Templated::destination("topic", "{body.id}")],
    };
    binding::all(&route, &FaultProxy::to(route.server).await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_wait_for_the_right_to_publish() {
    let server = Mosquitto::start().await;
    let to = properties(server.process.port, &[("topic", "a")]);
    faults::waits(&targets::mqtt::KIND, &to, Case::Denied, async |is_on| server.set_read_only(is_on).await).await;
}

#[tokio::test]
async fn target_falls_back_for_a_broker_without_mqtt_5() {
    const VERSION_OFFSET: usize = 6;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = properties(listener.local_addr().unwrap().port(), &[]);

    let handshake = async |return_code: u8| {
        let (mut connection, _) = listener.accept().await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 0x10);
        let mut connect = vec![0; connection.read_u8().await.unwrap().into()];
        connection.read_exact(&mut connect).await.unwrap();
        connection.write_all(&[0x20, 2, 0, return_code]).await.unwrap();
        connect[VERSION_OFFSET]
    };
    // Code 1 rejects the version.
    let broker = async { [handshake(1).await, handshake(0).await] };

    let (versions, target) = tokio::join!(broker, compliance::connect(&targets::mqtt::KIND, &to));
    assert_eq!((versions, target.err()), ([5, 4], None));
}
