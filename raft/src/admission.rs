//! Decides whether an entry fits on the disks. Only the leader does, so that sends through different nodes cannot count
//! on the same space.
//!
//! Every entry must fit in the space that the leader's log has allocated. An entry with sends must also fit above the
//! reserve, on the leader and on a quorum. Members report their capacity with each heartbeat, and the leader subtracts
//! what they had not written by then and what it has admitted since.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::{Clock, Instant};
use kubemq_storage::log::Log;
use parking_lot::Mutex;

use crate::elections::contact::{FollowerContact, is_quorum};
use crate::network::heartbeat::DiskReport;

/// For how long after a member lacked space it is no successor for the sake of sends, unless it has ample space now. Each
/// node reclaims at its own times, so equal disks near their limit take turns at having space.
const SHORTAGE_COOLDOWN: Duration = Duration::from_secs(30);

/// What the batcher asks before it proposes an entry. Sizes are those of [`Log::append_bytes`].
pub(crate) trait Admit: Send + Sync + 'static {
    /// Returns whether the entry is known to fit. `has_sends` is called only if that matters.
    fn fits(&self, bytes: u64, has_sends: &dyn Fn() -> bool) -> bool;
    /// Counts an entry that is being proposed.
    fn reserve(&self, bytes: u64);
    /// Reports that the entry has an outcome, so it is in the log or never will be.
    fn release(&self, bytes: u64);
}

/// The leader's account of the free space on each member's disk.
pub(crate) struct Admission {
    node: u64,
    log: Log,
    contact: Arc<FollowerContact>,
    clock: Clock,
    /// A member whose last report is older than this neither has space nor lacks it.
    report_ttl: Duration,
    state: Mutex<AdmissionState>,
}

#[derive(Default)]
struct AdmissionState {
    /// Includes this node.
    members: BTreeMap<u64, MemberSpace>,
    /// When each follower last reported that it has no space to spare.
    last_shortages: BTreeMap<u64, Instant>,
    /// The size and the cost of the entries that have no outcome yet.
    in_flight_bytes: u64,
    in_flight_cost: u64,
}

struct MemberSpace {
    report: DiskReport,
    reported_at: Instant,
    /// How much of the reported capacity is left.
    remaining: u64,
}

impl Admission {
    pub(crate) fn new(node: u64, log: Log, contact: Arc<FollowerContact>, clock: Clock, report_ttl: Duration) -> Self {
        Self { node, log, contact, clock, report_ttl, state: Mutex::default() }
    }

    /// Records what a member has reported just now.
    pub(crate) fn record(&self, member: u64, report: DiskReport) {
        let mut state = self.state.lock();
        let remaining = self.remaining(report, state.in_flight_cost);
        state.members.insert(member, MemberSpace { report, reported_at: self.clock.now(), remaining });

        if report.is_full || report.capacity.bytes < self.spare_capacity() {
            state.last_shortages.insert(member, self.clock.now());
        }
    }

    /// Computes the remaining capacities again. An entry that was in flight at the time of a report counted twice.
    pub(crate) fn refresh(&self) {
        let mut state = self.state.lock();
        let in_flight_cost = state.in_flight_cost;

        for member in state.members.values_mut() {
            member.remaining = self.remaining(member.report, in_flight_cost);
        }
    }

    /// Returns whether sends of this size fit on this node and on a quorum. Without a quorum of reports, they do unless
    /// some voter is known to lack the space.
    pub(crate) fn has_capacity(&self, bytes: u64) -> bool {
        let mut state = self.state.lock();
        self.update_own(&mut state);

        let cost = self.cost(bytes);
        let now = self.clock.now();
        let fits_on = |id: u64| self.current(&state, id, now).map(|member| member.remaining >= cost);

        self.contact.with_voters(|voters| {
            let is_any_short = || voters.iter().flatten().any(|id| fits_on(*id) == Some(false));
            fits_on(self.node) == Some(true) && (is_quorum(voters, |id| fits_on(id) == Some(true)) || !is_any_short())
        })
    }

