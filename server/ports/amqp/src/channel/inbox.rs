//! The requests that a channel has yet to execute.
//!
//! The channel takes them all at once, so a client that sends one at a time reuses the same memory for each. The
//! connection's backlog bounds their number.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use crate::exception::Exception;
use crate::protocol::{BasicPublish, Method};
use crate::publishing::Publication;
use crate::shared::Charge;

/// A list that has grown beyond this many requests is freed once they are executed.
const MAX_KEPT_REQUESTS: usize = 1_024;

/// What a client asks of a channel.
pub(crate) enum Request {
    Method(Method),
    Publish(BasicPublish, Box<Publication>),
    /// A message that was rejected before its body was read.
    Invalid(Exception),
}

/// The reader's hold on a channel. Dropping it closes the channel, after the requests that it has got.
pub(crate) struct Inbox(pub(super) Arc<Requests>);

/// What the reader and a channel share.
#[derive(Default)]
pub(super) struct Requests {
    waiting: Mutex<Vec<(Request, Charge)>>,
    has_ended: AtomicBool,
    changed: Notify,
    /// Whether the broker has closed the channel.
    pub awaits_close_ok: AtomicBool,
}

impl Inbox {
    pub(crate) fn push(&self, request: Request, charge: Charge) {
        let mut waiting = self.0.waiting.lock();
        waiting.push((request, charge));

        if waiting.len() == 1 {
            self.0.changed.notify_one();
        }
    }

    /// Returns whether the broker has closed the channel.
    pub(crate) fn awaits_close_ok(&self) -> bool {
        self.0.awaits_close_ok.load(Ordering::Relaxed)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
        self.0.changed.notify_one();
    }
}

impl Requests {
    /// Waits for requests, and moves them to the empty `batch`. Returns false if no more will come. Cancel safe.
    pub(super) async fn take(&self, batch: &mut Vec<(Request, Charge)>) -> bool {
        debug_assert!(batch.is_empty(), "a request would be executed twice");
        if batch.capacity() > MAX_KEPT_REQUESTS {
            *batch = Vec::new();
        }

        loop {
            if !self.waiting.lock().is_empty() {
                std::mem::swap(&mut *self.waiting.lock(), batch);
                return true;
            }
            if self.has_ended.load(Ordering::Relaxed) {
                return false;
            }
            self.changed.notified().await;
        }
    }
}
