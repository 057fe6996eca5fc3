//! Tasks and threads. Each has a name, an owner and a declared behavior on failure.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::sync::watch;
use crate::workers::{WorkerLoad, Workers};

/// What happens to the node when a task fails, which means that it panics or cannot be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// The node's state may be inconsistent, so the whole node must stop.
    StopNode,
    /// Only one client or request is affected, so the failure is just logged.
    Log,
}

/// The implementation behind [`Tasks`].
pub trait Spawner: Send + Sync + 'static {
    /// Runs `future` as a concurrent task.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Box<dyn Abort>;
    /// Runs `future` as a concurrent task that may move to other threads.
    fn spawn_movable(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Box<dyn Abort> {
        self.spawn(name, future)
    }
    /// Returns how busy the threads are, if that is measured.
    fn load(&self) -> Option<WorkerLoad> {
        None
    }
    /// Runs `future` on a dedicated thread, where it may block. Fails if the thread cannot be created.
    fn spawn_thread(&self, name: &'static str, future: BoxFuture<'static, ()>) -> io::Result<()>;
    /// Runs `work`, which may block for a while, off the threads that serve the network.
    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>);
}

/// Aborts a task at its next await point.
pub trait Abort: Send + Sync {
    /// Aborts the task. Does nothing if it has already finished.
    fn abort(&self);
}

/// Spawns tasks and threads.
#[derive(Clone)]
pub struct Tasks {
    spawner: Arc<dyn Spawner>,
    failed: watch::Sender<Option<&'static str>>,
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tasks")
    }
}

impl Tasks {
    /// Creates a handle backed by `spawner`.
    pub fn new(spawner: impl Spawner) -> Self {
        let (failed, _) = watch::channel(None);
        Self { spawner: Arc::new(spawner), failed }
    }

    /// Creates a handle that spawns on the caller's tokio runtime.
    ///
    /// # Panics
    ///
    /// Panics when called outside a tokio runtime.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this module implements the task interface")]
    pub fn tokio() -> Self {
        Self::new(Tokio { handle: tokio::runtime::Handle::current(), workers: Workers::current() })
    }

    /// Runs `future` as a concurrent task. Dropping the returned [`Task`] leaves it running.
    pub fn spawn<T: Send + 'static>(
        &self,
        name: &'static str,
        on_failure: OnFailure,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (guarded, result) = self.guard(name, on_failure, future);
        Task { result, abort: Some(self.spawner.spawn(name, guarded)) }
    }

    /// Like [`Self::spawn`], for a connection or a binding. The task [moves to other threads](crate::workers) while the
    /// node is busy.
    pub fn spawn_movable<T: Send + 'static>(
        &self,
        name: &'static str,
        on_failure: OnFailure,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (guarded, result) = self.guard(name, on_failure, future);
        Task { result, abort: Some(self.spawner.spawn_movable(name, guarded)) }
    }

    /// Returns how busy the worker threads are. It is all zero outside a real server.
    #[must_use]
    pub fn load(&self) -> WorkerLoad {
        self.spawner.load().unwrap_or_default()
    }

    /// Runs `future` on a dedicated thread, where it may block. It cannot be aborted.
    pub fn spawn_thread<T: Send + 'static>(
        &self,
        name: &'static str,
        on_failure: OnFailure,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (guarded, result) = self.guard(name, on_failure, future);
        if let Err(error) = self.spawner.spawn_thread(name, guarded) {
            // The future has been dropped along with its result channel, so its owner gets `TaskGone`.
            tracing::error!(task = name, %error, "failed to start a thread");
            self.failed(name, on_failure);
        }
        Task { result, abort: None }
    }

    /// Runs `work`, which may block for a while, off the threads that serve the network.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Task<T> {
        let (sender, result) = oneshot::channel();
        self.spawner.spawn_blocking(
            name,
            Box::new(move || {
                // The receiver may have been dropped; the work is done regardless.
                sender.send(work()).ok();
            }),
        );
        Task { result, abort: None }
    }

    /// Waits until a task with [`OnFailure::StopNode`] has failed, and returns its name.
    pub async fn failure(&self) -> &'static str {
        let mut failed = self.failed.subscribe();
        loop {
            if let Some(name) = *failed.borrow_and_update() {
                return name;
            }
            if failed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Reports a failure without a panic: the node must stop because of the task `name`. Only the first failure is kept,
    /// because later ones follow from it.
    pub fn fail(&self, name: &'static str) {
        self.failed.send_if_modified(|failed| failed.is_none() && failed.replace(name).is_none());
    }

    fn failed(&self, name: &'static str, on_failure: OnFailure) {
        if on_failure == OnFailure::StopNode {
            self.fail(name);
        }
    }

    fn guard<T: Send + 'static>(
        &self,
        name: &'static str,
        on_failure: OnFailure,
        future: impl Future<Output = T> + Send + 'static,
    ) -> (BoxFuture<'static, ()>, oneshot::Receiver<T>) {
        let (sender, result) = oneshot::channel();
        let tasks = self.clone();
        // An `async` block would store the future twice, in every task.
        let guarded = AssertUnwindSafe(future).catch_unwind().map(move |outcome| match outcome {
            // The owner may have dropped its handle.
            Ok(value) => drop(sender.send(value)),
            Err(panic) => tasks.panicked(name, on_failure, &*panic),
        });
        (Box::pin(guarded), result)
    }

    fn panicked(&self, name: &'static str, on_failure: OnFailure, panic: &(dyn Any + Send)) {
        tracing::error!(task = name, panic = panic_message(panic), "task panicked");
        self.failed(name, on_failure);
    }
}

