//! Runs related futures, such as a connection and its calls, in one task.
//!
//! The members never run in parallel, so they do not contend for the locks that they share, and wake no thread when they
//! wake each other. They run in the order in which they were woken. `FuturesUnordered` would schedule its task again for
//! each such wake-up, and would go on polling members after the task has used up its cooperative budget.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::{coop, yield_now};

use crate::Clock;
use crate::task::panic_message;

/// After a member has run for this long at once, other tasks run before the next member does.
///
/// The cooperative budget counts operations, whatever their size. Without this limit, a connection would decode all of its
/// large batches before the first is written, and the client, the worker thread and the disk would wait for each other.
const LONG_TURN: Duration = Duration::from_micros(100);

/// A future that runs its members, and completes when none is left. Dropping it drops them.
#[must_use = "the members run only while the group is polled"]
pub struct Group {
    handle: GroupHandle,
    members: Vec<Option<Member>>,
    free_indexes: Vec<usize>,
    clock: Clock,
}

/// Adds members to a [`Group`].
#[derive(Clone, Default)]
pub struct GroupHandle(Arc<Mutex<RunQueue>>);

#[derive(Default)]
struct RunQueue {
    ready: VecDeque<Ready>,
    /// Wakes the group's task. It is set only while that task has nothing to run.
    idle_task: Option<Waker>,
    is_closed: bool,
}

enum Ready {
    New(&'static str, BoxFuture<'static, ()>),
    Woken(usize),
    End,
}

struct Member {
    name: &'static str,
    future: BoxFuture<'static, ()>,
    state: Arc<WakeState>,
    waker: Waker,
}

struct WakeState {
    group: GroupHandle,
    index: usize,
    is_queued: AtomicBool,
}

impl Wake for WakeState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.group.push(Ready::Woken(self.index));
        }
    }
}

impl GroupHandle {
    /// Adds a member. If it panics, that is logged and the others go on.
    pub fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.push(Ready::New(name, future));
    }

    /// Completes the group, although members are left.
    pub fn end(&self) {
        self.push(Ready::End);
    }

    fn push(&self, ready: Ready) {
        let mut queue = self.0.lock();
        if queue.is_closed {
            return;
        }

        queue.ready.push_back(ready);
        let idle_task = queue.idle_task.take();
        drop(queue);

        if let Some(task) = idle_task {
            task.wake();
        }
    }

    fn has_ready(&self) -> bool {
        !self.0.lock().ready.is_empty()
    }

    fn poll_pop(&self, cx: &Context<'_>) -> Poll<Ready> {
        let mut queue = self.0.lock();
        let ready = queue.ready.pop_front();
        queue.idle_task = ready.is_none().then(|| cx.waker().clone());
        ready.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Group {
    /// Creates a group without members.
    pub fn new(clock: Clock) -> Self {
        Self { handle: GroupHandle::default(), members: Vec::new(), free_indexes: Vec::new(), clock }
    }

    /// Returns the handle that adds members.
    #[must_use]
    pub fn handle(&self) -> &GroupHandle {
        &self.handle
    }

    fn insert(&mut self, name: &'static str, future: BoxFuture<'static, ()>) -> usize {
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.members.push(None);
            self.members.len() - 1
        });

        let state = Arc::new(WakeState { group: self.handle.clone(), index, is_queued: AtomicBool::new(true) });
        self.members[index] = Some(Member { name, future, waker: Arc::clone(&state).into(), state });
        index
    }

    fn run(&mut self, index: usize) {
        // A waker can outlive its member.
        let Some(member) = &mut self.members[index] else { return };
        member.state.is_queued.swap(false, Ordering::AcqRel);

        let mut cx = Context::from_waker(&member.waker);
        match catch_unwind(AssertUnwindSafe(|| member.future.as_mut().poll(&mut cx))) {
            Ok(Poll::Pending) => return,
            Ok(Poll::Ready(())) => {}
            Err(panic) => tracing::error!(task = member.name, panic = panic_message(&*panic), "task panicked"),
        }

        self.members[index] = None;
        self.free_indexes.push(index);
    }
}

