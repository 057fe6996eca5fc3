//! Assigns bindings to nodes. In a cluster, they are spread across the live members that have them.
//!
//! Every node computes its own assignment from the leader's list of live members and the binding names that each member
//! has published, by rendezvous hashing: a binding belongs to the member with the highest hash of binding name and
//! member id. Most bindings therefore stay where they are when a member joins or leaves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kubemq_connectors::Binding;

/// Everything that the assignment depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Assignment {
    /// This node's id.
    pub(super) node: u64,
    /// The members with a vote. Only they run bindings that must run on one node.
    pub(super) voters: BTreeSet<u64>,
    /// The live voters that have bindings. Empty while no leader confirms them.
    pub(super) live: BTreeSet<u64>,
    /// The bindings that each member has published. A member that is left out is assumed to have every binding.
    pub(super) names: BTreeMap<u64, BTreeSet<String>>,
    /// Whether the broker is on hold.
    pub(super) is_on_hold: bool,
    /// The bindings that a member has passed to this node when it shut down.
    pub(super) inherited: BTreeSet<String>,
}

/// Where a binding runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// On this node.
    Here,
    /// On another node, which a replica does not know.
    Elsewhere(Option<u64>),
    /// Nowhere, because the cluster is on hold.
    OnHold,
    /// Nowhere, because no voter has it.
    OnlyOnReplicas,
    /// Not here, because no leader has confirmed this node, or the other nodes do not know yet that it has the binding.
    Unassigned,
}

impl Assignment {
    /// Returns where one of this node's bindings runs.
    pub(super) fn place(&self, binding: &Binding) -> Place {
        match (self.is_on_hold, binding.runs_on_every_node()) {
            (true, _) => Place::OnHold,
            (false, true) => Place::Here,
            (false, false) if !self.has_one_owner(binding) && self.live.contains(&self.node) => Place::Here,
            (false, false) => self.place_on_one_node(&binding.name),
        }
    }

    /// Returns whether only one node at a time may run a binding.
    pub(super) fn has_one_owner(&self, binding: &Binding) -> bool {
        !binding.shares_requests() && !binding.runs_on_every_node()
    }

    fn place_on_one_node(&self, name: &str) -> Place {
        let has_binding = |member: &u64| self.has_binding(*member, name);
        if !self.voters.contains(&self.node) {
            return if self.voters.iter().any(has_binding) { Place::Elsewhere(None) } else { Place::OnlyOnReplicas };
        }
        match owner(name, self.live.iter().copied().filter(has_binding)).filter(|_| self.live.contains(&self.node)) {
            Some(owner) if owner == self.node || self.inherited.contains(name) => Place::Here,
            Some(owner) => Place::Elsewhere(Some(owner)),
            None => Place::Unassigned,
        }
    }

    fn has_binding(&self, member: u64, name: &str) -> bool {
        self.names.get(&member).is_none_or(|names| names.contains(name))
    }

    /// Returns the other members that could run a binding, starting with its owner once this node is gone.
    pub(super) fn successors(&self, name: &str) -> Vec<u64> {
        let mut others: Vec<u64> = self
            .live
            .iter()
            .copied()
            .filter(|member| *member != self.node && self.has_binding(*member, name))
            .collect();
        others.sort_by_key(|member| Reverse(weight(name, *member)));
        others
    }

    /// Returns whether a binding that this node gains with this assignment may still be running on another node. A
    /// member that is no longer live has already stopped its bindings.
    pub(super) fn needs_handover(&self, previous: &Self) -> bool {
        self.voters.len() > 1 && (!self.live.is_subset(&previous.live) || self.names != previous.names)
    }
}

/// Returns the candidate that a binding is assigned to.
fn owner(name: &str, candidates: impl IntoIterator<Item = u64>) -> Option<u64> {
    candidates.into_iter().max_by_key(|member| weight(name, *member))
}

/// Hashes a binding name and a member id with FNV-1a, then mixes the result so that the last bytes affect all bits. All
/// versions must compute the same value.
fn weight(name: &str, member: u64) -> u64 {
    let bytes = name.bytes().chain(member.to_le_bytes());
    let hash = bytes
        .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bindings_are_balanced_and_only_those_of_a_lost_member_move() {
        let all = [11, 22, 33];
        let two = [11, 33];
        let names: Vec<String> = (0..300).map(|number| format!("orders-{number}")).collect();
        for member in all {
            let own = names.iter().filter(|name| owner(name, all) == Some(member)).count();
            assert!((70..130).contains(&own), "{member} has {own} of 300");
        }
        for name in &names {
            let before = owner(name, all);
            let after = owner(name, two);
            assert!(before == after || before == Some(22), "{name}");
        }
        assert_eq!(owner("a", []), None);
    }

    #[test]
    fn a_binding_runs_on_a_live_voter_that_has_it() {
        let has = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let names = [(1, has(&["a"])), (2, has(&["b"])), (3, has(&[])), (4, has(&["a", "c"]))].into();
        let cluster =
            Assignment { node: 1, voters: [1, 2, 3].into(), live: [1, 2, 3].into(), names, ..Assignment::default() };
        assert_eq!(cluster.place_on_one_node("a"), Place::Here);
        assert_eq!(cluster.place_on_one_node("b"), Place::Elsewhere(Some(2)));
        assert_eq!(Assignment { live: BTreeSet::new(), ..cluster.clone() }.place_on_one_node("a"), Place::Unassigned);
        let replica = Assignment { node: 4, live: BTreeSet::new(), ..cluster };
        assert_eq!(replica.place_on_one_node("a"), Place::Elsewhere(None));
        assert_eq!(replica.place_on_one_node("c"), Place::OnlyOnReplicas);
    }
}
