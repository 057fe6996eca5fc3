//! Every backup that the bucket lists must restore, and its objects must stay for as long as it is listed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use futures_util::FutureExt as _;
use kubemq_maintenance::backups::{BackupId, list};
use kubemq_management::backup::{self, Directory, Download};
use kubemq_storage::bucket::ObjectInfo;
use kubemq_storage::fs::MemoryDisk;

use super::{Deployment, POLL_INTERVAL};
use crate::bucket::Objects;
use crate::run::PlantedBug;

/// A data directory that was restored.
pub(super) struct Restored {
    pub(super) disk: MemoryDisk,
    /// The offloaded objects that it needs.
    pub(super) objects: Vec<ObjectInfo>,
}

impl Deployment {
    /// Returns the backups in the bucket, the oldest first.
    pub(super) fn kept_backups(&self) -> Vec<BackupId> {
        let ledger = self.bucket.ledger();
        let listed = list(ledger.objects()).now_or_never();

        listed.and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the contents of the bucket at this instant.
    pub(super) fn contents(&self) -> Objects {
        self.bucket.ledger().objects().clone()
    }

    /// Runs until a backup is unusable. One restore each is enough, because the ledger guards their pieces.
    ///
    /// In redpanda-data/redpanda#10099, objects were deleted while a manifest still named them.
    pub(super) async fn watch_backups(&self) -> Result<(), String> {
        let mut needed: BTreeMap<BackupId, Vec<ObjectInfo>> = BTreeMap::new();

        loop {
            self.world().sleep(POLL_INTERVAL).await;
            if self.scenario.planted_bug == PlantedBug::IgnoredBackups {
                self.bucket.ledger().drop_retired_objects();
            }

            let contents = self.contents();
            let kept = self.kept_backups();
            // A manifest that returns after its deletion is checked again.
            needed.retain(|id, _| kept.contains(id));

            for id in kept {
                let objects = match needed.entry(id) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(self.restore(contents.clone(), id).await?.objects),
                };
                if let Some(missing) = objects.iter().find(|object| !contents.contains(&object.name)) {
                    return Err(format!("the kept backup {id} needs {}, which is gone", missing.name));
                }
            }
        }
    }

    /// Restores a backup, which checks the digest of its state and every body.
    pub(super) async fn restore(&self, contents: Objects, id: BackupId) -> Result<Restored, String> {
        let cluster = &self.scenario.cluster;
        let failed = |error: backup::BackupError| {
            format!("the kept backup {id} cannot be restored: {}", kubemq_runtime::chain(&error))
        };

        let disk = MemoryDisk::new();
        let runtime = self.world().runtime(cluster.harness());
        let mut download = Download::open(Arc::new(contents), id, &runtime).await.map_err(failed)?;
        let log = kubemq_storage::log::Options { segment_bytes: cluster.program().sizes.segment, ..Default::default() };
        let directory = Directory { disk: Arc::new(disk.clone()), data: "data".into(), log, runtime };
        let (summary, _) = Box::pin(backup::restore(&mut download, &directory)).await.map_err(failed)?;

        self.bucket.ledger().stats.restored_backups += 1;
        Ok(Restored { disk: disk.copy(), objects: summary.objects })
    }
}
