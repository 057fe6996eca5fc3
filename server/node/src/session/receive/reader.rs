//! Reads the bodies of queue messages into a response, within the memory that it may use.
//!
//! A message whose body cannot be read is skipped for all consumers (see
//! [`corruption`](crate::replication::corruption)). No consumer holds it, so none settles it.

use bytes::Bytes;
use kubemq_broker::{ChannelId, DeliveryOrder, MoveItem};
use kubemq_runtime::Instant;
use kubemq_storage::Error as StorageError;

use super::delivery::{Delivery, ENVELOPE_BYTES};
use super::entry_reader::{Buffers, EntryReader};
use super::prefetch::Prefetch;
use super::take::{Peeked, Take};
use crate::dispatch::Reserved;
use crate::replication::corruption::{MessageLocation, Unreadable};
use crate::session::settle::held::Held;
use crate::session::{Gateway, MemoryReservation, Unavailable};
use crate::types::response_budget::BudgetExhausted;

/// The maximum number of messages examined in one step of a peek.
const PEEK_BATCH_SIZE: usize = 1024;

/// The operations that read queue messages for delivery.
#[derive(Clone, Copy)]
pub(crate) struct QueueReader<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the operations that read queue messages for delivery.
    pub(crate) fn queue_reader(&self) -> QueueReader<'_> {
        QueueReader { gateway: self }
    }
}

