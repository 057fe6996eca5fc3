//! Everything between a consumer's request and its queue messages: waiting for them, reading their bodies, and fitting
//! them into a response. What happens to them afterwards is in [`settle`](super::settle).
//!
//! A request changes its form on the way. KubeMQ's `Get` becomes a [`Fetch`](super::Fetch), which says how much to take
//! and how long to wait. With the name of its queue, that is a [`Take`](super::Take). The gateway serves it by opening
//! a `Poll` on the leader, which is the consumer's position among those that wait.

pub(crate) mod batching;
pub(super) mod consumer;
pub(super) mod deferred_ack;
pub(super) mod delivery;
pub(super) mod direct;
pub(super) mod entry_reader;
pub(crate) mod named_streams;
pub(super) mod prefetch;
pub(crate) mod reader;
pub(crate) mod response_limit;
pub(super) mod stalls;
pub(crate) mod take;

use super::Session;

/// The caller's operations that take messages from queues.
#[derive(Clone, Copy)]
pub struct Receiver<'a> {
    session: &'a Session,
}

impl Session {
    /// Returns the caller's operations that take messages from queues.
    #[must_use]
    pub fn receiver(&self) -> Receiver<'_> {
        Receiver { session: self }
    }
}
