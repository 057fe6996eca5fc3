//! Regression tests for bugs that random runs found, as short scripts with fixed faults at fixed points.

use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{FutureExt, stream};
use kubemq_gateway::Delivery;
use kubemq_gateway::receive::Take;
use kubemq_port_kubemq::api::{ClientProfile, KubemqApi as _, downstream};
use kubemq_proto::kubemq::{
    QueueMessage, QueueMessagesBatchRequest, QueuesDownstreamRequest, QueuesDownstreamRequestType as Type,
    QueuesDownstreamResponse, SendQueueMessageResult,
};
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::mpsc;
use kubemq_storage::fs::Disk;
use parking_lot::Mutex;
use prost::Message as _;

use super::clients::{CLIENT, ClientContext, identify, to_wire};
use super::{CHANNELS, NODES, Nodes, Running, Scenario, Sizes};
use crate::cluster::{Cluster, KillMode};
use crate::oracle::Sent;
use crate::run::PlantedBug;
use crate::world::{Order, Simulation};

pub(super) const SIZES: Sizes =
    Sizes { segment: 1 << 20, tail: 1 << 20, snapshot: 64 << 20, keep: 64 << 20, index: 128 << 20 };
/// How much simulated time a script may take.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(300);

/// Runs a script on three nodes that agree on a leader, and panics if it fails.
#[track_caller]
pub(super) fn scripted<F: Future<Output = Result<(), String>> + Send + 'static>(
    script: impl FnOnce(Scenario, usize) -> F + Send + 'static,
) {
    assert_eq!(failure_of(TIME_LIMIT, SIZES, script), None);
}

/// Runs a script like [`scripted`]. Returns the reason if it fails.
pub(super) fn failure_of<F: Future<Output = Result<(), String>> + Send + 'static>(
    time_limit: Duration,
    sizes: Sizes,
    script: impl FnOnce(Scenario, usize) -> F + Send + 'static,
) -> Option<String> {
    let mut simulation = Simulation::new(1, Order::Any, time_limit, false);
    let cluster = Cluster::new(&simulation, NODES, Nodes::new(sizes));
    let scenario = Scenario::new(cluster.clone(), PlantedBug::Nothing);
    let inspected = cluster.clone();
    simulation.at_each_instant(move || inspected.check_instant());

    let result = simulation.run(async move {
        for node in scenario.cluster.nodes() {
            scenario.cluster.start(node);
        }
        let leader = scenario.leader().await?;
        Box::pin(script(scenario, leader)).await
    });
    cluster.finish(simulation, result, String::new()).failure.map(|failure| failure.reason)
}

pub(super) async fn send(scenario: &Scenario, node: usize) -> Result<(), String> {
    send_message(scenario, node, Sent::default()).await
}

async fn send_message(scenario: &Scenario, node: usize, message: Sent) -> Result<(), String> {
    let message = to_wire(7, &message);
    let sent = scenario.cluster.call(node, Duration::from_secs(15), move |running| async move {
        running.node.session().kubemq().send(message).await
    });
    match sent.await {
        Some(Ok(result)) if !result.is_error => Ok(()),
        other => Err(format!("not stored: {other:?}")),
    }
}

/// Receives and acks at most one message. Returns how many it received.
pub(super) async fn take(running: Running, wait: Duration) -> usize {
    let session = running.node.session();
    let Ok(mut held) = session.receiver().take(Take::new(CHANNELS[0], 1, session.after(wait))).await else { return 0 };
    let count = held.unsettled().count();
    held.ack_all().await.ok();
    count
}

impl Scenario {
    /// Partitions `node` from all other nodes, in both directions.
    pub(super) fn isolate(&self, node: usize) {
        for other in self.cluster.nodes().into_iter().filter(|other| *other != node) {
            self.cluster.network().partition(node, other);
            self.cluster.network().partition(other, node);
        }
    }
}

/// Waits for a leader other than `old`.
pub(super) async fn next_leader(scenario: &Scenario, old: usize) -> usize {
    loop {
        match scenario.cluster.leader() {
            Some(leader) if leader != old => return leader,
            _ => scenario.cluster.world().sleep(Duration::from_millis(20)).await,
        }
    }
}

