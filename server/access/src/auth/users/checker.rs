//! Bounds the CPU time and the memory that password checks take.
//!
//! One check runs at a time, off the threads that serve the network. Callers wait in queues that their addresses
//! select. The queues take turns, so a flood from one address leaves room for logins from most others.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use kubemq_runtime::{Instant, Runtime};

const QUEUES: usize = 16;
/// The max number of logins in one queue.
pub const MAX_QUEUED_LOGINS: usize = 512;
/// How long no check runs after one has failed. It keeps a flood to a fraction of one core.
const FAILURE_BACKOFF: Duration = Duration::from_millis(5);

pub(super) struct Checker {
    runtime: Runtime,
    queues: [Queue; QUEUES],
    /// When the next check may start. It is locked while one runs.
    next_start: Arc<Mutex<Instant>>,
}

struct Queue {
    capacity: Arc<Semaphore>,
    head: Mutex<()>,
}

/// A login's position in a queue.
pub(super) struct QueuedLogin<'a> {
    checker: &'a Checker,
    queue: &'a Queue,
    _permit: OwnedSemaphorePermit,
}

impl Checker {
    pub(super) fn new(runtime: &Runtime) -> Self {
        let queue = |_| Queue { capacity: Arc::new(Semaphore::new(MAX_QUEUED_LOGINS)), head: Mutex::new(()) };

        Self { runtime: runtime.clone(), queues: std::array::from_fn(queue), next_start: Arc::default() }
    }

    /// Returns `None` if the queue of this address is full.
    pub(super) fn enqueue(&self, address: Option<IpAddr>) -> Option<QueuedLogin<'_>> {
        let octets = match address {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped().octets(),
            Some(IpAddr::V6(address)) => address.octets(),
            None => [0; 16],
        };
        let queue = &self.queues[octets.into_iter().map(usize::from).sum::<usize>() % QUEUES];

        let permit = Arc::clone(&queue.capacity).try_acquire_owned().ok()?;
        Some(QueuedLogin { checker: self, queue, _permit: permit })
    }
}

impl QueuedLogin<'_> {
    /// Waits for its turn and runs `check`, which returns whether the password is right.
    pub(super) async fn run(self, check: impl FnOnce() -> bool + Send + 'static) -> Option<bool> {
        let runtime = &self.checker.runtime;
        let clock = runtime.clock.clone();

        let _head = self.queue.head.lock().await;
        let mut next_start = Arc::clone(&self.checker.next_start).lock_owned().await;
        if clock.now() < *next_start {
            clock.sleep_until(*next_start).await;
        }

        // The work owns the lock, so a caller that leaves does not let a second check start.
        let work = move || {
            let is_right = check();
            if !is_right {
                *next_start = clock.now() + FAILURE_BACKOFF;
            }
            is_right
        };
        runtime.tasks.spawn_blocking("password-check", work).await.ok()
    }
}
