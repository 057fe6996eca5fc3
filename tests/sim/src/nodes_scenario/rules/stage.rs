//! What a workload gets from the scenario: its clients, and the end of the faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::super::Scenario;
use super::super::clients::Client;
use crate::excuses::Excuse;
use crate::run::PlantedBug;

/// How often a workload checks whether the faults have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a converged cluster takes to commit what its nodes still had to send.
const FLUSH_TIME: Duration = Duration::from_secs(2);

/// See the module documentation. [`Scenario::manage`] and [`Scenario::read`] run a request at a node.
#[derive(Clone)]
pub(super) struct Stage {
    pub(super) scenario: Scenario,
    /// When the faults end, in true nanoseconds.
    until: u64,
    have_faults_ended: Arc<AtomicBool>,
}

impl Stage {
    pub(super) fn new(scenario: &Scenario, seconds: u64) -> Self {
        let until = scenario.cluster.world().now() + seconds * 1_000_000_000;
        Self { scenario: scenario.clone(), until, have_faults_ended: Arc::default() }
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

    pub(super) fn faults_ended(&self) {
        self.have_faults_ended.store(true, Ordering::Relaxed);
    }

    /// Waits until the faults have ended and the cluster has converged. By then every earlier request with an unknown
    /// outcome has been applied, or never will be.
    pub(super) async fn calm(&self) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        while !self.have_faults_ended.load(Ordering::Relaxed) {
            cluster.world().sleep(POLL_INTERVAL).await;
        }
        cluster.wait_until_converged().await?;
        cluster.world().sleep(FLUSH_TIME).await;
        cluster.wait_until_converged().await
    }
}
