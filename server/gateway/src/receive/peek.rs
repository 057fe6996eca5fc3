//! Looking at the ready messages of a queue without taking them.

use kubemq_broker::Cause;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_replica::{LEADER_RETRY_BACKOFF, Unavailable};

use super::QueueReader;
use super::bodies::{Buffers, Prefetch};
use super::take::{Fill, Take, count, sizes};
use crate::{Caller, Delivery};

/// The maximum number of messages examined in one step of a peek.
const PEEK_BATCH_SIZE: usize = 1024;

/// The result of a peek.
#[derive(Debug, Default)]
pub struct Peeked {
    /// The messages, lowest sequence first.
    pub deliveries: Vec<Delivery>,
    /// The memory reserved for the deliveries. Move it together with them.
    pub memory: MemoryReservation,
    /// The number of expired messages that were removed.
    pub expired: u32,
}

impl QueueReader {
    /// See [`Receiver::peek`](crate::receive::consumer::Receiver::peek).
    pub(super) async fn peek(&self, caller: &Caller, take: Take) -> Result<Peeked, Unavailable> {
        let clock = &self.clock;
        let leadership = &self.leadership;
        let leader_deadline = self.leader_deadline(caller, take.fetch.deadline);
        let mut expired = 0;

        while self.wait_for_leader(leader_deadline).await {
            // Requests to a leader that hangs would not fail.
            let peeked = tokio::select! {
                biased;
                () = leadership.lost_since(leadership.losses()) => None,
                peeked = self.peek_at_leader(&take, &mut expired) => peeked?,
            };
            if let Some(peeked) = peeked {
                return Ok(Peeked { expired, ..peeked });
            }

            if clock.now() >= leader_deadline {
                break;
            }
            clock.sleep(LEADER_RETRY_BACKOFF).await;
        }

        self.check_nothing_ready(&take.channel)?;
        Ok(Peeked { expired, ..Peeked::default() })
    }

    /// Peeks until the result is full or the deadline has passed. Returns `None` if the leader may have changed.
    async fn peek_at_leader(&self, take: &Take, expired: &mut u32) -> Result<Option<Peeked>, Unavailable> {
        let leader = self.leadership.leader();

        loop {
            let arrival = leader.arrival(&take.channel);
            let (peeked, fill) = self.peek_once(take).await?;
            *expired += peeked.expired;
            if fill == Fill::Full {
                return Ok(Some(peeked));
            }
            if !leader.may_deliver() {
                return Ok(None);
            }

            if self.clock.timeout_at(take.fetch.deadline, arrival).await.is_err() {
                return Ok(Some(peeked));
            }
        }
    }

    async fn peek_once(&self, take: &Take) -> Result<(Peeked, Fill), Unavailable> {
        let mut peeked = Peeked::default();
        let mut bytes = 0;
        let mut from = 0;
        loop {
            let want = (take.fetch.max - peeked.deliveries.len()).min(PEEK_BATCH_SIZE);
            let visible =
                self.messages.index().wait_for_load(self.leadership.leader().peek(&take.channel, from, want)).await?;
            let Some(last) = visible.last() else { return Ok((peeked, Fill::HasSpace)) };
            from = last.sequence + 1;
            let channel = last.channel;

            let full = match self.budget.grow(&mut peeked.memory, sizes(&visible, take), take.fetch.max_bytes) {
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
                let mut delivery = prefetch.next(self, &visible[index..], full.saturating_sub(bytes)).await;
                if delivery.is_none() {
                    delivery = self.read_message(&take.channel, message, false).await?;
                }
                let Some(delivery) = delivery else { continue };

                if delivery.has_expired(self.time.now()) {
                    expired.push(message.to_dead_letter(Cause::Expired));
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
            if let Some(dropped) = self.settlements.remove_expired(channel, &take.channel, expired, false) {
                // These messages are not in flight, so wait for their removal, or the next peek would count them again.
                dropped.await.ok();
            }

            if fill == Fill::Full || peeked.deliveries.len() >= take.fetch.max {
                return Ok((peeked, Fill::Full));
            }
        }
    }
}
