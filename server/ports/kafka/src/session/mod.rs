//! What a Kafka client can do. Topics are events-store channels, and the policy applies to them as such: `Write` to
//! produce and administer, `Read` to fetch and commit, and either to see a topic.
//!
//! Any node serves any call. Reads use this node's replica, after a read barrier wherever a lagging follower would
//! otherwise give a wrong response. Requests about groups go to the `coordinator` on the leader.
//!
//! [`Kafka::attach`] adds all of this to a node, which knows nothing about the protocol.
//! [`Kafka::session`] returns the calls of one connection, grouped in handles such as `KafkaProducer` and
//! `KafkaGroups`. They know no wire format; that is in the modules above this one. An offset is a sequence minus one.
//!
//! | Subject | How it works | Where |
//! |---|---|---|
//! | Records | For native readers, a record is a stored event with its key, timestamp and headers as tags. In the log, it usually stays in its producer's batch | `proto/src/kafka`, `server/formats/src/batches` |
//! | Batches | An `Append` operation precedes the records of a batch. The state machine checks the producer's sequence, so a retry may use any node. A batch is never split, and a large one gets its own log entry | `server/broker/src/state/kafka` |
//! | Partitions | With several partitions, an event is stored once and indexed twice: in the channel `T`, and in its partition's channel `T~p`. Lists leave those out, and rules and the policy use the name `T` | `server/broker/src/topic.rs` |
//! | Growth | Records from before a topic grew are indexed only in `T`. While partition 0 holds them, `retention.bytes` trims `T` after them | `server/broker/src/state/kafka/split.rs` |
//! | Leader epochs | A restore or a recovery writes a catalog document. Its log entry is where the epoch starts in every partition. Metadata adds the number of leader changes since then. A topic adds its generation, which is higher than that of a deleted topic of its name | `types/epochs.rs` |
//! | Search by time | A channel keeps the greatest timestamp of each span of about 1 MiB, and a search reads only the spans that can match | `server/broker/src/time_index.rs` |
//! | Stored times | An entry has cluster time, and the offset to the time that clients see. The state remembers each change of that offset, so a message keeps its timestamp in the log and in packs | `server/replica/src/wall_clock.rs` |
//! | Offsets | A committed offset is the group's cursor in the partition's channel, with the commit's metadata beside it | `server/broker/src/state/kafka/commits.rs` |
//! | Groups | The coordinator is a pure state machine on the leader. It stores a generation before members get their assignments, so a failover causes no rebalance | `coordinator/groups` |
//! | Fencing | An outbox resends its batches to the next leader. Each coordinator therefore starts a new epoch in the log, and the writes of earlier ones are rejected | `coordinator/driver.rs` |
//! | Transactions | Records are stored when they are produced, and offsets wait in their partitions. One operation ends both, so there is no transaction log and no stored marker. Staging records until the commit would block no reader, but Produce could not report offsets, which Streams and MirrorMaker need | `server/broker/src/state/kafka/transactions` |
//! | Transaction version 2 | The first batch or offset begins a transaction, and its end starts a new producer epoch, which fences delayed requests. The version of a request tells which rules its client follows | `transactions.rs` |
//! | Aborts | An abort settles its records, so no way of reading can find them. The channel then keeps its start apart from its first event. A fetch of nothing but a gap gets a synthetic marker | `server/broker/src/channel/transactions.rs` |
//! | Mirrors | A `CopyRecords` operation states the offset of its records and the gap before them, which is settled like an abort. The state machine rejects all other writers, so the cutover is one point in the log | `server/broker/src/state/kafka/mirror.rs` |
//! | Budget of offsets | Every node reaches the coordinator through its `GroupCoordinator`. The leader admits a commit only if its topic leaves space for the others | `coordinator` |

mod admin;
mod broker_ids;
mod cluster;
mod commit;
mod connection;
mod coordinator;
mod disk;
mod epochs;
mod fetch;
mod groups;
mod leader_changes;
mod max_timestamp;
mod mirror;
mod offsets;
mod overview;
mod parts;
mod produce;
mod readers;
mod rejected_topics;
mod search;
mod service;
#[cfg(test)]
mod tests;
mod transaction_list;
mod transactions;
pub mod types;
mod unconfirmed;

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Channel, Kind, Outcome, Partition, State};
use kubemq_formats::topics::config::TopicConfig;
use kubemq_gateway::{Error, Gateway, Session};
use kubemq_policy::access::Action;
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::clients::ChannelUse;
use parking_lot::Mutex;

pub use self::commit::MAX_TOTAL_METADATA_BYTES;
pub use self::connection::KafkaConnection;
pub use self::coordinator::groups::{MAX_GROUP_BYTES, MAX_MEMBER_BYTES, MAX_SESSION_TIMEOUT};
pub use self::coordinator::{GroupUsage, OFFSETS_INDEX_PERCENT, Usage};
pub use self::fetch::Fetched;
pub use self::produce::MAX_STORED_BATCH_BYTES;
pub(crate) use self::produce::PendingProduce;
pub use self::service::Kafka;
use self::service::Service;
use crate::session::types::rejection::{accepted, rejected};
use crate::session::types::{ErrorCode, KafkaError, KafkaResult, Listener, TopicDefaults, TopicPartition};

/// The client id of a client that gives none.
const DEFAULT_CLIENT_ID: &str = "kafka";
/// A longer client id is cut.
const MAX_CLIENT_ID_BYTES: usize = 256;

