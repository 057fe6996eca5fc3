//! Responses whose messages are settled automatically, but only after they have been written to the client.
//!
//! HTTP does not confirm that a response arrived. The closest approximation is to write the messages, then settle them,
//! and only then end the response. If the client disconnects earlier, the messages are redelivered.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use axum::body::{Bytes, HttpBody};
use futures_util::future::BoxFuture;
use http_body::Frame;
use kubemq_node::session::{DeferredAck, MemoryReservation, Unavailable};

use super::flushes::FlushCounter;

/// The body of such a response.
pub(super) struct SettlingBody {
    flushes: FlushCounter,
    stage: Stage,
}

enum Stage {
    /// The data to send, its memory reservation, and the ack that follows.
    Text(Bytes, MemoryReservation, DeferredAck),
    Sending(Arc<WriteTracker>, DeferredAck),
    Acking(BoxFuture<'static, Result<(), Unavailable>>),
    Ended,
}

impl SettlingBody {
    /// Creates the body. It holds the memory reservation until the data is written to the connection.
    pub(super) fn new(
        text: Bytes,
        reservation: MemoryReservation,
        deferred_ack: DeferredAck,
        flushes: FlushCounter,
    ) -> Self {
        Self { flushes, stage: Stage::Text(text, reservation, deferred_ack) }
    }
}

impl HttpBody for SettlingBody {
    type Data = Bytes;
    type Error = Unavailable;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Unavailable>>> {
        loop {
            match std::mem::replace(&mut self.stage, Stage::Ended) {
                Stage::Text(text, reservation, deferred_ack) => {
                    let written = Arc::new(WriteTracker {
                        flushes: self.flushes.clone(),
                        flushes_at_drop: AtomicU64::new(u64::MAX),
                    });
                    let bytes = ResponseBytes { text, _reservation: reservation, written: Arc::clone(&written) };
                    self.stage = Stage::Sending(written, deferred_ack);
                    return Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(bytes)))));
                }
                Stage::Sending(written, deferred_ack) => {
                    if !written.poll(cx) {
                        self.stage = Stage::Sending(written, deferred_ack);
                        return Poll::Pending;
                    }
                    let settled = deferred_ack.settle();
                    self.stage = Stage::Acking(Box::pin(async move {
                        match settled {
                            Some(settled) => settled.await.map(drop),
                            None => Ok(()),
                        }
                    }));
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
