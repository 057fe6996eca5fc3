//! The checks after the faults: every transaction ends, and each node then serves exactly what was committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::State;
use kubemq_maintenance::limits::packs::MIN_PACK_BYTES;
use kubemq_port_kafka::types::Isolation;

use super::link::MAX_DELAY_MILLIS;
use super::model::{Contents, RecordId, TransactionId, group_of};
use super::processors::PROCESSORS;
use super::producer::{MAX_TIMEOUT, Producer};
use super::readers::Reading;
use super::writers::PlainProducer;
use super::{Actor, INPUT, MAX_PARTITIONS, Partition, TABLE, TOPICS};
use crate::cluster::CONVERGENCE_TIMEOUT;

/// How long a transaction may outlive its deadline in a calm cluster.
const MAX_OVERDUE: Duration = Duration::from_secs(2);
/// How many times a step is tried in the calm cluster.
const MAX_ATTEMPTS: usize = 30;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn partitions_of(topic: &'static str) -> impl Iterator<Item = Partition> {
    (0..MAX_PARTITIONS).map(move |number| Partition { topic, number })
}

impl Actor {
    /// Runs the final checks. Returns a summary of the work done.
    pub(super) async fn check_final_state(&self) -> Result<String, String> {
        self.cluster().wait_until_converged().await?;
        self.commit_one_and_leave_one_open().await?;
        self.check_deadlines().await?;

        // A subscriber cannot tell that it has reached the end, unless it knows the last event.
        let mut producer = PlainProducer::start(self).await?;
        for topic in TOPICS {
            producer.send(Partition { topic, number: 0 }).await?;
        }
        let packing = self.wait_until_packed().await?;

        let mut contents = Contents { records: BTreeSet::new(), offsets: self.committed_offsets().await? };
        let mut consumed = BTreeMap::new();
        for partition in partitions_of(INPUT) {
            consumed.insert(partition, self.final_offset(PROCESSORS, partition).await?);
        }

        for node in self.cluster().nodes() {
            for is_native in [false, true] {
                contents.records = if is_native { self.receive_all(node).await? } else { self.fetch_all(node).await? };

                let model = self.model.lock();
                let checked = model.check_contents(&contents).and_then(|()| model.check_output(&contents, &consumed));
                let reader = if is_native { "subscriber" } else { "consumer" };
                checked.map_err(|reason| format!("{reason} (the last {reader} at node {node})"))?;
            }
        }
        self.finish_group(&contents).await?;

        let summary = self.model.lock().conclude(&contents)?;
        Ok(format!("{summary}, {packing}"))
    }

    async fn commit_one_and_leave_one_open(&self) -> Result<(), String> {
        for _ in 0..MAX_ATTEMPTS {
            let mut producer = Producer::start(self, "last".to_owned(), MAX_TIMEOUT.as_millis() as i32).await?;

            if self.fill_transaction(&mut producer).await.is_ok()
                && producer.end(true).await.is_ok()
                && producer.recover(Ok(())).await
                && self.fill_transaction(&mut producer).await.is_ok()
            {
                return Ok(());
            }
        }
        Err("no transaction commits after the faults".to_owned())
    }

    /// Waits until the last delayed request has arrived, and whatever that has begun is overdue.
    async fn check_deadlines(&self) -> Result<(), String> {
        self.cluster().world().sleep(Duration::from_millis(MAX_DELAY_MILLIS) + MAX_TIMEOUT + MAX_OVERDUE).await;

        let listed =
            self.client.until_done(|kafka| async move { kafka.transactions().list_transactions().await }).await;
        let listed = listed.map_err(|error| format!("the transactions were not listed: {error}"))?;
        match listed.iter().find(|transaction| transaction.began_at.is_some()) {
            Some(open) => Err(format!("a transaction has outlived its deadline: {open:?}")),
            None => Ok(()),
        }
    }

    async fn final_offset(&self, group: &str, partition: Partition) -> Result<i64, String> {
        let offset = self.stable_group_offset(group, partition).await?;

        offset.ok_or_else(|| format!("an offset of {group} is pending without a transaction"))
    }

    /// Returns the transactions whose own group has its offset.
    async fn committed_offsets(&self) -> Result<BTreeSet<TransactionId>, String> {
        let sent = self.model.lock().sent_offsets();
        let mut committed = BTreeSet::new();

        for (transaction, partition) in sent {
            if self.final_offset(&group_of(transaction), partition).await? >= 0 {
                committed.insert(transaction);
            }
        }
        Ok(committed)
    }

    /// Fetches all partitions from a node with `read_committed`. Each fetch must make progress.
    async fn fetch_all(&self, node: usize) -> Result<BTreeSet<RecordId>, String> {
        let mut records = BTreeSet::new();

        for from in TOPICS.into_iter().flat_map(partitions_of) {
            let mut offset = 0;
            loop {
                let fetched = self.fetch(node, from, offset, Isolation::ReadCommitted, 1 << 20).await?;
                let fetched = fetched.ok_or_else(|| format!("node {node} does not serve a fetch"))?;
                records.extend(fetched.records);

                if fetched.is_at_end {
                    break;
                }
                if fetched.next_offset == offset {
                    return Err(format!("a consumer at node {node} is stuck at {offset} of {from:?}"));
                }
                offset = fetched.next_offset;
            }
        }
        Ok(records)
    }

    /// Subscribes to all topics at a node.
    async fn receive_all(&self, node: usize) -> Result<BTreeSet<RecordId>, String> {
        let mut records = BTreeSet::new();

        for topic in TOPICS {
            let last = self.model.lock().last_sent(topic);
            let received = self.subscribe(node, Reading { topic, from: Some(1), last, lifetime: CONVERGENCE_TIMEOUT });
            let stuck = || format!("a subscriber at node {node} did not get the last event of {topic}");
            records.extend(received.await.ok_or_else(stuck)?);
        }
        Ok(records)
    }

    /// Lets the native group read until it has had every committed record.
    async fn finish_group(&self, contents: &Contents) -> Result<(), String> {
        let reading = Reading { topic: INPUT, from: None, last: None, lifetime: POLL_INTERVAL };
        let mut missed = None;

        for _ in 0..MAX_ATTEMPTS {
            self.subscribe(self.client.node(), reading).await;
            missed = self.model.lock().missed_by_group(contents);
            if missed.is_none() {
                break;
            }
        }
        missed.map_or(Ok(()), |record| Err(format!("lost write: the native group never got record {record}")))
    }

    /// Waits until packing has passed all transactions. Returns how much was packed and compacted.
    async fn wait_until_packed(&self) -> Result<String, String> {
        for _ in 0..MAX_ATTEMPTS {
            let leader = self.cluster().running(self.client.scenario.leader().await?).ok_or("the leader is down")?;
            if let Some(summary) = leader.node.gateway().state().read_local(packing_summary) {
                return Ok(summary);
            }

            self.cluster().world().sleep(POLL_INTERVAL).await;
        }
        Err("packing has stopped".to_owned())
    }
}

/// Returns `None` while a topic has more unpacked events than the packer may leave.
fn packing_summary(state: &State) -> Option<String> {
    let mut packed = 0;
    for name in TOPICS {
        packed += state
            .kafka()
            .topic(name)
            .filter(|topic| topic.unpacked_bytes() <= 2 * MIN_PACK_BYTES)?
            .packs()
            .size()
            .count;
    }

    Some(format!("{packed} packed, {} compacted", state.kafka().topic(TABLE)?.packs().compacted()))
}
