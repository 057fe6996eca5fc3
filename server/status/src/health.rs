//! What the members tell each other about their health, and what follows from it.
//!
//! Every node draws the same conclusions from the same reports, so the status, the metrics and the leader's decision to
//! hand over agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::resync::Resync;

/// Clocks that differ by more than this are reported.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

/// What one node has observed. It travels as JSON, so that later versions can add to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// Its wall clock when it responded, in nanoseconds since the Unix epoch.
    pub wall_time: u64,
    /// Whether writes to its disk are overdue.
    pub is_disk_stalled: bool,
    /// Such a node still stores entries and votes.
    pub are_reads_stalled: bool,
    /// Whether it has found corruption in its files.
    pub is_corrupt: bool,
    /// Whether it stores no entries for lack of space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_full: bool,
    /// Whether its token keys or its policy have not been loaded yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_keys_or_policy: bool,
    /// Whether it takes itself for the leader, but no majority confirms that.
    pub lacks_quorum: bool,
    /// Whether it is still catching up, long after its start or a leader change.
    pub is_catching_up: bool,
    /// The members with which its connections work both ways.
    pub connected: Vec<u64>,
    /// The members that it cannot connect to.
    pub unreachable: Vec<u64>,
    /// The members that do not keep up with it. Only a leader lists any.
    pub lagging: Vec<u64>,
    /// The members that copy its data. Only a leader lists any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resyncs: BTreeMap<u64, Resync>,
}

/// Why a member that runs does not do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthProblem {
    /// A read, write or sync of its log does not return.
    DiskStalled,
    /// Its disk has no space for any entry.
    DiskFull,
    /// It is repairing corrupt files.
    Corrupt,
    /// No other member can connect to it.
    Unreachable,
    /// It cannot connect to the leader, so it serves no clients.
    NoLeaderConnection,
    /// The link between it and another follower is broken, so it serves no clients.
    NoPeerConnection,
    /// It stores entries long after they were committed, or not at all.
    Lagging,
    /// It has not loaded its token keys or its policy, so it serves no clients.
    NoKeysOrPolicy,
}

impl HealthProblem {
    /// All problems.
    pub const ALL: [Self; 8] = [
        Self::DiskStalled,
        Self::DiskFull,
        Self::Corrupt,
        Self::Unreachable,
        Self::NoLeaderConnection,
        Self::NoPeerConnection,
        Self::Lagging,
        Self::NoKeysOrPolicy,
    ];

    /// Returns the value of the metric's label.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskStalled => "disk_stalled",
            Self::DiskFull => "disk_full",
            Self::Corrupt => "corrupt",
            Self::Unreachable => "unreachable",
            Self::NoLeaderConnection => "no_leader_connection",
            Self::NoPeerConnection => "no_peer_connection",
            Self::Lagging => "lagging",
            Self::NoKeysOrPolicy => "no_keys_or_policy",
        }
    }

    /// Returns the problem as the cluster's status shows it.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::DiskStalled => "its disk hangs",
            Self::DiskFull => "its disk is full",
            Self::Corrupt => "its files are corrupt",
            Self::Unreachable => "the other nodes cannot connect to it",
            Self::NoLeaderConnection => "it cannot connect to the leader",
            Self::NoPeerConnection => "its link to another follower is broken",
            Self::Lagging => "it does not keep up with the leader",
            Self::NoKeysOrPolicy => "it has not loaded its token keys or its policy",
        }
    }
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.description())
    }
}

/// The two members whose wall clocks differ most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockSkew {
    /// The member with the latest time.
    pub ahead: u64,
    /// The member with the earliest time.
    pub behind: u64,
    /// The difference.
    pub amount: Duration,
}

impl ClockSkew {
    /// Returns whether an operator should correct the clocks.
    #[must_use]
    pub fn is_excessive(&self) -> bool {
        self.amount > MAX_CLOCK_SKEW
    }
}

/// The health of the members, as one node sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    /// The id of the leader, if one is known.
    pub leader: Option<u64>,
    /// The reports of this node and of the members that responded to it.
    pub reports: BTreeMap<u64, HealthReport>,
    /// The nanoseconds by which the clock of each of them is ahead of this node's.
    pub clock_offsets: BTreeMap<u64, i64>,
}

