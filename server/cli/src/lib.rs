//! The program's client commands, one file each. Those that send and receive use only KubeMQ's API, so they work with
//! any broker that implements it. The others use this broker's [`management`] port.

mod attach;
pub mod audit;
mod body;
mod browse;
pub mod channels;
pub mod client;
pub mod contexts;
mod credentials;
mod event_flags;
pub mod event_json;
pub mod events;
pub mod events_store;
pub mod flags;
pub mod jobs;
pub mod management;
mod message_json;
pub mod output;
pub mod ping;
pub mod queue_json;
pub mod queues;
mod reconnect;
mod request_json;
pub mod requests;
pub mod rules;
pub mod schedules;
mod selection;
mod session;
pub mod subscribers;
pub mod top;
mod wrong_port;
