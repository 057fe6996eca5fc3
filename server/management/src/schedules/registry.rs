//! Schedules as [definitions](crate::definitions), and those that are in force on this node.
//!
//! The leader's file counts. A summary has the checksum of each schedule by name, so that differences are reported and
//! a leader with an outdated file does not remove the progress of a schedule that it lacks.

use std::collections::BTreeMap;

use kubemq_broker::Documents;
use kubemq_formats::document::{UnreadableDocument, decode_with};
use serde_json::{Value, json};

use super::documents::{DEFINITIONS, PAUSES, PROGRESS, Progress};
use super::{MAX_SCHEDULES, Schedule, Schedules};
use crate::definitions::Kind;

/// A document is a [`ScheduleSpec`](super::ScheduleSpec).
pub const SCHEDULES: Kind = Kind {
    noun: "schedule",
    prefix: DEFINITIONS,
    pauses: Some(PAUSES),
    progress: Some(PROGRESS),
    feature: None,
    max_stored: MAX_SCHEDULES,
    advice_at_limit: "define this one in a file",
    read_summary: |summary| serde_json::from_value(summary).ok(),
    // The message stays out of the trail.
    audit: |event, spec| {
        ["cron", "zone", "paused", "kind", "channel"].into_iter().fold(event, |event, key| event.with(key, &spec[key]))
    },
};

/// The documents as last parsed, by name, with their revisions. `None` if this version cannot read one.
pub(super) type Parsed = BTreeMap<String, (u64, Option<Schedule>)>;

pub(super) fn summarize(file: &[Schedule]) -> Value {
    json!(BTreeMap::from_iter(file.iter().map(|schedule| (schedule.name(), schedule.checksum()))))
}

impl Schedules {
    /// Returns the schedules that are in force on this node, by name. One in its file shadows one in the catalog.
    pub(super) fn in_force(&self, documents: &Documents) -> BTreeMap<String, Schedule> {
        let mut all = BTreeMap::new();
        let mut parsed = self.parsed.lock();
        let mut known = std::mem::take(&mut *parsed);
        for (name, document) in documents.list(DEFINITIONS) {
            let unchanged = known.remove(name).filter(|(revision, _)| *revision == document.revision);
            let schedule = unchanged.map_or_else(|| read(documents, name).ok().flatten(), |(_, schedule)| schedule);
            all.extend(schedule.clone().map(|schedule| (name.to_owned(), schedule)));
            parsed.insert(name.to_owned(), (document.revision, schedule));
        }
        all.extend(self.file.borrow().iter().map(|schedule| (schedule.name().to_owned(), schedule.clone())));
        all
    }
}

fn read(documents: &Documents, name: &str) -> Result<Option<Schedule>, UnreadableDocument> {
    decode_with(documents, &SCHEDULES.key(name), |spec| Schedule::new(name, spec))
}

/// Checks a document, if it is a schedule or its progress.
pub(crate) fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    if let Some(schedule) = name.strip_prefix(DEFINITIONS) {
        return read(documents, schedule).map(drop);
    }
    name.strip_prefix(PROGRESS).map_or(Ok(()), |schedule| Progress::read(documents, schedule).map(drop))
}
