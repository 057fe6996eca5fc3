//! Membership changes at the leader: admitting, moving, replacing and removing nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kubemq_raft::{Member, PeerError, Status};

use super::{Incompatible, JoinRequest, Membership, Report, Stage};

/// How long an operator's change waits for the previous one to finish.
const CHANGE_LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a removal waits for a remaining voter to reach the end of the log, and how often it checks meanwhile.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a membership change was not made, or not completed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ChangeError {
    /// Another change is in progress.
    #[error("another membership change is still in progress: check `kubemq cluster status` and try again")]
    Busy,
    /// The node to add does not respond.
    #[error(transparent)]
    Unreachable(#[from] PeerError),
    /// The node to add cannot work with this cluster.
    #[error("the node at {0} cannot be added: {1}")]
    Incompatible(String, Incompatible),
    /// The node to add has data from elsewhere.
    #[error("the node at {0} is a member of another cluster, or was removed from this one: empty its data directory")]
    NotEmpty(String),
    /// The node to move still responds at its old address.
    #[error("the member at {old} is still running, so it is not moved to {new}")]
    StillRunning {
        /// Its stored address.
        old: String,
        /// The address of the node that claims to be it.
        new: String,
    },
    /// The node to add has the name of a member that still responds.
    #[error("a member called {name} is still running at {address}: stop it first, or give the new node another name")]
    NameInUse {
        /// The name.
        name: String,
        /// The member's address.
        address: String,
    },
    /// The node to remove is the only voter.
    #[error("cannot remove the last voter")]
    LastVoter,
    /// The removal would stop all writes.
    #[error("too few of the remaining nodes are up and have the log: the cluster would lose its quorum")]
    NoQuorumLeft,
    /// Raft rejected the change, or did not complete it in time.
    #[error(transparent)]
    Raft(#[from] kubemq_raft::Error),
}

impl Membership {
    /// Handles a node's own request to join, or to have its address or role changed. The node repeats the request until
    /// it has taken effect, so it is ignored while this node does not lead or another change is in progress.
    ///
    /// # Errors
    ///
    /// [`ChangeError`] if the node must not join, or the change was not completed.
    pub fn admit(&self, request: JoinRequest) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let JoinRequest { node, address, is_replica } = request;
            let status = self.status();
            let same_role = if is_replica { &status.learners } else { &status.voters };
            if same_role.get(&node).is_some_and(|member| member.address == address) {
                self.0.routes.found(node, &address, &address);
                return Ok(());
            }
            if !status.is_leader() || !self.is_cleared() {
                return Ok(());
            }
            let Ok(_guard) = self.0.change_lock.try_lock() else { return Ok(()) };
            let report = self.0.discovery.probe(&address).await?;
            if report.node != node {
                return Err(
                    PeerError::Unreachable(format!("{address} leads to another node than the one that asked")).into()
                );
            }
            // An unknown node with a log may join only if its join was interrupted. It has never served in that case.
            let was_interrupted = report.cluster_id.is_none()
                && !report.members.is_empty()
                && (!report.lists(node) || status.members().any(|(id, _)| report.lists(id)));
            if status.member(node).is_none() && report.is_member && !was_interrupted {
                return Err(ChangeError::NotEmpty(address));
            }
            self.add_member(address, &report, None).await
        })
    }

    /// Adds the node at an address for an operator, optionally replacing a member. The node must be empty or have been
    /// a member of this cluster. Returns false if it is one already, so that nothing changes.
    ///
    /// # Errors
    ///
    /// [`ChangeError`] if the node must not join, or the change was not completed.
    pub fn add(&self, address: String, replaces: Option<u64>) -> BoxFuture<'_, Result<bool, ChangeError>> {
        Box::pin(async move {
            let report = self.0.discovery.probe(&address).await?;
            let is_former_member = report.cluster_id.is_some() && report.cluster_id == self.0.identity.cluster_id();
            let is_known = self.status().member(report.node).is_some() || is_former_member;
            if report.is_member && !is_known {
                return Err(ChangeError::NotEmpty(address));
            }
            let _guard = self.lock().await?;
            let status = self.status();
            let same_role = if report.is_replica { &status.learners } else { &status.voters };
            let was_member = same_role.get(&report.node).is_some_and(|member| member.address == address);

            self.add_member(address, &report, replaces).await?;
            Ok(!was_member || replaces.is_some())
        })
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// [`ChangeError`] if the removal is unsafe, or was not completed.
    pub async fn remove(&self, member: u64) -> Result<(), ChangeError> {
        let _guard = self.lock().await?;
        let raft = &self.0.raft;
        let status = self.status();
        if status.learners.contains_key(&member) {
            return Ok(raft.remove_learners(BTreeSet::from([member])).await?);
        }
        Ok(raft.change_voters(self.voters_without(member).await?, false).await?)
    }

    /// Returns the voters that would remain after a removal.
    ///
    /// # Errors
    ///
    /// [`ChangeError`] if the removal is unsafe.
    pub async fn voters_without(&self, leaving: u64) -> Result<BTreeSet<u64>, ChangeError> {
        let status = self.status();
        let voters: BTreeSet<u64> = status.voters.keys().copied().filter(|id| *id != leaving).collect();
        if voters.is_empty() {
            return Err(ChangeError::LastVoter);
        }
        let health = self.0.node_status.health();
        let is_up = async |id: u64| {
            let is_healthy = |report: Report| report.node == id && report.health_problem.is_empty();
            // Only the leader sees that a node lags. Writes would wait until it has caught up.
            let keeps_up = health.problem_of(id).is_none();
            // A node's replication progress does not prove that it is still up, and a new leader does not know it yet.
            id == status.node
                || (keeps_up && self.probe(id).await.is_ok_and(is_healthy) && self.reaches(id, status.last).await)
        };
        let up = join_all(voters.iter().map(|id| is_up(*id))).await.into_iter().filter(|is_up| *is_up).count();
        if up <= voters.len() / 2 { Err(ChangeError::NoQuorumLeft) } else { Ok(voters) }
    }

    /// Returns whether a member stores the log up to `end` soon. Its health shows a lag only once that has lasted.
    async fn reaches(&self, member: u64, end: Option<u64>) -> bool {
        let clock = &self.0.clock;
        let deadline = clock.now() + CATCH_UP_TIMEOUT;
        while self.status().matched.get(&member).copied().flatten() < end {
            if clock.now() >= deadline {
                return false;
            }
            clock.sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        true
    }

    /// Waits until no other membership change is in progress.
    async fn lock(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, ChangeError> {
        let locking = self.0.change_lock.lock();
        self.0.clock.timeout(CHANGE_LOCK_TIMEOUT, locking).await.map_err(|_| ChangeError::Busy)
    }

    /// Adds or moves the node that sent `report`. It catches up on most of the log as a learner before it becomes a
    /// voter, unless it is a replica.
    async fn add_member(&self, address: String, report: &Report, replaces: Option<u64>) -> Result<(), ChangeError> {
        let raft = &self.0.raft;
        let status = self.status();
        let Report { node, is_replica, .. } = *report;
        if let Err(incompatible) = self.0.identity.check(report.version, report.cluster_id) {
            return Err(ChangeError::Incompatible(address, incompatible));
        }
        let member = Member { address };
        if let Some(known) = status.member(node).filter(|known| **known != member) {
            self.check_move(&known.address, &member.address, report).await?;
            tracing::info!(node = report.name, from = known.address, to = member.address, "a member has a new address");
            return Ok(raft.set_member_address(node, member).await?);
        }
        let same_role = if is_replica { &status.learners } else { &status.voters };
        if same_role.contains_key(&node) && replaces.is_none() {
            return Ok(());
        }
        let mut replaced = self.predecessors(&status, &member, report).await;
        replaced.extend(replaces);
        if status.member(node).is_none() {
            self.check_name(&status, &report.name, &replaced)?;
        }

        let replaced_names: Vec<String> = replaced.iter().map(|id| self.0.links.name_of(*id)).collect();
        tracing::info!(
            node = report.name,
            address = member.address,
            is_replica,
            replaced = replaced_names.join(", "),
            "adding a node to the cluster"
        );
        raft.add_learner(node, member, true).await?;
        let before: BTreeSet<u64> = raft.status().voters.into_keys().collect();
        let mut voters: BTreeSet<u64> = before.difference(&replaced).copied().collect();
        if is_replica {
            voters.remove(&node);
        } else {
            voters.insert(node);
        }
        if voters != before {
            // A voter that becomes a replica stays in the cluster as a learner.
            raft.change_voters(voters, is_replica).await?;
        }
        let stale: BTreeSet<u64> = raft.status().learners.into_keys().filter(|id| replaced.contains(id)).collect();
        if stale.is_empty() { Ok(()) } else { Ok(raft.remove_learners(stale).await?) }
    }

    /// Fails if a member that stays has this name.
    fn check_name(&self, status: &Status, name: &str, replaced: &BTreeSet<u64>) -> Result<(), ChangeError> {
        let names = self.names();
        let is_namesake = |id: &u64| !replaced.contains(id) && names.get(id).is_some_and(|own| own == name);
        match status.members().find(|(id, _)| is_namesake(id)) {
            Some((_, member)) => Err(ChangeError::NameInUse { name: name.to_owned(), address: member.address.clone() }),
            None => Ok(()),
        }
    }

    /// Fails if another process than the one that sent `report` responds as the same member at the `old` address.
    async fn check_move(&self, old: &str, new: &str, report: &Report) -> Result<(), ChangeError> {
        let at_old = if self.0.routes.may_dial(old) { self.0.discovery.probe(old).await.ok() } else { None };
        let is_twin =
            |other: Report| other.node == report.node && (other.process != report.process || other.process == 0);
        if report.stage != Stage::Cleared || at_old.is_some_and(is_twin) {
            return Err(ChangeError::StillRunning { old: old.to_owned(), new: new.to_owned() });
        }
        Ok(())
    }

    /// Returns the members whose place a new node takes: those with its address or its name that are no longer there.
    async fn predecessors(&self, status: &Status, member: &Member, report: &Report) -> BTreeSet<u64> {
        let names = self.names();
        let mut gone = BTreeSet::new();
        for (id, known) in status.members().filter(|(id, _)| ![report.node, status.node].contains(id)) {
            let is_namesake = names.get(&id) == Some(&report.name);
            if (known == member || is_namesake) && !self.probe(id).await.is_ok_and(|other| other.node == id) {
                gone.insert(id);
            }
        }
        gone
    }
}
