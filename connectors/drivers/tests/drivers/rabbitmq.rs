//! `messaging.rabbitmq` against RabbitMQ.

use std::sync::Arc;

use futures_util::future::join_all;
use kubemq_connectors::FailureClass;
use kubemq_drivers::{sources, targets};
use lapin::options::{BasicGetOptions, BasicPublishOptions, ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::brokers;
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{Broker, RunningSource, item_to_request, tagged};
use crate::compliance;
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, request, subject};
use crate::servers::line::FaultProxy;
use crate::servers::rabbitmq::RabbitMq;
use crate::testing::MemoryBroker;

fn properties(port: u16, more: &[(&'static str, &str)]) -> Properties {
    extended(vec![("url", format!("amqp://guest:guest@127.0.0.1:{port}/"))], more)
}

async fn declare(port: u16, queues: &[&str]) -> (Connection, Channel) {
    let url = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let connection = Connection::connect(&url, ConnectionProperties::default()).await.expect("the server is up");
    let channel = connection.create_channel().await.unwrap();
    for queue in queues {
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare((*queue).into(), durable, FieldTable::default()).await.unwrap();
    }
    (connection, channel)
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = RabbitMq::start().await;
    declare(server.process.port, &["q"]).await;
    let write = |bytes: &[u8]| request(&[("queue", "q")], bytes);
    let rejected = request(&[("queue", "not-there")], b"");
    compliance::all(&Subject {
        bad_credentials: Some(|port| vec![("url", format!("amqp://guest:wrong-password@127.0.0.1:{port}/"))]),
        ..subject(&targets::rabbitmq::KIND, server.process.port, |port| properties(port, &[]), write, rejected)
    })
    .await;
    let key = std::fs::read_to_string(&server.certificates.key).unwrap();
    let certificate = std::fs::read_to_string(&server.certificates.certificate).unwrap();
    let url = format!("amqps://guest:guest@127.0.0.1:{}/", server.tls_port);
    let with_client_cert = vec![("url", url), ("client_certificate", certificate), ("client_key", key)];
    let tls = TlsProperties::new(with_client_cert, &server.certificates.ca);
    compliance::certificates_are_checked(&targets::rabbitmq::KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn queue_messages_are_delivered_once_and_in_order() {
    let mut server = RabbitMq::start().await;
    let port = server.process.port;
    declare(port, &["q"]).await;
    let broker = Broker {
        target: &targets::rabbitmq::KIND,
        target_properties: properties(port, &[("routing_key", "q")]),
        source: &sources::rabbitmq::KIND,
        source_properties: properties(port, &[("queue", "q")]),
    };
    brokers::requeued_message_is_overtaken(&broker).await;
    brokers::all(&broker, async || server.process.crash_and_restart().await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn properties_and_headers_survive_a_channel() {
    let server = RabbitMq::start().await;
    let port = server.process.port;
    let (_connection, channel) = declare(port, &["in", "mirror"]).await;
    let mut headers = FieldTable::default();
    headers.insert("text".into(), AMQPValue::LongString("a:b".into()));
    headers.insert("number".into(), AMQPValue::LongLongInt(-5));
    headers.insert("bytes".into(), AMQPValue::ByteArray(vec![0xff].into()));
    let sent = BasicProperties::default()
        .with_headers(headers)
        .with_content_type("application/json".into())
        .with_correlation_id("c".into())
        .with_delivery_mode(2)
        .with_priority(3)
        .with_timestamp(1_700_000_000);
    let options = BasicPublishOptions::default();
    channel.basic_publish("".into(), "in".into(), options, b"{}", sent.clone()).await.unwrap();
    let from = properties(port, &[("queue", "in"), ("dynamic_mapping", "true")]);
    let mut source = RunningSource::open(&sources::rabbitmq::KIND, &from).await;
    let item = source.next().await;
    source.stop().await;
    assert_eq!(item.channel, "in");
    let metadata: serde_json::Value = serde_json::from_str(&item.metadata).unwrap();
    assert_eq!((&metadata["priority"], &metadata["routing_key"]), (&"3".into(), &"in".into()));
    assert_eq!(metadata["headers"], "{\"bytes\":\"\u{fffd}\",\"number\":-5,\"text\":\"a:b\"}");
    let mirror = connected(&targets::rabbitmq::KIND, &properties(port, &[("routing_key", "{channel}")])).await;
    mirror.execute(item_to_request(&item)).await.unwrap();
    let message = channel.basic_get("mirror".into(), BasicGetOptions { no_ack: true }).await.unwrap().unwrap();
    assert_eq!((message.delivery.properties, &message.delivery.data[..]), (sent, &b"{}"[..]));
    binary_correlation_id_does_not_block_the_queue(port).await;
    stream_resumes_at_its_saved_offset(port, &channel).await;
}

async fn binary_correlation_id_does_not_block_the_queue(port: u16) {
    // The client library cannot send such an id, so a relay replaces each `~` with a byte that is not UTF-8.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay_port = relay.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = relay.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(("127.0.0.1", port)).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
        let mut bytes = vec![0; 4096];
        while let Ok(length @ 1..) = from_client.read(&mut bytes).await {
            if let Some(at) = bytes[..length].windows(3).position(|window| window == b"~~~") {
                bytes[at..at + 3].fill(0xff);
            }
            to_server.write_all(&bytes[..length]).await.unwrap();
        }
    });
    let odd = connected(&targets::rabbitmq::KIND, &properties(relay_port, &[("routing_key", "in")])).await;
    odd.execute(tagged(b"odd", &[("rabbitmq.correlation_id", "~~~")])).await.unwrap();
    let mut source = RunningSource::open(&sources::rabbitmq::KIND, &properties(port, &[("queue", "in")])).await;
    let tags = source.next().await.tags;
    assert!(tags.contains(&("rabbitmq.h.x-kubemq-base64-correlation_id".into(), "////".into())), "{tags:?}");
    source.stop().await;
}

async fn stream_resumes_at_its_saved_offset(port: u16, channel: &Channel) {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("stream".into()));
    let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare("flow".into(), durable, arguments.clone()).await.unwrap();
    let target = connected(&targets::rabbitmq::KIND, &properties(port, &[("routing_key", "flow")])).await;
    let memory = MemoryBroker::default();
    let from = properties(port, &[("queue", "flow"), ("stream_start", "first")]);
    for round in [["a", "b", "c"], ["d", "e", "f"]] {
        for body in round {
            target.execute(tagged(body.as_bytes(), &[])).await.unwrap();
        }
        let local_broker = Arc::new(memory.clone());
        let mut source =
            RunningSource::with(&sources::rabbitmq::KIND, &from, |settings| settings.local_broker = Some(local_broker))
                .await;
        assert_eq!(source.receive_until(round[2]).await, round);
        source.stop().await;
    }

    // A source that has had no message resumes at the time of its first connection.
    channel.queue_declare("idle".into(), durable, arguments).await.unwrap();
    let from = properties(port, &[("queue", "idle")]);
    let start = async || {
        let local_broker = Arc::new(memory.clone());
        RunningSource::with(&sources::rabbitmq::KIND, &from, |it| it.local_broker = Some(local_broker)).await
    };
    start().await.stop().await;

    let target = connected(&targets::rabbitmq::KIND, &properties(port, &[("routing_key", "idle")])).await;
    target.execute(tagged(b"meanwhile", &[])).await.unwrap();
    let mut source = start().await;
    assert_eq!(source.receive_until("meanwhile").await, ["meanwhile"]);
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn unroutable_message_fails() {
    let server = RabbitMq::start().await;
    let port = server.process.port;
    let lost = connected(&targets::rabbitmq::KIND, &properties(port, &[("routing_key", "not-there")])).await;
    let failure = lost.execute(tagged(b"x", &[])).await.unwrap_err();
    assert_eq!(
        (failure.class(), failure.to_string().contains("NO_ROUTE")),
        (FailureClass::Unavailable, true),
        "{failure}"
    );
    let fanout = connected(&targets::rabbitmq::KIND, &properties(port, &[("exchange", "amq.fanout")])).await;
    assert!(fanout.execute(tagged(b"x", &[])).await.unwrap_err().is_setup());
    let optional = properties(port, &[("exchange", "amq.fanout"), ("mandatory", "false")]);
    connected(&targets::rabbitmq::KIND, &optional).await.execute(tagged(b"x", &[])).await.unwrap();
    let missing = connected(&targets::rabbitmq::KIND, &properties(port, &[("exchange", "not-there")])).await;
    assert_eq!(missing.execute(tagged(b"x", &[])).await.unwrap_err().class(), FailureClass::Unavailable);

    // Among concurrent messages, exactly the bad ones fail.
    let (_connection, channel) = declare(port, &["there"]).await;
    let to = [("exchange", "{tags.exchange}"), ("routing_key", "{tags.queue}"), ("timeout_seconds", "60")];
    let target = connected(&targets::rabbitmq::KIND, &properties(port, &to)).await;
    let too_long = "x".repeat(200_000);
    let table = [
        ("", "there", "", None),
        ("", "not-there", "", Some(FailureClass::Retryable)),
        ("", "there", "", None),
        ("not-there", "there", "", Some(FailureClass::Retryable)),
        ("", "there", too_long.as_str(), Some(FailureClass::Permanent)),
    ];
    for _ in 0..3 {
        let sending = table.iter().cycle().take(50).map(async |(exchange, queue, note, expected)| {
            let sent = target.execute(tagged(b"x", &[("exchange", exchange), ("queue", queue), ("note", note)])).await;
            assert_eq!(sent.as_ref().err().map(|failure| failure.class()), *expected, "{sent:?}");
        });
        join_all(sending).await;
    }
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let queue = channel.queue_declare("there".into(), passive, FieldTable::default()).await.unwrap();
    assert_eq!(queue.message_count(), 60);
    Box::pin(messages_wait_for_a_right_a_queue_and_room(port, &channel)).await;
}

async fn messages_wait_for_a_right_a_queue_and_room(port: u16, channel: &Channel) {
    let kind = &targets::rabbitmq::KIND;
    let name = || "faulty".into();
    let replace_queue = async |arguments: Option<FieldTable>| {
        channel.queue_delete(name(), Default::default()).await.unwrap();
        if let Some(arguments) = arguments {
            let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
            channel.queue_declare(name(), durable, arguments).await.unwrap();
        }
    };
    let to_queue = properties(port, &[("routing_key", "faulty")]);
    faults::waits(kind, &to_queue, Case::Missing, async |is_on| replace_queue((!is_on).then(Default::default)).await)
        .await;
    let fill = async |is_on: bool| {
        let mut arguments = FieldTable::default();
        arguments.insert("x-max-length".into(), AMQPValue::LongInt(if is_on { 0 } else { 100 }));
        arguments.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
        replace_queue(Some(arguments)).await;
    };
    faults::waits(kind, &to_queue, Case::Full, fill).await;
    // Publishing to an internal exchange gets ACCESS_REFUSED, like a missing permission.
    let deny = async |internal: bool| {
        channel.exchange_delete(name(), Default::default()).await.unwrap();
        let options = ExchangeDeclareOptions { internal, ..ExchangeDeclareOptions::default() };
        channel.exchange_declare(name(), lapin::ExchangeKind::Fanout, options, FieldTable::default()).await.unwrap();
        channel.queue_bind(name(), name(), "".into(), Default::default(), FieldTable::default()).await.unwrap();
    };
    let to_exchange = properties(port, &[("exchange", "faulty")]);
    faults::waits(kind, &to_exchange, Case::Denied, deny).await;

    let unbind = async |is_on: bool| {
        if is_on {
            channel.queue_unbind(name(), name(), "".into(), FieldTable::default()).await.unwrap();
        } else {
            channel.queue_bind(name(), name(), "".into(), Default::default(), FieldTable::default()).await.unwrap();
        }
    };
    faults::waits(kind, &to_exchange, Case::Missing, unbind).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = RabbitMq::start().await;
    let (_connection, channel) = declare(server.process.port, &["canary"]).await;
    let name = || "canary".into();
    let fanout = lapin::ExchangeKind::Fanout;
    channel.exchange_declare(name(), fanout, Default::default(), FieldTable::default()).await.unwrap();
    channel.queue_bind(name(), name(), name(), Default::default(), FieldTable::default()).await.unwrap();
    let route = Route {
        target: &targets::rabbitmq::KIND,
        source: &sources::rabbitmq::KIND,
        server: server.process.port,
        to: |port| properties(port, &[("routing_key", "canary")]),
        from: |port| properties(port, &[("queue", "canary")]),
        rejected: Rejected::Tag("rabbitmq.h64.x", "?"),
        templates: &[
            Templated::destination("routing_key", "{body.id}"),
            Templated::destination("exchange", "{body.id}"),
        ],
    };
    binding::all(&route, &FaultProxy::to(route.server).await).await;
}
