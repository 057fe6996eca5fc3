//! The Azure kinds.

pub mod blob;
pub mod queue;
