//! The scenario in which clients use channel rules while the leader keeps changing.
//!
//! It consists of independent `Workload`s, each with its own channels, clients, checks and planted bugs. A seed runs
//! a few of them, which keeps a run short. The scene `jobs` is the same scenario with other workloads.

mod backoff;
mod bounds;
mod cancel;
mod channel;
mod contents;
mod dedup;
mod fan_out;
mod filters;
mod history;
mod jobs;
mod order;
mod priority;
mod replace;
mod returns;
#[cfg(test)]
mod scripted;
mod stage;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join, try_join_all};
use kubemq_broker::{Name, Operation};
use kubemq_policy::rules::Rule;
use kubemq_runtime::{OnFailure, Random};
use parking_lot::Mutex;

use self::stage::{ColdStarts, Stage};
use super::{NODES, Nodes, Scenario, Sizes, wall_clock_error};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::run::{PlantedBug, RunConfig, RunReport, Scenario as Scene};
use crate::world::Simulation;

/// The workloads of the scene `rules`. To add one, write a module with a `WORKLOAD` and list it here.
const WORKLOADS: &[Workload] = &[
    // One per line.
    bounds::REJECT,
    bounds::DROP_OLDEST,
    backoff::WORKLOAD,
    dedup::WORKLOAD,
    order::WORKLOAD,
    priority::WORKLOAD,
    cancel::WORKLOAD,
    fan_out::WORKLOAD,
    filters::WORKLOAD,
    replace::WORKLOAD,
    returns::WORKLOAD,
];

/// How many workloads one seed runs.
const WORKLOADS_PER_RUN: usize = 3;

/// The clients and the checks of one feature.
#[derive(Clone, Copy)]
struct Workload {
    /// Its name in reports. The names of its channels should start with it.
    name: &'static str,
    /// Returns its rules as a JSON array, in the form of `channels` in the configuration file.
    rules: fn(PlantedBug) -> serde_json::Value,
    /// The name of each bug that it can plant, with a part of the failure that the bug must cause. The simulator's
    /// tests plant each of them. See [`PlantedBug::Named`].
    planted_bugs: &'static [(&'static str, &'static str)],
    /// Runs its clients while they are running, waits for [`Stage::calm`], and makes its final checks. Returns a summary
    /// of the work done.
    run: fn(Stage) -> BoxFuture<'static, Result<String, String>>,
}

fn workloads_of(scene: Scene) -> &'static [Workload] {
    if scene == Scene::Jobs { jobs::WORKLOADS } else { WORKLOADS }
}

/// Returns the name of each bug that a workload of `scene` can plant, with a part of the failure that it must cause.
pub fn planted_bugs(scene: Scene) -> impl Iterator<Item = (&'static str, &'static str)> {
    workloads_of(scene).iter().flat_map(|workload| workload.planted_bugs.iter().copied())
}

/// Returns a plan with frequent faults, most of which change the leader. It takes a third of `seconds`, because many
/// short runs find more than a few long ones.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{
        Crash, Freeze, Isolate, IsolateLeader, OneWay, PowerLoss, PowerLossOfAll, TransferLeader, WallJump,
    };
    let plan = FaultPlan::draw(seed, seconds.div_ceil(3));
    let mut kinds = vec![Crash, PowerLoss, IsolateLeader, TransferLeader, TransferLeader, TransferLeader];
    kinds.extend(plan.kinds.iter().filter(|kind| [Freeze, Isolate, OneWay, PowerLossOfAll, WallJump].contains(kind)));
    FaultPlan { kinds, max_gap_millis: 600 + plan.max_gap_millis / 5, ..plan }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 8 * CONVERGENCE_TIMEOUT;
    let mut simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let random = simulation.world().random("workloads");
    let workloads = choose(workloads_of(config.scenario), &random, config.planted_bug);
    let rules = rules_of(&workloads, config.planted_bug);
    // These workloads write little, so the thresholds for snapshots must be lower still.
    let sizes = Sizes::draw(&simulation.world().random("sizes"));
    let sizes = Sizes { snapshot: sizes.snapshot / 8, keep: sizes.keep / 16, segment: sizes.segment / 4, ..sizes };
    let are_in_files = random.below(2) == 0;
    let file_rules = rules.iter().flatten().filter(|_| are_in_files).cloned().collect();
    let nodes = Nodes { rules: file_rules, ..Nodes::new(sizes) };
    let scenario = Scenario::new(Cluster::new(&simulation, NODES, nodes), config.planted_bug);
    let cold_starts = ColdStarts::default();
    let (cluster, recorded) = (scenario.cluster.clone(), Arc::clone(&cold_starts));
    simulation.at_each_instant(move || {
        cluster.check_instant()?;
        if cluster.take_cold_start() {
            recorded.lock().push((cluster.world().now(), wall_clock_error(cluster.world())));
        }
        Ok(())
    });
    let summary = Arc::new(Mutex::new(String::new()));
    let (root, written) = (scenario.clone(), Arc::clone(&summary));
    let result = simulation.run(async move {
        let stored_rules = rules?.into_iter().filter(|_| !are_in_files).collect();
        Box::pin(start(&root, stored_rules)).await?;
        let stage = Stage::new(&root, plan.seconds, cold_starts);
        Box::pin(operate(stage, plan, workloads)).await.map(|text| *written.lock() = text)
    });
    let stats = format!("{}, {}, {sizes:?}", summary.lock(), scenario.cluster.summary());
    let excuses = scenario.oracle.lock().excuses.clone();
    RunReport { excuses, ..scenario.cluster.finish(simulation, result, stats) }
}

