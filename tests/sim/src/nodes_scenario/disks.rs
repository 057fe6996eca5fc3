//! The scenario with small disks of unequal sizes, which clients fill again and again, and with a log that loses its end.
//!
//! No node may stop for lack of space. Nothing that was acknowledged may be lost, and nothing that was rejected may be
//! stored. Once the backlog is consumed, every node must serve again on the disk that it has.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use kubemq_gateway::Delivery;
use kubemq_gateway::receive::Take;
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::QueueMessage;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::{OnFailure, Random};
use kubemq_storage::fs::{Disk as _, MemoryDisk};
use kubemq_storage::log::SegmentInfo;
use parking_lot::Mutex;
use prost::Message as _;

use super::clients::{identify, to_wire};
use super::{CHANNELS, NODES, Nodes, Scenario, Sizes};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::oracle::Sent;
use crate::run::{RunConfig, RunReport};
use crate::world::Simulation;

/// How long a client waits for a response. A node waits ten seconds for a leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// After this long, a node has certainly recorded how far its log was synced.
const RECORDING_TIME: Duration = Duration::from_secs(3);
const SENDERS: u64 = 4;

/// Returns a plan with faults that leave the disks alone.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{Crash, CrashTwice, Freeze, IsolateLeader, Lag, PowerLoss, PowerLossOfAll, TransferLeader};

    let mut plan = FaultPlan::draw(seed, seconds);
    let allowed = [Crash, CrashTwice, Freeze, IsolateLeader, Lag, PowerLoss, PowerLossOfAll, TransferLeader];
    plan.kinds.retain(|kind| allowed.contains(kind));
    FaultPlan { max_gap_millis: 2_000 + plan.max_gap_millis, ..plan }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 10 * CONVERGENCE_TIMEOUT;
    let simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);

    let random = simulation.world().random("sizes");
    let sizes = Sizes { segment: (128 << 10) + random.below(256 << 10), ..Sizes::draw(&random) };
    let nodes = Nodes { reserve_bytes: 4 * sizes.segment, ..Nodes::new(sizes) };
    let scenario = Scenario::new(Cluster::new(&simulation, NODES, nodes), config.planted_bug);

    let workload = Workload { scenario: scenario.clone(), segment_bytes: sizes.segment, messages: Arc::default() };
    scenario.run(simulation, sizes, Box::pin(workload.run(plan)))
}

/// What the clients know about the messages, by id.
#[derive(Default)]
struct Messages {
    next_id: u64,
    acknowledged: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
    received: BTreeSet<u64>,
}

#[derive(Clone)]
struct Workload {
    scenario: Scenario,
    segment_bytes: u64,
    messages: Arc<Mutex<Messages>>,
}

impl Workload {
    /// Returns a summary of the work done.
    async fn run(self, plan: FaultPlan) -> Result<String, String> {
        let cluster = &self.scenario.cluster;
        let world = cluster.world();
        let random = world.random("disks");

        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
        cluster.wait_until_converged().await?;
        if random.below(2) == 0 {
            self.lose_log_end(&random).await?;
        }

        world.sleep(RECORDING_TIME).await;
        for node in cluster.nodes() {
            cluster.limit_disk(node, Some((6 + random.below(24)) * self.segment_bytes));
        }

        let until = world.now() + plan.seconds * 1_000_000_000;
        let senders = join_all((0..SENDERS).map(|number| self.clone().send_until(number, until)));
        let clients = join(senders, self.clone().consume_until(until));
        let clients = world.runtime(cluster.harness()).tasks.spawn("clients", OnFailure::StopNode, clients);

        inject_faults(cluster.clone(), plan).await;
        self.end_faults_on_the_same_disks();
        clients.await.map_err(|_| "the clients did not finish")?;

        self.fill().await?;
        self.drain().await?;
        self.check_all_serve().await?;
        self.check_messages()
    }

