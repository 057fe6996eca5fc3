//! Fault injection. The faults are drawn from the seed and started by one task; each fault schedules its own end.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use kubemq_runtime::Random;
use kubemq_storage::fs::{Disk, MemoryDisk};
use kubemq_storage::limits::spares::SPARE_SEGMENTS;

use crate::cluster::{Cluster, KillMode, Program};
use crate::cuts::cut_links;
use crate::membership::Change;
use crate::network::{Network, NetworkFaults};
use crate::world::{Order, random};

/// The maximum clock drift in either direction, in parts per million.
pub const MAX_DRIFT_PPM: u64 = 2_000;

/// Which faults a run may inject, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultPlan {
    /// How ready tasks are chosen.
    pub order: Order,
    /// How long faults are injected, in simulated seconds.
    pub seconds: u64,
    /// The maximum interval between two faults, in milliseconds.
    pub max_gap_millis: u64,
    /// The network conditions throughout the run.
    pub network: NetworkFaults,
    /// Syncs per thousand that stall.
    pub stalls: u64,
    /// The maximum clock drift of each node in either direction, in parts per million.
    pub drift: u64,
    /// The faults to choose from. A kind that is listed several times is that much more likely.
    pub kinds: Vec<FaultKind>,
}

/// One kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// A process crashes and restarts.
    Crash,
    /// A machine loses power and restarts.
    PowerLoss,
    /// All machines lose power at once.
    PowerLossOfAll,
    /// One node is partitioned from all others, in both directions. Half of all partitions reject instead of dropping.
    Isolate,
    /// The leader is isolated.
    IsolateLeader,
    /// One node's outgoing messages are lost.
    OneWay,
    /// Any number of links are cut, each in one direction or in both.
    PartialCut,
    /// A node stalls and then resumes.
    Freeze,
    /// A sync fails, which stops the process.
    FailedSync,
    /// A write is short, which stops the process.
    ShortWrite,
    /// A wall clock jumps by up to an hour.
    WallJump,
    /// A follower is down for so long that the others purge the entries that it needs.
    Lag,
    /// A node crashes again right after it has restarted.
    CrashTwice,
    /// The leader transfers leadership.
    TransferLeader,
    /// A disk is almost full for a while.
    FullDisk,
    /// A machine is lost permanently and replaced by one with an empty disk.
    Replace,
    /// A node joins as a voter.
    Grow,
    /// A voter is removed.
    Shrink,
    /// A bit flips in data that was synced long ago. No second disk is corrupted until that node is replaced.
    BitFlip,
    /// A machine is suspended and resumes. Its timers do not advance in between.
    Sleep,
}

const KINDS: [FaultKind; 19] = [
    FaultKind::Crash,
    FaultKind::PowerLoss,
    FaultKind::PowerLossOfAll,
    FaultKind::Isolate,
    FaultKind::IsolateLeader,
    FaultKind::OneWay,
    FaultKind::Freeze,
    FaultKind::FailedSync,
    FaultKind::ShortWrite,
    FaultKind::WallJump,
    FaultKind::Lag,
    FaultKind::CrashTwice,
    FaultKind::TransferLeader,
    FaultKind::FullDisk,
    FaultKind::Replace,
    FaultKind::Grow,
    FaultKind::Shrink,
    FaultKind::BitFlip,
    FaultKind::Sleep,
];

impl FaultKind {
    /// Returns whether this fault can kill a process.
    #[must_use]
    pub fn kills_a_process(self) -> bool {
        !matches!(
            self,
            Self::Isolate
                | Self::IsolateLeader
                | Self::OneWay
                | Self::PartialCut
                | Self::Freeze
                | Self::WallJump
                | Self::TransferLeader
                | Self::Grow
                | Self::Sleep
        )
    }
}

