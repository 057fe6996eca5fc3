//! What this node reports about its clients and channels, and the requests for the other nodes' reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Kind, SubscriberKey};
use kubemq_storage::fs::Inodes;

use super::Inspector;
use crate::catalog::Catalog;
use crate::links::request::Responses;
use crate::links::requests::{CountMembers, ReadReport};
use crate::pubsub::{OTHERS, Pattern};
use crate::session::validate;
use crate::status::clients::{Activity, UseView};
use crate::status::packing::PackBacklog;
use crate::status::report::{ChannelActivity, ChannelReport, ClientChannel, ClientReport, NodeReport, OverduePackJob};

/// The max number of channels with consumers in one report, and the max number of channels of all its clients.
pub(super) const MAX_REPORTED_ROWS: usize = 20_000;
/// A job on packs is reported only with this lag, so that one retry or a short backup raises no alarm.
const MIN_REPORTED_PACK_LAG: Duration = Duration::from_secs(60);

impl Inspector<'_> {
    /// Returns the [reports](Self::report) that the other nodes send within `timeout`.
    pub async fn remote_reports(self, with_clients: bool, timeout: Duration) -> Responses<NodeReport> {
        let links = self.gateway.replica().links();
        links
            .broadcast(&ReadReport { with_clients })
            .gather(&self.gateway.runtime().clock, links.stretch(timeout))
            .await
    }

    /// Returns how many subscriptions each subscriber of a channel has open, on this node and on those that respond
    /// within `timeout`. All Kafka members count for this node.
    pub async fn subscription_counts(self, channel: &str, timeout: Duration) -> Responses<Vec<(SubscriberKey, u64)>> {
        let replica = self.gateway.replica();
        let broadcast = replica.links().broadcast(&CountMembers { channel: channel.to_owned() });
        let mut counts = broadcast.gather(&self.gateway.runtime().clock, replica.links().stretch(timeout)).await;
        let mut own = replica.shared_state().subscribers().member_counts(channel);
        own.extend(self.gateway.kafka_member_counts(channel));
        counts.received.insert(replica.node(), own);
        counts
    }

    /// Returns this node's report, with either its clients or its channels.
    #[must_use]
    pub fn report(self, with_clients: bool) -> NodeReport {
        let replica = self.gateway.replica();
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_free: replica.log().free_bytes(),
            is_disk_full: replica.log().is_nearly_full() || replica.raft().is_disk_full(),
            is_disk_low: replica.log().is_disk_low(),
            lacks_inodes: replica.log().inodes() != Inodes::Enough,
            is_index_full: replica.index_memory().is_full(),
            holds_back_delayed: replica.leadership().is_leader() && replica.index_memory().holds_back_delayed(),
            is_full_of_keys: replica.index_memory().is_full_of_keys(),
            workers_saturated_for: self.gateway.runtime().tasks.load().saturated_for,
            certificates: replica.certificates().all(),
            protections: replica.protections().report(),
            bucket_problem: self.gateway.bucket_owner().problem(),
            quarantines: replica.quarantines().all(),
            channels: if with_clients { Vec::new() } else { self.channel_reports() },
            incidents: if with_clients { Vec::new() } else { self.incidents() },
            throttled: self.gateway.throttled_clients(),
            overdue: if with_clients { Vec::new() } else { self.overdue_messages(self.gateway.runtime().clock.now()) },
            pack_jobs: if with_clients { Vec::new() } else { self.overdue_pack_jobs() },
            spared_events: if with_clients { Vec::new() } else { replica.spared_events().lock().clone() },
            clients: if with_clients { self.client_reports() } else { Vec::new() },
        }
    }

    /// Returns the jobs on packs that this node has to do, the oldest first.
    #[must_use]
    pub fn pack_backlogs(self) -> Vec<PackBacklog> {
        let replica = self.gateway.replica();
        // The packer forgets its jobs only at its next check.
        let is_active = replica.leadership().is_leader() && !Catalog::new(replica).is_on_hold();

        if is_active { replica.packing().backlogs(replica.time().0) } else { Vec::new() }
    }

    fn overdue_pack_jobs(self) -> Vec<OverduePackJob> {
        let overdue = self.pack_backlogs().into_iter().take_while(|backlog| backlog.lag >= MIN_REPORTED_PACK_LAG);
        let describe = |PackBacklog { job, channel, lag, problem }| OverduePackJob {
            job: job.name().to_owned(),
            channel: channel.as_ref().to_owned(),
            lag,
            problem,
        };

        overdue.take(MAX_REPORTED_ROWS).map(describe).collect()
    }

    fn channel_reports(self) -> Vec<ChannelReport> {
        let mut consumed = BTreeMap::<(Kind, String), ChannelActivity>::new();
        let now = self.gateway.runtime().clock.now();
        for connection in self.gateway.0.clients.open() {
            connection.visit(now, |UseView { subject, is_consuming, in_flight, .. }| {
                if is_consuming && subject.kind.is_stored() && consumed.len() < MAX_REPORTED_ROWS {
                    let activity = ChannelActivity { consumers: 1, in_flight, ..ChannelActivity::default() };
                    consumed.entry((subject.kind, subject.channel.to_owned())).or_default().add(&activity);
                }
            });
        }
        for queue in self.gateway.0.clients.queues_between_polls(now) {
            consumed.entry((Kind::Queue, queue)).or_default().consumers += 1;
        }
        for (channel, records) in self.gateway.fetched_records().into_iter().take(MAX_REPORTED_ROWS) {
            consumed.entry((Kind::EventsStore, channel)).or_default().delivered = records;
        }
        let mut reports: Vec<ChannelReport> =
            consumed.into_iter().map(|((kind, name), activity)| ChannelReport { kind, name, activity }).collect();
        for pattern in Pattern::ALL {
            // A subscription with a wildcard has counters too, but is not a channel.
            let counters = self.gateway.pubsub().channel_counters(pattern).into_iter();
            let channels = counters.filter(|(name, _)| validate::channel_name(name).is_ok() && &**name != OTHERS);
            reports.extend(channels.map(|(name, counters)| ChannelReport {
                kind: pattern.kind(),
                name: name.into(),
                activity: (&counters).into(),
            }));
        }
        reports
    }

    fn client_reports(self) -> Vec<ClientReport> {
        // By the address of the connection's record, which these connections keep alive.
        let outdated = self.gateway.clients_with_previous_password();
        let mut outdated_names = BTreeMap::<*const Activity, Vec<&str>>::new();
        for (connection, name) in &outdated {
            if let Some(activity) = connection.registration().activity() {
                outdated_names.entry(activity).or_default().push(name);
            }
        }

        let mut reports = Vec::new();
        let mut rows = 0;
        let now = self.gateway.runtime().clock.now();
        for connection in self.gateway.0.clients.open() {
            let mut by_client = BTreeMap::<(String, String), Vec<ClientChannel>>::new();
            connection.visit(now, |UseView { subject, sends, is_consuming: receives, in_flight, .. }| {
                if (sends || receives) && rows < MAX_REPORTED_ROWS {
                    rows += 1;
                    let kind = subject.kind;
                    let name = subject.channel.to_owned();
                    let channel = ClientChannel { kind, name, sends, receives, in_flight };
                    let client_id = if subject.client_id == subject.client { "" } else { subject.client_id };
                    by_client.entry((subject.client.to_owned(), client_id.to_owned())).or_default().push(channel);
                }
            });

            // An operator must see a connection with a previous password even while it is idle.
            let outdated = outdated_names.remove(&Arc::as_ptr(&connection)).unwrap_or_default();
            for name in &outdated {
                if !by_client.keys().any(|(client, _)| client == name) {
                    by_client.insert(((*name).to_owned(), String::new()), Vec::new());
                }
            }

            reports.extend(by_client.into_iter().map(|((client, client_id), channels)| ClientReport {
                client,
                client_id,
                uses_previous_password: !outdated.is_empty(),
                address: connection.address,
                channels,
            }));
        }
        reports
    }
}
