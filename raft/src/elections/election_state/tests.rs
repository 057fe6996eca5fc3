use super::*;

/// Longer than any test, so that no promise expires.
const LEASE: Duration = Duration::from_secs(1000);
const TIMEOUT: Duration = Duration::from_secs(100);

/// Returns the state of node 1, which has never voted.
fn fresh() -> ElectionState {
    ElectionState::new(1, Vote::new(0, 0), LEASE, Clock::real())
}

#[test]
fn a_promise_blocks_every_election_except_a_transfer() {
    let elections = fresh();
    let leader = Vote::new_committed(1, 2);
    assert_eq!(elections.accept_leader(leader, None), Ok(()));
    assert!(!elections.grants_pre_vote(Vote::new(2, 3), true, TIMEOUT));
    assert!(elections.begin_vote(Vote::new(2, 3), None).is_none());
    assert!(elections.vote_if_free().is_none());
    assert!(elections.begin_vote(Vote::new(2, 3), Some(Vote::new_committed(1, 1))).is_none(), "an earlier leader");
    assert!(elections.begin_vote(Vote::new(2, 3), Some(leader)).is_some());
}

#[test]
fn a_restarted_follower_keeps_the_longest_promise() {
    let clock = Clock::real();
    let started_at = clock.now();
    let elections = ElectionState::new(1, Vote::new_committed(1, 2), LEASE, clock);

    assert!(elections.promised_until() >= started_at + LEASE * 4);
    assert!(elections.begin_vote(Vote::new(2, 3), None).is_none());
    assert!(elections.begin_vote(Vote::new(2, 2), None).is_some(), "the leader itself campaigns");
}

#[test]
fn a_promise_outlasts_an_election_that_a_late_pre_vote_started() {
    let elections = fresh();
    assert_eq!(elections.accept_leader(Vote::new_committed(1, 2), None), Ok(()));
    let promised_until = elections.promised_until();

    drop(elections.begin_save(Vote::new(2, 1)));
    assert_eq!(elections.promised_until(), promised_until);
}

#[test]
fn no_promise_is_made_while_a_higher_vote_is_undecided() {
    let elections = fresh();
    let deciding = elections.begin_vote(Vote::new(2, 3), None);
    assert_eq!(elections.accept_leader(Vote::new_committed(1, 2), None), Err(NotAccepted::Electing));
    drop(elections.begin_save(Vote::new(2, 3)));
    assert_eq!(elections.accept_leader(Vote::new_committed(1, 2), None), Err(NotAccepted::Deposed(Vote::new(2, 3))));
    assert_eq!(elections.accept_leader(Vote::new_committed(2, 3), None), Ok(()), "the winner need not wait");
    drop(deciding);
}

#[test]
fn a_leader_that_votes_or_resigns_no_longer_leads() {
    let elections = fresh();
    let own = Vote::new_committed(1, 1);
    let saving = elections.begin_save(own);
    assert_eq!(elections.unsaved_win(), Some(own), "heartbeats do not wait for the disk");
    drop(saving);
    let deciding = elections.begin_vote(Vote::new(2, 3), Some(own));
    assert!(!elections.leads_with(own));
    drop(deciding);
    assert!(elections.leads_with(own), "the vote was not granted");
    elections.resign(own);
    assert!(!elections.leads_with(own));
}

#[test]
fn late_requests_from_an_exited_leader_do_not_delay_the_election() {
    let elections = fresh();
    let leader = Vote::new_committed(1, 2);
    assert_eq!(elections.accept_leader(leader, None), Ok(()));
    elections.on_exit(3);
    assert!(matches!(elections.schedule(TIMEOUT), Schedule::At(_)), "another node exited");
    elections.on_exit(2);
    assert_eq!(elections.accept_leader(leader, None), Err(NotAccepted::Electing));
    assert!(matches!(elections.schedule(TIMEOUT), Schedule::AfterLoss(_)));
    assert!(elections.grants_pre_vote(Vote::new(2, 3), false, TIMEOUT));
}

#[test]
fn an_election_in_progress_is_not_interrupted() {
    let elections = fresh();
    let saving = elections.begin_save(Vote::new(1, 1));
    assert_eq!(elections.schedule(TIMEOUT), Schedule::Wait);
    assert!(!elections.grants_pre_vote(Vote::new(2, 3), true, TIMEOUT));
    drop(saving);
    assert!(!elections.grants_pre_vote(Vote::new(2, 3), false, TIMEOUT));
    assert!(elections.grants_pre_vote(Vote::new(2, 3), true, TIMEOUT), "this candidate cannot get that node's vote");
}

#[test]
fn the_timeout_doubles_with_each_failed_election_up_to_a_limit() {
    let elections = fresh();
    let timeouts = |elections: &ElectionState| {
        let Schedule::At(due) = elections.schedule(TIMEOUT) else { panic!("no timeout") };
        let state = elections.0.state.lock();
        due.since(state.quiet_from.max(state.promised_until)).as_secs() / TIMEOUT.as_secs()
    };
    let mut seen = Vec::new();
    for term in 1..=6 {
        drop(elections.begin_save(Vote::new(term, 1)));
        seen.push(timeouts(&elections));
    }
    assert_eq!(seen, [1, 2, 4, 8, 8, 8]);
    assert_eq!(elections.accept_leader(Vote::new_committed(7, 2), None), Ok(()));
    assert_eq!(timeouts(&elections), 1);
}

#[test]
fn a_leader_that_is_cut_off_gets_no_time_beyond_its_lease_unless_it_renews_it() {
    let timeout = Duration::from_secs(7);
    let leader = Vote::new_committed(1, 2);
    let elections = ElectionState::new(1, Vote::new(0, 0), Duration::from_secs(60), Clock::real());
    elections.accept_leader(leader, None).unwrap();
    let first = elections.promised_until();

    elections.on_cut_off(first);
    assert_eq!(elections.schedule(timeout), Schedule::AfterLoss(first));
    assert_eq!(elections.vote_if_free(), None, "the promise still holds");

    elections.accept_leader(leader, Some(Duration::from_secs(120))).unwrap();
    let renewed = Schedule::At(elections.promised_until() + timeout);
    assert_eq!(elections.schedule(timeout), renewed);
    elections.on_cut_off(first);
    assert_eq!(elections.schedule(timeout), renewed, "that probe is outdated");
}

#[test]
fn a_cut_that_heals_during_the_election_renews_no_promise() {
    let leader = Vote::new_committed(1, 2);
    let lease = Duration::from_secs(600);
    let elections = ElectionState::new(1, Vote::new(0, 0), lease, Clock::real());
    elections.accept_leader(leader, None).unwrap();

    let ended = elections.0.clock.now();
    elections.0.state.lock().promised_until = ended;
    elections.on_cut_off(ended);
    assert_eq!(elections.accept_leader(leader, None), Err(NotAccepted::Electing));
    assert_eq!(elections.accept_leader(Vote::new_committed(2, 3), None), Ok(()));
}
