//! The engine runs each binding in isolation. A binding that hangs, panics or is flooded does not affect the others.
//!
//! Start reading at `worker`, then `stored.rs`, which moves a message from a queue to a target and settles it, and
//! `scheduler`, which decides what a failure means.

mod backlog;
mod batches;
mod breaker;
mod call;
mod context;
mod copier;
mod dead_letters;
mod events;
mod external;
mod held;
mod job;
mod lease;
mod multi_target;
mod outputs;
mod placeholders;
mod priorities;
mod pubsub;
mod rejections;
mod report;
mod scheduler;
mod settle;
mod skip;
mod standby;
mod state;
mod stored;
#[cfg(test)]
mod tests;
mod turns;
mod waits;
mod worker;

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join, join_all};
use kubemq_runtime::Task;

pub use self::backlog::MAX_PENDING_MESSAGES;
pub use self::copier::MAX_STUCK_TOPICS;
pub use self::events::{MAX_BUFFERED_EVENT_BYTES, MAX_BUFFERED_EVENTS};
pub use self::held::{Blocker, HELD_MESSAGE, MAX_PREVIEW_BYTES};
pub use self::lease::Lease;
pub(crate) use self::placeholders::{colliding_placeholder, unfilled_placeholders};
pub use self::rejections::REJECTIONS_OF_A_FAULT;
pub use self::report::{Status, error_response};
pub use self::skip::{Skip, SkipOutcome};
use self::standby::Standbys;
pub use self::state::{DROPPED_EVENT, Phase};
pub use self::stored::{MAX_SET_ASIDE_BYTES, MAX_SET_ASIDE_MESSAGES};
pub use self::waits::{MAX_RETRY_AFTER, MAX_WAITS};
use self::worker::Worker;
pub(crate) use self::worker::{EndpointProblem, Role, dry_run};
pub use self::worker::{default_client_id, shared_offsets};
use crate::broker::LocalBroker;
use crate::middleware::{log, metadata, rate_limit, retry};
use crate::{Binding, Field, channel_target, runtime};

/// A binding's `properties`: the middleware settings, how messages are distributed among several targets, and what a
/// message keeps when it moves between channels.
pub const PROPERTY_FIELDS: &[&[Field]] =
    &[metadata::FIELDS, log::FIELDS, retry::FIELDS, rate_limit::FIELDS, multi_target::FIELDS, channel_target::FIELDS];

/// How long a binding that was removed from the configuration may take to finish its in-flight work.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The bindings that run in a broker.
///
/// Its futures are boxed, because the crate that awaits an `async fn` compiles it, and the program is not optimized.
pub struct Engine {
    local_broker: Arc<dyn LocalBroker>,
    /// In configuration order.
    running: Mutex<Vec<Running>>,
    /// The names of the bindings that finish their in-flight work. Locked after `running`.
    stopping: Mutex<Vec<String>>,
    standbys: Standbys,
    /// The names of the paused bindings, including those that do not run here. Locked before `running`.
    paused: Mutex<BTreeSet<String>>,
    /// The lease under which bindings start. A standalone broker has none.
    lease: Mutex<Option<Lease>>,
    /// The lock ensures that one configuration is applied at a time, and none after the engine has stopped.
    has_stopped: tokio::sync::Mutex<bool>,
}

struct Running {
    worker: Arc<Worker>,
    task: Task<()>,
}

impl Engine {
    /// Returns an engine without bindings.
    #[must_use]
    pub fn new(local_broker: Arc<dyn LocalBroker>) -> Self {
        Self {
            local_broker,
            running: Mutex::default(),
            stopping: Mutex::default(),
            standbys: Standbys::default(),
            paused: Mutex::default(),
            lease: Mutex::default(),
            has_stopped: tokio::sync::Mutex::default(),
        }
    }

    /// Returns whether the `address` of a source or a target means this broker.
    #[must_use]
    pub fn is_local_address(&self, address: &str) -> bool {
        address.is_empty() || self.local_broker.is_own_address(address)
    }

    /// Ties the bindings that start from now on to a lease, except those that run on every node. When it ends, they
    /// abandon their requests and release their messages. Only [`apply`](Self::apply) starts them again.
    pub fn set_lease(&self, lease: Lease) {
        *self.lease.lock().unwrap_or_else(PoisonError::into_inner) = Some(lease);
    }

