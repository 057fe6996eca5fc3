//! Which members are at work, by the word of their leader: they share what is to run on one node alone.
//!
//! Each member asks the leader again and again. One that gets no answer stops after a while, and one that does not ask is taken
//! off the list after a longer one: so it has stopped before others have what it had.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// How often a member asks.
pub const EVERY: Duration = Duration::from_secs(1);
/// How long an answer holds.
pub const HOLDS: Duration = Duration::from_millis(2500);
/// After how long without a question a member is taken off the list: so much longer that it has stopped by then.
const SILENT: Duration = Duration::from_secs(4);
/// How long the first leader waits for members to ask, so that none gets what is soon another one's.
const FIRST: Duration = Duration::from_secs(2);

/// Who is at work, as this node knows it.
#[derive(Default)]
pub(super) struct Roster(Mutex<RosterState>);

#[derive(Default)]
struct RosterState {
    /// What the last leader said.
    heard: BTreeSet<u64>,
    /// The term in which this node leads, and since when it has counted who asks.
    leads: Option<(u64, Instant)>,
    /// When each member asked last.
    asked: BTreeMap<u64, Instant>,
}

impl Roster {
    /// Notes what the leader said.
    pub(super) fn hear(&self, all: BTreeSet<u64>) {
        self.0.lock().heard = all;
    }

    /// A member asks this node, which leads in `term`. Returns all that are at work; nothing as long as that is not known.
    pub(super) fn ask(&self, member: u64, term: u64, now: Instant) -> Option<BTreeSet<u64>> {
        let mut inner = self.0.lock();
        let began = match inner.leads {
            Some((led, began)) if led == term => began,
            _ => {
                inner.leads = Some((term, now));
                // Whoever was at work under the last leader goes on, and has the time to ask this one.
                inner.asked = inner.heard.iter().map(|member| (*member, now)).collect();
                now
            }
        };
        inner.asked.insert(member, now);
        inner.asked.retain(|_, asked| now.since(*asked) < SILENT);
        let is_known = !inner.heard.is_empty() || now.since(began) >= FIRST;
        is_known.then(|| inner.asked.keys().copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_does_not_ask_is_taken_off_once_he_has_stopped() {
        let roster = Roster::default();
        let at = |milliseconds: u64| Instant::from_nanos(milliseconds * 1_000_000);
        assert_eq!(roster.ask(1, 7, at(0)), None, "others may be about to ask");
        assert_eq!(roster.ask(2, 7, at(500)), None);
        let both = roster.ask(1, 7, at(2000)).unwrap();
        assert_eq!(both, [1, 2].into());
        roster.hear(both);
        assert_eq!(roster.ask(1, 7, at(500 + 2500)), Some([1, 2].into()), "he works as long as his answer holds");
        assert_eq!(roster.ask(1, 7, at(500 + 4000)), Some([1].into()));
    }

    #[test]
    fn a_new_leader_goes_on_with_those_who_were_at_work() {
        let roster = Roster::default();
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        roster.hear([1, 2, 3].into());
        assert_eq!(roster.ask(2, 8, at(100)), Some([1, 2, 3].into()));
        assert_eq!(roster.ask(3, 8, at(103)), Some([1, 2, 3].into()));
        assert_eq!(roster.ask(3, 8, at(104)), Some([3].into()), "the others are gone");
    }
}
