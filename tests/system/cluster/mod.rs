//! Three real processes: failover, membership and faults.

mod corruption;
mod dev;
mod failover;
mod faults;
mod network;
mod pods;
