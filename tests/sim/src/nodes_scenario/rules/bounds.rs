//! Bounds: sends never take a `reject` queue past its bound, `drop_oldest` drops nothing that is in flight, and the
//! leader counts every dropped message under a reason.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all, join4};
use kubemq_broker::{DropReason, Kind, Operation, Sequences};
use serde_json::json;

use super::super::clients::Client;
use super::Workload;
use super::channel::{Channel, Consumer, Draft, ack_most};
use super::history::{Action, Delivered, SendOutcome};
use super::stage::Stage;
use crate::excuses::Excuse;
use crate::run::PlantedBug;

const MAX_MESSAGES: u64 = 6;
const MAX_BYTES: u64 = 1_500;

/// How often the leader's counts are read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) const REJECT: Workload = Workload {
    name: "reject",
    rules: |bug| {
        let excess = u64::from(bug == PlantedBug::Named("loose-bound"));
        json!([
            {"kind": "queues", "pattern": "reject.messages", "maxMessages": MAX_MESSAGES + excess},
            {"kind": "queues", "pattern": "reject.bytes", "maxBytes": MAX_BYTES + 200 * excess},
        ])
    },
    planted_bugs: &[("loose-bound", "is past its bound")],
    run: |stage| Box::pin(reject(stage)),
};

pub(super) const DROP_OLDEST: Workload = Workload {
    name: "overflow",
    rules: |_| {
        json!([{
            "kind": "queues", "pattern": "overflow", "maxMessages": MAX_MESSAGES, "overflow": "drop_oldest",
            "maxReceiveCount": 2, "onReceiveLimit": "drop",
        }])
    },
    planted_bugs: &[("drop-in-flight", "while it was in flight"), ("uncounted-drop", "without being counted")],
    run: |stage| Box::pin(drop_oldest(stage)),
};

/// It is slower than the producers, so that the queue stays full.
const CONSUMER: Consumer =
    Consumer { max: 2, wait: Duration::from_millis(50), max_hold: Duration::from_millis(700), decide: ack_most };

async fn reject(stage: Stage) -> Result<String, String> {
    // A released message may exceed `maxBytes`, so only the other queue gets delayed messages.
    let counts_bytes = stage.client("reject", 0).below(2) == 0;
    let queue = Channel::new(&stage, Kind::Queue, if counts_bytes { "reject.bytes" } else { "reject.messages" });
    let producers = (0..3).map(|number| fill(&queue, stage.client("reject producer", number), counts_bytes));
    join(join_all(producers.collect::<Vec<_>>()), queue.consume(stage.client("reject consumer", 0), CONSUMER)).await;
    queue.finish(Consumer::DRAIN).await?;
    let history = queue.history();
    history.check_none_lost(u32::MAX, |_| true)?;
    Ok(format!("{} stored, {} rejected", history.count(SendOutcome::Stored), history.count(SendOutcome::Rejected)))
}

/// Sends pairs of messages through any two nodes at once.
async fn fill(queue: &Channel, client: Client, counts_bytes: bool) {
    while client.is_running() {
        join_all([0, 1].map(|_| send_and_check(queue, &client, counts_bytes))).await;
        client.sleep_up_to(900).await;
    }
}

/// Sends a message, and then checks the bound on every node.
async fn send_and_check(queue: &Channel, client: &Client, counts_bytes: bool) {
    let delay_seconds = u32::from(!counts_bytes && client.below(6) == 0);
    queue.send(client.node(), Draft { delay_seconds, padding: client.below(300), ..Draft::default() }).await;
    for node in client.scenario.cluster.nodes() {
        let size = queue.inspect(node, |it| (it.waiting() + it.totals().delayed, it.waiting_bytes()));
        let (messages, bytes) = size.unwrap_or_default();
        if (counts_bytes && bytes > MAX_BYTES) || (!counts_bytes && messages > MAX_MESSAGES) {
            let reason = format!("{} is past its bound with {messages} messages of {bytes} bytes", queue.name);
            client.scenario.check(Err(reason));
        }
    }
}

