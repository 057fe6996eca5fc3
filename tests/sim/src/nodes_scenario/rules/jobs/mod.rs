//! The workloads of the scene `jobs`: turns, limits, waits, unique keys and leases.

mod admission;
mod in_flight;
mod job;
mod rates;
mod receipts;
#[cfg(test)]
mod scripted;
mod turns;
mod waits;
mod worker;

use super::Workload;

pub(super) const WORKLOADS: &[Workload] = &[
    // One per line.
    in_flight::WITHOUT_LEASES,
    in_flight::WITH_LEASES,
    rates::WORKLOAD,
    turns::WORKLOAD,
    admission::FULL_KEYS,
    admission::UNIQUE_KEYS,
];
