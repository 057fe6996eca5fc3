//! Nodes that run on a restored or cloned data directory, with the bucket of the original.

use std::time::Duration;

use kubemq_gateway::{Caller, Role};
use kubemq_management::backup::{BackupId, BackupState};
use kubemq_port_kafka::types::ErrorCode;
use kubemq_storage::fs::MemoryDisk;
use parking_lot::Mutex;

use super::super::CALL_TIMEOUT;
use super::{BACKUP_INTERVAL, DELETE_DELAY, Deployment, LONE_CLONE_NODE};
use crate::bucket::{KEPT_BACKUPS, Listing};
use crate::cluster::Cluster;
use crate::nodes_scenario::Nodes;
use crate::nodes_scenario::operators::Launch;
use crate::run::PlantedBug;

// No membership change of the original cluster reaches these numbers.
const DRILL_NODE: usize = 101;
const RESTORED_NODE: usize = 102;
const CLONED_NODE: usize = 103;

impl Deployment {
    /// Restores a backup beside the cluster, ends its hold and deletes its topics. It must not change the bucket.
    pub(super) async fn run_drill(&self, until: u64) -> Result<(), String> {
        self.world().sleep(Duration::from_nanos(self.random.below(until - self.world().now() + 1))).await;
        self.wait_until("no backup was made", || !self.kept_backups().is_empty()).await?;

        let kept = self.kept_backups();
        let id = kept[self.random.below(kept.len() as u64) as usize];
        let restored = self.restore(self.contents(), id).await?;
        self.bucket.ledger().readers.insert(DRILL_NODE);

        let drill = self.start_beside(DRILL_NODE, restored.disk).await?;
        end_hold(&drill, DRILL_NODE).await?;
        if self.scenario.planted_bug == PlantedBug::SecondOwner {
            self.adopt(&drill, DRILL_NODE).await?;
        }
        self.delete_topics(&drill).await?;

        self.world().sleep(BACKUP_INTERVAL + DELETE_DELAY).await;
        drill.stop(DRILL_NODE);
        Ok(())
    }

    /// Replaces the cluster by its newest backup, which must serve every event and take over the bucket.
    ///
    /// The earlier backups must stay until an operator deletes them. Then no object of its deleted topics may remain, as
    /// they did in apache/pulsar#9962.
    pub(super) async fn lose_all_disks(&self) -> Result<(), String> {
        // The first may have begun before the last event.
        self.wait_for_backup().await?;
        self.wait_for_backup().await?;
        for node in self.scenario.cluster.nodes() {
            self.scenario.cluster.stop(node);
        }

        let newest = self.kept_backups().pop().ok_or("no backup is left")?;
        let restored = self.restore(self.contents(), newest).await?;
        self.bucket.ledger().readers.insert(RESTORED_NODE);
        let cluster = self.start_beside(RESTORED_NODE, restored.disk).await?;
        *self.owner.lock() = cluster.clone();
        self.bucket.ledger().change_owner();

        for stream in &self.streams {
            self.client(&cluster, stream).check_replay(RESTORED_NODE).await?;
        }

        end_hold(&cluster, RESTORED_NODE).await?;
        self.bucket.ledger().readers.remove(&RESTORED_NODE);
        self.bucket.ledger().guard_backups();
        self.bucket.set_listing(Listing::Empty);
        self.adopt(&cluster, RESTORED_NODE).await?;
        self.wait_for_backup().await?;
        self.bucket.set_listing(Listing::Exact);

        self.run_clone(cluster.copy_disk(RESTORED_NODE)).await?;
        self.adopt(&cluster, RESTORED_NODE).await?;
        self.wait_for_backup().await?;

        self.run_lone_clone(&cluster).await?;
        self.adopt(&cluster, RESTORED_NODE).await?;

        self.delete_topics(&cluster).await?;
        self.wait_for_backup().await?;
        self.delete_inherited_backups(&cluster).await?;
        let are_gone = || restored.objects.iter().all(|object| !self.bucket.ledger().objects().contains(&object.name));
        self.wait_until("the objects of deleted topics remain", are_gone).await?;

        cluster.stop(RESTORED_NODE);
        Ok(())
    }

