//! What this node reports about its clients and channels, and the requests for the other nodes' reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Kind, SubscriberKey};
use kubemq_replica::links::Responses;
use kubemq_replica::links::wire::{CountMembers, ReadReport};
use kubemq_status::PackBacklog;
use kubemq_status::clients::{Activity, UseView};
use kubemq_status::report::{
    ChannelActivity, ChannelReport, ClientChannel, ClientReport, Incident, NodeReport, OverduePackJob, ThrottledClient,
};
use kubemq_storage::fs::Inodes;

use super::Inspector;
use crate::incidents::loss_counters;
use crate::pubsub::{OTHERS, Pattern};
use crate::validate;

/// The max number of channels with consumers in one report, and the max number of channels of all its clients.
pub(super) const MAX_REPORTED_ROWS: usize = 20_000;
/// A job on packs is reported only with this lag, so that one retry or a short backup raises no alarm.
const MIN_REPORTED_PACK_LAG: Duration = Duration::from_secs(60);

impl Inspector {
    /// Returns the [reports](Self::report) that the other nodes send within `timeout`.
    pub async fn remote_reports(&self, with_clients: bool, timeout: Duration) -> Responses<NodeReport> {
        let links = &self.links;
        links.broadcast(&ReadReport { with_clients }).gather(&self.runtime.clock, links.stretch(timeout)).await
    }

    /// Returns how many subscriptions each subscriber of a channel has open, on this node and on those that respond
    /// within `timeout`. All Kafka members count for this node.
    pub async fn subscription_counts(&self, channel: &str, timeout: Duration) -> Responses<Vec<(SubscriberKey, u64)>> {
        let broadcast = self.links.broadcast(&CountMembers { channel: channel.to_owned() });
        let mut counts = broadcast.gather(&self.runtime.clock, self.links.stretch(timeout)).await;
        let mut own = self.shared_state.subscribers().member_counts(channel);
        own.extend(self.observed.topic_consumers.member_counts(channel));
        counts.received.insert(self.node, own);
        counts
    }

    /// Returns this node's report, with either its clients or its channels.
    #[must_use]
    pub fn report(&self, with_clients: bool) -> NodeReport {
        NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_free: self.messages.log().free_bytes(),
            is_disk_full: self.messages.log().is_nearly_full() || self.raft.is_disk_full(),
            is_disk_low: self.messages.log().is_disk_low(),
            lacks_inodes: self.messages.log().inodes() != Inodes::Enough,
            is_index_full: self.status.index_memory().is_full(),
            holds_back_delayed: self.leadership.is_leader() && self.status.index_memory().holds_back_delayed(),
            is_full_of_keys: self.status.index_memory().is_full_of_keys(),
            workers_saturated_for: self.runtime.tasks.load().saturated_for,
            certificates: self.status.certificates().all(),
            protections: self.status.protections().report(),
            bucket_problem: self.bucket_owner.problem(),
            quarantines: self.status.quarantines().all(),
            channels: if with_clients { Vec::new() } else { self.channel_reports() },
            incidents: if with_clients { Vec::new() } else { self.incidents() },
            throttled: self.throttled_clients(),
            overdue: if with_clients { Vec::new() } else { self.overdue_messages(self.runtime.clock.now()) },
            pack_jobs: if with_clients { Vec::new() } else { self.overdue_pack_jobs() },
            spared_events: if with_clients { Vec::new() } else { self.status.spared_events().lock().clone() },
            exchanges: if with_clients { BTreeMap::new() } else { self.pubsub.traffic().exchanges() },
            clients: if with_clients { self.client_reports() } else { Vec::new() },
        }
    }

    /// Returns the clients that this node has throttled in the last minute, under the quotas that still exist.
    #[must_use]
    pub fn throttled_clients(&self) -> Vec<ThrottledClient> {
        self.observed.limiter.throttled_clients()
    }

    fn incidents(&self) -> Vec<Incident> {
        let losses = loss_counters(&self.shared_state, &self.pubsub);

        self.notices.incidents.recent(losses, self.runtime.clock.now())
    }

    /// Returns the jobs on packs that this node has to do, the oldest first.
    #[must_use]
    pub fn pack_backlogs(&self) -> Vec<PackBacklog> {
        // The packer forgets its jobs only at its next check.
        let is_active = self.leadership.is_leader() && !self.catalog.is_on_hold();

        if is_active { self.status.packing().backlogs(self.time.now().0) } else { Vec::new() }
    }

    fn overdue_pack_jobs(&self) -> Vec<OverduePackJob> {
        let overdue = self.pack_backlogs().into_iter().take_while(|backlog| backlog.lag >= MIN_REPORTED_PACK_LAG);
        let describe = |PackBacklog { job, channel, lag, problem }| OverduePackJob {
            job: job.name().to_owned(),
            channel: channel.as_ref().to_owned(),
            lag,
            problem,
        };

        overdue.take(MAX_REPORTED_ROWS).map(describe).collect()
    }

    fn channel_reports(&self) -> Vec<ChannelReport> {
        let mut consumed = BTreeMap::<(Kind, String), ChannelActivity>::new();
        let now = self.runtime.clock.now();
        for connection in self.observed.clients.open() {
            connection.visit(now, |UseView { subject, is_consuming, in_flight, extended, .. }| {
                if is_consuming && subject.kind.is_stored() && consumed.len() < MAX_REPORTED_ROWS {
                    let activity = ChannelActivity { consumers: 1, in_flight, extended, ..ChannelActivity::default() };
                    consumed.entry((subject.kind, subject.channel.to_owned())).or_default().add(&activity);
                }
            });
        }
        for queue in self.observed.clients.queues_between_polls(now) {
            consumed.entry((Kind::Queue, queue)).or_default().consumers += 1;
        }
        for (channel, records) in self.observed.topic_consumers.fetched_records().into_iter().take(MAX_REPORTED_ROWS) {
            consumed.entry((Kind::EventsStore, channel)).or_default().delivered = records;
        }
        let mut reports: Vec<ChannelReport> =
            consumed.into_iter().map(|((kind, name), activity)| ChannelReport { kind, name, activity }).collect();
        for pattern in Pattern::ALL {
            // A subscription with a wildcard has counters too, but is not a channel.
            let counters = self.pubsub.channel_counters(pattern).into_iter();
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
        // By the address of the connection's record, which these connections keep alive.
        let outdated = self.observed.sockets.clients_with_previous_password();
        let mut outdated_names = BTreeMap::<*const Activity, Vec<&str>>::new();
        for (connection, name) in &outdated {
            if let Some(activity) = connection.registration().activity() {
                outdated_names.entry(activity).or_default().push(name);
            }
        }

        let mut reports = Vec::new();
        let mut rows = 0;
        let now = self.runtime.clock.now();
        for connection in self.observed.clients.open() {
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
