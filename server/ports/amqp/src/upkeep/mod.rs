//! What the leader does for all nodes: it forwards dead letters, deletes unused queues, and removes what has become void.
//!
//! A new leader starts from the replicated state. A cluster without declarations has nothing to do here, and no timer.

mod deaths;
mod forwarding;
mod sweep;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_broker::{Channel, ChannelId, Kind};
use kubemq_formats::names::is_forward_queue;
use kubemq_replica::catalog::RETRY_BACKOFF;

use crate::documents::{CONSUMERS, has_any};
use crate::service::Amqp;
use crate::topology::Queue;

/// How many channels or documents are looked at under one lock.
const ITEMS_PER_STEP: usize = 1_024;

/// Runs until the node stops.
pub(crate) async fn run(amqp: Amqp) {
    let gateway = amqp.gateway();
    loop {
        gateway.leadership().wait_until_leader().await;
        let mut leading = gateway.leadership().leading();

        let work =
            async { tokio::join!(biased; tend_queues(&amqp), sweep::run(&amqp), amqp.end_silent_registrations()) };
        tokio::select! {
            biased;
            result = leading.wait_for(|is_leader| !is_leader) => if result.is_err() {
                return std::future::pending().await;
            },
            _ = Box::pin(work) => {}
        }
    }
}

/// Runs one future for each forward queue, and for each queue that expires.
async fn tend_queues(amqp: &Amqp) {
    // A hold stops forwarding and expiry.
    amqp.gateway().catalog().wait_until_active_leader().await;

    let mut declarations = amqp.gateway().state().watch_declarations();
    let mut tending = FuturesUnordered::new();
    // Ids ascend, so only newer channels need a look.
    let mut next = ChannelId::default();

    loop {
        let count = amqp.read(|state| {
            let step = state.channels_from(next).take(ITEMS_PER_STEP);
            step.inspect(|channel| {
                next = ChannelId(channel.id().0 + 1);
                tending.extend(tend(amqp, channel));
            })
            .count()
        });
        if count == ITEMS_PER_STEP {
            tokio::task::yield_now().await;
            continue;
        }

        tokio::select! {
            biased;
            Some(()) = tending.next() => {}
            () = declarations.changed() => {}
        }
    }
}

fn tend<'a>(amqp: &'a Amqp, channel: &Channel) -> Option<BoxFuture<'a, ()>> {
    if channel.kind() != Kind::Queue {
        return None;
    }
    if is_forward_queue(channel.name()) {
        return Some(forwarding::run(amqp, channel.id(), Arc::clone(channel.name())).boxed());
    }

    let expires = !channel.documents().is_empty() && Queue::of(channel).is_ok_and(|queue| queue.lifetime().is_some());
    expires.then(|| delete_when_unused(amqp, channel.id()).boxed())
}

/// Enforces `x-expires`. Every use of the queue changes one of its documents, and so restarts the time.
async fn delete_when_unused(amqp: &Amqp, id: ChannelId) {
    let mut changes = amqp.gateway().state().watch_documents(id);
    let read = |channel: &Channel| Some((Queue::of(channel).ok()?, has_any(channel, CONSUMERS)));

    while let Some((queue, has_consumers)) = amqp.read(|state| state.channel_by_id(id).and_then(read)) {
        let Some(lifetime) = queue.lifetime().filter(|_| !has_consumers) else {
            changes.changed().await;
            continue;
        };
        if amqp.clock().timeout(lifetime, changes.changed()).await.is_ok() {
            continue;
        }

        if let Err(error) = amqp.remove(vec![queue.expiry()]).await {
            tracing::debug!(%error, queue = queue.channel(), "could not delete an unused queue; will retry");
            amqp.clock().sleep(RETRY_BACKOFF).await;
        }
    }
}
