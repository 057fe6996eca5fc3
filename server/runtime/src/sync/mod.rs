//! Channels and locks for communication between tasks.
//!
//! tokio's channels and locks are deterministic, except for its `watch`, which wakes waiters in random order. Our
//! [`watch`] wakes them in FIFO order.

pub use tokio::sync::{Mutex, MutexGuard, Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

mod seldom;
mod sync_arc;
pub mod watch;

pub use self::seldom::Seldom;
pub use self::sync_arc::SyncArc;
