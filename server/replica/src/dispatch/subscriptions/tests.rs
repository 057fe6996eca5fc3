use bytes::Bytes;
use kubemq_broker::{Name, Start, State};

use super::member::MAX_RECENT_SPANS;
use super::position::MAX_CLAIM_CHECKS;
use super::*;
use crate::replication::testing::{apply_next, publish};

/// A core with one channel of stored events.
struct SubscriptionFixture {
    core: Core,
    key: SubscriptionKey,
}

impl SubscriptionFixture {
    fn new(group: bool) -> Self {
        let name = Name::new("x").unwrap();
        let subscriber = if group { SubscriberKey::group(&name) } else { SubscriberKey::client(&name) };
        let mut fixture = Self { core: Core::new(State::default()), key: SubscriptionKey::new("e", subscriber) };
        fixture.store(1);
        fixture
    }

    fn apply(&mut self, operations: &[Operation]) {
        let applied = apply_next(&mut self.core.state, operations);
        self.core.process_effects(applied.effects);
    }

    fn store(&mut self, count: usize) {
        self.apply(&vec![publish(Kind::EventsStore, "e", "event"); count]);
    }

    fn join(&mut self) -> Arc<Member> {
        self.core.dispatch.subscriptions.announce(&self.key).unwrap();
        self.join_announced(&self.key.clone(), Connection::default())
    }

    fn join_announced(&mut self, key: &SubscriptionKey, connection: Connection) -> Arc<Member> {
        let channel = self.core.state.channel(Kind::EventsStore, "e").unwrap().id();
        self.core.join(key, OpenedCursor { channel, after: 0, generation: 0 }, connection).unwrap()
    }

    /// Assigns events to a member and buffers them. Returns how many.
    fn assign(&mut self, member: &Member, events: u64) -> u64 {
        let want = FetchLimit { events, bytes: u64::MAX };
        let assigned = self.core.assign_events(&self.key, member, want, Waker::noop());
        let Some(Assignment { generation, ranges, .. }) = assigned else { return 0 };
        let sequences =
            ranges.iter().flat_map(|range| range.first_sequence..range.first_sequence + u64::from(range.count));
        let read: Vec<StoredEvent> = sequences
            .map(|sequence| StoredEvent {
                sequence,
                time: 0,
                wall_time: None,
                event: Some(Bytes::from_static(b"event")),
            })
            .collect();
        let count = read.len() as u64;
        member.add(generation, read, Default::default());
        count
    }

    fn commit_offsets(&mut self) -> Vec<u64> {
        self.core.collect_offsets().iter().map(offset).collect()
    }
}

fn offset(commit: &OffsetCommit) -> u64 {
    let Operation::MoveCursor { after, .. } = &commit.operation else { panic!("{commit:?}") };
    *after
}

fn take(member: &Member, count: usize) -> Vec<u64> {
    (0..count).map_while(|_| member.take()).map(|(event, _)| event.sequence).collect()
}

#[test]
fn consumed_events_are_committed_at_the_second_check() {
    let mut fixture = SubscriptionFixture::new(false);
    fixture.store(9);
    let member = fixture.join();
    assert_eq!(fixture.assign(&member, 100), 10);
    assert_eq!(take(&member, 4), [1, 2, 3, 4]);
    assert_eq!(fixture.commit_offsets(), [0], "consumed events are counted, but the offset has not moved yet");
    assert_eq!(take(&member, 3), [5, 6, 7]);
    assert_eq!(fixture.commit_offsets(), [4]);
    assert_eq!(take(&member, 3), [8, 9, 10]);
    assert_eq!(fixture.commit_offsets(), [7]);
    assert_eq!(fixture.assign(&member, 100), 0, "the member waits for more events");
    assert_eq!(fixture.commit_offsets(), [10]);
    assert_eq!(fixture.commit_offsets(), [0; 0], "there is nothing new to commit");
}

#[test]
fn a_lost_member_does_not_release_the_events_that_another_member_has() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(9);
    let first = fixture.join();
    assert_eq!(fixture.assign(&first, 100), 10);
    // This member took some of them under the previous leader, and was out of reach since.
    let late = fixture.join();
    fixture.core.dispatch.subscriptions.record_received_before(&fixture.key, &late, &[(1, 6)]);
    fixture.core.remove_member(&fixture.key, &late, Leave::Lost);
    assert_eq!(fixture.assign(&first, 100), 0);

    let next = fixture.join();
    fixture.core.remove_member(&fixture.key, &first, Leave::Lost);
    assert_eq!(fixture.assign(&next, 100), 10, "nothing is lost");
}