impl Future for Group {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut turn_start = self.clock.now();
        loop {
            let index = match self.handle.poll_pop(cx) {
                Poll::Ready(Ready::New(name, future)) => self.insert(name, future),
                Poll::Ready(Ready::Woken(index)) => index,
                Poll::Ready(Ready::End) => return Poll::Ready(()),
                Poll::Pending if self.free_indexes.len() == self.members.len() => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            };
            self.run(index);

            let turn_end = self.clock.now();
            if turn_end.since(turn_start) >= LONG_TURN && self.handle.has_ready() {
                // Unlike a plain wake-up, this also waits for the tasks that the runnable ones wake.
                ready!(pin!(yield_now()).poll(cx));
            }
            turn_start = turn_end;

            // Charge this turn to the task's budget, and yield unless some is left for the next member.
            ready!(coop::poll_proceed(cx)).made_progress();
            drop(ready!(coop::poll_proceed(cx)));
        }
    }
}

/// Lets the members that are ready run first. Unlike [`yield_now`], it does not wait for other tasks.
pub async fn yield_to_members() {
    let mut has_yielded = false;

    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl Drop for Group {
    fn drop(&mut self) {
        // A member that has not started may hold a handle. Drop it outside the lock, because it may wake others.
        let closed = RunQueue { is_closed: true, ..RunQueue::default() };
        let queue = std::mem::replace(&mut *self.handle.0.lock(), closed);
        drop(queue);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;
    use crate::clock::{Instant, TimeSource, UnixNanos};

    /// A clock that advances by a fixed step whenever it is read.
    struct SteppingTime {
        step: Duration,
        readings: AtomicU32,
    }

    impl TimeSource for SteppingTime {
        fn now(&self) -> Instant {
            Instant::default() + self.step * self.readings.fetch_add(1, Ordering::Relaxed)
        }

        fn wall(&self) -> UnixNanos {
            UnixNanos(0)
        }

        fn sleep_until(&self, _: Instant) -> BoxFuture<'static, ()> {
            std::future::pending().boxed()
        }
    }

    /// Returns the order of three members whose turns last for `turn`, and of a task that the first wakes through another.
    #[expect(clippy::disallowed_methods, reason = "this tests the order in which tokio runs tasks")]
    async fn run_order(turn: Duration) -> Vec<&'static str> {
        let order = Arc::new(Mutex::new(Vec::new()));
        let record = |name| {
            let order = Arc::clone(&order);
            async move { order.lock().push(name) }
        };

        let group = Group::new(Clock::new(SteppingTime { step: turn, readings: AtomicU32::new(0) }));
        let other = record("other task");
        let start_other = |()| drop(tokio::spawn(async { drop(tokio::spawn(other)) }));
        group.handle().spawn("first", record("first").map(start_other).boxed());
        group.handle().spawn("second", record("second").boxed());
        group.handle().spawn("third", record("third").boxed());

        tokio::spawn(group).await.unwrap();
        yield_now().await;
        order.lock().clone()
    }

    #[tokio::test]
    async fn other_tasks_run_after_a_long_turn_but_not_between_short_ones() {
        assert_eq!(run_order(LONG_TURN).await, ["first", "other task", "second", "third"]);
        assert_eq!(run_order(LONG_TURN * 3 / 4).await, ["first", "second", "third", "other task"]);
    }

    #[test]
    fn a_member_outlives_the_one_that_spawned_it_and_panicked() {
        let mut group = Group::new(Clock::real());
        let handle = group.handle().clone();
        let (wake, woken) = oneshot::channel::<()>();
        let parent = async move {
            handle.spawn("child", woken.map(drop).boxed());
            panic!("one call");
        };
        group.handle().spawn("parent", parent.boxed());

        assert_eq!((&mut group).now_or_never(), None);
        wake.send(()).unwrap();
        assert_eq!(group.now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn a_member_that_is_always_ready_lets_other_tasks_run() {
        let mut turns = 0;
        let busy = std::future::poll_fn(move |cx| {
            turns += 1;
            cx.waker().wake_by_ref();
            if turns < 1000 { Poll::Pending } else { Poll::Ready(()) }
        });
        let mut group = Group::new(Clock::real());
        group.handle().spawn("busy", busy.boxed());

        assert_eq!((&mut group).now_or_never(), None);
        group.await;
    }

    #[test]
    fn a_dropped_group_keeps_no_member() {
        let group = Group::new(Clock::real());
        let handle = group.handle().clone();
        let held = Arc::new(());
        let member = || std::future::ready(Arc::clone(&held)).map(drop).boxed();

        handle.spawn("before", member());
        drop(group);
        handle.spawn("after", member());
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