impl QueueReader<'_> {
    /// Checks, without the leader, that an empty result would be true.
    pub(super) fn check_nothing_ready(self, channel: &str) -> Result<(), Unavailable> {
        self.gateway.check_serving()?;

        let replica = self.gateway.replica();
        if replica.shared_state().queues().may_have_ready(channel, replica.time().0) {
            return Err(Unavailable::Undelivered);
        }
        Ok(())
    }

    /// Waits for a leader connection. Returns whether there is one before `deadline`. Cancel safe.
    pub(super) async fn wait_for_leader(self, deadline: Instant) -> bool {
        self.gateway.replica().leadership().is_serving()
            || self
                .gateway
                .runtime()
                .clock
                .timeout_at(deadline, self.gateway.replica().leadership().wait_until_serving())
                .await
                .is_ok()
    }

    pub(super) async fn peek_once(self, take: &Take) -> Result<(Peeked, Fill), Unavailable> {
        let mut peeked = Peeked::default();
        let mut bytes = 0;
        let mut from = 0;
        loop {
            let want = (take.fetch.max - peeked.deliveries.len()).min(PEEK_BATCH_SIZE);
            let visible = self
                .gateway
                .replica()
                .index()
                .wait_for_load(self.gateway.replica().leadership().leader().peek(&take.channel, from, want))
                .await?;
            let Some(last) = visible.last() else { return Ok((peeked, Fill::HasSpace)) };
            from = last.sequence + 1;
            let channel = last.channel;

            let full = match self.gateway.0.response_budget.grow(
                &mut peeked.memory,
                sizes(&visible, take),
                take.fetch.max_bytes,
            ) {
                Ok(full) => full,
                Err(exhausted) => match self.reserve_one(&mut peeked.memory, exhausted, take).await {
                    Some(full) => full,
                    None if peeked.deliveries.is_empty() => return Err(Unavailable::Undelivered),
                    None => return Ok((peeked, Fill::Full)),
                },
            };

            let mut expired = Vec::new();
            let mut fill = Fill::HasSpace;
            let mut prefetch = Prefetch::new(Buffers::Separate);
            for (index, message) in visible.iter().enumerate() {
                let mut delivery = prefetch.next(self.gateway, &visible[index..], full.saturating_sub(bytes)).await;
                if delivery.is_none() {
                    delivery = self.read_message(&take.channel, message, false).await?;
                }
                let Some(delivery) = delivery else { continue };

                if delivery.has_expired(self.gateway.replica().time()) {
                    expired.push(message.to_dead_letter());
                    continue;
                }
                if delivery.message.len() as u64 > take.fetch.max_message_bytes {
                    continue;
                }

                let size = delivery.bytes(&take.channel);
                if !peeked.deliveries.is_empty() && bytes + size > full {
                    fill = Fill::Full;
                    break;
                }
                bytes += size;
                peeked.deliveries.push(delivery);
            }

            peeked.expired += count(&expired);
            if let Some(dropped) = self.gateway.settlements().remove_expired(channel, &take.channel, expired, false) {
                // These messages are not in flight, so wait for their removal, or the next peek would count them again.
                dropped.await.ok();
            }

            if fill == Fill::Full || peeked.deliveries.len() >= take.fetch.max {
                return Ok((peeked, Fill::Full));
            }
        }
    }

    pub(super) async fn read_into(
        self,
        mut reserved: ReservedMessages<'_>,
        take: &Take,
        bytes: &mut u64,
        held: &mut Held,
    ) -> Result<Fill, Unavailable> {
        let full = match self.gateway.0.response_budget.grow(
            &mut held.memory,
            sizes(&reserved.messages, take),
            take.fetch.max_bytes,
        ) {
            Ok(full) => full,
            Err(exhausted) => {
                // Release the other messages, which may go to a consumer that has memory.
                reserved.release_all_but_first();
                match self.reserve_one(&mut held.memory, exhausted, take).await {
                    Some(full) => full,
                    None if held.deliveries.is_empty() => return Err(Unavailable::Undelivered),
                    None => return Ok(Fill::Full),
                }
            }
        };

        let mut fill = Fill::HasSpace;
        let now = self.gateway.replica().time();
        let mut entries = EntryReader::default();
        let mut prefetch = Prefetch::new(held.buffers);
        loop {
            let remaining = &*reserved.messages.make_contiguous();
            let Some(message) = remaining.first() else { break };

            let mut delivery = None;
            if held.buffers == Buffers::Shared && prefetch.is_empty() {
                delivery = entries.read(self.gateway, message, &mut held.deliveries);
            }
            if delivery.is_none() {
                delivery = prefetch.next(self.gateway, remaining, full.saturating_sub(*bytes)).await;
            }
            if delivery.is_none() {
                delivery = self.read_message(held.channel(), message, true).await?;
            }
            let Some(delivery) = delivery else {
                reserved.messages.pop_front();
                continue;
            };

            let channel = message.channel;
            let sequence = message.sequence;
            let size = delivery.bytes(held.channel());
            let is_expired = delivery.has_expired(now);
            let length = delivery.message.len() as u64;
            if !is_expired && length > take.fetch.max_message_bytes {
                self.gateway.replica().leadership().leader().skip_oversized(channel, sequence, length);
                reserved.messages.pop_front();
                continue;
            }

            let is_first = held.deliveries.is_empty();
            // If the channel was deleted and recreated, messages of the new one must wait: a transaction covers only
            // one channel.
            if !held.belongs_to_channel(channel) || (!is_expired && !is_first && *bytes + size > full) {
                fill = Fill::Full;
                break;
            }

            // Expired messages are removed by sequence, which is valid only in their own channel. The other messages
            // are released, and the caller's poll gets them again.
            if reserved.channel != Some(channel) {
                break;
            }

            let message = reserved.messages.pop_front();
            if is_expired {
                reserved.expired.extend(message.map(|message| message.to_dead_letter()));
            } else {
                // Later messages of the key wait for this one, so do not hold it back to fill the batch.
                if matches!(delivery.order, DeliveryOrder::Key(_)) {
                    fill = Fill::Full;
                }
                *bytes += size;
                held.push(channel, delivery);
            }
        }

        entries.close(&mut held.deliveries);
        let expired = std::mem::take(&mut reserved.expired);
        held.expired += count(&expired);
        if let Some(channel) = reserved.channel
            && let Some(dropped) = self.gateway.settlements().remove_expired(channel, held.channel(), expired, true)
        {
            // If the removal fails, the next consumer finds the messages expired again.
            dropped.forget();
        }
        Ok(fill)
    }

    /// Waits for memory for one message, and returns the size at which the response is full. Returns `None` if the
    /// deadline passes first.
    async fn reserve_one(self, memory: &mut MemoryReservation, exhausted: BudgetExhausted, take: &Take) -> Option<u64> {
        let wait = self.gateway.0.response_budget.wait(memory, exhausted);
        self.gateway.runtime().clock.timeout_at(take.fetch.deadline, wait).await.ok()
    }

    /// Reads a message that is reserved for the caller (`is_held`) or peeked, from another node if the local copy is
    /// unreadable. Returns `None` if no node can read it or it no longer exists; it is then no longer reserved.
    async fn read_message(
        self,
        channel: &str,
        message: &Reserved,
        is_held: bool,
    ) -> Result<Option<Delivery>, Unavailable> {
        let cause = match self.try_to_read(message).await {
            Ok(delivery) => return Ok(Some(delivery)),
            // The message is intact, and the client should retry.
            Err(Unreadable::Log(StorageError::Closed)) => return Err(Unavailable::ShuttingDown),
            Err(cause) if !cause.is_permanent() => return Err(Unavailable::Unreadable(cause.to_string())),
            Err(_) => match self.try_to_read(message).await {
                // The message was moved to another segment between the lookup and the read.
                Ok(delivery) => return Ok(Some(delivery)),
                Err(cause) => cause,
            },
        };

        let copy = self.gateway.replica().links().read_remote_part(message.entry, message.part).await;
        if let Some(part) = copy.map_err(Unavailable::copy_unreachable)?
            && let Ok(delivery) = self.deliver(message, part.time, &part.bytes)
        {
            return Ok(Some(delivery));
        }

        if !self.gateway.replica().corruption().may_skip(&cause, self.gateway.runtime().clock.now()) {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        if self.gateway.replica().leadership().leader().mark_corrupt(message, is_held) {
            let Reserved { sequence, entry, part, .. } = *message;
            self.gateway
                .replica()
                .corruption()
                .record_skipped(&MessageLocation { channel, sequence, entry, part }, &cause);
        }
        Ok(None)
    }

    pub(in crate::session) async fn try_to_read(self, message: &Reserved) -> Result<Delivery, Unreadable> {
        let log = self.gateway.replica().log();
        let part = match log.cached_part(message.entry, message.part) {
            Some(part) => part,
            None => log.read_part(message.entry, message.part).await?,
        };
        self.deliver(message, part.time, &part.bytes)
    }

    pub(in crate::session) fn deliver(
        self,
        message: &Reserved,
        time: u64,
        operation: &Bytes,
    ) -> Result<Delivery, Unreadable> {
        let mut delivery = Delivery::decode(message, time, operation)?;
        if delivery.cleared_policy && !self.gateway.is_strict() {
            // Dead letters wait for an operator and never expire. Earlier versions stored them with the message's
            // remaining TTL.
            delivery.expires_at = 0;
        }
        Ok(delivery)
    }
}

