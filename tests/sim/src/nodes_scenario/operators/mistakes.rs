//! What the operator does to the cluster. Each mistake starts on a healthy cluster.

use std::time::Duration;

use kubemq_storage::fs::MemoryDisk;

use super::launch::Launch;
use super::operator::Operator;
use super::site::{Allowed, Contents, discard_files};
use super::{DOMAIN, NODES};
use crate::run::PlantedBug;

/// After this long, the network has delivered or lost everything that a stopped node had sent.
const DRAIN_TIME: Duration = Duration::from_millis(600);

/// One mistake, or one operation that is easy to get wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    /// A follower's directory is replaced by an old copy of itself.
    Stale,
    /// A follower's directory is replaced by a copy of a neighbor's.
    Cloned,
    /// A follower's directory is replaced by one from another cluster.
    Foreign,
    /// One node gets a new address.
    MoveOne,
    /// All nodes get new addresses.
    MoveAll,
    /// Copies of all directories, taken one after the other, are started at other addresses.
    Drill,
    /// A backup is saved, perhaps while the leader fails, and restored elsewhere.
    Backup,
}

impl Mistake {
    pub(super) const ALL: [Self; 7] =
        [Self::Stale, Self::Cloned, Self::Foreign, Self::MoveOne, Self::MoveAll, Self::Drill, Self::Backup];
}

impl Operator {
    /// Runs every node standalone, stores messages on at most one, and then gives all of them their peers.
    pub(super) async fn run_standalone_first(&self) -> Result<(), String> {
        let (site, cluster) = (&self.site, &self.site.cluster);
        site.configure(&Launch::Standalone);
        site.start_all();
        let are_running =
            || (cluster.statuses().len() == NODES).then_some(()).ok_or_else(|| "a node is down".to_owned());
        self.wait_for(are_running).await?;
        let is_planted = self.scenario.planted_bug == PlantedBug::JoinDiscards;
        let holder = (is_planted || self.rng.below(4) != 0).then(|| cluster.random_node(&self.rng));
        if let Some(holder) = holder {
            self.fill(site, holder).await?;
        }
        site.stop_all();
        site.configure_members();
        for node in cluster.nodes() {
            site.allow(node, (holder != Some(node)).then_some(Allowed::Resync));
            if is_planted {
                discard_files(cluster, node);
            }
        }
        Ok(())
    }

    /// Starts the stopped nodes one after the other, beginning with any of them.
    pub(super) async fn start_one_by_one(&self) {
        let first = self.below(NODES);
        for offset in 0..NODES {
            self.site.cluster.resume(1 + (first + offset) % NODES);
            self.sleep_up_to(if self.rng.below(4) == 0 { 3_000 } else { 200 }).await;
        }
    }

    /// Makes a mistake and does what the manual asks of an operator. The cluster must then heal by itself.
    pub(super) async fn make(&mut self, mistake: Mistake) -> Result<(), String> {
        match mistake {
            Mistake::Stale => {
                let node = self.stop_follower().await?;
                let copies = self.old_copies.get(&node).ok_or("there is no old copy")?;
                self.start_on(node, copies[self.below(copies.len())].copy(), Some(Allowed::Resync));
            }
            Mistake::Cloned => {
                let node = self.stop_follower().await?;
                self.start_on(node, self.site.cluster.copy_disk(self.other_than(node)), Some(Allowed::Resync));
            }
            Mistake::Foreign => self.start_on_foreign_directory().await?,
            Mistake::MoveOne => self.move_nodes(&[self.site.cluster.random_node(&self.rng)]).await,
            Mistake::MoveAll => self.move_nodes(&self.site.cluster.nodes()).await,
            Mistake::Drill => return self.drill().await,
            Mistake::Backup => return self.back_up_and_restore().await,
        }
        self.maybe_inject_faults().await;
        Ok(())
    }

    /// Stops a follower, and waits until both other nodes have every committed entry that it had. Losing its directory
    /// any earlier could, together with one more fault, lose data by design.
    async fn stop_follower(&self) -> Result<usize, String> {
        let cluster = &self.site.cluster;
        let leader = self.wait_for(|| cluster.leader().ok_or_else(|| "there is no leader".to_owned())).await?;
        let node = self.other_than(leader);
        cluster.stop(node);
        cluster.world().sleep(DRAIN_TIME).await;
        let others: Vec<usize> = cluster.nodes().into_iter().filter(|other| *other != node).collect();
        self.wait_until_caught_up(&self.site, &others).await?;
        Ok(node)
    }

    fn start_on(&self, node: usize, disk: MemoryDisk, allowed: Option<Allowed>) {
        self.site.cluster.replace_disk(node, disk);
        self.site.allow(node, allowed);
        self.site.cluster.resume(node);
    }

    /// Starts a follower on the directory of another cluster, and empties it once the node has refused it.
    async fn start_on_foreign_directory(&self) -> Result<(), String> {
        let other = self.site.beside(if self.rng.below(2) == 0 { DOMAIN } else { "other" });
        let source = other.cluster.random_node(&self.rng);
        other.start_all();
        self.heal(&other).await?;
        self.fill(&other, source).await?;
        let when_synced = || {
            let running = other.cluster.running(source).ok_or("the other cluster's node is down")?;
            let log = running.node.log().state();
            let is_synced = log.last.is_some_and(|last| last.index == log.synced_index);
            is_synced.then(|| Contents::of(&running)).ok_or_else(|| "the other cluster's log is not synced".to_owned())
        };
        let before = self.wait_for(when_synced).await?;
        other.stop_all();

        let node = self.stop_follower().await?;
        self.start_on(node, other.cluster.copy_disk(source), Some(Allowed::Refusal));
        self.maybe_inject_faults().await;
        let refusal = || self.site.take_refusal(node).ok_or_else(|| format!("node {node} has not refused to run"));
        let after = self.wait_for(refusal).await?;
        if after != before {
            return Err(format!("node {node} changed the directory of another cluster from {before:?} to {after:?}"));
        }
        self.start_on(node, MemoryDisk::new(), None);
        Ok(())
    }

    /// Restarts nodes at new addresses. The others keep running with the old ones in their configuration.
    async fn move_nodes(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.site.cluster.stop(*node);
            self.site.addresses.renew(*node);
        }
        self.site.configure_members();
        self.sleep_up_to(1_000).await;
        self.start_one_by_one().await;
    }

    /// The copy must become a working cluster. The transport fails the run if either cluster dials the other.
    async fn drill(&self) -> Result<(), String> {
        let copy = self.site.beside("drill");
        for node in self.site.cluster.nodes() {
            copy.cluster.replace_disk(node + NODES, self.site.cluster.copy_disk(node));
            copy.allow(node + NODES, Some(Allowed::Resync));
            self.sleep_up_to(500).await;
        }
        for node in copy.cluster.nodes() {
            copy.cluster.resume(node);
            self.sleep_up_to(1_500).await;
        }
        self.maybe_inject_faults().await;
        self.heal(&copy).await.map_err(|reason| format!("the copy is not healthy: {reason}"))?;
        self.fill(&copy, copy.cluster.random_node(&self.rng)).await?;
        copy.stop_all();
        Ok(())
    }
}
