//! The steps that the operator's mistakes are made of: waiting, healing, and the ordinary faults that come on top.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_runtime::Random;
use kubemq_storage::fs::MemoryDisk;
use parking_lot::Mutex;

use super::POLL_INTERVAL;
use super::applied::Applied;
use super::site::Site;
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::faults::{self, FaultKind};
use crate::nodes_scenario::clients::to_wire;
use crate::nodes_scenario::{NODES, Scenario};
use crate::oracle::{Id, Outcome, Sent};

/// The most faults that accompany one mistake.
const MAX_FAULTS: u64 = 3;
/// The producer of the operator's own messages.
const PRODUCER: Id = 77 << 32;
/// The producer of the messages in other clusters. The oracle knows none of them, so it fails a delivery.
const FOREIGN_PRODUCER: Id = 78 << 32;
/// How many messages [`Operator::fill`] stores.
const FILL_MESSAGES: u64 = 5;

/// Runs the cluster under test.
pub(super) struct Operator {
    pub(super) scenario: Scenario,
    pub(super) site: Site,
    pub(super) applied: Arc<Mutex<Applied>>,
    pub(super) rng: Random,
    /// The ordinary faults to choose from.
    pub(super) faults: Vec<FaultKind>,
    /// By node: the copies of its disk from each time that the cluster was healthy.
    pub(super) old_copies: BTreeMap<usize, Vec<MemoryDisk>>,
}

impl Operator {
    pub(super) fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).unwrap_or(0)
    }

    /// Returns a random node other than `node`.
    pub(super) fn other_than(&self, node: usize) -> usize {
        1 + (node + self.below(NODES - 1)) % NODES
    }

    pub(super) async fn sleep_up_to(&self, max_millis: u64) {
        self.site.cluster.world().sleep(Duration::from_millis(1 + self.rng.below(max_millis))).await;
    }

    /// Polls until `check` succeeds, or returns its last error.
    pub(super) async fn wait_for<T>(&self, check: impl Fn() -> Result<T, String>) -> Result<T, String> {
        let world = self.site.cluster.world();
        let start = world.now();
        loop {
            match check() {
                Err(reason) if Duration::from_nanos(world.now() - start) > CONVERGENCE_TIMEOUT => {
                    return Err(format!("after {} s, {reason}", CONVERGENCE_TIMEOUT.as_secs()));
                }
                Err(_) => {}
                done => return done,
            }
            world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the given nodes have synced and applied what the nodes of `site` know to be committed.
    pub(super) async fn wait_until_caught_up(&self, site: &Site, nodes: &[usize]) -> Result<(), String> {
        let committed = site.cluster.statuses().values().filter_map(|status| Some(status.committed?.index)).max();
        let has_caught_up = |node: &usize| {
            let reached = site.cluster.inspect(*node, |running| {
                let applied = running.node.raft().status().applied.map_or(0, |applied| applied.index);
                applied.min(running.node.log().state().synced_index)
            });
            (reached >= committed).then_some(()).ok_or_else(|| format!("node {node} is still at entry {reached:?}"))
        };
        self.wait_for(|| nodes.iter().try_for_each(has_caught_up)).await
    }

    /// Waits until every node of `site` is a ready voter that has caught up. From then on no node may reach a verdict.
    pub(super) async fn heal(&self, site: &Site) -> Result<(), String> {
        self.wait_for(|| site.check_healthy()).await?;
        self.wait_until_caught_up(site, &site.cluster.nodes()).await?;
        self.wait_for(|| site.check_healthy()).await?;
        site.cluster.nodes().into_iter().for_each(|node| site.allow(node, None));
        Ok(())
    }

    /// In half of the calls, injects a few ordinary faults.
    pub(super) async fn maybe_inject_faults(&self) {
        if self.rng.below(2) == 0 {
            return;
        }
        for _ in 0..=self.rng.below(MAX_FAULTS) {
            self.sleep_up_to(1_500).await;
            if let Some(kind) = self.faults.get(self.below(self.faults.len().max(1))) {
                faults::start(&self.site.cluster, *kind, &self.rng);
            }
        }
    }

    /// Stores a few messages at a node. Those at the nodes under test must be delivered, and all others must not.
    pub(super) async fn fill(&self, site: &Site, node: usize) -> Result<(), String> {
        let (world, is_foreign) = (site.cluster.world(), node > NODES);
        for number in 0..FILL_MESSAGES {
            let id = number | if is_foreign { FOREIGN_PRODUCER } else { PRODUCER };
            let sent = Sent { channel: self.below(3), at: world.now(), size: 10, ..Sent::default() };
            if !is_foreign {
                self.scenario.oracle.lock().sending(id, sent);
            }
            let message = to_wire(id, &sent);
            let response = site.cluster.call(node, CONVERGENCE_TIMEOUT, move |running| async move {
                running.node.session().kubemq().send(message).await
            });
            match response.await {
                Some(Ok(result)) if !result.is_error => self.scenario.oracle.lock().sent(id, Outcome::Done)?,
                // Packet loss may depose the leader of another cluster, whose messages need not all be stored.
                _ if is_foreign => {}
                other => return Err(format!("node {node} did not store a message: {other:?}")),
            }
        }
        Ok(())
    }
}
