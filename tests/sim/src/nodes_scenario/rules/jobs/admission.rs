//! `maxMessagesPerKey` and `uniqueBy`: a key never has more messages in the queue than it may, and a send is turned away
//! only while its key has that many. Delayed messages and those in flight count. No fault is an excuse.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_runtime::Random;
use serde_json::json;

use super::super::Workload;
use super::super::channel::{Channel, Consumer, Draft, ack_most};
use super::super::history::{Action, History, SendOutcome};
use super::super::stage::Stage;
use crate::run::PlantedBug;

const KEYS: u64 = 3;
const MAX_MESSAGES_PER_KEY: usize = 3;

pub(super) const FULL_KEYS: Workload = Workload {
    name: "full-keys",
    rules: |bug| {
        let max = match bug {
            PlantedBug::Named("high-key-bound") => MAX_MESSAGES_PER_KEY + 1,
            PlantedBug::Named("low-key-bound") => MAX_MESSAGES_PER_KEY - 1,
            _ => MAX_MESSAGES_PER_KEY,
        };
        json!([{"kind": "queues", "pattern": "full-keys", "fairBy": "tags.key", "maxMessagesPerKey": max}])
    },
    planted_bugs: &[("high-key-bound", "has too many messages"), ("low-key-bound", "although its key had room")],
    run: |stage| Box::pin(run(stage, "full-keys", MAX_MESSAGES_PER_KEY)),
};

pub(super) const UNIQUE_KEYS: Workload = Workload {
    name: "unique",
    rules: |bug| match bug {
        PlantedBug::Named("never-unique") => {
            json!([{"kind": "queues", "pattern": "unique", "uniqueBy": "tags.unique"}])
        }
        PlantedBug::Named("kept-unique-key") => json!([{"kind": "queues", "pattern": "unique", "dedupBy": "tags.key"}]),
        _ => json!([{"kind": "queues", "pattern": "unique", "uniqueBy": "tags.key"}]),
    },
    planted_bugs: &[("never-unique", "has too many messages"), ("kept-unique-key", "although its key had room")],
    run: |stage| Box::pin(run(stage, "unique", 1)),
};

const CONSUMER: Consumer =
    Consumer { max: 1, wait: Duration::from_millis(200), max_hold: Duration::from_millis(300), decide: ack_most };

/// When one message was in its queue.
struct Stay {
    key: u64,
    certain: Range<u64>,
    possible: Range<u64>,
}

async fn run(stage: Stage, name: &'static str, max: usize) -> Result<String, String> {
    let queue = Channel::new(&stage, Kind::Queue, name);
    let draft = |random: &Random| Draft {
        key: random.below(KEYS),
        delay_seconds: u32::from(random.below(8) == 0),
        ..Draft::default()
    };
    let producers = [0, 1, 2].map(|number| queue.produce(stage.client(name, number), 400, draft));
    let consumers = [3, 4].map(|number| queue.consume(stage.client(name, number), CONSUMER));
    join(join_all(producers), join_all(consumers)).await;

    queue.finish(Consumer::DRAIN).await?;
    let history = queue.history();
    history.check_none_lost(u32::MAX, |_| true)?;

    let stays: Vec<Stay> = (0..history.sends.len()).filter_map(|id| stay_of(&history, id)).collect();
    check_bound(&stays, max)?;
    let turned_away = check_rejections(&history, &stays, max)?;
    Ok(format!("{} stored, {turned_away} turned away", stays.len()))
}

/// Returns `None` if the message was not stored. The queue has been emptied, so every other one was delivered.
fn stay_of(history: &History, id: usize) -> Option<Stay> {
    let sent = history.sends[id];
    let received = history.deliveries_of(id).next()?.received;
    let stored = if sent.outcome == SendOutcome::Stored { sent.ended.min(received) } else { received };

    let acks = || history.deliveries_of(id).filter(|delivery| delivery.action == Action::Ack);
    let first_ack = acks().map(|ack| ack.ended).min().unwrap_or(stored);
    // An ack that found nothing may have come after a nack, which has moved the message.
    let removals = acks().filter_map(|ack| ack.confirmation).filter(|confirmation| !confirmation.was_gone);
    let removed = removals.map(|confirmation| confirmation.at).min().unwrap_or(u64::MAX);

    Some(Stay { key: sent.key, certain: stored..first_ack, possible: sent.started..removed })
}

fn check_bound(stays: &[Stay], max: usize) -> Result<(), String> {
    for Stay { key, certain, .. } in stays {
        let count = stays.iter().filter(|other| other.key == *key && other.certain.contains(&certain.start)).count();
        if count > max {
            return Err(format!("key {key} has too many messages at {}: {count}", certain.start));
        }
    }
    Ok(())
}

/// Returns how many sends were turned away because of their keys.
fn check_rejections(history: &History, stays: &[Stay], max: usize) -> Result<usize, String> {
    let turned_away =
        history.sends.iter().filter(|it| matches!(it.outcome, SendOutcome::KeyFull | SendOutcome::Duplicate));

    for sent in turned_away.clone() {
        let overlaps = |stay: &&Stay| stay.possible.start <= sent.ended && sent.started <= stay.possible.end;
        if stays.iter().filter(overlaps).filter(|stay| stay.key == sent.key).count() < max {
            return Err(format!("a send was turned away although its key had room: {sent:?}"));
        }
    }
    Ok(turned_away.count())
}
