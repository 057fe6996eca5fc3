//! The impact of many subscriptions, and of a stalled subscriber, on other clients.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_proto::kubemq::EventReceive;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{PubSubSubscription, event, request, texts};
use kubemq_tests::stored::{StoreSubscription, from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, now, wait_until};
use tonic::Code;

const MEBIBYTE: u64 = 1024 * 1024;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn stalled_subscriber_has_a_bounded_buffer_and_others_lose_nothing() {
    const EVENTS: usize = 64 * 1024;
    let (server, client) = connected_with(Options::of(&["limits.subscriber=4MiB"])).await;
    let mut stalled = Client::connect(&server.grpc()).await.events("one", "").await;
    let mut reader = Client::connect(&server.grpc()).await.events("one", "").await;
    let before = server.memory();
    let mut peak = before;
    let stream = client.events_stream().await;
    // Send 64 MiB. The stalled subscriber may buffer 4 MiB, plus what its connection accepts.
    for batch in 0..EVENTS / 256 {
        for number in 0..256 {
            let body = format!("{:01024}", batch * 256 + number);
            stream.send(event("one", body)).await;
        }
        let taken = reader.take(256).await;
        assert_eq!(
            texts(&taken)[255],
            format!("{:01024}", batch * 256 + 255),
            "the active subscriber must lose nothing"
        );
        peak = peak.max(server.memory());
    }
    let grown = peak - before;
    assert!(grown < 32 * MEBIBYTE, "memory grew by {} KiB", grown / 1024);
    assert!(server.metric("kubemq_subscribers_dropped_total") > 0.0);
    server.wait_for_log("subscriber is too slow").await;
    let warnings = server.log().matches("subscriber is too slow").count();
    assert_eq!(warnings, 1, "each episode must be logged once");

    // The stalled subscriber resumes: it receives the buffered events in order, and then new events.
    let buffered = texts(&stalled.drain_until_idle(Duration::from_secs(5)).await);
    assert!(buffered.len() < EVENTS && buffered.is_sorted(), "{} events were buffered", buffered.len());
    client.publish("one", ["again"]).await;
    assert_eq!(texts(&stalled.take(1).await), ["again"]);
    wait_until("the buffer's memory to be released", Duration::from_secs(20), async || {
        (server.metric("kubemq_subscribers_waiting_bytes") == 0.0).then_some(())
    })
    .await;
}

/// A node with one pub/sub subscriber and one events store subscriber.
struct Subscribers {
    server: Server,
    client: Client,
    events: PubSubSubscription<EventReceive>,
    stored: StoreSubscription,
}

impl Subscribers {
    async fn start() -> Self {
        let (server, client) = connected_with(Options::of(&["limits.subscriber=1MiB"])).await;
        let (events, stored) = (client.events("one", "").await, client.read(from_first("one", "reads")).await);
        Self { server, client, events, stored }
    }

    /// Sends one pub/sub event and one stored event. Returns how long each took to be confirmed and delivered.
    async fn deliver(&mut self) -> [Duration; 2] {
        let body = vec![7; 64 * 1024];
        let started = now();
        self.client.publish("one", [body.clone()]).await;
        self.events.next().await;
        let between = now();
        assert!(self.client.store_event(stored("one", body)).await.sent);
        self.stored.next().await;
        [between.since(started), now().since(between)]
    }

    fn dropped(&self) -> f64 {
        self.server.metric("kubemq_subscribers_dropped_total")
    }
}

#[tokio::test]
async fn stalled_subscriber_does_not_slow_others() {
    const EVENTS: usize = 200;
    let (mut baseline, mut with_stalled) = (Subscribers::start().await, Subscribers::start().await);
    let other = Client::connect(&with_stalled.server.grpc()).await;
    let _stalled = (other.events("one", "").await, other.read(from_first("one", "stalled")).await);
    while with_stalled.dropped() == 0.0 {
        with_stalled.deliver().await;
    }
    let before = with_stalled.dropped();
    let mut took = Vec::new();
    // Alternate between the servers, so that other load on the machine affects both equally.
    for _ in 0..EVENTS {
        took.push((baseline.deliver().await, with_stalled.deliver().await));
    }
    assert!(with_stalled.dropped() - before >= EVENTS as f64, "the stalled subscriber unexpectedly received events");
    for (pattern_index, pattern) in ["events", "stored events"].into_iter().enumerate() {
        let sorted = |mut times: Vec<Duration>| {
            times.sort();
            times
        };
        let baseline = sorted(took.iter().map(|(baseline, _)| baseline[pattern_index]).collect());
        let with_stalled = sorted(took.iter().map(|(_, with_stalled)| with_stalled[pattern_index]).collect());
        for index in [EVENTS / 2, EVENTS * 9 / 10] {
            let (baseline, with_stalled) = (baseline[index], with_stalled[index]);
            assert!(
                with_stalled < 4 * baseline,
                "{pattern}: {with_stalled:?} with a stalled subscriber, {baseline:?} without"
            );
        }
    }
}

