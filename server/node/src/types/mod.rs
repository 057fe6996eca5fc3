//! The vocabulary that several layers share: messages, their encoding, connections, and the requests of Kafka clients.
//!
//! What operators decide belongs in [`policy`](crate::policy), and what they observe in [`status`](crate::status).

pub mod acceptance;
pub(crate) mod as_of;
pub mod bucket;
pub mod codec;
pub(crate) mod compaction;
pub mod connection;
pub mod document;
pub mod fence;
pub mod kafka;
pub mod log_limiter;
pub mod login_key;
pub mod message;
pub mod names;
mod resets;
pub(crate) mod response_budget;
pub mod wall_clock;
