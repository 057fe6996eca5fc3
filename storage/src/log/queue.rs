//! The work queues of the log's tasks.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use super::WriteCallback;
use super::entry::{Entry, LogId};
use super::frame::Frame;
use crate::Error;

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

/// A command for the writer. Every change to the log goes through these, in a single order.
pub(crate) enum Command {
    Append { entries: Vec<Entry>, bytes: u64, epoch: u64, done: WriteCallback },
    Frame { frame: Frame, epoch: Option<u64>, done: WriteCallback },
    Close { done: WriteCallback },
}

/// The writer's queue. The writer drains it all at once, and is woken only if it is waiting.
pub(crate) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    commands: Vec<Command>,
    committed: Option<LogId>,
    waker: Option<Waker>,
    closed: Option<Error>,
    /// All handles to the log have been dropped.
    abandoned: bool,
}

/// A command that arrived after the queue was closed, and the error that closed it.
pub(crate) struct RejectedCommand(pub(crate) Command, pub(crate) Error);

impl Inbox {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(InboxState::default()))
    }

    /// Adds a command. The caller must wake the returned waker after releasing its locks.
    pub(crate) fn push(&self, command: Command) -> Result<Option<Waker>, Box<RejectedCommand>> {
        let mut state = self.0.lock();
        if let Some(error) = &state.closed {
            return Err(Box::new(RejectedCommand(command, error.clone())));
        }
        state.commands.push(command);
        Ok(state.waker.take())
    }

    /// Records the commit index, which is written with the next group.
    pub(crate) fn set_committed(&self, id: LogId) {
        self.0.lock().committed = Some(id);
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.0.lock().committed
    }

    /// Moves any queued commands to `into`. Returns `Ready(false)` if there will be no more.
    pub(crate) fn poll_take(&self, cx: &mut Context<'_>, into: &mut Vec<Command>) -> Poll<bool> {
        let mut state = self.0.lock();
        if !state.commands.is_empty() {
            into.append(&mut state.commands);
            return Poll::Ready(true);
        }
        if state.abandoned {
            return Poll::Ready(false);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Moves the queued commands to `into`.
    pub(crate) fn take(&self, into: &mut Vec<Command>) {
        into.append(&mut self.0.lock().commands);
    }

    /// Makes every later command fail with `error`, and returns the commands that are already queued.
    pub(crate) fn close(&self, error: Error) -> Vec<Command> {
        let mut state = self.0.lock();
        state.closed.get_or_insert(error);
        std::mem::take(&mut state.commands)
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.lock().abandoned
    }

    /// Lets the writer exit once it has finished the queued commands.
    pub(crate) fn abandon(&self) {
        let waker = {
            let mut state = self.0.lock();
            state.abandoned = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
