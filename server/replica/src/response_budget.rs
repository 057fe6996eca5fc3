//! The memory budget for responses to consumers. Memory is reserved before messages are read, and released when the
//! client has them.
//!
//! A client that does not read keeps its responses in memory, so the budget covers the whole node. Full-size responses
//! share half of it. Once that half is used, responses are kept small, so that a few stalled clients leave memory for
//! the others. At the limit a response holds a single message: a large message then waits its turn, and a small one
//! never waits. While a message waits for memory, other responses stop waiting for more messages.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_runtime::sync::{Mutex, Notify, watch};

/// The size of a response once full-size ones no longer fit. Also the largest message that never waits for memory.
pub const SMALL_RESPONSE_BYTES: u64 = 64 * 1024;

/// Limits the memory that all of a node's responses to consumers may hold. Clones share the budget.
#[derive(Clone, Debug)]
pub struct ResponseBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    max_bytes: u64,
    used: AtomicU64,
    /// Held by the waiter that gets memory next.
    turn: Mutex<()>,
    /// Notified when memory is available again.
    freed: Notify,
    /// Notified when a waiter finds the budget exhausted.
    contended: Notify,
}

/// The budget has no space now for a message of this size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetExhausted(u64);

impl ResponseBudget {
    /// Returns a budget of `max_bytes`, of which nothing is reserved.
    pub fn new(max_bytes: u64) -> Self {
        let used = AtomicU64::new(0);
        let turn = Mutex::new(());
        let freed = Notify::new();
        let wanted = Notify::new();
        Self(Arc::new(BudgetState { max_bytes, used, turn, freed, contended: wanted }))
    }

    /// Returns the reserved bytes and the limit.
    pub fn usage(&self) -> (u64, u64) {
        (self.0.used.load(Ordering::Relaxed), self.0.max_bytes)
    }

    fn is_full(&self) -> bool {
        let (used, max_bytes) = self.usage();
        used >= max_bytes
    }

    /// Returns how large a response may be now, beyond its first message.
    #[inline]
    pub fn allowance(&self) -> u64 {
        let (used, max_bytes) = self.usage();
        if used < max_bytes { (max_bytes / 2).saturating_sub(used).max(SMALL_RESPONSE_BYTES) } else { 0 }
    }

    /// Reserves memory without waiting, for a caller that has sized its read by the [allowance](Self::allowance).
    pub fn reserve(&self, bytes: u64) -> MemoryReservation {
        let mut reservation = MemoryReservation::default();
        reservation.reserve(self, bytes);
        reservation
    }

    /// Reserves memory for as many of the next messages, of these `sizes`, as fit into a response of up to `wanted`
    /// bytes. Returns the size at which the response is full. A response may always hold one message.
    ///
    /// # Errors
    ///
    /// [`BudgetExhausted`] if the next message has to wait for memory.
    pub fn grow(
        &self,
        reservation: &mut MemoryReservation,
        sizes: impl IntoIterator<Item = u64>,
        wanted: u64,
    ) -> Result<u64, BudgetExhausted> {
        let full = wanted.min(self.allowance());
        let mut more = 0;
        for size in sizes {
            if reservation.bytes + more > 0 && reservation.bytes + more + size > full {
                break;
            }
            more += size;
        }
        if full == 0 && more > SMALL_RESPONSE_BYTES {
            return Err(BudgetExhausted(more));
        }
        reservation.reserve(self, more);
        Ok(full)
    }

    /// Waits in FIFO order for memory for one message, and reserves it. Returns the size at which the response is then
    /// full. Cancel safe.
    pub async fn wait(&self, reservation: &mut MemoryReservation, BudgetExhausted(bytes): BudgetExhausted) -> u64 {
        let _turn = self.0.turn.lock().await;
        while self.is_full() {
            self.0.contended.notify_waiters();
            self.0.freed.notified().await;
        }
        reservation.reserve(self, bytes);
        0
    }

    /// Completes when another response waits for memory, provided that this reservation exceeds
    /// [`SMALL_RESPONSE_BYTES`]. Cancel safe.
    pub async fn contended(&self, reservation: &MemoryReservation) {
        if reservation.bytes <= SMALL_RESPONSE_BYTES {
            return pending().await;
        }

        self.has_waiter().await;
    }

    /// Completes when a response waits for memory. Cancel safe.
    async fn has_waiter(&self) {
        let mut wanted = pin!(self.0.contended.notified());
        // Register before the check, so that a waiter that arrives in between is not missed.
        wanted.as_mut().enable();
        if self.0.turn.try_lock().is_ok() {
            wanted.await;
        }
    }
}

/// The memory reserved for a response. Dropping it releases the memory.
#[derive(Debug, Default)]
pub struct MemoryReservation {
    budget: Option<ResponseBudget>,
    bytes: u64,
    /// The transfers of the responses that are being watched.
    transfers: Vec<Transfer>,
}

/// The transfer of a response to its client. It ends when every clone is dropped. If it is not complete by then, the
/// client did not read the whole response.
#[derive(Clone, Debug)]
pub struct Transfer(watch::Sender<bool>);

impl Transfer {
    /// Records that the transport has requested the last part of the response.
    pub fn complete(self) {
        self.0.send(true);
    }
}

/// Observes how a [`Transfer`] ends.
#[derive(Clone)]
pub struct TransferWatcher(watch::Receiver<bool>);

impl TransferWatcher {
    /// Waits until the transfer completes or ends, and returns whether it completed. Cancel safe.
    pub async fn is_complete(&mut self) -> bool {
        self.0.wait_for(|is_complete| *is_complete).await.is_ok()
    }