impl FaultPlan {
    /// Draws the plan for `seed`. Each run omits some kinds of fault, so that the remaining ones coincide more often.
    #[must_use]
    pub fn draw(seed: u64, seconds: u64) -> Self {
        let rng = random(seed, "plan");
        let order = match rng.below(4) {
            0 => Order::Fifo,
            1 => Order::MostlyLast,
            _ => Order::Any,
        };
        let mut kinds: Vec<_> = KINDS.into_iter().filter(|_| rng.below(2) == 0).collect();
        if rng.below(8) == 0 {
            // If no process dies, cluster time must keep advancing whatever the clocks do.
            kinds.retain(|kind| !kind.kills_a_process());
        }
        let maybe_below = |max| if rng.below(2) == 0 { 0 } else { rng.below(max) };
        let min_delay_micros = 20 + rng.below(200);
        let network = NetworkFaults {
            min_delay_micros,
            max_delay_micros: min_delay_micros + 50 + rng.below(if rng.below(4) == 0 { 20_000 } else { 800 }),
            late: maybe_below(30),
            lost: maybe_below(40),
            duplicated: maybe_below(30),
        };
        let (stalls, drift) = (maybe_below(20), maybe_below(MAX_DRIFT_PPM));
        let max_gap_millis = 500 + rng.below(6_000);
        Self { order, seconds, max_gap_millis, network, stalls, drift, kinds }
    }
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} s, order {:?}, gap {} ms, stalls {} ‰, drift {} ppm, {:?}, {:?}",
            self.seconds, self.order, self.max_gap_millis, self.stalls, self.drift, self.network, self.kinds
        )
    }
}

/// How often to check which node is the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node must have been leader before clients are sure to make progress. Until then they may be waiting at a
/// former leader.
const STABLE_LEADER_AGE: Duration = Duration::from_secs(13);

/// Injects the faults of `plan` until its time is up. Returns for how much of that time the cluster had a stable leader
/// that clients could use.
pub async fn inject_faults<P: Program>(cluster: Cluster<P>, plan: FaultPlan) -> Duration {
    let until = cluster.world().now() + plan.seconds * 1_000_000_000;
    let (available_time, ()) =
        futures_util::join!(available_time(&cluster, until), start_faults(&cluster, &plan, until));
    available_time
}

async fn available_time<P: Program>(cluster: &Cluster<P>, until: u64) -> Duration {
    let world = cluster.world();
    let (mut available_time, mut leader_age, mut last) = (Duration::ZERO, Duration::ZERO, None);
    while world.now() < until {
        world.sleep(LEADER_POLL_INTERVAL).await;
        let leader = cluster.leader_with_lease();
        leader_age =
            if leader.is_some() && leader == last { leader_age + LEADER_POLL_INTERVAL } else { Duration::ZERO };
        last = leader;
        if leader_age > STABLE_LEADER_AGE {
            available_time += LEADER_POLL_INTERVAL;
        }
    }
    available_time
}

async fn start_faults<P: Program>(cluster: &Cluster<P>, plan: &FaultPlan, until: u64) {
    let world = cluster.world().clone();
    let rng = world.random("faults");
    cluster.network().set_faults(plan.network);
    for node in cluster.nodes() {
        cluster.set_disk(node, |faults| faults.stalls = plan.stalls);
        let drift = i64::try_from(rng.below(2 * plan.drift + 1)).unwrap_or(0) - i64::try_from(plan.drift).unwrap_or(0);
        world.set_drift(node, drift);
    }
    let mut faults_until_break = 1 + rng.below(12);
    loop {
        let mut delay = 50 + rng.below(plan.max_gap_millis);
        if faults_until_break == 0 {
            // Leave time for an election and some work. Otherwise the faults would have nothing to disrupt.
            delay += 4_000;
            faults_until_break = 1 + rng.below(12);
        }
        faults_until_break -= 1;
        world.sleep(Duration::from_millis(delay)).await;
        if world.now() >= until {
            return;
        }
        let kinds = plan.kinds.len() as u64;
        if let Some(kind) = usize::try_from(rng.below(kinds)).ok().and_then(|at| plan.kinds.get(at)) {
            start(cluster, *kind, &rng);
        }
    }
}

