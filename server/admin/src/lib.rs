//! The management port: health probes, metrics, the API and the dashboard, KubeMQ's routes for bindings, and those of
//! the `cluster` commands. It starts first and stops last, so that monitoring can see why a node is not serving.
//!
//! This crate translates between HTTP and the operations of the crates below it. It holds nothing that outlives the
//! process, and it is barely optimized, so the messages of the ports for clients must never pass through it.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `server` | [`serve`]: the listeners, the router, and the admission of each request |
//! | `bindings`, `dashboard`, `health`, `scrape`, `stats` | The routes outside the API |
//! | `api` | `/api/v1`, with one file for each subject |
//! | `cluster` | The routes of the `cluster` commands |
//! | `access` | Who a request's caller is, and what it may do |
//! | `shared` | What start-up provides, and the state that all handlers share |
//! | `history`, `metrics` | Samples of the last hour, and the conditions found in them; the Prometheus metrics |
//! | `conventions`, `describe`, `viewer` | What all routes have in common; the API's terms; what a caller may see |
//!
//! Start reading at [`serve`], then in `api`.

mod access;
mod api;
mod bindings;
mod cluster;
mod conventions;
mod dashboard;
mod describe;
mod health;
mod history;
mod metrics;
mod scrape;
mod server;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod viewer;

pub use self::metrics::{Metrics, PortMetrics};
pub use self::server::serve;
pub use self::shared::{ConfigKeys, NodeHandles, Setup};

/// The fixed limits of the management port, for the manual.
pub mod limits {
    pub use crate::api::definition_sets::teams::BINDING_STOP_TIMEOUT;
    pub use crate::api::uploads::MAX_UPLOAD_VALUES;
    pub use crate::conventions::BODY_LIMITS;
    pub use crate::shared::MAX_BACKUPS;
}
