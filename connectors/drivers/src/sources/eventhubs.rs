//! Consumes the partitions of an Azure event hub. The service keeps no position for a consumer, so this broker does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use fe2o3_amqp::link::delivery::DeliveryInfo;
use fe2o3_amqp::types::messaging;
use fe2o3_amqp::types::primitives::{Symbol, Value};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use kubemq_connectors::{
    Failure, Field, Item, ItemRules, KindInfo, OnError, Settings, Sink, Source, SourceKind, Values, field_list,
    saved_value,
};
use parking_lot::Mutex;
use reqsign::time::Timestamp;
use serde_amqp::described::Described;
use serde_amqp::descriptor::Descriptor;
use serde_json::{Value as Json, json};
use tokio_util::sync::CancellationToken;

use crate::clients::amqp::Endpoint;
use crate::clients::amqp::connection::Connection;
use crate::clients::amqp::consumer::{Consumer, Subscription};
use crate::clients::amqp::management::Management;
use crate::clients::amqp::message;
use crate::clients::amqp::namespace::{self, EVENT_HUBS};
use crate::cloud;
use crate::messaging::checkpoint::Checkpoint;
use crate::messaging::feed::{self, Feed};
use crate::messaging::tls;

/// The `azure.eventhubs` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "azure.eventhubs",
        about: "Consumes events from Azure Event Hubs.",
        fields: &field_list![
            ..namespace::ACCESS,
            EVENT_HUBS.entity,
            Field::list("partition_id", "the partitions to read; defaults to all, including those added later"),
            Field::text("consumer_group", "the consumer group").default("$Default"),
            Field::choice(
                "receive_type",
                &[
                    "with_starting_offset",
                    "latest_offset",
                    "from_timestamp",
                    "with_consumer_group",
                    "with_epoch",
                    "with_prefetch_count",
                ],
                "where to start if no offset is saved: at the end with `latest_offset`, after `time_stamp` with \
                 `from_timestamp`, and otherwise after `starting_offset`",
            )
            .default("with_starting_offset"),
            Field::text("starting_offset", "an offset; defaults to the start of the partition"),
            Field::text("time_stamp", "a time in RFC 3339"),
            Field::number("epoch", 0, i64::MAX, "disconnects the group's other consumers, unless theirs is higher"),
            MAX_INFLIGHT,
            namespace::TOKEN_LIFETIME,
            tls::CA_CERT,
            namespace::SASL_PLAIN,
        ],
        tested_with: "a stand-in: a test server for tokens, partitions and offsets",
        notes: "Each event is delivered at least once, unless it expires in the hub first. One that cannot be \
             decoded arrives in its AMQP encoding, with the tag `eventhubs.body_type: amqp`. For each partition, the offset up to which all events are durable here is saved in this broker \
             every second and at a stop. After a crash the events since then are delivered again, with the same ids, \
             `eventhubs:HUB:PARTITION:SEQUENCE_NUMBER`. The offsets belong to the binding's name, the hub, the group \
             and `partition_id`; Azure's checkpoint stores are not used, and partitions are not shared with other \
             consumers. A hub that was created again, or replaced in a failover, is read from its start. Tags are as \
             for `messaging.amqp`, with the prefix `eventhubs`, plus `partition`, `partition_key` and `offset`.",
        example: "end_point: sb://shop.servicebus.windows.net\nshared_access_key_name: listen\n\
             shared_access_key: c2VjcmV0\nentity_path: clicks",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(EventHub::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

const MAX_INFLIGHT: Field =
    Field::number("max_inflight", 1, 10_000, "maximum number of events of a partition that are not yet confirmed")
        .aliases(&["prefetch_count"])
        .default("256");

/// How often offsets are saved while events arrive.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check for new partitions.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// The offset before a partition's first event.
const START: &str = "-1";
const SELECTOR: &str = "apache.org:selector-filter:string";

/// The last delivered offset of each partition. An offset is opaque text.
type Offsets = Arc<Mutex<BTreeMap<String, String>>>;

struct EventHub {
    hub: Hub,
    partitions: Vec<Partition>,
    progress: Progress,
    max_in_flight: usize,
}

struct Hub {
    endpoint: Endpoint,
    connection: Arc<Connection>,
    name: String,
    /// The partitions at the start, if all are read.
    all_partitions: Option<Json>,
}

struct Progress {
    checkpoint: Checkpoint,
    /// When the hub was created. The offsets of one hub mean nothing in its successor.
    created_at: Json,
    offsets: Offsets,
    saved: Option<String>,
}

impl Hub {
    /// Returns the description of the hub, or of one partition.
    async fn describe(&self, node: &mut Management, partition: Option<&str>) -> Result<Json, Failure> {
        let token = match &self.endpoint.claims {
            Some(claims) => Some(claims.token().await?.text),
            None => None,
        };
        let kind = if partition.is_some() { "com.microsoft:partition" } else { "com.microsoft:eventhub" };
        let mut properties = vec![("operation", "READ"), ("name", self.name.as_str()), ("type", kind)];
        properties.extend(partition.map(|id| ("partition", id)));
        properties.extend(token.as_deref().map(|token| ("security_token", token)));
        let reply = node.request(&properties, Value::Null).await?.into_body();
        reply.map_err(|failure| failure.with_context(format_args!("cannot read the event hub `{}`", self.name)))
    }

    async fn management(&self) -> Result<Management, Failure> {
        Management::attach(&self.connection, "$management").await
    }

    /// Returns once the hub has other partitions than those that are read.
    async fn partitions_changed(&self) {
        let Some(known) = &self.all_partitions else { return std::future::pending().await };
        loop {
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
            match async { self.describe(&mut self.management().await?, None).await }.await {
                Ok(description) if description["partition_ids"] != *known => return,
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "cannot check an event hub for new partitions; will retry"),
            }
        }
    }
}

