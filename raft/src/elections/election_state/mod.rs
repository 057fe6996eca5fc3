//! What this node has promised to leaders and candidates, and when it may campaign.
//!
//! openraft's lease and election timeout are fixed, and they keep running while it waits for the disk. This state times
//! both instead. It is in memory, and every request passes it before openraft:
//!
//! - A node that accepts a leader's request promises to vote for nobody else during a lease. A leader that holds such
//!   promises from a majority knows that there is no other leader.
//! - A node campaigns an election timeout after its promise has ended. The time that it spends saving a vote does not
//!   count, and the timeout doubles with each election that produces no leader. There is no timeout if the leader
//!   has exited or is cut off.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use crate::options::MAX_LEASE_FACTOR;
use crate::types::{NO_NODE, Vote};

/// The election timeout doubles at most this many times.
pub const MAX_TIMEOUT_DOUBLINGS: u32 = 3;
/// How long a new leader sends heartbeats while it is still saving its vote. After that its disk hangs, and the other
/// nodes must elect another leader.
const MAX_VOTE_SAVE: Duration = Duration::from_secs(10);
/// How much longer than a lease the other nodes wait for a successor, which must save its vote before it requests theirs.
const SUCCESSOR_VOTE_SAVE: Duration = Duration::from_secs(2);

/// This node's vote, its promises and its election timer. Clones share their state.
#[derive(Clone)]
pub(crate) struct ElectionState(Arc<Inner>);

struct Inner {
    node: u64,
    /// The configured lease. A leader may request a longer one.
    min_lease: Duration,
    clock: Clock,
    state: Mutex<State>,
    /// Notified of every change except the renewal of a promise.
    changed: Notify,
}

struct State {
    /// The highest vote that this node has accepted. It may not be on disk yet.
    vote: Vote,
    /// This node votes for no candidate until then.
    promised_until: Instant,
    /// The leader that has this promise, if only the previous process can have made it.
    promised_before_start: Option<u64>,
    /// The length of the leases that are in use now.
    lease: Duration,
    /// Requests under `vote` renew no promise until then: they were sent before their leader exited or handed over.
    revoked_until: Instant,
    /// When this node saw the leader of `vote` exit.
    exited_at: Option<Instant>,
    /// Whether the network has cut the leader of `vote` off since it last renewed the promise.
    is_leader_cut_off: bool,
    /// When this node won the election for `vote`, unless it has resigned since.
    won_at: Option<Instant>,
    /// The votes that candidates have requested and openraft has not decided yet.
    undecided: Vec<Vote>,
    /// Whether a vote is being written to disk. openraft does nothing else meanwhile.
    is_saving: bool,
    /// The election timeout starts no earlier than this.
    quiet_from: Instant,
    /// The elections that this node took part in since it last had a leader.
    elections: u32,
    /// Whether a campaign was requested ahead of the timeout.
    is_requested: bool,
}

/// Why a leader's request was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAccepted {
    /// This node has accepted a higher vote.
    Deposed(Vote),
    /// This node is about to vote in a later election, or saw the leader exit.
    Electing,
}

/// When this node should campaign next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// Not before the state changes: this node leads, or is voting.
    Wait,
    /// At once, on request.
    Now,
    /// Without a timeout, because the leader's process exited at that time, or the lease of a leader that is cut off
    /// ends then.
    AfterLoss(Instant),
    /// When the election timeout ends.
    At(Instant),
}

/// Marks a step of an election as in progress until it is dropped.
#[must_use]
pub(crate) struct InProgress {
    elections: ElectionState,
    step: Step,
}

enum Step {
    Deciding(Vote),
    Saving,
}

impl State {
    fn check_invariants(&self, node: u64) {
        let has_won = self.vote.committed && self.vote.leader_id.node_id == node;
        debug_assert!(has_won || self.won_at.is_none(), "a node leads only with its own committed vote");

        // Either of these skips the election timeout, which a failed election needs.
        let has_lost_leader = self.exited_at.is_some() || self.is_leader_cut_off;
        debug_assert!(self.vote.committed || !has_lost_leader, "the loss of a leader outlived its vote");
    }