impl ClusterHealth {
    /// Returns a member's most serious problem, if one is known.
    #[must_use]
    pub fn problem_of(&self, member: u64) -> Option<HealthProblem> {
        let report = self.reports.get(&member);
        if report.is_some_and(|report| report.is_disk_stalled || report.are_reads_stalled) {
            return Some(HealthProblem::DiskStalled);
        }
        if report.is_some_and(|report| report.is_disk_full) {
            return Some(HealthProblem::DiskFull);
        }
        if report.is_some_and(|report| report.is_corrupt) {
            return Some(HealthProblem::Corrupt);
        }
        if report.is_some_and(|report| report.lacks_keys_or_policy) {
            return Some(HealthProblem::NoKeysOrPolicy);
        }
        if self.is_unreachable(member) {
            return Some(HealthProblem::Unreachable);
        }
        // If a leader that responds here is unreachable for all others, the fault is the leader's.
        let is_at_fault = |leader: u64| self.reports.contains_key(&leader) && self.is_unreachable(leader);
        if self.leader.is_some_and(|leader| self.cannot_connect(member, leader) && !is_at_fault(leader)) {
            return Some(HealthProblem::NoLeaderConnection);
        }
        if self.lacks_peer_connection(member) {
            return Some(HealthProblem::NoPeerConnection);
        }
        self.reports.values().any(|report| report.lagging.contains(&member)).then_some(HealthProblem::Lagging)
    }

    /// Returns whether the link between this follower and another one that works is broken. Only the one with the higher
    /// id counts, so that the other keeps its clients.
    pub fn lacks_peer_connection(&self, member: u64) -> bool {
        let Some(leader) = self.leader_report() else { return false };
        let is_broken = |other: u64| self.cannot_connect(member, other) || self.cannot_connect(other, member);

        leader.connected.contains(&member) && leader.connected.iter().any(|other| *other < member && is_broken(*other))
    }

    /// Returns the progress of a member that copies the leader's data.
    #[must_use]
    pub fn resync_of(&self, member: u64) -> Option<&Resync> {
        self.reports.get(&self.leader?)?.resyncs.get(&member)
    }

    /// Returns whether a member responds and has no problem.
    pub fn is_healthy(&self, member: u64) -> bool {
        self.reports.contains_key(&member) && self.problem_of(member).is_none()
    }

    /// Returns whether the clients of `member` have a better node to go to.
    pub fn has_healthy_member_besides(&self, member: u64) -> bool {
        self.reports.keys().any(|other| *other != member && self.is_healthy(*other))
    }

    /// Returns the leader's report, if there is one.
    pub fn leader_report(&self) -> Option<&HealthReport> {
        self.reports.get(&self.leader?)
    }

    /// Returns whether `from` reports that it cannot connect to `to`.
    pub fn cannot_connect(&self, from: u64, to: u64) -> bool {
        self.reports.get(&from).is_some_and(|report| report.unreachable.contains(&to))
    }

    fn is_unreachable(&self, member: u64) -> bool {
        let mut others = self.reports.keys().filter(|id| **id != member).peekable();
        others.peek().is_some() && others.all(|id| self.cannot_connect(*id, member))
    }

    /// Returns the one of the `voters` under which the fewest members would be cut off, if those are fewer than under
    /// `leader`. Each handover lowers that number, so leadership does not move back and forth.
    pub fn better_leader(&self, leader: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        // These run, but the leader knows that only from other members.
        let mut hidden = BTreeSet::new();
        hidden.extend(self.reports.values().flat_map(|report| report.connected.iter().copied()));
        hidden.retain(|member| !self.reports.contains_key(member) && self.cannot_connect(leader, *member));
        let cut_off = |candidate: u64| {
            let connected = self.reports.get(&candidate).map_or(&[][..], |report| &report.connected);
            self.cut_off_under(candidate) + hidden.iter().filter(|member| !connected.contains(member)).count()
        };

        let best = voters.filter(|voter| self.is_healthy(*voter)).min_by_key(|voter| cut_off(*voter))?;
        (cut_off(best) < cut_off(leader)).then_some(best)
    }

