//! The loop that probes a node's peers and carries out what [`decide`](super::decide) concludes.
//!
//! A member that hears from its leader probes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_raft::{Error, Member, Status};
use kubemq_runtime::{Clock, Instant, chain};

use super::decide::{Decision, Situation};
use super::startup::{MIN_LEADER_TENURE, RETRY_INTERVAL};
use super::survey::Survey;
use super::{Contents, JoinRequest, Membership, Report, Stage, Standing, Verdict};

/// How long a member may hear nothing from a leader before it asks its peers. Also how often it checks that.
const LEADER_SILENCE: Duration = Duration::from_secs(1);
/// How long a formerly standalone node with data waits for peers that may hold data too.
const FOUNDING_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long a node without data listens before it founds a cluster. A node with data that is not listed here, such as a
/// recovered replica, calls within that time.
const FOUNDING_DELAY: Duration = Duration::from_millis(500);
/// How long a node that refuses to run still responds to probes, so that its peers reach the same conclusion.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The interval between probes of a node that expects no change: one that was removed, or that is meant to be alone.
const SLOW_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node waits for the same reason before that is logged as a warning.
const WARNING_DELAY: Duration = Duration::from_secs(5);
/// How long a voter may be silent before the leader warns.
const VOTER_SILENCE: Duration = Duration::from_secs(10);
/// How long a node that is the only member may take to apply its log.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(600);

impl Membership {
    /// Makes this node a member and keeps it one. Returns only if the node cannot continue on its data directory; the
    /// caller must then stop it. The node serves no clients until this is polled.
    pub fn supervise(&self) -> BoxFuture<'_, Verdict> {
        Box::pin(async move {
            let mut supervisor = Supervisor {
                membership: self,
                clock: &self.0.clock,
                started: self.0.clock.now(),
                was_admitted: false,
                waiting: None,
                resyncing_since: None,
                leading_since: None,
                silent_voters: BTreeSet::new(),
            };
            if let Some(verdict) = supervisor.check_directory().await {
                return verdict;
            }
            self.update(|standing| *standing = Standing::default());
            supervisor.stay_member().await
        })
    }

    /// Waits until the log lists this node under its configured address and role.
    pub async fn joined(&self) {
        self.0.raft.watch().wait_for(|status| self.has_joined(status)).await.ok();
    }

    fn has_joined(&self, status: &Status) -> bool {
        let topology = &self.0.topology;
        let same_role = if topology.is_replica { &status.learners } else { &status.voters };
        // A joint configuration may still be lost if its leader fails.
        !status.is_joint && same_role.get(&status.node).is_some_and(|own| own.address == topology.address())
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Standing)) {
        self.0.standing.send_if_modified(|standing| {
            let before = standing.clone();
            change(standing);
            *standing != before
        });
    }

    /// Probes the configured nodes and the stored members. A node without data also probes those that have called it.
    async fn survey(&self, situation: &Situation<'_>) -> Survey {
        let status = self.status();
        let topology = &self.0.topology;
        let stored = status.members().map(|(_, member)| member.address.as_str());
        let listed = topology.others().map(|(_, address)| address);
        let mut addresses: BTreeSet<String> = stored.chain(listed).map(str::to_owned).collect();
        if situation.prefers_to_join() {
            addresses.extend(self.0.callers.lock().iter().cloned());
        }
        let may_dial = |address: &str| address != topology.address() && self.0.routes.may_dial(address);
        // A member leaves other clusters alone, even if a peer runs on the directory of one.
        let is_relevant = |report: &Report| situation.is_alone() || situation.is_related(report);
        let mut survey = Survey::take(&*self.0.discovery, addresses, may_dial, is_relevant).await;
        // Another spelling of this node's address reaches this very process.
        survey.0.retain(|_, outcome| !outcome.as_ref().is_ok_and(|report| report.process == self.0.identity.process()));
        survey
    }
}

