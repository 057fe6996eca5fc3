//! Connects a binding's targets. If one of them is enough, the binding starts without those that are down.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::Worker;
use crate::engine::context::reconnect_backoff;
use crate::engine::multi_target::needs_all;
use crate::target::InputFormat;
use crate::{Failure, FailureClass, Progress, Request, Response, Target, WaitScope, runtime};

/// How long the start waits for a further target once one is connected. Otherwise the fastest would get the first messages.
const FURTHER_TARGET_TIMEOUT: Duration = Duration::from_secs(5);

/// All targets in their order, and those among them that have yet to connect.
type Targets = (Vec<Arc<dyn Target>>, Vec<Arc<LateTarget>>);

impl Worker {
    /// Connects as many targets as the binding needs to start.
    pub(super) async fn connect_targets(&self) -> Result<Targets, Failure> {
        let mut attempts = FuturesUnordered::new();
        for (index, endpoint) in self.binding.targets.iter().enumerate() {
            attempts.push(async move { (index, self.connect(endpoint).await) }.boxed());
        }

        let needs_all = needs_all(&self.binding.properties);
        let mut connected: Vec<Option<Arc<dyn Target>>> = vec![None; attempts.len()];
        let mut last_failure = Failure::permanent("the binding has no target");
        loop {
            let can_start = !needs_all && connected.iter().any(Option::is_some);
            let attempt = if can_start && !attempts.is_empty() {
                runtime::timeout(FURTHER_TARGET_TIMEOUT, attempts.next()).await.unwrap_or(None)
            } else {
                attempts.next().await
            };

            match attempt {
                Some((index, Ok(target))) => connected[index] = Some(target),
                Some((_, Err(failure))) if needs_all || failure.class() == FailureClass::Permanent => {
                    return Err(failure);
                }
                Some((_, Err(failure))) => last_failure = failure,
                None => return fill_gaps(connected).ok_or(last_failure),
            }
        }
    }

    /// Retries each of these targets until it is connected.
    pub(super) async fn connect_late(&self, targets: Vec<Arc<LateTarget>>) {
        let attempts: Vec<_> = targets.into_iter().map(|late| self.keep_connecting(late).boxed()).collect();
        join_all(attempts).await;
    }

    async fn keep_connecting(&self, late: Arc<LateTarget>) {
        let mut backoff = reconnect_backoff(Duration::from_secs(1));

        let target = loop {
            match self.connect(&self.binding.targets[late.index]).await {
                Ok(target) => break target,
                Err(failure) => tracing::warn!(
                    binding = &*self.binding.name,
                    connection = late.index + 1,
                    error = %failure.one_line(),
                    "cannot connect to a target; using the others, and retrying with backoff"
                ),
            }
            runtime::sleep(backoff.next_delay()).await;
        };

        late.target.get_or_init(|| target);
    }
}

/// Puts a [`LateTarget`] in the position of each missing target. Returns `None` if all are missing.
fn fill_gaps(connected: Vec<Option<Arc<dyn Target>>>) -> Option<Targets> {
    let sibling = Arc::clone(connected.iter().flatten().next()?);
    let mut targets = Vec::new();
    let mut late_targets = Vec::new();

    for (index, target) in connected.into_iter().enumerate() {
        targets.push(target.unwrap_or_else(|| {
            let late = Arc::new(LateTarget { index, target: OnceLock::new(), sibling: Arc::clone(&sibling) });
            late_targets.push(Arc::clone(&late));
            late as Arc<dyn Target>
        }));
    }

    Some((targets, late_targets))
}

/// A target that is unavailable until it has connected. It is one of several, so it gets no batches.
pub(super) struct LateTarget {
    index: usize,
    target: OnceLock<Arc<dyn Target>>,
    /// A connected target of the same kind, whose properties stand in for those of this one.
    sibling: Arc<dyn Target>,
}

impl LateTarget {
    fn connected(&self) -> Result<&Arc<dyn Target>, Failure> {
        let number = self.index + 1;
        self.target
            .get()
            .ok_or_else(|| Failure::unavailable(format!("target {number} has not connected yet; see the log")))
    }
}

#[async_trait]
impl Target for LateTarget {
    fn input_format(&self) -> InputFormat {
        self.sibling.input_format()
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.connected()?.execute(request).await
    }

    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        Box::pin(async move { self.connected()?.resume(request, progress).await })
    }

    fn wait_scope(&self, request: &Request) -> WaitScope {
        self.target.get().unwrap_or(&self.sibling).wait_scope(request)
    }

    fn max_duration(&self) -> Duration {
        self.target.get().unwrap_or(&self.sibling).max_duration()
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.connected()?.probe().await
    }

    async fn close(&self) {
        if let Some(target) = self.target.get() {
            target.close().await;
        }
    }
}
