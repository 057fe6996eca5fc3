//! Deterministic simulation of whole nodes. One seed drives the executor, the faults and the workload, so a violated
//! invariant can be replayed bit for bit.
//!
//! Start reading in [`world`], then [`openraft_runtime`].

mod bucket;
pub mod cluster;
pub mod command;
mod cuts;
pub mod disk;
pub mod excuses;
pub mod faults;
mod invariants;
pub mod membership;
pub mod network;
pub mod nodes_scenario;
pub mod openraft_runtime;
pub mod openraft_watch;
pub mod oracle;
pub mod raft_scenario;
pub mod run;
pub mod runner;
pub mod seeds;
pub mod slowness;
pub mod stored_events;
#[cfg(test)]
mod tests;
pub mod tripwire;
pub mod world;