    /// Waits until the transfer ends, because the response was either written or discarded. Cancel safe.
    pub async fn end(&mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

impl MemoryReservation {
    /// Returns whether no memory is reserved.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns how many bytes are reserved.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Completes when another response waits for memory, unless this reservation holds none. Cancel safe.
    pub async fn blocks_others(&self) {
        match &self.budget {
            Some(budget) => budget.has_waiter().await,
            None => pending().await,
        }
    }

    /// Merges `other` into this reservation.
    #[inline]
    pub fn add(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.budget = self.budget.take().or_else(|| other.budget.take());
        self.transfers.append(&mut other.transfers);
    }

    /// Returns the transfers that the transport must mark as complete.
    #[must_use]
    pub fn transfers(&self) -> Vec<Transfer> {
        self.transfers.clone()
    }

    /// Starts watching the transfer of the response.
    pub fn watch(&mut self) -> TransferWatcher {
        let (sender, receiver) = watch::channel(false);
        self.transfers.push(Transfer(sender));
        TransferWatcher(receiver)
    }

    fn reserve(&mut self, budget: &ResponseBudget, bytes: u64) {
        if bytes > 0 {
            budget.0.used.fetch_add(bytes, Ordering::Relaxed);
            self.bytes += bytes;
            self.budget.get_or_insert_with(|| budget.clone());
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        if let Some(ResponseBudget(memory)) = &self.budget {
            let before = memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
            if before >= memory.max_bytes && before - self.bytes < memory.max_bytes {
                memory.freed.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MAX_BYTES: u64 = 1024 * 1024;

    /// Reserves memory for a response of up to `wanted` bytes of messages of `size`. Also returns the size at which it
    /// is full.
    fn reserve_response(
        budget: &ResponseBudget,
        size: u64,
        wanted: u64,
    ) -> Result<(MemoryReservation, u64), BudgetExhausted> {
        let mut reservation = MemoryReservation::default();
        let full = budget.grow(&mut reservation, std::iter::repeat_n(size, 10_000), wanted)?;
        Ok((reservation, full))
    }

    #[test]
    fn responses_shrink_as_the_budget_fills_and_small_messages_never_wait() {
        let budget = ResponseBudget::new(MAX_BYTES);
        let mut taken = Vec::new();
        let mut held = |size, wanted| {
            let (reservation, full) = reserve_response(&budget, size, wanted).unwrap();
            let bytes = reservation.bytes;
            taken.push(reservation);
            (bytes, full)
        };
        assert_eq!(held(1000, 100_000), (100_000, 100_000), "the requested size fits");
        assert_eq!(
            held(MAX_BYTES / 4, MAX_BYTES),
            (MAX_BYTES / 4, MAX_BYTES / 2 - 100_000),
            "limited to the rest of half the budget"
        );
        assert_eq!(held(1000, MAX_BYTES), (162_000, MAX_BYTES / 4 - 100_000));
        assert_eq!(held(1000, MAX_BYTES), (65_000, SMALL_RESPONSE_BYTES));
        assert_eq!(
            held(MAX_BYTES, MAX_BYTES),
            (MAX_BYTES, SMALL_RESPONSE_BYTES),
            "a single message may exceed the budget"
        );
        assert_eq!(
            held(SMALL_RESPONSE_BYTES, MAX_BYTES),
            (SMALL_RESPONSE_BYTES, 0),
            "at the limit a response holds one message"
        );
        assert_eq!(held(1, MAX_BYTES), (1, 0));
        assert_eq!(
            reserve_response(&budget, SMALL_RESPONSE_BYTES + 1, MAX_BYTES).err(),
            Some(BudgetExhausted(SMALL_RESPONSE_BYTES + 1))
        );
        drop(taken);
        assert_eq!(budget.usage(), (0, MAX_BYTES));
    }

    #[test]
    fn a_reservation_blocks_others_only_while_one_waits() {
        let budget = ResponseBudget::new(MAX_BYTES);
        let all = budget.reserve(MAX_BYTES);
        let mut blocking = Box::pin(all.blocks_others());
        assert_eq!(blocking.as_mut().now_or_never(), None);

        let mut next = MemoryReservation::default();
        let mut waiting = Box::pin(budget.wait(&mut next, BudgetExhausted(1)));
        assert_eq!(waiting.as_mut().now_or_never(), None);

        assert_eq!(blocking.now_or_never(), Some(()));
        assert_eq!(all.blocks_others().now_or_never(), Some(()));
        assert_eq!(budget.reserve(0).blocks_others().now_or_never(), None);
    }

    #[test]
    fn large_messages_wait_for_their_turn() {
        let budget = ResponseBudget::new(MAX_BYTES);
        let (all, _) = reserve_response(&budget, 2 * MAX_BYTES, MAX_BYTES).unwrap();
        let [mut first, mut second] = [MemoryReservation::default(), MemoryReservation::default()];
        let exhausted = reserve_response(&budget, MAX_BYTES, MAX_BYTES).err().unwrap();
        let mut waiting = Box::pin(budget.wait(&mut first, exhausted));
        let mut behind = Box::pin(budget.wait(&mut second, exhausted));
        assert_eq!((waiting.as_mut().now_or_never(), behind.as_mut().now_or_never()), (None, None));
        drop(all);
        assert_eq!((behind.as_mut().now_or_never(), waiting.as_mut().now_or_never()), (None, Some(0)));
        drop(waiting);
        assert_eq!(behind.as_mut().now_or_never(), None, "the first waiter has reserved the whole budget");
        drop(first);
        assert_eq!(behind.now_or_never(), Some(0));
    }
}
