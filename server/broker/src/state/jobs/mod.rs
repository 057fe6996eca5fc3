//! Runs the operations of a queue of jobs. Only an operation ends a lease, so the order of the log decides who holds it.

pub(super) mod records;

use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::copies::MessageCopy;
use crate::effect::{Effect, OperationError, Outcome};
use crate::jobs::Lease;
use crate::levels::Feature;
use crate::name::{ChannelId, Kind};
use crate::operation::{JobOperation, LeaseGuard, MoveItem, Operation, WaitScope};
use crate::options::QueueKey;
use crate::sequences::Sequences;
use crate::timer::after;

pub(super) fn run(
    state: &mut State,
    id: ChannelId,
    operation: JobOperation,
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::Jobs)?;

    let needs_lease = matches!(
        operation,
        JobOperation::BeginLeases { .. }
            | JobOperation::ExtendLeases { .. }
            | JobOperation::EndLeases { guard: LeaseGuard::Held | LeaseGuard::Overdue, .. }
    );
    let is_queue = state.channel_by_id(id).is_some_and(|channel| channel.kind() == Kind::Queue);
    let has_changed = is_queue && state.update_channel(id, |queue| change(queue, operation, context)) == Some(true);

    if needs_lease && !has_changed { Err(OperationError::Conflict) } else { Ok(Outcome::Recorded) }
}

/// Removes from a settlement the messages whose leases do not have `token`.
pub(super) fn restrict_to_leases(
    state: &State,
    token: u64,
    mut settlement: Operation,
) -> Result<Operation, OperationError> {
    state.documents.require(Feature::Jobs)?;

    let is_own = |id: ChannelId, sequence: u64| {
        state.channel_by_id(id).and_then(|queue| queue.jobs.lease(sequence)).is_some_and(|lease| lease.token == token)
    };
    let own = |id: ChannelId, sequences: &Sequences| {
        let leases = state.channel_by_id(id).map(|queue| find_leases(queue, sequences, |lease| lease.token == token));
        leases.into_iter().flatten().map(|(sequence, _)| sequence).collect()
    };

    match &mut settlement {
        Operation::Ack { channel, sequences } | Operation::Drop { channel, sequences, .. } => {
            *sequences = own(*channel, sequences);
        }
        Operation::Move { from, items, .. } => items.retain(|item| is_own(*from, item.sequence)),
        Operation::Defer { channel, items } => items.retain(|item| is_own(*channel, item.sequence)),
        _ => return Err(OperationError::Malformed),
    }
    Ok(settlement)
}

/// Returns the waits of the keys whose messages a move takes out of `queue`. A key forgets its wait with its last message,
/// and must get it back if the move stores that message in the same queue.
pub(super) fn key_waits(queue: &Channel, items: &[MoveItem]) -> Vec<(QueueKey, u64)> {
    let keys = items.iter().filter_map(|item| queue.order(item.sequence).full_key());

    keys.map(|key| (key, queue.jobs.key_wait_end(key))).filter(|(_, end)| *end > 0).collect()
}

/// Returns whether a lease was changed.
fn change(queue: &mut Channel, operation: JobOperation, context: &mut ApplyContext) -> bool {
    let channel = queue.id();
    let time = context.time;

    match operation {
        JobOperation::Postpone { sequences, scope, delay_ms } => {
            postpone(queue, &sequences, scope, after(time, delay_ms));
            false
        }
        JobOperation::EndWaits { key } => {
            end_waits(queue, key);
            context.effects.push(Effect::WaitsEnded { channel });
            false
        }
        JobOperation::BeginLeases { sequences, token, duration_ms } => {
            let is_free = |sequence| queue.is_unsettled(sequence) && queue.jobs.lease(sequence).is_none();
            if sequences.is_empty() || !sequences.iter().all(is_free) {
                return false;
            }

            let lease = Lease { token, began: time, until: after(time, duration_ms), duration_ms };
            sequences.iter().for_each(|sequence| queue.jobs.set_lease(sequence, lease));
            context.effects.push(Effect::LeasesBegan { channel, sequences });
            true
        }
        JobOperation::ExtendLeases { sequences, token, duration_ms, max_ms } => {
            let limit = |lease: Lease| max_ms.map_or(u64::MAX, |max| after(lease.began, max));
            let leases = find_leases(queue, &sequences, |lease| lease.token == token && time < limit(lease));

            for (sequence, lease) in &leases {
                let until = after(time, duration_ms).min(limit(*lease));
                queue.jobs.set_lease(*sequence, Lease { until, ..*lease });
            }
            !leases.is_empty()
        }
        JobOperation::EndLeases { sequences, token, guard } => {
            let ends = |lease: Lease| lease.token == token && (guard != LeaseGuard::Overdue || lease.until <= time);
            let ended: Sequences = find_leases(queue, &sequences, ends).into_iter().map(|(it, _)| it).collect();
            if ended.is_empty() {
                return false;
            }

            ended.ranges().iter().for_each(|(first, last)| queue.jobs.end_leases(*first..last + 1));
            context.effects.push(Effect::LeasesEnded { channel, sequences: ended });
            true
        }
    }
}

fn postpone(queue: &mut Channel, sequences: &Sequences, scope: WaitScope, until: u64) {
    let ranges = sequences.ranges().iter();
    let unsettled = ranges.flat_map(|(first, last)| queue.unsettled_ranges(*first, last.saturating_add(1)));
    let unsettled: Vec<(u64, u64)> = unsettled.collect();

    for sequence in unsettled.into_iter().flat_map(|(first, end)| first..end) {
        // A short key is delivered in order, so it waits behind its message anyway.
        match (scope, queue.order(sequence).full_key()) {
            (WaitScope::Queue, _) => queue.jobs.postpone_queue(until),
            (WaitScope::Key, Some(key)) => queue.jobs.postpone_key(key, until),
            (WaitScope::Key | WaitScope::Message, _) => queue.jobs.postpone_message(sequence, until),
        }
    }
}

fn end_waits(queue: &mut Channel, key: Option<QueueKey>) {
    let Some(key) = key else { return queue.jobs.end_all_waits() };

    let key_of = |sequence| queue.copies.find(sequence).map(MessageCopy::order)?.key();
    queue.jobs.end_waits_of(key, |sequence| key_of(sequence).is_some_and(|own| own.covered().contains(&key)));
}

/// Returns those leases of the messages that pass the test, in ascending order.
fn find_leases(queue: &Channel, sequences: &Sequences, test: impl Fn(Lease) -> bool) -> Vec<(u64, Lease)> {
    let leases = sequences.ranges().iter().flat_map(|(first, last)| queue.jobs.leases(*first, *last));
    leases.filter(|(_, lease)| test(*lease)).collect()
}