#[test]
fn only_a_clean_leave_commits_the_latest_events() {
    for (leave, expected) in [(Leave::Clean, 4), (Leave::Lost, 0)] {
        let mut fixture = SubscriptionFixture::new(false);
        fixture.store(9);
        let member = fixture.join();
        fixture.assign(&member, 100);
        take(&member, 4);
        let commit = fixture.core.remove_member(&fixture.key, &member, leave).and_then(|left| left.commit);
        assert_eq!(commit.as_ref().map(offset), Some(expected));
        assert!(fixture.core.dispatch.subscriptions.is_empty());
    }
}

#[test]
fn a_stalled_connection_releases_its_buffer_and_commits_nothing() {
    let mut fixture = SubscriptionFixture::new(false);
    fixture.store(9);
    let member = fixture.join();
    fixture.assign(&member, 100);
    take(&member, 4);
    fixture.commit_offsets();
    assert_eq!(fixture.commit_offsets(), [0; 0], "the last consumed events may still be in transit");
    assert_eq!(take(&member, 1), [0; 0], "a stalled member buffers nothing");
    assert_eq!(fixture.assign(&member, 100), 6);
    assert_eq!(take(&member, 100), [5, 6, 7, 8, 9, 10]);
    assert_eq!(fixture.commit_offsets(), [4]);
}

#[test]
fn a_read_of_revoked_events_is_discarded() {
    let mut fixture = SubscriptionFixture::new(false);
    let member = fixture.join();
    let assigned = fixture.core.assign_events(&fixture.key, &member, FetchLimit { events: 9, bytes: 9 }, Waker::noop());
    let Assignment { generation, .. } = assigned.unwrap();
    // The connection does not poll for a whole check interval.
    fixture.commit_offsets();
    fixture.commit_offsets();
    member.add(
        generation,
        vec![StoredEvent { sequence: 1, time: 0, wall_time: None, event: None }],
        Default::default(),
    );
    assert!(member.take().is_none());
    assert_eq!(fixture.assign(&member, 9), 1);
}

#[test]
fn group_members_split_events_and_take_over_from_one_that_leaves() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(99);
    let one = fixture.join();
    let two = fixture.join();
    assert_eq!((fixture.assign(&one, 100), fixture.assign(&two, 100)), (50, 25));
    assert_eq!(take(&one, 10), (1..=10).collect::<Vec<_>>());
    assert_eq!(take(&two, 25), (51..=75).collect::<Vec<_>>());
    let commit = fixture.core.remove_member(&fixture.key, &one, Leave::Clean).and_then(|left| left.commit).unwrap();
    assert_eq!(offset(&commit), 10, "no other member has consumed the following events");
    assert_eq!(fixture.assign(&two, 1000), 65);
    let rest = take(&two, 65);
    assert_eq!(rest, (11..=50).chain(76..=100).collect::<Vec<_>>(), "older events come first");
    assert_eq!(fixture.assign(&two, 1), 0);
    fixture.commit_offsets();
    assert_eq!(fixture.commit_offsets(), [100]);
}

#[test]
fn assignments_are_limited_in_a_group_with_several_members() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(999);
    let one = fixture.join();
    let two = fixture.join();
    assert_eq!((fixture.assign(&one, 1000), fixture.assign(&two, 1000)), (MAX_EVENTS_PER_TURN, MAX_EVENTS_PER_TURN));
}

#[test]
fn events_of_a_lost_member_are_read_again_by_the_others() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(3);
    let one = fixture.join();
    let two = fixture.join();
    fixture.assign(&one, 100);
    assert_eq!(take(&one, 2), [1, 2]);
    let commit = fixture.core.remove_member(&fixture.key, &one, Leave::Lost).and_then(|left| left.commit);
    assert_eq!(commit.as_ref().map(offset), Some(0));
    fixture.assign(&two, 100);
    assert_eq!(take(&two, 9), [1, 2, 3, 4]);
}

