//! KubeMQ's protocol on top of a [`Session`]: its calls, its streams and its error strings.
//!
//! This layer maps KubeMQ's messages to and from the protocol-neutral ones and applies the rules that only KubeMQ has.
//! It reaches the broker only through the session, which checks every permission. It knows no transport: gRPC, REST
//! and the simulation all call it.
//!
//! Unary calls are methods of [`Api`]. The streams are [`upstream`], [`downstream`], [`queue_stream`] and [`events`].
//!
//! `QueuesUpstream` and `QueuesDownstream` do not decode their messages. They parse the bytes into slices
//! (`proto/src/view`) and copy those into the operation, or into the buffer that goes to the socket. The result has
//! the same bytes as the generated encoder's, which the tests check with random messages. Bytes that the view does not
//! accept go through the generated decoder. So does a sent message that is invalid, that a route or a trace concerns,
//! or whose tags a rule reads (`session/send/producer/encoded`).

pub mod downstream;
mod error;
pub mod events;
pub(crate) mod management;
pub mod queue_stream;
mod queues;
mod remote_settlement;
mod requests;
mod settlement;
#[cfg(test)]
mod tests;
pub mod upstream;
mod validate;

pub use error::error_text;
pub use validate::wants_stored_events;

use crate::session::{Published, Session};

/// KubeMQ's unary calls, made with the permissions of one session.
///
/// KubeMQ reports some errors in the fields of a response and ends the call with others. The methods return the latter
/// as `Err`.
#[derive(Clone, Copy)]
pub struct Api<'a>(&'a Session);

/// The response to a send, with what KubeMQ's messages have no field for.
#[derive(Clone, Debug)]
pub struct Sent<T> {
    /// The response.
    pub response: T,
    /// Whether the send stored nothing new, because it repeats one that a `dedupBy` rule remembers.
    pub is_duplicate: bool,
    /// The indexes of the messages that are duplicates, ascending.
    pub duplicates: Vec<usize>,
}

impl<T> Sent<T> {
    /// Builds the response from the results of a call.
    fn new<R: AsRef<[Published]>>(results: R, respond: impl FnOnce(R) -> T) -> Self {
        let receipts =
            || results.as_ref().iter().enumerate().filter_map(|(at, it)| Some((at, it.result.as_ref().ok()?)));
        let duplicates: Vec<usize> = receipts().filter(|(_, it)| it.is_duplicate).map(|(at, _)| at).collect();
        let is_duplicate = !duplicates.is_empty() && duplicates.len() == receipts().count();
        Self { response: respond(results), is_duplicate, duplicates }
    }
}

impl Session {
    /// Returns KubeMQ's calls for this session.
    #[must_use]
    pub fn kubemq(&self) -> Api<'_> {
        Api(self)
    }
}
