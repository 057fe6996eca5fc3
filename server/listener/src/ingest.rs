//! The memory budget for incoming requests, which all ports share.
//!
//! A request reserves memory as its bytes arrive, never from the length that it declares. When the budget is used up,
//! its connection is not read until memory is released. Partial requests could fill the budget and then wait for each
//! other, so one request at a time may exceed it, in order to finish. Requests therefore use at most the budget plus
//! one request.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::Clock;
use parking_lot::Mutex;

/// The largest request, in bytes, that needs no reservation.
pub const MAX_UNRESERVED_BYTES: usize = 64 * 1024;
/// While other requests wait for the budget, one that holds memory must send `MIN_PROGRESS_BYTES` in this time.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_PROGRESS_BYTES: usize = 256 * 1024;

/// A node's ingest budget. Clones share it.
#[derive(Clone)]
pub struct IngestBudget(Arc<Budget>);

struct Budget {
    total: usize,
    stall_timeout: Duration,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: usize,
    /// The number of tickets issued. A request gets one when it first needs memory.
    tickets: u64,
    /// The ticket of the request that may exceed the budget.
    overdraft: Option<u64>,
    /// The requests that wait for memory, by ticket, so that the oldest is woken first.
    waiting: BTreeMap<u64, Waker>,
}

impl Default for IngestBudget {
    fn default() -> Self {
        Self::new(256 * 1024 * 1024)
    }
}

impl IngestBudget {
    /// Creates a budget of the given size.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self::with_stall_timeout(bytes, STALL_TIMEOUT)
    }

    fn with_stall_timeout(total: usize, stall_timeout: Duration) -> Self {
        Self(Arc::new(Budget { total, stall_timeout, clock: Clock::real(), state: Mutex::default() }))
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub fn total(&self) -> usize {
        self.0.total
    }

    /// Returns the bytes that are reserved.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.state.lock().used
    }

    /// Returns the number of requests waiting for memory.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.state.lock().waiting.len()
    }

    /// Returns an empty reservation for a request.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: Arc::clone(&self.0), ticket: None, bytes: 0, reserved: 0, stall_check: None }
    }
}

/// The memory of one request. Dropping it releases the memory.
pub struct Reservation {
    budget: Arc<Budget>,
    ticket: Option<u64>,
    /// The size of the request so far, and how much of it counts against the budget: all or nothing.
    bytes: usize,
    reserved: usize,
    /// When the request's progress is checked next, and its size when that timer started.
    stall_check: Option<(BoxFuture<'static, ()>, usize)>,
}

impl Reservation {
    /// Returns whether nothing was added since the reservation was created or taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether this is the one request that may exceed the budget.
    #[must_use]
    pub fn has_overdraft(&self) -> bool {
        self.ticket.is_some() && self.budget.state.lock().overdraft == self.ticket
    }

    /// Adds bytes to the request once there is memory for them.
    pub fn poll_add(&mut self, cx: &mut Context<'_>, more: usize) -> Poll<()> {
        let bytes = self.bytes + more;
        if bytes > MAX_UNRESERVED_BYTES && bytes > self.reserved {
            let (total, mut state) = (self.budget.total, self.budget.state.lock());
            let ticket = *self.ticket.get_or_insert_with(|| {
                state.tickets += 1;
                state.tickets
            });
            let needed = bytes - self.reserved;
            if state.used + needed > total && state.overdraft != Some(ticket) {
                if state.overdraft.is_some() || state.used > total {
                    state.waiting.insert(ticket, cx.waker().clone());
                    // This wait is not the client's fault.
                    self.stall_check = None;
                    return Poll::Pending;
                }
                state.overdraft = Some(ticket);
            }
            state.waiting.remove(&ticket);
            state.used += needed;
            self.reserved = bytes;
        }
        self.bytes = bytes;
        Poll::Ready(())
    }

    /// Adds bytes to the request once there is memory for them. Cancel safe.
    pub async fn add(&mut self, more: usize) {
        poll_fn(|cx| self.poll_add(cx, more)).await;
    }

    /// Appends bytes to a buffer once there is memory for them. The buffer's capacity grows with its contents, but not
    /// beyond `max_bytes` unless they do.
    pub async fn append(&mut self, buffer: &mut Vec<u8>, more: &[u8], max_bytes: usize) {
        self.add(more.len()).await;
        let length = buffer.len() + more.len();
        if length > buffer.capacity() {
            buffer.reserve_exact((2 * buffer.capacity()).min(max_bytes).max(length) - buffer.len());
        }
        buffer.extend_from_slice(more);
    }