#[test]
fn the_offset_follows_confirmed_events_and_lags_for_a_lost_client() {
    for (leave, expected) in [(Leave::Clean, 7), (Leave::Lost, 3)] {
        let mut fixture = SubscriptionFixture::new(false);
        fixture.store(9);
        fixture.core.dispatch.subscriptions.announce(&fixture.key).unwrap();
        let connection = Connection::over_network(kubemq_runtime::Clock::real());
        let member = fixture.join_announced(&fixture.key.clone(), connection.clone());
        assert_eq!(fixture.assign(&member, 100), 10);
        take(&member, 4);
        member.arrivals.record_written(3);
        assert!(fixture.core.dispatch.subscriptions.ping_unconfirmed(), "the client has not confirmed the events");
        connection.record_ping_ack(connection.ping().unwrap());
        assert_eq!(fixture.commit_offsets(), [0], "consumed events are counted, but the offset has not moved yet");
        assert_eq!(take(&member, 3), [5, 6, 7]);
        assert_eq!(fixture.commit_offsets(), [3]);
        member.arrivals.record_written(7);
        for _ in 0..3 {
            assert!(
                fixture.commit_offsets().iter().all(|after| *after == 3),
                "the client has not responded to a ping since"
            );
        }
        connection.record_ping_ack(connection.ping().unwrap());
        let commit = fixture.core.remove_member(&fixture.key, &member, leave).and_then(|left| left.commit);
        assert_eq!(commit.as_ref().map_or(3, offset), expected);
    }
}

#[test]
fn a_client_with_two_subscriptions_has_the_offset_of_the_slower() {
    let mut fixture = SubscriptionFixture::new(false);
    fixture.store(9);
    let one = fixture.join();
    let mut key = fixture.key.clone();
    fixture.core.dispatch.subscriptions.announce_another(&mut key);
    let two = fixture.join_announced(&key, Connection::default());
    fixture.assign(&one, 100);
    let first = std::mem::replace(&mut fixture.key, key.clone());
    fixture.assign(&two, 100);
    assert_eq!((take(&one, 10).len(), take(&two, 4).len()), (10, 4), "both get every event");
    fixture.commit_offsets();
    take(&two, 1);
    fixture.key = first.clone();
    assert_eq!(fixture.assign(&one, 1), 0, "the member waits for more events");
    assert_eq!(fixture.commit_offsets(), [4]);
    let commit = fixture.core.remove_member(&key, &two, Leave::Lost).and_then(|left| left.commit);
    assert_eq!(commit.as_ref().map(offset), Some(10), "a subscription that ended does not hold back the offset");
    assert!(fixture.core.remove_member(&first, &one, Leave::Clean).and_then(|left| left.commit).is_none());
    assert!(fixture.core.dispatch.subscriptions.is_empty());
}

#[test]
fn a_client_is_announced_once_and_a_group_many_times() {
    let mut fixture = SubscriptionFixture::new(false);
    assert!(fixture.core.dispatch.subscriptions.announce(&fixture.key).is_ok());
    assert!(fixture.core.dispatch.subscriptions.announce(&fixture.key).is_err());
    assert!(!fixture.core.dispatch.subscriptions.is_free(&fixture.key));
    fixture.core.dispatch.subscriptions.withdraw(&fixture.key);
    assert!(
        fixture.core.dispatch.subscriptions.is_free(&fixture.key) && fixture.core.dispatch.subscriptions.is_empty()
    );
    let mut fixture = SubscriptionFixture::new(true);
    let members = [fixture.join(), fixture.join()];
    assert_eq!(fixture.core.dispatch.subscriptions.count("e"), members.len());
}

#[test]
fn a_recreated_channel_is_read_from_its_start() {
    let mut fixture = SubscriptionFixture::new(false);
    fixture.store(4);
    let member = fixture.join();
    fixture.assign(&member, 100);
    take(&member, 5);
    let kind = Kind::EventsStore;
    let channel = Name::new("e").unwrap();
    fixture.apply(&[Operation::Delete { kind, channel }]);
    assert_eq!(fixture.assign(&member, 100), 0);
    fixture.store(2);
    assert_eq!(fixture.assign(&member, 100), 2);
    assert_eq!(take(&member, 9), [1, 2]);
    fixture.commit_offsets();
    fixture.assign(&member, 1);
    assert_eq!(fixture.commit_offsets(), [2]);
}

