//! A simulated cluster: starts nodes, kills them as a crash or a power loss would, and checks the Raft invariants at
//! each instant.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kubemq_raft::{Node as Raft, Status};
use kubemq_runtime::sync::oneshot;
use kubemq_runtime::{Random, Runtime};
use kubemq_storage::fs::{Disk, MemoryDisk};
use parking_lot::Mutex;

use crate::disk::{DiskFaults, SimDisk};
use crate::excuses::Excuses;
use crate::invariants::Invariants;
use crate::network::{Endpoint, Network};
use crate::run::RunReport;
use crate::world::{Cause, Failure, Incarnation, Outage, Simulation, World};

/// The resources that a node starts with.
pub struct Boot {
    /// The node's number, from 1.
    pub node: usize,
    /// This incarnation of the node.
    pub incarnation: Arc<Incarnation>,
    /// Its clock, random number generator and task spawner.
    pub runtime: Runtime,
    /// Its disk.
    pub disk: SimDisk,
    /// The network that connects it to the other nodes.
    pub network: Network,
    /// Whether the node was added later. Such a node waits to be admitted and never bootstraps a cluster.
    pub joins: bool,
}

/// The software that runs on each node of a cluster.
pub trait Program: Send + Sync + 'static {
    /// A running node.
    type Running: Clone + Send + Sync + 'static;
    /// Starts a node from the contents of its disk.
    fn boot(&self, boot: Boot) -> BoxFuture<'static, Result<Self::Running, String>>;
    /// Returns the handler for requests from the node's peers.
    fn endpoint(running: &Self::Running) -> Arc<dyn Endpoint>;
    /// Returns the node's Raft handle.
    fn raft(running: &Self::Running) -> &Raft;
    /// Returns the index up to which the node has synced its log.
    fn synced(running: &Self::Running) -> u64;
    /// Resolves with the reason when the node has to stop.
    fn stopped(running: &Self::Running) -> BoxFuture<'static, String>;
}

/// How a node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillMode {
    /// The process dies. Its writes survive in the page cache.
    Crash,
    /// The machine loses power. Unsynced writes may be lost.
    PowerLoss,
}

/// How long the cluster may take to converge after the faults have ended.
pub const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

struct Process<P: Program> {
    incarnation: Arc<Incarnation>,
    disk: SimDisk,
    running: Option<P::Running>,
}

struct Member<P: Program> {
    /// The contents of the disk while the node is down.
    memory: MemoryDisk,
    process: Option<Process<P>>,
    /// An injected fault may legitimately stop this incarnation.
    may_stop: bool,
    /// The disk is almost full.
    disk_limited: bool,
    /// Synced data was corrupted. Once the node stops, it is not restarted.
    corrupt: bool,
    /// The node has left the cluster permanently.
    removed: bool,
    /// An operator has stopped the node, so the end of a fault does not restart it.
    stopped: bool,
    /// An operator has given the node a directory whose log may disagree with the leader's.
    may_mismatch: bool,
    /// The node was added after the cluster was bootstrapped.
    joins: bool,
    faults: DiskFaults,
    /// The index up to which the previous incarnation had synced its log.
    synced: u64,
}

impl<P: Program> Member<P> {
    fn new(joins: bool) -> Self {
        Self {
            memory: MemoryDisk::new(),
            process: None,
            may_stop: false,
            disk_limited: false,
            corrupt: false,
            removed: false,
            stopped: false,
            may_mismatch: false,
            joins,
            faults: DiskFaults::default(),
            synced: 0,
        }
    }

    /// Returns whether the node has not completed a start with any entries.
    fn is_new(&self) -> bool {
        self.synced == 0 && self.process.as_ref().is_none_or(|process| process.running.is_none())
    }
}

/// The longest lease with default settings.
const MAX_LEASE_NANOS: u64 = 2_000_000_000;

