//! `maxDeliveryRate` and `maxDeliveryRatePerKey`: no period has more deliveries than the rate's count, whichever leaders
//! made them. Redeliveries count too. No fault is an excuse.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_runtime::Random;
use serde_json::json;

use super::super::Workload;
use super::super::channel::Draft;
use super::super::stage::Stage;
use super::job::{Ending, Job, LEASE};
use super::worker::{JobQueue, Worker};
use crate::run::PlantedBug;

const KEYS: u64 = 4;
const PER_SECOND: usize = 6;
const PER_KEY_AND_SECOND: usize = 2;
/// A second of the fastest clock, in true nanoseconds.
const SHORTEST_SECOND: u64 = 985_000_000;

pub(super) const WORKLOAD: Workload = Workload {
    name: "rates",
    rules: |bug| {
        let rate = |count, name| format!("{}/s", count + usize::from(bug == PlantedBug::Named(name)));
        json!([
            {
                "kind": "queues", "pattern": "rates.*", "fairBy": "tags.key",
                "maxDeliveryRate": rate(PER_SECOND, "high-rate"),
                "maxDeliveryRatePerKey": rate(PER_KEY_AND_SECOND, "high-rate-per-key"),
            },
            {"kind": "queues", "pattern": "rates.leased", "lease": format!("{}s", LEASE.as_secs())},
        ])
    },
    planted_bugs: &[("high-rate", "maxDeliveryRate is exceeded"), ("high-rate-per-key", "maxDeliveryRatePerKey is")],
    run: |stage| Box::pin(run(stage)),
};

/// Its polls are short, because a delivery is known only to lie between the request and the response.
const WORKER: Worker = Worker {
    max: 3,
    wait: Duration::from_millis(20),
    decide: |random| if random.below(4) == 0 { Ending::Nack } else { Ending::Ack },
    ..Worker::PROMPT
};

async fn run(stage: Stage) -> Result<String, String> {
    let queue = JobQueue::new(&stage, ["rates.plain", "rates.leased"][stage.client("rates", 0).below(2)]);

    // One key has more messages than its own rate allows, and all together have more than that of the queue.
    let draft = |random: &Random| Draft { key: random.below(KEYS + 1) % KEYS, ..Draft::default() };
    let producer = queue.channel.produce(stage.client("rates producer", 0), 250, draft);
    let workers = [0, 1, 2].map(|number| queue.work(stage.client("rates worker", number), WORKER));
    join(producer, join_all(workers)).await;

    let jobs = queue.finish().await?;
    check_rate(&jobs, PER_SECOND, "maxDeliveryRate")?;
    for key in 0..KEYS {
        let of_key: Vec<Job> = jobs.iter().filter(|job| job.key == key).copied().collect();
        check_rate(&of_key, PER_KEY_AND_SECOND, "maxDeliveryRatePerKey")?;
    }
    Ok(format!("{} deliveries", jobs.len()))
}

/// Counts the deliveries that were certainly made within a second of each request.
fn check_rate(jobs: &[Job], max: usize, setting: &str) -> Result<(), String> {
    for start in jobs.iter().map(|job| job.recipient.requested) {
        let second = start..start + SHORTEST_SECOND;
        let is_within = |job: &&Job| second.contains(&job.recipient.requested) && second.contains(&job.received);

        let polls: Vec<_> = jobs.iter().filter(is_within).map(Job::poll).collect();
        if polls.len() > max {
            return Err(format!("{setting} is exceeded by the deliveries in {polls:?}"));
        }
    }
    Ok(())
}
