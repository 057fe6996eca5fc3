//! How long a connection that must close may go on sending. A response may hold messages that have already left their
//! queue, so a slow link must not cut it off.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kubemq_runtime::Clock;

/// How long a connection that sends no response may stay open after the server has stopped or told it to close.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for one that does.
pub(super) const MAX_CLOSE_TIME: Duration = Duration::from_secs(600);
/// Less than this within the timeout may be only control frames.
const MIN_PROGRESS_BYTES: usize = 4096;

/// Counts the output of a connection. Clones share the count.
#[derive(Clone, Default)]
pub struct SentBytes(Arc<AtomicUsize>);

impl SentBytes {
    /// Counts bytes that were written to the socket.
    #[inline]
    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Waits for `closing` as long as the output makes progress.
    pub(super) async fn wait_while_sending<T>(&self, clock: &Clock, closing: impl Future<Output = T>) -> Option<T> {
        let mut closing = pin!(closing);

        for _ in 0..MAX_CLOSE_TIME.as_secs() / CLOSE_TIMEOUT.as_secs() {
            self.0.store(0, Ordering::Relaxed);
            if let Ok(result) = clock.timeout(CLOSE_TIMEOUT, closing.as_mut()).await {
                return Some(result);
            }

            if self.0.load(Ordering::Relaxed) < MIN_PROGRESS_BYTES {
                break;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_response_in_progress_delays_the_close() {
        let clock = Clock::real();

        for (bytes_per_second, seconds, finishes) in [(10_000, 20, true), (17, 20, false), (10_000, 700, false)] {
            let sent = SentBytes::default();
            let response = async {
                for _ in 0..seconds {
                    sent.add(bytes_per_second);
                    clock.sleep(Duration::from_secs(1)).await;
                }
            };

            assert_eq!(sent.wait_while_sending(&clock, response).await.is_some(), finishes);
        }
    }
}
