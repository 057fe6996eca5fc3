//! Drops or forwards the messages that the dispatcher withholds in declared queues, because they have expired or must
//! make way. The removals of all queues share a commit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Cause, DropReason, Kind, MoveMode, Operation, Outcome};
use kubemq_policy::rules::RuleSet;
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::{DueRemovals, Removal};

use super::expiry::move_operations;
use super::remover::Remover;
use crate::shared_rules::expiry_queue_under;

/// The backoff after messages could not be removed.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum sleep while a message is to expire. A sleep does not advance while the machine is suspended, but cluster
/// time does.
const MAX_SLEEP: Duration = Duration::from_secs(1);

impl Remover {
    /// Removes withheld messages whenever this node leads and the cluster is not on hold, until the node stops.
    pub(crate) async fn remove_withheld(self) {
        let queues = self.shared_state.queues();
        loop {
            self.catalog.wait_until_active_leader().await;
            let earlier = queues.start_removing();

            while !self.catalog.is_on_hold()
                && let Some(DueRemovals { removals, next }) = queues.take_removals(self.time.now().0)
            {
                if !removals.is_empty() {
                    if self.remove(&removals).await != Ok(true) {
                        self.clock.sleep(RETRY_BACKOFF).await;
                    }
                    removals.iter().for_each(|removal| queues.end_removal(removal));
                    continue;
                }

                match next.map(|next| Duration::from_nanos(next.saturating_sub(self.time.now().0))) {
                    None => earlier.notified().await,
                    Some(Duration::ZERO) => tokio::task::yield_now().await,
                    Some(wait) => _ = self.clock.timeout(wait.min(MAX_SLEEP), earlier.notified()).await,
                }
            }
            queues.stop_removing();
        }
    }

    /// Drops or moves messages that are withheld from consumers. Returns whether that succeeded for all.
    pub(super) async fn remove(&self, removals: &[Removal]) -> Result<bool, Unavailable> {
        let members = self.members.current();

        let mut operations = Vec::new();
        let mut is_complete = true;
        for removal in removals {
            match self.removal_operations(removal, &members).await {
                Some(more) => operations.extend(more),
                None => is_complete = false,
            }
        }

        let outcomes = self.proposer.propose(operations).await.inspect_err(|error| {
            tracing::debug!(%error, "could not remove expired or overflowing messages; will retry");
        })?;
        Ok(is_complete && !outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))))
    }

    /// Returns the operations of a removal, or `None` if it must wait.
    async fn removal_operations(&self, removal: &Removal, members: &[Arc<RuleSet>]) -> Option<Vec<Bytes>> {
        let Removal { channel, cause, ref sequences } = *removal;
        let queue = self.shared_state.read(|state| state.channel_by_id(channel).map(|it| Arc::clone(it.name())));
        let Some(queue) = queue else { return Some(Vec::new()) };

        let (to, mode, reason) = if cause == Cause::Expired {
            // An unreadable rule may keep expired messages as dead letters.
            members.iter().try_for_each(|rules| rules.check(Kind::Queue, &queue)).ok()?;
            (expiry_queue_under(members, &queue), MoveMode::Expired, DropReason::Expired)
        } else {
            let to = self.rules.resolve(Kind::Queue, &queue).and_then(|settings| settings.forward_queue(&queue));
            (to, MoveMode::DeadLetter, DropReason::Overflow)
        };

        let Some(to) = to else {
            let drop = |sequences| Operation::Drop { channel, sequences, reason }.to_bytes();
            return Some(sequences.clone().split().into_iter().map(drop).collect());
        };

        // Dead letters stay in memory.
        if !self.shared_state.read(|state| self.index_memory.can_add_copies(state, &to)) {
            return None;
        }

        let mut items = Vec::new();
        for sequence in sequences.iter() {
            let message = self.messages.index().message(channel, sequence).await.ok()?;
            items.extend(message.map(|message| message.to_dead_letter(cause)));
        }
        Some(move_operations(channel, &to, mode, &items))
    }
}
