//! The ports for clients. This is the only place where start-up learns which protocols exist.
//!
//! To add a protocol, implement [`Port`], create it in [`Ports::new`] and list it in [`Ports::all`].

use std::net::SocketAddr;

use kubemq_access::port::{Listening, Port};
use kubemq_admin as admin;
use kubemq_admin::PortMetrics;
use kubemq_port_amqp::AmqpPort;
use kubemq_port_kafka::{Kafka, KafkaPort};
use kubemq_port_kubemq::{GrpcOptions, GrpcPort, RestPort};
use kubemq_runtime::Clock;

use crate::config::{self, Config};

/// The service of topics and groups, which the management API and mirrors use.
pub(crate) type Topics = Kafka;

/// The settings of the ports whose values clients can observe, so that they should be the same on all nodes.
pub(crate) const COMPARED_SETTINGS: [&str; 8] = [
    "amqp.maxMessageBytes",
    "amqp.virtualHosts",
    "grpc.bodyLimit",
    "rest.bodyLimit",
    "kafka.autoCreateTopics",
    "kafka.defaultPartitions",
    "kafka.maxMessageBytes",
    "kafka.maxTransactionTimeout",
];

/// The setting for the interface on which all ports for clients listen.
pub(crate) const BIND_SETTING: &str = "grpc.bindAddress";

/// The key of the listener that every node has. Its address stands for all ports in warnings, and for bindings.
pub(crate) const MAIN_LISTENER: &str = GrpcPort::KEY;

/// Returns the configured address of the [main listener](MAIN_LISTENER).
pub(crate) fn main_address(config: &Config) -> SocketAddr {
    config.grpc.address
}

/// Returns the address to which the [main listener](MAIN_LISTENER) is bound.
pub(crate) fn bound_main_address(config: &Config, bound: &[Listening]) -> SocketAddr {
    let address = address_of(bound, MAIN_LISTENER);
    debug_assert!(address.is_some(), "a node does not start without its main listener");

    address.unwrap_or(main_address(config))
}

fn address_of(bound: &[Listening], key: &str) -> Option<SocketAddr> {
    bound.iter().find(|listener| listener.key == key).map(|listener| listener.address)
}

/// All ports for clients, including those that are switched off.
pub(crate) struct Ports {
    grpc: GrpcPort,
    rest: RestPort,
    kafka: KafkaPort,
    amqp: AmqpPort,
}

impl Ports {
    /// Creates the ports of a server that starts now. It binds nothing.
    pub(crate) fn new(config: &Config, management_port: u16, clock: &Clock) -> Self {
        let options = GrpcOptions {
            max_message_bytes: config.grpc.body_limit,
            host: config.host.clone(),
            version: config.grpc.version.clone(),
            management_port,
            keepalive_interval: config.grpc.keepalive_interval,
            keepalive_timeout: config.grpc.keepalive_timeout,
            completes_go_polls: config.grpc.completes_go_polls,
        };
        let grpc = GrpcPort::new(config.grpc.address, options, clock);

        let amqp = AmqpPort::new(config.amqp.clone());
        let rest = RestPort {
            address: config.rest.enable.then_some(config.rest.address),
            is_optional: !config.rest.port_is_explicit,
            options: config.rest.options.clone(),
            grpc: grpc.clone(),
            extra_routes: amqp.publish_route().into_iter().collect(),
        };

        Self { grpc, rest, kafka: KafkaPort::new(config.kafka.clone()), amqp }
    }

    /// Returns the ports in the order of the ready line.
    pub(crate) fn all(&self) -> [&dyn Port; 4] {
        [&self.grpc, &self.rest, &self.kafka, &self.amqp]
    }

    /// Returns the service of topics and groups, once a node has started.
    pub(crate) fn topics(&self) -> Option<Topics> {
        self.kafka.kafka()
    }

    /// Gives the management API the services of the ports, once a node has started.
    pub(crate) fn share_services(&self, handles: &admin::NodeHandles) {
        if let Some(kafka) = self.kafka.kafka() {
            handles.topics.get_or_init(|| kafka);
        }
        if let Some(amqp) = self.amqp.amqp() {
            handles.exchanges.get_or_init(|| amqp);
        }
    }

    /// Returns what the management API shows of the configuration and of the bound ports.
    pub(crate) fn admin_setup(&self, config: &Config, bound: &[Listening]) -> admin::Setup {
        let server_info = self.grpc.server_info();

        admin::Setup {
            host: server_info.host.clone(),
            started: server_info.started,
            grpc_port: bound_main_address(config, bound).port(),
            rest_port: address_of(bound, RestPort::KEY).map(|address| address.port()),
            virtual_hosts: config.amqp.iter().flat_map(|amqp| amqp.connections.virtual_hosts.clone()).collect(),
            settings: config::listing(config),
            retention: config.retention.clone(),
            keys: config::admin_keys::for_admin(),
        }
    }

    /// Returns what the metrics report about the ports.
    pub(crate) fn metrics(&self, config: &Config) -> PortMetrics {
        PortMetrics {
            host: config.host.clone(),
            durations: self.grpc.durations().clone(),
            connections: vec![
                ("grpc", self.grpc.connections().clone()),
                ("kafka", self.kafka.connections().clone()),
                ("amqp", self.amqp.connections().clone()),
            ],
        }
    }
}
