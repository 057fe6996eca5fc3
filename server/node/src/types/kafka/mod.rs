//! What Kafka clients exchange with a [session](crate::kafka::KafkaSession), free of wire formats and API versions.
//!
//! Partitions, offsets and timestamps have Kafka's signed types, so that a client's values pass through unchecked.
//! Timestamps are milliseconds since the Unix epoch.

mod base64_bytes;
pub mod config;
pub(crate) mod coordinator;
pub mod epochs;
mod error;
mod groups;
mod port;
pub(crate) mod readers;
mod records;
pub(crate) mod rejection;
mod replicas;
mod topics;
mod transactions;

pub use kubemq_proto::kafka::{Header, Record};

pub use self::error::{ErrorCode, KafkaError, KafkaResult};
pub use self::groups::{
    Assignment, CommittedOffset, GroupDescription, GroupPhase, JoinRequest, JoinResponse, Joined, JoinedMember,
    MemberDescription, MemberIdentity, Membership, Protocol, SyncRequest, Synced,
};
pub use self::port::{Listener, TopicDefaults};
pub use self::records::{
    Appended, CopyBatch, FetchPartition, FetchRequest, FetchedBatch, FetchedPartition, FoundOffset, OffsetQuery,
    ProduceBatch,
};
pub(crate) use self::replicas::Voter;
pub use self::replicas::{FIRST_SPARE_BROKER_ID, Replicas};
pub use self::topics::{
    Address, Broker, Cluster, ConfigChange, ConfigEntry, ConfigType, GroupOverview, NewTopic, PartitionOverview,
    RecordPosition, Topic, TopicOverview, TopicPartition,
};
pub use self::transactions::{
    Isolation, ProducerDescription, TransactionDescription, TransactionPhase, TransactionalProducer,
};
pub use crate::batches::ProducerSequence;
