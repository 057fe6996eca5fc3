//! One holder for each message, `maxInFlight` and `maxInFlightPerKey`, with workers that also postpone their jobs.
//!
//! A lease counts whatever happens to its worker's node. Without one, the leader forgets a worker whose node it cannot
//! reach, so that worker no longer counts.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::WaitScope;
use kubemq_runtime::Random;
use serde_json::{Value, json};

use super::super::Workload;
use super::super::channel::Draft;
use super::super::stage::Stage;
use super::job::{Ending, Job, LEASE};
use super::waits;
use super::worker::{JobQueue, Worker};
use crate::excuses::Excuse;
use crate::run::PlantedBug;

const KEYS: u64 = 4;
const MAX_IN_FLIGHT: usize = 5;
/// The limit of a key under `fairBy`. Under `orderBy` it is one.
const MAX_PER_FAIR_KEY: usize = 2;

pub(super) const WITHOUT_LEASES: Workload = Workload {
    name: "in-flight",
    rules: |bug| rules("in-flight", bug, None),
    planted_bugs: &[
        ("high-in-flight", "maxInFlight is exceeded"),
        ("high-in-flight-per-key", "the limit of a key is exceeded"),
        ("short-wait", "ns early"),
        ("narrow-wait", "ns early"),
        ("counted-wait", "a postponed delivery was counted"),
    ],
    run: |stage| Box::pin(run(stage, ["in-flight.fair", "in-flight.ordered"])),
};

pub(super) const WITH_LEASES: Workload = Workload {
    name: "leases",
    rules: |bug| rules("leases", bug, Some(if bug == PlantedBug::Named("short-lease") { LEASE / 2 } else { LEASE })),
    planted_bugs: &[("short-lease", "a lease has ended early"), ("high-leased", "maxInFlight is exceeded")],
    run: |stage| Box::pin(run(stage, ["leases.fair", "leases.ordered"])),
};

const WORKER: Worker = Worker {
    max: 2,
    wait: Duration::from_millis(200),
    // Some jobs outlast a lease, which their stream must then renew.
    hold_millis: |random| random.below(if random.below(12) == 0 { 4_000 } else { 300 }),
    decide,
    loses_streams: true,
};

fn rules(prefix: &str, bug: PlantedBug, lease: Option<Duration>) -> Value {
    let is_high = matches!(bug, PlantedBug::Named("high-in-flight" | "high-leased"));
    let per_key = MAX_PER_FAIR_KEY + usize::from(bug == PlantedBug::Named("high-in-flight-per-key"));

    let mut common = json!({
        "kind": "queues", "pattern": format!("{prefix}.*"), "maxInFlight": MAX_IN_FLIGHT + usize::from(is_high),
    });
    if let Some(lease) = lease {
        common["lease"] = format!("{}s", lease.as_secs()).into();
    }

    json!([
        common,
        {"kind": "queues", "pattern": format!("{prefix}.fair"), "fairBy": "tags.key", "maxInFlightPerKey": per_key},
        {"kind": "queues", "pattern": format!("{prefix}.ordered"), "orderBy": "tags.key"},
    ])
}

fn decide(random: &Random) -> Ending {
    match random.below(24) {
        0 | 1 => Ending::Nack,
        2 => Ending::Abandon,
        3 => Ending::Release,
        4 => Ending::Postpone(WaitScope::Message, Duration::ZERO),
        5 | 6 => Ending::Postpone(WaitScope::Message, Duration::from_millis(2_500)),
        7 | 8 => Ending::Postpone(WaitScope::Key, Duration::from_millis(1_200)),
        9 => Ending::Postpone(WaitScope::Queue, Duration::from_millis(400)),
        _ => Ending::Ack,
    }
}

async fn run(stage: Stage, [fair, ordered]: [&'static str; 2]) -> Result<String, String> {
    let is_fair = stage.client(fair, 1).below(4) > 0;
    let name = if is_fair { fair } else { ordered };
    let queue = JobQueue::new(&stage, name);

    // With one message of a key in flight, only more keys reach the limit of the queue.
    let keys = if is_fair { KEYS } else { 2 * KEYS };
    let draft = |random: &Random| Draft { key: random.below(keys), ..Draft::default() };
    let producers = [2, 3].map(|number| queue.channel.produce(stage.client(name, number), 250, draft));
    let workers = (4..12).map(|number| queue.work(stage.client(name, number), WORKER));
    join(join_all(producers), join_all(workers)).await;

    let jobs = queue.finish().await?;
    for index in 0..jobs.len() {
        check_holders(&stage, &jobs, index, if is_fair { MAX_PER_FAIR_KEY } else { 1 })?;
    }
    waits::check(&stage, &jobs)?;

    let by_receipt = jobs.iter().filter(|job| job.last_held > 0).count();
    Ok(format!("{} deliveries, {by_receipt} with receipts used", jobs.len()))
}

/// Checks a delivery against the earlier ones that were held when it was received.
fn check_holders(stage: &Stage, jobs: &[Job], index: usize, max_per_key: usize) -> Result<(), String> {
    let job = &jobs[index];
    let time = job.received;
    // A response may be so late that its lease is over.
    if job.receipt.is_some() && !job.is_held_at(stage, time) {
        return Ok(());
    }

    let is_held = |other: &&Job| other.is_held_at(stage, time) && !other.is_overtaken(jobs, time);
    let holders: Vec<&Job> = jobs[..index].iter().filter(is_held).collect();
    let twins = holders.iter().filter(|other| other.sequence == job.sequence).copied().collect();
    let of_key = holders.iter().filter(|other| other.key == job.key).copied().collect();

    let twice = if job.receipt.is_some() { "a lease has ended early, or has two holders" } else { "delivered twice" };
    check_limit(stage, job, twins, 1, twice)?;
    if job.is_overtaken(jobs, time) {
        return Ok(());
    }

    check_limit(stage, job, of_key, max_per_key, "the limit of a key is exceeded")?;
    check_limit(stage, job, holders, MAX_IN_FLIGHT, "maxInFlight is exceeded")
}

/// Checks that `job` had room beside `holders`. Leases have no excuse.
fn check_limit(stage: &Stage, job: &Job, mut holders: Vec<&Job>, max: usize, problem: &str) -> Result<(), String> {
    if holders.len() < max {
        return Ok(());
    }

    holders.retain(|other| job.receipt.is_some() || stage.excuse_duplicate(&other.hold(), &job.hold()).is_none());
    if holders.len() >= max {
        return Err(format!("{problem}: {job:?} beside {holders:?}"));
    }

    stage.excuse(Excuse::UncountedWhileCutOff);
    Ok(())
}
