//! Connects channels to external systems.
//!
//! A *binding* connects one source to one target, with middleware between them. A [`Target`] is an external system that
//! executes a channel's messages as requests. A [`Source`] is an external system whose items become messages in a
//! channel. Each kind of source or target is one file plus one line in the [`registry`]. A kind declares its settings
//! in its description, from which validation, command output and the manual are generated.
//!
//! This crate accesses the broker through one trait, and never sees Raft or the message files.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "external systems cannot be simulated, so time and tasks need not go through the runtime interfaces here"
)]

pub mod binding;
pub mod broker;
pub mod catalog;
pub mod channels;
pub mod check;
#[cfg(feature = "cloud")]
mod cloud;
pub mod config;
pub mod describe;
#[cfg(any(feature = "http", feature = "messaging"))]
mod encryption;
pub mod engine;
pub mod failure;
#[cfg(feature = "filesystem")]
mod folder;
#[cfg(feature = "stomp")]
pub mod fuzzing;
#[cfg(feature = "http")]
mod http;
pub mod isolation;
mod known;
#[cfg(feature = "messaging")]
mod messaging;
pub mod middleware;
#[cfg(feature = "http")]
mod oauth;
mod path;
pub mod registry;
pub mod remote;
pub mod request;
#[cfg(feature = "s3")]
mod s3;
mod saved_value;
pub mod secret;
pub mod source;
pub mod sources;
pub mod target;
pub mod targets;
pub mod template;
#[cfg(test)]
pub(crate) mod testing;
pub mod values;

pub use binding::{Binding, OnError};
pub use broker::{Broker, Pattern};
pub use describe::{Field, Operation, SourceKind, TargetKind};
pub use engine::Engine;
pub use failure::{Failure, FailureClass};
pub use request::{Message, Request, Response};
pub use source::{Item, ItemRules, Sink, Source};
pub use target::{BatchOutcome, Batching, InputFormat, Progress, Settings, Siblings, Target};
pub use values::Values;
