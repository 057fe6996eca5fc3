//! The runtime interfaces for time, randomness and tasks.
//!
//! All code in this workspace that waits, draws a random number or spawns a task does so through the [`Runtime`] that
//! it is given. A program creates one with [`Runtime::real`]. The simulation creates one per node, backed by its own
//! executor, so that whole nodes replay deterministically from one seed. This crate has no global state and knows
//! nothing about messages.
//!
//! Start reading in [`clock`], then [`task`]. [`workers`] has the threads of a real server.

mod backoff;
pub mod chain;
pub mod clock;
pub mod group;
pub mod hash;
pub mod latency;
mod platform;
pub mod random;
pub mod sync;
pub mod task;
pub mod workers;

pub use backoff::Backoff;
pub use chain::chain;
pub use clock::{Boot, Clock, Instant, UnixNanos};
pub use hash::{FixedHashMap, FixedHashSet};
pub use random::Random;
pub use task::{OnFailure, Task, Tasks};

/// The runtime of one node. Cheap to clone.
#[derive(Clone)]
pub struct Runtime {
    /// Monotonic time, the wall clock, sleeps and timeouts.
    pub clock: Clock,
    /// Randomness for ids and jitter.
    pub random: Random,
    /// Tasks and threads.
    pub tasks: Tasks,
}

impl Runtime {
    /// Returns the runtime of a real process: the system clocks, a generator seeded by the operating system, and the
    /// caller's tokio runtime.
    ///
    /// # Panics
    ///
    /// Panics when called outside a tokio runtime.
    #[must_use]
    pub fn real() -> Self {
        Self { clock: Clock::real(), random: Random::from_system(), tasks: Tasks::tokio() }
    }
}
