//! The kinds of sources and targets that connect bindings to external systems, each behind a cargo feature.
//!
//! A kind is one file in [`sources`] or [`targets`], and one line in the list behind [`REGISTRY`]. It declares its
//! settings in its description, from which validation, command output and the manual are generated. `README.md`
//! explains how to write one.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own.
//!
//! | Layer | Job |
//! |---|---|
//! | [`catalog`], `fuzzing` | The reference of all kinds, as Markdown and as JSON; entry points for the fuzzer |
//! | [`inspect`] | Connects a migration to its Kafka cluster |
//! | `registry` | The list of all kinds |
//! | [`sources`] | The kinds of sources |
//! | [`targets`] | The kinds of targets |
//! | `clients`, `s3`, `folder` | The clients for other message brokers, for object stores and for local files |
//! | `inspector` | What a migration reads from Kafka |
//! | `cloud` | Credentials, signatures and clients for the cloud services |
//! | `messaging`, `oauth` | What the kinds for other message brokers share; OAuth 2.0 access tokens |
//! | `chosen_by` | Whether the binding or the message names a destination |
//! | `http` | The HTTP client |
//! | `socket`, `system_roots` | The options of our own TCP connections; the system's CA certificates |
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "external systems cannot be simulated, so time and tasks need not go through the runtime interfaces here"
)]

pub mod catalog;
#[cfg(any(feature = "http", feature = "messaging"))]
mod chosen_by;
#[cfg(feature = "messaging")]
mod clients;
#[cfg(feature = "cloud")]
mod cloud;
#[cfg(feature = "filesystem")]
mod folder;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(feature = "http")]
mod http;
pub mod inspect;
mod inspector;
#[cfg(feature = "messaging")]
mod messaging;
#[cfg(feature = "http")]
mod oauth;
mod registry;
#[cfg(feature = "s3")]
mod s3;
mod socket;
pub mod sources;
#[cfg(any(feature = "http", feature = "messaging"))]
mod system_roots;
pub mod targets;

pub use registry::REGISTRY;
