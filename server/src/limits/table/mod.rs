//! The list of limits, with one file for each area.

mod bindings;
mod channels;
mod cluster;
#[cfg(feature = "kafka-listener")]
mod kafka_port;
mod kafka_topics;
mod kafka_transactions;
mod management;
mod packs;
mod process;
mod pubsub;
mod queues;
mod requests;
mod rules;
mod security;
mod storage;
mod stored_events;
mod streams;
mod write_path;

use super::Limit;

/// The limits under one heading of the manual's page.
pub(super) struct Area {
    pub(super) title: &'static str,
    pub(super) limits: &'static [Limit],
}

/// The areas, in the order of the page.
pub(super) static AREAS: &[Area] = &[
    Area { title: "Requests and connections", limits: requests::LIMITS },
    Area { title: "Authentication and authorization", limits: security::LIMITS },
    Area { title: "Channels and the index", limits: channels::LIMITS },
    Area { title: "Queues", limits: queues::LIMITS },
    Area { title: "Streams", limits: streams::LIMITS },
    Area { title: "Stored events", limits: stored_events::LIMITS },
    Area { title: "Packing and compaction", limits: packs::LIMITS },
    Area { title: "Events, commands and queries", limits: pubsub::LIMITS },
    Area { title: "Rules and schedules", limits: rules::LIMITS },
    Area { title: "Bindings and transforms", limits: bindings::LIMITS },
    Area { title: "Kafka topics, producers and groups", limits: kafka_topics::LIMITS },
    Area { title: "Kafka transactions", limits: kafka_transactions::LIMITS },
    #[cfg(feature = "kafka-listener")]
    Area { title: "The Kafka port", limits: kafka_port::LIMITS },
    Area { title: "The write path", limits: write_path::LIMITS },
    Area { title: "Storage and backups", limits: storage::LIMITS },
    Area { title: "Replication and the cluster", limits: cluster::LIMITS },
    Area { title: "Management API", limits: management::LIMITS },
    Area { title: "Startup, shutdown, logs and traces", limits: process::LIMITS },
];
