//! The subscriptions of bindings that are about to start here, while another node or an older definition still runs them.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use super::worker::Worker;
use super::{Engine, Running};
use crate::{Binding, Failure, runtime};

/// How long a changed binding keeps its old definition while the new one subscribes.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Workers that only hold subscriptions, and never run.
#[derive(Default)]
pub(super) struct Standbys(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    workers: Vec<Arc<Worker>>,
    is_closed: bool,
}

impl Standbys {
    /// Removes the standby for exactly this definition.
    pub(super) fn take(&self, binding: &Binding) -> Option<Arc<Worker>> {
        let workers = &mut self.0.lock().workers;
        let index = workers.iter().position(|worker| *worker.binding == *binding)?;
        Some(workers.remove(index))
    }

    /// Removes all standbys, and accepts no more.
    pub(super) fn close(&self) -> Vec<Arc<Worker>> {
        let mut inner = self.0.lock();
        inner.is_closed = true;
        std::mem::take(&mut inner.workers)
    }

    /// Subscribes with `worker`, unless its binding has a standby already.
    async fn add(&self, worker: Arc<Worker>) -> Result<(), Failure> {
        let is_known = |inner: &Inner| inner.workers.iter().any(|other| other.binding == worker.binding);
        if is_known(&self.0.lock()) {
            return Ok(());
        }

        worker.subscribe_early(true).await?;

        let mut inner = self.0.lock();
        if inner.is_closed {
            return Err(Failure::unavailable("the node is shutting down"));
        }
        if !is_known(&inner) {
            inner.workers.push(worker);
        }
        Ok(())
    }
}

impl Engine {
    /// Subscribes to the pub/sub sources of a binding that is about to move here. From the moment that its current owner
    /// stops, its messages wait here until [`apply`](Self::apply) starts it.
    pub fn stand_by(&self, binding: Binding) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            if self.is_paused(&binding) || !binding.has_pubsub_source() {
                return Ok(());
            }
            self.standbys.add(self.new_worker(binding)).await
        })
    }

    /// Ends the standbys of all other bindings. Their events become dead letters.
    pub fn retain_standbys(&self, names: &BTreeSet<String>) {
        let is_unwanted = |worker: &mut Arc<Worker>| !names.contains(&*worker.binding.name);
        let ended: Vec<_> = self.standbys.0.lock().workers.extract_if(.., is_unwanted).collect();

        if !ended.is_empty() {
            drop(runtime::spawn("binding-standby", end_all(ended)));
        }
    }

    /// Gives each of the `new` bindings a standby, if it replaces one of `previous` and reads the same channels.
    pub(super) async fn subscribe_for_changed(&self, previous: &[Running], new: &[Binding]) {
        let mut subscribing = Vec::new();
        for Running { worker: old, .. } in previous.iter().filter(|running| !running.worker.is_fenced()) {
            let Some(binding) = new.iter().find(|binding| binding.name == old.binding.name) else { continue };
            let worker = self.new_worker(binding.clone());

            if worker.can_succeed(old) && !self.is_paused(binding) {
                subscribing.push(runtime::timeout(SUBSCRIBE_TIMEOUT, self.standbys.add(worker)).boxed());
            }
        }

        // A binding that could not subscribe tries again when it starts, and reports the error then.
        join_all(subscribing).await;
    }

    fn is_paused(&self, binding: &Binding) -> bool {
        self.paused.lock().unwrap_or_else(PoisonError::into_inner).contains(&*binding.name)
    }
}

pub(super) async fn end_all(workers: Vec<Arc<Worker>>) {
    let ending: Vec<_> = workers.iter().map(|worker| worker.end_early_subscriptions().boxed()).collect();
    join_all(ending).await;
}
