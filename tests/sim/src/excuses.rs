//! The exceptions to the delivery guarantees that the model accepts, and how often a run needed each.
//!
//! Any other duplicate, reordering, loss or late expiration fails the run. The guarantees and their exceptions are in
//! `deploy/manual/cluster.md` and `deploy/manual/patterns.md`.

use std::collections::BTreeMap;
use std::fmt;

/// A reason to accept something that would otherwise violate a guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A new leader delivered a message that a client holds at a node which was partitioned from that leader, or
    /// stalled, when it took over.
    DuplicateAtFailover,
    /// As [`Self::DuplicateAtFailover`], but the node was reconnecting after packet loss had reset a connection.
    DuplicateAtFailoverAfterReset,
    /// The leader delivered a message that a client holds at a node whose link broke and stayed down.
    DuplicateAfterLinkLoss,
    /// A settlement had no effect, or the message moved while a client held it: another consumer settled it first.
    FirstSettlementWins,
    /// A message was delivered once beyond its receive limit: two consumers held it and both connections broke.
    ReceiveLimitExceeded,
    /// A message came again under the same sequence with a higher receive count: its consumer's connection broke, or
    /// consumers closed on it more than three times.
    CountRaisedByBrokenConnection,
    /// A first delivery came late: the message was on its way to a consumer whose node died, stalled or was
    /// partitioned.
    OvertakenDuringOutage,
    /// As [`Self::OvertakenDuringOutage`], but packet loss had reset a connection of that node.
    OvertakenAfterReset,
    /// A first delivery came late: a consumer at a follower left during a poll, and the leader served the next consumer
    /// before it learned of that.
    OvertakenAfterCanceledPoll,
    /// A node delivered messages under a leader that had been replaced while they were on their way.
    DeposedLeader,
    /// A message expired between the request and the response.
    ExpiredDuringPoll,
    /// A follower delivered a message that had expired by less than its clock may lag behind the leader's.
    ExpiredAtLaggingFollower,
    /// An expiration was not checked: the offset to the wall clock changed between the request and the response.
    ExpiryUncheckedAfterClockStep,
    /// A delay ended early: all machines restarted, and the wall clock that measured their downtime was off.
    EarlyAfterColdStart,
    /// An auto-acknowledged message was delivered twice: its node lost the leader between the request and the response.
    AutoAckDuplicateAtFailover,
    /// The expiration of an auto-acknowledged message was not checked, for the same reason.
    AutoAckExpiryUnchecked,
    /// An auto-acknowledged message was lost with the connection that its response was meant for.
    AutoAckResponseLost,
    /// A subscriber received a stored event again, in a later subscription: the event was in the last second before its
    /// connection broke or its node died, or its node could not save the offset in time.
    EventRedeliveredAfterResubscribe,
    /// A consumer group received a stored event again: its first member had left, or for one of the next three reasons.
    EventRedeliveredToGroup,
    /// A stored event went to a second member of a group: the node of the first was partitioned or stalled.
    GroupDuplicateDuringOutage,
    /// As [`Self::GroupDuplicateDuringOutage`], but packet loss had reset a connection of that node.
    GroupDuplicateAfterReset,
    /// A stored event went to a group again: its first member stopped reading for a second, before the group's
    /// offset had to cover the event.
    GroupDuplicateAfterPause,
    /// A full queue dropped a message that a client holds at a node which was partitioned or stalled.
    DroppedWhileCutOff,
    /// A dropped message was not matched with a count: it was dropped around a leader change.
    DropUncheckedAtFailover,
    /// A lower priority came first: the leader could not reach a node, for which it may have kept the higher one.
    PriorityOvertakenDuringOutage,
    /// A receive failed: its node's copy of a message was corrupt, and another node was unreachable.
    UnreadableDuringOutage,
    /// A delivery exceeded a limit on messages in flight: the leader could not count one that a worker holds, without a
    /// lease, at a node which was partitioned or stalled.
    UncountedWhileCutOff,
}

