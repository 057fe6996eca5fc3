//! A task that moves between the main runtime and the pool.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};

use super::Workers;

type Work = Abortable<BoxFuture<'static, ()>>;

/// The stay of a future on one runtime.
struct Movable {
    workers: Arc<Workers>,
    /// `None` once it has moved on.
    work: Option<Work>,
    is_on_pool: bool,
    /// The last sample in which it was counted as active.
    counted_in: u64,
}

impl Workers {
    pub(crate) fn spawn_movable(self: &Arc<Self>, future: BoxFuture<'static, ()>) -> AbortHandle {
        let (work, abort) = abortable(future);
        self.place(Some(work));
        abort
    }

    fn place(self: &Arc<Self>, work: Option<Work>) {
        let is_on_pool = self.is_spread.load(Ordering::Acquire);
        let runtime = if is_on_pool { self.pool.get() } else { self.main.get() };
        let Some(runtime) = runtime else { unreachable!("a runtime is started before tasks are sent to it") };

        runtime.spawn(Movable { workers: Arc::clone(self), work, is_on_pool, counted_in: 0 });
    }
}

impl Future for Movable {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { workers, work, is_on_pool, counted_in } = &mut *self;
        if workers.is_spread.load(Ordering::Relaxed) != *is_on_pool {
            // The new task polls the future at once, which replaces this task's wakers.
            workers.place(work.take());
        }
        let Some(work) = work else { return Poll::Ready(()) };

        let sample_number = workers.sample_number.load(Ordering::Relaxed);
        if std::mem::replace(counted_in, sample_number) != sample_number {
            workers.active_tasks.fetch_add(1, Ordering::Relaxed);
        }
        Pin::new(work).poll(cx).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;
    use crate::Clock;

    #[test]
    fn a_task_moves_both_ways_with_its_timer_and_can_still_be_aborted() {
        let workers = Arc::new(Workers::default());
        let main = workers.start_runtime("main", 1).unwrap();
        workers.main.set(main.handle().clone()).unwrap();
        main.block_on(Arc::clone(&workers).start_pool(2)).unwrap();

        let (report, mut threads) = mpsc::channel(1);
        let switch = Arc::clone(&workers);
        let task = workers.spawn_movable(Box::pin(async move {
            for is_spread in [false, true, false, true] {
                let timer = Clock::real().sleep(Duration::from_millis(1));
                switch.is_spread.store(is_spread, Ordering::Release);
                tokio::join!(timer, tokio::task::yield_now());

                let thread = std::thread::current().name().unwrap().to_owned();
                report.send(thread).await.unwrap();
            }
            std::future::pending().await
        }));

        for expected in ["main", "kubemq-pool", "main", "kubemq-pool"] {
            assert_eq!(threads.blocking_recv().unwrap(), expected);
        }
        task.abort();
        assert_eq!(threads.blocking_recv(), None);
    }
}