/// The Kafka calls of one connection. Clones belong to the same connection.
///
/// All calls are cancel safe. A list of results has one item for each item of the request, in order.
#[derive(Clone)]
pub struct KafkaSession {
    service: SyncArc<Service>,
    session: Session,
    /// The name that is authorized and counted: the caller's identity, or else its client id.
    client: Arc<str>,
    /// The client id that it states, which tells the connections of one identity apart.
    client_id: Arc<str>,
    /// The outbox lane, which keeps the connection's batches in order.
    lane: u64,
    connection: KafkaConnection,
    listener: Listener,
    defaults: TopicDefaults,
    /// Shows the client as a consumer of the topics of its last fetch.
    consuming: Arc<Mutex<Vec<Arc<ChannelUse>>>>,
}

impl Kafka {
    /// Returns the Kafka calls of a caller for one connection.
    #[must_use]
    pub fn session(&self, session: &Session, client_id: &str) -> KafkaSession {
        debug_assert_eq!(session.gateway().node_id(), self.0.node, "the session belongs to another node");

        let stated = Some(&client_id[..client_id.floor_char_boundary(MAX_CLIENT_ID_BYTES)]).filter(|id| !id.is_empty());
        let client = session.caller.identity.client().or(stated).unwrap_or(DEFAULT_CLIENT_ID);
        session.register_client(client);

        KafkaSession {
            service: self.0.clone(),
            session: session.clone(),
            client: client.into(),
            client_id: stated.unwrap_or(client).into(),
            lane: self.0.proposer.outbox().lane(),
            connection: KafkaConnection::default(),
            listener: Listener::Main,
            defaults: TopicDefaults::default(),
            consuming: Arc::default(),
        }
    }
}

impl KafkaSession {
    /// Applies the settings of the port that the client has reached.
    #[must_use]
    pub fn on_port(self, listener: Listener, defaults: TopicDefaults) -> Self {
        Self { listener, defaults, ..self }
    }

    /// Continues a connection that was opened earlier than this session.
    #[must_use]
    pub fn on_connection(self, connection: KafkaConnection) -> Self {
        Self { connection, ..self }
    }

    /// Counts the connection for its client.
    ///
    /// # Errors
    ///
    /// If that exceeds a quota.
    pub fn admit_connection(&self) -> Result<(), Error> {
        self.session.admit_connection(&self.client)
    }

    fn gateway(&self) -> &Gateway {
        self.session.gateway()
    }

    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.service.shared_state.read(read)
    }

    /// Waits until this node has applied every acknowledged write. Without a leader, it fails with `code`.
    async fn barrier(&self, code: ErrorCode) -> KafkaResult<()> {
        self.service.leadership.barrier().await.map_err(|_| code.because("the cluster has no leader"))
    }

    /// Commits operations, and returns the outcome of the first. If there is none, it fails with `code`.
    async fn commit(&self, operations: Vec<Bytes>, code: ErrorCode) -> KafkaResult<Outcome> {
        let outcomes =
            self.service.proposer.submit(operations).await.map_err(|error| code.because(error.to_string()))?;
        outcomes.first().copied().ok_or_else(|| code.because(Unavailable::Unknown.to_string()))
    }

    fn check(&self, topic: &str, action: Action) -> KafkaResult<()> {
        self.session.check(&self.client, Kind::EventsStore, topic, action).map_err(|error| topic_denied(&error))
    }

    /// Checks a call that names no topic. It fails with `code` unless the caller may do `action` on some topic.
    fn check_any_topic(&self, action: Action, code: ErrorCode) -> KafkaResult<()> {
        self.session.check_credentials().map_err(|error| code.because(error.to_string()))?;
        if self.session.caller.access.allows_any(&self.client, Kind::EventsStore, action) {
            return Ok(());
        }

        // No name is allowed, so this fails, and logs the denial.
        self.check("*", action).map_err(|error| code.because(error.message))
    }

    fn may_see(&self, topic: &str) -> bool {
        self.session.check_credentials().is_ok()
            && self.session.caller.access.may_see(&self.client, Kind::EventsStore, topic)
    }

    fn check_visible(&self, topic: &str) -> KafkaResult<()> {
        // The second check logs the denial.
        if self.may_see(topic) { Ok(()) } else { self.check(topic, Action::Read) }
    }

    fn config(&self, topic: &str) -> KafkaResult<TopicConfig> {
        let (config, _) = self.service.catalog.read(|documents| TopicConfig::read(documents, topic))?;
        Ok(config)
    }
}

/// A partition that exists.
struct Located<'a> {
    topic: &'a Channel,
    number: u16,
    partition: Partition<'a>,
}

fn locate<'a>(state: &'a State, at: &TopicPartition) -> KafkaResult<Located<'a>> {
    let located = || {
        let topic = state.kafka().topic(&at.topic)?;
        let number = u16::try_from(at.partition).ok()?;
        Some(Located { topic, number, partition: state.kafka().partition(topic, number)? })
    };
    located().ok_or_else(unknown_partition)
}

fn unknown_partition() -> KafkaError {
    ErrorCode::UnknownTopicOrPartition.because("the topic or partition does not exist")
}

fn topic_denied(error: &Error) -> KafkaError {
    ErrorCode::TopicAuthorizationFailed.because(error.to_string())
}

fn storage_error(error: &Unavailable) -> KafkaError {
    ErrorCode::KafkaStorageError.because(error.to_string())
}

/// Converts an offset or a count. Those of the broker stay far below the maximum.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
