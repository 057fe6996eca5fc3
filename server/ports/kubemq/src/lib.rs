//! KubeMQ's protocol, over gRPC ([`GrpcPort`]) and over HTTP and WebSocket ([`RestPort`]).
//!
//! Everything that is special about KubeMQ's SDKs belongs here, such as guessing the largest response that one accepts.
//! The crate reaches the broker only through a session of the gateway, which checks every permission.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`] | Re-exports the fixed limits of all layers, for the manual |
//! | `rest` | The routes, their envelopes, and WebSockets |
//! | `grpc` | Connections, calls and streams |
//! | [`api`] | What each call does. It knows no transport, so the simulation calls it too |
//! | `platform` | What differs between operating systems |
//!
//! Start reading at [`api`] for the semantics, and at [`GrpcPort`] for the way of a message.

pub mod api;
mod grpc;
pub mod limits;
mod platform;
mod rest;

pub use self::grpc::{Durations, GrpcOptions, GrpcPort};
pub use self::rest::{Origins, RestOptions, RestPort};

/// The checks of an HTTP request that the management port shares with this one.
pub mod http {
    pub use crate::grpc::headers::credentials;
    pub use crate::rest::browser::{BrowserError, check_browser, check_host};
}

/// What `tests/fuzz` calls.
#[doc(hidden)]
pub mod testing {
    pub use crate::grpc::frames::{ClientFrame, Scanner};
}
