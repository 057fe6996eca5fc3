//! Converts between the broker's messages and the JSON of the management API.
//!
//! Every message of an [`export`] or an [`import`] passes through this code. It is a crate of its own so that it is
//! optimized, which `kubemq-admin` and `kubemq-api` are not. Generic code gets the level of the crate that instantiates
//! it, so no public function here may be generic.

pub mod export;
pub mod fields;
pub mod import;
pub mod lines;
pub mod time;
