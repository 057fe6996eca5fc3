//! The job queue of the log's readers and of its file manager.

use std::collections::VecDeque;

use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

/// A FIFO queue that several tasks may consume. Its length is bounded by its callers, which wait for their responses.
pub(crate) struct Queue<T> {
    state: Mutex<(VecDeque<T>, bool)>,
    changed: Notify,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::new((VecDeque::new(), false)), changed: Notify::new() }
    }

    /// Adds a job. If the queue is closed, the job is dropped, which the caller notices through its response channel.
    pub(crate) fn push(&self, job: T) {
        let mut state = self.state.lock();
        if !state.1 {
            state.0.push_back(job);
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Waits for a job. Returns `None` once the queue is closed and empty.
    pub(crate) async fn pop(&self) -> Option<T> {
        loop {
            {
                let mut state = self.state.lock();
                if let Some(job) = state.0.pop_front() {
                    return Some(job);
                }
                if state.1 {
                    // Wake the next waiting task, so that it sees the close too.
                    self.changed.notify_one();
                    return None;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Lets the tasks exit once they have finished the queued jobs.
    pub(crate) fn close(&self) {
        self.state.lock().1 = true;
        self.changed.notify_one();
    }
}
