//! What Kafka clients exchange with a [session](crate::session::KafkaSession), free of wire formats and API versions.
//!
//! Partitions, offsets and timestamps have Kafka's signed types, so that a client's values pass through unchecked.
//! Timestamps are milliseconds since the Unix epoch.

mod base64_bytes;
pub(crate) mod coordinator;
pub(crate) mod epochs;
mod error;
mod groups;
mod port;
pub(crate) mod readers;
mod records;
pub(crate) mod rejection;
mod replicas;
mod topics;
mod transactions;

pub(crate) use kubemq_proto::kafka::Record;

pub use self::error::{ErrorCode, KafkaError, KafkaResult};
pub use self::groups::{
    Assignment, CommittedOffset, JoinRequest, JoinResponse, Joined, MemberDescription, MemberIdentity, Membership,
    Protocol, SyncRequest,
};
pub(crate) use self::groups::{GroupDescription, GroupPhase, JoinedMember, Synced};
pub(crate) use self::port::Listener;
pub use self::port::TopicDefaults;
pub(crate) use self::records::{Appended, FetchedBatch, FoundOffset};
pub use self::records::{CopyBatch, FetchPartition, FetchRequest, FetchedPartition, OffsetQuery, ProduceBatch};
pub(crate) use self::replicas::{FIRST_SPARE_BROKER_ID, Replicas, Voter};
pub(crate) use self::topics::{Address, Broker, Cluster, PartitionOverview, TopicOverview};
pub use self::topics::{GroupOverview, NewTopic, Topic, TopicPartition};
pub use self::transactions::{Isolation, TransactionalProducer};
pub(crate) use self::transactions::{ProducerDescription, TransactionDescription, TransactionPhase};