    /// Returns the other voters that would take an entry of this size, if they are a quorum. For sends they must have
    /// ample space, or have had some to spare for a while. Otherwise leadership would keep moving between equal disks.
    pub(crate) fn successors(&self, bytes: u64, has_sends: bool) -> Vec<u64> {
        let needed = if has_sends { self.cost(bytes) + self.spare_capacity() } else { 0 };
        let state = self.state.lock();
        let now = self.clock.now();

        let has_space = |member: &MemberSpace| !member.report.is_full && member.remaining >= needed;
        let was_short = |id: u64| state.last_shortages.get(&id).is_some_and(|at| now.since(*at) < SHORTAGE_COOLDOWN);
        let qualifies = |id: u64| {
            let Some(member) = self.current(&state, id, now) else { return false };
            let is_cooling_down = has_sends && was_short(id) && member.remaining < self.ample_capacity();

            id != self.node && has_space(member) && !is_cooling_down
        };

        self.contact.with_voters(|voters| {
            if !is_quorum(voters, qualifies) {
                return Vec::new();
            }
            voters.last().into_iter().flatten().copied().filter(|id| qualifies(*id)).collect()
        })
    }

    /// Returns whether the followers that reject entries for lack of space are a quorum.
    pub(crate) fn is_quorum_full(&self) -> bool {
        let state = self.state.lock();
        let now = self.clock.now();
        let is_full = |id: u64| self.current(&state, id, now).is_some_and(|member| member.report.is_full);

        self.contact.with_voters(|voters| !voters.is_empty() && is_quorum(voters, is_full))
    }

    /// Returns whether a follower reports that it rejects entries for lack of space.
    pub(crate) fn is_full(&self, member: u64) -> bool {
        self.current(&self.state.lock(), member, self.clock.now()).is_some_and(|member| member.report.is_full)
    }

    /// Returns the capacity of a disk with an eighth of the reserve to spare. A capacity includes half of the reserve.
    fn spare_capacity(&self) -> u64 {
        self.log.reserve_bytes() / 8 * 5
    }

    /// Returns the capacity of a disk with twice the reserve to spare.
    fn ample_capacity(&self) -> u64 {
        self.log.reserve_bytes() / 2 * 5
    }

    fn current<'a>(&self, state: &'a AdmissionState, id: u64, now: Instant) -> Option<&'a MemberSpace> {
        state.members.get(&id).filter(|member| id == self.node || now.since(member.reported_at) <= self.report_ttl)
    }

    fn update_own(&self, state: &mut AdmissionState) {
        let report = DiskReport { capacity: self.log.send_capacity(), is_full: false };
        if state.members.get(&self.node).is_none_or(|own| own.report != report) {
            let remaining = self.remaining(report, state.in_flight_cost);
            state.members.insert(self.node, MemberSpace { report, reported_at: self.clock.now(), remaining });
        }
    }

    fn remaining(&self, report: DiskReport, in_flight_cost: u64) -> u64 {
        if report.is_full {
            return 0;
        }

        let unwritten = self.log.bytes_from(report.capacity.next_index);
        report.capacity.bytes.saturating_sub(self.cost(unwritten) + in_flight_cost)
    }

    /// Returns the most disk space that an entry takes. It may leave the rest of a segment empty.
    fn cost(&self, bytes: u64) -> u64 {
        bytes + bytes.min(self.log.segment_bytes())
    }
}

impl Admit for Admission {
    fn fits(&self, bytes: u64, has_sends: &dyn Fn() -> bool) -> bool {
        // The log does not know of an entry until openraft has handled its proposal.
        let in_flight_bytes = self.state.lock().in_flight_bytes;

        self.log.has_space_for(in_flight_bytes + bytes) && (self.has_capacity(bytes) || !has_sends())
    }

    fn reserve(&self, bytes: u64) {
        let cost = self.cost(bytes);
        let mut state = self.state.lock();

        state.in_flight_bytes += bytes;
        state.in_flight_cost += cost;
        state.members.values_mut().for_each(|member| member.remaining = member.remaining.saturating_sub(cost));
    }

