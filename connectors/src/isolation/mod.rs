//! Runs a source or target in a child process, so that a crash in its driver cannot end the broker.
//!
//! This is for drivers that are built on a C library. The child is this program again, with a socket as its standard
//! input. It runs one endpoint, and exits when the socket closes. If it crashes, the binding sees an outage: nothing in
//! flight is confirmed, and the endpoint starts again after a backoff.

mod child;
mod link;
mod log;
mod log_wire;
mod process;
mod proxy;
mod sink;
mod wire;

use std::ffi::OsString;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

pub use self::child::serve;
use self::log::LogProxy;
use self::proxy::{SourceProxy, TargetProxy};
use crate::mirror::LogReader;
use crate::{Batching, Failure, ItemRules, Settings, Source, Target};

static CHILD_ARGUMENTS: OnceLock<Vec<OsString>> = OnceLock::new();

/// Turns isolation on. When this program is started with `arguments`, it must call [`serve`]. Only the first call counts.
pub fn enable(arguments: impl IntoIterator<Item = impl Into<OsString>>) {
    CHILD_ARGUMENTS.get_or_init(|| arguments.into_iter().map(Into::into).collect());
}

/// Returns whether a driver that needs isolation must start a child. That is not so in the child itself, nor while
/// settings are checked, which connects to nothing.
#[must_use]
pub fn is_required() -> bool {
    CHILD_ARGUMENTS.get().is_some() && !crate::check::is_checking()
}

/// Opens a source of the named kind in a child process. It learns whether an item was delivered, but gets no response.
///
/// # Errors
///
/// The failure of the kind's own constructor, or an outage if the child cannot start or crashes.
pub fn open(
    kind: &'static str,
    settings: Settings,
    rules: ItemRules,
) -> BoxFuture<'static, Result<Box<dyn Source>, Failure>> {
    Box::pin(async move { Ok(Box::new(SourceProxy::open(kind, &settings, rules).await?) as Box<dyn Source>) })
}

/// Opens the log reader of the named kind of source in a child process.
///
/// # Errors
///
/// As [`open`].
pub fn open_log(kind: &'static str, settings: Settings) -> BoxFuture<'static, Result<Arc<dyn LogReader>, Failure>> {
    Box::pin(async move { Ok(Arc::new(LogProxy::open(kind, &settings).await?) as Arc<dyn LogReader>) })
}

/// The batches that a target in a child process takes.
#[derive(Clone, Copy, Debug)]
pub struct Batches {
    /// Its [`Target::strict_batching`].
    pub strict: Batching,
    /// Its [`Target::unordered_batching`].
    pub unordered: Batching,
}

/// Connects a target of the named kind in a child process. The target must take raw messages, and no other batches.
///
/// # Errors
///
/// The failure of the kind's own constructor, or an outage if the child cannot start or crashes.
pub fn connect(
    kind: &'static str,
    settings: Settings,
    batches: Batches,
) -> BoxFuture<'static, Result<Box<dyn Target>, Failure>> {
    Box::pin(async move { Ok(Box::new(TargetProxy::connect(kind, settings, batches).await?) as Box<dyn Target>) })
}
