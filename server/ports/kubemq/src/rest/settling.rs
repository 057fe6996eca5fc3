//! Responses whose messages are settled automatically, but only after they have been written to the client.
//!
//! HTTP does not confirm that a response arrived. The closest approximation is to write the messages, then settle them,
//! and only then end the response. If the client disconnects earlier, the messages are redelivered.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use futures_util::future::BoxFuture;
use http_body::Frame;
use kubemq_gateway::settle::Held;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_replica::{LEADER_TIMEOUT, Unavailable};
use kubemq_runtime::Clock;

use super::flushes::FlushCounter;

/// The body of such a response.
pub(super) struct SettlingBody {
    flushes: FlushCounter,
    clock: Clock,
    stage: Stage,
}

enum Stage {
    /// The data to send, its memory reservation, and the messages to acknowledge afterwards.
    Text(Bytes, MemoryReservation, Held),
    Sending(Arc<WriteTracker>, Held),
    Acking(BoxFuture<'static, Result<(), Unavailable>>),
    Ended,
}

impl SettlingBody {
    /// Creates the body. It holds the memory reservation until the data is written to the connection.
    pub(super) fn new(
        text: Bytes,
        reservation: MemoryReservation,
        held: Held,
        flushes: FlushCounter,
        clock: Clock,
    ) -> Self {
        Self { flushes, clock, stage: Stage::Text(text, reservation, held) }
    }
}

impl HttpBody for SettlingBody {
    type Data = Bytes;
    type Error = Unavailable;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Unavailable>>> {
        loop {
            match std::mem::replace(&mut self.stage, Stage::Ended) {
                Stage::Text(text, reservation, held) => {
                    let written = Arc::new(WriteTracker {
                        flushes: self.flushes.clone(),
                        flushes_at_drop: AtomicU64::new(u64::MAX),
                    });
                    let bytes = ResponseBytes { text, _reservation: reservation, written: Arc::clone(&written) };
                    self.stage = Stage::Sending(written, held);
                    return Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(bytes)))));
                }
                Stage::Sending(written, mut held) => {
                    if !written.poll(cx) {
                        self.stage = Stage::Sending(written, held);
                        return Poll::Pending;
                    }
                    let ack = held.ack_all();
                    self.stage = Stage::Acking(Box::pin(wait_for_ack(ack, self.clock.clone(), LEADER_TIMEOUT)));
                }
                Stage::Acking(mut settled) => match settled.as_mut().poll(cx) {
                    Poll::Ready(Ok(())) => return Poll::Ready(None),
                    // Abort the response, so that the client does not rely on it.
                    Poll::Ready(Err(unavailable)) => return Poll::Ready(Some(Err(unavailable))),
                    Poll::Pending => {
                        self.stage = Stage::Acking(settled);
                        return Poll::Pending;
                    }
                },
                Stage::Ended => return Poll::Ready(None),
            }
        }
    }
}

/// Fails only if the messages are known to stay in their queue. While the ack may still remove them, the client needs a
/// complete response, and needs it before it gives up.
async fn wait_for_ack<T>(
    ack: impl Future<Output = Result<T, Unavailable>>,
    clock: Clock,
    timeout: Duration,
) -> Result<(), Unavailable> {
    match clock.timeout(timeout, ack).await {
        Ok(Ok(_) | Err(Unavailable::Unknown)) | Err(_) => Ok(()),
        Ok(Err(unavailable)) => Err(unavailable),
    }
}

/// Detects that data was written: the HTTP server has dropped it and flushed the connection afterwards.
struct WriteTracker {
    flushes: FlushCounter,
    /// The flush count at the time when the data was dropped.
    flushes_at_drop: AtomicU64,
}

impl WriteTracker {
    fn poll(&self, cx: &Context<'_>) -> bool {
        self.flushes.wait(cx.waker());
        self.flushes.count() > self.flushes_at_drop.load(Ordering::Acquire)
    }
}

struct ResponseBytes {
    text: Bytes,
    _reservation: MemoryReservation,
    written: Arc<WriteTracker>,
}

impl AsRef<[u8]> for ResponseBytes {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Drop for ResponseBytes {
    fn drop(&mut self) {
        self.written.flushes_at_drop.store(self.written.flushes.count(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_response_is_aborted_only_if_its_messages_stay_in_the_queue() {
        let failed = |error| wait_for_ack::<()>(ready(Err(error)), Clock::real(), LEADER_TIMEOUT);

        assert_eq!(failed(Unavailable::NotLeader).await, Err(Unavailable::NotLeader));
        assert_eq!(failed(Unavailable::Unknown).await, Ok(()));
        assert_eq!(wait_for_ack::<()>(pending(), Clock::real(), Duration::ZERO).await, Ok(()));
    }
}
