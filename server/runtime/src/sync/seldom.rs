//! A future that is polled only after it was woken.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Wraps a future that rarely makes progress, such as the end of a connection, for a `select!` that runs once per message.
/// Polling that future each time would take its locks, and read memory that has left the processor's caches.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Seldom<F> {
    future: Pin<Box<F>>,
    signal: Arc<Signal>,
}

struct Signal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl<F: Future> Seldom<F> {
    /// Wraps `future`, which its first poll reaches.
    pub fn new(future: F) -> Self {
        let signal = Signal { is_woken: AtomicBool::new(true), task: AtomicWaker::new() };

        Self { future: Box::pin(future), signal: Arc::new(signal) }
    }
}

impl<F: Future> Future for Seldom<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.signal.task.register(cx.waker());
        if !self.signal.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }

        let waker = Waker::from(Arc::clone(&self.signal));
        self.future.as_mut().poll(&mut Context::from_waker(&waker))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn it_is_polled_once_per_wake_up_and_wakes_its_latest_task() {
        let polls = Cell::new(0);
        let (sender, mut receiver) = oneshot::channel();
        let mut future = Seldom::new(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        }));

        for _ in 0..3 {
            assert_eq!((&mut future).now_or_never(), None);
        }

        let send = async {
            tokio::task::yield_now().await;
            sender.send(7).unwrap();
        };
        assert_eq!(tokio::join!(future, send).0, Ok(7));
        assert_eq!(polls.get(), 2);
    }
}