    /// Cuts or deletes the newest segment of a follower, while the third node lags and the leader is down.
    async fn lose_log_end(&self, random: &Random) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        let world = cluster.world();
        let leader = self.scenario.leader().await?;
        let followers: Vec<usize> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
        let [lagging, damaged] = followers[..] else { return Err("the cluster does not have three nodes".to_owned()) };

        cluster.stop(lagging);
        for _ in 0..5 + random.below(30) {
            self.send(leader, random.below(20_000)).await;
        }
        let newest = cluster.running(damaged).and_then(|running| running.node.log().segments().pop());
        let newest = newest.ok_or("the follower has no log")?;

        world.sleep(RECORDING_TIME).await;
        cluster.stop(leader);
        cluster.stop(damaged);
        cluster.corrupt_disk(damaged, |disk| cut_log(disk, newest, random).is_some());

        cluster.resume(damaged);
        cluster.resume(lagging);
        world.sleep(Duration::from_secs(5)).await;
        if cluster.corrupt_node() == Some(damaged) && cluster.running(damaged).is_some() {
            return Err(format!("node {damaged} has started on a log that has lost its end"));
        }

        cluster.resume(leader);
        cluster.wait_for_membership().await?;
        cluster.wait_until_converged().await
    }

    fn end_faults_on_the_same_disks(&self) {
        let cluster = &self.scenario.cluster;
        let capacity = |disk: &MemoryDisk| disk.total_space(Path::new("data")).now_or_never()?.ok();
        let capacities: Vec<_> =
            cluster.nodes().into_iter().map(|node| (node, cluster.with_disk(node, capacity))).collect();

        end_faults(cluster);
        for (node, capacity) in capacities {
            cluster.with_disk(node, |disk| disk.set_capacity(capacity.flatten().unwrap_or(0)));
        }
    }

    /// Sends through any node. A few messages are larger than a segment.
    async fn send_until(self, number: u64, until: u64) {
        let cluster = &self.scenario.cluster;
        let random = cluster.world().random(&format!("sender {number}"));

        while cluster.world().now() < until {
            let max_bytes = if random.below(40) == 0 { 4 * self.segment_bytes } else { self.segment_bytes / 4 };
            self.send(cluster.random_node(&random), random.below(max_bytes)).await;
            cluster.world().sleep(Duration::from_millis(random.below(200))).await;
        }
    }

    /// Alternates between pauses, in which the disks fill, and some receives.
    async fn consume_until(self, until: u64) {
        let cluster = &self.scenario.cluster;
        let random = cluster.world().random("consumer");

        while cluster.world().now() < until {
            cluster.world().sleep(Duration::from_millis(random.below(8_000))).await;
            for _ in 0..random.below(30) {
                if self.receive(cluster.random_node(&random)).await.is_none() {
                    break;
                }
            }
        }
    }

    /// Returns whether the message was stored, if that is known.
    async fn send(&self, node: usize, bytes: u64) -> Option<bool> {
        let id = {
            let mut messages = self.messages.lock();
            messages.next_id += 1;
            messages.next_id
        };
        let message = to_wire(id, &Sent { size: 10 + usize::try_from(bytes).ok()?, ..Sent::default() });

        let send = move |running: super::Running| async move { running.node.session().kubemq().send(message).await };
        let result = self.scenario.cluster.call(node, CALL_TIMEOUT, send).await?.ok()?;

        let mut messages = self.messages.lock();
        if !result.is_error {
            messages.acknowledged.insert(id);
        } else if result.error == Rejection::NoSpace.to_string() {
            messages.rejected.insert(id);
        } else {
            return None;
        }
        Some(!result.is_error)
    }

    /// Receives and acks some messages. Returns how many, unless a call failed.
    async fn receive(&self, node: usize) -> Option<usize> {
        let messages = Arc::clone(&self.messages);
        let id_of = |delivery: &Delivery| identify(&QueueMessage::decode(delivery.message.clone()).ok()?);

        let receive = move |running: super::Running| async move {
            let session = running.node.session();
            let take = Take::new(CHANNELS[0], 20, session.after(Duration::from_millis(200)));
            let mut held = session.receiver().take(take).await.ok()?;

            let count = held.deliveries.len();
            messages.lock().received.extend(held.deliveries.iter().filter_map(id_of));
            held.ack_all().await.ok().map(|_| count)
        };
        self.scenario.cluster.call(node, CALL_TIMEOUT, receive).await?
    }

    /// Sends until the leader rejects a message, so that every run ends with full disks.
    async fn fill(&self) -> Result<(), String> {
        self.retry("no send was rejected", |leader| async move {
            loop {
                if !self.send(leader, self.segment_bytes / 4).await? {
                    return Some(());
                }
            }
        })
        .await
    }

    /// Receives until the queue is empty. Messages that a client held when its node died return after a while.
    async fn drain(&self) -> Result<(), String> {
        self.retry("the backlog was not drained", |leader| async move {
            while self.receive(leader).await? > 0 {}

            let running = self.scenario.cluster.running(leader)?;
            let state = running.node.replica().shared_state();
            state
                .read(|state| state.channels(kubemq_broker::Kind::Queue).all(|queue| queue.waiting() == 0))
                .then_some(())
        })
        .await
    }

    async fn check_all_serve(&self) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        cluster.wait_until_converged().await?;

        for node in cluster.nodes() {
            let serves = |_| async move {
                let is_stored = self.send(node, 100).await?;
                (is_stored && cluster.running(node)?.node.gateway().status().accepts_clients()).then_some(())
            };
            self.retry(&format!("node {node} does not serve after the drain"), serves).await?;
        }

        self.drain().await?;
        cluster.wait_until_converged().await?;
        self.scenario.check_equal()
    }

    /// Repeats an attempt, which gets the current leader, until it succeeds.
    async fn retry<F: Future<Output = Option<()>>>(
        &self,
        failure: &str,
        attempt: impl Fn(usize) -> F,
    ) -> Result<(), String> {
        let cluster = &self.scenario.cluster;
        let deadline = cluster.world().now() + 2 * CONVERGENCE_TIMEOUT.as_secs() * 1_000_000_000;

        while cluster.world().now() < deadline {
            if let Some(leader) = cluster.leader()
                && attempt(leader).await.is_some()
            {
                return Ok(());
            }
            cluster.world().sleep(Duration::from_millis(500)).await;
        }
        Err(format!("{failure}: {:?}", cluster.statuses()))
    }

    fn check_messages(&self) -> Result<String, String> {
        let Messages { acknowledged, rejected, received, .. } = &*self.messages.lock();
        if let Some(id) = acknowledged.difference(received).next() {
            return Err(format!("message {id} was acknowledged and is lost"));
        }
        if let Some(id) = rejected.intersection(received).next() {
            return Err(format!("message {id} was rejected for lack of space, and delivered"));
        }
        Ok(format!("{} messages were stored and {} rejected", acknowledged.len(), rejected.len()))
    }
}

/// Cuts the log somewhere before the end that `segment` had, or deletes that segment. Later ones are deleted.
fn cut_log(disk: &MemoryDisk, segment: SegmentInfo, random: &Random) -> Option<()> {
    let dir = Path::new("data/log");
    let name = format!("{:012}.seg", segment.number);
    let is_deleted = random.below(3) == 0;

    let file = disk.open(&dir.join(&name)).now_or_never()?.ok()?;
    file.set_len(random.below(segment.bytes)).now_or_never()?.ok()?;

    let names = disk.list(dir).now_or_never()?.ok()?;
    for lost in
        names.iter().filter(|other| other.ends_with(".seg") && (**other > name || (is_deleted && **other == name)))
    {
        disk.remove(&dir.join(lost)).now_or_never()?.ok()?;
    }
    Some(())
}
