//! The election timer. It tells openraft when to start a round of pre-votes, and openraft does the rest.
//!
//! A late pre-vote still counts in the next round, and an election is only replaced after another successful pre-vote.
//! So no timeout has to be longer than a round trip or a flush for an election to succeed.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::{Instant, Random};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::VoteRequest;
use openraft::{AsyncRuntime, RaftState, ServerState};

use super::Core;
use crate::elections::election_state::Schedule;
use crate::types::{NO_NODE, Types, Vote};

/// After the leader's loss, the voters start this far apart, the highest id first. Two candidates in one term do not
/// split the vote, because the higher id wins, but they cost one more flush.
const TURN_INTERVAL: Duration = Duration::from_millis(5);
/// After the leader's loss, the min time between two rounds. A round fails if the others have not noticed it yet.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(8);

impl<R: AsyncRuntime> Core<R> {
    /// Campaigns whenever this node has no leader, until consensus stops.
    pub(crate) async fn campaign(self: Arc<Self>) {
        let random = self.machine.shared.runtime.random.branch("elections");
        let mut timeout = self.draw_timeout(&random);
        let mut last_round = None;

        loop {
            let changed = self.elections.changed();
            match self.next_round(timeout, last_round) {
                None => changed.await,
                Some(due) if due > self.clock.now() => drop(self.clock.timeout_at(due, changed).await),
                Some(_) => {
                    if self.start_round().await.is_err() {
                        return;
                    }
                    last_round = Some(self.clock.now());
                    timeout = self.draw_timeout(&random);
                }
            }
        }
    }

    fn draw_timeout(&self, random: &Random) -> Duration {
        let spread = self.options.election_timeout_max.saturating_sub(self.options.election_timeout_min);
        let micros = u64::try_from(spread.as_micros()).unwrap_or(u64::MAX);
        self.options.election_timeout_min + Duration::from_micros(random.below(micros.max(1)))
    }

    /// Returns when the next round of pre-votes is due, if at all.
    fn next_round(&self, timeout: Duration, last_round: Option<Instant>) -> Option<Instant> {
        let after_last = |interval: Duration| last_round.map_or(Instant::default(), |last| last + interval);
        match self.elections.schedule(timeout) {
            Schedule::Wait => None,
            Schedule::Now => Some(Instant::default()),
            Schedule::At(due) => Some(due.max(after_last(timeout))),
            Schedule::AfterLoss(lost_at) => {
                let waited = last_round.unwrap_or_default().since(lost_at);
                let interval = (waited / 4).min(timeout).max(MIN_ROUND_INTERVAL);
                Some((lost_at + TURN_INTERVAL * self.turn()).max(after_last(interval)))
            }
        }
    }

    /// Returns how many of the voters that survived the leader have a higher id than this node.
    fn turn(&self) -> u32 {
        let leader = self.elections.vote().leader_id.node_id;
        let membership = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let higher = membership.membership().voter_ids().filter(|id| *id > self.options.node && *id != leader);
        u32::try_from(higher.count()).unwrap_or(u32::MAX)
    }

    /// Starts a round of pre-votes, if this node may lead.
    async fn start_round(&self) -> Result<(), Fatal<Types<R>>> {
        let shared = &self.machine.shared;
        // This waits while openraft is blocked, so that rounds do not pile up.
        let read = |state: &RaftState<Types<R>>| (state.server_state, Arc::clone(state.membership_state.effective()));
        let (role, membership) = self.raft.with_raft_state(read).await?;
        let Some(vote) = self.elections.vote_if_free() else { return Ok(()) };
        if !self.candidacy.is_eligible(shared.log.state().last) {
            return Ok(());
        }

        // After a failed transfer, openraft stays a leader that sends nothing and cannot campaign. If it has the longest
        // log, no other node can win either. The next round comes a lease later, so the others still go first.
        if role == ServerState::Leader && self.elections.has_resigned(vote) {
            return self.spend_vote(vote.leader_id.term + 1).await.map(drop);
        }

        if shared.leaders.last_contact().is_some() {
            self.term_skip.cancel();
        }
        self.end_lease().await?;

        match self.term_skip.due(self.options.node, vote, membership.membership().get_joint_config()) {
            Some(term) => self.elect_after(term).await,
            None => self.raft.trigger().elect(true).await,
        }
    }

    /// Skips to `term`, and starts an election in the next term.
    async fn elect_after(&self, term: u64) -> Result<(), Fatal<Types<R>>> {
        let blank = self.spend_vote(term).await?;

        // Another candidate may have come first.
        if self.elections.vote() == blank { self.raft.trigger().elect(false).await } else { Ok(()) }
    }

    /// Votes in `term` for a candidate that does not exist, and returns that vote. It is below every other vote of the
    /// term, so it deposes no leader of that term.
    async fn spend_vote(&self, term: u64) -> Result<Vote, Fatal<Types<R>>> {
        let blank = Vote::new(term, NO_NODE);
        self.raft.vote(VoteRequest::new(blank, self.last_id())).await.map_err(|error| error.unwrap_fatal())?;

        Ok(blank)
    }
}
