//! What the handlers get from start-up, and the state that they share.

use std::sync::{Arc, OnceLock};

use kubemq_access::{Admission, Phase};
use kubemq_bindings::LocalBindings;
use kubemq_gateway::Gateway;
use kubemq_maintenance::retention::Retention;
use kubemq_management::Management;
use kubemq_peers::{Members, StartupProgress};
use kubemq_port_amqp::Amqp;
use kubemq_port_kafka::Kafka;
use kubemq_runtime::UnixNanos;
use kubemq_schema::listing::Line;
use kubemq_status::LogLimiter;
use tokio::sync::Semaphore;

use crate::history::History;
use crate::history::conditions::Conditions;
use crate::metrics::Metrics;

/// The parts of the node that the API queries. Each is set once the node has started.
#[derive(Clone, Default)]
pub struct NodeHandles {
    /// The management layer.
    pub management: Arc<OnceLock<Management>>,
    /// Kafka's topics and groups.
    pub topics: Arc<OnceLock<Kafka>>,
    /// The exchanges and declarations of the AMQP port.
    pub exchanges: Arc<OnceLock<Amqp>>,
    /// The node's metrics.
    pub metrics: Arc<OnceLock<Metrics>>,
    /// The bindings that this node has, whether or not they run here.
    pub bindings: Arc<OnceLock<LocalBindings>>,
    /// Cluster membership. Never set on a standalone node.
    pub members: Arc<OnceLock<Members>>,
    /// What a cluster node waits for until the others are set.
    pub startup: StartupProgress,
}

/// What the API shows of the node's configuration.
#[derive(Default)]
pub struct Setup {
    /// The host name, as a ping reports it.
    pub host: String,
    /// When the process started, which tells it from other processes.
    pub started: UnixNanos,
    /// The port of gRPC clients.
    pub grpc_port: u16,
    /// The port of REST clients, if it is open.
    pub rest_port: Option<u16>,
    /// The virtual hosts of the AMQP port apart from `/`.
    pub virtual_hosts: Vec<String>,
    /// The effective settings.
    pub settings: Vec<Line>,
    /// The default retention of stored events.
    pub retention: Retention,
    /// The keys that responses name.
    pub keys: ConfigKeys,
}

/// The names of the configuration's keys, as far as the API needs them.
#[derive(Default)]
pub struct ConfigKeys {
    /// Sets the age at which events are offloaded.
    pub offload_after: &'static str,
    /// Sets the max receive count of a queue message.
    pub queue_receives: &'static str,
    /// Sets its max expiration.
    pub queue_expiration: &'static str,
    /// Sets its max delay.
    pub queue_delay: &'static str,
    /// The lists that are reloaded when their files change.
    pub lists: Vec<&'static str>,
    /// The last segment of each key that takes a number.
    pub numbers: Vec<&'static str>,
}

/// State shared by all handlers.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) admission: Arc<Admission>,
    pub(crate) handles: NodeHandles,
    pub(crate) denials: Arc<LogLimiter>,
    pub(crate) setup: Arc<Setup>,
    pub(crate) backups: BackupSlots,
    pub(crate) history: History,
    pub(crate) conditions: Conditions,
}

impl Shared {
    pub(crate) fn new(admission: Arc<Admission>, handles: NodeHandles, setup: Setup) -> Self {
        Self {
            admission,
            handles,
            denials: Arc::default(),
            setup: Arc::new(setup),
            backups: BackupSlots::default(),
            history: History::default(),
            conditions: Conditions::default(),
        }
    }

    /// Returns the node's gateway if it is serving.
    pub(crate) fn gateway(&self) -> Option<Gateway> {
        if let Phase::Serving(gateway) = self.admission.phase() { Some(gateway) } else { None }
    }
}

/// The max number of backups that a node streams at the same time.
pub const MAX_BACKUPS: usize = 2;

/// One permit for each backup that may run.
#[derive(Clone)]
pub(crate) struct BackupSlots(pub(crate) Arc<Semaphore>);

impl Default for BackupSlots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BACKUPS)))
    }
}
