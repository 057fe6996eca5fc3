//! What operators have decided about channels: who may use them, their rules, quotas, routes and filters.
//!
//! These modules parse a policy and answer questions about it. They never enforce it, and know no client protocol. The
//! gateway, the dispatcher and the background tasks act on the answers.
//!
//! Start reading in [`rules`], or in [`access`] for permissions.

pub mod access;
pub mod filter;
mod mistakes;
pub mod pattern_list;
pub mod quotas;
pub mod routing;
pub mod rules;
