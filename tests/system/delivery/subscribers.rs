//! Guarantee: events store subscribers keep their offsets and do not affect other clients. Covers a group across a
//! restart, a lagging subscriber, many stalled subscribers, and a subscriber whose channel is deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::watch;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::Options;
use kubemq_tests::stored::{from, from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Client, Server, assert_soon, connected, connected_with, sleep, timed, wait_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

#[expect(clippy::disallowed_types, reason = "the test's proxy runs outside the broker")]
type TcpStream = tokio::net::TcpStream;

const BODY_BYTES: usize = 4096;

/// A proxy between clients and a server that can hang, passing no data, or break its connections.
struct FaultyProxy {
    address: String,
    hangs: watch::Sender<bool>,
    breaks: watch::Sender<bool>,
}

impl FaultyProxy {
    async fn to(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let ((hangs, hanging), (breaks, breaking)) = (watch::channel(false), watch::channel(false));
        let tasks = runtime().tasks;
        tasks.clone().spawn("network", OnFailure::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                let upstream = TcpStream::connect(&server).await.unwrap();
                let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), upstream.into_split());
                for (from, to) in [(from_client, to_server), (from_server, to_client)] {
                    let (hanging, mut breaking) = (hanging.clone(), breaking.clone());
                    let forward = async move {
                        tokio::select! {
                            biased;
                            _ = breaking.wait_for(|breaks| *breaks) => {}
                            () = forward(from, to, hanging) => {}
                        }
                    };
                    tasks.spawn("link", OnFailure::Log, forward);
                }
            }
        });
        Self { address, hangs, breaks }
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut hanging: watch::Receiver<bool>) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        hanging.wait_for(|hangs| !*hangs).await.ok();
        if to.write_all(&buffer[..read]).await.is_err() {
            break;
        }
    }
}