/// Ends all faults and restarts every node that is down.
pub fn end_faults<P: Program>(cluster: &Cluster<P>) {
    let world = cluster.world();
    cluster.end_fault_period();
    cluster.network().set_faults(NetworkFaults::NONE);
    cluster.network().set_speed(Duration::ZERO, None);
    cluster.network().heal();
    for node in cluster.nodes() {
        world.thaw(node);
        world.set_drift(node, 0);
        cluster.limit_disk(node, None);
        cluster.set_disk(node, |faults| *faults = crate::disk::DiskFaults::default());
        cluster.start(node);
    }
}

/// Draws how long a node is unavailable: less than an election takes, about as long, or several times as long.
fn outage(rng: &Random) -> Duration {
    let millis = match rng.below(3) {
        0 => 5 + rng.below(300),
        1 => 400 + rng.below(1_200),
        _ => 1_000 + rng.below(4_000),
    };
    Duration::from_millis(millis)
}

/// Starts one fault, which ends by itself.
pub(crate) fn start<P: Program>(cluster: &Cluster<P>, kind: FaultKind, rng: &Random) {
    let nodes = cluster.nodes();
    let any = usize::try_from(rng.below(nodes.len() as u64)).ok().and_then(|at| nodes.get(at)).copied().unwrap_or(1);
    let leader = cluster.leader().unwrap_or(any);
    // Half of the faults target the leader.
    let node = if rng.below(2) == 0 { leader } else { any };
    let (time, silent) = (outage(rng), rng.below(2) == 0);
    cluster.world().trace(node, format_args!("fault {kind:?} for {} ms", time.as_millis()));
    match kind {
        FaultKind::Crash => kill_and_restart(cluster, node, KillMode::Crash, silent, time),
        FaultKind::PowerLoss => kill_and_restart(cluster, node, KillMode::PowerLoss, silent, time),
        FaultKind::PowerLossOfAll => {
            for node in nodes {
                kill_and_restart(cluster, node, KillMode::PowerLoss, silent, outage(rng));
            }
        }
        FaultKind::Lag => {
            let follower = nodes.iter().copied().find(|node| *node != leader).unwrap_or(any);
            let mode = if rng.below(2) == 0 { KillMode::Crash } else { KillMode::PowerLoss };
            kill_and_restart(cluster, follower, mode, silent, Duration::from_secs(8 + rng.below(12)));
        }
        FaultKind::CrashTwice => {
            kill_and_restart(cluster, node, KillMode::Crash, silent, Duration::from_millis(20));
            let (cluster, again) = (cluster.clone(), Duration::from_micros(20_000 + rng.below(200_000)));
            let mode = if rng.below(2) == 0 { KillMode::Crash } else { KillMode::PowerLoss };
            schedule(&cluster.clone(), again, move || kill_and_restart(&cluster, node, mode, silent, time));
        }
        FaultKind::Isolate | FaultKind::IsolateLeader | FaultKind::OneWay => {
            let node = if kind == FaultKind::IsolateLeader { leader } else { node };
            let cut = if silent { Network::partition } else { Network::reject };
            for other in nodes.into_iter().filter(|other| *other != node) {
                cut(cluster.network(), node, other);
                if kind != FaultKind::OneWay {
                    cut(cluster.network(), other, node);
                }
            }
            let network = cluster.network().clone();
            schedule(cluster, time, move || network.heal());
        }
        FaultKind::PartialCut => {
            cut_links(cluster, &[], rng);
            let network = cluster.network().clone();
            schedule(cluster, time * 2, move || network.heal());
        }
        FaultKind::Freeze => {
            let world = cluster.world().clone();
            world.freeze(node);
            schedule(cluster, time, move || world.thaw(node));
        }
        FaultKind::Sleep => {
            let world = cluster.world().clone();
            world.suspend(node);
            schedule(cluster, time * 2, move || world.thaw(node));
        }
        FaultKind::FailedSync => cluster.break_disk(node, |disk| disk.set_faults(|faults| faults.fail_sync = true)),
        FaultKind::ShortWrite => cluster.break_disk(node, |disk| disk.set_faults(|faults| faults.short_write = true)),
        FaultKind::FullDisk => {
            cluster.limit_disk(node, Some(rng.below(100_000)));
            let lifted = cluster.clone();
            schedule(cluster, time, move || lifted.limit_disk(node, None));
        }
        FaultKind::TransferLeader => {
            let to = nodes.into_iter().find(|other| *other != leader && (silent || *other != any)).unwrap_or(any);
            let (transferring, to) = (cluster.clone(), cluster.raft_id(to));
            let task = async move {
                let transfer = |running: P::Running| async move {
                    // The transfer may be rejected, which is a valid outcome.
                    P::raft(&running).transfer_leader(to).await.ok();
                };
                transferring.call(leader, Duration::from_secs(5), transfer).await;
            };
            cluster.world().spawn(cluster.harness(), "hand over", Box::pin(task));
        }
        FaultKind::WallJump => {
            let by = Duration::from_millis(rng.below(3_600_000));
            cluster.world().jump_wall(node, rng.below(2) == 0, by);
        }
        FaultKind::Replace => cluster.change_membership(Change::Replace(node)),
        FaultKind::Grow => cluster.change_membership(Change::Grow),
        FaultKind::Shrink => cluster.change_membership(Change::Shrink(node)),
        FaultKind::BitFlip => {
            // While a node is being replaced, the other nodes hold the only copies.
            if cluster.has_formed() && cluster.corrupt_node().is_none() && cluster.voter_sets().len() == 1 {
                cluster.corrupt_disk(node, |disk| flip_bit(cluster, node, disk, rng));
            }
        }
    }
}

