use kubemq_raft::PeerError;

use super::*;

const OURS: Option<ClusterId> = Some(ClusterId(0xa));
const THEIRS: Option<ClusterId> = Some(ClusterId(0xb));

/// Nodes `a`, `b` and `c` at the addresses `A`, `B` and `C`, as seen by `name`.
fn topology(name: &str) -> Topology {
    let nodes = ["a", "b", "c"].map(|name| (name.to_owned(), name.to_uppercase())).into();
    Topology { name: name.to_owned(), nodes, is_replica: false, founds_alone: false }
}

fn empty(node: u64, name: &str) -> Report {
    Report { node, name: name.to_owned(), ..Report::default() }
}

/// A member of the cluster with the nodes 1, 2 and 3.
fn member(node: u64, name: &str) -> Report {
    let members = vec![(1, "A".to_owned()), (2, "B".to_owned()), (3, "C".to_owned())];
    Report { is_member: true, cluster_id: OURS, members, ..empty(node, name) }
}

fn leading(report: Report) -> Report {
    Report { leads: true, is_confirmed: true, ..report }
}

fn foreign(node: u64, name: &str) -> Report {
    Report { cluster_id: THEIRS, members: vec![(7, "X".to_owned()), (8, "Y".to_owned())], ..member(node, name) }
}

fn standalone(node: u64, name: &str, contents: Contents) -> Report {
    let cluster_id = Some(ClusterId(100 + node));
    let members = vec![(node, String::new())];
    Report { cluster_id, members, stage: Stage::Founding(contents), ..member(node, name) }
}

/// A survey by `c`, in which `None` did not respond.
fn survey(a: Option<Report>, b: Option<Report>) -> Survey {
    Survey([("A", a), ("B", b)].map(|(at, report)| (at.to_owned(), report.ok_or(PeerError::Timeout))).into())
}

fn situation(topology: &Topology, own: Report) -> Situation<'_> {
    let was_admitted = own.cluster_id.is_some();
    Situation { topology, own, has_joined: true, was_admitted, mismatches: BTreeMap::new() }
}

fn waits(decision: &Decision) -> bool {
    matches!(decision, Decision::Wait(_))
}

#[test]
fn an_empty_node_forms_a_cluster_only_if_all_are_empty() {
    let first = topology("a");
    let last = topology("c");
    let others = Survey([("B".to_owned(), Ok(empty(2, "b"))), ("C".to_owned(), Ok(empty(3, "c")))].into());
    assert!(matches!(situation(&first, empty(1, "a")).when_empty(&others), Decision::Form(all) if all.len() == 3));
    let mut with_data = others;
    with_data.0.insert("C".to_owned(), Ok(standalone(3, "c", Contents::Nothing)));
    assert!(waits(&situation(&first, empty(1, "a")).when_empty(&with_data)));

    let mut with_joining = with_data;
    with_joining.0.insert("C".to_owned(), Ok(Report { is_joining: true, ..empty(3, "c") }));
    assert!(waits(&situation(&first, empty(1, "a")).when_empty(&with_joining)), "c has found a cluster elsewhere");

    let c = situation(&last, empty(9, "c"));
    assert!(waits(&c.when_empty(&survey(Some(empty(1, "a")), Some(empty(2, "b"))))));
    assert!(waits(&c.when_empty(&survey(Some(member(1, "a")), Some(empty(2, "b"))))), "a survivor has no leader");
    let expected_here = survey(Some(leading(member(1, "a"))), Some(leading(foreign(7, "b"))));
    assert_eq!(c.when_empty(&expected_here), Decision::Join("A".to_owned()));
    assert!(waits(&c.when_empty(&survey(Some(member(1, "a")), Some(leading(foreign(7, "b")))))));
}

