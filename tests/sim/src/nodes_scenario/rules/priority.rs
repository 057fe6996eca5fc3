//! Priority: no message is reserved while one of a higher priority, or an older one of the same priority, is ready.
//!
//! The queue has one consumer, so every stored message that this consumer has not settled should be ready.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_runtime::Random;
use serde_json::json;

use super::super::clients::Client;
use super::Workload;
use super::channel::{Channel, Consumer, Draft, ack_most};
use super::history::{Action, Delivered, History};
use super::stage::Stage;
use crate::excuses::Excuse;
use crate::run::PlantedBug;

const PRIORITIES: [u64; 5] = [0, 0, 1, 5, 9];

pub(super) const WORKLOAD: Workload = Workload {
    name: "priority",
    rules: |bug| {
        let tag = if bug == PlantedBug::Named("ignored-priority") { "tags.constant" } else { "tags.key" };
        json!([{"kind": "queues", "pattern": "priority", "priorityBy": tag}])
    },
    planted_bugs: &[("ignored-priority", "was ready")],
    run: |stage| Box::pin(run(stage)),
};

/// It is slower than the producers, so that there is a choice.
const CONSUMER: Consumer =
    Consumer { max: 2, wait: Duration::ZERO, max_hold: Duration::from_millis(200), decide: ack_most };

async fn run(stage: Stage) -> Result<String, String> {
    let queue = Channel::new(&stage, Kind::Queue, "priority");
    let draft = |random: &Random| Draft {
        key: PRIORITIES[usize::try_from(random.below(PRIORITIES.len() as u64)).unwrap_or(0)],
        delay_seconds: u32::from(random.below(8) == 0),
        ..Draft::default()
    };
    let producers = [0, 1].map(|number| queue.produce(stage.client("priority producer", number), 300, draft));
    join(join_all(producers), Box::pin(consume(&queue, stage.client("priority consumer", 0)))).await;
    queue.finish(Consumer { max: 7, ..Consumer::DRAIN }).await?;
    let history = queue.history();
    history.check_none_lost(u32::MAX, |_| true)?;
    let by_sequence = history.by_sequence();
    (0..history.polls.len()).try_for_each(|poll| check_poll(&stage, &history, &by_sequence, poll))?;
    Ok(format!("{} deliveries", history.deliveries.len()))
}

/// Polls in a loop. A release has no confirmation, so the next poll follows it through the same node.
async fn consume(queue: &Channel, client: Client) {
    let mut node = client.node();
    while client.is_running() {
        let deliveries = queue.poll(node, CONSUMER, &client.rng).await;
        let is_released = |it: &Delivered| matches!(it.action, Action::Release | Action::Abandon);
        if !deliveries.is_empty() && !deliveries.iter().any(is_released)
            || client.scenario.cluster.running(node).is_none()
        {
            node = client.node();
        }
        client.sleep_up_to(200).await;
    }
}

fn rank(delivery: &Delivered) -> (Reverse<u64>, u64) {
    (Reverse(delivery.key), delivery.sequence)
}

/// Checks that a response is sorted, and that it left no message behind that should have come before its last one.
fn check_poll(
    stage: &Stage,
    history: &History,
    by_sequence: &BTreeMap<u64, Vec<&Delivered>>,
    index: usize,
) -> Result<(), String> {
    let poll = &history.polls[index];
    let response: Vec<&Delivered> = history.deliveries.iter().filter(|delivery| delivery.poll == index).collect();
    // An empty response may mean that there was no leader.
    let Some(last) = response.iter().max_by_key(|delivery| rank(delivery)) else { return Ok(()) };
    for sequence in poll.unsettled.iter().filter(|sequence| **sequence < poll.stored_before) {
        let deliveries = by_sequence.get(sequence).ok_or_else(|| format!("sequence {sequence} was never delivered"))?;
        let previous = deliveries.iter().rfind(|delivery| delivery.poll <= index);
        let is_taken = previous.is_some_and(|it| match it.action {
            _ if it.poll == index => true,
            Action::Release => false,
            Action::Abandon => it.confirmation.is_none(),
            Action::Ack | Action::Nack | Action::Requeue => true,
        });
        if is_taken || (poll.is_full && rank(deliveries[0]) > rank(last)) {
            continue;
        }
        // The leader may still keep the message for an earlier poll at a node that it cannot reach.
        let span = poll.recipient.requested..=poll.received;
        let leader = poll.recipient.leadership.node;
        if !stage
            .scenario
            .cluster
            .nodes()
            .into_iter()
            .any(|node| node != leader && stage.was_out_of_reach(node, leader, &span))
        {
            return Err(format!("{:?} was ready, but {poll:?} ended with {last:?}", deliveries[0]));
        }
        stage.excuse(Excuse::PriorityOvertakenDuringOutage);
    }
    if response.is_sorted_by_key(|delivery| rank(delivery)) {
        Ok(())
    } else {
        Err(format!("a response has a lower priority first, although a higher one was ready: {response:?}"))
    }
}
