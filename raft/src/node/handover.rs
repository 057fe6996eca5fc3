//! Moves leadership on purpose: to a chosen node, or away from a node whose disk hangs.

use std::time::Duration;

use kubemq_runtime::sync::watch;

use super::Node;
use crate::error::{Error, PeerError};
use crate::status::{Role, Status};

/// How long a chosen successor may take to reach the end of the log while writes continue.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);
/// How long writes are held back so that it can store the last entries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);
/// How often its progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Node {
    /// Makes `to` the leader. A transfer cannot be canceled, and a successor that lacks entries loses the election, so
    /// this first waits until `to` has the whole log.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, if `to` does not catch up in time, or if it was not elected.
    pub async fn transfer_to(&self, to: u64) -> Result<(), Error> {
        let matched = |status: &Status| status.matched.get(&to).copied().flatten();
        let end = self.status().last;
        self.wait_for_successor(CATCH_UP_TIMEOUT, |status| matched(status) >= end).await?;
        let batcher = &self.0.batcher;
        let _hold = batcher.hold();
        self.wait_for_successor(DRAIN_TIMEOUT, |status| batcher.is_idle() && matched(status) >= status.last).await?;
        *self.0.handed_over_term.lock() = Some(self.status().term);
        self.step_down(Some(to)).await?;
        if self.status().leader == Some(to) { Ok(()) } else { Err(Error::OtherLeader) }
    }

    async fn wait_for_successor(&self, timeout: Duration, is_ready: impl Fn(&Status) -> bool) -> Result<(), Error> {
        let clock = &self.0.runtime.clock;
        let deadline = clock.now() + timeout;
        loop {
            let status = self.status();
            if !status.is_leader() {
                return Err(Error::NotLeader { leader: status.leader });
            }
            if is_ready(&status) {
                return Ok(());
            }
            if clock.now() >= deadline {
                return Err(Error::Timeout("the node has not caught up with the log, so the leader stays"));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether this node leads a quorum that gets its heartbeats, but to which every transfer of entries has
    /// broken for `timeout`. A network that drops only large packets does that. A slow transfer does not count, nor
    /// does a full disk.
    #[must_use]
    pub fn cannot_replicate(&self, timeout: Duration) -> bool {
        self.0.engine.cannot_replicate(timeout) && !self.status().voters.keys().any(|id| self.0.admission.is_full(*id))
    }

    /// Takes this node out of consensus while its disk hangs, or brings it back. A suspended node rejects the requests
    /// of its peers, which would otherwise pile up in memory behind the write that hangs. A leader must also
    /// [step down](Node::step_down).
    pub fn suspend(&self, is_suspended: bool) {
        self.0.suspended.send_if_modified(|current| std::mem::replace(current, is_suspended) != is_suspended);
    }

    /// Returns a watch of whether this node is [suspended](Node::suspend).
    #[must_use]
    pub fn suspension(&self) -> watch::Receiver<bool> {
        self.0.suspended.subscribe()
    }

    pub(super) fn reject_if_suspended(&self) -> Result<(), PeerError> {
        if *self.0.suspended.borrow() { Err(PeerError::Rejected("its disk hangs".to_owned())) } else { Ok(()) }
    }

    /// Corrects the status of a former leader. openraft reports the new role only once the successor has reached this
    /// node and the disk has saved the vote, and leadership may have moved because one of these fails.
    pub(super) fn without_stale_leadership(&self, status: Status) -> Status {
        let has_resigned = || *self.0.suspended.borrow() || *self.0.handed_over_term.lock() == Some(status.term);
        if status.is_leader() && !status.quorum_contact && has_resigned() {
            return Status { role: Role::Follower, leader: None, ..status };
        }
        status
    }
}