#[test]
fn recovery_is_suggested_only_without_a_majority() {
    let topology = topology("c");
    let suggests = |decision| matches!(decision, Decision::Wait(reason) if reason.contains("cluster recover"));
    let c = situation(&topology, member(3, "c"));
    assert!(!suggests(c.when_member(&survey(Some(member(1, "a")), Some(member(2, "b"))))));
    assert!(!suggests(c.when_member(&survey(Some(member(1, "a")), None))));
    assert!(suggests(c.when_member(&survey(None, None))));
    assert!(suggests(c.when_member(&survey(Some(empty(8, "a")), Some(empty(9, "b"))))), "two disks are lost");
    let wiped = situation(&topology, empty(9, "c"));
    assert!(!suggests(wiped.when_empty(&survey(Some(member(1, "a")), Some(member(2, "b"))))));
    assert!(suggests(wiped.when_empty(&survey(Some(member(1, "a")), None))));
}

#[test]
fn a_node_among_old_ones_names_the_remedy_and_founds_nothing() {
    let topology = topology("c");
    let too_old = || Err(PeerError::Rejected("finalize first".to_owned()));
    let survey = Survey([("A".to_owned(), too_old()), ("B".to_owned(), too_old())].into());
    let waiting = Decision::Wait("finalize first".to_owned());

    assert_eq!(situation(&topology, member(3, "c")).when_member(&survey), waiting);
    assert_eq!(situation(&topology, standalone(3, "c", Contents::Data)).when_alone(&survey, true), waiting);
    assert!(waits(&situation(&topology, empty(3, "c")).when_empty(&survey)));
}

#[test]
fn the_standalone_node_with_data_founds_the_cluster() {
    use Contents::{Channels, Data, Nothing};
    let topology = topology("c");
    let decide = |own, a: Option<Contents>, b: Option<Contents>, is_grace_over| {
        let survey = survey(a.map(|a| standalone(1, "a", a)), b.map(|b| standalone(2, "b", b)));
        situation(&topology, standalone(3, "c", own)).when_alone(&survey, is_grace_over)
    };
    assert_eq!(decide(Data, Some(Channels), Some(Nothing), false), Decision::Proceed);
    assert!(waits(&decide(Data, Some(Nothing), None, false)));
    assert_eq!(decide(Data, Some(Nothing), None, true), Decision::Proceed);
    assert_eq!(decide(Data, None, Some(Data), true), refuse(Refusal::SeveralHoldData("b".to_owned())));
    assert!(waits(&decide(Channels, Some(Nothing), None, true)), "the silent node may hold messages");
    assert_eq!(decide(Channels, Some(Nothing), Some(Nothing), true), Decision::Proceed);
    assert!(waits(&decide(Nothing, Some(Nothing), Some(Nothing), true)), "the first name founds the cluster");

    let founded = survey(Some(leading(member(1, "a"))), None);
    let decide = |own| situation(&topology, standalone(9, "c", own)).when_alone(&founded, true);
    assert_eq!(decide(Channels), resync(Resync::HoldsNoData));
    assert!(matches!(decide(Data), Decision::Stop(Verdict::Refuse(Refusal::OtherCluster { .. }))));
}

#[test]
fn a_standalone_peer_that_is_still_reading_its_log_is_not_a_cluster() {
    let topology = topology("c");
    let reading = Report { stage: Stage::Checking, ..standalone(1, "a", Contents::Nothing) };
    let survey = survey(Some(reading), Some(standalone(2, "b", Contents::Nothing)));
    let decide = |own, is_grace_over| situation(&topology, standalone(3, "c", own)).when_alone(&survey, is_grace_over);
    assert!(waits(&decide(Contents::Data, false)));
    assert_eq!(decide(Contents::Data, true), Decision::Proceed);
    assert!(waits(&decide(Contents::Channels, true)), "the peer may hold messages");
}

