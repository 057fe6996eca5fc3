//! KubeMQ's protocol on top of a [`Session`]: its calls, its streams and its error strings.
//!
//! This layer maps KubeMQ's messages to and from the protocol-neutral ones and applies the rules that only KubeMQ has.
//! It reaches the broker only through the session, which checks every permission. It knows no transport: gRPC, REST
//! and the simulation all call it.
//!
//! Unary calls are methods of [`Api`]. The streams are [`upstream`], [`downstream`], [`queue_stream`] and [`events`].
//! What the SDKs need beyond the protocol is in a [`ClientProfile`], and their limits on responses are found in `sizes`.
//!
//! `QueuesUpstream` and `QueuesDownstream` do not decode their messages. They parse the bytes into slices
//! (`proto/src/view`) and copy those into the operation, or into the buffer that goes to the socket. The result has
//! the same bytes as the generated encoder's, which the tests check with random messages. Bytes that the view does not
//! accept go through the generated decoder. So does a sent message that is invalid, that a route or a trace concerns,
//! or whose tags a rule reads (`server/gateway/src/send/producer`).

pub mod downstream;
pub mod events;
pub(crate) mod leases;
pub(crate) mod management;
pub mod queue_stream;
mod queues;
mod remote_settlement;
mod requests;
mod settlement;
pub(crate) mod sizes;
#[cfg(test)]
mod tests;
pub mod upstream;
mod validate;

use kubemq_gateway::Session;
use kubemq_gateway::send::Published;
pub use remote_settlement::attach;
pub(crate) use validate::wants_stored_events;

use self::sizes::ResponseLimit;

/// What the transport knows about a client's library. The default is a client that needs no special care.
#[derive(Clone, Debug, Default)]
pub struct ClientProfile {
    /// The largest response that it accepts.
    pub response_limit: ResponseLimit,
    /// Whether it may be kubemq-go, which must be told when a transaction is complete.
    pub needs_completions: bool,
    /// Whether it may be an SDK that sends the TTL of a cached response in milliseconds.
    pub may_send_ttl_in_millis: bool,
}

static PLAIN_CLIENT: ClientProfile =
    ClientProfile { response_limit: ResponseLimit::NONE, needs_completions: false, may_send_ttl_in_millis: false };

/// KubeMQ's unary calls, made with the permissions of one session.
///
/// KubeMQ reports some errors in the fields of a response and ends the call with others. The methods return the latter
/// as `Err`.
#[derive(Clone, Copy)]
pub struct Api<'a> {
    session: &'a Session,
    client: &'a ClientProfile,
}

impl<'a> Api<'a> {
    /// Adapts the calls to a client's library.
    #[must_use]
    pub fn for_client(self, client: &'a ClientProfile) -> Self {
        Self { client, ..self }
    }
}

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

/// Gives a [`Session`] KubeMQ's calls.
pub trait KubemqApi {
    /// Returns KubeMQ's calls for this session.
    fn kubemq(&self) -> Api<'_>;
}

impl KubemqApi for Session {
    #[inline]
    fn kubemq(&self) -> Api<'_> {
        Api { session: self, client: &PLAIN_CLIENT }
    }
}
