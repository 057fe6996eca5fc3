use super::*;
use crate::stored_events::Write;
use crate::world::Cause;

const MILLI: u64 = 1_000_000;
const SINGLE: Subscriber = Subscriber { channel: 0, number: 1, group: false, from_first: true };
const GROUP: Subscriber = Subscriber { group: true, ..SINGLE };
const CONNECTION: LeaderConnection = LeaderConnection { incarnation: 1, losses: 0 };
const LEADERSHIP: Leadership = Leadership { node: 1, term: 1 };
/// The node of the first subscription.
const NODE: usize = 3;

/// Returns a history in which `NODE` confirms a write every 10 ms during `millis`.
fn writing(millis: Range<u64>) -> Subscriptions {
    let mut subscriptions = Subscriptions::default();
    for at in millis.step_by(10) {
        let (submitted, confirmed) = (at * MILLI, (at + 1) * MILLI);
        let write = Write { connection: CONNECTION, submitted, confirmed, node_times: (submitted, confirmed) };
        subscriptions.writes.record(NODE, write);
    }
    subscriptions
}

/// A client is sent event `i` at `100 * i` ms until its subscription ends at 3 s. Returns the first event that it may
/// be sent when it subscribes again at 4 s.
fn first_allowed(mut subscriptions: Subscriptions, closed_cleanly: Option<LeaderConnection>) -> u64 {
    let outages = Outages::default();
    let first = subscriptions.open(SINGLE, NODE, 0);
    for sequence in 1..30 {
        subscriptions.sent(first, sequence, LEADERSHIP, 100 * sequence * MILLI, &outages).unwrap();
    }
    if let Some(connection) = closed_cleanly {
        subscriptions.close_cleanly(first, connection);
    }
    subscriptions.end(first, 3_000 * MILLI);
    let second = subscriptions.open(SINGLE, 2, 4_000 * MILLI);
    (1..).find(|sequence| subscriptions.sent(second, *sequence, LEADERSHIP, 4_001 * MILLI, &outages).is_ok()).unwrap()
}

#[test]
fn only_the_last_second_is_sent_again_after_a_broken_connection() {
    assert_eq!(first_allowed(writing(0..5_000), None), 20);
}

#[test]
fn nothing_is_sent_again_after_a_clean_close() {
    assert_eq!(first_allowed(writing(0..5_000), Some(CONNECTION)), 30);
}

#[test]
fn more_is_sent_again_if_the_node_could_not_save_the_offset() {
    assert_eq!(first_allowed(writing(0..2_000), Some(CONNECTION)), 10);
    let lost_connection = LeaderConnection { incarnation: 0, losses: 0 };
    assert_eq!(first_allowed(writing(0..5_000), Some(lost_connection)), 20);
}

/// A member is sent an event at 0 ms, and another member is sent it at 5 s. `meanwhile` adds what happened in between.
fn duplicate(meanwhile: impl FnOnce(&mut Subscriptions, SubscriptionId, &mut Outages)) -> Result<Option<Excuse>, ()> {
    let (mut subscriptions, mut outages) = (writing(0..5_000), Outages::default());
    let (first, second) = (subscriptions.open(GROUP, NODE, 0), subscriptions.open(GROUP, 2, 0));
    assert_eq!(subscriptions.sent(first, 1, LEADERSHIP, 0, &outages), Ok(None));
    meanwhile(&mut subscriptions, first, &mut outages);
    subscriptions.sent(second, 1, LEADERSHIP, 5_000 * MILLI, &outages).map_err(drop)
}

#[test]
fn a_duplicate_in_a_group_needs_a_member_that_left_or_was_out_of_reach() {
    assert_eq!(duplicate(|_, _, _| {}), Err(()));
    assert_eq!(duplicate(|subscriptions, first, _| subscriptions.end(first, MILLI)), Ok(None));
    let stalled = |node| duplicate(|_, _, outages| outages.begin(node, Cause::Stall, MILLI));
    assert_eq!((stalled(NODE), stalled(4)), (Ok(Some(Excuse::GroupDuplicateDuringOutage)), Err(())));
}

#[test]
fn a_member_that_stops_reading_for_a_second_loses_only_its_last_events() {
    let paused = |from, to| duplicate(|subscriptions, first, _| subscriptions.pause(first, from * MILLI..to * MILLI));
    assert_eq!(paused(500, 2_000), Ok(Some(Excuse::GroupDuplicateAfterPause)));
    assert_eq!(paused(500, 1_000), Err(()), "the pause is too short");
    assert_eq!(paused(2_000, 4_000), Err(()), "the event is older than the last second");
}

#[test]
fn a_pause_also_affects_older_events_if_the_offset_was_held_back() {
    let (mut subscriptions, outages) = (writing(0..5_000), Outages::default());
    let (first, second) = (subscriptions.open(GROUP, NODE, 0), subscriptions.open(GROUP, 2, 0));
    subscriptions.sent(first, 2, LEADERSHIP, 0, &outages).unwrap();
    subscriptions.pause(first, 2_000 * MILLI..4_000 * MILLI);
    let sent = [1, 2].map(|sequence| subscriptions.sent(second, sequence, LEADERSHIP, 5_000 * MILLI, &outages));
    assert_eq!(sent, [Ok(None), Ok(Some(Excuse::GroupDuplicateAfterPause))]);
}
