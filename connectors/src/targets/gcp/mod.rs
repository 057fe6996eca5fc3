//! The Google Cloud kinds.

pub mod bigtable;
pub mod pubsub;
pub mod storage;
