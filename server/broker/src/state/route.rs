//! Stores the message of a route in its queues. The quotas are checked for all of them before the first one changes.

use std::collections::BTreeSet;

use super::publish::Incoming;
use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::name::Kind;
use crate::operation::{Operation, RouteHeader, Target};
use crate::quota::QuotaUsage;
use crate::quota_table::{Growth, QuotaSet};
use crate::reference::Reference;

/// A decoded [`Operation::Route`], with the size of the message in its place.
struct Route {
    header: RouteHeader,
    targets: Vec<Target>,
    bytes: u32,
}

/// What a route does in one queue.
enum Verdict {
    /// It stores the message, which adds this to the queue's quotas if one of them may reject it.
    Store(Option<Growth>),
    Duplicate,
    Full,
    Missing,
}

impl Route {
    fn of(state: &State, operation: Operation) -> Result<Self, OperationError> {
        state.documents.require(Feature::Topology)?;
        let Operation::Route { header, targets, message } = operation else { return Err(OperationError::Malformed) };
        let targets = targets.decode()?;

        let has_due_time = |target: &Target| target.options.as_ref().is_some_and(|options| options.due_at.is_some());
        if targets.len() > 1 && (header.delay_ms > 0 || targets.iter().any(has_due_time)) {
            return Err(OperationError::Malformed);
        }

        Ok(Self { header, targets, bytes: u32::try_from(message.len()).unwrap_or(u32::MAX) })
    }

    fn incoming<'a>(&'a self, target: &'a Target) -> Incoming<'a> {
        Incoming {
            kind: Kind::Queue,
            delay_ms: self.header.delay_ms,
            expiration_ms: target.expiration_ms,
            has_own_expiration: target.expiration_ms != self.header.expiration_ms,
            bytes: self.bytes,
            options: target.options.as_deref(),
            died_in: self.header.died_in.as_ref(),
        }
    }

    /// The verdict depends only on the target's own queue.
    fn judge(&self, state: &State, target: &Target, time: u64) -> Verdict {
        let Some(queue) = state.channel_by_id(target.queue).filter(|channel| channel.kind() == Kind::Queue) else {
            return Verdict::Missing;
        };
        let message = self.incoming(target);

        match message.check_options(state, Some(queue), time) {
            Ok(None) => {
                let bytes = message.quota_bytes(state, Some(target.queue));
                let quotas = queue.quotas().without(self.exempt_quotas(state, queue));
                Verdict::Store(bytes.map(|bytes| Growth { quotas, added: QuotaUsage { bytes, channels: 0 } }))
            }
            Ok(Some(_)) => Verdict::Duplicate,
            // The level of routes has all options, so only a bound can reject the message.
            Err(_) => Verdict::Full,
        }
    }

    /// A returned message already counts against the quotas of its origin. If they rejected it, it could never leave.
    fn exempt_quotas(&self, state: &State, target: &Channel) -> QuotaSet {
        if !self.header.is_returned {
            return QuotaSet::default();
        }

        let origin = self.header.died_in.as_ref().and_then(|name| state.channel(Kind::Queue, name));
        origin.unwrap_or(target).quotas()
    }

    /// Returns what the copies add to the quotas that may reject them.
    fn growths<'a>(&'a self, state: &'a State, time: u64) -> impl Iterator<Item = Growth> + 'a {
        self.targets.iter().filter_map(move |target| match self.judge(state, target, time) {
            Verdict::Store(growth) => growth,
            Verdict::Duplicate | Verdict::Full | Verdict::Missing => None,
        })
    }
}

pub(super) fn run(
    state: &mut State,
    at: Reference,
    operation: Operation,
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    let route = Route::of(state, operation)?;
    if !state.quotas.is_empty() {
        state.quotas.check(&route.growths(state, context.time).collect::<Vec<Growth>>())?;
    }

    let is_full = |target: &Target| matches!(route.judge(state, target, context.time), Verdict::Full);
    if route.header.is_returned && route.targets.iter().any(is_full) {
        return Err(OperationError::QueueFull);
    }

    let mut stored = 0;
    let mut duplicates = 0;
    let mut full = 0;
    let mut unchanged = 0;
    for (index, target) in (0..).zip(&route.targets) {
        match route.judge(state, target, context.time) {
            Verdict::Store(_) => {
                state.store_admitted(at, target.queue, route.incoming(target), context)?;
                stored += 1;
                continue;
            }
            Verdict::Duplicate => duplicates += 1,
            Verdict::Full => full += 1,
            Verdict::Missing => {}
        }
        unchanged |= 1_u64.unbounded_shl(index);
    }

    Ok(Outcome::Routed { stored: stored + duplicates, duplicates, full, unchanged })
}

/// Checks that `members` are routes to different queues, and that none of them will be rejected.
pub(super) fn admit_all(state: &State, members: Vec<Operation>, time: u64) -> Result<(), OperationError> {
    let mut queues = BTreeSet::new();
    let mut earlier = Vec::new();

    for member in members {
        let route = Route::of(state, member)?;
        // What no quota rejects would take unchecked space from the members after it.
        let is_dead_letter = |target: &Target| target.options.as_ref().is_some_and(|options| options.death.is_some());
        if route.header.is_returned
            || route.targets.iter().any(|target| is_dead_letter(target) || !queues.insert(target.queue))
        {
            return Err(OperationError::Malformed);
        }

        let growths: Vec<Growth> = route.growths(state, time).collect();
        state.quotas.check_after(&earlier, &growths)?;
        earlier.extend(growths);
    }
    Ok(())
}
