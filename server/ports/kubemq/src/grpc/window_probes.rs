//! Delays the acks of the pings with which grpc-go sizes its flow-control window.
//!
//! That library sends such a probe whenever it receives data and has none outstanding. So a client that makes one small
//! call at a time sends a probe for each, which doubles the packets and system calls of both sides. A probe has no timeout,
//! and enlarges the window only if more than 40 KiB arrive before its ack. Its ack can therefore wait while the connection
//! carries less than that. All other pings, such as those for keepalive, are acknowledged at once.

use std::task::Context;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::Clock;

use super::frames::{ACK_FLAG, HEAD_BYTES, PING};

/// The ack of a probe, whose payload is always the same.
pub(super) const PROBE_ACK: [u8; HEAD_BYTES] = [0, 0, 8, PING, ACK_FLAG, 0, 0, 0, 0, 2, 4, 16, 16, 9, 14, 7, 7];
/// An ack is due once this much was sent since the previous one.
const BYTES_PER_ACK: usize = 32 * 1024;
/// It is also due after this time.
const MAX_ACK_DELAY: Duration = Duration::from_secs(1);
/// The client averages the round trips of its first probes, so one late ack would keep its window small for long.
pub(super) const PROMPT_ACKS: u8 = 10;

/// The probes of one connection.
#[derive(Default)]
pub(super) struct WindowProbes {
    prompt_acks: u8,
    sent_bytes: usize,
    /// Set while an ack is held back.
    delay: Option<BoxFuture<'static, ()>>,
}

impl WindowProbes {
    pub(super) fn record_sent(&mut self, bytes: usize) {
        self.sent_bytes = self.sent_bytes.saturating_add(bytes);
    }

    /// Returns whether `frames` start with an ack that must not be written now.
    pub(super) fn holds_back(&mut self, frames: &[u8], clock: &Clock) -> bool {
        if self.delay.is_some() || !frames.starts_with(&PROBE_ACK) {
            return false;
        }

        if self.prompt_acks < PROMPT_ACKS || self.sent_bytes >= BYTES_PER_ACK {
            self.prompt_acks = self.prompt_acks.saturating_add(1);
            self.sent_bytes = 0;
            return false;
        }
        self.delay = Some(clock.sleep(MAX_ACK_DELAY));
        true
    }

    /// Returns whether the caller must now write the ack that was held back.
    pub(super) fn take_due_ack(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(delay) = &mut self.delay else { return false };

        let is_due = self.sent_bytes >= BYTES_PER_ACK || delay.as_mut().poll(cx).is_ready();
        if is_due {
            self.sent_bytes = 0;
            self.delay = None;
        }
        is_due
    }
}
