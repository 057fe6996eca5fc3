//! NATS JetStream: one file stream per channel, one connection, and one acknowledgement per published message.
//! Workloads that consume use work-queue streams with one pull consumer each. Of several nodes, the clients
//! use the stream's leader.

use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use async_nats::jetstream::{self, consumer::AckPolicy, consumer::pull, stream};
use futures_util::StreamExt as _;

use crate::Arguments;
use crate::load::{Load, Work};
use crate::server::{Server, free_port};

pub(crate) fn start(arguments: &Arguments) -> anyhow::Result<Vec<Server>> {
    let ports = (0..arguments.nodes).map(|_| free_port()).collect::<anyhow::Result<Vec<_>>>()?;
    let routes: Vec<String> = ports.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
    let sync = if arguments.synced { "sync_interval: always" } else { "" };
    let mut nodes = Vec::new();
    for port in ports {
        let mut server = Server::prepare(&arguments.directory)?;
        let mut text = format!(
            "listen: \"127.0.0.1:{}\"\njetstream {{\n store_dir: \"{}\"\n max_file_store: 20GB\n {sync}\n}}\n",
            server.port(),
            server.directory().join("data").display()
        );
        if arguments.nodes > 1 {
            text += &format!(
                "server_name: n{}\n\
                 cluster {{\n \
                 name: bench\n \
                 listen: \"127.0.0.1:{port}\"\n \
                 routes: {routes:?}\n\
                 }}\n",
                server.port()
            );
        }
        let file = server.file("nats.conf", &text)?;
        server.spawn(Command::new(arguments.servers.join("nats/nats-server")).arg("-c").arg(file))?;
        server.wait()?;
        nodes.push(server);
    }
    Ok(nodes)
}

/// Creates a stream, retrying until the nodes have formed a cluster.
async fn create(context: &jetstream::Context, config: stream::Config) -> anyhow::Result<stream::Stream> {
    const PAUSE: Duration = Duration::from_millis(500);
    for _ in 0..30 {
        if let Ok(Ok(stream)) = tokio::time::timeout(PAUSE, context.create_stream(config.clone())).await {
            return Ok(stream);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(context.create_stream(config).await?)
}

pub(crate) async fn run(address: &str, load: &Load<'_>) -> anyhow::Result<()> {
    let work = load.workload.work;
    let retention =
        if work == Work::Publish { stream::RetentionPolicy::Limits } else { stream::RetentionPolicy::WorkQueue };
    let (setup, mut leader) = (jetstream::new(async_nats::connect(address).await?), address.to_owned());
    for channel in &load.channels {
        let config = stream::Config {
            num_replicas: load.arguments.nodes.into(),
            name: channel.clone(),
            subjects: vec![channel.clone()],
            storage: stream::StorageType::File,
            retention,
            ..stream::Config::default()
        };
        let stream = create(&setup, config).await?;
        if load.arguments.nodes > 1 {
            let name = stream.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_ref());
            leader = name.context("the stream has no leader")?.replace('n', "127.0.0.1:");
        }
    }
    let mut publisher = jetstream::new(async_nats::connect(&leader).await?);
    publisher.set_timeout(Duration::from_secs(30));
    let consumer = jetstream::new(async_nats::connect(&leader).await?);
    let subscribe = async |channel: &str, batch: u16| {
        let config = pull::Config {
            durable_name: Some("bench".to_owned()),
            ack_policy: AckPolicy::Explicit,
            // The messages in flight are the only limit.
            max_ack_pending: -1,
            ..pull::Config::default()
        };
        let consumer = consumer.get_stream(channel).await?.create_consumer(config).await?;
        anyhow::Ok(consumer.stream().max_messages_per_batch(batch.into()).messages().await?)
    };
    for channel in load.channels.iter().filter(|_| work == Work::EndToEnd) {
        // The client refills this when half of it has arrived, so that two fetches are open.
        let (mut messages, meter) = (subscribe(channel, 2 * load.fetch_size()).await?, load.meter.clone());
        tokio::spawn(async move {
            while let Some(Ok(message)) = messages.next().await {
                meter.received(&message.payload);
                if message.ack().await.is_err() {
                    return;
                }
            }
        });
    }
    let publish =
        async |number, body| Ok(publisher.publish(load.channel(number).clone(), body).await?.await.map(drop)?);
    let backlog = load.publish(publish).await?;
    let mut messages = subscribe(load.channel(0), 1).await?;
    let work = async || {
        let message = messages.next().await.context("the subscription ended")??;
        message.double_ack().await.map_err(anyhow::Error::from_boxed)
    };
    load.meter.work(backlog, work).await
}
