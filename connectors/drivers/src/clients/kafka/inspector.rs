//! Reads a cluster's topics, offsets and groups, with a consumer that joins no group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_connectors::{Failure, Settings, Values};
use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaResult;

use super::context::Context;
use super::native::admin::{self, Position};
use super::{REQUEST_TIMEOUT, blocking, config, standalone};
use crate::inspector::{Commits, Extent, Group, Inspector, TopicConfig};

/// How often a request is sent. The library does not repeat one whose leader or coordinator has moved.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

struct Inspecting;

impl ConsumerContext for Context<Inspecting> {}

type Client = BaseConsumer<Context<Inspecting>>;

pub(crate) struct KafkaInspector {
    settings: Settings,
    client: Mutex<Arc<Client>>,
}

impl KafkaInspector {
    /// Returns once a broker has responded.
    pub(crate) async fn connect(values: Values) -> Result<Self, Failure> {
        let settings = Settings::standalone("migrate", values);
        let client = Mutex::new(connect(&settings).await?);
        Ok(Self { settings, client })
    }

    /// Runs a blocking request, and repeats it if it fails.
    async fn call<T: Send + 'static>(
        &self,
        request: impl Fn(&Client) -> Result<T, Failure> + Clone + Send + 'static,
    ) -> Result<T, Failure> {
        let mut attempts = 1;
        loop {
            let client = Arc::clone(&self.client.lock());
            let request = request.clone();
            match blocking(move || request(&client)).await {
                Ok(response) => return Ok(response),
                Err(failure) if attempts == MAX_ATTEMPTS => return Err(self.client.lock().context().explain(failure)),
                Err(_) => attempts += 1,
            }

            tokio::time::sleep(RETRY_BACKOFF).await;

            // A client keeps asking a group's former coordinator. If no new one connects, the next attempt says why.
            if let Ok(client) = Box::pin(connect(&self.settings)).await {
                *self.client.lock() = client;
            }
        }
    }
}

#[async_trait]
impl Inspector for KafkaInspector {
    async fn cluster_id(&self) -> Result<String, Failure> {
        self.call(|client| Ok(client.client().fetch_cluster_id(REQUEST_TIMEOUT).unwrap_or_default())).await
    }

    async fn topics(&self) -> Result<BTreeMap<String, i32>, Failure> {
        self.call(partition_counts).await
    }

    async fn config(&self, topic: &str) -> Result<TopicConfig, Failure> {
        let topic = topic.to_owned();
        self.call(move |client| admin::describe_config(client, &topic)).await
    }

    async fn extents(&self, topics: &BTreeSet<String>) -> Result<BTreeMap<String, Vec<Extent>>, Failure> {
        let topics = topics.clone();
        self.call(move |client| extents(client, &topics)).await
    }

    async fn groups(&self) -> Result<Vec<Group>, Failure> {
        self.call(admin::list_groups).await
    }

    async fn commits(&self, group: &Group, topics: &BTreeSet<String>) -> Result<Commits, Failure> {
        let group = group.clone();
        let topics = topics.clone();
        self.call(move |client| admin::list_commits(client, &group, &topics)).await
    }
}

async fn connect(settings: &Settings) -> Result<Arc<Client>, Failure> {
    let (mut config, gate) = config::client(settings).await?;
    config
        // Without a group id, librdkafka 2.16 crashes if it asks for offsets after their coordinator has moved.
        .set("group.id", settings.values.text("consumer_group"))
        .set("enable.auto.commit", "false")
        .set("allow.auto.create.topics", "false")
        // This is also the timeout of an admin request.
        .set("socket.timeout.ms", REQUEST_TIMEOUT.as_millis().to_string());
    let context = Context::new(settings, gate, Inspecting).await?;
    let client = standalone::create(config, context, log_error).await?;

    let contacting = Arc::clone(&client);
    client.context().first_contact(blocking(move || partition_counts(&contacting))).await?;
    Ok(client)
}

fn log_error(_: &Inspecting, event: &KafkaResult<()>) {
    if let Err(error) = event {
        tracing::debug!(%error, "Kafka client reported an error");
    }
}

fn partition_counts(client: &Client) -> Result<BTreeMap<String, i32>, Failure> {
    let metadata = client.fetch_metadata(None, REQUEST_TIMEOUT).map_err(Failure::unavailable)?;

    let mut counts = BTreeMap::new();
    for topic in metadata.topics() {
        counts.insert(topic.name().to_owned(), i32::try_from(topic.partitions().len()).unwrap_or(i32::MAX));
    }
    Ok(counts)
}

fn extents(client: &Client, topics: &BTreeSet<String>) -> Result<BTreeMap<String, Vec<Extent>>, Failure> {
    let mut counts = partition_counts(client)?;
    counts.retain(|topic, _| topics.contains(topic));

    let starts = admin::list_offsets(client, &counts, Position::Start)?;
    // In this order, a stable offset is below the end only if a transaction is open, and not because records arrived.
    let ends = admin::list_offsets(client, &counts, Position::End)?;
    let stable = admin::list_offsets(client, &counts, Position::Stable)?;

    let mut extents = BTreeMap::new();
    for (topic, count) in counts {
        let extent = |partition: i32| {
            let key = (topic.clone(), partition);
            let end = *ends.get(&key)?;
            Some(Extent { start: *starts.get(&key)?, stable: end.min(*stable.get(&key)?), end })
        };
        let Some(partitions) = (0..count).map(extent).collect::<Option<Vec<Extent>>>() else {
            return Err(Failure::unavailable(format_args!("Kafka did not report all offsets of `{topic}`")));
        };
        extents.insert(topic, partitions);
    }
    Ok(extents)
}
