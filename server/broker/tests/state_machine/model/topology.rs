//! The model of documents and routes. A route is a publish to each of its queues, after one check of the quotas.

use bytes::Bytes;
use kubemq_broker::{
    Arrival, Cause, Effect, Feature, Kind, Name, Operation, OperationError, Outcome, QuotaExceeded, QuotaLimit,
    RouteHeader, Target,
};

use super::quotas::covers;
use super::{Model, ModelCopy};

/// Returns whether an arrival needs the level of routes.
pub(super) fn is_new(arrival: Arrival) -> bool {
    arrival.order().priority() > 9
        || arrival.death().is_some_and(|it| matches!(it.cause, Cause::Rejected | Cause::Overflow))
}

fn is_dead_letter(target: &Target) -> bool {
    target.options.as_ref().is_some_and(|options| options.death.is_some())
}

impl Model {
    pub(super) fn put_documents(&mut self, kind: Kind, name: &Name, documents: &[(Bytes, Bytes)]) -> Outcome {
        let Some(id) = self.find(kind, name.as_str()) else { return Outcome::Rejected(OperationError::Conflict) };
        if documents.iter().any(|(name, value)| name.len() > 1024 || value.len() > 4096) {
            return Outcome::Rejected(OperationError::CatalogFull);
        }

        let own = &mut self.channel(id).documents;
        let was_empty = own.is_empty();
        for (name, value) in documents {
            own.retain(|(other, _)| other != name);
            own.extend((!value.is_empty()).then(|| (name.clone(), value.clone())));
        }

        let is_declaration = own.is_empty() != was_empty;
        self.changes.documents.push(Effect::DocumentsChanged { channel: id });
        self.changes.documents.extend(is_declaration.then_some(Effect::DeclarationsChanged));
        Outcome::Recorded
    }

    /// Runs a publish or a route.
    pub(super) fn send(&mut self, at: (u64, u16), operation: &Operation) -> Result<Outcome, OperationError> {
        let Operation::Route { header, targets, message } = operation else { return self.publish(at, operation) };
        self.require(Feature::Topology.level())?;

        let targets = targets.clone().decode()?;
        let has_due_time = targets.iter().any(|target| target.options.as_ref().is_some_and(|it| it.due_at.is_some()));
        if targets.len() > 1 && (header.delay_ms > 0 || has_due_time) {
            return Err(OperationError::Malformed);
        }

        let mut routed = Self { quotas: Default::default(), ..self.clone() };
        let results: Vec<_> = targets.iter().map(|target| routed.copy_to(at, header, target, message)).collect();
        let origin =
            self.channels.iter().find(|it| it.kind == Kind::Queue && Some(&*it.name) == header.died_in.as_deref());
        if !header.is_returned {
            self.check_copies(&routed, &targets, None)?;
        } else if let Some(origin) = origin {
            self.check_copies(&routed, &targets, Some(&origin.name))?;
        }

        let is_full = |outcome: &Outcome| {
            matches!(outcome, Outcome::Rejected(OperationError::QueueFull | OperationError::KeyFull))
        };
        if header.is_returned && results.iter().flatten().any(is_full) {
            return Err(OperationError::QueueFull);
        }
        *self = Self { quotas: self.quotas.clone(), ..routed };

        let count =
            |is_counted: fn(&Outcome) -> bool| results.iter().flatten().filter(|it| is_counted(it)).count() as u16;
        let is_new =
            |result: &Option<Outcome>| matches!(result, Some(Outcome::Stored { .. } | Outcome::Scheduled { .. }));
        Ok(Outcome::Routed {
            stored: count(|outcome| !matches!(outcome, Outcome::Rejected(_))),
            duplicates: count(|outcome| matches!(outcome, Outcome::Duplicate { .. })),
            full: count(is_full),
            unchanged: (0..).zip(&results).filter(|(_, result)| !is_new(result)).map(|(index, _)| 1 << index).sum(),
        })
    }

    /// Returns `None` if the target is no queue.
    fn copy_to(&mut self, at: (u64, u16), header: &RouteHeader, target: &Target, message: &Bytes) -> Option<Outcome> {
        let queue = self.channels.iter().find(|channel| channel.id == target.queue && channel.kind == Kind::Queue)?;
        let publish = Operation::Publish {
            kind: Kind::Queue,
            channel: Name::new(&queue.name).unwrap(),
            delay_ms: header.delay_ms,
            expiration_ms: target.expiration_ms,
            options: target.options.clone(),
            message: message.clone(),
        };

        let outcome = self.publish(at, &publish).unwrap_or_else(Outcome::Rejected);
        if let Outcome::Stored { time, .. } = outcome {
            let copy = &mut self.last_message(target.queue).copy;
            if target.expiration_ms != header.expiration_ms {
                copy.get_or_insert(ModelCopy::fresh(time, target.expiration_ms));
            }
            if let Some((copy, died_in)) = copy.as_mut().filter(|_| is_dead_letter(target)).zip(header.died_in.as_ref())
            {
                copy.rerouted_from = Some(died_in.to_string());
                copy.has_expired = copy.death.is_some_and(|death| death.cause == Cause::Expired);
            }
        }
        Some(outcome)
    }

    /// Checks that the quotas have space for what the targets have gained in `routed`, except dead letters. Those of
    /// the queue `origin` need none.
    fn check_copies(&self, routed: &Self, targets: &[Target], origin: Option<&str>) -> Result<(), OperationError> {
        let size = |model: &Self, target: &Target| {
            let stored = model.channels.iter().filter(|it| it.id == target.queue).flat_map(|it| &it.messages);
            let delayed = model.timers.iter().filter(|timer| timer.channel == target.queue);
            stored.map(|message| message.size).chain(delayed.map(|timer| timer.size)).sum::<u64>()
        };

        for (quota, limits) in &self.quotas {
            if origin.is_some_and(|origin| covers(limits, Kind::Queue, origin)) {
                continue;
            }

            let is_covered = |id| self.channels.iter().any(|it| it.id == id && covers(limits, it.kind, &it.name));
            let counted = targets.iter().filter(|target| is_covered(target.queue) && !is_dead_letter(target));
            let bytes: u64 = counted.map(|target| size(routed, target).saturating_sub(size(self, target))).sum();

            if bytes > 0 && limits.max_bytes.is_some_and(|max| self.usage(limits).bytes + bytes > max) {
                return Err(QuotaExceeded { quota: *quota, limit: QuotaLimit::Bytes }.into());
            }
        }
        Ok(())
    }

    /// Tries the routes of an `AllOrNone` on a copy of the model.
    pub(super) fn try_routes(&self, members: &[&Operation]) -> Result<(), OperationError> {
        let mut trial = self.clone();
        let mut queues = Vec::new();

        for (part, member) in (0..).zip(members) {
            let Operation::Route { header, targets, .. } = member else { return Err(OperationError::Malformed) };
            let targets = targets.clone().decode()?;
            if header.is_returned
                || targets.iter().any(|target| is_dead_letter(target) || queues.contains(&target.queue))
            {
                return Err(OperationError::Malformed);
            }

            queues.extend(targets.iter().map(|target| target.queue));
            trial.send((0, part), member)?;
        }
        Ok(())
    }
}
