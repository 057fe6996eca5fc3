//! Tests of the broker core through its public API.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

mod arrivals;
mod bounds;
mod catalog;
mod common;
mod corrupt_bytes;
mod digests;
mod first_sequences;
mod held_back;
mod jobs;
mod kafka;
mod keys;
mod management;
mod mirrors;
mod model;
mod offloading;
mod operations;
mod packs;
mod quotas;
mod random_operations;
mod rejections;
mod resume;
mod topology;
mod transactions;
mod whole_batches;