/// Returns how long a node that has run for `elapsed` waits until its next survey. One survey falls on the end of
/// [`FOUNDING_DELAY`], so that a new cluster does not wait longer than that.
fn retry_interval_after(elapsed: Duration) -> Duration {
    let left = FOUNDING_DELAY.saturating_sub(elapsed);
    if left.is_zero() { RETRY_INTERVAL } else { left.min(RETRY_INTERVAL) }
}

struct Supervisor<'a> {
    membership: &'a Membership,
    clock: &'a Clock,
    started: Instant,
    /// Whether this process has been a full member.
    was_admitted: bool,
    waiting: Option<Waiting>,
    /// Since when every survey has concluded that this node must resync.
    resyncing_since: Option<Instant>,
    leading_since: Option<Instant>,
    /// The voters that the last warning named.
    silent_voters: BTreeSet<u64>,
}

/// Why and since when a node is waiting.
struct Waiting {
    reason: String,
    since: Instant,
    has_warned: bool,
}

impl<'a> Supervisor<'a> {
    fn situation(&self) -> Situation<'a> {
        let membership = self.membership;
        let own = membership.report();
        Situation {
            topology: &membership.0.topology,
            has_joined: membership.has_joined(&membership.status()),
            // A node records the cluster id only once it has served as a member.
            was_admitted: self.was_admitted || own.cluster_id.is_some(),
            mismatches: membership.0.raft.mismatches(),
            own,
        }
    }

    /// Checks that the data directory fits the peers, before the node takes part in consensus.
    async fn check_directory(&mut self) -> Option<Verdict> {
        let membership = self.membership;
        let situation = self.situation();
        let topology = &membership.0.topology;
        let routes = &membership.0.routes;
        // An empty node keeps the list of old addresses: after a resync it replays memberships that name them.
        let stored = situation.stored_address()?;
        if situation.is_alone() {
            // A killed node does not know which of its entries are committed until it has elected itself.
            if let Err(error) = membership.0.raft.start_standalone(REPLAY_TIMEOUT).await {
                tracing::error!(error = %chain(&error), "could not apply the log");
                membership.0.tasks.fail("membership");
                return std::future::pending().await;
            }
            if stored.is_empty() {
                let stage = Stage::Founding(membership.0.shared_state.read(Contents::of));
                membership.update(|standing| standing.stage = stage);
            } else if stored != topology.address() {
                self.warn_about_copy();
            }
        } else if stored == topology.address() {
            return None;
        } else {
            let others = situation.own.members.iter().filter(|(id, _)| *id != situation.own.node);
            if others.map(|(_, address)| address).all(|address| topology.name_at(address).is_none()) {
                tracing::info!(
                    stored,
                    "all configured addresses differ from the stored ones, which will not be dialed"
                );
                self.warn_about_copy();
                let old = situation.own.members.iter().map(|(_, address)| address.clone());
                routes.set_old(old.filter(|address| topology.name_at(address).is_none()).collect());
            }
        }
        let started = self.clock.now();
        loop {
            let survey = membership.survey(&self.situation()).await;
            let situation = self.situation();
            let decision = if situation.is_alone() {
                situation.when_alone(&survey, self.clock.now().since(started) >= FOUNDING_GRACE_PERIOD)
            } else {
                situation.when_moved(&survey, stored)
            };
            let is_cleared = decision == Decision::Proceed && (!situation.prefers_to_join() || self.may_found());
            let verdict = self.carry_out(decision).await;
            if is_cleared || verdict.is_some() {
                return verdict;
            }
            self.clock.sleep(self.retry_interval()).await;
        }
    }

    fn retry_interval(&self) -> Duration {
        retry_interval_after(self.clock.now().since(self.started))
    }

    fn may_found(&self) -> bool {
        self.clock.now().since(self.started) >= FOUNDING_DELAY
    }

    fn warn_about_copy(&self) {
        if !self.membership.0.catalog.is_on_hold() {
            tracing::warn!(
                "this cluster has moved, or is a copy. A copy's bindings and schedules repeat the work of the \
                 original, and take messages from its sources: if this is a copy, stop it and start it with --hold"
            );
        }
    }

    async fn stay_member(&mut self) -> Verdict {
        let membership = self.membership;
        let raft = &membership.0.raft;
        let routes = &membership.0.routes;
        let mut changes = raft.watch();
        loop {
            if let Err(error) = routes.save().await {
                tracing::warn!(error = %chain(&error), "could not record which addresses must not be dialed");
            }
            let status = raft.status();
            let situation = self.situation();
            let has_leader = status.quorum_contact || raft.heard_from_leader_within(raft.stretch(LEADER_SILENCE));
            self.was_admitted |= has_leader && situation.has_joined;
            self.warn_about_silent_voters(&status);
            // A leader that has moved may have been replaced without knowing: its successor dials the old address.
            let topology = &membership.0.topology;
            // A recovered replica stays the leader until it has found a voter.
            let needs_voter = situation.is_alone() && situation.stored_address() == Some(topology.address());
            let (decision, interval) = if status.quorum_contact && !situation.has_joined && !needs_voter {
                (self.correct_own_entry(&status).await, RETRY_INTERVAL)
            } else if has_leader && situation.has_joined && !situation.is_alone() {
                (Decision::Proceed, LEADER_SILENCE)
            } else {
                let decision = self.consult_peers().await;
                // Empty peers that do not list this node learn of it only from its probes.
                let expects_peers = situation.is_alone() && topology.others().next().is_some();
                let is_working = decision == Decision::Proceed && has_leader;
                let is_steady = decision == Decision::Removed || (is_working && !expects_peers);
                (decision, if is_steady { SLOW_INTERVAL } else { self.retry_interval() })
            };
            if let Some(verdict) = self.carry_out(decision).await {
                return verdict;
            }
            let has_joined = situation.has_joined;
            if let Ok(Err(_)) =
                self.clock.timeout(interval, changes.wait_for(|now| !has_joined && membership.has_joined(now))).await
            {
                // Raft has stopped, which ends the node.
                return std::future::pending().await;
            }
        }
    }

    /// Makes the log list this leader under its configured address and role.
    async fn correct_own_entry(&self, status: &Status) -> Decision {
        let raft = &self.membership.0.raft;
        let topology = &self.membership.0.topology;
        let result = match status.member(status.node) {
            Some(own) if own.address != topology.address() => {
                raft.set_member_address(status.node, Member { address: topology.address().to_owned() }).await
            }
            Some(_) if topology.is_replica => raft.step_down(None).await,
            // A membership change is in progress.
            _ => Ok(()),
        };
        result.map_or_else(|error| Decision::Wait(error.to_string()), |()| Decision::Proceed)
    }

    /// Probes the peers, notes where members were found, and decides.
    async fn consult_peers(&self) -> Decision {
        let survey = self.membership.survey(&self.situation()).await;
        let situation = self.situation();
        if !situation.own.is_member && situation.mismatches.is_empty() {
            return situation.when_empty(&survey);
        }
        for (id, stored) in &situation.own.members {
            let is_it =
                |report: &&Report| report.node == *id && report.stage == Stage::Cleared && situation.is_related(report);
            let at_stored = survey.at(stored).filter(is_it).map(|_| stored.as_str());
            if let Some(found) = at_stored.or_else(|| Some(survey.reports().find(|(_, report)| is_it(report))?.0)) {
                self.membership.0.routes.found(*id, stored, found);
            }
        }
        situation.when_member(&survey)
    }

    /// Carries out a decision. Returns the verdict once it is final.
    async fn carry_out(&mut self, decision: Decision) -> Option<Verdict> {
        let membership = self.membership;
        let now = self.clock.now();
        let raft = &membership.0.raft;
        let topology = &membership.0.topology;
        let resyncing_since = self.resyncing_since.take().unwrap_or(now);
        membership.update(|standing| standing.is_joining = matches!(decision, Decision::Join(_)));

        let reason = match decision {
            Decision::Stop(verdict @ Verdict::Refuse(_)) => {
                self.clock.sleep(REFUSAL_DELAY).await;
                return Some(verdict);
            }
            Decision::Stop(verdict) => {
                self.resyncing_since = Some(resyncing_since);
                return (now.since(resyncing_since) >= MIN_LEADER_TENURE).then_some(verdict);
            }
            Decision::Removed => {
                self.set_removed();
                return None;
            }
            Decision::Wait(reason) => {
                self.wait(reason);
                return None;
            }
            Decision::Proceed => None,
            Decision::Join(leader) => {
                let node = membership.0.node;
                let address = topology.address().to_owned();
                let request = JoinRequest { node, address, is_replica: topology.is_replica };
                let ignored = || format!("the leader at {leader} has not added this node yet; its log says why");
                let failure = membership.0.discovery.request_join(&leader, request).await.err();
                failure.map(|error| error.to_string()).or_else(|| (!membership.report().is_member).then(ignored))
            }
            Decision::Form(_) if !self.may_found() => None,
            Decision::Form(members) => match raft.initialize(members).await {
                Ok(()) | Err(Error::AlreadyFormed) => None,
                Err(error) => Some(error.to_string()),
            },
        };
        membership.update(|standing| (standing.is_removed, standing.problem) = (false, None));
        match reason {
            Some(reason) => self.wait(reason),
            None => self.waiting = None,
        }
        None
    }

    fn set_removed(&self) {
        let problem = format!(
            "this node was removed from its cluster and serves no clients; stop it, or add it again with `kubemq \
             cluster add {}`",
            self.membership.0.topology.address()
        );
        self.membership.update(|standing| {
            if !std::mem::replace(&mut standing.is_removed, true) {
                tracing::warn!("{problem}");
            }
            standing.problem = Some(problem);
        });
    }

    /// Logs why the node waits: at once if it has not served yet, and as a warning if the reason persists.
    fn wait(&mut self, reason: String) {
        if self.membership.0.standing.borrow().is_removed {
            return;
        }
        let now = self.clock.now();
        let waiting = match self.waiting.take().filter(|waiting| waiting.reason == reason) {
            Some(waiting) => waiting,
            None => {
                if !self.was_admitted {
                    tracing::info!("waiting for the cluster: {reason}");
                }
                self.membership.update(|standing| standing.problem = Some(reason.clone()));
                Waiting { reason, since: now, has_warned: false }
            }
        };
        let waiting = self.waiting.insert(waiting);
        if now.since(waiting.since) >= WARNING_DELAY && !std::mem::replace(&mut waiting.has_warned, true) {
            tracing::warn!("still waiting for the cluster: {}", waiting.reason);
        }
    }

    /// On the leader, warns when a voter has been silent for a while, and says how many more may fail.
    fn warn_about_silent_voters(&mut self, status: &Status) {
        let now = self.clock.now();
        self.leading_since = status.is_leader().then(|| self.leading_since.unwrap_or(now));
        if self.leading_since.is_none_or(|since| now.since(since) < VOTER_SILENCE) {
            return;
        }
        let raft = &self.membership.0.raft;
        let others = status.voters.keys().copied().filter(|id| *id != status.node);
        let silent: BTreeSet<u64> = others.filter(|id| !raft.responded_within(*id, VOTER_SILENCE)).collect();
        if !silent.is_subset(&self.silent_voters) {
            let names = self.membership.names();
            let name = |id: &u64| names.get(id).or(status.member(*id).map(|member| &member.address)).cloned();
            tracing::warn!(
                nodes = silent.iter().filter_map(name).collect::<Vec<_>>().join(", "),
                tolerated_failures = status.tolerated_failures(|id| !silent.contains(&id)),
                "voters do not respond; restart them, or remove them with `kubemq cluster remove`"
            );
        }
        self.silent_voters = silent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survey_falls_on_the_end_of_the_founding_delay() {
        let mut elapsed = Duration::ZERO;
        while elapsed < FOUNDING_DELAY {
            elapsed += retry_interval_after(elapsed);
        }
        assert_eq!(elapsed, FOUNDING_DELAY);
        assert_eq!(retry_interval_after(elapsed), RETRY_INTERVAL);
    }
}
