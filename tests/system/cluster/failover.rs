//! Guarantee: any node serves any client, and a leader failure loses nothing that was acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{
    EventReceive, QueueMessage, QueueMessagePolicy, QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind,
    ReceiveQueueMessagesRequest, Response, Subscribe,
};
use kubemq_runtime::{OnFailure, Random};
use kubemq_tests::client::receive_request;
use kubemq_tests::cluster::{Cluster, NAMES, send_until, take_all, take_sent};
use kubemq_tests::process::{Options, binary, free_port};
use kubemq_tests::pubsub::{event, executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::settings::{kill_rounds_and_seed, setting};
use kubemq_tests::shim::slow_disk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime, timeout, wait_until};
use kubemq_tests::workload::{
    LEGACY, SHARED, SINGLE, Workload, assert_no_violations, consume, consume_legacy, drain, publish_by_stream,
    publish_unary,
};
use kubemq_tests::{Client, Server, get, message, settle, sleep};
use serde_json::json;
use tokio::net::TcpSocket;
use tonic::{Code, Streaming};

const DEFAULT_ROUNDS: u64 = 6;

async fn clients(cluster: &Cluster) -> Vec<Client> {
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(Client::connect(&node.grpc()).await);
    }
    clients
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_sent_to_one_node_are_received_at_any_node() {
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    for (from, sender) in clients.iter().enumerate() {
        for (to, receiver) in clients.iter().enumerate() {
            let (queue, body) = (format!("queue-{to}"), format!("{from} to {to}"));
            sender.fill(&queue, [body.clone()]).await;
            let received = receiver.receive(&queue, 1, 10).await;
            assert_eq!(received.messages.len(), 1, "{received:?}");
            assert_eq!(received.messages[0].body, body);
        }
    }
    // Events and requests reach subscribers on any node as soon as the subscription is confirmed.
    for (at, subscriber) in clients.iter().enumerate() {
        let pattern = format!("live-{at}.*");
        let mut events = subscriber.events(&pattern, "").await;
        let mut requests = subscriber.requests(SubscribeType::Queries, &pattern, "").await;
        for (from, sender) in clients.iter().enumerate() {
            let channel = format!("live-{at}.{from}");
            assert!(sender.send_event(event(&channel, "x")).await.unwrap().sent);
            assert_eq!(events.next().await.channel, channel);

            let query = request(RequestType::Query, &channel, "x", 30_000);
            let responding = async {
                let response = Response { body: "yes".into(), ..executed(&requests.next().await) };
                // Respond through a different node than the one that delivered the request.
                clients[(at + 1) % clients.len()].send_response(response).await.unwrap();
            };
            let (response, ()) = tokio::join!(sender.send_request(query), responding);
            assert_eq!(response.unwrap().body, "yes");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_lists_a_channel_until_it_is_deleted() {
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    clients[0].send_event(event("live", "x")).await.unwrap();
    let listed = async |client: &Client| {
        let list = client.manage("list-channels", &[("channel_type", "events")]).await.unwrap();
        let channels: Vec<serde_json::Value> = serde_json::from_slice(&list.body).unwrap();
        channels
            .iter()
            .map(|channel| (channel["name"].clone(), channel["incoming"]["messages"].clone()))
            .collect::<Vec<_>>()
    };
    for client in &clients {
        assert_eq!(listed(client).await, [("live".into(), 1.into())]);
    }
    let deleted =
        clients[1].manage("delete-channel", &[("channel_type", "events"), ("channel", "live")]).await.unwrap();
    assert_eq!(deleted.error, "");
    for client in &clients {
        wait_until("the channel to disappear from all lists", WAIT_TIMEOUT, async || {
            listed(client).await.is_empty().then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_flight_messages_can_be_settled_through_any_node() {
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    for (number, holder) in clients.iter().enumerate() {
        let (queue, other) = (format!("held-{number}"), &clients[(number + 1) % 3]);
        holder.fill(&queue, (1..=4).map(|body| body.to_string())).await;
        let mut stream = holder.downstream().await;
        let (transaction, _) = stream.hold(&queue, 4).await;
        let mut elsewhere = other.downstream().await;
        assert_eq!(elsewhere.active_offsets(&transaction).await, [1, 2, 3, 4]);
        let range = |kind, sequences: &[i64]| QueuesDownstreamRequest {
            sequence_range: sequences.to_vec(),
            ..settle(kind, &transaction)
        };
        elsewhere.send(range(Kind::AckRange, &[1, 3])).await;
        elsewhere.send(range(Kind::NAckRange, &[4])).await;
        // A Get sent after the settlements receives the nacked message.
        let (_, again) = elsewhere.hold(&queue, 1).await;
        assert_eq!(again[0].body, "4");
        assert_eq!(stream.active_offsets(&transaction).await, [2]);
        let rejected = elsewhere.round_trip(range(Kind::AckRange, &[3])).await;
        assert_eq!((rejected.is_error, rejected.error.as_str()), (true, "invalid ack sequence id 3"));
        // A settlement also takes effect if the client closes the stream right after it.
        elsewhere.send(settle(Kind::AckAll, &transaction)).await;
        elsewhere.half_close();
        elsewhere.assert_ends().await;
        let closed = stream.round_trip(settle(Kind::AckAll, &transaction)).await;
        assert!(closed.is_error, "{closed:?}");
        let unknown = stream.round_trip(settle(Kind::AckAll, "nobody knows it")).await;
        assert!(unknown.is_error, "{unknown:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_flight_messages_on_surviving_nodes_outlive_the_leader() {
    const TRANSACTIONS: usize = 1000;
    let mut cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    for queue in ["kept", "back"] {
        clients[leader].fill(queue, (1..=TRANSACTIONS).map(|body| body.to_string())).await;
    }
    let hold = async |node: usize, queue: &str| {
        let mut stream = clients[node].downstream().await;
        let mut transactions = Vec::new();
        for _ in 0..TRANSACTIONS {
            transactions.push(stream.hold(queue, 1).await.0);
        }
        (stream, transactions)
    };
    let (mut kept, transactions) = hold(follower, "kept").await;
    let (back, _) = hold(leader, "back").await;
    cluster.nodes[leader].kill();
    drop(back);
    let other = &clients[(leader + 2) % 3];
    // Messages in flight through the killed node are redelivered with their sequences. No other message is.
    let mut redelivered: Vec<u64> = Vec::new();
    while redelivered.len() < TRANSACTIONS {
        let received = other.receive("back", 1000, 10).await;
        assert!(!received.messages.is_empty(), "only {} were redelivered", redelivered.len());
        redelivered.extend(received.messages.iter().filter_map(|message| Some(message.attributes.as_ref()?.sequence)));
    }
    redelivered.sort_unstable();
    assert!(redelivered.into_iter().eq(1..=TRANSACTIONS as u64));
    assert_eq!(other.receive("kept", 1000, 2).await.messages.len(), 0);
    for transaction in &transactions {
        kept.send(settle(Kind::AckAll, transaction)).await;
    }
    assert_eq!(kept.get(get("kept", 1, 1000)).await.messages.len(), 0);
    assert_eq!(other.receive("kept", 1000, 1).await.messages.len(), 0);
}

/// Subscribes to stored events as a member of a consumer group, starting at the first event.
async fn join_group(client: &Client) -> Streaming<EventReceive> {
    let subscribe = Subscribe { group: "group".to_owned(), ..from_first("shared", "member") };
    client.api.clone().subscribe_to_events(subscribe).await.expect("a subscription").into_inner()
}

async fn store_for_group(client: &Client) {
    assert!(client.store_event(stored("shared", "x")).await.sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_a_group_at_several_nodes_share_stored_events() {
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    let mut members = Vec::new();
    for client in &clients {
        members.push(join_group(client).await);
    }
    let count = 3_000;
    for number in 0..count {
        store_for_group(&clients[number % 3]).await;
    }
    let mut seen = std::collections::BTreeSet::new();
    let mut shares = [0; 3];
    let [a, b, c] = &mut members[..] else { panic!("three members") };
    while seen.len() < count {
        let (member, event) = tokio::select! {
            biased;
            event = a.message() => (0, event),
            event = b.message() => (1, event),
            event = c.message() => (2, event),
            () = sleep(WAIT_TIMEOUT) => panic!("only {} of {count} events arrived", seen.len()),
        };
        let event = event.unwrap().unwrap();
        assert!(seen.insert(event.sequence), "event {} arrived twice", event.sequence);
        shares[member] += 1;
    }
    assert!(shares.iter().all(|share| *share > 0), "{shares:?}");
}

/// A client's task, which is restarted repeatedly on the same node.
type Work = fn(Workload, Client) -> BoxFuture<'static, ()>;

/// Runs clients on every node and kills the leader once per round. Returns how many times a client of a surviving node
/// was interrupted.
async fn run_with_leader_kills(workload: &Workload, cluster: &mut Cluster, rounds: u64) -> u64 {
    let works: [(usize, Work); 10] = [
        (0, |workload, client| Box::pin(publish_unary(workload, client, SHARED))),
        (1, |workload, client| Box::pin(publish_unary(workload, client, SHARED))),
        (2, |workload, client| Box::pin(publish_unary(workload, client, SHARED))),
        (0, |workload, client| Box::pin(consume(workload, client, SHARED, true))),
        (1, |workload, client| Box::pin(consume(workload, client, SHARED, true))),
        (2, |workload, client| Box::pin(consume(workload, client, SHARED, true))),
        (0, |workload, client| Box::pin(publish_by_stream(workload, client, SINGLE))),
        (1, |workload, client| Box::pin(consume(workload, client, SINGLE, false))),
        (2, |workload, client| Box::pin(publish_unary(workload, client, LEGACY))),
        (0, |workload, client| Box::pin(consume_legacy(workload, client, LEGACY))),
    ];
    // The index of `publish_by_stream`, the only client that ends by itself, after a fixed number of requests.
    const ENDS_BY_ITSELF: usize = 6;
    // A node's counter is odd while it is down or starting.
    let deaths: Arc<[AtomicU64]> = cluster.nodes.iter().map(|_| AtomicU64::new(0)).collect();
    let interrupted = Arc::new(AtomicU64::new(0));
    let tasks = runtime().tasks;
    let running: Vec<_> = works
        .into_iter()
        .enumerate()
        .map(|(index, (node, work))| {
            let (workload, address) = (workload.clone(), cluster.nodes[node].grpc());
            let (deaths, interrupted) = (Arc::clone(&deaths), Arc::clone(&interrupted));
            tasks.spawn("client", OnFailure::Log, async move {
                while !workload.stopped() {
                    let before = deaths[node].load(Ordering::SeqCst);
                    let Ok(client) = Client::try_connect(&address).await else {
                        sleep(Duration::from_millis(20)).await;
                        continue;
                    };
                    work(workload.clone(), client).await;
                    // A kill that just happened may not have been counted yet.
                    sleep(Duration::from_millis(50)).await;
                    let is_expected =
                        workload.stopped() || before % 2 == 1 || deaths[node].load(Ordering::SeqCst) != before;
                    interrupted.fetch_add(u64::from(!is_expected && index != ENDS_BY_ITSELF), Ordering::SeqCst);
                }
            })
        })
        .collect();
    for _ in 0..rounds {
        sleep(Duration::from_millis(200 + workload.random.below(1000))).await;
        let leader = cluster.leader().await;
        deaths[leader].fetch_add(1, Ordering::SeqCst);
        cluster.nodes[leader].kill();
        sleep(Duration::from_millis(workload.random.below(1500))).await;
        cluster.nodes[leader].restart().await;
        deaths[leader].fetch_add(1, Ordering::SeqCst);
    }
    workload.set_stopped(true);
    for task in running {
        task.await.expect("a client that did not panic");
    }
    interrupted.load(Ordering::SeqCst)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_messages_survive_leader_kills() {
    let (rounds, seed) = kill_rounds_and_seed(DEFAULT_ROUNDS);
    let workload = Workload::new(Random::from_seed(seed));
    let mut cluster = Cluster::start().await;
    let interrupted = run_with_leader_kills(&workload, &mut cluster, rounds).await;
    drain(&workload, &cluster.nodes[1].grpc()).await;
    assert_no_violations(&workload, seed);
    assert_eq!(interrupted, 0, "clients of surviving nodes must not be interrupted");
}

/// Runs `work` with a follower's client, kills the leader after the given delay, and then restarts it.
async fn while_the_leader_dies<T>(
    cluster: &mut Cluster,
    kill_after: Duration,
    work: impl AsyncFnOnce(Client) -> T,
) -> T {
    let leader = cluster.leader().await;
    let client = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let kill_leader = async {
        sleep(kill_after).await;
        cluster.nodes[leader].kill();
    };
    let (result, ()) = tokio::join!(work(client), kill_leader);
    cluster.nodes[leader].restart().await;
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn no_receive_finds_a_full_queue_empty_when_the_leader_freezes() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let client = Client::connect(&follower.grpc()).await;
    for queue in ["received", "polled", "peeked", "rest"] {
        client.fill(queue, ["one", "two"]).await;
    }

    // Each call asks for more than there is, so that it holds its messages until its wait ends.
    let unary = async |queue: &str, is_peak: bool| {
        let request = ReceiveQueueMessagesRequest { is_peak, ..receive_request(queue, 3, 1) };
        match client.api.clone().receive_queue_messages(request).await {
            Ok(response) => assert_eq!(response.into_inner().messages.len(), 2, "{queue}"),
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{queue}: {status}"),
        }
    };
    let poll = async {
        let mut stream = client.downstream().await;
        stream.send(get("polled", 3, 1000)).await;
        let response = stream.next_within(WAIT_TIMEOUT).await.unwrap().unwrap();
        assert!(response.is_error || response.messages.len() == 2, "{response:?}");
    };
    let rest = async {
        let request = json!({"ClientID": "c", "Channel": "rest", "MaxNumberOfMessages": 3, "WaitTimeSeconds": 1});
        let response = Rest::new(follower.rest()).post("/queue/receive", &request).await;
        assert!(response.status == 503 || response.data()["MessagesReceived"] == 2, "{}", response.json());
    };

    let is_done = tokio::sync::Notify::new();
    let calls = async {
        tokio::join!(unary("received", false), unary("peeked", true), poll, rest);
        is_done.notify_one();
    };
    let freeze = async {
        // The test passes whenever this happens. The end of the wait is the time at which it is hardest.
        sleep(Duration::from_millis(850)).await;
        cluster.nodes[leader].freeze_during(is_done.notified()).await;
    };
    tokio::join!(calls, freeze);
}

#[tokio::test(flavor = "multi_thread")]
async fn poll_that_ends_during_failover_returns_available_messages() {
    let mut cluster = Cluster::start().await;

    for round in 0..3 {
        let work = async |client: Client| {
            let queue = format!("queue-{round}");
            client.fill(&queue, ["one", "two"]).await;

            // Request one message more than the queue has, so that the response comes when the wait ends.
            let received = client.receive(&queue, 3, 1).await;
            assert_eq!(received.messages.len(), 2, "round {round}: {received:?}");
        };
        while_the_leader_dies(&mut cluster, Duration::from_millis(800 + 80 * round), work).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_messages_are_counted_across_failover() {
    let mut cluster = Cluster::start().await;
    let work = async |client: Client| {
        let policy = QueueMessagePolicy { expiration_seconds: 1, ..QueueMessagePolicy::default() };
        client.fill_with([QueueMessage { policy: Some(policy), ..message("queue", "old") }]).await;
        sleep(Duration::from_millis(1_500)).await;
        client.receive("queue", 1, 1).await
    };
    let received = while_the_leader_dies(&mut cluster, Duration::from_secs(2), work).await;
    assert_eq!((received.messages.len(), received.messages_expired), (0, 1), "{received:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn group_receives_stored_events_once_across_failover() {
    let mut cluster = Cluster::start().await;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let others = [&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]];
        let (one, other) = (Client::connect(&others[0].grpc()).await, Client::connect(&others[1].grpc()).await);
        let work = async |client: Client| {
            let (mut one, mut other) = (join_group(&one).await, join_group(&other).await);
            let mut last = None;
            for _ in 0..500 {
                store_for_group(&client).await;
                let received = async {
                    tokio::select! {
                        event = one.message() => event,
                        event = other.message() => event,
                    }
                };
                let received =
                    timeout(WAIT_TIMEOUT, received).await.expect("an event in time").unwrap().unwrap().sequence;
                assert_eq!(received, last.map_or(received, |last| last + 1));
                last = Some(received);
            }
        };
        while_the_leader_dies(&mut cluster, Duration::from_millis(300), work).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_under_load_logs_no_error() {
    let mut cluster = Cluster::start().await;
    for _ in 0..10 {
        let leader = cluster.leader().await;
        let client = Client::connect(&cluster.nodes[leader].grpc()).await;
        let follower = &mut cluster.nodes[(leader + 1) % 3];
        follower.terminate();
        let sending = async {
            loop {
                client.fill("queue", ["x"]).await;
            }
        };
        tokio::select! {
            status = follower.wait_exit(WAIT_TIMEOUT) => assert!(status.success(), "{status}"),
            () = sending => {}
        }
        assert_eq!(follower.error_lines(), [""; 0]);
        follower.restart().await;
    }
}

/// Runs a `kubemq cluster` command against a node. Returns whether it succeeded, and its output.
fn cluster_command(node: &Server, arguments: &[&str]) -> (bool, String) {
    let mut command = std::process::Command::new(binary());
    let output =
        command.args(["cluster", "--management", &node.http()]).args(arguments).output().expect("to run the program");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Starts a node without peers and waits until it logs the command that adds it. Returns the node, its peer address and
/// the socket that reserves the port.
async fn start_new_node(name: &str) -> (Server, String, TcpSocket) {
    let (reserved_port, port) = free_port();
    let address = format!("127.0.0.1:{port}");
    let arguments = ["--name", name, "--peers", &format!("{name}={address}")].map(str::to_owned).into();
    let node = Server::start_without_waiting(Options { arguments, ..Options::default() });
    node.wait_for_log(&format!("kubemq cluster add {address}")).await;
    (node, address, reserved_port)
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "two concurrent CLI commands, which run outside the broker")]
async fn two_nodes_are_added_at_once_and_removed_at_once() {
    // Slow disks ensure that the first change is still in progress when the second arrives.
    let disk = slow_disk();
    let cluster = Cluster::start_with(&Options { environment: disk.environment(), ..Options::default() }).await;
    let new_nodes = [start_new_node("d").await, start_new_node("e").await];
    disk.set(50);
    for (change, voters) in [("add", 5), ("remove", 3)] {
        std::thread::scope(|threads| {
            for (node, (_, address, _)) in cluster.nodes.iter().zip(&new_nodes) {
                threads.spawn(move || {
                    let (succeeded, output) = cluster_command(node, &[change, address]);
                    assert!(succeeded, "{change}: {output}");
                });
            }
        });
        cluster.wait_for_voters(voters).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_node_replaces_a_dead_node() {
    let mut cluster = Cluster::start().await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("queue", ["one", "two"]).await;
    let (mut fourth, address, _reserved_port) = start_new_node("d").await;
    cluster.nodes[2].kill();
    let (succeeded, output) = cluster_command(&cluster.nodes[0], &["replace", "c", &address]);
    assert!(succeeded, "{output}");
    fourth.wait_ready().await;
    let (_, output) = cluster_command(&cluster.nodes[1], &["status"]);
    assert!(output.contains(&address) && !output.contains(&cluster.peers[2]["c=".len()..]), "{output}");
    // Two of the three current members remain.
    cluster.nodes[0].kill();
    let client = Client::connect(&fourth.grpc()).await;
    assert_eq!(client.receive("queue", 2, 10).await.messages.len(), 2);
    // The new node knows its peers only by address.
    let (succeeded, output) = cluster_command(&fourth, &["remove", &cluster.peers[1]["b=".len()..]]);
    assert!(!succeeded && output.contains("too few"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_removed_while_another_one_is_dead() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    cluster.nodes[(leader + 1) % 3].kill();
    let (succeeded, output) = cluster_command(&cluster.nodes[leader], &["remove", NAMES[(leader + 2) % 3]]);
    assert!(!succeeded && output.contains("too few"), "{output}");
    Client::connect(&cluster.nodes[leader].grpc()).await.fill("queue", ["it still stores"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_five_and_three_again_under_load() {
    let cluster = Cluster::start().await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let changes = async {
        let mut more = Vec::new();
        for name in ["d", "e"] {
            let (reserved_port, port) = free_port();
            let peers = format!("{},{name}=127.0.0.1:{port}", cluster.peers.join(","));
            let arguments = ["--name", name, "--peers", &peers].map(str::to_owned).into();
            more.push((Server::start_with(Options { arguments, ..Options::default() }).await, reserved_port, port));
        }
        cluster.wait_for_voters(5).await;
        for (_, _, port) in &more {
            // The previous change may not be committed yet.
            let removed =
                async || cluster_command(&cluster.nodes[1], &["remove", &format!("127.0.0.1:{port}")]).0.then_some(());
            wait_until("the node to be removed", WAIT_TIMEOUT, removed).await;
        }
        cluster.wait_for_voters(3).await;
    };
    let (count, _) = send_until(&client, changes).await;
    take_sent(&client, count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_grows_into_a_cluster() {
    let mut first = Server::start().await;
    Client::connect(&first.grpc()).await.fill("queue", ["one", "two"]).await;
    first.kill();
    let mut cluster =
        Cluster::start_each(|node| Options { data: (node == 1).then(|| first.data()), ..Options::default() }).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("queue", ["three"]).await;
    cluster.nodes[1].stop().await;
    take_all(&client, "queue", &["one", "two", "three"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_serves_clients_and_is_not_part_of_the_quorum() {
    let mut cluster = Cluster::start().await;
    let (_reserved_port, port) = free_port();
    let peers = [cluster.peers.clone(), vec![format!("d=127.0.0.1:{port}")]].concat().join(",");
    let arguments = ["--name", "d", "--peers", &peers, "--set", "cluster.replica=true"].map(str::to_owned).into();
    let mut replica = Server::start_with(Options { arguments, ..Options::default() }).await;
    let role = async |cluster: &Cluster, at: usize| {
        wait_until("the replica to be shown", WAIT_TIMEOUT, async || {
            let members = cluster.members(at)?;
            let member = members.iter().find(|member| member["address"] == format!("127.0.0.1:{port}"))?;
            let role = member["role"].as_str()?;
            // Right after joining, a replica is briefly reported as an ordinary learner.
            (role != "learner").then(|| role.to_owned())
        })
        .await
    };
    assert_eq!(role(&cluster, 0).await, "replica");
    let (client, other) = (Client::connect(&replica.grpc()).await, Client::connect(&cluster.nodes[0].grpc()).await);
    client.fill("queue", ["there"]).await;
    other.fill("queue", ["and back"]).await;
    assert_eq!(client.receive("queue", 2, 10).await.messages.len(), 2);

    // Two of the three voters are a quorum, even though two of the four nodes are down.
    replica.kill();
    let leader = cluster.leader().await;
    let (gone, left) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[gone].kill();
    let client = Client::connect(&cluster.nodes[left].grpc()).await;
    client.fill("queue", ["stored"]).await;
    replica.restart().await;
    cluster.nodes[gone].restart().await;
    cluster.nodes[leader].kill();
    cluster.nodes[leader].restart().await;
    assert_eq!(
        role(&cluster, left).await,
        "replica",
        "a membership or leader change must not make the replica a voter"
    );
    let client = Client::connect(&replica.grpc()).await;
    assert_eq!(client.receive("queue", 1, 10).await.messages.len(), 1);
}

/// Prints percentiles of the maximum send latency over several interruptions.
fn print_latencies(label: &str, mut latencies: Vec<Duration>) {
    latencies.sort();
    let at = |percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    eprintln!("{} {label}: p50 {:?}, p99 {:?}, max {:?}", latencies.len(), at(50), at(99), at(100));
}

/// With `KUBEMQ_KILL_ROUNDS=100` and `--nocapture`, prints how long senders wait during a leader's graceful shutdown.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_rejects_no_request_on_other_nodes() {
    let mut cluster = Cluster::start().await;
    let mut latencies = Vec::new();
    for round in 0..setting::<u64>("KUBEMQ_KILL_ROUNDS", 3) {
        // Restart each node once. Further rounds are for measurements and restart the leader.
        let number = if round < 3 { round as usize } else { cluster.leader().await };
        let client = Client::connect(&cluster.nodes[(number + 1) % 3].grpc()).await;
        let node = &mut cluster.nodes[number];
        let restart = async {
            node.stop().await;
            node.restart().await;
        };
        let (count, max_latency) = send_until(&client, restart).await;
        latencies.push(max_latency);
        take_sent(&client, count).await;
    }
    print_latencies("stops", latencies);
}

/// With `KUBEMQ_KILL_ROUNDS=100` and `--nocapture`, prints how long a failover takes.
#[tokio::test(flavor = "multi_thread")]
async fn sends_wait_during_failover_and_are_stored_once() {
    let mut cluster = Cluster::start().await;
    let mut latencies = Vec::new();
    for _ in 0..setting::<u64>("KUBEMQ_KILL_ROUNDS", 3) {
        let leader = cluster.leader().await;
        let client = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
        let kill_leader = async {
            sleep(Duration::from_millis(200)).await;
            cluster.nodes[leader].kill();
            sleep(Duration::from_millis(800)).await;
        };
        let (count, max_latency) = send_until(&client, kill_leader).await;
        latencies.push(max_latency);
        take_sent(&client, count).await;
        cluster.nodes[leader].restart().await;
    }
    print_latencies("deaths", latencies);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_member_on_a_follower_takes_no_more_events_than_it_asked_for() {
    let cluster = Cluster::start().await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    Client::connect(&follower.grpc()).await.store("history", 0..6).await;
    let receive = ["es", "receive", "history", "--start-first", "--group", "g", "--wait-timeout", "20", "--messages"];
    let first = kubemq_tests::shell::run(follower, &[&receive[..], &["2"]].concat(), "").await;
    let rest = kubemq_tests::shell::run(follower, &[&receive[..], &["4"]].concat(), "").await;
    assert_eq!([first, rest].map(|output| kubemq_tests::shell::lines(&output).len()), [2, 4]);
}
