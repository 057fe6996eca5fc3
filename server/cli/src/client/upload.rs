//! A timeout that does not end a call while its request is being uploaded.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

/// The connection takes a chunk of any size at once, so only small chunks show how far it has got.
const CHUNK_BYTES: usize = 64 * 1024;

tokio::task_local! {
    /// The progress of the call that is being polled. This carries it through the generated client to [`track`].
    static PROGRESS: Arc<Progress>;
}

struct Progress {
    clock: Clock,
    last_at: Mutex<Instant>,
}

impl Progress {
    fn deadline(&self, limit: Duration) -> Instant {
        *self.last_at.lock() + limit
    }
}

/// Awaits a call. Returns `None` once no part of its request has been sent for `limit`.
pub(super) async fn timeout<F: Future>(clock: &Clock, limit: Duration, call: F) -> Option<F::Output> {
    let progress = Arc::new(Progress { clock: clock.clone(), last_at: Mutex::new(clock.now()) });
    let mut call = pin!(PROGRESS.scope(Arc::clone(&progress), call));

    loop {
        let deadline = progress.deadline(limit);
        if let Ok(output) = clock.timeout_at(deadline, call.as_mut()).await {
            return Some(output);
        }

        if progress.deadline(limit) == deadline {
            return None;
        }
    }
}

/// Makes a request body report its progress to the enclosing [`timeout`], if there is one.
pub(super) fn track(body: Body) -> Body {
    match PROGRESS.try_with(Arc::clone) {
        Ok(progress) => Body::new(TrackedBody { body, unsent: Bytes::new(), progress }),
        Err(_) => body,
    }
}

struct TrackedBody {
    body: Body,
    /// The rest of the last frame of `body`.
    unsent: Bytes,
    progress: Arc<Progress>,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.unsent.is_empty() {
            match ready!(http_body::Body::poll_frame(Pin::new(&mut this.body), context)) {
                Some(Ok(frame)) if frame.is_data() => this.unsent = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }

        *this.progress.last_at.lock() = this.progress.clock.now();

        let length = this.unsent.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(this.unsent.split_to(length)))))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use http_body_util::{BodyExt as _, Full};
    use kubemq_runtime::clock::{TimeSource, UnixNanos};

    use super::*;

    #[derive(Clone, Default)]
    struct ManualTime(Arc<Mutex<Instant>>);

    impl TimeSource for ManualTime {
        fn now(&self) -> Instant {
            *self.0.lock()
        }

        fn wall(&self) -> UnixNanos {
            UnixNanos(0)
        }

        fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
            let time = self.clone();
            Box::pin(poll_fn(move |_| if time.now() >= deadline { Poll::Ready(()) } else { Poll::Pending }))
        }
    }

    /// Uploads with a timeout of 30 seconds. Returns after how many seconds the call ended, and what had arrived.
    fn upload(request: &[u8], seconds_per_chunk: u64) -> (u64, Option<Vec<u8>>) {
        let time = ManualTime::default();
        let clock = Clock::new(time.clone());
        let call = async {
            let mut body = track(Body::new(Full::new(Bytes::copy_from_slice(request))));
            let mut received = Vec::<u8>::new();
            while let Some(frame) = body.frame().await {
                received.extend_from_slice(&frame.unwrap().into_data().unwrap());
                clock.sleep(Duration::from_secs(seconds_per_chunk)).await;
            }
            received
        };

        let mut call = pin!(timeout(&clock, Duration::from_secs(30), call));
        for second in 0..1000 {
            *time.0.lock() = Instant::default() + Duration::from_secs(second);
            if let Some(received) = call.as_mut().now_or_never() {
                return (second, received);
            }
        }

        panic!("the call did not end");
    }

    #[test]
    fn only_a_stalled_upload_times_out() {
        let request: Vec<u8> = (0..=250).cycle().take(4 * CHUNK_BYTES + 1).collect();

        assert_eq!(upload(&request, 40), (30, None));

        let slow = upload(&request, 20);
        assert_eq!(slow, (100, Some(request)));
    }
}
