//! Order by key: no message is delivered before all earlier ones of its key are settled, and a blocked key delays no
//! other.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_runtime::Random;
use serde_json::json;

use super::Workload;
use super::channel::{Channel, Consumer, Draft};
use super::history::{Action, Delivered, History, SendOutcome};
use super::stage::Stage;
use crate::run::PlantedBug;

const KEYS: u64 = 4;
/// Consumers settle no message of this key until all others are done.
const BLOCKED_KEY: u64 = 0;
const RECEIVE_LIMIT: u32 = 3;

pub(super) const WORKLOAD: Workload = Workload {
    name: "order",
    rules: |bug| {
        let tag = match bug {
            PlantedBug::Named("ignored-key") => "tags.unique",
            PlantedBug::Named("shared-key") => "tags.constant",
            _ => "tags.key",
        };
        json!([
            {
                "kind": "queues", "pattern": "order.*", "orderBy": tag, "maxReceiveCount": RECEIVE_LIMIT,
                "deadLetterQueue": "{channel}.dead",
            },
            {"kind": "queues", "pattern": "order.backoff", "backoff": {"first": "150ms"}},
        ])
    },
    planted_bugs: &[("ignored-key", "overtook sequence"), ("shared-key", "a blocked key delays others")],
    run: |stage| Box::pin(run(stage)),
};

const CONSUMER: Consumer =
    Consumer { max: 3, wait: Duration::from_millis(300), max_hold: Duration::from_millis(300), decide };

fn decide(delivery: &Delivered, random: &Random) -> Action {
    match random.below(12) {
        _ if delivery.key == BLOCKED_KEY => Action::Release,
        0..3 => Action::Nack,
        3 => Action::Abandon,
        4 => Action::Requeue,
        5 => Action::Release,
        _ => Action::Ack,
    }
}

async fn run(stage: Stage) -> Result<String, String> {
    let name = ["order.plain", "order.backoff"][stage.client("order", 0).below(2)];
    let queue = Channel::new(&stage, Kind::Queue, name);
    // Every fifth message is delayed, and joins its key when it is due.
    let draft = |random: &Random| Draft {
        key: random.below(KEYS),
        delay_seconds: u32::from(random.below(5) == 0),
        ..Draft::default()
    };
    let producers = [0, 1].map(|number| queue.produce(stage.client("order producer", number), 400, draft));
    let consumers = [0, 1, 2].map(|number| queue.consume(stage.client("order consumer", number), CONSUMER));
    join(join_all(producers), join_all(consumers)).await;
    stage.calm().await?;
    check_blocked_key(&queue).await?;
    queue.finish(Consumer::DRAIN).await?;
    let history = queue.history();
    check_order(&history)?;
    history.check_none_lost(RECEIVE_LIMIT, |_| true)?;
    history.check_none_removed_in_flight(&stage)?;
    Ok(format!("{} deliveries", history.deliveries.len()))
}

/// Receives everything that can be received while the blocked key stays unsettled. All messages of the other keys must
/// be among it.
async fn check_blocked_key(queue: &Channel) -> Result<(), String> {
    let decide = |delivery: &Delivered, _: &Random| match delivery.key {
        BLOCKED_KEY => Action::Release,
        _ => Action::Ack,
    };
    let (consumer, client) = (Consumer { decide, ..Consumer::DRAIN }, queue.stage.client("order drain", 0));
    let leader = client.scenario.leader().await?;
    // Backoffs and delays have ended by now, so one poll without progress is enough.
    while queue.poll(leader, consumer, &client.rng).await.iter().any(|delivery| delivery.key != BLOCKED_KEY) {}
    let history = queue.history();
    let is_expected = |id: usize| history.sends[id].key != BLOCKED_KEY;
    history
        .check_none_lost(RECEIVE_LIMIT, is_expected)
        .map_err(|reason| format!("a blocked key delays others: {reason}"))
}

/// Checks each delivery against what was unsettled at its node, which has applied at least as much as the leader had
/// when it chose the message. That holds under every fault, so there is no excuse.
fn check_order(history: &History) -> Result<(), String> {
    let by_sequence = history.by_sequence();
    let key_of = |sequence: &u64| by_sequence.get(sequence).map(|deliveries| deliveries[0].key);
    for delivery in &history.deliveries {
        let mut earlier = history.polls[delivery.poll].unsettled.iter().take_while(|it| **it < delivery.sequence);
        // Every sequence is delivered in the end, so its key is known.
        if let Some(sequence) = earlier.find(|sequence| key_of(sequence).is_none_or(|key| key == delivery.key)) {
            return Err(format!("a message overtook sequence {sequence} of its key: {delivery:?}"));
        }
    }
    let is_stored = |id: &usize| history.sends[*id].outcome == SendOutcome::Stored;
    let firsts = (0..history.sends.len()).filter(is_stored).filter_map(|id| history.deliveries_of(id).next());
    let firsts: Vec<&Delivered> = firsts.collect();
    for (first, next) in firsts.iter().flat_map(|first| firsts.iter().map(move |next| (first, next))) {
        let (sent, sent_next) = (history.sends[first.id], history.sends[next.id]);
        let was_earlier = sent.key == sent_next.key && !sent.is_delayed && sent.ended < sent_next.started;
        if was_earlier && next.sequence < first.sequence {
            return Err(format!("a message is ahead of one of its key that was sent earlier: {next:?} and {first:?}"));
        }
    }
    Ok(())
}
