//! Counts the queue messages that were dropped without being processed, by queue and reason, for metrics and the log.
//!
//! A node counts only while it is the leader. The cluster therefore counts each message once, and a log replay at
//! start-up does not count it again. Clients choose the queue names, so the number of queues that are counted by name
//! is limited.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use kubemq_broker::DropReason;
use kubemq_status::traffic::{MAX_CHANNELS, OTHERS, queue_label};

/// The maximum number of queues that one log line names.
const MAX_NAMED_QUEUES: usize = 10;

/// The numbers of messages that were dropped while this node was the leader, by queue and reason.
#[derive(Default)]
pub(super) struct Drops {
    is_leader: bool,
    queues: BTreeMap<Arc<str>, [Count; DropReason::ALL.len()]>,
}

/// The drops of one queue for one reason.
#[derive(Clone, Copy, Default)]
struct Count {
    messages: u64,
    /// How many of them have been logged.
    reported: u64,
}

impl Drops {
    /// Records whether this node is the leader.
    pub(super) fn set_leader(&mut self, is_leader: bool) {
        self.is_leader = is_leader;
    }

    pub(super) fn add(&mut self, queue: &Arc<str>, reason: DropReason, messages: u64) {
        if !self.is_leader {
            return;
        }

        let label = queue_label(queue);
        let has_name = self.queues.len() < MAX_CHANNELS || self.queues.contains_key(label);
        let name = match label {
            _ if !has_name => OTHERS.into(),
            _ if label == &**queue => Arc::clone(queue),
            shared => shared.into(),
        };
        self.queues.entry(name).or_default()[reason_index(reason)].messages += messages;
    }

    /// Returns all counts, by queue and reason.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, DropReason, u64)> {
        let all = self.queues.iter().flat_map(|(queue, counts)| {
            DropReason::ALL.map(|reason| (&**queue, reason, counts[reason_index(reason)].messages))
        });
        all.filter(|(_, _, messages)| *messages > 0)
    }

    /// Returns how many messages were dropped for `reason` since the last call, and a summary by queue. Marks them as
    /// logged.
    pub(super) fn take_unreported(&mut self, reason: DropReason) -> Option<(u64, String)> {
        let mut all = 0;
        let mut unnamed = 0_u64;
        let mut named = String::new();

        let counts = self.queues.iter_mut().map(|(queue, counts)| (queue, &mut counts[reason_index(reason)]));
        for (number, (queue, count)) in counts.filter(|(_, count)| count.reported < count.messages).enumerate() {
            let new = count.messages - count.reported;
            count.reported = count.messages;
            all += new;
            if number < MAX_NAMED_QUEUES {
                let comma = if number == 0 { "" } else { ", " };
                // Writing to a `String` cannot fail.
                write!(named, "{comma}{queue}: {new}").ok();
            } else {
                unnamed += 1;
            }
        }

        if unnamed > 0 {
            write!(named, " and {unnamed} others").ok();
        }
        (all > 0).then_some((all, named))
    }
}

fn reason_index(reason: DropReason) -> usize {
    reason as usize - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_counts_by_queue_and_reports_each_drop_once() {
        let mut drops = Drops::default();
        drops.add(&"before".into(), DropReason::Expired, 1);
        drops.set_leader(true);
        for number in 0..MAX_CHANNELS + 5 {
            drops.add(&format!("{number:04}").into(), DropReason::Expired, 2);
        }
        drops.add(&"0001".into(), DropReason::ReceiveLimit, 7);
        assert_eq!(drops.iter().count(), MAX_CHANNELS + 2, "the named queues, the overflow entry and a second reason");
        let others: Vec<_> = drops.iter().filter(|(queue, ..)| *queue == OTHERS).collect();
        assert_eq!(others, [(OTHERS, DropReason::Expired, 10)]);

        let (messages, queues) = drops.take_unreported(DropReason::Expired).unwrap();
        assert_eq!(messages, 2 * (MAX_CHANNELS as u64 + 5));
        assert!(queues.starts_with("0000: 2, 0001: 2, ") && queues.ends_with(" and 991 others"), "{queues}");
        assert_eq!(drops.take_unreported(DropReason::Expired), None);
        drops.add(&"0007".into(), DropReason::Expired, 1);
        assert_eq!(drops.take_unreported(DropReason::Expired), Some((1, "0007: 1".to_owned())));
        assert_eq!(drops.take_unreported(DropReason::ReceiveLimit), Some((7, "0001: 7".to_owned())));
        assert_eq!(drops.take_unreported(DropReason::Deleted), None);
    }
}
