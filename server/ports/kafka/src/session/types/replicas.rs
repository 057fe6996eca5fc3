//! The replicas that Kafka clients see: one for each voter, even if several share a broker's address.

use std::collections::BTreeSet;

/// The ids from here on belong to no address of their own. They are far above those of real brokers.
pub(crate) const FIRST_SPARE_BROKER_ID: i32 = 1001;

/// A voting member of the cluster.
pub struct Voter {
    /// The id of its address, if it has a Kafka port.
    pub broker: Option<i32>,
    pub(crate) is_reachable: bool,
}

/// The broker ids of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// Those that are reachable, starting with the leader.
    pub in_sync: Vec<i32>,
    /// The others.
    pub offline: Vec<i32>,
}

impl Replicas {
    /// Gives a broker's id to one of the voters at its address, if possible a reachable one. The others get spare ids.
    pub fn new(leader: i32, mut voters: Vec<Voter>) -> Self {
        voters.sort_by_key(|voter| (!voter.is_reachable, voter.broker));

        // Clients expect the leader among the replicas, even if it is a node that does not vote.
        let mut replicas = Self { in_sync: vec![leader], offline: Vec::new() };
        let mut taken = BTreeSet::new();
        let mut next_spare = FIRST_SPARE_BROKER_ID;
        for voter in voters {
            let id = match voter.broker {
                Some(id) if !taken.contains(&id) => id,
                _ => next_spare,
            };
            taken.insert(id);
            next_spare = next_spare.max(id + 1);

            if id == leader {
                continue;
            }
            if voter.is_reachable {
                replicas.in_sync.push(id);
            } else {
                replicas.offline.push(id);
            }
        }
        replicas
    }

    /// Returns all of them, starting with the leader.
    #[must_use]
    pub fn all(&self) -> Vec<i32> {
        self.in_sync.iter().chain(&self.offline).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_voter_is_one_replica_whatever_its_address() {
        let voters = [(Some(1), false), (Some(1), true), (Some(2), true), (Some(3), false), (None, true)];
        let voters = voters.map(|(broker, is_reachable)| Voter { broker, is_reachable });

        let expected = Replicas { in_sync: vec![2, 1001, 1], offline: vec![1002, 3] };
        assert_eq!(Replicas::new(2, voters.into()), expected);
    }
}