impl Progress {
    async fn save(&mut self) -> Result<(), Failure> {
        let text = json!({"created_at": self.created_at, "offsets": *self.offsets.lock()}).to_string();
        if Some(&text) != self.saved.as_ref() {
            self.checkpoint.save(&text).await.map_err(Failure::unavailable)?;
            self.saved = Some(text);
        }
        Ok(())
    }

    async fn save_or_warn(&mut self) {
        if let Err(error) = self.save().await {
            tracing::warn!(%error, "cannot save the offsets of an event hub; after a restart, events will be repeated");
        }
    }
}

fn after_offset(offset: &str) -> String {
    format!("amqp.annotation.x-opt-offset > '{}'", offset.replace('\'', "''"))
}

/// Returns the filter for a partition without a saved offset.
fn initial_filter(values: &Values) -> Result<String, Failure> {
    match values.text("receive_type") {
        "from_timestamp" => {
            let time = values.text("time_stamp").parse::<Timestamp>();
            let time =
                time.map_err(|_| Failure::permanent("`time_stamp` is not a time such as 2025-03-01T09:30:00Z"))?;
            let milliseconds = time.as_second() * 1000 + i64::from(time.subsec_nanosecond() / 1_000_000);
            Ok(format!("amqp.annotation.x-opt-enqueued-time > '{milliseconds}'"))
        }
        "latest_offset" => Ok(after_offset(START)),
        _ => Ok(after_offset(values.optional("starting_offset").unwrap_or(START))),
    }
}

impl EventHub {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let mut filter = initial_filter(&settings.values)?;
        let (endpoint, name) = EVENT_HUBS.read(values, "")?;
        let group = format!("{name}/ConsumerGroups/{}", values.text("consumer_group"));
        let checkpoint = Checkpoint::new(settings, &endpoint.host, &format!("{group}/{}", values.text("partition_id")));
        let connection = Arc::new(Connection::open(&endpoint).await?);
        let mut hub = Hub { endpoint, connection, name, all_partitions: None };
        let mut node = hub.management().await?;
        let description = hub.describe(&mut node, None).await?;
        let mut ids = values.list("partition_id");
        if ids.is_empty() {
            ids.extend(description["partition_ids"].as_array().into_iter().flatten().filter_map(Json::as_str));
            hub.all_partitions = Some(description["partition_ids"].clone());
        }
        if ids.is_empty() {
            return Err(cloud::invalid_response("it lists no partitions"));
        }
        let saved = checkpoint.load().await?;
        let created_at = description["created_at"].clone();
        let mut offsets = BTreeMap::<String, String>::new();
        match saved.as_deref().map(saved_value::parse::<Json>).transpose()? {
            Some(state) if !state["offsets"].is_object() => return Err(saved_value::corrupt()),
            Some(mut state) if state["created_at"] == created_at => {
                offsets = serde_json::from_value(state["offsets"].take()).map_err(|_| saved_value::corrupt())?;
            }
            Some(_) => {
                tracing::warn!(binding = &*settings.binding, "the event hub was replaced; reading it from its start");
                offsets.extend(ids.iter().map(|id| ((*id).to_owned(), START.to_owned())));
                filter = after_offset(START);
            }
            // The end is fixed now, or a restart before the first event would skip those sent meanwhile.
            None if values.text("receive_type") == "latest_offset" => {
                for id in &ids {
                    let partition = hub.describe(&mut node, Some(id)).await?;
                    let last = partition["last_enqueued_offset"].as_str().filter(|offset| !offset.is_empty());
                    let last = last.filter(|_| partition["is_partition_empty"] != true);
                    offsets.insert((*id).to_owned(), last.unwrap_or(START).to_owned());
                }
            }
            None => {}
        }
        let mut progress = Progress { checkpoint, created_at, offsets: Arc::new(Mutex::new(offsets.clone())), saved };
        progress.save().await?;
        let max_in_flight = values.count(MAX_INFLIGHT.name);
        let mut partitions = Vec::new();
        for id in ids {
            let value = Value::String(offsets.get(id).map_or_else(|| filter.clone(), |offset| after_offset(offset)));
            let selector = Described { descriptor: Descriptor::Name(SELECTOR.into()), value };
            let source = messaging::Source::builder().address(format!("{group}/Partitions/{id}"));
            let epoch = values.has("epoch").then(|| Value::Long(values.number("epoch")));
            let subscription = Subscription {
                source: source.add_to_filter(SELECTOR, selector).build(),
                properties: epoch.map(|epoch| (Symbol::from("com.microsoft:epoch"), epoch)).into_iter().collect(),
                is_presettled: true,
                max_in_flight,
            };
            partitions.push(Partition {
                consumer: Consumer::attach(&hub.connection, subscription).await?,
                hub: hub.name.clone(),
                id: id.to_owned(),
                offsets: Arc::clone(&progress.offsets),
                is_blocked: false,
            });
        }
        Ok(Self { hub, partitions, progress, max_in_flight })
    }
}