#[test]
fn consumer_waiting_at_a_deposed_leader_is_served_by_the_next_leader() {
    scripted(|scenario, old| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        let received = Arc::new(Mutex::new(None));
        let (waiting, slot) = (cluster.clone(), Arc::clone(&received));
        let consumer = async move {
            let took = waiting.call(old, Duration::from_secs(60), |running| take(running, Duration::from_secs(20)));
            *slot.lock() = took.await;
        };
        let tasks = world.runtime(cluster.harness()).tasks;
        let consumer = tasks.spawn("reader", OnFailure::StopNode, consumer);
        world.sleep(Duration::from_millis(100)).await;
        scenario.isolate(old);
        let new = next_leader(&scenario, old).await;
        cluster.network().heal();
        // The old leader applies the message as a follower, while a consumer is waiting there.
        send(&scenario, new).await?;
        consumer.await.ok();
        assert_eq!(*received.lock(), Some(1));
        let took = cluster.call(new, Duration::from_secs(60), |running| take(running, Duration::from_secs(1)));
        assert_eq!(took.await, Some(0), "the message is delivered only once");
        Ok(())
    });
}

/// Receives one message on a downstream stream, isolates the node, acknowledges the message and requests another.
/// Returns how many messages the second Get received.
pub(super) async fn get_after_ack(visit: ClientContext) -> usize {
    let (requests, mut incoming) = mpsc::channel(4);
    let (sender, mut responses) = mpsc::channel(4);
    let request = |kind: Type, ref_transaction_id| {
        let (client_id, channel) = (CLIENT.to_owned(), CHANNELS[0].to_owned());
        let request_type_data = kind.into();
        let get = QueuesDownstreamRequest { client_id, channel, request_type_data, max_items: 1, ..Default::default() };
        requests.try_send(Ok::<_, Infallible>(QueuesDownstreamRequest { ref_transaction_id, ..get })).unwrap();
    };
    let session = visit.running.node.session();
    let incoming = stream::poll_fn(move |cx| incoming.poll_recv(cx));
    let served = downstream::serve(&session, ClientProfile::default(), incoming, sender, Arc::default());
    let consumer = async {
        let mut next_response =
            async || responses.recv().await.unwrap().0.decode::<QueuesDownstreamResponse>().unwrap().remove(0);
        request(Type::Get, String::new());
        let first = next_response().await;
        visit.scenario.isolate(visit.node);
        request(Type::AckAll, first.transaction_id);
        request(Type::Get, String::new());
        loop {
            let response = next_response().await;
            if response.request_type_data == i32::from(Type::Get) {
                return response.messages.len();
            }
        }
    };
    match select(pin!(served), pin!(consumer)).await {
        Either::Left(_) => panic!("the stream ended"),
        Either::Right((messages, _)) => messages,
    }
}

#[test]
fn get_that_waited_for_settlements_at_a_deposed_leader_receives_nothing() {
    scripted(|scenario, old| async move {
        send(&scenario, old).await?;
        send(&scenario, old).await?;
        let received = Arc::new(Mutex::new(None));
        let (waiting, slot) = (scenario.clone(), Arc::clone(&received));
        let consumer = async move {
            *slot.lock() = waiting.run_client(old, Duration::from_secs(60), get_after_ack).await;
        };
        let tasks = scenario.cluster.world().runtime(scenario.cluster.harness()).tasks;
        let consumer = tasks.spawn("consumer", OnFailure::StopNode, consumer);
        let new = next_leader(&scenario, old).await;
        for _ in 0..2 {
            let took =
                scenario.cluster.call(new, Duration::from_secs(60), |running| take(running, Duration::from_secs(5)));
            assert_eq!(took.await, Some(1), "neither message was settled");
        }
        scenario.cluster.network().heal();
        consumer.await.ok();
        assert_eq!(*received.lock(), Some(0));
        Ok(())
    });
}

/// Sends messages to one channel that come due within a few seconds of each other, more than half a minute from now.
/// Returns their due times and ids, in due order.
async fn send_delayed(scenario: &Scenario, node: usize, count: u64) -> Result<Vec<(u64, u64)>, String> {
    let sent = |id| Sent { delay: 35 + id * 13 % 7, ..Sent::default() };
    let messages = (0..count).map(|id| to_wire(id, &sent(id))).collect();
    let batch = QueueMessagesBatchRequest { messages, ..Default::default() };
    let response = scenario.cluster.call(node, Duration::from_secs(15), move |running| async move {
        running.node.session().kubemq().send_batch(batch).await
    });
    let Some(Ok(Ok(response))) = response.await else { return Err("the batch was not accepted".to_owned()) };
    let due = |result: &SendQueueMessageResult| u64::try_from(result.delayed_to).unwrap_or(0);
    let mut due_order: Vec<(u64, u64)> = response.results.iter().map(due).zip(0..).collect();
    due_order.sort_unstable();
    Ok(due_order)
}

