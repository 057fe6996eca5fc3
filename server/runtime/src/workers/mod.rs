//! The threads that run a server's tasks: one while the node is quiet, and more while there is work for them.
//!
//! A message passes through several tasks. On several threads they wake each other through the kernel, which makes a lone
//! message a fifth slower. So every task starts on the *main* runtime, which has one thread. While that thread is busy,
//! the [movable](crate::Tasks::spawn_movable) tasks, which are connections and bindings, run on the *pool* instead. That is
//! a work-stealing runtime, which is started when it is first needed. Raft stays on the main thread.
//!
//! A task moves when it is next woken, by spawning its future on the other runtime. So an old connection moves like a new
//! one, and an idle one costs nothing. Sockets and timers stay registered where they were created, and wake their task
//! wherever it runs. The module `load` decides when tasks move.
#![expect(clippy::disallowed_methods, reason = "this module implements the task interface")]

mod load;
mod movable;

use std::cell::OnceCell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

pub use self::load::WorkerLoad;
use self::load::{LoadHistory, Sample};
use crate::Clock;

/// How often the threads' load is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

thread_local! {
    /// The counterpart of tokio's current runtime.
    static CURRENT: OnceCell<Arc<Workers>> = const { OnceCell::new() };
}

/// How many threads an [`Executor`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerOptions {
    /// The threads of the main runtime.
    pub main_threads: usize,
    /// The threads of the pool. With 0, no task ever moves.
    pub pool_threads: usize,
    /// The load from which tasks run on the pool, in percent of one thread. With 0, they always do.
    pub spread_percent: u64,
}

/// Owns the threads.
pub struct Executor {
    main: Runtime,
    workers: Arc<Workers>,
}

/// What the threads share.
#[derive(Default)]
pub(crate) struct Workers {
    main: OnceLock<Handle>,
    pool: OnceLock<Handle>,
    /// Whether the movable tasks belong on the pool.
    is_spread: AtomicBool,
    /// The number of the current sample, and how many movable tasks have run in it.
    sample_number: AtomicU64,
    active_tasks: AtomicUsize,
    load: Mutex<WorkerLoad>,
}

impl Executor {
    /// Starts the main runtime.
    ///
    /// # Errors
    ///
    /// If the operating system lacks the resources.
    pub fn start(options: WorkerOptions) -> io::Result<Self> {
        let workers = Arc::new(Workers::default());
        workers.load.lock().threads = options.main_threads;

        let main = workers.start_runtime("kubemq", options.main_threads)?;
        workers.main.get_or_init(|| main.handle().clone());
        main.spawn(Arc::clone(&workers).follow_load(options));
        Ok(Self { main, workers })
    }

    /// Runs the program's `future` on the calling thread. It does not wait for other tasks, and the process must end next.
    pub fn run<T>(self, future: impl Future<Output = T>) -> T {
        self.workers.make_current();
        let output = self.main.block_on(future);

        if self.workers.pool.get().is_some() {
            // A task on the pool would panic if the runtime of one of its timers were shut down.
            std::mem::forget(self.main);
        } else {
            self.main.shutdown_background();
        }
        output
    }
}

impl Workers {
    /// Returns those of the calling thread, if it belongs to an [`Executor`].
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with(|current| current.get().cloned())
    }

    pub(crate) fn load(&self) -> WorkerLoad {
        *self.load.lock()
    }

    fn make_current(self: &Arc<Self>) {
        CURRENT.with(|current| current.set(Arc::clone(self)).ok());
    }

    fn start_runtime(self: &Arc<Self>, name: &str, threads: usize) -> io::Result<Runtime> {
        let workers = Arc::clone(self);
        let mut builder = Builder::new_multi_thread();
        builder.enable_all().worker_threads(threads).thread_name(name);
        builder.on_thread_start(move || workers.make_current()).build()
    }

    /// Starts the pool, which lasts as long as the process.
    async fn start_pool(self: Arc<Self>, threads: usize) -> io::Result<()> {
        let start = move || {
            let pool = self.start_runtime("kubemq-pool", threads)?;
            self.pool.get_or_init(|| pool.handle().clone());
            std::mem::forget(pool);
            Ok(())
        };
        tokio::task::spawn_blocking(start).await?
    }

    async fn follow_load(self: Arc<Self>, options: WorkerOptions) {
        let clock = Clock::real();
        let mut history = LoadHistory::new(options);

        loop {
            if history.is_spread()
                && self.pool.get().is_none()
                && let Err(error) = Arc::clone(&self).start_pool(options.pool_threads).await
            {
                tracing::warn!(%error, "cannot start more worker threads; raise the process's limits and restart it");
                history = LoadHistory::new(WorkerOptions { pool_threads: 0, ..options });
            }

            self.is_spread.store(history.is_spread(), Ordering::Release);
            *self.load.lock() = history.load();
            history.add(self.sample(&clock).await);
        }
    }

    async fn sample(&self, clock: &Clock) -> Sample {
        let started_at = clock.now();
        let main_before = busy_time(self.main.get());
        let pool_before = busy_time(self.pool.get());
        self.sample_number.fetch_add(1, Ordering::Relaxed);

        clock.sleep(SAMPLE_INTERVAL).await;
        Sample {
            duration: clock.now().since(started_at),
            main_busy: busy_time(self.main.get()).saturating_sub(main_before),
            pool_busy: busy_time(self.pool.get()).saturating_sub(pool_before),
            active_tasks: self.active_tasks.swap(0, Ordering::Relaxed),
        }
    }
}

/// Returns how long a runtime's threads have had work, including the time in which they waited for a core.
fn busy_time(runtime: Option<&Handle>) -> Duration {
    let Some(metrics) = runtime.map(Handle::metrics) else { return Duration::ZERO };
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}
