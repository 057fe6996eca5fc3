//! Gives the binding engine in-process access to the broker, without a socket and without copying bodies.

mod broker;
mod driver;
mod failure;
mod mirror;
mod own_address;
pub mod ownership;
mod saved_value;
pub(crate) mod stored;
#[cfg(test)]
mod tests;
mod traces;

pub use self::broker::{NodeBroker, verifier};
pub use self::driver::run_driver;
