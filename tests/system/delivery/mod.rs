//! Delivery guarantees of one node, beyond the rules of the API.

mod arrival;
mod batches;
mod cancellation;
mod closes;
#[cfg(target_os = "linux")]
mod dead_clients;
mod dead_letters;
mod idempotency;
pub(crate) mod job_queues;
pub(crate) mod lost_responses;
#[cfg(target_os = "linux")]
mod mixed_load;
mod processing_timeout;
mod resume;
mod retention;
mod routing;
mod rules;
mod shutdown;
mod stream_end;
mod subscribers;
mod unique;
mod unsubscribe;

use kubemq_tests::Options;
use serde_json::Value;

/// Returns the options of a server with these channel rules.
fn with_rules(rules: &Value) -> Options {
    Options::of(&[&format!("KUBEMQ_CHANNELS={rules}")])
}
