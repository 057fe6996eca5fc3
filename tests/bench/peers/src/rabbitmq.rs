//! RabbitMQ: one quorum queue per channel, persistent messages with publisher confirms, and prefetching consumers that
//! acknowledge in batches. A quorum queue always syncs before it confirms.

use std::process::Command;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Confirmation, Connection, ConnectionProperties};

use crate::Arguments;
use crate::load::{Load, Work};
use crate::server::{Server, free_port};

/// The delivery mode of messages that the broker writes to disk.
const PERSISTENT: u8 = 2;

pub(crate) fn start(arguments: &Arguments) -> anyhow::Result<Vec<Server>> {
    let epmd_port = free_port()?;
    let mut nodes = Vec::new();
    for _ in 0..arguments.nodes {
        nodes.push(start_node(arguments, epmd_port, nodes.first())?);
    }
    Ok(nodes)
}

/// Starts a node, which joins `first` if given. Nodes find each other through epmd on the given port.
fn start_node(arguments: &Arguments, epmd_port: u16, first: Option<&Server>) -> anyhow::Result<Server> {
    let mut server = Server::prepare(&arguments.directory)?;
    let root = arguments.servers.join("rabbitmq").canonicalize()?;
    let erlang = root.join("usr/lib/erlang");
    let distribution = free_port()?;
    let home = server.directory().to_owned();
    let mut settings = String::new();
    if let Some(first) = first {
        std::fs::copy(first.directory().join(".erlang.cookie"), home.join(".erlang.cookie"))?;
        settings = format!("cluster_formation.classic_config.nodes.1 = peer{}@localhost\n", first.port());
    } else {
        // Start epmd, Erlang's name server, explicitly. Otherwise the node would start one that outlives it.
        let daemon = root.join("runtime/epmd");
        server.spawn(Command::new(daemon).args(["-port", &epmd_port.to_string(), "-address", "127.0.0.1"]))?;
    }
    let settings = server.file("rabbitmq.conf", &settings)?;
    let path = format!("{}:{}", erlang.join("bin").display(), std::env::var("PATH").unwrap_or_default());
    let port = server.port();
    server.spawn(
        Command::new(root.join("scripts/rabbitmq-server").canonicalize()?)
            .env("PATH", path)
            .env("LD_LIBRARY_PATH", root.join("usr/lib/x86_64-linux-gnu"))
            .env("HOME", &home)
            .env("ERL_EPMD_PORT", epmd_port.to_string())
            .env("RABBITMQ_ALLOW_INPUT", "1")
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-noinput -kernel inet_dist_use_interface {127,0,0,1}")
            .env("RABBITMQ_CONF_ENV_FILE", home.join("none"))
            .env("RABBITMQ_CONFIG_FILE", settings)
            .env("RABBITMQ_NODENAME", format!("peer{port}@localhost"))
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", port.to_string())
            .env("RABBITMQ_DIST_PORT", distribution.to_string())
            .env("RABBITMQ_MNESIA_BASE", home.join("data"))
            .env("RABBITMQ_LOG_BASE", home.join("log"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", home.join("plugins")),
    )?;
    server.wait()?;
    Ok(server)
}

pub(crate) async fn run(address: &str, load: &Load<'_>) -> anyhow::Result<()> {
    let uri = format!("amqp://{address}/%2f");
    let connect = || Connection::connect(&uri, ConnectionProperties::default());
    let (sending, receiving) = (connect().await?, connect().await?);
    let publisher = sending.create_channel().await?;
    publisher.confirm_select(ConfirmSelectOptions::default()).await?;
    let subscribe = async |queue: &str, prefetch: u16| {
        let channel = receiving.create_channel().await?;
        channel.basic_qos(prefetch, BasicQosOptions::default()).await?;
        let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
        let deliveries = channel.basic_consume(queue.into(), "bench".into(), options, arguments).await?;
        anyhow::Ok((channel, deliveries))
    };
    for queue in &load.channels {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        publisher.queue_declare(queue.as_str().into(), QueueDeclareOptions::durable(), arguments).await?;
        if load.workload.work == Work::EndToEnd {
            let (channel, deliveries) = subscribe(queue, 2 * load.fetch_size()).await?;
            let (mut ready, meter) = (deliveries.ready_chunks(load.fetch_size().into()), load.meter.clone());
            tokio::spawn(async move {
                while let Some(chunk) = ready.next().await {
                    let mut last = None;
                    for delivery in chunk.into_iter().flatten() {
                        meter.received(&delivery.data);
                        last = Some(delivery);
                    }
                    let Some(last) = last else { return };
                    if last.ack(BasicAckOptions { multiple: true }).await.is_err() {
                        return;
                    }
                }
                drop(channel);
            });
        }
    }
    let publish = async |number, body: bytes::Bytes| {
        let (queue, properties) =
            (load.channel(number).as_str(), BasicProperties::default().with_delivery_mode(PERSISTENT));
        let confirm = publisher
            .basic_publish("".into(), queue.into(), BasicPublishOptions::default(), &body, properties)
            .await?
            .await?;
        anyhow::ensure!(matches!(confirm, Confirmation::Ack(_)), "a message was rejected");
        Ok(())
    };
    let backlog = load.publish(publish).await?;
    // With a prefetch of one, the next message arrives once the acknowledgement is stored.
    let (_channel, mut deliveries) = subscribe(load.channel(0), 1).await?;
    let work = async || {
        let delivery = deliveries.next().await.context("the subscription ended")??;
        Ok(delivery.ack(BasicAckOptions::default()).await.map(drop)?)
    };
    load.meter.work(backlog, work).await
}
