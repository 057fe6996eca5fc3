//! Builds the gateway's services on a replica, and gives each the parts that it needs.

use std::sync::Arc;

use kubemq_maintenance::ownership::BucketOwner;
use kubemq_maintenance::retention::SharedRetention;
use kubemq_policy::routing::Routing;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::clients::Clients;

use crate::bindings::SourcesCache;
use crate::channels::ChannelDirectory;
use crate::client_limits::ClientLimiter;
use crate::common::Common;
use crate::events::EventStore;
use crate::inspect::{Inspector, Observed};
use crate::pubsub::PubSub;
use crate::receive::{NamedStreams, QueueReader};
use crate::send::Sending;
use crate::session::Callers;
use crate::settle::Settlements;
use crate::sockets::Sockets;
use crate::topics::{TopicConsumers, TopicSettings};
use crate::{Gateway, GatewayInner};

/// The settings of a gateway.
pub struct Settings {
    /// The limits and defaults of requests.
    pub limits: QueueLimits,
    /// Whether clients can send one message to several channels, and the routing table.
    pub routing: Routing,
    /// The compatibility mode of subscriptions to stored events.
    pub subscriptions: CompatibilityMode,
    /// The compatibility mode of everything else.
    pub compatibility: CompatibilityMode,
    /// How long stored events are kept.
    pub retention: SharedRetention,
}

impl Gateway {
    /// Returns the gateway of a node. It spawns no task.
    #[must_use]
    pub fn new(replica: &Replica, pubsub: PubSub, settings: Settings) -> Self {
        let Settings { limits, routing, subscriptions, compatibility, retention } = settings;
        let common = Common::new(replica, pubsub, limits, compatibility);

        let clients = Arc::new(Clients::default());
        let sockets = Sockets::new(replica);
        let limiter = SyncArc::new(ClientLimiter::new(replica));
        let sending = Sending::new(replica, &common, routing);
        let settlements = Settlements::new(replica, &common, sending.arrivals.clone());
        let queue_reader = SyncArc::new(QueueReader::new(replica, &common, settlements.clone()));

        let topic_consumers = Arc::new(TopicConsumers::new(replica.shared_state().clone()));
        let observed = Observed {
            clients: Arc::clone(&clients),
            sockets: sockets.clone(),
            limiter: limiter.clone(),
            settlements: settlements.clone(),
            topic_consumers: Arc::clone(&topic_consumers),
        };
        let inspector = SyncArc::new(Inspector::new(replica, &common, queue_reader.clone(), observed));

        Self(SyncArc::new(GatewayInner {
            callers: Callers::new(replica, clients),
            sockets,
            limiter,
            sending,
            queue_reader,
            named_streams: NamedStreams::new(replica),
            settlements,
            event_store: SyncArc::new(EventStore::new(replica, &common, subscriptions)),
            channels: ChannelDirectory::new(replica, &common, inspector.clone()),
            inspector,
            state: replica.state(),
            time: replica.clock(),
            status: replica.status(),
            proposer: replica.proposer(),
            backup_source: replica.backup_source(),
            topic_settings: TopicSettings::new(replica, retention),
            topic_consumers,
            node: replica.node(),
            runtime: replica.runtime().clone(),
            leadership: replica.leadership().clone(),
            catalog: Catalog::new(replica),
            bucket: replica.bucket().cloned(),
            bucket_owner: BucketOwner::new(replica),
            common,
            binding_sources: SourcesCache::default(),
        }))
    }
}