impl Excuse {
    const ALL: [Self; 27] = [
        Self::DuplicateAtFailover,
        Self::DuplicateAtFailoverAfterReset,
        Self::DuplicateAfterLinkLoss,
        Self::FirstSettlementWins,
        Self::ReceiveLimitExceeded,
        Self::CountRaisedByBrokenConnection,
        Self::OvertakenDuringOutage,
        Self::OvertakenAfterReset,
        Self::OvertakenAfterCanceledPoll,
        Self::DeposedLeader,
        Self::ExpiredDuringPoll,
        Self::ExpiredAtLaggingFollower,
        Self::ExpiryUncheckedAfterClockStep,
        Self::EarlyAfterColdStart,
        Self::AutoAckDuplicateAtFailover,
        Self::AutoAckExpiryUnchecked,
        Self::AutoAckResponseLost,
        Self::EventRedeliveredAfterResubscribe,
        Self::EventRedeliveredToGroup,
        Self::GroupDuplicateDuringOutage,
        Self::GroupDuplicateAfterReset,
        Self::GroupDuplicateAfterPause,
        Self::DroppedWhileCutOff,
        Self::DropUncheckedAtFailover,
        Self::PriorityOvertakenDuringOutage,
        Self::UnreadableDuringOutage,
        Self::UncountedWhileCutOff,
    ];

    /// Returns how often all fixed seeds together may use this excuse. Every change to the code shifts their schedules,
    /// so a ceiling is a few times the usual count: it catches an exception that has become the rule.
    fn ceiling(self) -> u64 {
        match self {
            Self::EventRedeliveredAfterResubscribe | Self::EventRedeliveredToGroup => 30_000,
            Self::CountRaisedByBrokenConnection | Self::GroupDuplicateDuringOutage => 4_500,
            // One fault affects a whole batch of events.
            Self::GroupDuplicateAfterReset | Self::GroupDuplicateAfterPause => 600,
            Self::DuplicateAtFailover
            | Self::ExpiredDuringPoll
            | Self::ExpiryUncheckedAfterClockStep
            | Self::AutoAckExpiryUnchecked => 350,
            Self::DuplicateAfterLinkLoss
            | Self::FirstSettlementWins
            | Self::OvertakenDuringOutage
            | Self::AutoAckResponseLost
            | Self::UncountedWhileCutOff
            | Self::EarlyAfterColdStart => 150,
            // These are rarely used at all.
            Self::DuplicateAtFailoverAfterReset
            | Self::ReceiveLimitExceeded
            | Self::OvertakenAfterReset
            | Self::OvertakenAfterCanceledPoll
            | Self::DeposedLeader
            | Self::ExpiredAtLaggingFollower
            | Self::AutoAckDuplicateAtFailover
            | Self::DroppedWhileCutOff
            | Self::DropUncheckedAtFailover
            | Self::PriorityOvertakenDuringOutage
            | Self::UnreadableDuringOutage => 40,
        }
    }
}

/// How often each excuse was used. Displays one line per excuse, unused ones included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Excuses(BTreeMap<Excuse, u64>);

impl Excuses {
    /// Counts one use.
    pub fn record(&mut self, excuse: Excuse) {
        *self.0.entry(excuse).or_default() += 1;
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        for (excuse, count) in &other.0 {
            *self.0.entry(*excuse).or_default() += count;
        }
    }

    /// Describes each excuse that was used more often than the fixed seeds may use it.
    #[must_use]
    pub fn above_ceilings(&self) -> Vec<String> {
        let excessive = self.0.iter().filter(|(excuse, count)| **count > excuse.ceiling());
        excessive
            .map(|(excuse, count)| format!("{excuse:?} was used {count} times; its ceiling is {}", excuse.ceiling()))
            .collect()
    }

    /// Returns how often `excuse` was used.
    #[must_use]
    pub fn count(&self, excuse: Excuse) -> u64 {
        self.0.get(&excuse).copied().unwrap_or(0)
    }
}

impl fmt::Display for Excuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("excuses used:")?;
        Excuse::ALL.into_iter().try_for_each(|excuse| write!(f, "\n{:>9}  {excuse:?}", self.count(excuse)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_use_above_a_ceiling_is_reported() {
        let mut excuses = Excuses::default();
        (0..Excuse::DeposedLeader.ceiling()).for_each(|_| excuses.record(Excuse::DeposedLeader));
        assert!(excuses.above_ceilings().is_empty());

        excuses.record(Excuse::DeposedLeader);
        assert!(excuses.above_ceilings()[0].starts_with("DeposedLeader"));
    }
}
