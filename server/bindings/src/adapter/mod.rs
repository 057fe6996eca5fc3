//! Gives the binding engine in-process access to the broker, without a socket and without copying bodies.

mod broker;
mod driver;
mod failure;
mod mirror;
mod offline;
mod own_address;
mod queue_waits;
mod queue_watch;
mod saved_value;
mod stored;
mod tenure;
#[cfg(test)]
mod tests;
mod traces;

pub use self::broker::NodeBroker;
pub use self::driver::run_driver;
pub use self::offline::check;
pub(super) use self::offline::offline_broker;
pub use self::stored::MAX_FETCH_BYTES;
