//! The Kafka ports of the process, and the addresses that the node publishes for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_listener::bind::{BindError, listen};
use kubemq_node::session::Gateway;
use kubemq_node::types::kafka::{Address, Listener, TopicDefaults};
use kubemq_runtime::{OnFailure, Task};
use kubemq_wire::admission::Admission;
use tokio::net::TcpListener;

use crate::config::{Config, KafkaEndpoint};

/// Where the port listens, and what clients are told.
#[derive(Clone)]
pub(super) struct KafkaAddresses {
    pub(super) bound: SocketAddr,
    host: Option<String>,
    port: u16,
}

impl KafkaAddresses {
    /// Returns `HOST:PORT`, unless each client is told the address at which it reached the node.
    pub(super) fn advertised(&self) -> Option<String> {
        let host = self.host.as_ref()?;
        Some(if host.contains(':') { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) })
    }
}

/// The bound port.
#[cfg_attr(not(feature = "kafka-listener"), expect(dead_code, reason = "the configuration cannot enable the port"))]
pub(super) struct KafkaPort {
    socket: TcpListener,
    listener: Listener,
    pub(super) addresses: KafkaAddresses,
    auto_create_topics: bool,
    topic_defaults: TopicDefaults,
    max_transaction_timeout: Duration,
}

impl KafkaPort {
    /// Binds the port, if it is enabled.
    pub(super) fn bind(config: &Config, listener: Listener) -> Result<Option<Self>, BindError> {
        let Some(kafka) = &config.kafka else { return Ok(None) };
        let (endpoint, flag) = match listener {
            Listener::Main => (Some(kafka.main.clone()), "--set kafka.port"),
            Listener::External => (kafka.external.clone(), "--set kafka.externalPort"),
        };
        let Some(KafkaEndpoint { address, advertised_host, advertised_port }) = endpoint else { return Ok(None) };

        let (socket, bound) = listen("Kafka", address, flag)?;
        let addresses = KafkaAddresses { bound, host: advertised_host, port: advertised_port.unwrap_or(bound.port()) };

        Ok(Some(Self {
            socket,
            listener,
            addresses,
            auto_create_topics: kafka.auto_create_topics,
            topic_defaults: kafka.topic_defaults,
            max_transaction_timeout: kafka.max_transaction_timeout,
        }))
    }

    /// Starts serving.
    #[cfg(feature = "kafka-listener")]
    pub(super) fn start(self, admission: &Arc<Admission>) -> Option<Task<()>> {
        let options = kubemq_kafka::KafkaOptions {
            listener: self.listener,
            advertised_host: self.addresses.host,
            advertised_port: self.addresses.port,
            auto_create_topics: self.auto_create_topics,
            topic_defaults: self.topic_defaults,
            max_transaction_timeout: self.max_transaction_timeout,
        };
        let serving = kubemq_kafka::serve(self.socket, Arc::clone(admission), options);
        Some(admission.runtime.tasks.spawn("kafka", OnFailure::StopNode, serving))
    }

    #[cfg(not(feature = "kafka-listener"))]
    pub(super) fn start(self, _: &Arc<Admission>) -> Option<Task<()>> {
        None
    }
}

/// Publishes the node's address to the other nodes, or withdraws one from an earlier run.
pub(super) fn advertise(gateway: &Gateway, listener: Listener, addresses: Option<KafkaAddresses>) {
    let address = addresses.and_then(|addresses| Some(Address { host: addresses.host?, port: addresses.port }));
    let tasks = &gateway.runtime().tasks;
    let gateway = gateway.clone();
    drop(tasks.spawn("kafka-address", OnFailure::Log, async move { gateway.advertise_kafka(listener, address).await }));
}
