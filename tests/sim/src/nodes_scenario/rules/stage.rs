//! What a workload gets from the scenario: its clients, the end of the faults, and the faults that excuse an
//! exception to a guarantee.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::super::Scenario;
use super::super::clients::Client;
use crate::excuses::Excuse;
use crate::oracle::{Hold, Leadership, Takeovers};
use crate::run::PlantedBug;
use crate::world::Cause;

/// How often a workload checks whether the faults have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a converged cluster takes to commit what its nodes still had to send, in nanoseconds.
const FLUSH_NANOS: u64 = 2_000_000_000;

/// The times at which all machines had restarted, each with the max error of the wall clock that measured the downtime.
pub(super) type ColdStarts = Arc<Mutex<Vec<(u64, u64)>>>;

/// A workload's view of the running scenario. [`Scenario::manage`] and [`Scenario::read`] run a request at a node.
#[derive(Clone)]
pub(super) struct Stage {
    pub(super) scenario: Scenario,
    /// When the faults end, in true nanoseconds.
    until: u64,
    /// When the cluster converged after the faults.
    converged_at: Arc<AtomicU64>,
    cold_starts: ColdStarts,
    takeovers: Arc<Mutex<Takeovers>>,
}

impl Stage {
    pub(super) fn new(scenario: &Scenario, seconds: u64, cold_starts: ColdStarts) -> Self {
        let until = scenario.cluster.world().now() + seconds * 1_000_000_000;
        let converged_at = Arc::new(AtomicU64::new(u64::MAX));
        Self { scenario: scenario.clone(), until, converged_at, cold_starts, takeovers: Arc::default() }
    }

    /// Returns the true time, in nanoseconds.
    pub(super) fn now(&self) -> u64 {
        self.scenario.cluster.world().now()
    }

    /// Returns a client that is running for as long as faults are injected. Its role and number select its random
    /// numbers.
    pub(super) fn client(&self, role: &str, number: u64) -> Client {
        Client::new(&self.scenario, role, number, self.until)
    }

    /// Returns whether the bug with this name is planted.
    pub(super) fn has_bug(&self, name: &'static str) -> bool {
        self.scenario.planted_bug == PlantedBug::Named(name)
    }

    /// Counts an exception to a guarantee.
    pub(super) fn excuse(&self, excuse: Excuse) {
        self.scenario.oracle.lock().excuses.record(excuse);
    }

    /// Records a delivery, and fails the run if its leader was replaced more than a lease ago.
    pub(super) fn delivered_under(&self, leadership: Leadership) {
        let mut takeovers = self.takeovers.lock();
        let checked = takeovers.check_current(leadership, self.now());
        self.scenario.check(checked.map(|excuse| excuse.into_iter().for_each(|excuse| self.excuse(excuse))));
        takeovers.record(leadership, self.now());
    }

    /// Returns why two consumers may have received the same message.
    pub(super) fn excuse_duplicate(&self, first: &Hold, second: &Hold) -> Option<Excuse> {
        self.takeovers.lock().excuse_duplicate(first, second, &self.scenario.cluster.world().outages())
    }

    /// Returns whether `leader` may not have heard from `node` during a part of `span`.
    pub(super) fn was_out_of_reach(&self, node: usize, leader: usize, span: &RangeInclusive<u64>) -> bool {
        self.scenario.cluster.world().outages().between(node, leader).any(|outage| outage.overlaps(span))
    }

    /// Returns whether `node` ran during `span`, but was stalled or could not reach some other node.
    pub(super) fn was_cut_off(&self, node: usize, span: &RangeInclusive<u64>) -> bool {
        let (nodes, outages) = (self.scenario.cluster.nodes(), self.scenario.cluster.world().outages());
        let mut outages = nodes.into_iter().flat_map(|other| outages.between(node, other));
        outages.any(|outage| outage.cause != Cause::Down && outage.overlaps(span))
    }

    /// Returns whether [`Self::was_cut_off`] holds for any node.
    pub(super) fn was_any_cut_off(&self, span: &RangeInclusive<u64>) -> bool {
        self.scenario.cluster.nodes().into_iter().any(|node| self.was_cut_off(node, span))
    }

    /// Returns whether any node was down, stalled or out of reach during a part of `span`.
    pub(super) fn had_any_outage(&self, span: &RangeInclusive<u64>) -> bool {
        let nodes = self.scenario.cluster.nodes();

        nodes.iter().any(|node| nodes.iter().any(|other| self.was_out_of_reach(*node, *other, span)))
    }

    /// Checks that a `delay` in cluster time can have passed during `span`. The error is by how many nanoseconds the
    /// span is too short.
    pub(super) fn check_elapsed(&self, span: RangeInclusive<u64>, delay: Duration) -> Result<(), u64> {
        // The leader's clock may run fast.
        let due = span.start() + u64::try_from(delay.as_micros()).unwrap_or(0) * 985;
        let early = due.saturating_sub(*span.end());
        let errors = self.cold_starts.lock().iter().filter(|(at, _)| span.contains(at)).map(|it| it.1).sum::<u64>();
        if early > errors {
            return Err(early);
        }
        if early > 0 {
            self.excuse(Excuse::EarlyAfterColdStart);
        }
        Ok(())
    }

    /// Waits until the cluster has converged after the faults, and tells the workloads.
    pub(super) async fn converge(&self) -> Result<(), String> {
        self.scenario.cluster.wait_until_converged().await?;
        self.converged_at.store(self.now(), Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the faults have ended and the cluster has converged. By then every earlier request with an unknown
    /// outcome has been applied, or never will be.
    pub(super) async fn calm(&self) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        let called = self.now();
        while self.now() < self.converged_at.load(Ordering::Relaxed).max(called).saturating_add(FLUSH_NANOS) {
            cluster.world().sleep(POLL_INTERVAL).await;
        }
        cluster.wait_until_converged().await
    }
}
