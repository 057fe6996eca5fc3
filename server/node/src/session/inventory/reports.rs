//! Builds this node's report, and collects those of the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_runtime::Instant;
use parking_lot::Mutex;

use crate::cluster::requests::ReadReport;
use crate::pubsub::{OTHERS, Pattern};
use crate::session::{Gateway, validate};
use crate::types::clients::UseView;
use crate::types::report::{ChannelActivity, ChannelReport, ClientChannel, ClientReport, NodeReport};

/// How long another node may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the reports of the other nodes are reused.
const REPORT_TTL: Duration = Duration::from_secs(1);
/// The max number of channels with consumers in one report, and the max number of channels of all its clients.
const MAX_REPORTED_ROWS: usize = 20_000;

/// The reports of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// The reports by node id.
    pub nodes: BTreeMap<u64, Arc<NodeReport>>,
    /// The ids of the nodes that did not respond.
    pub missing: Vec<u64>,
}

/// The last reports of the other nodes with their time: without clients, and with them.
#[derive(Default)]
pub(crate) struct ReportCache(Mutex<[Option<(Instant, Reports)>; 2]>);

impl Gateway {
    /// Returns the reports of all nodes. Those of other nodes may be a second old.
    pub(super) async fn reports(&self, with_clients: bool) -> Reports {
        let (clock, slot) = (&self.runtime().clock, usize::from(with_clients));
        let cached = self.0.reports.0.lock()[slot].clone().filter(|(time, _)| clock.now().since(*time) < REPORT_TTL);
        let mut reports = match cached {
            Some((_, reports)) => reports,
            None => {
                let broadcast = self.replica().links().broadcast(&ReadReport { with_clients });
                let responses = broadcast.gather(clock, REPORT_TIMEOUT).await;
                let reports = Reports {
                    nodes: responses.received.into_iter().map(|(node, report)| (node, Arc::new(report))).collect(),
                    missing: responses.missing.into_keys().collect(),
                };
                self.0.reports.0.lock()[slot] = Some((clock.now(), reports.clone()));
                reports
            }
        };
        reports.nodes.insert(self.replica().node(), Arc::new(self.report(with_clients)));
        reports
    }

    /// Returns this node's report, with either its clients or its channels.
    pub(crate) fn report(&self, with_clients: bool) -> NodeReport {
        let replica = self.replica();
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_free: replica.log().free_bytes(),
            is_disk_full: replica.log().is_nearly_full(),
            is_index_full: replica.index_memory().is_full(),
            is_full_of_keys: replica.index_memory().is_full_of_keys(),
            channels: if with_clients { Vec::new() } else { self.channel_reports() },
            clients: if with_clients { self.client_reports() } else { Vec::new() },
        }
    }

    fn channel_reports(&self) -> Vec<ChannelReport> {
        let mut consumed = BTreeMap::<(Kind, String), ChannelActivity>::new();
        let now = self.runtime().clock.now();
        for connection in self.0.clients.open() {
            connection.visit(now, |UseView { subject, is_consuming, in_flight, .. }| {
                if is_consuming && subject.kind.is_stored() && consumed.len() < MAX_REPORTED_ROWS {
                    let activity = ChannelActivity { consumers: 1, in_flight, ..ChannelActivity::default() };
                    consumed.entry((subject.kind, subject.channel.to_owned())).or_default().add(&activity);
                }
            });
        }
        let mut reports: Vec<ChannelReport> =
            consumed.into_iter().map(|((kind, name), activity)| ChannelReport { kind, name, activity }).collect();
        for pattern in Pattern::ALL {
            // A subscription with a wildcard has counters too, but is not a channel.
            let counters = self.pubsub().channel_counters(pattern).into_iter();
            let channels = counters.filter(|(name, _)| validate::channel_name(name).is_ok() && &**name != OTHERS);
            reports.extend(channels.map(|(name, counters)| ChannelReport {
                kind: pattern.kind(),
                name: name.into(),
                activity: (&counters).into(),
            }));
        }
        reports
    }

    fn client_reports(&self) -> Vec<ClientReport> {
        let (mut reports, mut rows, now) = (Vec::new(), 0, self.runtime().clock.now());
        for connection in self.0.clients.open() {
            let mut by_client = BTreeMap::<String, Vec<ClientChannel>>::new();
            connection.visit(now, |UseView { subject, sends, is_consuming: receives, in_flight }| {
                if (sends || receives) && rows < MAX_REPORTED_ROWS {
                    rows += 1;
                    let (kind, name) = (subject.kind, subject.channel.to_owned());
                    let channel = ClientChannel { kind, name, sends, receives, in_flight };
                    by_client.entry(subject.client.to_owned()).or_default().push(channel);
                }
            });
            let address = connection.address;
            reports.extend(by_client.into_iter().map(|(client, channels)| ClientReport { client, address, channels }));
        }
        reports
    }
}
