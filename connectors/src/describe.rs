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

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
pub use kubemq_schema::Kind;

use crate::mirror::LogReader;
use crate::{Failure, Field, OnError, Operation, Settings, Source, Target, Values};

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
    /// Whether the target is another message broker, from which a message can come back.
    pub is_broker: bool,
    /// Whether it reads or writes the server's own files, which only a bindings file may make it do.
    pub uses_server_files: bool,
    /// Returns why only a bindings file may use these settings.
    pub api_restriction: fn(&Values) -> Option<String>,
    /// The default placement of a source whose input belongs to one machine.
    pub local_placement: Option<Placement>,
    /// The default of a source's `max_inflight` if the target takes batches, where that differs.
    pub batch_window: Option<usize>,
    /// How a source is read for `keep_offsets`, if it supports that.
    pub log: Option<LogKind>,
    /// Returns warnings about settings of a source that protect less than they seem to.
    pub warnings: fn(&Values) -> Vec<String>,
    /// Returns whether a source accepts messages from other machines without authentication, given the broker's
    /// [`interface`](crate::broker::PortSettings::interface).
    pub is_open: fn(&Values, Option<IpAddr>) -> bool,
    /// Returns why a source must not run, if it would admit callers by mistake, given whether the broker's clients
    /// must authenticate.
    pub missing_protection: fn(&Values, bool) -> Option<String>,
    /// Returns why a source cannot run beside another of its kind, given the other's binding and settings.
    pub conflict: fn(&Values, &str, &Values) -> Option<String>,
}

impl KindInfo {
    /// The values for what a description leaves out, as in `KindInfo { name: "echo", ..KindInfo::DEFAULTS }`.
    pub const DEFAULTS: Self = Self {
        name: "",
        aliases: &[],
        about: "",
        fields: &[],
        ignored: &[],
        tested_with: "",
        notes: "",
        example: "",
        is_broker: false,
        uses_server_files: false,
        api_restriction: |_| None,
        local_placement: None,
        batch_window: None,
        log: None,
        warnings: |_| Vec::new(),
        is_open: |_, _| false,
        missing_protection: |_, _| None,
        conflict: |_, _, _| None,
    };
}

/// Where a binding runs in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// On one of the nodes that have it. It fails over to another.
    OneNode,
    /// On every node that has it.
    EveryNode,
}

/// Creates a target from its settings. The external system need not be up yet: a kind that cannot start without it
/// fails as unavailable, and is retried.
pub type Connect = fn(Settings) -> BoxFuture<'static, Result<Box<dyn Target>, Failure>>;

/// Creates a source from its settings, like [`Connect`].
pub type Open = fn(Settings) -> BoxFuture<'static, Result<Box<dyn Source>, Failure>>;

/// Creates a log reader from a source's settings, like [`Connect`].
pub type OpenLog = fn(Settings) -> BoxFuture<'static, Result<Arc<dyn LogReader>, Failure>>;

/// A source whose topics can be copied with their offsets.
#[derive(Clone, Copy, Debug)]
pub struct LogKind {
    /// Creates its reader.
    pub open: OpenLog,
    /// Returns the settings, in backquotes, with which the copy would not be exact.
    pub conflicts: fn(&Values) -> Vec<&'static str>,
    /// The setting that has the source's address.
    pub address_field: &'static str,
    /// If the source reads only records that are newer than its binding, returns a name for what it reads. It then gets
    /// a [`Baseline`](crate::mirror::Baseline), which is saved under that name.
    pub baseline_name: fn(&Values) -> Option<String>,
}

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