#[test]
fn recently_consumed_spans_are_bounded() {
    let mut fixture = SubscriptionFixture::new(true);
    let member = fixture.join();
    (0..3 * MAX_RECENT_SPANS as u64).for_each(|number| assert!(member.take_remote(2 * number)));
    let recent = member.report_received();
    assert_eq!(
        (recent.len(), recent[0]),
        (MAX_RECENT_SPANS, (4 * MAX_RECENT_SPANS as u64, 4 * MAX_RECENT_SPANS as u64 + 1))
    );
}

#[test]
fn a_new_leader_assigns_only_events_that_no_member_has() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(19);
    let subscriber = fixture.key.subscriber.clone();
    fixture.apply(&[Operation::OpenCursor { channel: Name::new("e").unwrap(), subscriber, start: Start::First }]);
    let one = fixture.join();
    let other = fixture.join();
    for (member, from) in [(&one, 1), (&other, 6), (&one, 11)] {
        (from..from + 3).for_each(|sequence| assert!(member.take_remote(sequence)));
    }
    let channel = fixture.core.state.channel(Kind::EventsStore, "e").unwrap().id();
    fixture.core.reset_for_new_leader(1);
    // A member at another node has received these.
    let received = ReceivedEvents {
        channel,
        group: fixture.key.subscriber.clone(),
        events: vec![(4, 5), (14, 16)],
        generation: 0,
    };
    fixture.core.dispatch.subscriptions.record_received(vec![received]);
    fixture.core.start_delivering();
    assert!(!one.take_remote(16), "the event came from the previous leader");
    assert_eq!(fixture.commit_offsets(), [0; 0], "no event is known to have arrived");
    assert!(take(&one, 1).is_empty() && take(&other, 1).is_empty());
    assert_eq!(fixture.commit_offsets(), [3], "the events of local members count as arrived at the next check");
    let mut left = Vec::new();
    while fixture.assign(&one, 100) + fixture.assign(&other, 100) > 0 {
        left.extend(take(&one, 100));
        left.extend(take(&other, 100));
    }
    left.sort_unstable();
    assert_eq!(left, [5, 9, 10, 16, 17, 18, 19, 20]);
    // The member at the other node never rejoins.
    let reassigned = (0..MAX_CLAIM_CHECKS).find_map(|_| {
        fixture.commit_offsets();
        Some(fixture.assign(&one, 100) + fixture.assign(&other, 100)).filter(|reassigned| *reassigned > 0)
    });
    assert_eq!(reassigned, Some(3));
}

#[test]
fn claims_survive_a_member_that_joins_while_the_leader_takes_over() {
    for has_joined in [false, true] {
        let mut fixture = SubscriptionFixture::new(true);
        fixture.store(5);
        let key = fixture.key.clone();
        let name = Name::new("e").unwrap();
        let channel = fixture.core.state.channel(Kind::EventsStore, "e").unwrap().id();
        fixture.apply(&[Operation::OpenCursor {
            channel: name,
            subscriber: key.subscriber.clone(),
            start: Start::First,
        }]);
        fixture.core.reset_for_new_leader(1);
        let received = ReceivedEvents { channel, group: key.subscriber.clone(), events: vec![(2, 5)], generation: 0 };
        fixture.core.dispatch.subscriptions.record_received(vec![received]);
        fixture.core.dispatch.subscriptions.announce(&key).unwrap();
        let early = has_joined.then(|| fixture.join_announced(&key, Connection::default()));
        fixture.core.start_delivering();
        let member = early.unwrap_or_else(|| fixture.join_announced(&key, Connection::default()));
        fixture.assign(&member, 100);
        assert_eq!(take(&member, 6), [1, 5, 6], "joined before the start: {has_joined}");
    }
}

#[test]
fn events_of_a_member_that_will_rejoin_stay_reserved_for_a_while() {
    let mut fixture = SubscriptionFixture::new(true);
    fixture.store(5);
    let key = fixture.key.clone();
    fixture.core.dispatch.subscriptions.announce(&key).unwrap();
    let remote = fixture.join_announced(&key, Connection::with_explicit_confirmation());
    (0..MAX_CLAIM_CHECKS).for_each(|_| drop(fixture.commit_offsets()));
    fixture.assign(&remote, 100);
    take(&remote, 5);
    let other = fixture.join();
    remote.arrivals.record_written(1);
    remote.keep_for_rejoin(3);
    fixture.core.remove_member(&key, &remote, Leave::Clean);
    let read_after = |fixture: &mut SubscriptionFixture, checks| {
        (0..checks).for_each(|_| drop(fixture.commit_offsets()));
        while fixture.assign(&other, 100) > 0 {}
        take(&other, 6)
    };
    assert_eq!(read_after(&mut fixture, 1), [4, 5, 6]);
    assert_eq!(read_after(&mut fixture, MAX_CLAIM_CHECKS), [2, 3], "the member did not rejoin");
}

