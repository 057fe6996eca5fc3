//! Guarantee: under any fault in or between three real processes, each messaging pattern keeps its guarantees and
//! recovers afterwards. A stalled disk does not cause an election, and clock skew does not release delayed messages
//! early.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{QueueMessagePolicy, Response};
use kubemq_tests::client::message_with;
use kubemq_tests::cluster::{Cluster, send_until, take_all, take_sent};
use kubemq_tests::ledger::Ledger;
use kubemq_tests::proxy::Fault;
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::shim::{Shim, slow_disk, wall_clock};
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, message, now, sleep, wait_until};

use super::health::make_leader;

/// How long a fault lasts: longer than an election takes.
const FAULT_DURATION: Duration = Duration::from_millis(1500);
/// A sender gives up after this timeout, and the outcome of its send is unknown.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

fn options_with(shim: &Shim) -> Options {
    Options { environment: shim.environment(), ..Options::default() }
}

/// The traffic on one channel.
#[derive(Default)]
struct Traffic {
    ledger: RefCell<Ledger>,
    is_stopped: Cell<bool>,
}

impl Traffic {
    /// Sends consecutive numbers. `send` returns whether a message was confirmed.
    async fn send(&self, send: impl AsyncFn(String) -> bool) {
        while !self.is_stopped.get() {
            let number = self.ledger.borrow().confirmed.len();
            self.ledger.borrow_mut().confirmed.push(false);
            let is_confirmed = timeout(SEND_TIMEOUT, Box::pin(send(number.to_string()))).await == Ok(true);
            self.ledger.borrow_mut().confirmed[number] = is_confirmed;
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn record_received(&self, body: &[u8]) {
        self.ledger.borrow_mut().seen.push(String::from_utf8_lossy(body).parse().expect("a number"));
    }

    /// Waits until a message sent after this call arrives.
    async fn wait_for_new_message(&self) {
        let next = self.ledger.borrow().confirmed.len();
        wait_until("a new message", WAIT_TIMEOUT, async || {
            (self.ledger.borrow().seen.last() >= Some(&next)).then_some(())
        })
        .await;
    }

    async fn send_requests(&self, client: &Client, kind: RequestType) {
        self.send(async |body| {
            let Ok(response) = client.send_request(request(kind, "all", body.clone(), 900)).await else { return false };
            assert!(
                !response.executed || kind == RequestType::Command || response.body == body,
                "received the response to another request"
            );
            response.executed
        })
        .await;
    }

    async fn respond(&self, client: &Client, kind: SubscribeType) {
        let mut requests = client.requests(kind, "all", "").await;
        loop {
            let request = requests.next().await;
            self.record_received(&request.body);
            // The requester may have timed out.
            client.send_response(Response { body: request.body.clone(), ..executed(&request) }).await.ok();
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn every_pattern_keeps_its_guarantees_under_every_fault() {
    let disks = [slow_disk(), slow_disk(), slow_disk()];
    let (mut cluster, proxies) = Cluster::start_behind_proxies(|node| options_with(&disks[node])).await;
    let sender = Client::connect(&cluster.nodes[0].grpc()).await;
    let receiver = Client::connect(&cluster.nodes[1].grpc()).await;
    let all: [Traffic; 5] = Default::default();
    let [queue, store, events, commands, queries] = &all;
    let enqueue = async |body| {
        sender.api.clone().send_queue_message(message("all", body)).await.is_ok_and(|result| !result.get_ref().is_error)
    };
    let publish = async |event| sender.send_event(event).await.is_ok_and(|result| result.sent);
    let sending = Box::pin(async {
        tokio::join!(
            queue.send(enqueue),
            store.send(async |body| publish(stored("all", body)).await),
            events.send(async |body| publish(event("all", body)).await),
            commands.send_requests(&sender, RequestType::Command),
            queries.send_requests(&sender, RequestType::Query),
        )
    });
    // The subscribers' node stays up, so no fault may end a subscription.
    let (mut reading, mut subscribed) =
        (receiver.read(from_first("all", "reader")).await, receiver.events("all", "").await);
    let receiving = Box::pin(async {
        let read = async {
            for sequence in 1.. {
                let event = reading.next().await;
                assert_eq!(event.sequence, sequence);
                store.record_received(&event.body);
            }
        };
        let listen = async {
            while let Ok(event) = subscribed.try_next().await {
                events.record_received(&event.body);
            }
        };
        tokio::join!(
            read,
            listen,
            commands.respond(&receiver, SubscribeType::Commands),
            queries.respond(&receiver, SubscribeType::Queries)
        )
    });
    let all_flow = async || {
        for traffic in [store, events, commands, queries] {
            traffic.wait_for_new_message().await;
        }
    };
    let faults = Box::pin(async {
        for (node, proxy) in proxies.iter().enumerate() {
            for fault in [Fault::Partition, Fault::OneWay, Fault::Delay(Duration::from_millis(50)), Fault::Reset] {
                all_flow().await;
                proxy.fail(fault, FAULT_DURATION).await;
            }
            make_leader(&cluster, node).await;
            disks[node].set(200);
            sleep(FAULT_DURATION).await;
            cluster.nodes[node].freeze(FAULT_DURATION).await;
            disks[node].set(0);
        }
        make_leader(&cluster, 2).await;
        cluster.nodes[2].kill();
        all_flow().await;
        cluster.nodes[2].restart().await;
        all_flow().await;
        all.iter().for_each(|traffic| traffic.is_stopped.set(true));
    });
    let until_all_arrived = async {
        tokio::join!(sending, faults);
        let has_arrived = |traffic: &Traffic| {
            let ledger = traffic.ledger.borrow();
            ledger.confirmed.iter().rposition(|is| *is).is_some_and(|last| ledger.seen.contains(&last))
        };
        wait_until("the last stored message", WAIT_TIMEOUT, async || {
            receiver
                .receive("all", 1000, 1)
                .await
                .messages
                .iter()
                .for_each(|message| queue.record_received(&message.body));
            (has_arrived(queue) && has_arrived(store)).then_some(())
        })
        .await;
    };
    tokio::select! {
        biased;
        () = until_all_arrived => {}
        _ = receiving => {}
    }
    for (name, traffic) in ["queue", "stored events", "events", "commands", "queries"].into_iter().zip(all) {
        let ledger = traffic.ledger.into_inner();
        let unknown = ledger.confirmed.iter().filter(|is| !**is).count();
        eprintln!("{name}: {} sent, {unknown} not confirmed, {} received", ledger.confirmed.len(), ledger.seen.len());
        assert_eq!(ledger.check(name == "events"), Ok(()), "{name}");
    }
}

/// Slows down the leader's disk, then the followers' too, while a client sends. Returns how many elections were held.
async fn send_while_disks_stall() -> u64 {
    const STALL: Duration = Duration::from_millis(200);
    let disks = [slow_disk(), slow_disk(), slow_disk()];
    let cluster = Cluster::start_each(|node| options_with(&disks[node])).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let term = || cluster.status(0).and_then(|status| status["term"].as_u64()).expect("a term");
    let (leader, term_before) = (cluster.leader().await, term());
    let stalls = async {
        for node in leader..leader + 3 {
            disks[node % 3].set(STALL.as_millis() as i64);
            sleep(FAULT_DURATION).await;
        }
        disks.iter().for_each(|disk| disk.set(0));
    };
    let (count, max_latency) = send_until(&client, stalls).await;
    assert!(max_latency >= STALL, "a message was acknowledged before it was synced");
    let elections = term() - term_before;
    take_sent(&client, count).await;
    elections
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn stalled_disks_delay_acknowledgements_and_lose_nothing() {
    send_while_disks_stall().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a busy machine can cause elections by itself: tests/run all"]
async fn timing_stalled_disks_cause_no_election() {
    assert_eq!(send_while_disks_stall().await, 0);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_between_leaders_shortens_no_delay_or_ttl() {
    let clocks = [wall_clock(-10), wall_clock(0), wall_clock(10)];
    let mut cluster = Cluster::start_each(|node| options_with(&clocks[node])).await;
    let client = Client::connect(&cluster.nodes[1].grpc()).await;
    // The next leader's clock is 10 or 20 seconds ahead in the first round, and 10 or 20 seconds behind in the second.
    for victim in [0, 2] {
        make_leader(&cluster, victim).await;
        let sent = now();
        let delayed = QueueMessagePolicy { delay_seconds: 4, ..QueueMessagePolicy::default() };
        let expiring = QueueMessagePolicy { expiration_seconds: 9, ..QueueMessagePolicy::default() };
        client.fill_with([message_with("delayed", "x", delayed), message_with("mortal", "x", expiring)]).await;
        cluster.nodes[victim].kill();
        take_all(&client, "delayed", &["x"]).await;
        assert!(now().since(sent) >= Duration::from_secs(4), "after {:?}", now().since(sent));
        let has_expired = client.receive("mortal", 1, 5).await.messages.is_empty();
        assert!(!has_expired || now().since(sent) >= Duration::from_secs(9 + 5));
        cluster.nodes[victim].restart().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn node_with_a_full_disk_blocks_no_writes_and_catches_up_later() {
    let disk = SmallDisk::new(128 << 20).expect("to mount a small file system");
    let mut cluster = Cluster::start_each(|node| Options {
        data: (node == 2).then(|| disk.path().join("data")),
        errors_expected: node == 2,
        ..Options::of(&["store.segmentSize=1MiB"])
    })
    .await;
    make_leader(&cluster, 2).await;
    disk.leave_free(0).expect("to fill the disk");
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let bodies: Vec<String> = (0..200).map(|number| format!("{number:050000}")).collect();
    for body in &bodies {
        client.fill("queue", [body.clone()]).await;
    }
    cluster.nodes[2].wait_for_log("this node stores nothing").await;
    disk.remove_filler().expect("to free disk space");
    cluster.nodes[2].wait_for_log("this node stores entries again").await;
    cluster.wait_until_healthy().await;
    cluster.nodes[2].wait_until_in_service().await;
    cluster.nodes[0].kill();
    take_all(&Client::connect(&cluster.nodes[2].grpc()).await, "queue", &bodies).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_rejoins_even_if_the_leader_dies_during_the_change() {
    let disk = slow_disk();
    let mut cluster = Cluster::start_with(&options_with(&disk)).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("queue", ["kept"]).await;
    make_leader(&cluster, 1).await;
    cluster.nodes[2].kill();
    std::fs::remove_dir_all(cluster.nodes[2].data()).unwrap();
    // Slow the disks so that each step of the membership change can be observed.
    disk.set(200);
    let ids = |members: &[serde_json::Value]| members.iter().map(|member| member["node"].clone()).collect::<Vec<_>>();
    let before = ids(&cluster.members(0).unwrap());
    cluster.nodes[2].launch();
    let has_a_vote = async || {
        cluster.members(0).filter(|all| ids(all) != before && all.iter().all(|member| member["role"] != "learner"))
    };
    wait_until("the new node to become a voter", WAIT_TIMEOUT, has_a_vote).await;
    cluster.nodes[1].kill();
    disk.set(0);
    cluster.nodes[1].restart().await;
    cluster.wait_for_voters(3).await;
    cluster.nodes[2].wait_ready().await;
    // If the wiped node's old id were still a voter, the two remaining nodes would have no quorum.
    cluster.nodes[1].kill();
    take_all(&client, "queue", &["kept"]).await;
}