    fn release(&self, bytes: u64) {
        let mut state = self.state.lock();
        debug_assert!(state.in_flight_bytes >= bytes, "only reserved space can be released");
        state.in_flight_bytes -= bytes;
        state.in_flight_cost -= self.cost(bytes);
        debug_assert!(
            (state.in_flight_bytes..=2 * state.in_flight_bytes).contains(&state.in_flight_cost),
            "the entries in flight cost at least their size, and at most twice that"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::log::{Options, SendCapacity};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the view of node 1 of three, with a disk of this size. The others have reported these capacities.
    async fn leader(disk_bytes: u64, followers: &[(u64, u64)]) -> Admission {
        let runtime = Runtime::real();
        let disk = MemoryDisk::new();
        disk.set_capacity(disk_bytes);

        let options = Options { segment_bytes: MIB, reserve_bytes: 4 * MIB, ..Options::default() };
        let log = Log::open(Arc::new(disk), PathBuf::from("/log"), options, &runtime).await.unwrap();
        log.allocate(0).await.unwrap();

        let contact = Arc::new(FollowerContact::new(1));
        contact.set_voters(vec![BTreeSet::from([1, 2, 3])]);
        let admission = Admission::new(1, log, contact, runtime.clock, Duration::from_secs(3600));
        for (member, bytes) in followers {
            admission.record(
                *member,
                DiskReport { capacity: SendCapacity { bytes: *bytes, next_index: 0 }, is_full: false },
            );
        }
        admission
    }

    #[tokio::test]
    async fn a_send_must_fit_on_the_leader_and_on_a_quorum() {
        let cases = [
            (100 * MIB, &[(2, MIB), (3, 0)][..], true),
            (100 * MIB, &[(2, 0), (3, 0)], false),
            (100 * MIB, &[(2, 0)], false),
            (100 * MIB, &[(2, 0), (3, 0), (4, MIB)], false),
            (100 * MIB, &[(4, 0)], true),
            (4 * MIB, &[(2, MIB), (3, MIB)], false),
        ];

        for (disk_bytes, followers, expected) in cases {
            let admission = leader(disk_bytes, followers).await;
            assert_eq!(admission.fits(1000, &|| true), expected, "{disk_bytes}, {followers:?}");
            assert!(admission.fits(1000, &|| false), "other operations may use the reserve");
        }
    }

    #[tokio::test]
    async fn entries_in_flight_count_against_old_and_new_reports() {
        let admission = leader(100 * MIB, &[(2, 30 * MIB), (3, 0)]).await;
        assert!(admission.has_capacity(20 * MIB));

        admission.reserve(20 * MIB);
        assert!(!admission.has_capacity(20 * MIB) && admission.has_capacity(5 * MIB));

        admission.record(3, DiskReport { capacity: SendCapacity { bytes: 30 * MIB, next_index: 0 }, is_full: false });
        assert!(!admission.has_capacity(20 * MIB));
    }

    #[tokio::test]
    async fn a_successor_needs_a_quorum_with_space_to_spare() {
        assert_eq!(leader(4 * MIB, &[(2, 9 * MIB), (3, 3 * MIB)]).await.successors(1000, true), [2, 3]);

        let admission = leader(4 * MIB, &[(2, 9 * MIB), (3, 2 * MIB)]).await;
        assert!(admission.successors(1000, true).is_empty());
        assert_eq!(admission.successors(1000, false), [2, 3]);
    }

    #[tokio::test]
    async fn disks_that_have_only_just_been_freed_cause_no_handover() {
        let admission = leader(4 * MIB, &[(2, 0), (3, 0), (2, 9 * MIB), (3, 9 * MIB)]).await;

        assert!(admission.successors(1000, true).is_empty());
        assert_eq!(admission.successors(1000, false), [2, 3], "settlements must not wait");
    }

    #[tokio::test]
    async fn disks_that_were_freed_far_beyond_their_reserve_take_over_at_once() {
        let admission = leader(4 * MIB, &[(2, 0), (3, 0), (2, 40 * MIB), (3, 40 * MIB)]).await;

        assert_eq!(admission.successors(1000, true), [2, 3]);
    }
}