    /// Returns how many of the reporting members could not work with this leader, which takes a connection each way.
    fn cut_off_under(&self, leader: u64) -> usize {
        self.reports.keys().filter(|id| self.cannot_connect(**id, leader) || self.cannot_connect(leader, **id)).count()
    }

    /// Returns the largest difference between two members' clocks.
    #[must_use]
    pub fn clock_skew(&self) -> ClockSkew {
        let latest = self.clock_offsets.iter().max_by_key(|(_, offset)| **offset);
        let earliest = self.clock_offsets.iter().min_by_key(|(_, offset)| **offset);
        let Some((ahead, latest)) = latest else { return ClockSkew::default() };
        let Some((behind, earliest)) = earliest else { return ClockSkew::default() };
        ClockSkew { ahead: *ahead, behind: *behind, amount: Duration::from_nanos(latest.abs_diff(*earliest)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the view of a leader to which each listed member reports whom it cannot connect to.
    fn view(leader: u64, unreachable: &[(u64, &[u64])]) -> ClusterHealth {
        let mut health = ClusterHealth { leader: Some(leader), ..ClusterHealth::default() };
        for (member, peers) in unreachable {
            health.reports.insert(*member, HealthReport { unreachable: peers.to_vec(), ..HealthReport::default() });
        }
        health
    }

    fn better_leader(health: &ClusterHealth) -> Option<u64> {
        health.better_leader(health.leader.unwrap(), 1..=3)
    }

    #[test]
    fn a_leader_that_no_member_can_dial_hands_over_once() {
        let before = view(1, &[(1, &[]), (2, &[1]), (3, &[1])]);
        assert_eq!([1, 2, 3].map(|id| before.problem_of(id)), [Some(HealthProblem::Unreachable), None, None]);
        assert_eq!(better_leader(&before), Some(2));
        assert_eq!(better_leader(&view(2, &[(2, &[1]), (3, &[1])])), None);
    }

    #[test]
    fn one_broken_direction_moves_leadership_to_the_third_node() {
        let mut health = view(1, &[(1, &[]), (2, &[1]), (3, &[])]);
        assert_eq!([1, 2, 3].map(|id| health.problem_of(id)), [None, Some(HealthProblem::NoLeaderConnection), None]);
        assert_eq!(better_leader(&health), Some(3));
        health.reports.get_mut(&1).unwrap().lagging.push(3);
        assert_eq!(health.problem_of(3), Some(HealthProblem::Lagging));
        assert_eq!(better_leader(&health), None, "the third node is not fit to lead");
    }

    #[test]
    fn one_broken_link_moves_leadership_to_the_node_that_reaches_both_others() {
        let mut health = view(1, &[(1, &[3]), (2, &[])]);
        health.reports.get_mut(&2).unwrap().connected = vec![1, 3];
        assert_eq!(better_leader(&health), Some(2));

        health.reports.get_mut(&1).unwrap().unreachable.clear();
        assert_eq!(better_leader(&health), None, "only one report of 3 is missing");
        assert_eq!(better_leader(&view(2, &[(1, &[3]), (2, &[]), (3, &[1])])), None, "2 keeps leading");
    }

    #[test]
    fn the_leader_stays_if_no_other_would_do_better() {
        assert_eq!(better_leader(&view(1, &[(1, &[]), (2, &[1, 3]), (3, &[])])), None, "2 can dial no node");
        assert_eq!(better_leader(&view(1, &[(1, &[3]), (2, &[])])), None, "3 is down, and 2 has not noticed yet");
        assert_eq!(better_leader(&view(1, &[(1, &[3]), (2, &[1, 3])])), None, "2 could not reach a quorum");
    }

    #[test]
    fn the_skew_is_between_the_two_extreme_clocks() {
        let clock_offsets = [(1, 0), (2, 700_000_000), (3, -800_000_000)].into();
        let skew = ClusterHealth { clock_offsets, ..ClusterHealth::default() }.clock_skew();
        assert_eq!(skew, ClockSkew { ahead: 2, behind: 3, amount: Duration::from_millis(1500) });
        assert!(skew.is_excessive());
    }
}
