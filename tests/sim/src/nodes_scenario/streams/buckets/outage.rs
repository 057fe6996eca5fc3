//! Without the bucket, nodes must start, resync, store events and serve the local ones. A read of offloaded events must
//! fail or wait. The model would report a gap or a reset.

use std::time::Duration;

use super::super::readers::{Reading, read_state};
use super::super::{CALL_TIMEOUT, StreamClient};
use super::{ARCHIVE, Deployment};
use crate::bucket::{BucketFault, Health};
use crate::membership::Change;

/// Enough records for an object.
const BATCH_RECORDS: u64 = 150;
/// How long a subscriber waits for offloaded events.
const REPLAY_TIME: Duration = Duration::from_secs(3);

impl Deployment {
    pub(super) async fn check_outage(&self) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        let client = self.client(cluster, &self.archive);

        client.append(BATCH_RECORDS).await?;
        self.wait_until("the archive was not offloaded beforehand", || self.is_archive_offloaded()).await?;
        let fault = if self.random.below(3) == 0 { BucketFault::Hang } else { BucketFault::draw(&self.random) };
        self.bucket.set_health(Health::Outage(fault));

        // The restarts also empty the caches.
        for node in cluster.nodes() {
            cluster.stop(node);
            cluster.resume(node);
        }
        cluster.wait_until_converged().await?;
        cluster.change_membership(Change::Replace(cluster.random_node(&self.random)));
        cluster.wait_for_membership().await?;
        cluster.wait_until_converged().await?;

        for node in cluster.nodes() {
            client.check_without_bucket(node).await?;
        }

        self.bucket.set_health(Health::Healthy);
        self.wait_until("offloading did not resume afterwards", || self.is_archive_offloaded()).await
    }

    fn is_archive_offloaded(&self) -> bool {
        let cluster = &self.scenario.cluster;
        let Some(leader) = cluster.leader().and_then(|node| cluster.running(node)) else { return false };

        read_state(&leader, |state| {
            let Some(topic) = state.kafka().topic(ARCHIVE) else { return false };
            topic.unpacked_bytes() == 0 && topic.packs().list().back().is_some_and(|pack| pack.object.is_some())
        })
    }
}

impl StreamClient {
    async fn check_without_bucket(&self, node: usize) -> Result<(), String> {
        let first_offset = self.first_offset(0).await?;
        if let Some(Err(error)) = self.fetch(node, 0, first_offset, 1 << 20).await {
            return Err(format!("node {node} resets the consumer of an offloaded record: {error}"));
        }

        let local_offset = self.stream.model.lock().end_offset(0);
        let local_sequence = self.stream.model.lock().last_sequence() + 1;
        self.append(BATCH_RECORDS).await?;
        let last = self.stream.model.lock().last_sequence();

        let replay = Reading { from: Some(1), last, lifetime: REPLAY_TIME, max_delay: Duration::ZERO };
        self.subscribe(node, replay).await;

        if !self.subscribe(node, Reading { from: Some(local_sequence), lifetime: CALL_TIMEOUT, ..replay }).await {
            return Err(format!("a subscriber at node {node} does not get local events"));
        }
        match self.fetch(node, 0, local_offset, 1 << 20).await {
            Some(Ok(fetched)) if !fetched.records.is_empty() => Ok(()),
            _ => Err(format!("a fetch at node {node} does not get local records")),
        }
    }
}
