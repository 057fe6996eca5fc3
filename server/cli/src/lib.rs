//! The program's client commands, one file each. Those that send and receive use only KubeMQ's API, so they work with
//! any broker that implements it. The others use this broker's [`management`] port.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`queues`], [`events_store`], [`events`], [`requests`], [`schedules`] | The commands that send and receive |
//! | `causes`, `export`, `import` | Counting dead letters by cause; writing messages to a file and reading them from one |
//! | `attach`, `browse`, `event_flags` | Subcommands and flags that they share |
//! | [`exchanges`], [`jobs`], [`rules`], [`quotas`], [`subscribers`], [`transactions`], [`clients`], [`users`], [`teams`], [`audit`], [`bucket`], [`top`], [`contexts`], [`ping`] | The other commands |
//! | `hints` | Why a command receives nothing |
//! | [`channels`], `selection` | Listing channels and selecting messages, which other commands use too |
//! | [`definitions`] | What the commands for rules, schedules and bindings share |
//! | `session`, `reconnect`, `body`, `duplicates` | A connected command, the bodies that it sends, and their fate |
//! | [`client`], [`event_json`], `request_json`, `message_json` | The connections to a broker; how messages are printed |
//! | [`queue_json`], [`flags`] | The fields of queue messages; value parsers |
//! | [`output`] | Output and exit codes |

mod attach;
pub mod audit;
mod body;
mod browse;
pub mod bucket;
mod causes;
pub mod channels;
pub mod client;
pub mod clients;
pub mod contexts;
pub mod definitions;
mod duplicates;
mod event_flags;
pub mod event_json;
pub mod events;
pub mod events_store;
pub mod exchanges;
mod export;
pub mod flags;
mod hints;
mod import;
pub mod jobs;
mod message_json;
pub mod output;
pub mod ping;
pub mod queue_json;
pub mod queues;
pub mod quotas;
mod reconnect;
mod request_json;
pub mod requests;
pub mod rules;
pub mod schedules;
mod selection;
mod session;
pub mod subscribers;
pub mod teams;
pub mod top;
pub mod transactions;
pub mod users;

pub use body::{parse_tag, read_body};
pub use client::management;