async fn drop_oldest(stage: Stage) -> Result<String, String> {
    let queue = Channel::new(&stage, Kind::Queue, "overflow");
    let produce = |number| queue.produce(stage.client("overflow producer", number), 200, |_| Draft::default());
    let consume = |number| queue.consume(stage.client("overflow consumer", number), CONSUMER);
    let (.., mut terms) = join4(
        join_all([produce(0), produce(1)]),
        join_all([consume(0), consume(1)]),
        Box::pin(plant_bugs(&queue, stage.client("overflow bug", 0))),
        Box::pin(sample(&queue, stage.client("overflow counts", 0))),
    )
    .await;
    stage.calm().await?;
    let waiting = queue.inspect(stage.scenario.leader().await?, kubemq_broker::Channel::waiting).unwrap_or(0);
    if waiting > MAX_MESSAGES {
        return Err(format!("{waiting} messages are left, although the oldest should have been dropped"));
    }
    queue.finish(Consumer::DRAIN).await?;
    take_samples(&queue, &mut terms);
    let history = queue.history();
    history.check_none_removed_in_flight(&stage)?;
    let at_failovers = removed_between(&terms);
    let mut dropped = 0;
    for ((term, _), (first, last)) in terms {
        let removed = last.removed - first.removed;
        let counted = last.counted - first.counted;
        let is_earlier = |it: &Delivered| it.confirmation.is_some_and(|it| it.term < term || it.was_gone);
        let acks = history.deliveries.iter().filter(|it| it.action == Action::Ack && it.ended <= last.at);
        let acked = acks.filter(|it| !is_earlier(it)).count() as u64;
        if counted > removed || removed - counted > acked {
            return Err(format!(
                "messages are gone without being counted: {removed} left in term {term}, of which at most {acked} \
                 were acked and {counted} are counted as dropped"
            ));
        }
        dropped += counted;
    }
    // A node counts only while it delivers, so what is applied during a leader change has no count to compare with.
    let is_missing = |id: &usize| history.sends[*id].outcome == SendOutcome::Stored;
    let is_unacked = |id: &usize| history.deliveries_of(*id).all(|it| it.action != Action::Ack);
    let missing = (0..history.sends.len()).filter(is_missing).filter(is_unacked).count() as u64;
    if missing > dropped + at_failovers {
        return Err(format!(
            "messages are gone without being counted: {missing} were never acked, of which {dropped} are counted as \
             dropped and at most {at_failovers} left during a leader change"
        ));
    }
    (dropped..missing).for_each(|_| stage.excuse(Excuse::DropUncheckedAtFailover));
    Ok(format!("{} stored, {dropped} dropped", history.count(SendOutcome::Stored)))
}

/// The counts of a leader at one time.
#[derive(Clone, Copy)]
struct Sample {
    at: u64,
    /// How many messages have left the queue, according to the replicated state.
    removed: u64,
    /// How many drops the leader has counted.
    counted: u64,
}

/// The first and the last sample of each period in which a leader delivered, by term.
type Periods = BTreeMap<(u64, u64), (Sample, Sample)>;

/// Samples the leaders' counts until a second after the faults.
async fn sample(queue: &Channel, client: Client) -> Periods {
    let mut periods = Periods::new();
    let mut after_faults = 0;
    while after_faults < 20 {
        after_faults += usize::from(!client.is_running());
        take_samples(queue, &mut periods);
        client.scenario.cluster.world().sleep(SAMPLE_INTERVAL).await;
    }
    periods
}

/// Extends the period of each node that delivers as a leader.
fn take_samples(queue: &Channel, periods: &mut Periods) {
    let cluster = &queue.stage.scenario.cluster;
    for (node, status) in cluster.statuses() {
        let Some(running) = cluster.running(node) else { continue };
        let replica = running.node.replica();
        let is_delivering = *replica.leadership().leading().borrow();
        if !is_delivering || !status.is_leader() {
            continue;
        }
        let removed = queue.inspect(node, |it| it.totals().sent - it.waiting()).unwrap_or(0);
        let counted = replica.shared_state().view(|view| {
            view.drops().filter(|(name, ..)| *name == queue.name).map(|(.., messages)| messages).sum::<u64>()
        });
        let sample = Sample { at: queue.stage.now(), removed, counted };
        periods.entry((status.term, replica.leadership().leaderships())).or_insert((sample, sample)).1 = sample;
    }
}

/// Returns how many messages left the queue between the periods, which is zero without a leader change.
fn removed_between(periods: &Periods) -> u64 {
    let mut between = 0;
    let mut covered = 0;
    for (first, last) in periods.values() {
        between += first.removed.saturating_sub(covered);
        covered = covered.max(last.removed);
    }
    between
}

/// Removes the oldest message regardless of who holds it, or the newest one without a reason.
async fn plant_bugs(queue: &Channel, client: Client) {
    let is_oldest = queue.stage.has_bug("drop-in-flight");
    let is_newest = queue.stage.has_bug("uncounted-drop");
    while client.is_running() && (is_oldest || is_newest) {
        client.sleep_up_to(400).await;
        let node = client.node();
        let ends = queue.inspect(node, |it| (it.next_unsettled(0).unwrap_or(0), it.next_sequence() - 1, it.waiting()));
        let (oldest, newest, waiting) = ends.unwrap_or_default();
        // In a shorter queue the newest message may be in flight, which another check would report first.
        if is_newest && waiting < MAX_MESSAGES {
            continue;
        }
        let sequences = Sequences::one(if is_oldest { oldest } else { newest });
        let remove = |channel| {
            if is_oldest {
                // A leader change would withdraw a drop for overflow, and release the message that a client holds.
                Operation::Drop { channel, sequences, reason: DropReason::Expired }
            } else {
                Operation::Ack { channel, sequences }
            }
        };
        queue.tamper(node, remove).await;
    }
}