/// Receives and acks some messages. Returns their ids and the time of receipt.
async fn take_some(running: Running) -> (Vec<u64>, u64) {
    let session = running.node.session();
    let take = Take::new(CHANNELS[0], 40, session.after(Duration::from_secs(60)));
    let Ok(mut held) = session.receiver().take(take).await else { return (Vec::new(), 0) };
    let time = running.node.gateway().time().now().0;
    let identify = |delivery: &Delivery| identify(&QueueMessage::decode(delivery.message.clone()).ok()?);
    let ids = held.deliveries.iter().filter_map(identify).collect();
    held.ack_all().await.ok();
    (ids, time)
}

#[test]
fn evicted_delayed_messages_are_released_in_order_by_another_leader() {
    let sizes = Sizes { index: 0, ..SIZES };
    let failure = failure_of(TIME_LIMIT, sizes, |scenario, old| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        let due_order = send_delayed(&scenario, old, 500).await?;
        let blocks = |node: usize| {
            cluster.running(node).map(|running| running.node.gateway().status().index_memory().evictions_and_reloads())
        };
        // The index holds nothing else that could be evicted.
        while cluster.nodes().into_iter().any(|node| blocks(node).is_none_or(|(evicted, _)| evicted < 5)) {
            world.sleep(Duration::from_millis(100)).await;
        }
        world.freeze(old);
        let new = next_leader(&scenario, old).await;
        let mut received = Vec::new();
        while received.len() < due_order.len() {
            let took = cluster.call(new, Duration::from_secs(90), take_some).await;
            let (ids, time) = took.ok_or("a receive got no response")?;
            for id in ids {
                let due = due_order.get(received.len()).filter(|(due, next)| *next == id && *due <= time);
                received.push(*due.ok_or_else(|| format!("{id} is early or out of order: {received:?}"))?);
            }
        }
        let reloaded = blocks(new).map_or(0, |(_, reloaded)| reloaded);
        assert!(reloaded >= 5, "{reloaded} blocks were reloaded");
        world.thaw(old);
        Ok(())
    });
    assert_eq!(failure, None);
}

/// Receives one message and acks it, but the leader cannot reach this node any more, so the ack is not committed.
async fn ack_without_commit(visit: ClientContext, leader: usize) {
    let session = visit.running.node.session();
    let mut held =
        session.receiver().take(Take::new(CHANNELS[0], 1, session.after(Duration::from_secs(5)))).await.unwrap();
    visit.scenario.cluster.network().partition(leader, visit.node);
    held.ack_all().forget();
}

#[test]
fn message_is_not_delivered_while_a_dead_followers_ack_waits_in_the_log() {
    scripted(|scenario, leader| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        let [follower, other] =
            [1, 2].map(|step| cluster.nodes()[(cluster.nodes().binary_search(&leader).unwrap() + step) % 3]);
        send(&scenario, leader).await?;
        world.sleep(Duration::from_millis(500)).await;
        cluster.kill(other, None, KillMode::PowerLoss, true);
        scenario.run_client(follower, Duration::from_secs(10), move |visit| ack_without_commit(visit, leader)).await;
        world.sleep(Duration::from_millis(30)).await;
        cluster.kill(follower, None, KillMode::PowerLoss, true);
        cluster.network().heal();
        cluster.start(follower);
        let took = cluster.call(leader, Duration::from_secs(60), |running| take(running, Duration::from_secs(5)));
        assert_eq!(took.await, Some(0));
        cluster.start(other);
        Ok(())
    });
}

#[test]
fn stalled_leader_delivers_nothing() {
    scripted(|scenario, old| async move {
        let cluster = scenario.cluster.clone();
        send(&scenario, old).await?;
        cluster.world().freeze(old);
        let new = next_leader(&scenario, old).await;
        let took = cluster.call(new, Duration::from_secs(60), |running| take(running, Duration::from_secs(5)));
        assert_eq!(took.await, Some(1));
        cluster.world().thaw(old);
        let took = cluster.call(old, Duration::from_secs(60), |running| take(running, Duration::ZERO));
        assert_eq!(took.await, Some(0));
        Ok(())
    });
}

