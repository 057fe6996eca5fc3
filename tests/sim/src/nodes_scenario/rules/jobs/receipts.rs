//! A worker that has lost its stream, and extends and settles its lease through any node.

use kubemq_gateway::Session;
use kubemq_gateway::receive::LeaseAction;

use super::super::super::clients::{CLIENT, Client};
use super::job::{Ending, Job};
use super::worker::{JobQueue, NEVER};

/// The longest time between two calls, in milliseconds. A worker is sometimes too slow for its lease.
const MAX_GAP_MILLIS: u64 = 1_000;
const MAX_SLOW_GAP_MILLIS: u64 = 4_000;

/// Extends the lease of a job a few times. Then settles it, or lets it run out.
pub(super) async fn go_on(queue: &JobQueue, client: &Client, index: usize) {
    for _ in 0..client.below(3) {
        client.sleep_up_to(if client.below(8) == 0 { MAX_SLOW_GAP_MILLIS } else { MAX_GAP_MILLIS }).await;

        let started = queue.stage().now();
        match call(queue, client, index, LeaseAction::Extend).await {
            Some(true) => queue.update(index, |job, _| job.extended = started),
            Some(false) => return,
            None => {}
        }
    }

    client.sleep_up_to(MAX_GAP_MILLIS).await;
    let (ending, action) = match client.below(6) {
        0 => return,
        1 | 2 => (Ending::NackByReceipt, LeaseAction::Nack("")),
        _ => (Ending::AckByReceipt, LeaseAction::Ack),
    };

    let before = queue.job(index);
    queue.end(index, ending);
    match call(queue, client, index, action).await {
        Some(true) => queue.update(index, |job, now| job.confirmed = now),
        // Nothing was done.
        Some(false) => queue.update(index, |job, _| *job = before),
        None => return,
    }

    // Another worker may have the message by now. If this ack removed it, it would count as lost.
    client.sleep_up_to(200).await;
    if use_receipt(queue, client, index, LeaseAction::Ack).await == Some(true) {
        client.scenario.check(Err(format!("a receipt works after its lease has ended: {:?}", queue.job(index))));
    }
}

/// Uses the receipt of a job that the worker believes to hold, and checks the response.
async fn call(queue: &JobQueue, client: &Client, index: usize, action: LeaseAction<'static>) -> Option<bool> {
    let stage = queue.stage();
    let started = stage.now();
    let is_held = use_receipt(queue, client, index, action).await?;

    if is_held {
        queue.update(index, |job, _| job.last_held = started);
        return Some(true);
    }

    // The lease was over before this call could end it.
    let job = Job { ended: NEVER, ..queue.job(index) };
    if job.is_held_at(stage, stage.now()) {
        client.scenario.check(Err(format!("a lease has ended early, before {}: {job:?}", stage.now())));
    }
    Some(false)
}

/// Returns whether the lease was held, or `None` if the outcome is unknown.
async fn use_receipt(queue: &JobQueue, client: &Client, index: usize, action: LeaseAction<'static>) -> Option<bool> {
    let receipt = queue.job(index).receipt?;
    let request =
        |session: Session, _| async move { session.receiver().use_receipt(CLIENT, receipt, action).await.ok() };

    client.scenario.manage(client.node(), request).await.flatten()
}