/// Flips a bit in a file that is no longer written to, and returns whether there was such a file. The last write group
/// of the newest segment is spared: corruption there is indistinguishable from a torn write (see
/// `kubemq_storage::log`), and would lose data that each disk of a majority must keep.
fn flip_bit<P: Program>(cluster: &Cluster<P>, node: usize, disk: &MemoryDisk, rng: &Random) -> bool {
    let files = |dir: &str, kind: &str| {
        let mut names = disk.list(Path::new(dir)).now_or_never().and_then(Result::ok).unwrap_or_default();
        names.retain(|name| name.ends_with(kind));
        names.into_iter().map(|name| Path::new(dir).join(name)).collect::<Vec<_>>()
    };
    let mut written = files("data/log", ".seg");
    written.sort();
    written.truncate(written.len().saturating_sub(SPARE_SEGMENTS));
    written.extend(files("data/snapshots", ".snapshot"));
    let Some(path) = usize::try_from(rng.below(written.len() as u64)).ok().and_then(|at| written.get(at)) else {
        return false;
    };
    let len = disk.open(path).now_or_never().and_then(Result::ok);
    let len = len.and_then(|file| file.len().now_or_never()).and_then(Result::ok).unwrap_or(0);
    let bit = rng.below(8 * len);
    cluster.world().trace(node, format_args!("bit {bit} of {} flips", path.display()));
    disk.flip_bit(path, bit)
}

fn kill_and_restart<P: Program>(cluster: &Cluster<P>, node: usize, mode: KillMode, silent: bool, time: Duration) {
    if cluster.kill(node, None, mode, silent) {
        let restarting = cluster.clone();
        schedule(cluster, time, move || restarting.start(node));
    }
}

/// Ends a fault later, unless [`end_faults`] has done so by then. `then` would otherwise undo what a later check did.
fn schedule<P: Program>(cluster: &Cluster<P>, after: Duration, then: impl FnOnce() + Send + 'static) {
    let faulty = cluster.clone();
    let period = cluster.fault_period();
    let task = async move {
        faulty.world().sleep(after).await;
        if faulty.fault_period() == period {
            then();
        }
    };
    cluster.world().spawn(cluster.harness(), "fault ends", Box::pin(task));
}
