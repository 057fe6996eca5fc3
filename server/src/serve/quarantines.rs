//! Reports the quarantine directories for as long as they exist.

use std::sync::Arc;
use std::time::Duration;

use kubemq_raft::Node as Raft;
use kubemq_replica::NodeStatus;
use kubemq_runtime::{OnFailure, chain};
use kubemq_status::Quarantine;

use super::environment::NodeEnvironment;
use crate::data_dir::quarantine;

/// How often the node checks whether the directories have been deleted.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps [`NodeStatus::quarantines`] up to date. It ends when there are none, because only a start adds one.
pub(super) async fn report(status: NodeStatus, raft: Raft, environment: NodeEnvironment) {
    let mut was_disk_full = false;
    loop {
        if let Some(quarantines) = list(&environment).await {
            let is_disk_full = raft.is_disk_full();
            for Quarantine { path, .. } in quarantines.iter().filter(|_| is_disk_full && !was_disk_full) {
                tracing::error!(
                    path,
                    "the disk is full, and quarantined files take up part of it: move the directory to another disk, or \
                     grow this one"
                );
            }
            was_disk_full = is_disk_full;

            let is_done = quarantines.is_empty();
            status.quarantines().set(quarantines);
            if is_done {
                return;
            }
        }

        environment.runtime.clock.sleep(CHECK_INTERVAL).await;
    }
}

async fn list(environment: &NodeEnvironment) -> Option<Vec<Quarantine>> {
    let disk = Arc::clone(&environment.disk);
    let data = environment.data.clone();
    let listing = async move { quarantine::list(&*disk, &data).await };

    let listed = environment.runtime.tasks.spawn_thread("quarantine", OnFailure::Log, listing).await.ok()?;
    listed.inspect_err(|error| tracing::debug!(error = %chain(error), "cannot list the data directory")).ok()
}
