//! What operators have decided about channels: who may use them, their rules, quotas, routes and filters.
//!
//! These modules parse a policy and answer questions about it. The session and the background tasks enforce it.

pub mod access;
pub mod filter;
pub mod grants;
mod mistakes;
pub mod quotas;
pub mod routing;
pub mod rules;
