//! Messages as the server handles them, and the forms in which it stores them.
//!
//! Everything here is a pure function of its input: the crate does no I/O and knows neither nodes nor clients. Other
//! nodes and later releases read what it encodes, so an encoding never changes its meaning.
//!
//! Start reading at [`Message`], and then in [`codec`].
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`codec`], [`packs`], [`topics`] | Messages in the log and between nodes; compressed copies of events; the settings of topics |
//! | `message`, [`batches`], [`document`], [`names`] | Messages; record batches; the catalog's JSON; derived names |

pub mod batches;
pub mod codec;
pub mod document;
mod message;
pub mod names;
pub mod packs;
pub mod topics;

pub use self::message::{
    DeliveredEvent, Dequeued, Enqueue, Message, Partition, Policy, Request, RequestKind, Response, Subscriber,
};