    /// Starts a clone of the owner's volume, whose token may still be valid, and deletes its topics. It runs for as
    /// long as an owner would need to delete their objects.
    async fn run_clone(&self, disk: MemoryDisk) -> Result<(), String> {
        self.world().sleep(Duration::from_millis(self.random.below(3_000))).await;
        let clone = self.start_beside(CLONED_NODE, disk).await?;
        self.delete_topics(&clone).await?;

        self.world().sleep(BACKUP_INTERVAL * (KEPT_BACKUPS as u32 + 2) + DELETE_DELAY).await;
        clone.stop(CLONED_NODE);
        Ok(())
    }

    /// Runs a clone while the owner is stopped, so that nothing reveals it. It must delete none of the owner's backups.
    async fn run_lone_clone(&self, owner: &Cluster<Nodes>) -> Result<(), String> {
        owner.stop(RESTORED_NODE);
        self.bucket.ledger().guard_backups();
        self.bucket.ledger().keep = Some(1);

        let clone = self.start_beside(LONE_CLONE_NODE, owner.copy_disk(RESTORED_NODE)).await?;
        self.wait_for_backup().await?;
        self.wait_for_backup().await?;
        clone.stop(LONE_CLONE_NODE);

        self.bucket.ledger().keep = None;
        owner.resume(RESTORED_NODE);
        owner.wait_until_converged().await
    }

    async fn delete_inherited_backups(&self, owner: &Cluster<Nodes>) -> Result<(), String> {
        let status = owner.running(RESTORED_NODE).and_then(|running| running.management.backups.status());
        let backups = status.ok_or("the restored node is down")?.backups.into_iter();
        let ids: Vec<BackupId> =
            backups.filter(|(_, state)| *state == BackupState::Inherited).map(|(id, _)| id).collect();
        for id in &ids {
            self.bucket.ledger().release_backup(id.manifest_name());
        }

        let deleting = owner.call(RESTORED_NODE, CALL_TIMEOUT, |running| async move {
            let session = running.node.gateway().session(Caller { role: Role::Admin, ..Caller::default() });
            running.management.backups.delete(&session, &ids).await.map_err(|error| error.to_string())
        });
        deleting.await.ok_or("the deletion of the inherited backups timed out")?
    }

    async fn wait_for_backup(&self) -> Result<(), String> {
        let newest = self.kept_backups().pop();
        self.wait_until("the backups have stopped", || self.kept_backups().pop() > newest).await
    }

    /// Starts a standalone node with the cluster's settings.
    async fn start_beside(&self, node: usize, disk: MemoryDisk) -> Result<Cluster<Nodes>, String> {
        let original = self.scenario.cluster.program();
        let nodes = Nodes {
            rules: original.rules.clone(),
            pack_after: original.pack_after,
            bucket: original.bucket.clone(),
            launches: Mutex::new([(node, Launch::Standalone)].into()),
            ..Nodes::new(original.sizes)
        };

        let cluster = self.scenario.cluster.beside(node..=node, nodes);
        cluster.replace_disk(node, disk);
        cluster.start(node);
        cluster.wait_until_converged().await?;
        Ok(cluster)
    }

    /// Repeats the adoption if it fails, as an operator would.
    async fn adopt(&self, cluster: &Cluster<Nodes>, node: usize) -> Result<(), String> {
        let mut response = None;

        for _ in 0..5 {
            let adopting = cluster
                .call(node, CALL_TIMEOUT, |running| async move { running.node.gateway().bucket_owner().adopt().await });
            response = adopting.await;
            if response == Some(Ok(())) {
                return Ok(());
            }
            self.world().sleep(Duration::from_secs(1)).await;
        }
        Err(format!("node {node} cannot adopt the bucket: {response:?}"))
    }

    async fn delete_topics(&self, cluster: &Cluster<Nodes>) -> Result<(), String> {
        for stream in &self.streams {
            let name = stream.name;
            let client = self.client(cluster, stream).client;
            let deleted = client.until_done(|kafka| async move { kafka.admin().delete_topic(name).await }).await;

            // The first backup may be older than the topic.
            if let Err(error) = deleted
                && error.code != ErrorCode::UnknownTopicOrPartition
            {
                return Err(format!("{name} was not deleted: {error}"));
            }
        }
        Ok(())
    }
}

async fn end_hold(cluster: &Cluster<Nodes>, node: usize) -> Result<(), String> {
    let ending = cluster
        .call(node, CALL_TIMEOUT, |running| async move { kubemq_management::hold::end(&running.node.session()).await });

    match ending.await {
        Some(Ok(true)) => Ok(()),
        other => Err(format!("node {node} was not on hold, or still is: {other:?}")),
    }
}
