//! The scenario in which an operator makes mistakes with data directories and addresses, while
//! queue clients work and ordinary faults occur.
//!
//! The nodes find their cluster through their peers, as the server's do. The cluster heals between two mistakes,
//! because a wrong directory together with the loss of a second one may lose data by design.

mod applied;
mod backup;
mod launch;
mod mistakes;
mod operator;
mod site;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use kubemq_runtime::OnFailure;
use parking_lot::Mutex;

use self::applied::Applied;
pub(super) use self::launch::Launch;
use self::mistakes::Mistake;
use self::operator::Operator;
use self::site::Site;
use super::clients::Client;
use super::{NODES, Nodes, SINGLE_CONSUMER, Scenario, Sizes};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::{FaultKind, FaultPlan, end_faults};
use crate::run::{PlantedBug, RunConfig, RunReport};
use crate::world::Simulation;

/// The domain of the addresses of the cluster under test.
const DOMAIN: &str = "main";
/// How often the operator checks the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The ordinary faults. None of them loses a disk, changes the members or stops a process from responding to probes.
const FAULTS: [FaultKind; 8] = [
    FaultKind::Crash,
    FaultKind::PowerLoss,
    FaultKind::PowerLossOfAll,
    FaultKind::Isolate,
    FaultKind::IsolateLeader,
    FaultKind::OneWay,
    FaultKind::CrashTwice,
    FaultKind::TransferLeader,
];

/// Draws the conditions of the network and the disks, and the ordinary faults that accompany the mistakes.
#[must_use]
pub fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    let mut plan = FaultPlan { drift: 0, ..FaultPlan::draw(seed, seconds) };
    plan.kinds.retain(|kind| FAULTS.contains(kind));
    plan
}

/// What the operator has done, for the report.
#[derive(Debug, Default)]
struct Progress {
    was_standalone: bool,
    mistakes: Vec<Mistake>,
    resyncs: u64,
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 12 * CONVERGENCE_TIMEOUT;
    let mut simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let sizes = Sizes::draw(&simulation.world().random("sizes"));
    let scenario = Scenario::new(Cluster::new(&simulation, NODES, Nodes::new(sizes)), config.planted_bug);
    let (applied, progress) = (Arc::<Mutex<Applied>>::default(), Arc::<Mutex<Progress>>::default());
    let (inspected, history) = (scenario.clone(), Arc::clone(&applied));
    simulation.at_each_instant(move || {
        inspected.check_instant()?;
        history.lock().check(&inspected.cluster)
    });
    let result = simulation.run(operate(scenario.clone(), plan, applied, Arc::clone(&progress)));
    let (stats, excuses) = {
        let oracle = scenario.oracle.lock();
        (oracle.stats, oracle.excuses.clone())
    };
    let stats = format!("{:?}, {stats:?}, {}, {sizes:?}", *progress.lock(), scenario.cluster.summary());
    RunReport { excuses, ..scenario.cluster.finish(simulation, result, stats) }
}

/// Forms the cluster, makes mistakes until the time is up, and runs the final checks.
async fn operate(
    scenario: Scenario,
    plan: FaultPlan,
    applied: Arc<Mutex<Applied>>,
    progress: Arc<Mutex<Progress>>,
) -> Result<(), String> {
    let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
    cluster.network().set_faults(plan.network);
    cluster.nodes().into_iter().for_each(|node| cluster.set_disk(node, |faults| faults.stalls = plan.stalls));
    let mut operator = Operator {
        scenario: scenario.clone(),
        site: Site::new(cluster.clone(), DOMAIN),
        applied,
        rng: world.random("operator"),
        faults: plan.kinds,
        old_copies: BTreeMap::new(),
    };
    if operator.rng.below(2) == 0 || scenario.planted_bug == PlantedBug::JoinDiscards {
        progress.lock().was_standalone = true;
        operator.run_standalone_first().await?;
    }
    let until = world.now() + plan.seconds * 1_000_000_000;
    let client = |role, number| Client::new(&scenario, role, number, until);
    let clients = join3(
        Box::pin(client("producer", 1).produce()),
        Box::pin(client("reader", 0).consume_queues(None)),
        Box::pin(client("reader", 1).consume_queues(Some(SINGLE_CONSUMER))),
    );
    let clients = world.runtime(cluster.harness()).tasks.spawn("clients", OnFailure::StopNode, clients);
    operator.start_one_by_one().await;
    operator.maybe_inject_faults().await;
    operator.heal(&operator.site).await?;

    // Every mistake is made once before any is repeated.
    let mut remaining = Vec::new();
    while world.now() < until {
        for node in cluster.nodes() {
            operator.old_copies.entry(node).or_default().push(cluster.copy_disk(node));
        }
        operator.sleep_up_to(1_000).await;
        if remaining.is_empty() {
            remaining = Mistake::ALL.to_vec();
        }
        let mistake = remaining.swap_remove(operator.below(remaining.len()));
        world.trace(0, format_args!("mistake {mistake:?}"));
        progress.lock().mistakes.push(mistake);
        Box::pin(operator.make(mistake)).await?;
        operator.heal(&operator.site).await?;
    }
    clients.await.ok();
    end_faults(cluster);
    progress.lock().resyncs = operator.site.resyncs();
    Box::pin(scenario.check_final_state()).await?;
    operator.heal(&operator.site).await
}