struct Inner<P: Program> {
    world: World,
    harness: Arc<Incarnation>,
    network: Network,
    program: P,
    members: Mutex<BTreeMap<usize, Member<P>>>,
    /// The voters. During a membership change, both the old set and the new set.
    voter_sets: Mutex<Vec<BTreeSet<usize>>>,
    invariants: Mutex<Invariants>,
    counts: Mutex<Counts>,
    /// How many periods of faults have ended.
    ended_fault_periods: Mutex<u64>,
    /// One weak reference per incarnation, which dangles once everything that the incarnation owned is freed.
    leak_probes: Mutex<Vec<LeakProbe>>,
    random: Random,
}

/// Counters of node events, for the report.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    kills: u64,
    membership_changes: u64,
    bits_flipped: u64,
    stopped_by_corruption: u64,
}

type LeakProbe = (Arc<Incarnation>, Weak<dyn Any + Send + Sync>);

/// The nodes of one world. Clones share the same cluster.
pub struct Cluster<P: Program>(Arc<Inner<P>>);

impl<P: Program> Clone for Cluster<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P: Program> fmt::Debug for Cluster<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({})", self.0.members.lock().len())
    }
}

impl<P: Program> Cluster<P> {
    /// Returns a cluster of `size` nodes with empty disks, none of them started.
    #[must_use]
    pub fn new(simulation: &Simulation, size: usize, program: P) -> Self {
        let (world, harness) = (simulation.world(), simulation.harness());
        let network = Network::new(&world, &harness);
        Self::on_network(world, harness, network, 1..=size, program)
    }

    /// Returns another cluster on the same network, whose nodes have empty disks and are not started. The caller must
    /// stop them before the run ends.
    pub(crate) fn beside(&self, nodes: RangeInclusive<usize>, program: P) -> Self {
        Self::on_network(self.0.world.clone(), Arc::clone(&self.0.harness), self.0.network.clone(), nodes, program)
    }

    fn on_network(
        world: World,
        harness: Arc<Incarnation>,
        network: Network,
        nodes: RangeInclusive<usize>,
        program: P,
    ) -> Self {
        Self(Arc::new(Inner {
            network,
            random: world.random("cluster"),
            members: Mutex::new(nodes.clone().map(|node| (node, Member::new(false))).collect()),
            voter_sets: Mutex::new(vec![nodes.collect()]),
            invariants: Mutex::new(Invariants::default()),
            counts: Mutex::default(),
            ended_fault_periods: Mutex::default(),
            leak_probes: Mutex::default(),
            world,
            harness,
            program,
        }))
    }

    /// Returns the world.
    #[must_use]
    pub fn world(&self) -> &World {
        &self.0.world
    }