    /// Accepts `vote` if it is higher than the current one. Returns whether it was.
    fn raise(&mut self, vote: Vote) -> bool {
        let is_higher = vote > self.vote;
        if is_higher {
            self.vote = vote;
            // A vote that no quorum has granted does not end the old leader's lease.
            if vote.committed {
                self.promised_until = Instant::default();
                self.promised_before_start = None;
            }
            self.revoked_until = Instant::default();
            self.exited_at = None;
            self.is_leader_cut_off = false;
            self.won_at = None;

            let is_election = !vote.committed && vote.leader_id.node_id != NO_NODE;
            self.elections = self.elections.saturating_add(u32::from(is_election));
        }
        is_higher
    }

    /// Returns whether this node may be about to accept a vote above `vote`.
    fn may_leave(&self, vote: Vote) -> bool {
        self.undecided.iter().any(|requested| *requested > vote)
    }

    /// Returns whether a promise forbids supporting `vote`. After a restart of all nodes, the former leader need not wait
    /// for its own lease to end.
    fn is_promised_against(&self, vote: Vote, now: Instant) -> bool {
        now < self.promised_until && self.promised_before_start != Some(vote.leader_id.node_id)
    }

    fn is_voting(&self) -> bool {
        self.is_saving || !self.undecided.is_empty()
    }
}

impl ElectionState {
    /// Creates the state of `node`, which starts with the `stored` vote.
    pub(crate) fn new(node: u64, stored: Vote, min_lease: Duration, clock: Clock) -> Self {
        let now = clock.now();
        // The previous process may have promised the longest lease just before it exited.
        let was_following = stored.committed && stored.leader_id.node_id != node;
        let promised_until = if was_following { now + min_lease * MAX_LEASE_FACTOR } else { Instant::default() };

        let state = State {
            vote: stored,
            promised_until,
            promised_before_start: was_following.then_some(stored.leader_id.node_id),
            lease: min_lease,
            revoked_until: Instant::default(),
            exited_at: None,
            is_leader_cut_off: false,
            won_at: None,
            undecided: Vec::new(),
            is_saving: false,
            quiet_from: now,
            elections: 0,
            is_requested: false,
        };
        Self(Arc::new(Inner { node, min_lease, clock, state: Mutex::new(state), changed: Notify::new() }))
    }

