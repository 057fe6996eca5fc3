//! `fairBy`: while one key floods the queue, no key gets two turns in which another that has a ready message gets none.
//!
//! The queue has one worker, which takes one message at a time. Turns are not replicated, so a new leader starts a new
//! round. A turn is also lost with a message that was on its way to a node with an outage.

use futures_util::future::{join, join_all};
use kubemq_runtime::Random;
use serde_json::json;

use super::super::Workload;
use super::super::channel::Draft;
use super::super::history::{History, SendOutcome};
use super::super::stage::Stage;
use super::job::Job;
use super::worker::{JobQueue, Worker};
use crate::run::PlantedBug;

const KEYS: u64 = 5;
const FLOODING_KEY: u64 = 0;

pub(super) const WORKLOAD: Workload = Workload {
    name: "turns",
    rules: |bug| {
        let tag = if bug == PlantedBug::Named("no-turns") { "tags.constant" } else { "tags.key" };
        json!([{"kind": "queues", "pattern": "turns", "fairBy": tag}])
    },
    planted_bugs: &[("no-turns", "had no turn")],
    run: |stage| Box::pin(run(stage)),
};

/// It is slower than the producers, so that there is a choice.
const WORKER: Worker = Worker { hold_millis: |random| random.below(150), ..Worker::PROMPT };

async fn run(stage: Stage) -> Result<String, String> {
    let queue = JobQueue::new(&stage, "turns");
    let draft = |random: &Random| {
        let key = if random.below(2) == 0 { FLOODING_KEY } else { random.below(KEYS) };
        Draft { key, ..Draft::default() }
    };
    let producers = [0, 1].map(|number| queue.channel.produce(stage.client("turns producer", number), 250, draft));
    join(join_all(producers), queue.work(stage.client("turns worker", 0), WORKER)).await;

    let jobs = queue.finish().await?;
    let mut rounds = 0;
    for (first, job) in jobs.iter().enumerate() {
        let Some(last) = (first + 1..jobs.len()).find(|index| jobs[*index].key == job.key) else { continue };
        let span = job.recipient.requested..=jobs[last].received;

        if job.recipient.leadership == jobs[last].recipient.leadership && !stage.had_any_outage(&span) {
            check_round(&queue.channel.history(), &jobs[..=last], first)?;
            rounds += 1;
        }
    }
    Ok(format!("{} deliveries, {rounds} rounds", jobs.len()))
}

/// Checks the round from `first` to the last of `jobs`, which are two turns of one key.
fn check_round(history: &History, jobs: &[Job], first: usize) -> Result<(), String> {
    let round = &jobs[first..];

    for (id, sent) in history.sends.iter().enumerate() {
        let was_stored = sent.outcome == SendOutcome::Stored && sent.ended < round[0].recipient.requested;
        if was_stored && jobs.iter().all(|job| job.id != id) && round.iter().all(|job| job.key != sent.key) {
            return Err(format!("key {} had no turn for message {id} in {round:?}", sent.key));
        }
    }
    Ok(())
}
