//! Three real processes: failover, membership and faults.

mod corruption;
#[cfg(target_os = "linux")]
mod dev;
mod disks;
mod elections;
mod failover;
mod faults;
mod founding;
pub(crate) mod health;
mod identity;
mod low_disk;
mod membership;
mod network;
pub(crate) mod out_of_service;
mod pods;
mod pubsub;
mod restarts;
mod resync;
mod runbooks;
mod upgrade;
