//! The rules by which a node decides what to do, given its own [`Situation`] and a [`Survey`] of its peers.
//!
//! A node discards its files only if another leader has a quorum without it, or if it holds no data. Where the
//! right choice is not certain, it waits or refuses to run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kubemq_raft::{Member, Mismatch};

use super::no_leader::no_leader;
use super::survey::Survey;
use super::{ClusterId, Contents, Report, Stage, Topology};

/// Why a node cannot continue on its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It must quarantine its files and restart empty.
    Resync(Resync),
    /// It must not run until an operator has acted.
    Refuse(Refusal),
}

/// Why a node restarts empty and resyncs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Resync {
    /// It ran standalone and holds no data.
    #[error("this node ran standalone and holds no messages or definitions, so it joins the cluster of its peers")]
    HoldsNoData,
    /// Its directory is a copy of another running member's.
    #[error("the data directory is a copy of that of the node at {0}")]
    Cloned(String),
    /// Its directory lacks entries that the cluster relied on, or its member has been replaced since.
    #[error("the data directory is an old copy: it lacks entries that this node acknowledged")]
    Outdated,
    /// It has applied entries that the cluster does not have.
    #[error("this node's history differs from the leader's, as happens when copies of different ages are restored")]
    Diverged,
}

impl Resync {
    /// Returns whether the files may hold acknowledged messages that no other node has.
    #[must_use]
    pub fn may_hold_other_messages(&self) -> bool {
        *self == Self::Diverged
    }
}

/// Why a node refuses to run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Its peers form another cluster.
    #[error(
        "the data directory belongs to cluster {}, but the node at {address} belongs to cluster {}; nothing was \
         changed. Correct --data or --peers. Or empty the data directory of the side that you do not want to keep, \
         after saving its messages with `kubemq doctor export`: after a restore or recovery, that is the other node",
        describe(*own),
        describe(*other)
    )]
    OtherCluster {
        /// The directory's cluster.
        own: Option<ClusterId>,
        /// The peer's cluster.
        other: Option<ClusterId>,
        /// The peer's address.
        address: String,
    },
    /// It and another node ran standalone, and both hold data.
    #[error(
        "this node and the node {0} both hold messages, offsets or definitions of their own, because they ran \
         standalone or were restored, and a cluster can start from only one data directory; nothing was changed. Keep \
         one of them. Start the other with an empty data directory, after saving its messages with `kubemq doctor \
         export`"
    )]
    SeveralHoldData(String),
    /// The member that its directory belongs to still runs.
    #[error(
        "the data directory is a copy of that of the member at {0}, which is still running; nothing was changed. To \
         move that member, stop it first. To add a node, start it with an empty data directory"
    )]
    StillRunning(String),
}

/// Shows a cluster id. A directory has none until its node has caught up with a leader.
fn describe(id: Option<ClusterId>) -> String {
    id.map_or_else(|| "(without an id)".to_owned(), |id| id.to_string())
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Nothing is in the way.
    Proceed,
    /// Probe again later, for this reason.
    Wait(String),
    /// Ask the leader at this address to admit this node.
    Join(String),
    /// Form a new cluster of these empty nodes.
    Form(BTreeMap<u64, Member>),
    /// Serve no clients, because this node was removed.
    Removed,
    /// Stop.
    Stop(Verdict),
}

const fn resync(reason: Resync) -> Decision {
    Decision::Stop(Verdict::Resync(reason))
}

const fn refuse(reason: Refusal) -> Decision {
    Decision::Stop(Verdict::Refuse(reason))
}

/// What a node knows about itself.
pub(super) struct Situation<'a> {
    pub(super) topology: &'a Topology,
    /// Its own report.
    pub(super) own: Report,
    /// Whether its log lists it under its configured address and role.
    pub(super) has_joined: bool,
    /// Whether it is known to have been a full member.
    pub(super) was_admitted: bool,
    /// The leaders that it rejects.
    pub(super) mismatches: BTreeMap<u64, Mismatch>,
}