    /// Returns a future that completes at the next change after this call, other than the renewal of a promise.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + Send + '_ {
        self.0.changed.notified()
    }

    fn update<T>(&self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let mut state = self.0.state.lock();
        let previous_vote = state.vote;
        let result = change(&mut state, self.0.clock.now());

        debug_assert!(state.vote >= previous_vote, "a vote was taken back");
        state.check_invariants(self.0.node);
        drop(state);

        self.0.changed.notify_waiters();
        result
    }

    fn in_progress(&self, step: Step) -> InProgress {
        InProgress { elections: self.clone(), step }
    }

    /// Returns the highest vote that this node has accepted.
    pub(crate) fn vote(&self) -> Vote {
        self.0.state.lock().vote
    }

    /// Records that openraft is writing `vote` to disk.
    pub(crate) fn begin_save(&self, vote: Vote) -> InProgress {
        self.update(|state, _| {
            debug_assert!(!state.is_saving, "openraft saves one vote at a time");
            state.raise(vote);
            state.is_saving = true;
        });
        if vote.committed && vote.leader_id.node_id == self.0.node {
            self.record_win(vote);
        }
        self.in_progress(Step::Saving)
    }

    /// Records that this node leads with `vote`. It supports no candidate while its first heartbeats are in transit.
    fn record_win(&self, vote: Vote) {
        self.update(|state, now| {
            if state.vote == vote {
                state.won_at = Some(now);
                state.promised_until = now + self.0.min_lease;
                state.elections = 0;
            }
        });
    }

    /// Returns the vote with which this node has won, while openraft is still writing it to a disk that does not hang.
    pub(crate) fn unsaved_win(&self) -> Option<Vote> {
        let state = self.0.state.lock();
        (state.is_saving && self.0.clock.now().since(state.won_at?) < MAX_VOTE_SAVE).then_some(state.vote)
    }

    /// Returns whether this node leads, and won its election less than `period` ago.
    pub(crate) fn won_within(&self, period: Duration) -> bool {
        self.0.state.lock().won_at.is_some_and(|at| self.0.clock.now().since(at) < period)
    }

    /// Returns whether this node won with `vote`, and has neither resigned nor begun to vote for another node.
    pub(crate) fn leads_with(&self, vote: Vote) -> bool {
        let state = self.0.state.lock();
        state.vote == vote && state.won_at.is_some() && !state.may_leave(vote)
    }

    /// Gives up leadership for the rest of the term, if this node leads with `vote`.
    pub(crate) fn resign(&self, vote: Vote) {
        self.update(|state, now| {
            if state.vote == vote && state.won_at.take().is_some() {
                state.promised_until = Instant::default();
                state.quiet_from = now + self.0.min_lease + SUCCESSOR_VOTE_SAVE;
            }
        });
    }

    /// Returns whether this node won with `vote`, and no longer leads with it.
    pub(crate) fn has_resigned(&self, vote: Vote) -> bool {
        let state = self.0.state.lock();
        state.vote == vote && vote.committed && vote.leader_id.node_id == self.0.node && state.won_at.is_none()
    }

    /// Accepts a request from the leader with `vote`, and promises the `lease` that it asks for.
    pub(crate) fn accept_leader(&self, vote: Vote, lease: Option<Duration>) -> Result<(), NotAccepted> {
        let mut state = self.0.state.lock();
        let now = self.0.clock.now();
        if vote < state.vote {
            return Err(NotAccepted::Deposed(state.vote));
        }
        if state.may_leave(vote) {
            return Err(NotAccepted::Electing);
        }

        let is_new = state.raise(vote);
        if now < state.revoked_until {
            // Late entries from a leader that has exited would change the logs that the candidates have just compared.
            return if state.exited_at.is_some() { Err(NotAccepted::Electing) } else { Ok(()) };
        }

        // The election has begun. If the cut heals now, a new promise would make it fail after it has deposed the leader.
        let election = state.promised_until..state.promised_until + self.0.min_lease / 2;
        if state.is_leader_cut_off && election.contains(&now) {
            return Err(NotAccepted::Electing);
        }

        if let Some(lease) = lease {
            state.lease = lease.max(self.0.min_lease);
        }
        state.promised_until = state.promised_until.max(now + state.lease);
        state.promised_before_start = None;
        state.exited_at = None;
        state.is_leader_cut_off = false;
        state.elections = 0;

        debug_assert_eq!(state.vote, vote, "a promise goes only to the leader with the highest vote");
        state.check_invariants(self.0.node);
        drop(state);

        if is_new {
            self.0.changed.notify_waiters();
        }
        Ok(())
    }

    /// Returns the length of the leases that are in use now.
    pub(crate) fn lease(&self) -> Duration {
        self.0.state.lock().lease
    }

    /// Records the longest lease that this leader requests.
    pub(crate) fn set_lease(&self, lease: Duration) {
        debug_assert!(lease <= self.0.min_lease * MAX_LEASE_FACTOR, "a restarted follower would not keep this promise");
        self.0.state.lock().lease = lease;
    }

    /// Ends the promise to the leader with `vote`, which is handing over. Its successor gets time to campaign first.
    pub(crate) fn on_transfer(&self, vote: Vote) {
        self.update(|state, now| {
            if state.vote == vote {
                state.promised_until = Instant::default();
                state.revoked_until = now + state.lease;
                state.is_leader_cut_off = false;
                state.quiet_from = now + state.lease + SUCCESSOR_VOTE_SAVE;
            }
        });
    }

    /// Ends the promise to `leader`, whose process has exited, if it is the current leader.
    pub(crate) fn on_exit(&self, leader: u64) {
        self.update(|state, now| {
            if state.vote.committed && state.vote.leader_id.node_id == leader {
                state.promised_until = Instant::default();
                state.revoked_until = now + self.0.min_lease;
                state.exited_at = Some(now);
            }
        });
    }

    /// Records that the leader is cut off, unless it has renewed the promise that ends at `promised_until`.
    pub(crate) fn on_cut_off(&self, promised_until: Instant) {
        self.update(|state, _| {
            state.is_leader_cut_off = state.vote.committed && state.promised_until == promised_until
        });
    }

    /// Returns whether this node would grant `vote`, apart from the candidate's log. It supports no further election
    /// while it is voting. A candidate also gives its own election `timeout` to succeed, unless the other `is_ahead`.
    pub(crate) fn grants_pre_vote(&self, vote: Vote, is_ahead: bool, timeout: Duration) -> bool {
        let state = self.0.state.lock();
        let now = self.0.clock.now();
        let is_candidate = !state.vote.committed && state.vote.leader_id.node_id == self.0.node;
        let awaits_votes = is_candidate && !is_ahead && now < state.quiet_from + timeout;
        vote >= state.vote && !state.is_promised_against(vote, now) && !state.is_voting() && !awaits_votes
    }

    /// Lets a request for `vote` through to openraft, unless a promise forbids it. The leader that has the promise may
    /// waive it, by a transfer.
    pub(crate) fn begin_vote(&self, vote: Vote, transfer_from: Option<Vote>) -> Option<InProgress> {
        let mut state = self.0.state.lock();
        let is_waived = transfer_from >= Some(state.vote);
        if vote < state.vote || (!is_waived && state.is_promised_against(vote, self.0.clock.now())) {
            return None;
        }

        state.undecided.push(vote);
        Some(self.in_progress(Step::Deciding(vote)))
    }

    /// Returns this node's vote, unless the node is voting or bound by a promise.
    pub(crate) fn vote_if_free(&self) -> Option<Vote> {
        let state = self.0.state.lock();
        (!state.is_voting() && self.0.clock.now() >= state.promised_until).then_some(state.vote)
    }

    /// Returns when this node's latest promise ends.
    pub(crate) fn promised_until(&self) -> Instant {
        self.0.state.lock().promised_until
    }

    /// Lets the other voters campaign first for this long.
    pub(crate) fn postpone_campaign(&self, delay: Duration) {
        self.update(|state, now| state.quiet_from = state.quiet_from.max(now + delay));
    }

    /// Requests a campaign ahead of the timeout. It is skipped while a promise lasts.
    pub(crate) fn request_campaign(&self) {
        self.update(|state, now| state.is_requested = now >= state.promised_until && state.won_at.is_none());
    }

    /// Returns when to campaign, given a random election `timeout`.
    pub(crate) fn schedule(&self, timeout: Duration) -> Schedule {
        let mut state = self.0.state.lock();
        if state.won_at.is_some() {
            state.is_requested = false;
            return Schedule::Wait;
        }
        if state.is_voting() {
            return Schedule::Wait;
        }

        if std::mem::take(&mut state.is_requested) {
            return Schedule::Now;
        }
        if let Some(exited_at) = state.exited_at {
            return Schedule::AfterLoss(exited_at);
        }
        if state.is_leader_cut_off {
            return Schedule::AfterLoss(state.promised_until);
        }

        let doublings = state.elections.saturating_sub(1).min(MAX_TIMEOUT_DOUBLINGS);
        Schedule::At(state.quiet_from.max(state.promised_until) + timeout * (1 << doublings))
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        let Inner { node, min_lease, .. } = &*self.elections.0;
        self.elections.update(|state, now| match self.step {
            Step::Deciding(vote) => {
                debug_assert!(state.undecided.contains(&vote), "a vote must block promises until it is decided");
                if let Some(position) = state.undecided.iter().position(|requested| *requested == vote) {
                    state.undecided.swap_remove(position);
                }
            }
            Step::Saving => {
                state.is_saving = false;
                // Another node needs time to learn of this vote, and to send its first heartbeat.
                state.quiet_from = if state.vote.leader_id.node_id == *node { now } else { now + *min_lease };
            }
        });
    }
}

#[cfg(test)]
mod tests;
