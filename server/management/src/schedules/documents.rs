//! What the catalog holds about schedules.

use kubemq_broker::{Documents, Name, Operation, OperationError, Step};
use kubemq_formats::document::{UnreadableDocument, decode};
use serde::{Deserialize, Serialize};

use super::sent::SentTicks;
use super::{SCHEDULES, Schedule};
use crate::hold;

/// The prefix of the definitions that were made through the API.
pub(super) const DEFINITIONS: &str = "schedules/";
/// The prefix of the documents that exist while a schedule is paused.
pub(super) const PAUSES: &str = "schedule-pauses/";
/// The prefix of the [`Progress`] documents.
pub(super) const PROGRESS: &str = "schedule-progress/";

/// A progress document is padded to this size, which is more than it needs without an error. So it never grows with a
/// tick, and a full catalog cannot reject it after the tick's message was stored.
const PADDED_PROGRESS_BYTES: usize = 768;

/// How far a schedule has come. Only the leader writes it. Times are seconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Progress {
    /// The checksum of the timing that has been running since `last_due`, or `None` during a pause.
    pub(super) timing: Option<u32>,
    /// No tick at or before this time is sent. It goes back only if the clock was set far back.
    pub(super) last_due: i64,
    /// When the last tick that was sent was due.
    pub(super) last_tick: Option<i64>,
    /// Why the latest tick was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    /// The ticks that are never sent again.
    #[serde(default)]
    pub(super) sent: SentTicks,
    /// Whether the leader's clock is behind ticks that were sent, and has to pass them first.
    #[serde(default)]
    pub(super) is_clock_behind: bool,
    /// The last time that `last_due` went back.
    #[serde(default)]
    pub(super) rewind: Option<Rewind>,
}

/// A schedule was far ahead of the leader's clock, and continued from the present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rewind {
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Progress {
    pub(super) fn read(documents: &Documents, name: &str) -> Result<Option<Self>, UnreadableDocument> {
        decode(documents, &format!("{PROGRESS}{name}"))
    }

    /// Returns whether the ticks since `last_due` count: the schedule was neither paused nor given another timing.
    pub(super) fn is_running(&self, schedule: &Schedule) -> bool {
        self.timing == Some(schedule.timing_checksum())
    }

    /// Returns whether the stored document has the space for any later tick. One from version 0.3.0 does not.
    pub(super) fn is_padded(documents: &Documents, name: &str) -> bool {
        documents.get(&format!("{PROGRESS}{name}")).is_some_and(|it| it.value.len() >= PADDED_PROGRESS_BYTES)
    }

    /// Returns the tick that is to be sent now, if there is one.
    pub(super) fn overdue(&self, schedule: &Schedule, now: i64) -> Option<i64> {
        schedule.timing().latest(self.last_due, now).filter(|due| !self.sent.contains(*due))
    }

    /// Returns the first tick after `now` that will be sent.
    pub(super) fn upcoming(&self, schedule: &Schedule, now: i64) -> Option<i64> {
        self.sent.next_unsent(schedule.timing(), self.last_due.max(now))
    }

    pub(super) fn save(&self, name: &str) -> Result<Step, OperationError> {
        let mut json = serde_json::to_vec(self).map_err(|_| OperationError::Malformed)?;
        json.resize(json.len().max(PADDED_PROGRESS_BYTES), b' ');
        let name = Name::new(&format!("{PROGRESS}{name}")).map_err(|_| OperationError::Name)?;
        Ok(Step::Run(Operation::Put { name, revision: None, value: json.into() }))
    }
}

pub(super) fn is_paused(documents: &Documents, schedule: &Schedule) -> bool {
    schedule.spec().paused || SCHEDULES.is_paused(documents, schedule.name())
}

/// Returns the chain that runs `steps` only if all of a schedule's documents are still as in `documents`, and the
/// cluster is not on hold.
pub(super) fn guarded(documents: &Documents, name: &str, steps: Vec<Step>) -> Result<Operation, OperationError> {
    let guards = [DEFINITIONS, PAUSES, PROGRESS].into_iter().map(|prefix| {
        let name = Name::new(&format!("{prefix}{name}")).map_err(|_| OperationError::Name)?;
        Ok(Step::Revision { revision: documents.revision(name.as_str()), name })
    });
    let steps = guards.chain([hold::guard()]).chain(steps.into_iter().map(Ok));
    Ok(Operation::Chain { steps: steps.collect::<Result<_, OperationError>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_does_not_grow_with_a_tick() {
        // Times and offsets come from 64 bits of nanoseconds.
        let time = -(u64::MAX / 1_000_000_000).cast_signed();
        let largest = Progress {
            timing: Some(u32::MAX),
            last_due: time,
            last_tick: Some(time),
            error: None,
            sent: SentTicks::largest(time),
            is_clock_behind: false,
            rewind: Some(Rewind { from: time, to: time }),
        };
        assert!(serde_json::to_vec(&largest).unwrap().len() <= PADDED_PROGRESS_BYTES);
    }
}
