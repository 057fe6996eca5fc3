//! Starts and stops the maintenance tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_runtime::task::{AbortOnDrop, abort_all};
use kubemq_runtime::{OnFailure, Task};
use kubemq_storage::fs::Disk;

use super::channel_limit::ChannelLimit;
use super::idle::IdleChannels;
use super::keys::KeyExpiry;
use super::offsets::OffsetCommitter;
use super::packing::{OffloadOptions, Packer};
use super::queues::drops::{log_drops, log_drops_periodically};
use super::queues::overflow::Overflow;
use super::queues::remover::Remover;
use super::queues::timers::{DelayedMessages, QueueWakeups};
use super::repair::Repair;
use super::repair::scrub::{ScrubOptions, Scrubber, Scrubbing};
use super::repair::scrub_progress::ScrubProgress;
use super::retention::shared::{MemberRetention, SharedRetention};
use super::retention::{Retention, RetentionEnforcer};
use super::transactions::TransactionExpiry;
use crate::ownership::{BucketOwner, Keeper};

/// The settings of maintenance.
pub struct MaintenanceOptions {
    /// The data directory, in which a scrub saves its progress.
    pub data: PathBuf,
    /// Whether the node is standalone, and so has no peers to repair from or to share its settings with.
    pub is_standalone: bool,
    /// The limit on channels that this node sets while it leads. `None` keeps the current one.
    pub max_channels: Option<u64>,
    /// How long stored events are kept.
    pub retention: Retention,
    /// The age from which stored events are packed. Without one, only those of compacted channels are.
    pub pack_after: Option<Duration>,
    /// The sizes and times of offloading, before they are scaled to the memory of the index.
    pub offloading: OffloadOptions,
    /// The rate and frequency of scrubbing.
    pub scrub: ScrubOptions,
}

/// The running maintenance tasks. Dropping it aborts them.
pub struct Maintenance {
    tasks: Vec<AbortOnDrop<()>>,
    scrubber: Arc<Scrubber>,
    shared_state: SharedState,
}

impl Maintenance {
    /// Spawns the tasks that maintain `replica`, whose data directory is on `disk`.
    #[must_use]
    pub fn start(replica: &Replica, disk: Arc<dyn Disk>, options: MaintenanceOptions) -> Self {
        let spawner = &replica.runtime().tasks;
        let critical = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::StopNode, task);
        let optional = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::Log, task);

        let shared_state = replica.shared_state().clone();
        let offset_ttl = options.retention.offset_ttl;
        let retention = SharedRetention::new(options.retention);
        let members = || MemberRetention::new(replica, retention.clone());
        let scrubber = Arc::<Scrubber>::default();
        let progress = ScrubProgress { disk, dir: options.data };

        let mut tasks = vec![
            critical("timers", Box::pin(DelayedMessages::new(replica).run())),
            critical("wakeups", Box::pin(QueueWakeups::new(replica).run())),
            critical("overflow", Box::pin(Overflow::new(replica).run())),
            critical("removals", Box::pin(Remover::new(replica).remove_withheld())),
            critical("keys", Box::pin(KeyExpiry::new(replica).run())),
            critical("transactions", Box::pin(TransactionExpiry::new(replica).run())),
            critical("expiry", Box::pin(Remover::new(replica).drop_expired_messages())),
            critical("prompt-expiry", Box::pin(Remover::new(replica).drop_without_grace())),
            critical("drops", Box::pin(log_drops_periodically(replica.runtime().clock.clone(), shared_state.clone()))),
            critical("channel-limit", Box::pin(ChannelLimit::new(replica).run(options.max_channels))),
            critical("offsets", Box::pin(OffsetCommitter::new(replica).run(offset_ttl))),
            critical("retention", Box::pin(RetentionEnforcer::new(replica).run(members()))),
            critical("idle", Box::pin(IdleChannels::new(replica).run(members()))),
            optional("scrub", Box::pin(Scrubbing::new(replica).run(Arc::clone(&scrubber), options.scrub, progress))),
        ];

        if !options.is_standalone {
            tasks.extend([
                optional("repair", Box::pin(Repair::new(replica).run())),
                critical("shared-retention", Box::pin(retention.clone().publish(Catalog::new(replica)))),
                critical("former-members", remove_outdated_documents(replica)),
            ]);
        }
        if let Some(bucket) = replica.bucket() {
            tasks.push(critical("bucket-owner", Box::pin(Keeper::new(replica, bucket.clone()).run())));
        }

        let offloading = options.offloading.scaled_to(replica.status().index_memory().max_bytes());
        tasks.extend(Packer::new(replica, options.pack_after, retention).with_offloading(offloading).spawn());

        Self { tasks: tasks.into_iter().map(Task::abort_on_drop).collect(), scrubber, shared_state }
    }

    /// Returns the scrubber.
    #[must_use]
    pub fn scrubber(&self) -> &Arc<Scrubber> {
        &self.scrubber
    }

    /// Aborts these tasks together with `others`, and then logs the dropped messages that were not logged yet.
    pub async fn stop_with(self, mut others: Vec<AbortOnDrop<()>>) {
        others.extend(self.tasks);
        abort_all(others).await;

        log_drops(&self.shared_state);
    }
}

/// Removes this node's record of a bucket that it no longer has, and then the documents of former members.
fn remove_outdated_documents(replica: &Replica) -> BoxFuture<'static, ()> {
    let former_owner = replica.bucket().is_none().then(|| BucketOwner::new(replica));
    let catalog = Catalog::new(replica);

    Box::pin(async move {
        if let Some(owner) = former_owner {
            owner.withdraw_access().await;
        }
        catalog.remove_former_members().await;
    })
}