struct Partition {
    consumer: Consumer,
    hub: String,
    id: String,
    offsets: Offsets,
    /// Set once an event has failed. The offset must not move past it.
    is_blocked: bool,
}

impl Feed for Partition {
    /// The second part is the event's offset.
    type Receipt = (DeliveryInfo, String);

    async fn next(&mut self) -> Result<(Item, Self::Receipt), Failure> {
        let (delivery, event) = self.consumer.next().await?;
        let annotation = |name: &str| message::annotation_text(&event, name);
        let offset = annotation("x-opt-offset").ok_or_else(|| cloud::invalid_response("an event has no offset"))?;
        let sequence = annotation("x-opt-sequence-number").unwrap_or_else(|| offset.clone());
        let metadata = json!({
            "partition_key": annotation("x-opt-partition-key").unwrap_or_default(),
            "properties": Json::Object(message::application_json(&event)).to_string(),
            "id": message::properties(&event).remove("message_id").unwrap_or_default(),
        });
        let mut item = message::to_item(event, EVENT_HUBS.tag_prefix, &self.hub);
        item.tags.push(("eventhubs.partition".to_owned(), self.id.clone()));
        item.tags.push(("eventhubs.offset".to_owned(), offset.clone()));
        let id = Some(format!("eventhubs:{}:{}:{sequence}", self.hub, self.id));
        Ok((Item { metadata: metadata.to_string(), id, ..item }, (delivery, offset)))
    }

    async fn settle(&mut self, (delivery, offset): Self::Receipt, outcome: Result<(), Failure>) -> Result<(), Failure> {
        self.is_blocked |= outcome.is_err();
        if !self.is_blocked {
            self.offsets.lock().insert(self.id.clone(), offset);
        }
        outcome.and_then(|()| self.consumer.accept(delivery))
    }
}

#[async_trait]
impl Source for EventHub {
    fn item_rules(&self) -> ItemRules {
        ItemRules { ordering_key: Some(|item| item.tag("eventhubs.partition_key")), ..ItemRules::default() }
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        // If one partition fails, the others finish their events first.
        let Self { hub, partitions, progress, max_in_flight } = self;
        let stop = stop.child_token();
        let sink = &sink;
        let stop = &stop;
        let max_in_flight = *max_in_flight;
        let mut feeds = Vec::new();
        for partition in partitions.iter_mut() {
            feeds.push(
                async move { feed::run(partition, max_in_flight, sink, stop).await.inspect_err(|_| stop.cancel()) },
            );
        }
        let saving = async {
            while stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_some() {
                progress.save_or_warn().await;
            }
        };
        let discovering = async {
            let changed = stop.run_until_cancelled(hub.partitions_changed().boxed()).await;
            stop.cancel();
            changed.map_or(Ok(()), |()| Err(Failure::unavailable("the event hub has new partitions; reconnecting")))
        };
        let (results, (), discovered) = tokio::join!(join_all(feeds), saving, discovering);
        progress.save_or_warn().await;
        hub.connection.close().await;
        results.into_iter().collect::<Result<(), _>>().and(discovered)
    }
}
