//! What operators have decided about channels: who may use them, their rules, routes and filters.
//!
//! These modules parse a policy and answer questions about it. The session and the background tasks enforce it.

pub mod access;
pub mod filter;
pub mod grants;
mod mistakes;
pub mod routing;
pub mod rules;
