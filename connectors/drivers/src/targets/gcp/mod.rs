//! The Google Cloud kinds.

pub mod bigquery;
pub mod bigtable;
pub mod functions;
pub mod pubsub;
pub mod storage;