    /// Saves where a binding's sources that read only new data start, unless that is known already: now, or at `since`, in
    /// nanoseconds since the Unix epoch. For the other starts, it saves which channel they refer to. The binding need not
    /// run here.
    pub fn save_start(&self, binding: &Binding, since: Option<u64>) -> BoxFuture<'static, Result<(), crate::Failure>> {
        let worker = Worker::new(binding.clone(), Arc::clone(&self.local_broker));
        Box::pin(async move { worker.save_start(since).await })
    }

    /// Keeps the default retention from deleting the stored events that a binding has yet to read, even if it is paused
    /// or cannot start. It must be called again before the binding's offsets lapse. The binding need not run here.
    pub fn hold_events(&self, binding: &Binding) -> BoxFuture<'static, Result<(), crate::Failure>> {
        let worker = Worker::new(binding.clone(), Arc::clone(&self.local_broker));
        Box::pin(async move { worker.hold_events().await })
    }

    /// Runs exactly these bindings. Unchanged bindings keep running. A changed binding finishes its in-flight work,
    /// stops and restarts. Call this on the runtime that the bindings should run on.
    pub fn apply(&self, bindings: Vec<Binding>) -> BoxFuture<'_, ()> {
        self.replace_bindings(bindings).boxed()
    }

    async fn replace_bindings(&self, bindings: Vec<Binding>) {
        let has_stopped = self.has_stopped.lock().await;
        if *has_stopped {
            return;
        }

        let (previous, new) = self.keep_unchanged(bindings);
        self.subscribe_for_changed(&previous, &new).await;
        stop_all(previous, STOP_GRACE_PERIOD).await;
        self.stopping.lock().unwrap_or_else(PoisonError::into_inner).clear();
        let paused = self.paused.lock().unwrap_or_else(PoisonError::into_inner);
        let started: Vec<Running> = new
            .into_iter()
            .map(|binding| {
                let worker = self.new_worker(binding);
                if let Some(standby) = self.standbys.take(&worker.binding) {
                    worker.adopt_subscribers(&standby);
                }
                if paused.contains(&*worker.binding.name) {
                    worker.pause();
                }
                Running { task: runtime::spawn("binding", Arc::clone(&worker).run()), worker }
            })
            .collect();
        self.lock().extend(started);
    }

    fn new_worker(&self, binding: Binding) -> Arc<Worker> {
        let worker = Worker::new(binding, Arc::clone(&self.local_broker));
        worker.set_lease(self.lease.lock().unwrap_or_else(PoisonError::into_inner).as_ref());
        worker
    }

    /// Returns the bindings to stop and those to start. The others stay visible to reports and pauses throughout.
    fn keep_unchanged(&self, bindings: Vec<Binding>) -> (Vec<Running>, Vec<Binding>) {
        let mut kept = self.lock();
        let mut previous = std::mem::take(&mut *kept);
        let mut new = Vec::new();

        for binding in bindings {
            match previous.iter().position(|running| *running.worker.binding == binding && !running.worker.is_fenced())
            {
                Some(index) => kept.push(previous.swap_remove(index)),
                None => new.push(binding),
            }
        }

        let stopping = previous.iter().map(|running| running.worker.binding.name.to_string()).collect();
        *self.stopping.lock().unwrap_or_else(PoisonError::into_inner) = stopping;
        (previous, new)
    }

    /// Returns the names of the bindings that were removed or changed, and still finish their in-flight work.
    #[must_use]
    pub fn stopping(&self) -> Vec<String> {
        self.stopping.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops all bindings. They accept no new messages, and in-flight work has `grace` to finish. Messages that are
    /// still unsettled then are redelivered after the next start.
    pub fn stop(&self, grace: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            *self.has_stopped.lock().await = true;
            let running = std::mem::take(&mut *self.lock());
            let standbys = runtime::timeout(grace, standby::end_all(self.standbys.close()));
            join(stop_all(running, grace), standbys.map(drop)).await;
        })
    }

    /// Pauses exactly these bindings, now and whenever they start, and resumes all others.
    pub fn set_paused(&self, names: BTreeSet<String>) {
        let mut paused = self.paused.lock().unwrap_or_else(PoisonError::into_inner);
        for Running { worker, .. } in &*self.lock() {
            if names.contains(&*worker.binding.name) {
                worker.pause();
            } else {
                worker.resume();
            }
        }
        *paused = names;
    }

    /// Returns the message that [`skip`](Self::skip) would start with.
    #[must_use]
    pub fn blocker(&self, name: &str, token: Option<&str>) -> Option<Blocker> {
        let state = &self.find(name)?.state;
        state.skips.show(token, &state.held)
    }

    /// Has up to `count` messages that block a binding dead-lettered, starting with the one that `token` names. A message
    /// that is in flight, back with its source or not tried yet becomes a dead letter only if it fails. Returns `None` if
    /// no such message waits for a retry here.
    #[must_use]
    pub fn skip(&self, name: &str, token: Option<&str>, count: NonZeroU32) -> Option<Skip> {
        self.find(name)?.state.skip(token, count)
    }

    fn find(&self, name: &str) -> Option<Arc<Worker>> {
        let running = self.lock();
        running.iter().find(|running| &*running.worker.binding.name == name).map(|running| Arc::clone(&running.worker))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn stop_all(running: Vec<Running>, grace: Duration) {
    for Running { worker, .. } in &running {
        worker.stop(grace);
    }

    join_all(running.into_iter().map(|Running { worker, mut task }| async move {
        if runtime::timeout(grace, &mut task).await.is_err() {
            tracing::warn!(
                binding = &*worker.binding.name,
                "binding did not stop within the grace period and was aborted"
            );
            task.abort();
        }
    }))
    .await;
}
