//! Settlements after which a message stays in its queue, and must therefore be released once they are committed.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, DropReason, MoveItem, Operation, Outcome, Sequences, State};
use kubemq_maintenance::move_operations;
use kubemq_replica::Submitted;
use kubemq_replica::links::Transport as _;
use kubemq_replica::links::wire::{AwaitEntry, Flush};
use kubemq_runtime::OnFailure;

use super::Settlements;
use crate::Error;

/// How long expired messages stay withheld after their move to a dead-letter queue was rejected. Without it, a waiting
/// poll would retry the move as fast as it can be committed.
const REJECTED_MOVE_BACKOFF: Duration = Duration::from_secs(1);

impl Settlements {
    /// Submits `failures`, each of which counts a failed delivery of its sequences, and then `others`. Releases those
    /// messages after their commit, and only then completes. With `awaits_leader` it also waits until a remote leader has
    /// them back, so that they are ready for the consumers of every node.
    ///
    /// If an operation is not confirmed, the outbox releases its messages under the next leader.
    pub(super) fn submit_failures(
        &self,
        channel: ChannelId,
        failures: Vec<(Operation, Sequences)>,
        others: Vec<Bytes>,
        awaits_leader: bool,
    ) -> Submitted {
        let proposer = &self.0.proposer;
        if failures.is_empty() {
            return proposer.submit(others);
        }

        let submit =
            |(failure, sequences): (Operation, Sequences)| (proposer.submit(vec![failure.to_bytes()]), sequences);
        let failures: Vec<(Submitted, Sequences)> = failures.into_iter().map(submit).collect();
        let others = proposer.submit(others);

        let service = self.clone();
        let (completion, submitted) = Submitted::pending();
        let release = async move {
            let mut results = Vec::new();
            for (failure, sequences) in failures {
                let result = failure.await;
                if result.is_ok() {
                    service.release_when_applied(channel, &sequences).await;
                }
                results.push(result);
            }
            if awaits_leader && let Some(link) = service.0.leadership.link_to_leader() {
                // If the link fails, the messages are released when this node next claims what it holds.
                link.call(Flush).await.ok();
            }

            results.push(others.await);
            completion.complete(results.into_iter().collect::<Result<Vec<Vec<Outcome>>, _>>().map(|all| all.concat()));
        };

        drop(self.0.runtime.tasks.spawn("release-failed", OnFailure::Log, release));
        submitted
    }

    /// Releases messages once the leader has applied as much as this node. A follower may apply an entry first, and the
    /// leader would then redeliver a message without knowing of its backoff.
    async fn release_when_applied(&self, channel: ChannelId, sequences: &Sequences) {
        if let Some(link) = self.0.leadership.link_to_leader() {
            // If the link fails, the leader waits for its own commit before it releases what was being settled here.
            link.call(AwaitEntry { entry: self.0.shared_state.read(State::entry) }).await.ok();
        }
        self.release(channel, sequences.iter());
    }

    /// Drops or dead-letters expired messages of `queue`. They are not delivered while that is pending. `are_held` tells
    /// whether they are reserved for the caller, or were only peeked at.
    pub(crate) fn remove_expired(
        &self,
        channel: ChannelId,
        queue: &str,
        expired: Vec<MoveItem>,
        are_held: bool,
    ) -> Option<Submitted> {
        if expired.is_empty() {
            return None;
        }

        let sequences: Sequences = expired.iter().map(|item| item.sequence).collect();
        self.mark_settling(channel, sequences.iter());

        let Some(to) = self.expiry_queue(queue) else {
            let pieces = sequences.split().into_iter();
            let drop = |sequences| Operation::Drop { channel, sequences, reason: DropReason::Expired }.to_bytes();
            return Some(self.0.proposer.propose(pieces.map(drop).collect()));
        };

        let moved = self.0.proposer.propose(move_operations(channel, &to, kubemq_broker::MoveMode::Expired, &expired));
        let service = self.clone();
        let (completion, submitted) = Submitted::pending();
        let release_if_rejected = async move {
            let result = moved.await;
            let is_rejected = result.as_deref().is_ok_and(|outcomes| Error::first_of(outcomes).is_some());
            completion.complete(result);
            if is_rejected && are_held {
                service.0.runtime.clock.sleep(REJECTED_MOVE_BACKOFF).await;
                service.release(channel, sequences.iter());
            }
        };

        drop(self.0.runtime.tasks.spawn("dead-letter-expired", OnFailure::Log, release_if_rejected));
        Some(submitted)
    }
}
