//! Removes what has become void: the consumers and exclusive queues of nodes that are gone, bindings that lack an end,
//! and forward queues that nothing fills any more.
//!
//! Every removal is guarded by what it has found, so a late one spares a newer queue of the same name.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Condition, Kind, Operation, State};
use kubemq_formats::names::forward_queue;
use kubemq_replica::catalog::{HOLD, RETRY_BACKOFF};

use super::ITEMS_PER_STEP;
use crate::documents::{
    Address, BINDINGS, Binding, CONSUMERS, DECLARATION, EXCLUSIVE_HOLDER, FORWARDING, Forwarding, Holder,
    INCOMING_BINDINGS, StoredQueue, Unreadable, has_any,
};
use crate::exception::Exception;
use crate::service::{Amqp, Claimed, Removal};

/// How long a sweep waits after a channel was declared or deleted, so that many changes share one.
const SWEEP_DELAY: Duration = Duration::from_secs(5);
/// The max time between two sweeps while any channel is declared.
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after each step, in which other tasks take the lock.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// Sweeps for as long as it is polled.
pub(super) async fn run(amqp: &Amqp) {
    let clock = amqp.clock();
    let catalog = amqp.gateway().catalog();
    loop {
        let registrations_changed = amqp.registrations_changed();
        let mut declarations = amqp.gateway().state().watch_declarations();

        let was_on_hold = catalog.is_on_hold();
        let has_documents = match sweep(amqp, was_on_hold).await {
            Ok(has_documents) => has_documents,
            Err(error) => {
                tracing::debug!(%error, "could not remove void AMQP consumers or bindings; will retry");
                clock.sleep(RETRY_BACKOFF).await;
                continue;
            }
        };

        let resumed = async {
            catalog.wait_for_stored_hold().await;
            catalog.wait_for(|catalog| catalog.get(HOLD).is_none()).await;
        };
        let is_due = async {
            if has_documents {
                clock.timeout(MAX_SWEEP_INTERVAL, declarations.changed()).await.ok();
            } else {
                declarations.changed().await;
            }
            clock.sleep(SWEEP_DELAY).await;
        };
        tokio::select! {
            biased;
            () = registrations_changed => {}
            () = resumed, if was_on_hold => {}
            () = is_due => {}
        }
    }
}

/// Looks at every document once. Returns whether there was any.
async fn sweep(amqp: &Amqp, is_on_hold: bool) -> Result<bool, Exception> {
    let mut step = Step { is_on_hold, ..Step::default() };
    let mut next = Some((ChannelId::default(), Bytes::new()));

    while let Some(from) = next {
        next = amqp.read(|state| step.scan(state, from));

        let removals = std::mem::take(&mut step.removals);
        if !removals.is_empty() {
            amqp.remove(removals).await?;
        }
        if next.is_some() {
            amqp.clock().sleep(STEP_DELAY).await;
        }
    }

    if let Some(channel) = step.unreadable {
        tracing::error!(channel, error = %Unreadable, "an AMQP declaration, binding or consumer is unreadable");
    }
    Ok(step.has_documents)
}

/// What a sweep has found.
#[derive(Default)]
struct Step {
    is_on_hold: bool,
    removals: Vec<Removal>,
    has_documents: bool,
    unreadable: Option<String>,
}

impl Step {
    /// Scans from a document of a channel on, and returns where to continue.
    fn scan(&mut self, state: &State, (first, first_name): (ChannelId, Bytes)) -> Option<(ChannelId, Bytes)> {
        let mut items = 0..ITEMS_PER_STEP;

        for channel in state.channels_from(first) {
            let from = if channel.id() == first { first_name.clone() } else { Bytes::new() };
            if items.next().is_none() {
                return Some((channel.id(), from));
            }

            for (name, document) in channel.documents().from(&from) {
                if items.next().is_none() {
                    return Some((channel.id(), Bytes::copy_from_slice(name)));
                }

                self.has_documents = true;
                let judge = if self.is_on_hold { judge_on_hold } else { judge };
                match judge(state, channel, name, document) {
                    Ok(removal) => self.removals.extend(removal),
                    Err(Unreadable) => self.unreadable = Some(channel.name().to_string()),
                }
            }
        }
        None
    }
}

/// Returns the change that a document calls for, if any.
fn judge(state: &State, channel: &Channel, name: &[u8], document: &Bytes) -> Result<Option<Removal>, Unreadable> {
    let is_gone = |id: ChannelId| state.channel_by_id(id).is_none();
    let own_name = || Bytes::copy_from_slice(name);

    match name.get(..1).unwrap_or_default() {
        BINDINGS if is_gone(Binding::destination_in(document)?) => {
            Removal::of_bindings(channel, vec![own_name()]).map(Some)
        }
        INCOMING_BINDINGS if is_gone(Binding::decode(document)?.source) => {
            let address = Address::of(channel)?;
            let steps = vec![address.require_id(channel.id()), address.remove([own_name()])];
            Ok(Some(Removal { channel: address, steps }))
        }
        CONSUMERS | EXCLUSIVE_HOLDER => {
            let holder = Holder::decode(document)?;
            let is_void = holder.owner.is_void(state.documents());
            is_void.then(|| Ok(Claimed::of(channel, name, holder)?.removal())).transpose()
        }
        DECLARATION => restore_forward_queue(state, channel),
        FORWARDING => retire_forward_queue(state, channel),
        _ => Ok(None),
    }
}

/// A hold deletes no queue. But a void consumer must go, or it would keep a single active consumer from starting.
fn judge_on_hold(
    state: &State,
    channel: &Channel,
    name: &[u8],
    document: &Bytes,
) -> Result<Option<Removal>, Unreadable> {
    if !name.starts_with(CONSUMERS) {
        return Ok(None);
    }

    let claimed = Claimed { auto_delete: false, ..Claimed::of(channel, name, Holder::decode(document)?)? };
    Ok(claimed.holder.owner.is_void(state.documents()).then(|| claimed.removal()))
}

/// Creates the forward queue of a queue again, if an operator has deleted it.
fn restore_forward_queue(state: &State, queue: &Channel) -> Result<Option<Removal>, Unreadable> {
    let Some(stored) = StoredQueue::of(queue)? else { return Ok(None) };
    if state.channel(Kind::Queue, &forward_queue(queue.name())).is_some_and(|it| has_any(it, FORWARDING)) {
        return Ok(None);
    }

    let channel = Address::of(queue)?;
    let Some(Operation::Chain { steps }) = stored.prepare_forward_queue(&channel)? else { return Ok(None) };
    Ok(Some(Removal { channel, steps }))
}

/// Deletes an empty forward queue whose queue is gone, or was replaced by one without a dead-letter exchange.
fn retire_forward_queue(state: &State, forward: &Channel) -> Result<Option<Removal>, Unreadable> {
    let Some(Forwarding { queue: name, .. }) = Forwarding::of(forward)? else { return Ok(None) };
    let queue = Address { kind: Kind::Queue, name };

    let current = state.channel(Kind::Queue, queue.name.as_str());
    let stored = current.map(StoredQueue::of).transpose()?.flatten();
    let unchanged = match (current, stored) {
        (_, Some(stored)) if stored.declared()?.rules.forwards => return Ok(None),
        (_, Some(stored)) => queue.require_document(DECLARATION, stored.encode()),
        (Some(_), None) => queue.require_none(DECLARATION),
        (None, None) => queue.require(Condition::Missing),
    };

    let channel = Address::of(forward)?;
    let steps = vec![unchanged, channel.require(Condition::IsEmpty), channel.delete()];
    Ok(Some(Removal { channel, steps }))
}