    /// Returns the network.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.0.network
    }

    /// Returns the program that runs on the nodes.
    #[must_use]
    pub fn program(&self) -> &P {
        &self.0.program
    }

    /// Returns the incarnation that the harness's tasks belong to.
    #[must_use]
    pub fn harness(&self) -> &Arc<Incarnation> {
        &self.0.harness
    }

    /// Returns the numbers of all nodes that have not left.
    #[must_use]
    pub fn nodes(&self) -> Vec<usize> {
        self.0.members.lock().iter().filter(|(_, member)| !member.removed).map(|(node, _)| *node).collect()
    }

    /// Returns the voters. During a membership change, returns both the old set and the new set.
    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<usize>> {
        self.0.voter_sets.lock().clone()
    }

    pub(crate) fn set_voter_sets(&self, voter_sets: Vec<BTreeSet<usize>>) {
        self.0.counts.lock().membership_changes += u64::from(voter_sets.len() == 1);
        *self.0.voter_sets.lock() = voter_sets;
    }

    /// Adds a node with an empty disk, which waits to be admitted to the cluster.
    pub(crate) fn add(&self) -> usize {
        let node = {
            let mut members = self.0.members.lock();
            let node = members.last_key_value().map_or(1, |(last, _)| last + 1);
            members.insert(node, Member::new(true));
            node
        };
        self.start(node);
        node
    }

    /// Stops a node permanently.
    pub(crate) fn retire(&self, node: usize) {
        if let Some(member) = self.0.members.lock().get_mut(&node) {
            member.removed = true;
        }
        self.kill(node, None, KillMode::Crash, true);
    }

    /// Returns whether the cluster has formed. Until then, the founder may have the only copy of the membership, so
    /// there is no cluster that could survive the loss of a disk.
    pub(crate) fn has_formed(&self) -> bool {
        self.0.invariants.lock().has_committed()
    }

    /// Returns the node whose synced data was corrupted, if any.
    pub(crate) fn corrupt_node(&self) -> Option<usize> {
        let members = self.0.members.lock();
        members.iter().find(|(_, member)| member.corrupt && !member.removed).map(|(node, _)| *node)
    }

    /// Lets `change` flip a bit on the node's disk. The node may stop as a result, and is then not restarted.
    pub(crate) fn corrupt_disk(&self, node: usize, change: impl FnOnce(&MemoryDisk) -> bool) {
        let mut members = self.0.members.lock();
        let Some(member) = members.get_mut(&node) else { return };
        let memory = member.process.as_ref().map_or(&member.memory, |process| process.disk.memory());
        let corrupt = change(memory);
        member.corrupt |= corrupt;
        self.0.counts.lock().bits_flipped += u64::from(corrupt);
    }

    /// Kills a node and keeps it down until [`Self::resume`].
    pub(crate) fn stop(&self, node: usize) {
        if let Some(member) = self.0.members.lock().get_mut(&node) {
            member.stopped = true;
        }
        self.kill(node, None, KillMode::Crash, false);
    }

    /// Starts a node that was [stopped](Self::stop).
    pub(crate) fn resume(&self, node: usize) {
        if let Some(member) = self.0.members.lock().get_mut(&node) {
            member.stopped = false;
        }
        self.start(node);
    }

    /// Returns a copy of a node's disk at this instant, like a snapshot of its volume.
    pub(crate) fn copy_disk(&self, node: usize) -> MemoryDisk {
        self.with_disk(node, MemoryDisk::copy).unwrap_or_default()
    }

    /// Replaces the disk of a [stopped](Self::stop) node, which thereby forgets its term and the cluster time.
    pub(crate) fn replace_disk(&self, node: usize, disk: MemoryDisk) {
        if let Some(member) = self.0.members.lock().get_mut(&node) {
            (member.memory, member.synced) = (disk, 0);
        }
        self.0.invariants.lock().forget_disk(node);
    }

    /// Sets whether a node may find that its log disagrees with a leader's. Otherwise that fails the run.
    pub(crate) fn allow_mismatch(&self, node: usize, is_allowed: bool) {
        if let Some(member) = self.0.members.lock().get_mut(&node) {
            member.may_mismatch = is_allowed;
        }
    }

    /// Returns the number of the current period of faults.
    pub(crate) fn fault_period(&self) -> u64 {
        *self.0.ended_fault_periods.lock()
    }

    pub(crate) fn end_fault_period(&self) {
        *self.0.ended_fault_periods.lock() += 1;
    }

    /// Starts a new incarnation of `node`, unless it is already running.
    pub fn start(&self, node: usize) {
        let inner = &self.0;
        let incarnation = inner.world.new_incarnation(node);
        let (disk, joins) = {
            let mut members = inner.members.lock();
            let Some(member) = members.get_mut(&node) else { return };
            if member.process.is_some() || member.removed || member.stopped {
                return;
            }
            let random = inner.world.random(&format!("disk {node} {}", incarnation.number));
            let disk = SimDisk::new(inner.world.clone(), node, member.memory.clone(), random, member.faults);
            member.process = Some(Process { incarnation: Arc::clone(&incarnation), disk: disk.clone(), running: None });
            member.may_stop = member.disk_limited && member.is_new();
            (disk, member.joins)
        };
        inner.leak_probes.lock().push((Arc::clone(&incarnation), disk.leak_probe()));
        inner.world.trace(node, format_args!("incarnation {} starts", incarnation.number));
        let runtime = inner.world.runtime(&incarnation);
        let boot =
            Boot { node, runtime, disk, network: inner.network.clone(), incarnation: Arc::clone(&incarnation), joins };
        let (cluster, booting) = (self.clone(), inner.program.boot(boot));
        let started = Arc::clone(&incarnation);
        let task = async move {
            match booting.await {
                Ok(running) => {
                    cluster.ready(&started, &running);
                    let reason = P::stopped(&running).await;
                    cluster.on_fatal_error(&started, &reason);
                }
                Err(reason) => cluster.on_fatal_error(&started, &format!("failed to start: {reason}")),
            }
        };
        inner.world.spawn(&incarnation, "boot", Box::pin(task));
    }

    fn ready(&self, incarnation: &Arc<Incarnation>, running: &P::Running) {
        {
            let mut members = self.0.members.lock();
            let process = members.get_mut(&incarnation.node).and_then(|member| member.process.as_mut());
            let Some(process) = process.filter(|process| Arc::ptr_eq(&process.incarnation, incarnation)) else {
                return;
            };
            process.running = Some(running.clone());
        }
        self.0.world.trace(incarnation.node, format_args!("ready"));
        self.0.network.attach(incarnation, P::endpoint(running));
    }

    /// Records an outage for each node that has had a fatal error and is about to be killed. Its links close at once, so
    /// other nodes can react before the harness has been polled.
    pub(crate) fn record_fatal_errors(&self) {
        let running = |(node, member): (&usize, &Member<P>)| Some((*node, member.process.as_ref()?.running.clone()?));
        let all: Vec<(usize, P::Running)> = self.0.members.lock().iter().filter_map(running).collect();
        for (node, running) in all {
            if P::stopped(&running).now_or_never().is_some() {
                self.0.world.begin_outage(node, Cause::Down);
            }
        }
    }

    /// Handles a node that reports a fatal error: kills its process and restarts it after a delay.
    fn on_fatal_error(&self, incarnation: &Arc<Incarnation>, reason: &str) {
        let (node, incarnation_number) = (incarnation.node, incarnation.number);
        self.0.world.trace(node, format_args!("stops: {reason}"));
        let (may_stop, corrupt) = self
            .0
            .members
            .lock()
            .get(&node)
            .map_or((true, false), |member| (member.may_stop || member.removed, member.corrupt));
        if corrupt && (may_stop || reason.contains("corrupt")) {
            // Do not restart it: it would find the same corruption again.
            self.0.counts.lock().stopped_by_corruption += 1;
            let cluster = self.clone();
            let task = async move {
                cluster.kill(node, Some(incarnation_number), KillMode::Crash, false);
            };
            self.0.world.spawn(&self.0.harness, "stop", Box::pin(task));
            return;
        }
        if !may_stop {
            self.0.world.fail(format!("node {node} stopped although no disk fault was injected: {reason}"));
            return;
        }
        let cluster = self.clone();
        let restart_delay = Duration::from_millis(50 + self.0.random.below(1000));
        let task = async move {
            cluster.kill(node, Some(incarnation_number), KillMode::Crash, false);
            cluster.0.world.sleep(restart_delay).await;
            cluster.start(node);
        };
        self.0.world.spawn(&self.0.harness, "restart", Box::pin(task));
    }

    /// Kills `node`. If an incarnation number is given, kills only that incarnation. Returns whether anything was
    /// killed.
    pub fn kill(&self, node: usize, incarnation: Option<u64>, mode: KillMode, silent: bool) -> bool {
        let inner = &self.0;
        let killed = {
            let mut members = inner.members.lock();
            let Some(member) = members.get_mut(&node) else { return false };
            let matches = member
                .process
                .as_ref()
                .is_some_and(|now| incarnation.is_none_or(|incarnation| now.incarnation.number == incarnation));
            if !matches {
                return false;
            }
            inner.counts.lock().kills += 1;
            if let Some(running) = member.process.as_ref().and_then(|incarnation| incarnation.running.as_ref()) {
                member.synced = P::synced(running);
            }
            member.process.take()
        };
        let Some(killed) = killed else { return false };
        inner.world.trace(node, format_args!("killed by {mode:?}, silent {silent}"));
        inner.network.detach(node, silent);
        // Decide which data survives before destructors run, and fence the disk so that they cannot change it.
        let surviving = match mode {
            KillMode::Crash => killed.disk.memory().process_crash(),
            KillMode::PowerLoss => killed.disk.memory().power_loss(&inner.random),
        };
        killed.disk.memory().fence();
        if mode == KillMode::PowerLoss {
            inner.world.reboot(node);
        }
        let tasks = inner.world.kill(&killed.incarnation);
        inner.world.trace(node, format_args!("{tasks} tasks dropped"));
        if let Some(member) = inner.members.lock().get_mut(&node) {
            member.memory = surviving;
        }
        drop(killed);
        true
    }

    /// Returns the node if it is running.
    #[must_use]
    pub fn running(&self, node: usize) -> Option<P::Running> {
        self.0.members.lock().get(&node)?.process.as_ref()?.running.clone()
    }

    /// Reads the state of a running node, on the node's own clock.
    pub fn inspect<T>(&self, node: usize, read: impl FnOnce(&P::Running) -> T) -> Option<T> {
        let (incarnation, running) = (self.incarnation(node)?, self.running(node)?);
        Some(self.0.world.within(&incarnation, || read(&running)))
    }

    /// Returns the Raft id of a node. If it is down, returns its number, which is its id unless its disk was replaced.
    #[must_use]
    pub fn raft_id(&self, node: usize) -> u64 {
        self.inspect(node, |running| P::raft(running).status().node).unwrap_or(node as u64)
    }

    /// Runs `call` as a request handler in the process of `node` and waits for its result, up to the timeout. `None`
    /// means that the node was down, died or timed out, so the request may or may not have been executed.
    pub async fn call<T, F>(&self, node: usize, timeout: Duration, call: impl FnOnce(P::Running) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (incarnation, running) = {
            let members = self.0.members.lock();
            let process = members.get(&node)?.process.as_ref()?;
            (Arc::clone(&process.incarnation), process.running.clone()?)
        };
        let (sender, receiver) = oneshot::channel();
        let handler = call(running);
        let task = async move {
            // The client may have disconnected.
            sender.send(handler.await).ok();
        };
        let id = self.0.world.spawn(&incarnation, "handler", Box::pin(task))?;
        let clock = self.0.world.runtime_clock(&self.0.harness);
        match clock.timeout(timeout, receiver).await {
            Ok(response) => response.ok(),
            Err(_) => {
                // Closing the connection cancels its handler.
                self.0.world.abort(id);
                None
            }
        }
    }

    /// Returns the node's current incarnation, even if it is not ready yet.
    #[must_use]
    pub fn incarnation(&self, node: usize) -> Option<Arc<Incarnation>> {
        self.0.members.lock().get(&node)?.process.as_ref().map(|process| Arc::clone(&process.incarnation))
    }

    /// Returns the status of every ready node.
    #[must_use]
    pub fn statuses(&self) -> BTreeMap<usize, Status> {
        let members = self.0.members.lock();
        let processes = members.iter().filter_map(|(node, member)| Some((*node, member.process.as_ref()?)));
        let status = |(node, process): (usize, &Process<P>)| {
            let running = process.running.as_ref()?;
            // The lease is evaluated on the node's own clock.
            Some((node, self.0.world.within(&process.incarnation, || P::raft(running).status())))
        };
        processes.filter_map(status).collect()
    }

    /// Returns the node with the highest term among those that consider themselves leader.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let statuses = self.statuses();
        let leaders = statuses.iter().filter(|(_, status)| status.is_leader());
        leaders.max_by_key(|(_, status)| status.term).map(|(node, _)| *node)
    }

    /// Returns the leader and its term, if its lease shows that it is in contact with a quorum.
    #[must_use]
    pub fn leader_with_lease(&self) -> Option<(usize, u64)> {
        let statuses = self.statuses();
        let leaders = statuses.iter().filter(|(_, status)| status.is_leader() && status.quorum_contact);
        leaders.max_by_key(|(_, status)| status.term).map(|(node, status)| (*node, status.term))
    }

    /// Injects a fault into the disk of a running node. The node may stop as a result.
    pub fn break_disk(&self, node: usize, change: impl FnOnce(&SimDisk)) {
        let mut members = self.0.members.lock();
        let Some(member) = members.get_mut(&node) else { return };
        member.may_stop = true;
        if let Some(process) = &member.process {
            change(&process.disk);
        }
    }

    /// Limits the free space on a node's disk, across restarts, until it is called with `None`. Only a node that has no
    /// log yet may stop as a result.
    pub fn limit_disk(&self, node: usize, free_bytes: Option<u64>) {
        let mut members = self.0.members.lock();
        let Some(member) = members.get_mut(&node) else { return };
        member.may_stop |= free_bytes.is_some() && member.is_new();
        member.disk_limited = free_bytes.is_some();
        let memory = member.process.as_ref().map_or(&member.memory, |process| process.disk.memory());
        memory.set_capacity(u64::MAX);
        if let Some(free_bytes) = free_bytes
            && let Some(Ok(free)) = memory.free_space(Path::new("data")).now_or_never()
        {
            memory.set_capacity((u64::MAX - free).saturating_add(free_bytes));
        }
    }

    /// Calls `use_disk` with the contents of a node's disk.
    pub(crate) fn with_disk<T>(&self, node: usize, use_disk: impl FnOnce(&MemoryDisk) -> T) -> Option<T> {
        let members = self.0.members.lock();
        let member = members.get(&node)?;
        Some(use_disk(member.process.as_ref().map_or(&member.memory, |process| process.disk.memory())))
    }

    /// Changes how a node's disk behaves, across restarts. The node must not stop as a result.
    pub fn set_disk(&self, node: usize, change: impl Fn(&mut DiskFaults)) {
        let mut members = self.0.members.lock();
        let Some(member) = members.get_mut(&node) else { return };
        change(&mut member.faults);
        if let Some(process) = &member.process {
            process.disk.set_faults(change);
        }
    }

    /// Returns whether a majority of voters report their log as synced up to `index`.
    #[must_use]
    pub fn is_on_majority(&self, index: u64) -> bool {
        let members = self.0.members.lock();
        let synced = |node: &&usize| {
            let Some(member) = members.get(node) else { return false };
            let running = member.process.as_ref().and_then(|process| process.running.as_ref());
            running.map_or(member.synced, P::synced) >= index
        };
        self.voter_sets().iter().any(|voters| 2 * voters.iter().filter(synced).count() > voters.len())
    }

    /// Waits until all nodes follow one leader and have applied the same entries.
    ///
    /// # Errors
    ///
    /// If the cluster does not converge in time.
    pub async fn wait_until_converged(&self) -> Result<(), String> {
        let world = self.world();
        let deadline = world.now() + u64::try_from(CONVERGENCE_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
        loop {
            let statuses = self.statuses();
            let leaders: BTreeSet<_> = statuses.values().map(|status| status.leader).collect();
            let applied: BTreeSet<_> = statuses.values().map(|status| status.applied.map(|id| id.index)).collect();
            let done = statuses.values().all(|status| status.applied.map(|id| id.index) == status.last);
            let all = statuses.keys().copied().eq(self.nodes());
            if all && leaders.len() == 1 && !leaders.contains(&None) && applied.len() == 1 && done {
                return Ok(());
            }
            if world.now() > deadline {
                return Err(format!(
                    "the cluster has not converged {} s after the faults ended: {statuses:?}",
                    CONVERGENCE_TIMEOUT.as_secs()
                ));
            }
            world.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the counters of node events, for the report.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{:?}", *self.0.counts.lock())
    }

    /// Returns whether there was a cold start since the last call: the machines rebooted, and the first leader took the
    /// time from its wall clock.
    #[must_use]
    pub fn take_cold_start(&self) -> bool {
        self.0.invariants.lock().take_cold_start()
    }

    /// Finishes a run with the given result, and checks that it leaked nothing.
    pub fn finish(
        &self,
        simulation: Simulation,
        result: Result<Result<(), String>, Failure>,
        stats: String,
    ) -> RunReport {
        let world = &self.0.world;
        let failed = |reason| Failure { seed: world.seed(), at: world.now(), reason };
        let (hash, trace) = (world.hash(), simulation.take_trace());
        let (simulated, polls) = (world.now(), world.polls());
        let torn_down = self.tear_down(simulation);
        let failure = match result {
            Ok(Ok(())) => torn_down.err().map(failed),
            Ok(Err(reason)) => Some(failed(reason)),
            Err(failure) => Some(failure),
        };
        RunReport { hash, trace, simulated, polls, stats, excuses: Excuses::default(), failure }
    }

    /// Kills all nodes, drops the simulation, and checks that every incarnation was freed. A leak would last until the
    /// process exits.
    fn tear_down(&self, simulation: Simulation) -> Result<(), String> {
        self.0.world.within(&self.0.harness, || {
            for node in self.nodes() {
                self.kill(node, None, KillMode::Crash, true);
            }
        });
        // This drops the harness's tasks and everything that they own.
        drop(simulation);
        let leak_probes = std::mem::take(&mut *self.0.leak_probes.lock());
        let leaked: Vec<_> = leak_probes.iter().filter(|(_, probe)| probe.strong_count() > 0).collect();
        match leaked.first() {
            Some((incarnation, _)) => {
                Err(format!("memory of {incarnation:?} is never freed ({} incarnations leaked in total)", leaked.len()))
            }
            None => Ok(()),
        }
    }

    /// Checks the Raft invariants that must hold at each instant.
    ///
    /// # Errors
    ///
    /// A description of the violated invariant.
    pub fn check_instant(&self) -> Result<(), String> {
        let members = self.0.members.lock();
        let mut invariants = self.0.invariants.lock();
        let mut confirmed = Vec::new();

        for (node, member) in members.iter() {
            let Some(process) = &member.process else { continue };
            let Some(running) = &process.running else { continue };
            let status = self.0.world.within(&process.incarnation, || P::raft(running).status());
            invariants.check(*node, &process.incarnation, &status)?;
            // A healthy node would discard its files over this.
            if let Some((leader, mismatch)) = P::raft(running).mismatches().pop_first()
                && !member.may_mismatch
            {
                return Err(format!(
                    "node {node} rejects leader {leader} although its directory is its own: {mismatch}"
                ));
            }
            invariants.track_saved_time(*node, &process.incarnation, self.0.world.now());

            if self.0.world.within(&process.incarnation, || P::raft(running).is_confirmed_leader()) {
                confirmed.push(status);
            }
        }

        match rival_leaders(&confirmed) {
            Some(rivals) if !self.may_have_missed_a_rejection(members.keys().copied()) => {
                Err(format!("two nodes are confirmed leaders at once: {rivals:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a firewall rejected connections during the last lease, while one of `nodes` was stalled and could
    /// not notice. The manual allows two leaders then.
    fn may_have_missed_a_rejection(&self, mut nodes: impl Iterator<Item = usize>) -> bool {
        let world = &self.0.world;
        let now = world.now();
        let Some(rejected) = self.0.network.last_rejection().filter(|at| now - at <= MAX_LEASE_NANOS) else {
            return false;
        };

        let is_stall = |outage: &Outage| outage.cause == Cause::Stall && outage.overlaps(&(rejected..=now));
        nodes.any(|node| world.outages().between(node, node).any(is_stall))
    }
}

/// Returns two of `leaders` that belong to the same cluster.
fn rival_leaders(leaders: &[Status]) -> Option<[&Status; 2]> {
    leaders.iter().enumerate().find_map(|(position, first)| {
        let shares_a_voter = |other: &&Status| other.voters.keys().any(|id| first.voters.contains_key(id));
        Some([first, leaders.iter().skip(position + 1).find(shares_a_voter)?])
    })
}
