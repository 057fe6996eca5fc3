//! Benchmarks of sources: from Kafka and from HTTP into a queue.

use std::process::Command;

use kubemq_runtime::{Clock, Runtime};
use kubemq_tests::process::free_port;

use super::{BODY_BYTES, BindingsBroker, Plan, Row, connect, direct_rate, kafka, rate_row};
use crate::process::{Server, server_command};
use crate::rest;

/// The number of HTTP connections, each with one request in flight.
const CONNECTIONS: usize = 64;
pub(super) const QUEUE_TARGET: &str = "{kind: kubemq.queue, properties: {channel: in}}";
/// The most records that `format: jsonl` writes to one file.
const MAX_RECORDS_PER_FILE: usize = 10_000;

/// Fills a new topic. Returns its name, and a bindings file that copies it into the queue `in`.
pub(super) async fn filled_topic(
    brokers: &str,
    body: &str,
    messages: usize,
    clock: &Clock,
) -> anyhow::Result<(String, String)> {
    let topic = format!("kubemq_bench_{}", clock.wall().0);
    let target = connect("messaging.kafka", &[("brokers", brokers), ("topic", &topic)]).await?;
    direct_rate(&target, body, messages, 1024, clock).await?;
    let bindings = format!(
        "bindings:
  - name: topic
    source:
      kind: messaging.kafka
      properties: {{brokers: {brokers:?}, topics: {topic}, consumer_group: {topic}, initial_offset: oldest}}
    target: {QUEUE_TARGET}
"
    );
    Ok((topic, bindings))
}

/// Fills a topic, and compares a binding that copies it into a queue with producing such records to the Kafka port.
pub(super) async fn from_kafka(plan: &Plan<'_>, brokers: &str, runtime: &Runtime) -> anyhow::Result<Row> {
    let (messages, clock) = (plan.systems.messages, &runtime.clock);
    let (_, bindings) = filled_topic(brokers, &"x".repeat(BODY_BYTES), messages, clock).await?;
    let broker = BindingsBroker::start(plan, clock)?;
    broker.bind(&bindings)?;
    let with = broker.forwarding_rate(messages, clock).await?;
    drop(broker);

    let without = kafka_port_rate(plan, clock).await?;
    Ok(rate_row("`messaging.kafka` → queue; without: producing the same records to our Kafka port", with, without))
}

async fn kafka_port_rate(plan: &Plan<'_>, clock: &Clock) -> anyhow::Result<f64> {
    let (_reserved_port, port) = free_port();
    let data = tempfile::tempdir_in(plan.directory)?;
    let mut command = server_command(Command::new(plan.broker), &data.path().join("data"));
    command.env("KUBEMQ_KAFKA_ENABLE", "true").env("KUBEMQ_KAFKA_PORT", port.to_string());
    let _server = Server::start(command, Some(data), clock)?;

    let brokers = format!("127.0.0.1:{port}");
    kafka::direct_batch_rate(&[("brokers", &brokers), ("topic", "in")], plan.systems.messages, clock).await
}

/// Compares archiving a topic in files of JSON lines with copying it into a queue, both with default settings.
pub(super) async fn to_files(plan: &Plan<'_>, brokers: &str, runtime: &Runtime) -> anyhow::Result<Row> {
    let messages = plan.systems.messages;
    let clock = &runtime.clock;
    let body = format!(r#"{{"text":"{}"}}"#, "x".repeat(BODY_BYTES));
    let rate_into = async |target: &str| {
        // The last file is not full, so it waits for its maximum age. The extra records keep it out of the measurement.
        let (_, bindings) = filled_topic(brokers, &body, messages + MAX_RECORDS_PER_FILE, clock).await?;
        let broker = BindingsBroker::start(plan, clock)?;
        broker.bind(&bindings.replace(QUEUE_TARGET, target))?;
        broker.forwarding_rate(messages, clock).await
    };
    let folder = tempfile::tempdir_in(plan.directory)?;
    let path = std::path::absolute(folder.path())?;
    let files =
        format!("{{kind: storage.filesystem, properties: {{base_path: {path:?}, filename: a.jsonl, format: jsonl}}}}");
    let with = rate_into(&files).await?;
    let without = rate_into(QUEUE_TARGET).await?;
    Ok(rate_row("`messaging.kafka` → `storage.filesystem`, `jsonl`; without: → queue", with, without))
}

/// Posts bodies to a binding, and posts the same bodies as messages to the broker's REST interface.
pub(super) async fn from_http(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Row> {
    let broker = BindingsBroker::start(plan, &runtime.clock)?;
    let (_reserved_port, port) = free_port();
    let address = format!("127.0.0.1:{port}");
    broker.bind(&format!(
        "bindings:
  - name: in
    source: {{kind: http, properties: {{methods: post, path: /in, listen: {address:?}, access_log: false}}}}
    target: {{kind: kubemq.queue, properties: {{channel: in}}}}
"
    ))?;
    while broker.stats()?.is_empty() || std::net::TcpStream::connect(&address).is_err() {
        runtime.clock.sleep(std::time::Duration::from_millis(20)).await;
    }
    let body = "x".repeat(BODY_BYTES);
    let with = rest::rate(&address, "/in", &body, CONNECTIONS, plan.duration, &runtime.clock).await?;
    let message = rest::message(BODY_BYTES)?;
    let without =
        rest::rate(&broker.server.rest, "/queue/send", &message, CONNECTIONS, plan.duration, &runtime.clock).await?;
    let work = format!("`http` → queue, {CONNECTIONS} connections; without: `POST /queue/send`");
    Ok(rate_row(&work, with, without))
}
