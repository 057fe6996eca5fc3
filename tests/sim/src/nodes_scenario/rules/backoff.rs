//! Backoff: a failed message is never delivered early, keeps its sequence, and is delivered in the end. That its count
//! never goes down is checked for every queue.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_runtime::Random;
use serde_json::json;

use super::Workload;
use super::channel::{Channel, Consumer, Draft};
use super::history::{Action, Delivered, History};
use super::stage::Stage;
use crate::run::PlantedBug;

/// The backoff after each failed delivery. The longer ones outlast most restarts and leader changes.
const BACKOFF_MILLIS: [u64; 4] = [200, 600, 1_800, 2_500];
const RECEIVE_LIMIT: u32 = 5;

pub(super) const WORKLOAD: Workload = Workload {
    name: "backoff",
    rules: |bug| {
        let backoff = match bug {
            PlantedBug::Named("short-backoff") => json!({"first": "200ms", "factor": 2, "max": "2500ms"}),
            PlantedBug::Named("endless-backoff") => json!({"first": "1h"}),
            _ => json!({"first": "200ms", "factor": 3, "max": "2500ms"}),
        };
        json!([{
            "kind": "queues", "pattern": "backoff", "backoff": backoff, "maxReceiveCount": RECEIVE_LIMIT,
            "deadLetterQueue": "{channel}.dead",
        }])
    },
    planted_bugs: &[
        ("short-backoff", "ns early"),
        ("endless-backoff", "are never delivered"),
        ("forgotten-nack", "delivered twice"),
    ],
    run: |stage| Box::pin(run(stage)),
};

const CONSUMER: Consumer =
    Consumer { max: 3, wait: Duration::from_millis(200), max_hold: Duration::from_millis(100), decide };

fn decide(_: &Delivered, random: &Random) -> Action {
    match random.below(10) {
        0..5 => Action::Nack,
        5..7 => Action::Abandon,
        7 => Action::Release,
        _ => Action::Ack,
    }
}

async fn run(stage: Stage) -> Result<String, String> {
    let queue = Channel::new(&stage, Kind::Queue, "backoff");
    let consumers = [0, 1, 2].map(|number| queue.consume(stage.client("backoff consumer", number), CONSUMER));
    join(join_all(consumers), queue.produce(stage.client("backoff producer", 0), 400, |_| Draft::default())).await;
    queue.finish(Consumer::DRAIN).await?;
    let history = queue.history();
    history.check_none_lost(RECEIVE_LIMIT, |_| true)?;
    let retries: Vec<&Delivered> = history.deliveries.iter().filter(|delivery| delivery.count > 1).collect();
    retries.iter().try_for_each(|retry| check_retry(&stage, &history, retry))?;
    Ok(format!("{} retries", retries.len()))
}

/// Checks that a delivery follows a failure of the previous one under the same sequence, and its backoff.
fn check_retry(stage: &Stage, history: &History, retry: &Delivered) -> Result<(), String> {
    let Some(backoff) = BACKOFF_MILLIS.get(retry.count as usize - 2) else {
        return Err(format!("a message was delivered beyond its receive limit: {retry:?}"));
    };
    let is_previous = |it: &&Delivered| it.has_failed() && (it.sequence, it.count + 1) == (retry.sequence, retry.count);
    let Some(failed) = history.deliveries.iter().filter(is_previous).map(|it| it.ended).min() else {
        return Err(format!("a count rose without a failed delivery in that position: {retry:?}"));
    };
    stage.check_elapsed(failed..=retry.received, Duration::from_millis(*backoff)).map_err(|early| {
        format!("a message with a backoff of {backoff} ms since {failed} came {early} ns early: {retry:?}")
    })
}
