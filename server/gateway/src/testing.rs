//! A gateway on a standalone replica in memory, with maintenance, for the unit tests of sessions.

use std::sync::Arc;

use kubemq_maintenance::retention::{Retention, SharedRetention};
use kubemq_maintenance::{DEFAULT_PACK_AFTER, Maintenance, MaintenanceOptions, OffloadOptions, ScrubOptions};
use kubemq_policy::access::Access;
use kubemq_policy::routing::Routing;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::Replica;
use kubemq_replica::testing::{DATA, Setup, TestReplica, uncached_log};
use kubemq_runtime::OnFailure;
use kubemq_storage::fs::{Disk, MemoryDisk};

use super::{Caller, Gateway, Session, Settings};
use crate::pubsub::{self, PubSub};

/// What a test may change about its node.
#[derive(Default)]
pub(super) struct Options {
    pub(super) log: kubemq_storage::log::Options,
    pub(super) queue: QueueLimits,
    pub(super) routing: Routing,
}

pub(super) fn options() -> Options {
    Options::default()
}

/// A running replica with maintenance and a gateway.
pub(super) struct TestNode {
    replica: TestReplica,
    maintenance: Maintenance,
    gateway: Gateway,
}

pub(super) async fn start(disk: &MemoryDisk) -> TestNode {
    start_with(options(), disk).await
}

/// Starts a node with no tail cache and small segments.
pub(super) async fn start_uncached(disk: &MemoryDisk) -> TestNode {
    start_with(Options { log: uncached_log(), ..options() }, disk).await
}

pub(super) async fn start_with(options: Options, disk: &MemoryDisk) -> TestNode {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut running = Setup { log: options.log, ..Setup::default() }.start(Arc::clone(&disk)).await;
    let replica = running.replica().clone();

    let maintenance = MaintenanceOptions {
        data: DATA.into(),
        is_standalone: true,
        max_channels: None,
        retention: Retention::default(),
        pack_after: Some(DEFAULT_PACK_AFTER),
        offloading: OffloadOptions::default(),
        scrub: ScrubOptions::default(),
    };
    let maintenance = Maintenance::start(&replica, disk, maintenance);

    let access = Access::default();
    let pubsub = PubSub::new(replica.runtime(), pubsub::Limits::default(), replica.rules().clone());
    pubsub.set_policy(&access);
    let settings = Settings {
        limits: options.queue,
        routing: options.routing,
        subscriptions: CompatibilityMode::default(),
        compatibility: CompatibilityMode::default(),
        retention: SharedRetention::new(Retention::default()),
    };
    let gateway = Gateway::new(&replica, pubsub, settings);

    let tasks = &replica.runtime().tasks;
    let revocations = gateway.enforce_revocations(access, Arc::default());
    running.add_task(tasks.spawn(
        "timeouts",
        OnFailure::StopNode,
        gateway.settlements().clone().enforce_processing_timeouts(),
    ));
    running.add_task(tasks.spawn("leases", OnFailure::StopNode, gateway.clone().keep_leases()));
    running.add_task(tasks.spawn("revocations", OnFailure::StopNode, revocations));

    TestNode { replica: running, maintenance, gateway }
}

impl TestNode {
    pub(super) async fn ready(&self) {
        self.gateway().leadership().wait_until_serving().await;
    }

    pub(super) fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    pub(super) fn replica(&self) -> &Replica {
        self.replica.replica()
    }

    /// Returns an unrestricted session.
    pub(super) fn session(&self) -> Session {
        self.gateway.session(Caller::default())
    }

    pub(super) async fn stop(self) {
        self.maintenance.stop_with(Vec::new()).await;
        self.replica.stop().await;
    }
}