/// Returns the text of a panic.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let static_text = panic.downcast_ref::<&'static str>().copied();
    static_text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// The task panicked or was aborted before it produced a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the task ended without a result")]
pub struct TaskGone;

/// A running task. Dropping it leaves the task running.
pub struct Task<T> {
    result: oneshot::Receiver<T>,
    abort: Option<Box<dyn Abort>>,
}

impl<T> Task<T> {
    /// Aborts the task at its next await point. Has no effect on a dedicated thread.
    pub fn abort(&self) {
        if let Some(abort) = &self.abort {
            abort.abort();
        }
    }

    /// Returns a guard that aborts the task when dropped.
    #[must_use]
    pub fn abort_on_drop(self) -> AbortOnDrop<T> {
        AbortOnDrop(self)
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, TaskGone>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(cx).map_err(|_| TaskGone)
    }
}

/// Aborts its task when dropped.
pub struct AbortOnDrop<T>(Task<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Aborts `tasks` and waits until they have ended. A task that is running on another thread continues until it has to
/// wait, so what it uses must not be shut down before this returns.
pub async fn abort_all(tasks: Vec<AbortOnDrop<()>>) {
    for task in &tasks {
        task.0.abort();
    }
    for mut task in tasks {
        (&mut task.0).await.ok();
    }
}

struct Tokio {
    handle: tokio::runtime::Handle,
    workers: Option<Arc<Workers>>,
}

#[expect(clippy::disallowed_methods, reason = "this module implements the task interface")]
impl Spawner for Tokio {
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> Box<dyn Abort> {
        Box::new(self.handle.spawn(future).abort_handle())
    }

    fn spawn_movable(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Box<dyn Abort> {
        match &self.workers {
            Some(workers) => Box::new(workers.spawn_movable(future)),
            None => self.spawn(name, future),
        }
    }

    fn load(&self) -> Option<WorkerLoad> {
        self.workers.as_deref().map(Workers::load)
    }

    fn spawn_thread(&self, name: &'static str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        let handle = self.handle.clone();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || handle.block_on(future)).map(drop)
    }

    fn spawn_blocking(&self, _name: &'static str, work: Box<dyn FnOnce() + Send>) {
        drop(self.handle.spawn_blocking(work));
    }
}

impl Abort for futures_util::future::AbortHandle {
    fn abort(&self) {
        futures_util::future::AbortHandle::abort(self);
    }
}

impl Abort for tokio::task::AbortHandle {
    fn abort(&self) {
        tokio::task::AbortHandle::abort(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_critical_task_is_reported() {
        let tasks = Tasks::tokio();
        let task = tasks.spawn("harmless", OnFailure::Log, async { panic!("one request") });
        assert_eq!(task.await, Err::<(), _>(TaskGone));
        let task = tasks.spawn_thread("log-writer", OnFailure::StopNode, async { panic!("state") });
        assert_eq!(task.await, Err::<(), _>(TaskGone));
        assert_eq!(tasks.failure().await, "log-writer");
    }

    /// A spawner that cannot create threads.
    struct NoThreads;

    impl Spawner for NoThreads {
        fn spawn(&self, _name: &'static str, _future: BoxFuture<'static, ()>) -> Box<dyn Abort> {
            unreachable!("the test only starts threads")
        }

        fn spawn_thread(&self, _name: &'static str, _future: BoxFuture<'static, ()>) -> io::Result<()> {
            Err(io::ErrorKind::WouldBlock.into())
        }

        fn spawn_blocking(&self, _name: &'static str, _work: Box<dyn FnOnce() + Send>) {}
    }

    #[tokio::test]
    async fn a_thread_that_cannot_start_counts_as_failed() {
        let tasks = Tasks::new(NoThreads);
        assert_eq!(tasks.spawn_thread("harmless", OnFailure::Log, async {}).await, Err(TaskGone));
        assert!(tasks.failure().now_or_never().is_none());
        assert_eq!(tasks.spawn_thread("log-keeper", OnFailure::StopNode, async {}).await, Err(TaskGone));
        assert_eq!(tasks.failure().await, "log-keeper");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn abort_all_waits_for_a_task_that_is_running() {
        let (started, has_started) = oneshot::channel();
        let (proceed, may_proceed) = std::sync::mpsc::channel();
        let task = Tasks::tokio().spawn("busy", OnFailure::Log, async move {
            started.send(()).unwrap();
            may_proceed.recv().unwrap();
            std::future::pending::<()>().await;
        });
        has_started.await.unwrap();
        let mut aborted = Box::pin(abort_all(vec![task.abort_on_drop()]));
        assert!(aborted.as_mut().now_or_never().is_none());
        proceed.send(()).unwrap();
        aborted.await;
    }

    #[tokio::test]
    async fn tasks_return_their_results() {
        let tasks = Tasks::tokio();
        assert_eq!(tasks.spawn("a", OnFailure::Log, async { 1 }).await, Ok(1));
        assert_eq!(tasks.spawn_thread("b", OnFailure::Log, async { 2 }).await, Ok(2));
        assert_eq!(tasks.spawn_blocking("c", || 3).await, Ok(3));
    }
}
