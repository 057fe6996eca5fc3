//! What all connections of one listener share.

use std::sync::Arc;
use std::time::Duration;

use kubemq_access::{Admission, Audience, Connections, PortKind};
use kubemq_listener::tls::Protocol;
use kubemq_runtime::sync::Semaphore;
use kubemq_status::LogLimiter;

use crate::session::types::{Listener, TopicDefaults};

pub(crate) const KIND: PortKind =
    PortKind { connection_task: "kafka-connection", alpn: Protocol::Unnamed, audience: Audience::Clients };

/// The max size of a request.
pub const MAX_REQUEST_BYTES: usize = 100 * 1024 * 1024;
/// How long a new connection may take to send its first request and, if tokens are required, to log in.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may send nothing. Kafka's clients close their idle connections after nine minutes.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a client may read nothing of a response.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may read nothing of a response whose memory another consumer waits for.
pub const CONTENDED_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many fetch responses are compressed at a time. The others wait, so that they leave threads for reading the disk.
pub(crate) const MAX_CONCURRENT_COMPRESSIONS: usize = 8;

/// The settings of one listener.
#[derive(Clone, Debug)]
pub(crate) struct ListenerOptions {
    /// Which of the node's ports this is.
    pub(crate) listener: Listener,
    /// The host that clients are told to use. If `None`, it is the address at which a client reached this node.
    pub advertised_host: Option<String>,
    /// The port that clients are told to use.
    pub(crate) advertised_port: u16,
    /// Whether a request for metadata may create a missing topic.
    pub(crate) auto_create_topics: bool,
    /// The defaults of topics.
    pub(crate) topic_defaults: TopicDefaults,
    /// The longest timeout that a producer may ask for its transactions.
    pub(crate) max_transaction_timeout: Duration,
}

/// The state of one listener.
pub(crate) struct PortState {
    pub admission: Arc<Admission>,
    pub options: ListenerOptions,
    pub connections: Connections,
    /// Limits the warnings that clients can cause.
    pub warnings: LogLimiter,
    /// Has [`MAX_CONCURRENT_COMPRESSIONS`] permits.
    pub(crate) compressions: Arc<Semaphore>,
}

impl PortState {
    /// Returns how many warnings with this key occurred since the last one was logged, if this one is to be logged.
    pub(crate) fn admit_warning(&self, key: &str) -> Option<u64> {
        self.warnings.admit(self.admission.runtime.clock.now(), key)
    }
}
