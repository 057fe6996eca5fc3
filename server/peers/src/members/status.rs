//! Builds the cluster's status from this node's log and a probe of every member.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_raft::Status;
use kubemq_status::Resync;

use super::Members;
use crate::control::{ClusterStatus, MemberStatus};

/// How long a status waits for a majority to confirm the leader, which may be new or busy.
const QUORUM_WAIT: Duration = Duration::from_secs(1);

/// The result of probing a member.
#[derive(Clone, Default)]
struct Health {
    /// What it reports, or why it does not respond.
    problem: Option<String>,
    is_replica: bool,
    resync: Option<Resync>,
}

impl ClusterStatus {
    /// Marks this as a view that no majority confirms. A node remembers its last leader, which may be itself.
    pub(super) fn without_leader(mut self, problem: String) -> Self {
        for member in &mut self.members {
            member.behind = None;
            if member.role == "leader" {
                "follower".clone_into(&mut member.role);
            }
        }

        Self { problem: Some(problem), ..self }
    }
}

impl Members {
    /// Waits briefly if this node leads without a quorum, unless that has lasted for longer than a failover.
    pub(super) async fn wait_for_quorum(&self) {
        if self.health.why_not_serving().is_some() {
            return;
        }

        let mut status = self.node.watch();
        let decided = async { status.wait_for(|now| now.quorum_contact || !now.is_leader()).await.is_ok() };
        self.sockets.clock().timeout(QUORUM_WAIT, decided).await.ok();
    }

    /// Returns this node's view of the cluster.
    pub(super) async fn local_view(&self, status: &Status) -> ClusterStatus {
        let probes = status.members().map(|(id, _)| async move { (id, self.probe_health(id, status).await) });
        let mut health = BTreeMap::new();
        health.extend(join_all(probes.collect::<Vec<_>>()).await);
        let names = self.membership.names();
        let last = status.last.unwrap_or(0);
        let members = status.voters.iter().chain(&status.learners).map(|(id, member)| {
            let Health { problem, is_replica, resync } = health.get(id).cloned().unwrap_or_default();
            let role = match (status.leader == Some(*id), status.voters.contains_key(id)) {
                (true, _) => "leader",
                (false, true) => "follower",
                (false, false) if is_replica => "replica",
                (false, false) => "learner",
            };
            // Only the leader knows the followers' progress.
            let matched = if *id == status.node { Some(last) } else { status.matched.get(id).copied().flatten() };
            MemberStatus {
                name: names.get(id).unwrap_or(&member.address).clone(),
                address: member.address.clone(),
                node: id.to_string(),
                role: role.to_owned(),
                problem,
                behind: matched.filter(|_| status.is_leader()).map(|matched| last.saturating_sub(matched)),
                resync,
            }
        });
        let is_healthy = |id: &&u64| health.get(id).is_some_and(|health| health.problem.is_none());
        let quorum_size = status.voters.len() / 2 + 1;
        ClusterStatus {
            id: self.membership.identity().cluster_id(),
            term: status.term,
            protocol: self.version(),
            last,
            committed: status.committed.map_or(0, |id| id.index),
            quorum: !status.is_leader() || status.quorum_contact,
            tolerated_failures: Some(status.voters.keys().filter(is_healthy).count().saturating_sub(quorum_size)),
            on_hold: self.catalog.is_on_hold(),
            members: members.collect(),
            differences: self.membership.differences(),
            problem: None,
        }
    }

    async fn probe_health(&self, member: u64, status: &Status) -> Health {
        let probed =
            if member == status.node { Ok(self.membership.report()) } else { self.membership.probe(member).await };
        let report = match probed {
            Ok(report) => report,
            Err(error) => return Health { problem: Some(error.to_string()), ..Health::default() },
        };
        let problem = match self.membership.identity().check(u32::MAX, report.cluster_id) {
            Err(incompatible) => incompatible.to_string(),
            Ok(()) if report.node != 0 && report.node != member => "a different node is at its address".to_owned(),
            Ok(()) if member != status.node && report.version < self.membership.identity().required_version() => {
                format!("it supports only protocol version {}: upgrade it", report.version)
            }
            Ok(()) => report.health_problem,
        };
        let reported = Some(problem).filter(|problem| !problem.is_empty());

        let resync = self.node.resyncs().remove(&member).map(Resync::from);
        let problem = match (&resync, reported) {
            (Some(resync), Some(reported)) => Some(format!("{resync}; {reported}")),
            (Some(resync), None) => Some(resync.to_string()),
            (None, reported) => reported.or_else(|| self.observed_problem(member, status)),
        };
        Health { problem, is_replica: report.is_replica, resync }
    }

    /// Returns what the other nodes see to be wrong with a member.
    fn observed_problem(&self, member: u64, status: &Status) -> Option<String> {
        if let Some(problem) = self.health.describe_problem_of(member) {
            return Some(problem);
        }

        let has_nothing = status.learners.contains_key(&member) && status.matched.get(&member) == Some(&None);
        has_nothing.then(|| "it has not confirmed any of the leader's data yet".to_owned())
    }
}