/// Reads a few events, then stores more while the network hangs. The subscription ends because the network breaks or
/// the client cancels it. Returns the sequences that the client receives after resubscribing.
async fn after_a_hanging_network(breaks: bool) -> Vec<u64> {
    let (server, client) = connected().await;
    let network = FaultyProxy::to(server.grpc()).await;
    let proxied = Client::connect(&network.address).await;
    let mut subscription = proxied.read(from_first("hangs", "c")).await;
    client.store("hangs", 1..=5).await;
    assert_eq!(subscription.sequences(5).await, [1, 2, 3, 4, 5]);
    network.hangs.send(true);
    client.store("hangs", 6..=20).await;
    // Long enough for offsets to be saved more than once.
    sleep(Duration::from_secs(3)).await;
    if breaks {
        network.breaks.send(true);
    }
    drop(subscription);
    sleep(Duration::from_millis(100)).await;
    network.hangs.send(false);
    let mut again = client.read(from_first("hangs", "c")).await;
    let first = again.next().await.sequence;
    let mut all = vec![first];
    while all.last() != Some(&20) {
        all.push(again.next().await.sequence);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_a_frozen_member_go_to_the_others_while_it_stays_subscribed() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let client = Client::connect(&cluster.nodes[leader].grpc()).await;

    for (channel, node) in [("leader", leader), ("follower", (leader + 1) % 3)] {
        let member = |id: &str| Subscribe { group: "g".into(), ..from_first(channel, id) };
        let network = FaultyProxy::to(cluster.nodes[node].grpc()).await;
        let proxied = Client::connect(&network.address).await;
        let mut frozen = proxied.read(member("frozen")).await;
        client.store(channel, [1]).await;
        frozen.next().await;

        network.hangs.send(true);
        let mut other = client.read(member("other")).await;
        client.store(channel, 2..=20).await;
        let mut missing: Vec<u64> = (2..=20).collect();
        while !missing.is_empty() {
            let received = other.next().await.sequence;
            missing.retain(|sequence| *sequence != received);
        }

        drop(other);
        network.hangs.send(false);
        client.store(channel, [21]).await;
        while frozen.next().await.sequence != 21 {}
    }
}

#[tokio::test]
async fn events_written_to_a_hung_network_are_redelivered() {
    for breaks in [true, false] {
        let again = after_a_hanging_network(breaks).await;
        assert!(again[0] <= 6 && again.is_sorted(), "{again:?}");
        assert_eq!(again.len() as u64, 21 - again[0], "{again:?}");
    }
}

/// Stores events of 4 KiB on a stream, many in flight.
async fn store_many(client: &Client, channel: &str, count: u64) {
    let mut stream = client.try_publish().await.unwrap();
    let body = bytes::Bytes::from(vec![7; BODY_BYTES]);
    let mut confirmed = 0;
    for sent in 0..count {
        stream.send(stored(channel, body.clone())).await;
        while sent - confirmed > 500 {
            assert!(stream.next().await.sent);
            confirmed += 1;
        }
    }
    while confirmed < count {
        assert!(stream.next().await.sent);
        confirmed += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unread_events_of_a_crashed_subscriber_are_delivered_again() {
    // The client's library reports reads in steps of up to 256 events, and the last step does not count.
    const READ: u64 = 600;
    const STORED: u64 = 700;
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = Client::connect(&cluster.nodes[leader].grpc()).await;
    let api = Api::of(&cluster.nodes[leader]);

    let check = async |channel: &str, node: usize, group: &str, has_other_member: bool| {
        let member = || Subscribe { group: group.into(), ..from_first(channel, "c") };
        let subscribers = format!("/channels/events_store/{channel}/subscribers");
        store_many(&client, channel, STORED).await;

        let network = FaultyProxy::to(cluster.nodes[node].grpc()).await;
        let mut crashing = Client::connect(&network.address).await.read(member()).await;
        while crashing.next().await.sequence < READ {}
        api.get_when(&subscribers, |list| list["items"][0]["lag"] == 0).await;

        let mut successor = if has_other_member {
            let other = client.read(member()).await;
            network.breaks.send(true);
            other
        } else {
            network.breaks.send(true);
            api.get_when(&subscribers, |list| list["items"][0]["lag"] != 0).await;
            client.read(member()).await
        };

        let mut missing: BTreeSet<u64> = (READ + 1..=STORED).collect();
        while !missing.is_empty() {
            let sequence = successor.next().await.sequence;
            assert!(sequence > READ - 2 * 256 - 2, "{channel}: event {sequence} is known to be read");
            missing.remove(&sequence);
        }
    };

    tokio::join!(
        check("alone-at-leader", leader, "g", false),
        check("alone-at-follower", follower, "g", false),
        check("shared-at-leader", leader, "g", true),
        check("shared-at-follower", follower, "g", true),
        check("without-group", follower, "", false),
    );
}

#[tokio::test]
async fn group_resumes_after_a_kill() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let member = || Subscribe { group: "g".into(), ..from_first("group", "m") };
    client.store("group", 1..=40).await;
    let (mut one, mut two) = (client.read(member()).await, client.read(member()).await);
    let mut seen: BTreeSet<u64> = BTreeSet::new();
    wait_until("all events", WAIT_TIMEOUT, async || {
        for subscription in [&mut one, &mut two] {
            while let Some(event) = subscription.next_within(Duration::from_millis(100)).await.unwrap() {
                seen.insert(event.sequence);
            }
        }
        (seen.len() == 40).then_some(())
    })
    .await;
    // Long enough for offsets to be saved, which happens every second.
    sleep(Duration::from_secs(10)).await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    client.store("group", 41..=60).await;
    let mut one = client.read(member()).await;
    assert_eq!(one.sequences(20).await, (41..=60).collect::<Vec<_>>(), "no event is redelivered or missing");
}

#[tokio::test]
async fn clean_disconnect_causes_no_redelivery() {
    let (server, client) = connected().await;
    client.store("goodbye", 1..=100).await;
    for number in 0..20 {
        client.store("goodbye", [101 + number]).await;
        // The stream and the connection close together, as when a program exits.
        let other = Client::connect(&server.grpc()).await;
        let mut subscription = other.read(from_first("goodbye", "c")).await;
        let expected: Vec<u64> = if number == 0 { (1..=101).collect() } else { vec![101 + number] };
        assert_eq!(subscription.sequences(expected.len()).await, expected, "round {number}");
        drop((subscription, other));

        // A subscription that overlaps with this one could start at its old offset.
        let has_left = |list: &serde_json::Value| list["items"][0]["members"] == 0;
        Api::of(&server).get_when("/channels/events_store/goodbye/subscribers", has_left).await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn lagging_and_stalled_subscribers_cost_little_time_and_memory() {
    let (server, client) = connected_with(Options::of(&["LIMITS_TAIL_CACHE=1MiB"])).await;
    let count = 15_000;
    store_many(&client, "lag", count).await;

    // Each of these subscribers has a backlog of 60 MB and reads nothing.
    let before = server.memory();
    let idle = Client::connect(&server.grpc()).await;
    let mut stalled = Vec::new();
    for number in 0..40 {
        stalled.push(idle.read(from_first("lag", &format!("stalled-{number}"))).await);
    }
    // One subscriber follows the tail while another replays everything from disk.
    let mut tail = client.read(from("lag", "tail", EventsStoreType::StartNewOnly, 0)).await;
    let lagging = Client::connect(&server.grpc()).await;
    let mut lagging = lagging.read(from_first("lag", "lagging")).await;
    let follow = async {
        for number in 1..=50 {
            let ((), took) = timed(client.store("lag", [number])).await;
            assert_soon(took);
            let (event, took) = timed(tail.next()).await;
            assert_eq!(event.sequence, count + number);
            assert_soon(took);
        }
    };
    let catch_up = async {
        for sequence in 1..=count {
            let event = lagging.next().await;
            assert_eq!((event.sequence, event.body.len()), (sequence, BODY_BYTES));
        }
    };
    tokio::join!(follow, catch_up);
    assert_eq!(lagging.sequences(50).await, (count + 1..=count + 50).collect::<Vec<_>>());

    // The stalled subscribers' backlog is on disk, so it uses memory only briefly.
    let bound = 48 * 1024 * 1024;
    wait_until("the memory of stalled subscribers to be freed", WAIT_TIMEOUT, async || {
        (server.memory().saturating_sub(before) < bound).then_some(())
    })
    .await;
    // The stalled subscribers lose no events. (Their shared connection limits how much can be in flight to them in
    // total.)
    let mut last = stalled.pop().unwrap();
    drop(stalled);
    assert_eq!(last.sequences(2_000).await, (1..=2_000).collect::<Vec<_>>());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn stalled_subscriber_does_not_slow_a_thousand_others() {
    const FOLLOWERS: usize = 1_000;
    const EVENTS: u64 = 100;
    let (server, client) = connected_with(Options::of(&["LIMITS_TAIL_CACHE=16MiB"])).await;
    // More data than the stalled subscriber's connection can buffer.
    let stored_before = 3_000;
    store_many(&client, "crowd", stored_before).await;
    let _stalled = Client::connect(&server.grpc()).await.read(from_first("crowd", "standing")).await;
    let mut followers = Vec::with_capacity(FOLLOWERS);
    for connection in 0..4 {
        let client = &Client::connect(&server.grpc()).await;
        let opening = (0..FOLLOWERS / 4).map(|number| async move {
            let name = format!("follower-{connection}-{number}");
            client.read(from("crowd", &name, EventsStoreType::StartNewOnly, 0)).await
        });
        let opened: Vec<_> = futures_util::stream::iter(opening).buffered(50).collect().await;
        followers.extend(opened);
    }
    let before = server.memory();
    let mut peak = before;
    let publish = async {
        for number in 0..EVENTS {
            let body = format!("{number:04096}");
            let (result, took) = timed(client.store_event(stored("crowd", body))).await;
            assert!(result.sent);
            assert_soon(took);
            peak = peak.max(server.memory());
        }
    };
    let expected: Vec<u64> = (stored_before + 1..=stored_before + EVENTS).collect();
    let follow = async {
        let mut subscription: FuturesUnordered<_> =
            followers.iter_mut().map(|subscription| subscription.sequences(expected.len())).collect();
        let mut followed = 0;
        while let Some(sequences) = subscription.next().await {
            assert_eq!(sequences, expected);
            followed += 1;
        }
        assert_eq!(followed, FOLLOWERS);
    };
    tokio::join!(publish, follow);
    // Allow for the tail cache and the data in flight on four connections. Each event is in memory once, not once per
    // subscriber.
    let grown = peak.max(server.memory()).saturating_sub(before);
    assert!(grown < 96 * 1024 * 1024, "memory grew by {} MiB", grown >> 20);
}

#[tokio::test]
async fn subscription_continues_on_a_recreated_channel() {
    let (_server, client) = connected().await;
    client.store("recreated", 1..=3).await;
    let mut subscription = client.read(from_first("recreated", "c")).await;
    assert_eq!(subscription.sequences(3).await, [1, 2, 3]);
    let tags = [("channel_type", "events_store"), ("channel", "recreated")];
    assert!(client.manage("delete-channel", &tags).await.unwrap().executed);
    client.store("recreated", 1..=2).await;
    assert_eq!(subscription.sequences(2).await, [1, 2]);
}

#[tokio::test]
async fn channel_list_counts_stored_and_delivered_events() {
    let (_server, client) = connected().await;
    client.store("listed", 1..=3).await;
    let listed = async || {
        let tags = [("channel_type", "events_store"), ("channel_search", "listed")];
        let response = client.manage("list-channels", &tags).await.unwrap();
        let list: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        list[0].clone()
    };
    let channel = listed().await;
    assert_eq!((channel["name"].as_str(), channel["type"].as_str()), (Some("listed"), Some("events_store")));
    assert_eq!((&channel["incoming"]["messages"], &channel["outgoing"]["messages"]), (&3.into(), &0.into()));
    assert!(channel["incoming"]["volume"].as_u64().unwrap() > 3);
    let mut subscription = client.read(from_first("listed", "c")).await;
    assert_eq!(subscription.sequences(3).await, [1, 2, 3]);
    wait_until("the delivered events to be counted", WAIT_TIMEOUT, async || {
        (listed().await["outgoing"]["messages"] == 3).then_some(())
    })
    .await;
    assert_eq!(listed().await["isActive"], true);
}

#[tokio::test]
async fn an_ignored_start_position_is_logged_once() {
    let (server, client) = connected().await;
    for name in ["first", "first", "first", "last", "last"] {
        drop(client.read(from_first("resumed", name)).await);
    }
    let lines = wait_until("the last log line", WAIT_TIMEOUT, async || {
        let log = server.log();
        let lines: Vec<String> =
            log.lines().filter(|line| line.contains("start position is ignored")).map(str::to_owned).collect();
        lines.last().is_some_and(|line| line.contains(r#""client":"last""#)).then_some(lines)
    })
    .await;
    assert_eq!(lines.len(), 2, "{lines:?}");
}