/// Its timers stopped during the suspend, and so would a lease that used the timers' clock.
#[test]
fn suspended_leader_delivers_nothing() {
    scripted(|scenario, old| async move {
        let cluster = scenario.cluster.clone();
        send(&scenario, old).await?;
        cluster.world().suspend(old);
        let new = next_leader(&scenario, old).await;
        scenario.isolate(old);
        cluster.world().thaw(old);
        for _ in 0..50 {
            let is_leader = cluster.running(old).is_some_and(|running| running.node.raft().is_confirmed_leader());
            assert!(!is_leader, "while {new} is the leader");
            cluster.world().sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    });
}

/// Sends a message that is delayed by a minute.
async fn send_for_later(scenario: &Scenario, node: usize) -> Result<(), String> {
    send_message(scenario, node, Sent { delay: 60, ..Sent::default() }).await
}

#[test]
fn message_due_while_all_machines_were_suspended_is_delivered_soon_after() {
    scripted(|scenario, leader| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        send_for_later(&scenario, leader).await?;
        cluster.nodes().into_iter().for_each(|node| world.suspend(node));
        world.sleep(Duration::from_secs(61)).await;
        cluster.nodes().into_iter().for_each(|node| world.thaw(node));
        let woke = world.now();
        loop {
            let leader = scenario.leader().await?;
            let took = cluster.call(leader, Duration::from_secs(60), |running| take(running, Duration::from_secs(1)));
            if took.await == Some(1) {
                break;
            }
            assert!(world.now() - woke < 10_000_000_000, "the message is still delayed");
        }
        Ok(())
    });
}

#[test]
fn wall_clock_jump_while_all_nodes_are_down_delivers_nothing_early() {
    scripted(|scenario, leader| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        send_for_later(&scenario, leader).await?;
        let sent = world.now();
        world.sleep(Duration::from_secs(2)).await;
        for node in cluster.nodes() {
            cluster.kill(node, None, KillMode::Crash, true);
            world.jump_wall(node, true, Duration::from_secs(3600));
        }
        world.sleep(Duration::from_secs(5)).await;
        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
        loop {
            let leader = scenario.leader().await?;
            let took = cluster.call(leader, Duration::from_secs(90), |running| take(running, Duration::from_secs(1)));
            if took.await == Some(1) {
                break;
            }
        }
        let took = Duration::from_nanos(world.now() - sent).as_millis();
        assert!((59_900..65_000).contains(&took), "the message arrived after {took} ms");
        Ok(())
    });
}

/// Follower responses that were in flight when the leader stalled must not renew its lease: they acknowledge requests
/// from before the stall.
#[test]
fn stale_responses_do_not_renew_the_lease_of_a_stalled_leader() {
    scripted(|scenario, _| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        let tasks = world.runtime(cluster.harness()).tasks;
        for round in 0..40 {
            let old = scenario.leader().await?;
            let sender = scenario.clone();
            let sending = tasks.spawn("sender", OnFailure::StopNode, async move { send(&sender, old).await.ok() });
            world.sleep(Duration::from_micros(100 * round)).await;
            world.freeze(old);
            next_leader(&scenario, old).await;
            scenario.isolate(old);
            world.thaw(old);
            for _ in 0..50 {
                let is_leader = cluster.running(old).is_some_and(|running| running.node.raft().is_confirmed_leader());
                assert!(!is_leader, "round {round}");
                world.sleep(Duration::from_millis(10)).await;
            }
            cluster.network().heal();
            sending.await.ok();
        }
        Ok(())
    });
}

#[test]
fn leaked_node_is_detected() {
    let failure = failure_of(TIME_LIMIT, SIZES, |scenario, leader| async move {
        std::mem::forget(scenario.cluster.running(leader));
        Ok(())
    });
    assert!(failure.unwrap().contains("is never freed"));
}

#[test]
fn corrupt_node_is_replaced_by_one_with_an_empty_disk() {
    scripted(|scenario, leader| async move {
        let cluster = scenario.cluster.clone();
        send(&scenario, leader).await?;
        let corrupt = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
        let segment = Path::new("data/log").join("000000000001.seg");
        // Inside the header of the first write group, which other groups follow.
        cluster.corrupt_disk(corrupt, |disk| disk.flip_bit(&segment, 8 * 400));
        cluster.kill(corrupt, None, KillMode::Crash, false);
        cluster.start(corrupt);
        while cluster.incarnation(corrupt).is_some() {
            cluster.world().sleep(Duration::from_millis(20)).await;
        }
        assert!(cluster.summary().contains("stopped_by_corruption: 1"), "{}", cluster.summary());
        cluster.wait_for_membership().await?;
        assert!(!cluster.nodes().contains(&corrupt));
        assert_eq!(cluster.nodes().len(), NODES);
        let leader = scenario.leader().await?;
        let took = cluster.call(leader, Duration::from_secs(60), |running| take(running, Duration::from_secs(5)));
        assert_eq!(took.await, Some(1));
        Ok(())
    });
}