/// Draws the workloads of a run. A planted bug needs only its own.
fn choose(all: &[Workload], random: &Random, planted_bug: PlantedBug) -> Vec<Workload> {
    let mut workloads = all.to_vec();
    if let PlantedBug::Named(name) = planted_bug {
        workloads.retain(|workload| workload.planted_bugs.iter().any(|(bug, _)| *bug == name));
    }
    while workloads.len() > WORKLOADS_PER_RUN {
        workloads.remove(usize::try_from(random.below(workloads.len() as u64)).unwrap_or(0));
    }
    workloads
}

fn rules_of(workloads: &[Workload], planted_bug: PlantedBug) -> Result<Vec<Rule>, String> {
    let mut all = Vec::new();
    for workload in workloads {
        let rules = serde_json::from_value::<Vec<Rule>>((workload.rules)(planted_bug));
        all.extend(rules.map_err(|error| format!("the rules of {} are invalid: {error}", workload.name))?);
    }
    Ok(all)
}

/// Starts the nodes, and stores `rules` in the catalog once they support rules.
async fn start(scenario: &Scenario, rules: Vec<Rule>) -> Result<(), String> {
    let cluster = &scenario.cluster;
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    wait_for_service(scenario).await;
    store_rules(scenario, scenario.leader().await?, &rules).await?;
    cluster.wait_until_converged().await
}

/// Waits until all nodes serve.
async fn wait_for_service(scenario: &Scenario) {
    let cluster = &scenario.cluster;
    let is_serving = |node| cluster.running(node).is_some_and(|it| it.node.gateway().leadership().is_serving());
    while !cluster.nodes().into_iter().all(is_serving) {
        cluster.world().sleep(Duration::from_millis(20)).await;
    }
}

async fn store_rules(scenario: &Scenario, leader: usize, rules: &[Rule]) -> Result<(), String> {
    let put = |rule: &Rule| {
        let name = Name::new(&Rule::document_name(rule.kind(), rule.pattern())).ok()?;
        Some(Operation::Put { name, revision: None, value: serde_json::to_vec(rule.spec()).ok()?.into() }.to_bytes())
    };
    let puts: Vec<_> = rules.iter().map(put).collect::<Option<_>>().ok_or("a rule cannot be stored")?;
    let stored = scenario.cluster.call(leader, CONVERGENCE_TIMEOUT, |running| async move {
        running.node.gateway().proposer().submit(puts).await.ok()
    });
    stored.await.flatten().map(drop).ok_or_else(|| "the rules were not stored".to_owned())
}

/// Runs the workloads under faults. Returns a summary of the work done.
async fn operate(stage: Stage, plan: FaultPlan, workloads: Vec<Workload>) -> Result<String, String> {
    let (scenario, cluster) = (&stage.scenario, &stage.scenario.cluster);
    let tasks = cluster.world().runtime(cluster.harness()).tasks;
    let runs = workloads.into_iter().map(|Workload { name, run, .. }| {
        let running = tasks.spawn("workload", OnFailure::StopNode, run(stage.clone()));
        async move {
            let result = running.await.map_err(|_| format!("{name} did not finish"))?;
            result.map(|done| format!("{name}: {done}")).map_err(|reason| format!("{name}: {reason}"))
        }
    });
    let faults = async {
        inject_faults(cluster.clone(), plan).await;
        end_faults(cluster);
        stage.converge().await
    };
    let (summaries, ()) = try_join(try_join_all(runs.collect::<Vec<_>>()), Box::pin(faults)).await?;
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    let term = cluster.statuses().values().map(|status| status.term).max().unwrap_or(0);
    Ok(format!("{}; term {term}", summaries.join("; ")))
}
