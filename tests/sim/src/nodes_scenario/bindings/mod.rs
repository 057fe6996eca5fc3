//! The scenario in which the real binding engine feeds a `model` of a table, while its nodes fall silent, its target has
//! outages, and some messages are poison.

mod member;
mod model;
mod pipeline;
mod target;

use std::time::Duration;

use futures_util::future::{join_all, join3, try_join_all};
use kubemq_broker::Kind;
use kubemq_runtime::OnFailure;

use self::pipeline::Pipeline;
use super::clients::Client;
use super::{NODES, Nodes, Scenario, run_workload};
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::run::{RunConfig, RunReport};

/// How long a run may take after its faults.
const TIME_LIMIT: Duration = Duration::from_secs(900);
/// The bindings have their first owners by then.
const START_DELAY: Duration = Duration::from_secs(6);

/// Returns a plan with few faults, so that the majority can work while [`silence_nodes`] takes one node away.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{Crash, Freeze, Isolate, IsolateLeader, OneWay, PowerLoss, Sleep, TransferLeader};

    let mut plan = FaultPlan::draw(seed, seconds);
    plan.kinds.retain(|kind| {
        [Crash, Freeze, Isolate, IsolateLeader, OneWay, PowerLoss, Sleep, TransferLeader].contains(kind)
    });
    plan.max_gap_millis *= 5;
    plan
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    run_workload(config, TIME_LIMIT, Nodes::new, forward)
}

/// Runs the bindings under faults, and then the final checks. Returns a summary of the work done.
async fn forward(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let cluster = &scenario.cluster;
    let world = cluster.world();
    let pipelines = [
        Pipeline::new(&scenario, "strict", Kind::Queue, "strict"),
        Pipeline::new(&scenario, "keyed", Kind::Queue, "key:key"),
        Pipeline::new(&scenario, "stored", Kind::EventsStore, "strict"),
    ];
    let bindings = pipelines.iter().map(Pipeline::binding).collect::<Result<_, _>>()?;

    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let members = member::run_all(scenario.clone(), bindings);
    drop(world.runtime(cluster.harness()).tasks.spawn("members", OnFailure::StopNode, members));
    world.sleep(START_DELAY).await;

    let until = world.now() + plan.seconds * 1_000_000_000;
    let traffic: Vec<_> = pipelines.iter().map(|pipeline| pipeline.run(until)).collect();
    let silences = silence_nodes(Client::new(&scenario, "silences", 1, until));
    join3(join_all(traffic), silences, inject_faults(cluster.clone(), plan)).await;

    end_faults(cluster);
    cluster.wait_until_converged().await?;

    let checks: Vec<_> = pipelines.iter().map(Pipeline::finish).collect();
    Ok(try_join_all(checks).await?.join("; "))
}

/// Freezes or isolates one node after another, often for long enough that its bindings move.
async fn silence_nodes(client: Client) {
    let cluster = &client.scenario.cluster;
    let world = cluster.world();

    while client.is_running() {
        client.sleep_up_to(8_000).await;
        let node = client.node();
        let duration = Duration::from_millis(2_000 + client.rng.below(20_000));
        let is_frozen = client.rng.below(2) == 0;
        world.trace(node, format_args!("fault of silence for {duration:?}, frozen: {is_frozen}"));

        if is_frozen {
            world.freeze(node);
        } else {
            for other in (1..=NODES).filter(|other| *other != node) {
                cluster.network().partition(node, other);
                cluster.network().partition(other, node);
            }
        }

        world.sleep(duration).await;
        world.thaw(node);
        cluster.network().heal();
    }
}
