//! The events store: one test per API rule, over the wire against the real binary. Pauses are short unless the rule is
//! about time.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_proto::kubemq::{Event, EventReceive, Subscribe};
use kubemq_tests::stored::{StoreSubscription, from, from_first, run_and_disconnect, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout, wall};
use kubemq_tests::{Client, Options, Server, connected, connected_with, sleep, wait_until};
use tonic::{Code, Status};

const SECOND: i64 = 1_000_000_000;
/// Long enough for an unexpected event to arrive.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
const INVALID_CLIENT: &str = "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed";
const REGISTERED: &str = "stan: clientID already registered";

async fn subscribe_error(client: &Client, subscribe: Subscribe) -> Status {
    let Err(status) = client.try_read(subscribe).await else { panic!("the subscription was accepted") };
    status
}

async fn assert_rejected(subscribe: Subscribe, text: &str) {
    let (_server, client) = connected().await;
    let status = subscribe_error(&client, subscribe).await;
    assert_eq!((status.code(), status.message()), (Code::Internal, text));
}

fn in_group(subscribe: Subscribe, group: &str) -> Subscribe {
    Subscribe { group: group.into(), ..subscribe }
}

/// Ends a subscription and waits until the server has saved its offset, so that later events are not in flight to it.
async fn unsubscribe(client: &Client, subscription: StoreSubscription, subscribe: &Subscribe) {
    drop(subscription);
    let listed = [("channel_type", "events_store"), ("channel_search", subscribe.channel.as_str())];
    let reads = async || client.manage("list-channels", &listed).await.unwrap().body;
    wait_until("the offset to be saved", WAIT_TIMEOUT, async || {
        let list: serde_json::Value = serde_json::from_slice(&reads().await).unwrap();
        (list[0]["readers"][0]["lag"] == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn s_01_an_undefined_start_is_111() {
    let text = "Error 111: invalid subscription type, cannot be undefined or 0";
    assert_rejected(from("s-01", "c", EventsStoreType::Undefined, 0), text).await;
}

#[tokio::test]
async fn s_02_invalid_start_sequence_is_112() {
    let text = "Error 112: invalid subscription type start at sequence value, cannot by 0 or negative";
    for value in [0, -1] {
        assert_rejected(from("s-02", "c", EventsStoreType::StartAtSequence, value), text).await;
    }
}

#[tokio::test]
async fn s_03_invalid_start_time_is_113() {
    let text = "Error 113: invalid subscription type start at time value, cannot by 0 or negative";
    assert_rejected(from("s-03", "c", EventsStoreType::StartAtTime, 0), text).await;
}

#[tokio::test]
async fn s_04_invalid_start_time_delta_is_114() {
    let text = "Error 114: invalid subscription type start at time delta value, cannot by 0 or negative";
    assert_rejected(from("s-04", "c", EventsStoreType::StartAtTimeDelta, 0), text).await;
}

#[tokio::test]
async fn s_05_wildcards_are_107() {
    assert_rejected(from_first("a.*", "c"), "Error 107: invalid channel value, no wildcards are allowed").await;
}

#[tokio::test]
async fn s_06_a_client_id_with_a_dot_is_invalid() {
    assert_rejected(from_first("s-06", "a.b"), INVALID_CLIENT).await;
}

#[tokio::test]
async fn s_07_an_empty_client_id_is_101() {
    assert_rejected(from_first("s-07", ""), "Error 101: invalid clientID value, cannot be empty").await;
}

#[tokio::test]
async fn s_08_channel_is_validated_before_the_start_position() {
    assert_rejected(from("", "c", EventsStoreType::Undefined, 0), "Error 102: invalid channel value, cannot be empty")
        .await;
}

#[tokio::test]
async fn s_09_start_from_first_replays_and_then_follows() {
    let (_server, client) = connected().await;
    client.store("s-09", 1..=10).await;
    let mut subscription = client.read(from_first("s-09", "c")).await;
    for number in 1..=10 {
        let event = subscription.next().await;
        assert_eq!((event.sequence, event.channel.as_str()), (number, "s-09"));
        assert_eq!(event.body, number.to_string());
        assert!((wall() - event.timestamp).abs() < 600 * SECOND, "{}", event.timestamp);
    }
    client.store("s-09", [11]).await;
    assert_eq!(subscription.sequences(1).await, [11]);
}

#[tokio::test]
async fn s_10_start_from_last() {
    let (_server, client) = connected().await;
    client.store("s-10", 1..=10).await;
    let mut subscription = client.read(from("s-10", "c", EventsStoreType::StartFromLast, 0)).await;
    client.store("s-10", [11]).await;
    assert_eq!(subscription.sequences(2).await, [10, 11]);
}

#[tokio::test]
async fn s_11_only_new_events() {
    let (_server, client) = connected().await;
    client.store("s-11", 1..=10).await;
    let mut subscription = client.read(from("s-11", "c", EventsStoreType::StartNewOnly, 0)).await;
    client.store("s-11", [11]).await;
    assert_eq!(subscription.sequences(1).await, [11]);
    subscription.assert_silent(QUIET_PERIOD).await;
}

#[tokio::test]
async fn s_12_start_at_a_sequence() {
    let (_server, client) = connected().await;
    client.store("s-12", 1..=10).await;
    let mut subscription = client.read(from("s-12", "c", EventsStoreType::StartAtSequence, 4)).await;
    assert_eq!(subscription.sequences(7).await, (4..=10).collect::<Vec<_>>());
    subscription.assert_silent(QUIET_PERIOD).await;
}

#[tokio::test]
async fn s_13_a_sequence_that_does_not_exist_yet_means_only_new_events() {
    let (_server, client) = connected().await;
    client.store("s-13", 1..=10).await;
    let mut subscription = client.read(from("s-13", "c", EventsStoreType::StartAtSequence, 99)).await;
    subscription.assert_silent(QUIET_PERIOD).await;
    client.store("s-13", [11]).await;
    assert_eq!(subscription.sequences(1).await, [11]);
    // SDKs resume this way: at the sequence after the last event that they received.
    let mut resumed = client.read(from("s-13", "d", EventsStoreType::StartAtSequence, 12)).await;
    client.store("s-13", [12]).await;
    assert_eq!(resumed.sequences(1).await, [12]);
}

/// Stores five events, pauses, and stores five more. Returns a timestamp within the pause.
async fn store_around_a_pause(client: &Client, channel: &str) -> i64 {
    client.store(channel, 1..=5).await;
    sleep(Duration::from_secs(2)).await;
    let timestamp = wall();
    sleep(Duration::from_millis(1100)).await;
    client.store(channel, 6..=10).await;
    timestamp
}

#[tokio::test]
async fn s_14_start_at_a_time_in_nanoseconds() {
    let (_server, client) = connected().await;
    let timestamp = store_around_a_pause(&client, "s-14").await;
    let mut subscription = client.read(from("s-14", "c", EventsStoreType::StartAtTime, timestamp)).await;
    assert_eq!(subscription.sequences(5).await, [6, 7, 8, 9, 10]);
    let mut all = client.read(from("s-14", "d", EventsStoreType::StartAtTime, timestamp - 60 * SECOND)).await;
    assert_eq!(all.sequences(10).await, (1..=10).collect::<Vec<_>>());
    // Starting at an event's exact timestamp includes that event.
    let mut events = client.read(from_first("s-14", "e")).await;
    let third = loop {
        let event = events.next().await;
        if event.sequence == 3 {
            break event.timestamp;
        }
    };
    let mut subscription = client.read(from("s-14", "f", EventsStoreType::StartAtTime, third)).await;
    assert!(subscription.next().await.sequence <= 3);
    let mut subscription = client.read(from("s-14", "g", EventsStoreType::StartAtTime, third + SECOND)).await;
    assert_eq!(subscription.sequences(1).await, [6]);
}

#[tokio::test]
async fn s_14b_start_at_a_time_sees_the_first_event_of_a_concurrently_created_channel() {
    let (_server, client) = connected().await;
    for number in 0..40 {
        let (channel, ago) = (format!("s-14b-{number}"), 60);
        let start = match number % 2 {
            0 => from(&channel, "c", EventsStoreType::StartAtTime, wall() - ago * SECOND),
            _ => from(&channel, "c", EventsStoreType::StartAtTimeDelta, ago),
        };
        let (mut subscription, ()) = tokio::join!(client.read(start), client.store(&channel, 1..=2));
        assert_eq!(subscription.sequences(2).await, [1, 2], "{channel}");
    }
}

#[tokio::test]
async fn s_15_start_at_a_time_delta() {
    let (_server, client) = connected().await;
    client.store("s-15", 1..=5).await;
    sleep(Duration::from_secs(12)).await;
    // On a busy machine, storing these can take seconds.
    client.store("s-15", 6..=10).await;
    let mut subscription = client.read(from("s-15", "c", EventsStoreType::StartAtTimeDelta, 10)).await;
    assert_eq!(subscription.sequences(5).await, [6, 7, 8, 9, 10]);
    let mut subscription = client.read(from("s-15", "d", EventsStoreType::StartAtTimeDelta, i64::MAX)).await;
    assert_eq!(subscription.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_16_start_from_last_on_an_empty_channel_gets_the_first_event() {
    let (_server, client) = connected().await;
    let mut subscription = client.read(from("s-16", "c", EventsStoreType::StartFromLast, 0)).await;
    client.store("s-16", [1]).await;
    assert_eq!(subscription.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_17_a_time_in_the_future_means_only_new_events() {
    let (_server, client) = connected().await;
    client.store("s-17", [1]).await;
    let mut subscription = client.read(from("s-17", "c", EventsStoreType::StartAtTime, wall() + 3600 * SECOND)).await;
    client.store("s-17", [2]).await;
    assert_eq!(subscription.sequences(1).await, [2]);
}

#[tokio::test]
async fn s_18_start_at_a_time_in_seconds() {
    let (_server, client) = connected().await;
    let timestamp = store_around_a_pause(&client, "s-18").await;
    // The timestamp, rounded up to a whole second, is still within the pause.
    let mut subscription = client.read(from("s-18", "c", EventsStoreType::StartAtTime, timestamp / SECOND + 1)).await;
    assert_eq!(subscription.sequences(5).await, [6, 7, 8, 9, 10]);
}

/// Stores five events and reads them with `subscribe`, then unsubscribes and stores three more.
async fn read_five_and_leave(client: &Client, channel: &str, subscribe: &Subscribe) {
    client.store(channel, 1..=5).await;
    let mut subscription = client.read(subscribe.clone()).await;
    assert_eq!(subscription.sequences(5).await, [1, 2, 3, 4, 5]);
    unsubscribe(client, subscription, subscribe).await;
    client.store(channel, 6..=8).await;
}

#[tokio::test]
async fn s_19_returning_client_resumes_at_its_offset() {
    let (_server, client) = connected().await;
    read_five_and_leave(&client, "s-19", &from_first("s-19", "c1")).await;
    let mut subscription = client.read(from_first("s-19", "c1")).await;
    assert_eq!(subscription.sequences(3).await, [6, 7, 8]);
    subscription.assert_silent(QUIET_PERIOD).await;
}

#[tokio::test]
async fn s_20_saved_offset_overrides_start_new_only() {
    let (_server, client) = connected().await;
    read_five_and_leave(&client, "s-20", &from_first("s-20", "c1")).await;
    let mut subscription = client.read(from("s-20", "c1", EventsStoreType::StartNewOnly, 0)).await;
    assert_eq!(subscription.sequences(3).await, [6, 7, 8]);
}

#[tokio::test]
async fn s_21_another_client_starts_at_its_requested_position() {
    let (_server, client) = connected().await;
    read_five_and_leave(&client, "s-21", &from_first("s-21", "c1")).await;
    let mut subscription = client.read(from_first("s-21", "c2")).await;
    assert_eq!(subscription.sequences(8).await, (1..=8).collect::<Vec<_>>());
}

#[tokio::test]
async fn s_22_group_resumes_at_its_offset_with_different_members() {
    let (_server, client) = connected().await;
    let (first, second) = (in_group(from_first("s-22", "c1"), "g"), in_group(from_first("s-22", "c2"), "g"));
    client.store("s-22", 1..=5).await;
    let mut subscription = client.read(first).await;
    assert_eq!(subscription.sequences(5).await, [1, 2, 3, 4, 5]);
    drop(subscription);
    // The end of a stream reaches the server before the connection's next request. A slightly later end would also be
    // handled.
    client.store("s-22", 6..=8).await;
    let mut subscription = client.read(second).await;
    assert_eq!(subscription.sequences(3).await, [6, 7, 8]);
    subscription.assert_silent(QUIET_PERIOD).await;
}

/// Stores `count` events and returns those that each member received. Any duplicate would arrive soon after the last
/// event.
async fn store_and_collect<const MEMBERS: usize>(
    client: &Client,
    channel: &str,
    mut members: [StoreSubscription; MEMBERS],
    count: u64,
) -> [Vec<EventReceive>; MEMBERS] {
    let left = Cell::new(count);
    let take = async |subscription: &mut StoreSubscription| {
        let mut events = Vec::new();
        loop {
            if let Some(event) = subscription.next_within(QUIET_PERIOD).await.unwrap() {
                events.push(event);
                left.set(left.get().saturating_sub(1));
            } else if left.get() == 0 {
                return events;
            }
        }
    };
    // All members stay until the end, because events in flight to a member that leaves go to the others.
    let taking = futures_util::future::join_all(members.iter_mut().map(&take));
    let sharing = async { tokio::join!(client.store(channel, 1..=count), taking) };
    let ((), shares) = timeout(WAIT_TIMEOUT, sharing).await.unwrap();
    shares.try_into().unwrap()
}

fn assert_shared(taken: &[Vec<EventReceive>], count: u64) {
    for events in taken {
        let sequences: Vec<u64> = events.iter().map(|event| event.sequence).collect();
        assert!(sequences.is_sorted(), "each member's events are in order: {sequences:?}");
    }
    let sum: usize = taken.iter().map(Vec::len).sum();
    let all: BTreeSet<u64> = taken.iter().flatten().map(|event| event.sequence).collect();
    assert_eq!((sum as u64, all), (count, (1..=count).collect()));
}

#[tokio::test]
async fn s_23_each_event_goes_to_one_member_of_a_group() {
    let (_server, client) = connected().await;
    let member = |client: &str| in_group(from_first("s-23", client), "g");
    let members = [client.read(member("c1")).await, client.read(member("c2")).await, client.read(member("c3")).await];
    let shares = store_and_collect(&client, "s-23", members, 100).await;
    assert!(shares.iter().all(|share| !share.is_empty()), "{:?}", shares.each_ref().map(Vec::len));
    assert_shared(&shares, 100);
}

#[tokio::test]
async fn s_24_a_client_that_reads_a_channel_twice_gets_every_event_twice() {
    let (_server, client) = connected().await;
    let mut first = client.read(from_first("s-24", "c1")).await;
    let mut second = client.read(from_first("s-24", "c1")).await;
    client.store("s-24", 1..=3).await;
    assert_eq!((first.sequences(3).await, second.sequences(3).await), (vec![1, 2, 3], vec![1, 2, 3]));
}

#[tokio::test]
async fn s_24_strict_mode_rejects_a_second_subscription_of_a_client() {
    let (_server, client) = connected_with(Options::of(&["compatibility=strict"])).await;
    let mut first = client.read(from_first("s-24", "c1")).await;
    let status = subscribe_error(&client, from_first("s-24", "c1")).await;
    assert_eq!((status.code(), status.message()), (Code::Internal, REGISTERED));
    client.store("s-24", [1]).await;
    assert_eq!(first.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_24b_a_client_may_be_two_members_of_a_group() {
    let (_server, client) = connected().await;
    let member = || in_group(from_first("s-24b", "c1"), "g");
    let members = [client.read(member()).await, client.read(member()).await];
    assert_shared(&store_and_collect(&client, "s-24b", members, 20).await, 20);
}

#[tokio::test]
async fn s_25_a_client_reads_two_channels() {
    let (_server, client) = connected().await;
    let (mut a, mut b) = (client.read(from_first("s-25a", "c1")).await, client.read(from_first("s-25b", "c1")).await);
    client.store("s-25a", [1]).await;
    client.store("s-25b", [1]).await;
    assert_eq!((a.sequences(1).await, b.sequences(1).await), (vec![1], vec![1]));
}

#[tokio::test]
async fn s_25b_strict_subscriptions_match_version_2_4() {
    let (_server, client) = connected_with(Options::of(&["store.subscriptions=strict"])).await;
    client.store("s-25b", 1..=3).await;
    // In strict mode the value is read as nanoseconds, so a time in seconds lies far in the past.
    let seconds = wall() / SECOND + 60;
    let mut first = client.read(from("s-25b", "c1", EventsStoreType::StartAtTime, seconds)).await;
    assert_eq!(first.sequences(3).await, [1, 2, 3]);
    for again in [from_first("s-25b-other", "c1"), in_group(from_first("s-25b", "c1"), "g")] {
        let status = subscribe_error(&client, again).await;
        assert_eq!((status.code(), status.message()), (Code::Internal, REGISTERED));
    }
    drop(first);
    client.store("s-25b-other", [1]).await;
    assert_eq!(client.read(from_first("s-25b-other", "c1")).await.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_26_a_client_that_left_may_return() {
    let (server, _client) = connected().await;
    let first = Client::connect(&server.grpc()).await;
    let subscription = first.read(from_first("s-26", "c1")).await;
    // Close the whole connection.
    drop((subscription, first));
    let second = Client::connect(&server.grpc()).await;
    let free = async || second.try_read(from_first("s-26", "c1")).await.ok();
    let mut subscription = wait_until("the client id to be released", WAIT_TIMEOUT, free).await;
    second.store("s-26", [1]).await;
    assert_eq!(subscription.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_27_client_and_its_groups_have_separate_offsets() {
    let (_server, client) = connected().await;
    client.store("s-27", 1..=3).await;
    let mut subscription = client.read(in_group(from_first("s-27", "c1"), "g")).await;
    assert_eq!(subscription.sequences(3).await, [1, 2, 3]);
    drop(subscription);
    let mut alone = client.read(from_first("s-27", "c1")).await;
    assert_eq!(alone.sequences(3).await, [1, 2, 3]);
    let mut other = client.read(in_group(from_first("s-27", "c1"), "h")).await;
    assert_eq!(other.sequences(3).await, [1, 2, 3]);
}

#[tokio::test]
async fn s_28_events_are_read_as_they_were_stored() {
    let (_server, client) = connected().await;
    let tags = BTreeMap::from([("k".to_owned(), "v".to_owned()), ("empty".to_owned(), String::new())]);
    let sent = Event { event_id: "mine".into(), metadata: "meta".into(), tags, ..stored("s-28", "body") };
    let result = client.store_event(sent.clone()).await;
    assert_eq!((result.event_id.as_str(), result.sent, result.error.as_str()), ("mine", true, ""));
    let generated = client.store_event(Event { event_id: String::new(), ..stored("s-28", vec![7; 3_000_000]) }).await;
    assert_eq!(generated.event_id.len(), 22);
    let mut subscription = client.read(from_first("s-28", "c")).await;
    let event = subscription.next().await;
    let Event { event_id, channel, metadata, body, tags, .. } = sent;
    let expected = EventReceive { event_id, channel, metadata, body, tags, sequence: 1, timestamp: event.timestamp };
    assert_eq!(event, expected);
    let large = subscription.next().await;
    assert_eq!((large.event_id, large.body.len()), (generated.event_id, 3_000_000));
}

#[tokio::test]
async fn s_29_stored_events_survive_a_restart() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    client.store("s-29", 1..=20).await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let mut subscription = client.read(from_first("s-29", "new")).await;
    for number in 1..=20 {
        let event = subscription.next().await;
        assert_eq!((event.sequence, event.body), (number, number.to_string().into()));
    }
    client.store("s-29", [21]).await;
    assert_eq!(subscription.sequences(1).await, [21]);
}

#[tokio::test]
async fn s_30_client_resumes_at_its_offset_after_a_restart() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    client.store("s-30", 1..=5).await;
    let mut subscription = client.read(from_first("s-30", "c1")).await;
    assert_eq!(subscription.sequences(5).await, [1, 2, 3, 4, 5]);
    // A graceful shutdown saves the subscriber's offset.
    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    client.store("s-30", 6..=8).await;
    let mut subscription = client.read(from_first("s-30", "c1")).await;
    assert_eq!(subscription.sequences(3).await, [6, 7, 8]);
}

#[tokio::test]
async fn s_31_groups_may_read_channels_with_a_colon() {
    let (_server, client) = connected().await;
    let mut subscription = client.read(in_group(from_first("s-31:b", "c1"), "g:1")).await;
    client.store("s-31:b", [1]).await;
    assert_eq!(subscription.sequences(1).await, [1]);
}

#[tokio::test]
async fn s_32_a_channel_with_a_slash_is_stored() {
    let (_server, client) = connected().await;
    client.store("s-32/b", [1]).await;
    assert_eq!(client.read(from_first("s-32/b", "c")).await.sequences(1).await, [1]);
    // An event for a channel that cannot be stored is rejected, not silently lost.
    let result = client.store_event(stored("s-32..b", "x")).await;
    assert_eq!((result.sent, result.error.as_str()), (false, "stan: invalid publish request"));
    assert_rejected(from_first("s-32..b", "c"), "stan: invalid subject").await;
}

#[tokio::test]
async fn s_33_an_unknown_start_means_only_new_events() {
    let (_server, client) = connected().await;
    client.store("s-33", [1]).await;
    let unknown = Subscribe { events_store_type_data: 9, ..from_first("s-33", "c") };
    let mut subscription = client.read(unknown).await;
    client.store("s-33", [2]).await;
    assert_eq!(subscription.sequences(1).await, [2]);
}

#[tokio::test]
async fn s_34_events_missed_by_a_disconnected_client_are_redelivered() {
    let (server, client) = connected().await;
    client.store("s-34", 1..=60).await;
    let address = server.grpc();
    let seen = run_and_disconnect(async move || {
        let lost = Client::connect(&address).await;
        let mut subscription = lost.read(from_first("s-34", "c1")).await;
        let seen = subscription.sequences(10).await;
        (seen, (subscription, lost))
    });
    assert_eq!(seen.await, (1..=10).collect::<Vec<_>>());
    let mut subscription = wait_until("the client id to be released", WAIT_TIMEOUT, async || {
        client.try_read(from_first("s-34", "c1")).await.ok()
    })
    .await;
    let mut again = subscription.sequences(50).await;
    assert!(again[0] <= 11, "events 11 to {} are missing", again[0] - 1);
    while again.last() != Some(&60) {
        again.push(subscription.next().await.sequence);
    }
    assert!(again.windows(2).all(|pair| pair[1] == pair[0] + 1), "{again:?}");
}