/// Returns the sizes that `messages` will have in a response, as far as they are known before reading.
fn sizes<'a>(messages: impl IntoIterator<Item = &'a Reserved>, take: &Take) -> impl Iterator<Item = u64> {
    let envelope = take.channel.len() as u64 + ENVELOPE_BYTES;
    messages.into_iter().map(move |message| message.bytes + envelope)
}

fn count(messages: &[MoveItem]) -> u32 {
    u32::try_from(messages.len()).unwrap_or(u32::MAX)
}

/// Whether a response can hold more messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    HasSpace,
    Full,
}

/// Messages that are reserved but not yet read. Dropping it releases them.
pub(super) struct ReservedMessages<'a> {
    gateway: &'a Gateway,
    /// The channel of the first message, and of all in `expired`.
    channel: Option<ChannelId>,
    pub(super) messages: std::collections::VecDeque<Reserved>,
    /// Expired messages that are not removed yet.
    expired: Vec<MoveItem>,
}

impl<'a> ReservedMessages<'a> {
    pub(super) fn new(gateway: &'a Gateway, messages: Vec<Reserved>) -> Self {
        let channel = messages.first().map(|message| message.channel);
        Self { gateway, channel, messages: messages.into(), expired: Vec::new() }
    }

    fn release_all_but_first(&mut self) {
        let messages = self.messages.split_off(1);
        drop(Self { gateway: self.gateway, channel: self.channel, messages, expired: Vec::new() });
    }
}

impl Drop for ReservedMessages<'_> {
    fn drop(&mut self) {
        if self.messages.is_empty() && self.expired.is_empty() {
            return;
        }

        let leader = self.gateway.replica().leadership().leader();
        let node = self.gateway.replica().node();
        if let Some(channel) = self.channel {
            let own = self.messages.iter().filter(|message| message.channel == channel);
            leader.release(
                node,
                channel,
                &mut self.expired.iter().map(|item| item.sequence).chain(own.map(|message| message.sequence)),
            );
        }

        // These belong to a channel that was deleted and recreated meanwhile.
        for other in self.messages.iter().filter(|message| Some(message.channel) != self.channel) {
            leader.release(node, other.channel, &mut std::iter::once(other.sequence));
        }
    }
}
