//! The requests and responses of `/api/v1`, shared by the server and the command line.
//!
//! The comments in this crate become the descriptions in `openapi.json`, from which the dashboard's types are generated.
//! Requests reject unknown fields, so that a misspelled filter cannot widen a deletion. Responses accept them, so that
//! an older command line works with a newer broker.

mod audit;
mod backups;
mod bindings;
mod bucket;
mod channels;
mod clients;
mod cluster;
mod common;
mod definitions;
mod exchanges;
mod groups;
mod jobs;
mod keys;
mod messages;
mod mirrors;
mod overview;
mod quotas;
mod rules;
mod schedules;
mod session;
mod subscribers;
mod topics;
mod transactions;
mod transfer;
mod transform;
mod users;

pub use audit::*;
pub use backups::*;
pub use bindings::*;
pub use bucket::*;
pub use channels::*;
pub use clients::*;
pub use cluster::*;
pub use common::*;
pub use definitions::*;
pub use exchanges::*;
pub use groups::*;
pub use jobs::*;
pub use keys::*;
pub use messages::*;
pub use mirrors::*;
pub use overview::*;
pub use quotas::*;
pub use rules::*;
pub use schedules::*;
pub use session::*;
pub use subscribers::*;
pub use topics::*;
pub use transactions::*;
pub use transfer::*;
pub use transform::*;
pub use users::*;
