//! What an admitted caller can do, in any protocol. Every client reaches the broker through here.
//!
//! A [`Session`] is one caller, and the [`Gateway`] holds the services that the sessions of a node share. A session's
//! operations are grouped in small handles, which only borrow it: `session.sender().send(message)`. They take
//! protocol-neutral messages, check permissions themselves, and fail with an [`Error`]. A gateway's operations check
//! no permissions.
//!
//! The gateway names no type of a client protocol, opens no socket and authenticates nobody. Only [`error_text`] knows
//! the strings that KubeMQ's clients expect.
//!
//! Start reading in `session/mod.rs`, then `receive/take.rs` and `settle/held.rs`.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks. `Gateway` is defined in this file, because it holds the services of the layers above it, and
//! their handles reach those through a session.
//!
//! | Layer | Job |
//! |---|---|
//! | `start`, `services`, [`limits`] | Builds the services; hands them out; the limits, for the manual |
//! | [`channels`], `requests`, `relay` | Manages channels; commands and queries; forwards messages for bridges |
//! | [`inspect`], [`events`], [`bindings`] | Queries of operators; subscriptions to events; which bindings exist |
//! | [`receive`] | From a request to queue messages |
//! | [`settle`] | The messages that a consumer holds, until they are settled |
//! | [`send`] | From a message to the outbox |
//! | `common` | What several services are built from |
//! | [`audit`], [`client_limits`], `permit`, [`traces`] | The audit trail; quotas; permissions that last; spans |
//! | `session`, `messaging` | An admitted caller and its permissions; pub/sub across the cluster |
//! | [`Gateway`], `GatewayInner` | Holds the services |
//! | `caller`, [`notices`] | What is known about a caller; logs what clients are likely to miss |
//! | `incidents`, `unsettled`, `rejection` | Recent losses; the state of unsettled messages; the texts of errors |
//! | [`pubsub`], [`validate`], [`sockets`], [`topics`], `delivery` | Routes unstored messages; the rules for names; open connections; the settings of topics; a delivered message |
//! | `error`, [`stream`], `deadline`, `idempotency`, `as_of`, `counters` | Small parts without dependencies |

mod as_of;
pub mod audit;
pub mod bindings;
mod caller;
pub mod channels;
pub mod client_limits;
mod common;
mod counters;
mod deadline;
mod delivery;
mod error;
pub mod events;
mod idempotency;
mod incidents;
pub mod inspect;
pub mod limits;
mod messaging;
pub mod notices;
mod permit;
pub mod pubsub;
pub mod receive;
mod rejection;
mod relay;
mod requests;
pub mod send;
mod services;
mod session;
pub mod settle;
pub mod sockets;
mod start;
pub mod stream;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod topics;
pub mod traces;
mod unsettled;
pub mod validate;

use std::sync::Arc;

use kubemq_maintenance::ownership::BucketOwner;
use kubemq_replica::bucket::BucketHandle;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::{BackupSource, ClusterClock, Leadership, NodeStatus, Proposer, StateReader};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;

pub use self::as_of::AsOf;
use self::bindings::SourcesCache;
pub use self::caller::{Caller, Identity, Role};
use self::channels::ChannelDirectory;
use self::client_limits::ClientLimiter;
use self::common::Common;
pub use self::counters::GatewayCounters;
pub use self::deadline::Deadline;
pub use self::delivery::Delivery;
pub use self::error::Error;
use self::events::EventStore;
pub use self::idempotency::{IdempotencyKey, key_hash, queue_key};
use self::inspect::Inspector;
pub use self::messaging::Messaging;
pub use self::permit::Permit;
use self::receive::{NamedStreams, QueueReader};
pub use self::rejection::error_text;
pub use self::relay::Relay;
pub use self::requests::Requests;
use self::send::Sending;
use self::session::Callers;
pub use self::session::Session;
use self::settle::Settlements;
use self::sockets::Sockets;
pub use self::start::Settings;
use self::topics::{TopicConsumers, TopicSettings};

/// The state that all sessions of this node share. Clones refer to the same gateway.
#[derive(Clone)]
pub struct Gateway(SyncArc<GatewayInner>);

struct GatewayInner {
    node: u64,
    runtime: Runtime,
    leadership: SyncArc<Leadership>,
    catalog: Catalog,
    bucket: Option<BucketHandle>,
    bucket_owner: BucketOwner,
    backup_source: BackupSource,
    proposer: Proposer,
    status: NodeStatus,
    time: ClusterClock,
    state: StateReader,
    common: Common,
    callers: Callers,
    sockets: Sockets,
    limiter: SyncArc<ClientLimiter>,
    sending: Sending,
    event_store: SyncArc<EventStore>,
    channels: ChannelDirectory,
    inspector: SyncArc<Inspector>,
    queue_reader: SyncArc<QueueReader>,
    named_streams: NamedStreams,
    settlements: Settlements,
    binding_sources: SourcesCache,
    topic_settings: TopicSettings,
    topic_consumers: Arc<TopicConsumers>,
}
