//! The Kafka port as start-up sees it: its listeners, and what it adds to the node.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_access::Connections;
use kubemq_access::port::{Listener, Port};
use kubemq_node::OpenedNode;
use parking_lot::Mutex;

use crate::session::types::{Address, TopicDefaults};
use crate::session::{Kafka, types as kafka};

/// The settings of the Kafka port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaSettings {
    /// `kafka.port`.
    pub main: KafkaEndpoint,
    /// `kafka.externalPort`, if it is set.
    pub external: Option<KafkaEndpoint>,
    /// Whether a topic is created on first use.
    pub auto_create_topics: bool,
    /// The defaults of topics.
    pub topic_defaults: TopicDefaults,
    /// The longest timeout that a producer may ask for its transactions.
    pub max_transaction_timeout: Duration,
}

/// The addresses of one Kafka listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaEndpoint {
    /// The listen address.
    pub address: SocketAddr,
    /// The host that clients are told to use, without brackets. `None` means the one at which a client reached the node.
    pub advertised_host: Option<String>,
    /// The port that clients are told to use. `None` means the one that was bound.
    pub advertised_port: Option<u16>,
}

/// The Kafka protocol. Clones share state.
#[derive(Clone)]
pub struct KafkaPort(Arc<Shared>);

struct Shared {
    /// `None` if the port is switched off.
    settings: Option<KafkaSettings>,
    connections: Connections,
    /// The service on the node that was attached last.
    kafka: Mutex<Option<Kafka>>,
    /// The addresses that clients are told to use. Each is set once its listener is bound, if a host is configured.
    main_address: OnceLock<Address>,
    external_address: OnceLock<Address>,
}

impl KafkaPort {
    /// Creates the port. Without settings, it is switched off.
    #[must_use]
    pub fn new(settings: Option<KafkaSettings>) -> Self {
        Self(Arc::new(Shared {
            settings,
            connections: Connections::default(),
            kafka: Mutex::default(),
            main_address: OnceLock::new(),
            external_address: OnceLock::new(),
        }))
    }

    /// Returns the counter of open connections.
    #[must_use]
    pub fn connections(&self) -> &Connections {
        &self.0.connections
    }

    /// Returns the service of topics and groups, once the port is attached to a node.
    #[must_use]
    pub fn kafka(&self) -> Option<Kafka> {
        self.0.kafka.lock().clone()
    }

    fn advertised_address(&self, listener: kafka::Listener) -> &OnceLock<Address> {
        match listener {
            kafka::Listener::Main => &self.0.main_address,
            kafka::Listener::External => &self.0.external_address,
        }
    }

    /// Describes a listener, if it is configured.
    #[cfg(feature = "listener")]
    fn listener(&self, listener: kafka::Listener) -> Option<Listener> {
        use kubemq_access::port::{Advertised, Priority, Serve};

        let settings = self.0.settings.clone()?;
        let (endpoint, key, setting, flag) = match listener {
            kafka::Listener::Main => (settings.main, "kafka", "kafka.port", "--set kafka.port"),
            kafka::Listener::External => {
                (settings.external?, "kafka_external", "kafka.externalPort", "--set kafka.externalPort")
            }
        };
        let KafkaEndpoint { address, advertised_host, advertised_port } = endpoint;
        let advertised = advertised_host.clone().map(|host| Advertised { host, port: advertised_port });

        let port = self.clone();
        let serve: Serve = Box::new(move |socket, bound, admission| {
            let advertised_port = advertised_port.unwrap_or(bound.port());
            if let Some(host) = advertised_host.clone() {
                let is_first = port.advertised_address(listener).set(Address { host, port: advertised_port }).is_ok();
                debug_assert!(is_first, "a listener is served once");
            }

            let options = crate::shared::ListenerOptions {
                listener,
                advertised_host,
                advertised_port,
                auto_create_topics: settings.auto_create_topics,
                topic_defaults: settings.topic_defaults,
                max_transaction_timeout: settings.max_transaction_timeout,
            };
            let connections = port.connections().clone();
            crate::server::serve(socket, admission, options, connections, move || port.kafka())
        });

        let priority = Priority::High;
        Some(Listener { name: "Kafka", key, task: "kafka", setting, flag, address, priority, advertised, serve })
    }

    /// The configuration of such a build cannot switch the port on.
    #[cfg(not(feature = "listener"))]
    fn listener(&self, _: kafka::Listener) -> Option<Listener> {
        debug_assert!(self.0.settings.is_none(), "this build cannot serve Kafka clients");
        None
    }
}

const LISTENERS: [kafka::Listener; 2] = [kafka::Listener::Main, kafka::Listener::External];

impl Port for KafkaPort {
    fn listeners(&self) -> Vec<Listener> {
        LISTENERS.into_iter().filter_map(|listener| self.listener(listener)).collect()
    }

    fn attach(&self, node: &mut OpenedNode) {
        let kafka = Kafka::attach(node);

        // Publishes each address to the other nodes, or withdraws the one from an earlier run.
        for listener in LISTENERS {
            let address = self.advertised_address(listener).get().cloned();
            let kafka = kafka.clone();
            let advertising = async move { kafka.advertise(listener, address).await };
            node.add_noncritical_task("kafka-address", Box::pin(advertising));
        }

        *self.0.kafka.lock() = Some(kafka);
    }
}