#[test]
fn a_copy_from_before_the_cluster_grew_does_not_serve() {
    let topology = topology("c");
    let old_copy = situation(&topology, Report { cluster_id: OURS, ..standalone(3, "c", Contents::Data) });
    assert!(waits(&old_copy.when_alone(&survey(Some(member(1, "a")), None), true)));
    assert_eq!(old_copy.when_alone(&survey(Some(leading(member(1, "a"))), None), true), resync(Resync::Diverged));
    let last_member = Report { members: vec![(3, "C".to_owned())], last_entry: Some((1, 3, 9)), ..member(3, "c") };
    let removed_while_down = survey(Some(member(1, "a")), None);
    assert_eq!(situation(&topology, last_member).when_alone(&removed_while_down, false), Decision::Proceed);
}

#[test]
fn a_clone_never_takes_the_place_of_its_original() {
    let topology = topology("c");
    let clone = situation(&topology, member(2, "c"));
    let leader = || Some(leading(member(1, "a")));
    assert_eq!(clone.when_moved(&survey(leader(), Some(member(2, "b"))), "B"), resync(Resync::Cloned("B".to_owned())));
    assert!(waits(&clone.when_moved(&survey(leader(), None), "B")), "the original may only be down");
    assert_eq!(clone.when_moved(&survey(leader(), Some(member(3, "b"))), "B"), Decision::Proceed, "swapped volumes");
    let mut elsewhere = survey(leader(), None);
    assert_eq!(clone.when_moved(&elsewhere, "old"), Decision::Proceed);
    elsewhere.0.insert("old".to_owned(), Ok(member(2, "c")));
    assert_eq!(clone.when_moved(&elsewhere, "old"), refuse(Refusal::StillRunning("old".to_owned())));
}

#[test]
fn only_a_majority_of_another_cluster_makes_a_member_refuse() {
    let topology = topology("c");
    for own in [member(3, "c"), Report { cluster_id: None, ..member(3, "c") }] {
        let c = situation(&topology, own);
        assert!(waits(&c.when_member(&survey(Some(leading(foreign(7, "a"))), None))));
        let decision = c.when_member(&survey(Some(foreign(7, "a")), Some(foreign(8, "b"))));
        let other_cluster = Refusal::OtherCluster { own: c.own.cluster_id, other: THEIRS, address: "A".to_owned() };
        assert_eq!(decision, refuse(other_cluster));
    }
}

#[test]
fn a_member_resyncs_only_once_the_others_have_a_leader() {
    let topology = topology("c");
    let rejecting = |leader, mismatch| Situation {
        mismatches: [(leader, mismatch)].into(),
        ..situation(&topology, member(3, "c"))
    };
    let led = survey(Some(leading(member(1, "a"))), None);
    let leaderless = survey(Some(member(1, "a")), None);
    assert_eq!(rejecting(1, Mismatch::Diverged).when_member(&led), resync(Resync::Diverged));
    assert_eq!(rejecting(2, Mismatch::LostEntries).when_member(&led), resync(Resync::Outdated));
    assert_eq!(rejecting(2, Mismatch::Diverged).when_member(&led), Decision::Join("A".to_owned()), "2 has diverged");
    assert!(waits(&rejecting(1, Mismatch::Diverged).when_member(&leaderless)));
}

#[test]
fn a_removed_node_stays_out_and_a_replaced_one_resyncs() {
    let topology = topology("c");
    let led_with = |third: Option<(u64, &str)>| {
        let mut leader = leading(member(1, "a"));
        leader.members.pop();
        leader.members.extend(third.map(|(id, address)| (id, address.to_owned())));
        survey(Some(leader), None)
    };
    let c = situation(&topology, member(3, "c"));
    assert_eq!(c.when_member(&led_with(None)), Decision::Removed);
    assert_eq!(c.when_member(&led_with(Some((4, "C")))), resync(Resync::Outdated));
    let interrupted_join = situation(&topology, Report { cluster_id: None, ..member(3, "c") });
    assert_eq!(interrupted_join.when_member(&led_with(None)), Decision::Join("A".to_owned()));
}
