//! Kafka in KRaft mode: one single-partition topic per channel, one producer that waits for all replicas, and
//! one group consumer that commits its offsets.
//!
//! The client is librdkafka, because the client shares the CPUs with the server and the Java client would spend the
//! measurement warming up.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::StreamExt as _;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{CommitMode, Consumer as _, StreamConsumer};
use rdkafka::message::Message as _;
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::Arguments;
use crate::load::{Load, Work};
use crate::meter::Meter;
use crate::server::{Server, free_port};

/// A cluster id in the format that Kafka requires.
const CLUSTER: &str = "a3ViZW1xLXBlZXJzLTAwMQ";
/// Nodes that are suspended between rounds must not take each other for dead, and deleted topics must go at once.
const SUSPENSION_SETTINGS: &str = "broker.session.timeout.ms=86400000\ncontroller.quorum.fetch.timeout.ms=86400000\n\
    replica.lag.time.max.ms=86400000\nlog.segment.delete.delay.ms=200\n";
const ADMIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn start(arguments: &Arguments) -> anyhow::Result<Vec<Server>> {
    let classes = format!("{}/*", arguments.servers.join("kafka/lib").canonicalize()?.display());
    let controllers = (0..arguments.nodes).map(|_| free_port()).collect::<anyhow::Result<Vec<_>>>()?;
    let voters: Vec<String> =
        controllers.iter().enumerate().map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
    let (voters, copies, majority) = (voters.join(","), arguments.nodes, arguments.majority());
    let flush = if arguments.synced { "log.flush.interval.messages=1\n" } else { "" };
    let mut nodes = Vec::new();
    for (id, controller) in controllers.into_iter().enumerate() {
        let mut server = Server::prepare(&arguments.directory)?;
        let (port, data) = (server.port(), server.directory().join("data"));
        let text = format!(
            "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n\
             log.dirs={}\nauto.create.topics.enable=false\noffsets.topic.replication.factor={copies}\n\
             min.insync.replicas={majority}\noffsets.topic.num.partitions=1\n\
             group.initial.rebalance.delay.ms=0\n{SUSPENSION_SETTINGS}{flush}",
            data.display()
        );
        let file = server.file("server.properties", &text)?;
        let formatted = Command::new("java")
            .args(["-cp", &classes, "kafka.tools.StorageTool", "format", "-t", CLUSTER, "-c"])
            .arg(&file)
            .output()
            .context("could not start java")?;
        anyhow::ensure!(formatted.status.success(), "{}", String::from_utf8_lossy(&formatted.stderr));
        // The settings of Kafka's own start script.
        server.spawn(
            Command::new("java")
                .args(["-Xms1G", "-Xmx1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"])
                .args(["-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent"])
                .args(["-Djava.awt.headless=true", "-cp", &classes, "kafka.Kafka"])
                .arg(file),
        )?;
        nodes.push(server);
    }
    // A node opens its port only once a majority is running.
    nodes.iter_mut().try_for_each(Server::wait)?;
    Ok(nodes)
}

fn client_config(address: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", address).set("broker.address.family", "v4");
    config
}

/// Deletes the workloads' topics and waits until their files are gone, so that none is flushed in another broker's turn.
pub(crate) fn delete_topics(nodes: &[Server]) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = client_config(&nodes[0].address()).create()?;
    let metadata = admin.inner().fetch_metadata(None, ADMIN_TIMEOUT)?;
    let topics: Vec<&str> = metadata.topics().iter().map(|topic| topic.name()).filter(|name| is_ours(name)).collect();
    let deleting = admin.delete_topics(&topics, &AdminOptions::new().operation_timeout(Some(ADMIN_TIMEOUT)));
    for deleted in tokio::runtime::Builder::new_current_thread().build()?.block_on(deleting)? {
        deleted.map_err(|(topic, error)| anyhow::anyhow!("{topic}: {error}"))?;
    }
    let began = Instant::now();
    for node in nodes {
        let data = node.directory().join("data");
        while std::fs::read_dir(&data)?.flatten().any(|entry| is_ours(&entry.file_name().to_string_lossy())) {
            anyhow::ensure!(began.elapsed() < ADMIN_TIMEOUT, "the files of deleted topics were not removed");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

/// Returns whether a topic, or the directory of its partition, belongs to a workload.
fn is_ours(name: &str) -> bool {
    name.starts_with("bench-") || name.starts_with("warm-up-")
}

pub(crate) async fn run(address: &str, load: &Load<'_>) -> anyhow::Result<()> {
    let config = client_config(address);
    make_topics(&config, &load.channels, load.arguments.nodes).await?;
    let subscribe = || {
        // A record's own header takes less than 64 bytes.
        let fetch_bytes = usize::from(load.fetch_size()) * (load.arguments.size as usize + 64);
        let consumer: StreamConsumer = config
            .clone()
            .set("group.id", &load.name)
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest")
            .set("fetch.wait.max.ms", "100")
            .set("max.partition.fetch.bytes", fetch_bytes.to_string())
            .create()?;
        consumer.subscribe(&load.channels.iter().map(String::as_str).collect::<Vec<_>>())?;
        anyhow::Ok(consumer)
    };
    let producer: FutureProducer = config
        .clone()
        .set("acks", "all")
        // Messages that arrive while a request is in flight form the next batch, without any linger. With more requests
        // in flight, each message would be sent and synced separately.
        .set("queue.buffering.max.ms", "0")
        .set("max.in.flight.requests.per.connection", "1")
        .create()?;
    let publishing = load.publish(async |number, body| {
        let record = FutureRecord::<(), [u8]>::to(load.channel(number)).partition(0).payload(&body[..]);
        let sent = producer.send_result(record).map_err(|(error, _)| error)?;
        Ok(sent.await?.map(drop).map_err(|(error, _)| error)?)
    });
    if load.workload.work == Work::EndToEnd {
        let (consumer, batch_size) = (subscribe()?, usize::from(load.workload.in_flight / 2).max(1));
        return tokio::try_join!(publishing, consume(&consumer, batch_size, &load.meter)).map(drop);
    }
    let backlog = publishing.await?;
    let consumer = subscribe()?;
    load.meter.work(backlog, async || Ok(consumer.commit_message(&consumer.recv().await?, CommitMode::Sync)?)).await
}

async fn make_topics(config: &ClientConfig, channels: &[String], copies: u8) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = config.create()?;
    let topics: Vec<NewTopic<'_>> =
        channels.iter().map(|channel| NewTopic::new(channel, 1, TopicReplication::Fixed(copies.into()))).collect();
    let options = AdminOptions::new().operation_timeout(Some(ADMIN_TIMEOUT));
    for made in admin.create_topics(&topics, &options).await? {
        made.map_err(|(topic, error)| anyhow::anyhow!("{topic}: {error}"))?;
    }
    Ok(())
}

/// Receives messages, and commits whenever a full batch has been received since the last commit.
async fn consume(consumer: &StreamConsumer, batch_size: usize, meter: &Meter) -> anyhow::Result<()> {
    let mut ready = consumer.stream().ready_chunks(batch_size);
    let mut since = 0;
    while let Some(chunk) = ready.next().await {
        for message in chunk {
            let message = message?;
            meter.received(message.payload().unwrap_or_default());
            since += 1;
        }
        if since >= batch_size {
            since = 0;
            consumer.commit_consumer_state(CommitMode::Async)?;
        }
    }
    Ok(())
}