    /// Completes if the client holds memory that others wait for, and sends too slowly. Poll it while waiting for the
    /// client.
    pub fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.reserved > 0 {
            let budget = &self.budget;
            let start = || (budget.clock.sleep(budget.stall_timeout), self.bytes);
            let (timer, bytes_before) = self.stall_check.get_or_insert_with(start);
            ready!(timer.as_mut().poll(cx));
            let is_slow = self.bytes - *bytes_before < MIN_PROGRESS_BYTES;
            self.stall_check = None;
            if is_slow && !budget.state.lock().waiting.is_empty() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Waits for the client's next input. Returns `None` if the client stalls: see [`Self::poll_stalled`].
    pub async fn unless_stalled<T>(&mut self, input: impl Future<Output = T>) -> Option<T> {
        let mut input = pin!(input);
        poll_fn(|cx| match input.as_mut().poll(cx) {
            Poll::Ready(input) => Poll::Ready(Some(input)),
            Poll::Pending => self.poll_stalled(cx).map(|()| None),
        })
        .await
    }

    /// Takes the memory of a request that is complete, and leaves an empty reservation for the next one.
    #[must_use]
    pub fn take(&mut self) -> Self {
        self.release(0);
        let budget = Arc::clone(&self.budget);
        std::mem::replace(self, Self { budget, ticket: None, bytes: 0, reserved: 0, stall_check: None })
    }

    /// Releases bytes and the right to exceed the budget.
    fn release(&mut self, bytes: usize) {
        let Some(ticket) = self.ticket else { return };
        let mut state = self.budget.state.lock();
        state.used -= bytes;
        self.reserved -= bytes;
        state.waiting.remove(&ticket);
        state.overdraft.take_if(|owner| *owner == ticket);
        if state.used <= self.budget.total {
            state.waiting.values().for_each(Waker::wake_by_ref);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release(self.reserved);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const LARGE: usize = 2 * MAX_UNRESERVED_BYTES;

    fn adds(reservation: &mut Reservation, bytes: usize) -> bool {
        reservation.add(bytes).now_or_never().is_some()
    }

    #[test]
    fn small_requests_never_wait_and_large_ones_count_completely() {
        let budget = IngestBudget::new(LARGE);
        let [mut large, mut small] = [(); 2].map(|()| budget.reservation());
        assert!(adds(&mut large, MAX_UNRESERVED_BYTES) && budget.used() == 0);
        assert!(adds(&mut large, LARGE) && budget.used() == MAX_UNRESERVED_BYTES + LARGE);
        assert!(adds(&mut small, MAX_UNRESERVED_BYTES) && !adds(&mut small, 1));
        assert_eq!(budget.waiting(), 1);
        drop((large, small));
        assert_eq!((budget.used(), budget.waiting()), (0, 0));
    }

    #[test]
    fn one_request_at_a_time_exceeds_the_budget() {
        let budget = IngestBudget::new(2 * LARGE);
        let [mut first, mut second] = [(); 2].map(|()| budget.reservation());
        assert!(adds(&mut first, LARGE) && adds(&mut second, LARGE));
        assert!(adds(&mut first, LARGE) && !adds(&mut second, LARGE) && adds(&mut first, LARGE));
        let complete = first.take();
        assert!(!adds(&mut second, LARGE), "the complete request still has its memory");
        drop(complete);
        assert!(adds(&mut second, 9 * LARGE) && !adds(&mut first, LARGE));
    }

    #[tokio::test]
    async fn stalled_upload_is_aborted_only_when_others_wait() {
        let (clock, stall) = (Clock::real(), Duration::from_millis(20));
        let budget = IngestBudget::with_stall_timeout(LARGE, stall);
        let [mut slow, mut other] = [(); 2].map(|()| budget.reservation());
        slow.add(2 * LARGE).await;
        let silence = std::future::pending::<()>;
        assert!(clock.timeout(4 * stall, slow.unless_stalled(silence())).await.is_err(), "no other request waits");
        let aborting = async move {
            // A trickle does not count as progress.
            while slow.unless_stalled(clock.sleep(stall / 4)).await.is_some() {
                slow.add(1).await;
            }
        };
        tokio::join!(other.add(LARGE), aborting);
        assert_eq!((budget.used(), budget.waiting()), (LARGE, 0));
    }
}
