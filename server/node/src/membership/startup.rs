//! What a node does before it can start Raft, if its files are corrupt or may lack acknowledged writes.
//!
//! Such a node rejoins like one that lost its files, as soon as the others [have a leader](wait_for_other_leader). If
//! so many nodes lost power that the rest cannot elect a leader, all nodes [compare their logs](compare_logs) and
//! continue from the longest.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_raft::{LeftBehind, LogEnd};
use kubemq_runtime::Clock;
use kubemq_storage::LogId;

pub use super::survey::Survey;
use super::{Discovery, Identity, Report, Topology};

/// How long to wait before probing the other nodes again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the others must have had a leader before a node discards its files. After that, the leader no longer relies
/// on any response from this node.
pub(super) const MIN_LEADER_TENURE: Duration = Duration::from_secs(1);

/// The means by which a starting node reaches the others.
#[derive(Clone, Copy)]
pub struct Startup<'a> {
    /// The configured nodes.
    pub topology: &'a Topology,
    /// Reaches them.
    pub discovery: &'a dyn Discovery,
    /// The identity of the data directory.
    pub identity: &'a Identity,
    /// The clock.
    pub clock: &'a Clock,
}

impl Startup<'_> {
    fn listed(&self) -> BTreeSet<String> {
        self.topology.others().map(|(_, address)| address.to_owned()).collect()
    }

    /// Returns whether a node may belong to this node's own cluster.
    fn is_own(&self, report: &Report) -> bool {
        self.identity.check(u32::MAX, report.cluster_id).is_ok()
    }

    /// Returns whether a node of this node's own cluster is a leader with a quorum.
    fn has_leader(&self, survey: &Survey) -> bool {
        survey.reports().any(|(_, report)| report.is_confirmed_leader() && self.is_own(report))
    }
}

/// Waits until the other nodes have a leader without this node.
pub fn wait_for_other_leader(startup: Startup<'_>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let mut since = None;
        loop {
            let survey =
                Survey::take(startup.discovery, startup.listed(), |_| true, |report| startup.is_own(report)).await;
            let now = startup.clock.now();
            if !startup.has_leader(&survey) {
                since = None;
            } else if now.since(*since.get_or_insert(now)) >= MIN_LEADER_TENURE {
                return;
            }
            startup.clock.sleep(RETRY_INTERVAL).await;
        }
    })
}

/// Compares the logs of all voters, as described in [`kubemq_raft::Peers::compare_logs`].
///
/// # Errors
///
/// [`LeftBehind`] if the other nodes have a leader.
pub fn compare_logs<'a>(own: &'a LogEnd, startup: Startup<'a>) -> BoxFuture<'a, Result<Option<LogId>, LeftBehind>> {
    Box::pin(async move {
        let others = || own.voters.iter().filter(|(id, _)| **id != own.node);
        // A node that has moved dials only the configured addresses.
        let has_moved = own.voters.get(&own.node).is_some_and(|stored| stored.address != startup.topology.address());
        let listed = startup.listed();
        let addresses: BTreeSet<String> =
            others().map(|(_, member)| member.address.clone()).chain(startup.listed()).collect();
        let mut last_logged = None;
        loop {
            let may_dial = |address: &str| !has_moved || listed.contains(address);
            let survey =
                Survey::take(startup.discovery, addresses.clone(), may_dial, |report| startup.is_own(report)).await;
            if startup.has_leader(&survey) {
                return Err(LeftBehind);
            }
            let report_of = |id: u64| survey.reports().map(|(_, report)| report).find(|report| report.node == id);
            let blocker = others().find_map(|(id, member)| match (report_of(*id), &member.address) {
                (None, address) => Some(format!("the member at {address} does not respond")),
                // That leader still relies on entries that its followers may have lost.
                (Some(report), address) if report.leads => {
                    Some(format!("{address} is a leader without a quorum and must be restarted"))
                }
                (Some(report), address) if report.last_entry.is_none() => {
                    Some(format!("{address} runs a different version"))
                }
                (Some(_), _) => None,
            });
            let Some(blocker) = blocker else {
                let ends = others().filter_map(|(id, _)| report_of(*id)?.last_entry);
                let ends = ends.map(|(term, node, index)| LogId { term, node, index });
                let longest = ends.chain(own.last).max().filter(|end| *end != LogId::default());
                tracing::warn!(
                    ?longest,
                    "all nodes may have lost recently acknowledged writes; continuing from the longest log"
                );
                return Ok(longest);
            };
            if last_logged.as_ref() != Some(&blocker) {
                tracing::warn!("waiting for a leader, or for all nodes to compare their logs: {blocker}");
                last_logged = Some(blocker);
            }
            startup.clock.sleep(RETRY_INTERVAL).await;
        }
    })
}