#[tokio::test]
async fn ten_thousand_subscriptions_and_a_thousand_on_one_channel() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut subscriptions = Vec::new();
    for connection in 0..10 {
        let client = &Client::connect(&server.grpc()).await;
        let opening: Vec<_> = (0..900)
            .map(|number| async move {
                // A third of the subscriptions name a distinct channel, and the others use a wildcard pattern.
                let name = format!("many.{connection}.{number}");
                client.events(if number % 3 == 0 { &name } else { "many.*.x" }, "").await
            })
            .collect();
        let opened: Vec<_> = futures_util::stream::iter(opening).buffered(100).collect().await;
        subscriptions.extend(opened);
    }
    let crowd = &Client::connect(&server.grpc()).await;
    let opening = futures_util::stream::iter((0..1000).map(|_| crowd.events("crowd", ""))).buffered(100);
    let mut crowd: Vec<_> = opening.collect().await;
    assert_eq!(server.metric("kubemq_clients_count"), 10_000.0);

    client.publish("crowd", ["1", "2", "3"]).await;
    let receiving: FuturesUnordered<_> = crowd.iter_mut().map(|events| events.take(3)).collect();
    let received: Vec<_> = receiving.collect().await;
    assert!(received.len() == 1000 && received.iter().all(|events| texts(events) == ["1", "2", "3"]));

    for number in [0, 3, 899 - 899 % 3] {
        client.publish(&format!("many.7.{number}"), ["to one"]).await;
        assert_eq!(texts(&subscriptions[7 * 900 + number].take(1).await), ["to one"]);
    }
    client.publish("many.7.x", ["to many"]).await;
    let receiving: FuturesUnordered<_> = subscriptions
        .iter_mut()
        .enumerate()
        .filter(|(index, _)| index % 900 % 3 != 0)
        .map(|(_, events)| events.take(1))
        .collect();
    assert_eq!(receiving.count().await, 6000);

    drop((subscriptions, crowd));
    wait_until("all subscriptions to end", Duration::from_secs(60), async || {
        (server.metric("kubemq_clients_count") == 0.0).then_some(())
    })
    .await;
    client.publish("crowd", ["nobody"]).await;
}

#[tokio::test]
async fn shutdown_notifies_subscribers_and_limits_the_wait_for_responses() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut events = client.events("stop.>", "").await;
    let mut commands = client.requests(SubscribeType::Commands, "stop", "").await;
    let mut stream = client.events_stream().await;
    // A stalled subscriber with a larger backlog than its connection can buffer.
    let _stalled = Client::connect(&server.grpc()).await.events("stop.>", "").await;
    for _ in 0..20 {
        stream.send(event("stop.a", vec![7; 1 << 20])).await;
    }
    events.take(20).await;
    let requesting = client.send_request(request(RequestType::Command, "stop", "b", 600_000));
    let stopping = async {
        commands.next().await;
        server.terminate();
        for (stream_name, ended) in [
            ("events", events.try_next().await.map(drop)),
            ("sending", Err(stream.final_status().await)),
            ("commands", commands.try_next().await.map(drop)),
        ] {
            let status = ended.err().map(|status| (status.code(), !status.message().is_empty()));
            assert_eq!(status, Some((Code::Aborted, true)), "{stream_name}");
        }
    };
    let (response, ()) = tokio::join!(requesting, stopping);
    assert!(response.is_err_and(|status| status.code() == Code::Internal), "the request had no response");
    let status = server.wait_exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_member_on_a_follower_reads_a_backlog_that_exceeds_its_buffer() {
    let cluster = Cluster::start().await;
    let follower = Client::connect(&cluster.nodes[(cluster.leader().await + 1) % 3].grpc()).await;
    follower.store("backlog", 1..=300).await;

    let mut subscribe = from_first("backlog", "member");
    subscribe.group = "group".to_owned();
    let mut member = follower.read(subscribe).await;

    // A member that stalls may get events twice.
    let mut missing: BTreeSet<u64> = (1..=300).collect();
    while !missing.is_empty() {
        missing.remove(&member.next().await.sequence);
    }
}
