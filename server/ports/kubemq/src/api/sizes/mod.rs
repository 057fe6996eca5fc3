//! Finds out how large a response a client accepts, so that no message is lost in one that it rejects.
//!
//! gRPC libraries reject responses above a limit that they do not tell the server. Most default to 4 MB. A client may
//! declare its limit. If it does not and uses such a library, the port probes for the limit: it delivers messages over
//! 4 MB one at a time, and [defers](DeferredAck) the auto-ack of each. A rejected message stays in the queue. From then
//! on the connection receives only smaller messages, and a periodic error about the large one.
//!
//! The session knows none of this. It gets the sizes in each `Fetch`, and returns messages
//! unacknowledged on request.
//!
//! | Type | Knows about |
//! |---|---|
//! | [`ResponseLimit`] | One call: the library of its client, or the limit that it declared |
//! | [`ObservedSizes`], [`AcceptedSizes`] | One connection: what its client has accepted and rejected |
//! | [`SizeRejections`] | The port: the clients that may reconnect after a rejection |

mod acceptance;
mod deferred_ack;
mod observed;
mod rejections;
mod response_limit;

pub(crate) use self::acceptance::{AcceptedSizes, SizeCheck};
pub(crate) use self::deferred_ack::DeferredAck;
pub use self::observed::MAX_REPORTED_QUEUES;
pub(crate) use self::observed::ObservedSizes;
pub use self::rejections::MAX_RECENT_REJECTIONS;
pub(crate) use self::rejections::SizeRejections;
pub(super) use self::response_limit::OversizeWatch;
pub(crate) use self::response_limit::ResponseLimit;
pub use self::response_limit::SAFE_RESPONSE_BYTES;
