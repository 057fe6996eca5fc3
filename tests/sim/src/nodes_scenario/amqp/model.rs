//! What the clients have seen, and what may follow from it.

use std::collections::{BTreeMap, BTreeSet};

/// A message: the number of its publisher's channel, and its position among the publishes there.
pub(super) type Id = (usize, usize);

/// Returns a body that starts with the id, and has some padding.
pub(super) fn body((channel, position): Id, padding: usize) -> String {
    format!("{channel} {position} {}", "x".repeat(padding))
}

pub(super) fn id_of(body: &str) -> Result<Id, String> {
    let mut numbers = body.split(' ').map_while(|number| number.parse().ok());

    numbers.next().zip(numbers.next()).ok_or_else(|| format!("nobody has published {body:?}"))
}

/// What has happened to a message in the queue that consumers share. Times are those of [`Model::tick`].
#[derive(Default)]
struct Fate {
    first_seen_at: Option<u64>,
    was_unmarked: bool,
    was_acknowledged: bool,
    was_rejected: bool,
    ack_committed_at: Option<u64>,
}

/// What the queues hold in the end.
pub(super) struct Contents {
    pub copies: [Vec<Id>; 2],
    pub work: Vec<Id>,
    pub failed: [Vec<Id>; 2],
}

/// Counters for the report.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub blocked: u64,
    pub redelivered: u64,
    pub exclusive_queues: u64,
}

#[derive(Default)]
pub(super) struct Model {
    /// For each publisher's channel, how many of its messages are confirmed.
    confirmed: Vec<usize>,
    fates: BTreeMap<Id, Fate>,
    ticks: u64,
    pub stats: Stats,
}

impl Model {
    /// Returns a time that is later than all before.
    pub(super) fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    pub(super) fn add_channel(&mut self) -> usize {
        self.confirmed.push(0);
        self.confirmed.len() - 1
    }

    pub(super) fn confirm(&mut self, channel: usize, count: usize) {
        self.confirmed[channel] = self.confirmed[channel].max(count);
    }

    /// Checks a delivery. It may have been on its way for long, so only what came before its consumer is known to precede it.
    pub(super) fn deliver(&mut self, id: Id, is_marked: bool, consuming_since: u64) -> Result<(), String> {
        let now = self.tick();
        self.stats.redelivered += u64::from(is_marked);
        let fate = self.fates.entry(id).or_default();

        if fate.ack_committed_at.is_some_and(|time| time < consuming_since) {
            return Err(format!("{id:?} is delivered after its ack was committed"));
        }

        let first_seen_at = *fate.first_seen_at.get_or_insert(now);
        if !is_marked && (fate.was_unmarked || first_seen_at < consuming_since) {
            return Err(format!("{id:?} was delivered before, and is not marked as redelivered"));
        }
        fate.was_unmarked |= !is_marked;
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, id: Id) {
        self.fates.entry(id).or_default().was_acknowledged = true;
    }

    pub(super) fn reject(&mut self, id: Id) {
        self.fates.entry(id).or_default().was_rejected = true;
    }

    /// Records that a response has followed these acks.
    pub(super) fn commit_acks(&mut self, ids: Vec<Id>) {
        let now = self.tick();

        for id in ids {
            self.fates.entry(id).or_default().ack_committed_at.get_or_insert(now);
        }
    }

    pub(super) fn check_contents(&self, contents: &Contents) -> Result<(), String> {
        for copy in &contents.copies {
            self.check_copy(copy)?;
        }
        let stored = same_messages(&contents.copies)?;
        let failed = same_messages(&contents.failed)?;

        let mut remaining = BTreeSet::new();
        for id in contents.work.iter().chain(&failed) {
            if !remaining.insert(id) {
                return Err(format!("{id:?} is in two places"));
            }
            if !stored.contains(id) {
                return Err(format!("{id:?} has reached only some of its queues"));
            }
        }

        let has = |id: &Id, has_happened: fn(&Fate) -> bool| self.fates.get(id).is_some_and(has_happened);
        if let Some(id) = stored.iter().find(|id| !remaining.contains(id) && !has(id, |fate| fate.was_acknowledged)) {
            return Err(format!("{id:?} was never acknowledged, and is in no queue"));
        }
        if let Some(id) = failed.iter().find(|id| !has(id, |fate| fate.was_rejected)) {
            return Err(format!("{id:?} was never rejected, and is a dead letter"));
        }
        Ok(())
    }

    /// Checks that a queue has a prefix of each channel's messages, with all that were confirmed.
    fn check_copy(&self, copy: &[Id]) -> Result<(), String> {
        let mut counts = vec![0; self.confirmed.len()];
        for (channel, position) in copy {
            let next = counts.get_mut(*channel).filter(|next| *next == position);
            *next.ok_or_else(|| format!("{:?} is stored twice or out of order", (channel, position)))? += 1;
        }

        match counts.iter().enumerate().find(|(channel, count)| **count < self.confirmed[*channel]) {
            Some(id) => Err(format!("{id:?} was confirmed, and is lost")),
            None => Ok(()),
        }
    }
}

/// Returns the messages of two queues that must have the same ones, each once.
fn same_messages(queues: &[Vec<Id>; 2]) -> Result<BTreeSet<Id>, String> {
    let mut sets = [BTreeSet::new(), BTreeSet::new()];
    for (queue, set) in queues.iter().zip(&mut sets) {
        if let Some(id) = queue.iter().find(|id| !set.insert(**id)) {
            return Err(format!("{id:?} is twice in one queue"));
        }
    }

    let [first, second] = sets;
    match first.symmetric_difference(&second).next().copied() {
        Some(id) => Err(format!("{id:?} has reached only some of its queues")),
        None => Ok(first),
    }
}
