//! The rule that members which serve clients apply the same entries and reach the same states.

use std::collections::BTreeMap;

use kubemq_storage::LogId;

use crate::cluster::Cluster;
use crate::nodes_scenario::{Nodes, Running};

/// States are compared only at every so many entries, because a digest traverses the state.
const DIGEST_EVERY: u64 = 8;

/// What the members have applied so far.
#[derive(Default)]
pub(super) struct Applied {
    /// By index: the entry, and the first node that applied it.
    entries: BTreeMap<u64, (LogId, usize)>,
    /// By index: the digest of the state, and the first node that had it.
    digests: BTreeMap<u64, (u64, usize)>,
    /// By node: the entry that it had applied when it was last checked.
    checked: BTreeMap<usize, LogId>,
}

impl Applied {
    /// Checks the members that have applied an entry since the last call.
    pub(super) fn check(&mut self, cluster: &Cluster<Nodes>) -> Result<(), String> {
        cluster
            .nodes()
            .into_iter()
            .try_for_each(|node| cluster.inspect(node, |running| self.check_node(node, running)).unwrap_or(Ok(())))
    }

    fn check_node(&mut self, node: usize, running: &Running) -> Result<(), String> {
        let raft = running.node.raft();
        let Some(entry) = raft.status().applied.filter(|entry| self.checked.get(&node) != Some(entry)) else {
            return Ok(());
        };
        if !running.node.gateway().status().is_ready()
            || !running.node.membership().is_some_and(|member| member.is_admitted())
        {
            return Ok(());
        }
        self.checked.insert(node, entry);
        let (first, other) = *self.entries.entry(entry.index).or_insert((entry, node));
        if first != entry {
            return Err(format!("the entries of nodes {other} and {node} differ: {first:?} and {entry:?}"));
        }
        if !entry.index.is_multiple_of(DIGEST_EVERY) {
            return Ok(());
        }
        let (index, digest) = raft.digest();
        self.check_digest(node, index, digest)
    }

    /// Checks that no other state was observed after the entry at `index`.
    pub(super) fn check_digest(&mut self, node: usize, index: u64, digest: u64) -> Result<(), String> {
        let (first, other) = *self.digests.entry(index).or_insert((digest, node));
        if first != digest {
            return Err(format!("the states of nodes {other} and {node} differ after entry {index}"));
        }
        Ok(())
    }
}
