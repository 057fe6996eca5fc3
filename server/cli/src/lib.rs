//! The program's client commands, one file each. They use only the public API, so they work with any broker that
//! implements it.

mod attach;
pub mod bench;
mod body;
pub mod channels;
pub mod client;
mod credentials;
mod event_flags;
pub mod event_json;
pub mod events;
pub mod events_store;
mod flags;
mod message_json;
pub mod output;
pub mod ping;
pub mod queue_json;
pub mod queues;
mod reconnect;
mod request_json;
pub mod requests;
mod session;
mod wrong_port;