#[test]
fn a_reset_ends_the_subscriptions_and_voids_the_claims_of_the_previous_generation() {
    let mut fixture = SubscriptionFixture::new(true);
    let key = fixture.key.clone();
    let channel = fixture.core.state.channel(Kind::EventsStore, "e").unwrap().id();
    let subscriber = key.subscriber.clone();
    fixture.store(9);
    let open =
        Operation::OpenCursor { channel: Name::new("e").unwrap(), subscriber: subscriber.clone(), start: Start::First };
    fixture.apply(&[Operation::Raise { level: kubemq_broker::NEWEST_LEVEL }, open]);
    let old = fixture.join();
    fixture.assign(&old, 100);
    let claim = ReceivedEvents { channel, group: subscriber.clone(), events: vec![(4, 6)], generation: 0 };
    fixture.core.record_current_claims(vec![claim.clone()]);
    fixture.apply(&[Operation::ResetCursor { channel, subscriber, to: Some(Start::At(3)) }]);
    assert!(old.is_reset() && take(&old, 1).is_empty());
    fixture.core.record_current_claims(vec![claim]);

    // This member opened its cursor before the reset.
    let new = fixture.join();
    assert_eq!(fixture.assign(&old, 100), 0);
    assert!(fixture.core.remove_member(&key, &old, Leave::Clean).and_then(|left| left.commit).is_none());
    fixture.assign(&new, 100);
    assert_eq!(take(&new, 4), [3, 4, 5, 6]);
}

#[test]
fn skipped_events_are_not_counted_and_do_not_hold_back_the_offset() {
    for (confirmed, expected) in [(0, 1), (1, 2), (2, 5), (3, 8)] {
        let mut fixture = SubscriptionFixture::new(true);
        fixture.store(7);
        fixture.core.dispatch.subscriptions.announce(&fixture.key).unwrap();
        let member = fixture.join_announced(&fixture.key.clone(), Connection::with_explicit_confirmation());
        let want = FetchLimit { events: 8, bytes: u64::MAX };
        let Assignment { generation, .. } =
            fixture.core.assign_events(&fixture.key, &member, want, Waker::noop()).unwrap();
        let read = |sequence| StoredEvent {
            sequence,
            time: 0,
            wall_time: None,
            event: [2, 3, 6].contains(&sequence).then(Bytes::new),
        };
        member.add(generation, (1..=8).map(read).collect(), Default::default());
        while member.take().is_some() {}
        assert_eq!(member.taken(), (3, false));
        member.arrivals.record_written(confirmed);
        let commit = fixture.core.remove_member(&fixture.key, &member, Leave::Clean).and_then(|left| left.commit);
        assert_eq!(commit.as_ref().map(offset), Some(expected), "{confirmed} confirmed");
    }
}

#[test]
fn a_silent_member_loses_its_events_and_gets_more_time_after_it_recovers() {
    let mut fixture = SubscriptionFixture::new(true);
    let other = fixture.join();
    fixture.core.dispatch.subscriptions.announce(&fixture.key).unwrap();
    let connection = Connection::over_network(kubemq_runtime::Clock::real());
    let silent = fixture.join_announced(&fixture.key.clone(), connection.clone());

    for round in 1..=2 {
        fixture.assign(&silent, 1);
        assert_eq!(take(&silent, 1), [round]);
        silent.arrivals.record_written(round);

        for _ in 0..round * MAX_SILENT_CHECKS {
            assert_eq!(fixture.assign(&other, 1), 0);
            assert!(fixture.commit_offsets().iter().all(|after| *after < round), "the event counts as lag");
        }

        fixture.store(1);
        assert_eq!(fixture.assign(&silent, 1), 0);
        fixture.assign(&other, 1);
        assert_eq!(take(&other, 1), [round]);

        connection.record_ping_ack(connection.ping().unwrap());
        fixture.commit_offsets();
    }
}
