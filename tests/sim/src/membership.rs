//! Membership changes: nodes are added, promoted, removed and replaced through the Raft API, as an operator would. Only
//! one change runs at a time, and it is retried through any faults until a leader has committed it.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_raft::{Error, Member, Node as Raft};
use kubemq_runtime::Random;

use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster, Program};
use crate::network::address;

pub(crate) const MAX_VOTERS: usize = 5;
const MIN_VOTERS: usize = 3;
/// How long a leader may take for one step of a change.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A change of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node is lost permanently and replaced by one with an empty disk and a new id.
    Replace(usize),
    /// A voter is added.
    Grow,
    /// A voter is removed, and is stopped once the removal is committed.
    Shrink(usize),
}

impl<P: Program> Cluster<P> {
    /// Returns a random node.
    #[must_use]
    pub fn random_node(&self, rng: &Random) -> usize {
        let nodes = self.nodes();
        let at = usize::try_from(rng.below(nodes.len() as u64)).unwrap_or(0);
        nodes.get(at).copied().unwrap_or(1)
    }

    /// Starts a membership change. Does nothing if another change is in progress, if the cluster has the wrong size for
    /// it, or if too few intact copies of the log would remain: a departing node may hold data that a corrupt disk has
    /// lost.
    pub fn change_membership(&self, change: Change) {
        let voter_sets = self.voter_sets();
        let [old] = voter_sets.as_slice() else { return };

        if matches!(change, Change::Replace(_)) && !self.has_formed() {
            return;
        }

        let leaving = match change {
            Change::Replace(node) | Change::Shrink(node) => Some(node),
            Change::Grow => None,
        };
        let size_allows = match change {
            Change::Replace(_) => true,
            Change::Grow => old.len() < MAX_VOTERS,
            Change::Shrink(_) => old.len() > MIN_VOTERS,
        };
        let enough_copies = self.corrupt_node().is_none_or(|corrupt| leaving == Some(corrupt));
        if !size_allows || !enough_copies || leaving.is_some_and(|node| !old.contains(&node)) {
            return;
        }
        if let Change::Replace(node) = change {
            self.retire(node);
        }
        let joining = (!matches!(change, Change::Shrink(_))).then(|| self.add());
        let new: BTreeSet<usize> = old.iter().copied().filter(|node| leaving != Some(*node)).chain(joining).collect();
        self.world().trace(0, format_args!("membership changes from {old:?} to {new:?}"));
        self.set_voter_sets(vec![old.clone(), new.clone()]);
        let cluster = self.clone();
        let task = async move {
            while !cluster.try_change(joining, &new).await {
                cluster.world().sleep(RETRY_BACKOFF).await;
            }
            cluster.world().trace(0, format_args!("membership is {new:?}"));
            cluster.set_voter_sets(vec![new]);
            if let Some(node) = leaving {
                cluster.retire(node);
            }
        };
        self.world().spawn(self.harness(), "membership", Box::pin(task));
    }

    /// Sends the change to the leader once. Returns whether it is committed.
    async fn try_change(&self, joining: Option<usize>, voters: &BTreeSet<usize>) -> bool {
        let Some(leader) = self.leader() else { return false };
        let voters: BTreeSet<u64> = voters.iter().map(|node| *node as u64).collect();
        let response = self.call(leader, STEP_TIMEOUT, move |running| async move {
            let raft: Raft = P::raft(&running).clone();
            if let Some(node) = joining {
                raft.add_learner(node as u64, Member { address: address(node) }, false).await?;
            }
            raft.change_voters(voters, false).await
        });
        let result: Option<Result<(), Error>> = response.await;
        self.world()
            .trace(leader, format_args!("membership change requested: {:?}", result.as_ref().map(Result::is_ok)));
        matches!(result, Some(Ok(())))
    }

    /// After the faults have ended, waits until no change is in progress and any corrupt node has been replaced.
    ///
    /// # Errors
    ///
    /// If that does not happen in time.
    pub async fn wait_for_membership(&self) -> Result<(), String> {
        let deadline = self.world().now() + 2 * u64::try_from(CONVERGENCE_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
        loop {
            if self.voter_sets().len() == 1 {
                match self.corrupt_node() {
                    Some(corrupt) => self.change_membership(Change::Replace(corrupt)),
                    None => return Ok(()),
                }
            }
            if self.world().now() > deadline {
                return Err(format!("the membership change did not complete: {:?}", self.voter_sets()));
            }
            self.world().sleep(RETRY_BACKOFF).await;
        }
    }
}
