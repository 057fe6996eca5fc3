//! The checks after the faults: packing and compaction finish their work, and every node then serves the same records.

use std::time::Duration;

use kubemq_broker::Channel;
use kubemq_maintenance::limits::packs::MIN_PACK_BYTES;

use super::StreamClient;
use super::readers::Reading;
use crate::cluster::CONVERGENCE_TIMEOUT;

/// How often, and how many times, a check is repeated until the cluster has finished its work.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLLS: usize = 30;

impl StreamClient {
    /// Runs the final checks of a topic. Returns a summary of the work done.
    pub(super) async fn check_final_state(&self) -> Result<String, String> {
        self.wait_until_clean().await?;
        self.client.scenario.cluster.wait_until_converged().await?;
        let last = self.stream.model.lock().last_sequence();

        for node in self.client.scenario.cluster.nodes() {
            self.check_replay(node).await?;
        }
        self.finish_group(last).await?;

        let (packed, compacted, start) =
            self.read_topic(|topic| (topic.first_unpacked() - 1, topic.packs().compacted(), topic.start())).await?;
        if self.stream.cleanup.compacts() && compacted == 0 {
            return Err("nothing was compacted".to_owned());
        }
        let stats = self.stream.model.lock().stats;
        Ok(format!("{last} events from {start}, packed up to {packed}, {compacted} compacted, {stats:?}"))
    }

    /// Reads the whole topic at a node. Each record that it skips or returns is checked against the model.
    pub(super) async fn check_replay(&self, node: usize) -> Result<(), String> {
        if self.count_obsolete_records(node).await? > 0 {
            return Err(format!("node {node} has records that the leader has compacted"));
        }

        let last = self.stream.model.lock().last_sequence();
        let reading = Reading { from: Some(1), last, lifetime: CONVERGENCE_TIMEOUT, max_delay: Duration::ZERO };
        if !self.subscribe(node, reading).await {
            return Err(format!("a subscriber at node {node} did not get the last event"));
        }
        Ok(())
    }

    pub(super) async fn read_topic<T>(&self, query: impl FnOnce(&Channel) -> T) -> Result<T, String> {
        let scenario = &self.client.scenario;
        let leader = scenario.cluster.running(scenario.leader().await?).ok_or("the leader is down")?;
        let result = leader.node.gateway().state().read_local(|state| state.kafka().topic(self.stream.name).map(query));

        result.ok_or_else(|| "the topic is gone".to_owned())
    }

    /// Waits until the topic is packed, and has neither a superseded record nor a tombstone.
    async fn wait_until_clean(&self) -> Result<(), String> {
        let mut problem = String::new();

        for _ in 0..MAX_POLLS {
            self.client.scenario.cluster.world().sleep(POLL_INTERVAL).await;
            let (packs, unpacked) =
                self.read_topic(|topic| (topic.packs().list().len(), topic.unpacked_bytes())).await?;
            if packs == 0 || unpacked > 2 * MIN_PACK_BYTES {
                problem = format!("it has {packs} packs, and {unpacked} bytes are not packed");
                continue;
            }

            match self.count_obsolete_records(self.client.scenario.leader().await?).await? {
                0 => return Ok(()),
                count => problem = format!("compaction has left {count} obsolete records"),
            }
        }
        Err(problem)
    }

    /// Fetches all records from a node. Returns how many of them compaction has yet to remove.
    async fn count_obsolete_records(&self, node: usize) -> Result<usize, String> {
        let partitions = self.stream.model.lock().partition_count();
        let mut count = 0;

        for partition in 0..partitions {
            let end = self.stream.model.lock().end_offset(partition);
            let mut offset = 0;
            while offset < end {
                let fetched = self.fetch(node, partition, offset, 1 << 20).await;
                let Ok(fetched) = fetched.ok_or_else(|| format!("node {node} does not serve a fetch"))? else {
                    offset = self.first_offset(partition).await?;
                    continue;
                };

                let model = self.stream.model.lock();
                count += fetched.records.iter().filter(|record| model.is_obsolete(partition, record.offset)).count();
                offset = fetched.next_offset;
            }
        }
        Ok(count)
    }

    /// Lets the group read until its offset is at the last event.
    async fn finish_group(&self, last: u64) -> Result<(), String> {
        let reading = Reading { from: None, last: u64::MAX, lifetime: 2 * POLL_INTERVAL, max_delay: Duration::ZERO };

        for _ in 0..MAX_POLLS {
            self.subscribe(self.client.node(), reading).await;
            if self.check_group_offset()? == last {
                return Ok(());
            }
        }
        Err(format!("the group's offset stays at {}, before the last event {last}", self.check_group_offset()?))
    }
}
