//! What the drivers of client streams share: how a stream ends, and how its responses are sent.
//!
//! A driver reads requests from any `Stream` and writes responses to a bounded channel, so that gRPC, REST and the
//! simulation run the same code. It never writes after the client has disconnected.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use kubemq_runtime::Instant;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Notify, mpsc};
use kubemq_status::Outage;

/// Why a stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The client closed its side or the exchange is complete, and all responses were sent.
    Finished,
    /// The client disconnected and no longer reads responses.
    Disconnected,
    /// The node is shutting down or out of service.
    Stopped,
    /// The caller's credentials have expired, and it holds no message.
    Expired,
}

/// The request latencies of streams on which clients receive messages.
#[derive(Debug, Default)]
pub struct StreamLatencies {
    /// From a request for messages to its response, including the wait.
    pub gets: Latency,
    /// All other requests, until they are executed. Settlements count until they are applied.
    pub settlements: Latency,
}

/// Signals a shutdown or an outage to streams and waiting calls. Clones share the signal.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    raised: AtomicBool,
    outage: OnceLock<Outage>,
    settle_until: OnceLock<Instant>,
    notify: Notify,
}

impl Stop {
    /// Returns a signal that is not raised.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Raises the signal permanently.
    pub fn raise(&self) {
        self.0.raised.store(true, Ordering::Release);
        self.0.notify.notify_waiters();
    }

    /// Raises the signal because the node is out of service.
    pub fn raise_for(&self, outage: Outage) {
        self.0.outage.set(outage).ok();
        self.raise();
    }

    /// Raises the signal for a shutdown in which clients may settle the messages that they hold until `deadline`.
    pub fn raise_for_shutdown(&self, deadline: Instant) {
        self.0.settle_until.set(deadline).ok();
        self.raise();
    }

    /// Returns until when a stream that holds messages stays open, if the signal was raised for a shutdown.
    #[must_use]
    pub fn settle_until(&self) -> Option<Instant> {
        self.0.settle_until.get().copied()
    }

    /// Returns the outage for which the signal was raised, if any.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        self.0.outage.get().copied()
    }

    /// Returns whether the signal is raised.
    #[must_use]
    #[inline]
    pub fn is_raised(&self) -> bool {
        self.0.raised.load(Ordering::Acquire)
    }

    /// Waits until the signal is raised. Cancel safe.
    pub async fn raised(&self) {
        let mut notified = std::pin::pin!(self.0.notify.notified());
        let mut registered: Option<Waker> = None;

        // `notified` exists before the flag is read, so a signal raised in between is not missed.
        poll_fn(|cx| {
            if self.is_raised() {
                return Poll::Ready(());
            }

            // Every stream polls this for each message, and polling `notified` takes a lock that they all share.
            if registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                return Poll::Pending;
            }
            registered = Some(cx.waker().clone());
            notified.as_mut().poll(cx)
        })
        .await;
    }
}

/// Sends the responses of a stream to its client.
pub struct ResponseSender<T> {
    responses: mpsc::Sender<T>,
    disconnected: BoxFuture<'static, ()>,
    stop: Option<BoxFuture<'static, ()>>,
}

impl<T: Send + 'static> ResponseSender<T> {
    /// Returns a sender that writes to `responses` until the client disconnects or `stop` is raised.
    #[must_use]
    pub fn new(responses: mpsc::Sender<T>, stop: Stop) -> Self {
        let watched = responses.clone();
        Self {
            responses,
            disconnected: Box::pin(async move { watched.closed().await }),
            stop: Some(Box::pin(async move { stop.raised().await })),
        }
    }

    /// Sends one response, and waits while the client does not read. It waits during shutdown too, because the response
    /// reports something that has already happened.
    ///
    /// # Errors
    ///
    /// [`Ended::Disconnected`] if the client has disconnected.
    pub async fn send(&mut self, response: T) -> Result<(), Ended> {
        match self.responses.try_send(response) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Ended::Disconnected),
            Err(mpsc::error::TrySendError::Full(response)) => {
                self.responses.send(response).await.map_err(|_| Ended::Disconnected)
            }
        }
    }

    /// Waits until the client disconnects or the node shuts down. Shutdown is reported only once. Cancel safe.
    pub async fn ended(&mut self) -> Ended {
        poll_fn(|cx| self.poll_ended(cx)).await
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        // Check the flag first, so that the future is not polled again after it has completed.
        if self.responses.is_closed() || Pin::new(&mut self.disconnected).poll(cx).is_ready() {
            return Poll::Ready(Ended::Disconnected);
        }
        if let Some(stop) = &mut self.stop
            && stop.as_mut().poll(cx).is_ready()
        {
            self.stop = None;
            return Poll::Ready(Ended::Stopped);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_stop_wakes_current_and_later_waiters() {
        let stop = Stop::new();
        let waiting = stop.raised();
        stop.raise();
        waiting.await;
        stop.raised().await;
        assert!(stop.is_raised());
    }

    #[tokio::test]
    async fn a_full_sender_waits_until_the_client_reads_or_disconnects() {
        let (sender, mut receiver) = mpsc::channel(1);
        let stop = Stop::new();
        let mut response_sender = ResponseSender::new(sender, stop.clone());
        assert_eq!(response_sender.send(1).await, Ok(()));
        stop.raise();
        assert!(response_sender.send(2).now_or_never().is_none(), "the send waits, even during shutdown");
        assert_eq!(receiver.recv().await, Some(1));
        assert_eq!(response_sender.send(3).await, Ok(()));
        assert_eq!(response_sender.ended().await, Ended::Stopped);
        drop(receiver);
        assert_eq!(response_sender.send(4).await, Err(Ended::Disconnected));
        assert_eq!(response_sender.ended().await, Ended::Disconnected);
    }
}
