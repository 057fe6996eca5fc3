//! The scenario in which an operator runs jobs and resets offsets while the leader keeps changing.
//!
//! Both work in rounds. Each round has its own queues or subscriber, so a request with an unknown outcome cannot affect
//! the next one. In the end the audit trail must match what happened. Meanwhile, `schedules` fire.

mod jobs;
mod resets;
mod resumes;
mod schedules;

use std::time::Duration;

use futures_util::future::join5;
use kubemq_gateway::audit::AuditRecord;
use kubemq_gateway::{Caller, Role, Session};
use kubemq_management::{Management, ManagementError};
use kubemq_runtime::OnFailure;

use super::clients::Client;
use super::{Nodes, Scenario, run_workload};
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::run::{RunConfig, RunReport};

/// How long the operator waits for a response. A node waits ten seconds for a leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// Returns a plan with frequent faults, most of which change the leader.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{Crash, Freeze, IsolateLeader, Lag, OneWay, PowerLoss, PowerLossOfAll, TransferLeader};
    let plan = FaultPlan::draw(seed, seconds);
    let mut kinds = vec![Crash, PowerLoss, IsolateLeader, TransferLeader, TransferLeader, TransferLeader];
    kinds.extend(plan.kinds.iter().filter(|kind| [Freeze, Lag, OneWay, PowerLossOfAll].contains(kind)));
    FaultPlan { kinds, max_gap_millis: 500 + plan.max_gap_millis / 2, ..plan }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    run_workload(config, 8 * CONVERGENCE_TIMEOUT, Nodes::new, operate)
}

/// Runs the rounds under faults, and then the final checks. Returns a summary of the work done.
async fn operate(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    resets::fill(&scenario).await?;
    Box::pin(schedules::define(&scenario)).await?;
    let until = world.now() + plan.seconds * 1_000_000_000;
    let client = |role, number| Client::new(&scenario, role, number, until);
    let rounds = join5(
        Box::pin(jobs::run_rounds(client("jobs", 1))),
        Box::pin(jobs::run_rounds(client("jobs", 2))),
        Box::pin(resets::run_rounds(client("resets", 1))),
        Box::pin(schedules::step_clocks(client("clocks", 1))),
        Box::pin(schedules::edit(client("schedules", 1))),
    );
    let rounds = world.runtime(cluster.harness()).tasks.spawn("operators", OnFailure::StopNode, rounds);
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    let (mut job_rounds, more, reset_rounds, latest_wall_time, ()) =
        rounds.await.map_err(|_| "the operators did not finish")?;
    job_rounds.extend(more);
    // By then every request with an unknown outcome has been applied, or never will be.
    cluster.wait_until_converged().await?;
    world.sleep(CALL_TIMEOUT).await;

    let jobs = jobs::wait_until_ended(&scenario).await?;
    let trail = scenario
        .read(
            |session, management| async move { management.browser.audit_records(&session, "", None, usize::MAX).await },
        )
        .await?;
    let trail: Vec<AuditRecord> = trail.items.into_iter().map(|(_, record)| record).collect();
    for round in &job_rounds {
        round.check(&scenario, &jobs, &trail).await?;
    }
    reset_rounds.iter().try_for_each(|round| round.check_records(&trail))?;
    let ticks = Box::pin(schedules::check(&scenario, latest_wall_time)).await?;
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    let (done, resets) = (jobs.iter().map(|job| job.done).sum::<u64>(), reset_rounds.iter().filter(|it| it.is_checked));
    Ok(format!("{} jobs took {done} messages, {} resets were checked, {ticks} ticks", jobs.len(), resets.count()))
}

impl Scenario {
    /// Runs a request of an admin at `node`. Returns `None` if there was no response.
    pub(super) async fn manage<T, F>(&self, node: usize, request: impl FnOnce(Session, Management) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let admin = Caller { role: Role::Admin, ..Caller::default() };
        self.cluster
            .call(node, CALL_TIMEOUT, |running| {
                request(running.node.gateway().session(admin), running.management.clone())
            })
            .await
    }

    /// Runs a request that must succeed, because there are no faults.
    pub(super) async fn read<T, F>(&self, request: impl FnOnce(Session, Management) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ManagementError>> + Send + 'static,
    {
        let response = self.manage(self.leader().await?, request).await.ok_or("the leader did not respond")?;
        response.map_err(|error| format!("a request failed without faults: {error}"))
    }
}

/// Returns how many records have this action, and this text as one of their details.
fn count_records(trail: &[AuditRecord], action: &str, detail: &str) -> usize {
    let has_detail = |record: &&AuditRecord| record.event.details.values().any(|value| value == detail);
    trail.iter().filter(|record| record.event.action == action).filter(has_detail).count()
}
