//! Removes expired messages in the background. In a queue without consumers they would otherwise use disk space
//! forever.
//!
//! Consumers skip and remove the expired messages that they encounter. In addition, the leader scans the state's expiry
//! lists every few seconds and proposes to drop or dead-letter what has expired. A message in flight is left to its
//! consumer and checked again later. Recently expired messages are also left to consumers, because their responses
//! report how many messages expired. In a queue with bounds they would take the place of new messages, so there the
//! leader removes them every second. It does so in declared queues too, for what `removals` has not scheduled.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::limits::MAX_MOVE_ITEMS;
use kubemq_broker::{Cause, ChannelId, DropReason, ExpiryKey, Kind, MoveItem, MoveMode, Name, Operation, Sequences};
use kubemq_policy::rules::RuleSet;
use kubemq_replica::Unavailable;

use super::remover::Remover;
use crate::shared_rules::expiry_queue_under;

/// How often the expiry lists are scanned.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// How long an expired message is left for consumers to find, in nanoseconds.
const GRACE_PERIOD_NANOS: u64 = 10_000_000_000;
/// The resolution of the expiry lists, in nanoseconds.
const SECOND_NANOS: u64 = 1_000_000_000;
/// How many expiry lists are scanned under one lock.
const LISTS_PER_STEP: usize = 1_024;
/// The delay after each step, which lets other tasks take the lock.
const STEP_DELAY: Duration = Duration::from_millis(10);
/// How many steps each scan spends on lists that expire later, to remove messages that were already settled.
const LOOKAHEAD_STEPS: usize = 8;
/// The settings that [`has_bounds`] looks for.
const BOUNDS: [&str; 6] =
    ["maxMessages", "maxBytes", "maxMessagesPerKey", "uniqueBy", "maxDeliveryRate", "maxDeliveryRatePerKey"];

impl Remover {
    /// Drops expired messages until the node stops. Only a leader's proposals take effect.
    pub(crate) async fn drop_expired_messages(self) {
        let clock = &self.clock;
        let mut later = ExpiryKey::default();
        loop {
            clock.sleep(SCAN_INTERVAL).await;
            self.catalog.wait_until_active_leader().await;
            let mut next = Some(ExpiryKey::default());
            while let Some(from) = next.filter(|from| !from.is_after(self.cutoff())) {
                next = self.scan_step(from, self.cutoff(), |_| true).await;
            }
            for _ in 0..LOOKAHEAD_STEPS {
                later = self.scan_step(later, self.cutoff(), |_| true).await.unwrap_or_default();
                if later == ExpiryKey::default() {
                    break;
                }
            }
        }
    }

    /// Removes the expired messages of declared queues, and those that would keep others out of their queues, until the
    /// node stops. Only a leader's proposals take effect.
    pub(crate) async fn drop_without_grace(self) {
        loop {
            let until_next_second = Duration::from_nanos(SECOND_NANOS - self.time.now().0 % SECOND_NANOS);
            self.clock.sleep(until_next_second).await;
            self.catalog.wait_until_active_leader().await;
            let mut members = self.members.current();
            members.retain(|rules| BOUNDS.into_iter().any(|name| rules.uses(name)));
            let declared = self.rules.declared();
            let is_urgent =
                |queue: &str| declared.contains(queue) || members.iter().any(|rules| has_bounds(rules, queue));
            let now = self.time.now().0;
            let mut next = (!members.is_empty() || !declared.is_empty()).then(ExpiryKey::default);
            while let Some(from) = next.filter(|from| !from.is_after(now)) {
                next = self.scan_step(from, now, is_urgent).await;
            }
        }
    }

    /// Returns the time, in nanoseconds, before which expired messages are no longer left to consumers.
    fn cutoff(&self) -> u64 {
        self.time.now().0.saturating_sub(GRACE_PERIOD_NANOS)
    }

    /// Scans one step of expiry lists, and removes the messages of the `selected` queues that have expired at `until`.
    /// Returns where to continue.
    async fn scan_step(&self, from: ExpiryKey, until: u64, selected: impl Fn(&str) -> bool) -> Option<ExpiryKey> {
        let members = LazyLock::new(|| self.members.current());
        let (expired, next) = self.shared_state.queues().expired(from, until, LISTS_PER_STEP);
        let mut operations = Vec::new();
        for (channel, sequences) in expired.into_iter().filter(|(_, sequences)| !sequences.is_empty()) {
            let queue =
                self.shared_state.read(|state| state.channel_by_id(channel).map(|queue| Arc::clone(queue.name())));
            let Some(queue) = queue.filter(|queue| selected(queue)) else { continue };
            if members.iter().any(|rules| rules.check(Kind::Queue, &queue).is_err()) {
                // The unreadable rule may keep expired messages as dead letters.
                continue;
            }
            if let Some(to) = expiry_queue_under(&members, &queue) {
                if let Err(error) = self.dead_letter(channel, &sequences, &to).await {
                    tracing::debug!(%error, "could not dead-letter expired messages; will retry");
                }
            } else {
                let drop = |sequences| Operation::Drop { channel, sequences, reason: DropReason::Expired }.to_bytes();
                operations.extend(sequences.split().into_iter().map(drop));
            }
        }
        if !operations.is_empty()
            && let Err(error) = self.proposer.propose(operations).await
        {
            tracing::debug!(%error, "could not drop expired messages; will retry");
        }
        if next.is_some() {
            self.clock.sleep(STEP_DELAY).await;
        }
        next
    }

    /// Moves expired messages to the queue `to`, as far as the index has room for them.
    async fn dead_letter(&self, channel: ChannelId, expired: &Sequences, to: &str) -> Result<(), Unavailable> {
        let mut expired = expired.iter().peekable();
        // Dead letters stay in memory, like delayed messages that were released.
        while expired.peek().is_some() && self.shared_state.read(|state| self.index_memory.can_add_copies(state, to)) {
            let mut items = Vec::new();
            while items.len() < MAX_MOVE_ITEMS
                && let Some(sequence) = expired.next()
            {
                items.extend(
                    self.messages
                        .index()
                        .message(channel, sequence)
                        .await?
                        .map(|message| message.to_dead_letter(Cause::Expired)),
                );
            }
            self.proposer.propose(move_operations(channel, to, MoveMode::Expired, &items)).await?;
        }
        Ok(())
    }
}

/// Returns whether the messages in a queue can keep others out: by their number, their size or their unique keys, or by
/// waiting ahead of them for a rate.
fn has_bounds(rules: &RuleSet, queue: &str) -> bool {
    let Some(settings) = rules.resolve(Kind::Queue, queue) else { return false };
    let has_size = settings.max_messages.or(settings.max_bytes).or(settings.max_messages_per_key).is_some();
    let has_rate = settings.delivery_limits.rate.or(settings.delivery_limits.rate_per_key).is_some();

    has_size || has_rate || settings.unique_by.is_some()
}

/// Returns the operations that move messages to the queue `to`, each within the size limit.
#[must_use]
pub fn move_operations(from: ChannelId, to: &str, mode: MoveMode, items: &[MoveItem]) -> Vec<Bytes> {
    // The name was validated on arrival. An invalid one moves nothing.
    let Ok(to) = Name::new(to) else { return Vec::new() };
    let piece = |items: &[MoveItem]| {
        Operation::Move { from, to: (Kind::Queue, to.clone()), mode, items: items.to_vec() }.to_bytes()
    };
    items.chunks(MAX_MOVE_ITEMS).map(piece).collect()
}
