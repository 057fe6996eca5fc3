//! Three real processes: failover, membership and faults.

mod corruption;
mod dev;
mod elections;
mod failover;
mod faults;
mod health;
mod identity;
mod low_disk;
mod membership;
mod network;
mod pods;
mod runbooks;
mod upgrade;