#[test]
fn a_copy_is_read_from_a_node_as_soon_as_it_has_restarted() {
    scripted(|scenario, leader| async move {
        let cluster = &scenario.cluster;
        let others = scenario.others(leader);
        send(&scenario, leader).await?;
        cluster.wait_until_converged().await?;
        let entry = cluster.statuses()[&leader].last.ok_or("an empty log")?;
        cluster.stop(others[1]);

        for _ in 0..3 {
            // The backoff of the link grows to its maximum.
            cluster.stop(others[0]);
            cluster.world().sleep(Duration::from_secs(3)).await;
            cluster.resume(others[0]);
            cluster.world().sleep(Duration::from_millis(30)).await;

            let read = cluster.call(leader, Duration::from_secs(60), move |running| async move {
                matches!(running.node.replica().messages().read_remote_copy(entry, 0).await, Ok(Some(_)))
            });
            assert_eq!(read.await, Some(true));
        }
        Ok(())
    });
}

#[test]
fn corruption_of_a_required_snapshot_is_reported() {
    scripted(|scenario, leader| async move {
        let cluster = scenario.cluster.clone();
        let corrupt = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
        for _ in 0..2 {
            send(&scenario, leader).await?;
            cluster.wait_until_converged().await?;
            // This purges the part of the log that the snapshot covers.
            let written = cluster.call(corrupt, Duration::from_secs(60), |running| async move {
                running.node.raft().snapshot().await.is_ok()
            });
            assert_eq!(written.await, Some(true));
        }
        let dir = Path::new("data/snapshots");
        cluster.corrupt_disk(corrupt, |disk| {
            let names = disk.list(dir).now_or_never().unwrap().unwrap();
            let last = names.iter().filter(|name| name.ends_with(".snapshot")).max();
            disk.flip_bit(&dir.join(last.unwrap()), 8 * 100)
        });
        cluster.kill(corrupt, None, KillMode::Crash, false);
        // The run fails if a node stops with an error that does not mention the corruption.
        cluster.start(corrupt);
        while cluster.incarnation(corrupt).is_some() {
            cluster.world().sleep(Duration::from_millis(20)).await;
        }
        assert!(cluster.summary().contains("stopped_by_corruption: 1"), "{}", cluster.summary());
        Ok(())
    });
}

#[test]
fn leader_that_reads_corrupt_entries_gives_up_leadership() {
    scripted(|scenario, leader| async move {
        let cluster = scenario.cluster.clone();
        let lagging = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
        cluster.kill(lagging, None, KillMode::Crash, false);
        // More than the tail cache holds, so the entries that the lagging node needs are read from the file.
        for _ in 0..40 {
            send_message(&scenario, leader, Sent { size: 100_000, ..Sent::default() }).await?;
        }
        let segment = Path::new("data/log").join("000000000001.seg");
        cluster.corrupt_disk(leader, |disk| disk.flip_bit(&segment, 8 * 200_000));
        cluster.start(lagging);
        next_leader(&scenario, leader).await;
        // The lagging node gets the missing entries from a node with an intact copy.
        for _ in 0..40 {
            let took = cluster.call(lagging, Duration::from_secs(60), |running| take(running, Duration::from_secs(10)));
            assert_eq!(took.await, Some(1));
        }
        Ok(())
    });
}

#[test]
fn membership_changes_without_a_quorum_time_out() {
    scripted(|scenario, leader| async move {
        scenario.isolate(leader);
        let change = || {
            scenario.cluster.call(leader, Duration::from_secs(60), move |running| async move {
                running.node.raft().change_voters([leader as u64].into(), false).await
            })
        };
        let ended = futures_util::join!(change(), change());
        assert!(matches!(ended, (Some(Err(kubemq_raft::Error::Timeout(_))), Some(Err(_)))), "{ended:?}");
        Ok(())
    });
}

#[test]
fn removed_leader_rejects_membership_changes() {
    scripted(|scenario, leader| async move {
        let [one, two] = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|node| node as u64);
        let second = scenario.cluster.call(leader, Duration::from_secs(60), move |running| async move {
            running.node.raft().change_voters([one, two].into(), false).await.unwrap();
            running.node.raft().change_voters([one].into(), false).await
        });
        let second = second.await;
        assert!(matches!(second, Some(Err(kubemq_raft::Error::NotLeader { .. }))), "{second:?}");
        Ok(())
    });
}