impl Situation<'_> {
    /// Returns this node's address according to its log. It is empty for a node that has only run standalone.
    pub(super) fn stored_address(&self) -> Option<&str> {
        self.own.members.iter().find(|(id, _)| *id == self.own.node).map(|(_, address)| address.as_str())
    }

    /// Returns whether this node is the only member of its cluster.
    pub(super) fn is_alone(&self) -> bool {
        self.own.members.len() == 1 && self.own.lists(self.own.node)
    }

    /// Returns whether this node has no data, and so would rather join a cluster than found one.
    pub(super) fn prefers_to_join(&self) -> bool {
        !self.own.is_member || matches!(self.own.stage, Stage::Founding(Contents::Nothing | Contents::Channels))
    }

    /// Returns whether another node belongs to the same cluster. Without cluster ids, the random node ids tell.
    pub(super) fn is_related(&self, other: &Report) -> bool {
        match (self.own.cluster_id, other.cluster_id) {
            (Some(own), Some(other)) => own == other,
            // A node that is still catching up has only an early part of the log, with other members.
            _ => self.own.lists(other.node) || other.lists(self.own.node) || self.stored_address().is_none(),
        }
    }

    /// Returns the nodes of other clusters.
    fn foreign_nodes<'s>(&self, survey: &'s Survey) -> Vec<(&'s str, &'s Report)> {
        // A node that cannot read its log, and has no cluster id either, may be anything.
        let is_known = |report: &Report| report.node != 0 || report.cluster_id.is_some();
        let established = survey.reports().filter(|(_, report)| report.is_established() && is_known(report));
        established.filter(|(_, report)| !self.is_related(report)).collect()
    }

    /// Returns the leader of this node's cluster, if it has a quorum.
    fn leader<'s>(&self, survey: &'s Survey) -> Option<(&'s str, &'s Report)> {
        survey.reports().find(|(_, report)| report.is_confirmed_leader() && self.is_related(report))
    }

    fn other_cluster(&self, address: &str, other: &Report) -> Refusal {
        Refusal::OtherCluster { own: self.own.cluster_id, other: other.cluster_id, address: address.to_owned() }
    }

    /// Returns why one of the configured nodes did not respond, if any.
    fn silent_peer(&self, survey: &Survey) -> Option<String> {
        survey.failures().find_map(|(address, error)| Some(format!("{}: {error}", self.topology.name_at(address)?)))
    }

    /// Decides for a node without a log. It joins any cluster among its peers. A new cluster is formed only if all
    /// nodes respond and all are empty, by the node whose name sorts first.
    pub(super) fn when_empty(&self, survey: &Survey) -> Decision {
        let name = self.topology.name.as_str();
        let address = self.topology.address();
        // If one peer runs on a wrong directory, prefer the cluster that expects this node, and then the larger one.
        let preference = |report: &Report| (report.lists_address(address), report.members.len(), report.leads);
        let established = survey.reports().filter(|(_, report)| report.is_established());
        if let Some((at, member)) = established.max_by_key(|(_, report)| preference(report)) {
            if !member.leads && self.topology.name_at(at).is_none() {
                let reason = no_leader(&self.own, survey);
                return Decision::Wait(format!("the node at {at} lists this node and has data, but {reason}"));
            }
            return if member.leads { Decision::Join(at.to_owned()) } else { self.wait_for_leader(survey) };
        }
        if let Some(silent) = self.silent_peer(survey) {
            return Decision::Wait(silent);
        }
        if self.topology.nodes.len() == 1 && !self.topology.founds_alone {
            return Decision::Wait(format!(
                "run `kubemq cluster add {address}` on a node of the cluster to add this one, or `kubemq cluster \
                 replace NAME {address}` if it replaces another"
            ));
        }
        let others = self.topology.others().filter_map(|(name, address)| Some((name, address, survey.at(address)?)));
        let voters: Vec<_> = others.filter(|(.., report)| !report.is_replica).collect();
        let is_first = voters.iter().all(|(other, ..)| *other > name);
        // A peer may have been called by a node with data that is not listed here, such as a recovered replica.
        let has_cluster = survey.reports().any(|(_, report)| report.is_member || report.is_joining);
        if self.topology.is_replica || !is_first || has_cluster {
            return Decision::Wait(ANOTHER_FOUNDER.to_owned());
        }
        let all = voters.iter().map(|(_, address, report)| (report.node, *address)).chain([(self.own.node, address)]);
        let members: BTreeMap<u64, Member> =
            all.map(|(id, address)| (id, Member { address: address.into() })).collect();
        let has_every_node = self.topology.others().all(|(_, address)| survey.at(address).is_some());
        if members.len() <= voters.len() || !has_every_node {
            return Decision::Wait("two names refer to the same node".to_owned());
        }
        Decision::Form(members)
    }

    /// Decides whether a node that is the only member of its cluster may serve. One that ran standalone competes with
    /// others like it. If it holds data, it does not wait for silent peers once `is_grace_over`.
    pub(super) fn when_alone(&self, survey: &Survey, is_grace_over: bool) -> Decision {
        // An old node does not say which cluster it belongs to.
        if let Some(reason) = survey.incompatibility() {
            return Decision::Wait(reason.to_owned());
        }
        // If the cluster has grown since, this directory is an old copy, which may have been written to meanwhile.
        if self.leader(survey).is_some() {
            return resync(Resync::Diverged);
        }
        let last_index = |report: &Report| report.last_entry.map_or(0, |(.., index)| index);
        let was_standalone = self.stored_address() == Some("");
        let is_newer = |other: &Report| was_standalone || last_index(other) > last_index(&self.own);
        if survey.reports().any(|(_, other)| other.lists(self.own.node) && self.is_related(other) && is_newer(other)) {
            return Decision::Wait(format!("this data directory is an old copy, and {}", no_leader(&self.own, survey)));
        }
        let foreign_nodes = self.foreign_nodes(survey);
        let leading = foreign_nodes.iter().find(|(_, report)| report.is_confirmed_leader());
        let Stage::Founding(contents) = self.own.stage else {
            return leading.map_or(Decision::Proceed, |(address, other)| refuse(self.other_cluster(address, other)));
        };
        match foreign_nodes.first() {
            Some((address, other)) if contents == Contents::Data => {
                return refuse(self.other_cluster(address, other));
            }
            Some(_) if leading.is_some() => return resync(Resync::HoldsNoData),
            Some(_) => return self.wait_for_leader(survey),
            None => {}
        }
        let mut rivals = survey.reports().filter_map(|(_, report)| match report.stage {
            Stage::Founding(contents) => Some((report, contents)),
            _ => None,
        });
        let reading = survey.reports().find(|(_, report)| report.is_reading_standalone_log());
        let reading = reading.map(|(_, report)| format!("{} is still reading its log", report.name));
        let silent = self.silent_peer(survey).or(reading);
        if contents == Contents::Data {
            return match (rivals.find(|(_, contents)| *contents == Contents::Data), silent) {
                (Some((rival, _)), _) => refuse(Refusal::SeveralHoldData(rival.name.clone())),
                (None, Some(silent)) if !is_grace_over => Decision::Wait(silent),
                (None, _) => Decision::Proceed,
            };
        }
        if let Some(silent) = silent {
            return Decision::Wait(format!(
                "this node holds no messages or definitions, so it waits for all its peers, which may hold some; {silent}"
            ));
        }
        let rank = |report: &Report, contents: Contents| (contents, !report.is_replica, Reverse(report.name.clone()));
        if rivals.all(|(rival, theirs)| rank(rival, theirs) < rank(&self.own, contents)) {
            Decision::Proceed
        } else {
            Decision::Wait(ANOTHER_FOUNDER.to_owned())
        }
    }

    /// Decides whether a member whose configured address differs from the `stored` one has moved, or is a clone.
    pub(super) fn when_moved(&self, survey: &Survey, stored: &str) -> Decision {
        // Of two nodes that check the same id at the same time, the one whose name sorts first keeps it.
        let keeps_id = |other: &Report| other.stage == Stage::Cleared || other.name <= self.topology.name;
        if let Some((address, _)) = survey.reports().find(|(_, other)| other.node == self.own.node && keeps_id(other)) {
            return match (self.topology.name_at(address), self.leader(survey)) {
                (None, _) => refuse(Refusal::StillRunning(address.to_owned())),
                (Some(_), Some(_)) => resync(Resync::Cloned(address.to_owned())),
                (Some(name), None) => Decision::Wait(format!(
                    "the data directory is a copy of {name}'s, and {}",
                    no_leader(&self.own, survey)
                )),
            };
        }
        match self.topology.name_at(stored) {
            Some(name) if survey.at(stored).is_none() => Decision::Wait(format!(
                "the data directory was written by the node at {stored}, which is now called {name} and does not \
                 respond; start that node, or empty this directory if it is a copy"
            )),
            _ => Decision::Proceed,
        }
    }

    /// Decides for a node with a log that has no contact with a leader, has not joined yet, or leads a cluster of one.
    pub(super) fn when_member(&self, survey: &Survey) -> Decision {
        if let Some((address, leader)) = self.leader(survey) {
            return self.with_leader(address, leader);
        }
        let foreign_nodes = self.foreign_nodes(survey);
        let Some((address, foreign)) = foreign_nodes.first() else {
            return match self.mismatches.values().next() {
                _ if self.is_alone() => Decision::Proceed,
                Some(mismatch) => Decision::Wait(format!("{mismatch}; it resyncs once the others have a leader")),
                None => self.wait_for_leader(survey),
            };
        };
        let is_listed_with_it = |(address, other): &&(&str, &Report)| {
            other.cluster_id == foreign.cluster_id && self.topology.name_at(address).is_some()
        };
        if foreign_nodes.iter().filter(is_listed_with_it).count() * 2 > self.topology.nodes.len() {
            return refuse(self.other_cluster(address, foreign));
        }
        let own = describe(self.own.cluster_id);
        let other = describe(foreign.cluster_id);
        Decision::Wait(format!("this node belongs to cluster {own}, but the node at {address} to cluster {other}"))
    }

    fn wait_for_leader(&self, survey: &Survey) -> Decision {
        Decision::Wait(no_leader(&self.own, survey).to_owned())
    }

    fn with_leader(&self, address: &str, leader: &Report) -> Decision {
        if self.is_alone() || self.mismatches.get(&leader.node) == Some(&Mismatch::Diverged) {
            return resync(Resync::Diverged);
        }
        if self.mismatches.values().any(|mismatch| *mismatch == Mismatch::LostEntries) {
            return resync(Resync::Outdated);
        }
        if self.was_admitted && !leader.lists(self.own.node) {
            return if leader.lists_address(self.topology.address()) {
                resync(Resync::Outdated)
            } else {
                Decision::Removed
            };
        }
        Decision::Join(address.to_owned())
    }
}

const ANOTHER_FOUNDER: &str = "another node is founding the cluster";

#[cfg(test)]
mod tests;
