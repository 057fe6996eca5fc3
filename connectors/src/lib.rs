//! The binding engine, which connects channels to external systems.
//!
//! A *binding* connects one source to one target, with middleware between them. A [`Target`] is an external system that
//! executes a channel's messages as requests. A [`Source`] is an external system whose items become messages in a
//! channel. The kinds of sources and targets are in the crate `kubemq-drivers`, and the program passes them in as a
//! [`Registry`]. This crate accesses the broker through one trait, and never sees Raft or the message files.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own.
//!
//! | Layer | Job |
//! |---|---|
//! | [`config`], [`isolation`] | Parses bindings from files and from the API; runs a driver in a child process |
//! | [`check`], [`circles`], [`registry`] | Finds what would keep a binding from running, by itself or beside others; finds a kind by name |
//! | [`engine`] | Runs the bindings: fetches, schedules, retries and settles messages |
//! | [`middleware`], [`remote`] | What wraps each call of a target; the client of another broker |
//! | [`keep_offsets`] | The settings of a binding that copies topics into mirrors |
//! | [`binding`], [`channel_target`], [`echo`] | A validated binding; the two targets that need no driver |
//! | [`transform`] | Runs a jq program on a message, within bounds |
//! | [`channels`], [`loopback`] | The descriptions of the kinds `kubemq.*`; addresses of the node's own machine |
//! | [`describe`] | How a kind describes itself |
//! | [`target`], [`path`] | The interface of a target; loop detection |
//! | [`broker`], [`source`] | The interfaces of a broker and of a source |
//! | [`mirror`] | The interfaces of a partitioned log and of its mirrors |
//! | [`template`], [`trace`], [`saved_value`] | Placeholders; the interfaces for spans and for state that survives a restart |
//! | [`dead_letter`], [`content`] | A message that a binding has given up on; the type and encoding of a body |
//! | [`request`] | Messages, requests and responses |
//! | [`values`], [`fields`] | Validated settings; lists of fields that include groups |
//! | [`failure`] | Failures and their classes |
//! | [`secret`], [`runtime`] | The displayed form of secrets; time, randomness and tasks |
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "external systems cannot be simulated, so only the path of stored messages must go through `runtime`"
)]

// `testing` is also compiled in the tests of the drivers, so it refers to this crate by name.
#[cfg(test)]
extern crate self as kubemq_connectors;

pub mod binding;
pub mod broker;
pub mod channel_target;
pub mod channels;
pub mod check;
pub mod circles;
pub mod config;
pub mod content;
pub mod dead_letter;
pub mod describe;
pub mod echo;
pub mod engine;
pub mod failure;
pub mod fields;
pub mod isolation;
pub mod keep_offsets;
pub mod loopback;
pub mod middleware;
pub mod mirror;
pub mod path;
pub mod registry;
pub mod remote;
pub mod request;
pub mod runtime;
pub mod saved_value;
pub mod secret;
pub mod source;
pub mod target;
pub mod template;
#[cfg(test)]
mod testing;
pub mod trace;
pub mod transform;
pub mod values;

pub use binding::Binding;
pub use broker::{Broker, Pattern};
pub use describe::{KindInfo, SourceKind, TargetKind};
pub use engine::Engine;
pub use failure::{Failure, FailureClass, Fault};
pub use registry::Registry;
pub use request::{Message, Operation, Request, Response};
pub use source::{Item, ItemRules, OnError, Sink, Source};
pub use target::{BatchOutcome, Batching, InputFormat, LocalChannels, Progress, Settings, Siblings, Target, WaitScope};
pub use values::{Field, Values};
