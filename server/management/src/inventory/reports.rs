//! Collects the reports of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_gateway::Gateway;
use kubemq_runtime::Instant;
use kubemq_status::report::NodeReport;
use parking_lot::Mutex;

use super::packed_times::PackedTimes;

/// How long another node may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the reports of the other nodes are reused.
const REPORT_TTL: Duration = Duration::from_secs(1);

/// The reports of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// The reports by node id.
    pub nodes: BTreeMap<u64, Arc<NodeReport>>,
    /// The ids of the nodes that did not respond.
    pub missing: Vec<u64>,
    /// The last report of each of those, with the time at which it was received.
    pub last_known: BTreeMap<u64, (Instant, Arc<NodeReport>)>,
}

impl Reports {
    /// Returns the latest report of each node, also of those that are silent now.
    pub fn latest(&self) -> impl Iterator<Item = (&u64, &Arc<NodeReport>)> {
        self.nodes.iter().chain(self.last_known.iter().map(|(node, (_, report))| (node, report)))
    }
}

/// What one view of the cluster leaves for the next. Clones share it.
#[derive(Clone, Default)]
pub struct ReportCache {
    /// The last reports of the other nodes with their time: without clients, and with them.
    reports: Arc<[Mutex<Option<Cached>>; 2]>,
    pub(super) packed_times: PackedTimes,
}

type Cached = (Instant, Reports);

impl ReportCache {
    /// Returns the reports of all nodes. Those of other nodes may be a second old.
    pub(super) async fn collect(&self, gateway: &Gateway, with_clients: bool) -> Reports {
        let clock = &gateway.runtime().clock;
        let slot = &self.reports[usize::from(with_clients)];
        let cached = slot.lock().clone().filter(|(time, _)| clock.now().since(*time) < REPORT_TTL);
        let mut reports = match cached {
            Some((_, reports)) => reports,
            None => {
                let responses = gateway.inspector().remote_reports(with_clients, REPORT_TIMEOUT).await;
                let mut reports = Reports {
                    nodes: responses.received.into_iter().map(|(node, report)| (node, Arc::new(report))).collect(),
                    missing: responses.missing.into_keys().collect(),
                    last_known: BTreeMap::new(),
                };
                if let Some((time, before)) = slot.lock().clone() {
                    reports.last_known = before.last_known;
                    reports.last_known.extend(before.nodes.into_iter().map(|(node, report)| (node, (time, report))));
                    reports.last_known.retain(|node, _| reports.missing.contains(node));
                }
                *slot.lock() = Some((clock.now(), reports.clone()));
                reports
            }
        };
        reports.nodes.insert(gateway.node_id(), Arc::new(gateway.inspector().report(with_clients)));
        reports
    }
}
