//! Ends delays early, at an operator's request.

use super::{ApplyContext, State};
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::timer::TimerRef;

impl State {
    /// Stores or cancels all of `timers`, or none of them.
    pub(crate) fn end_delays(
        &mut self,
        timers: &[TimerRef],
        cancels: bool,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::WorkControl)?;
        self.check_delayed(timers)?;
        if !cancels {
            return Ok(self.release(timers, u64::MAX, context));
        }
        let count = timers.iter().filter(|timer| self.cancel_timer(timer, context)).count();
        Ok(Outcome::Settled { count: count as u64 })
    }

    /// Checks that all of `timers` are still delayed.
    pub(super) fn check_delayed(&self, timers: &[TimerRef]) -> Result<(), OperationError> {
        // Without that data, the result would depend on which blocks this node has in memory.
        if timers.iter().any(|timer| timer.scheduled.is_none()) {
            return Err(OperationError::Malformed);
        }

        if timers.iter().all(|timer| self.timers.contains(timer)) { Ok(()) } else { Err(OperationError::Conflict) }
    }
}
