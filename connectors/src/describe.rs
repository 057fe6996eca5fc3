//! How a kind describes itself. The validation of configurations and requests, `kubemq bindings kinds`, the manifest
//! and the catalog in the manual are all generated from these descriptions.
//!
//! ```
//! use kubemq_connectors::{Field, Operation};
//!
//! const FIELDS: &[Field] = &[
//!     Field::text("url", "the URL of the server").required().secret().example("redis://localhost:6379"),
//!     Field::seconds("timeout", 1, 3600, "request timeout in seconds").default("30"),
//! ];
//! const GET: Operation = Operation {
//!     name: "get",
//!     about: "returns the value of a key",
//!     fields: &[Field::text("key", "the key").required()],
//! };
//! # assert_eq!(FIELDS[1].name, "timeout"); assert_eq!(GET.name, "get");
//! ```

use futures_util::future::BoxFuture;
pub use kubemq_schema::{Field, Kind};

use crate::binding::OnError;
use crate::{Failure, Settings, Source, Target};

/// An operation that a target supports. A request selects it with `method: NAME` in its metadata, which also carries
/// the fields. A target with a single operation leaves its name empty, and needs no `method`.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The value of `method`.
    pub name: &'static str,
    /// What the operation does and returns.
    pub about: &'static str,
    /// The other metadata keys that it reads.
    pub fields: &'static [Field],
}

/// The description shared by kinds of targets and kinds of sources.
#[derive(Clone, Copy, Debug)]
pub struct KindInfo {
    /// The name, as in `kind: cache.redis`.
    pub name: &'static str,
    /// Other accepted names.
    pub aliases: &'static [&'static str],
    /// A one-sentence summary.
    pub about: &'static str,
    /// Its settings.
    pub fields: &'static [Field],
    /// Settings of KubeMQ's connectors that are accepted and ignored.
    pub ignored: &'static [&'static str],
    /// What it was tested against, such as `Redis 7.0`. A stand-in is identified as one.
    pub tested_with: &'static str,
    /// What to know before using it, such as what a repeated request does and which key prevents duplicates.
    pub notes: &'static str,
    /// The properties of a runnable example, as YAML without indentation.
    pub example: &'static str,
}

/// Creates a target from its settings. The external system need not be up yet: a kind that cannot start without it
/// fails as unavailable, and is retried.
pub type Connect = fn(Settings) -> BoxFuture<'static, Result<Box<dyn Target>, Failure>>;

/// Creates a source from its settings, like [`Connect`].
pub type Open = fn(Settings) -> BoxFuture<'static, Result<Box<dyn Source>, Failure>>;

/// A kind of target.
#[derive(Clone, Copy)]
pub struct TargetKind {
    /// Its name, settings and example.
    pub about: KindInfo,
    /// The supported operations; empty if requests have no `method`.
    pub operations: &'static [Operation],
    /// Creates a target of this kind.
    pub connect: Connect,
}

/// A kind of source.
#[derive(Clone, Copy)]
pub struct SourceKind {
    /// Its name, settings and example.
    pub about: KindInfo,
    /// The supported `on_error` values, the default first. With `Block` and `Requeue` the failure is returned to the
    /// source, which handles it. Empty if failures are reported to the item's sender.
    pub on_error: &'static [OnError],
    /// Creates a source of this kind.
    pub open: Open,
}
