//! Kafka clients, built on librdkafka.
//!
//! The library has its own threads, and many of its calls block. Those calls never run on the async runtime. Some
//! malformed responses crash it, so the broker runs each client in a [child process](kubemq_connectors::isolation).

pub(crate) mod assignment;
pub(crate) mod config;
pub(crate) mod consumer;
mod context;
mod errors;
mod gate;
pub(crate) mod inspector;
pub(crate) mod log;
mod native;
pub(crate) mod offsets;
pub(crate) mod ordered;
pub(crate) mod own_cluster;
pub(crate) mod partition;
pub(crate) mod producer;
pub(crate) mod record;
mod rounds;
pub(crate) mod selection;
mod standalone;
mod tokens;

use std::time::Duration;

use kubemq_connectors::Failure;
use tokio::sync::oneshot;

/// The name of both the source and the target.
pub(crate) const KIND_NAME: &str = "messaging.kafka";

/// Timeout for a request for metadata or offsets.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Rejects a name that Kafka does not allow for a topic.
pub(crate) fn validate_topic(topic: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if topic.len() > 249 || matches!(topic, "" | "." | "..") || !topic.chars().all(is_allowed) {
        return Err(Failure::permanent(format_args!(
            "`{topic}` is not a valid topic: use 1 to 249 letters, digits, `.`, `_` or `-`"
        )));
    }
    Ok(())
}

/// Runs a blocking call of the library. It gets a thread of its own, because the runtime would wait for its blocking
/// pool at shutdown, and some calls cannot be interrupted while Kafka is unreachable.
async fn blocking<T: Send + 'static>(call: impl FnOnce() -> Result<T, Failure> + Send + 'static) -> Result<T, Failure> {
    let (sender, result) = oneshot::channel();
    spawn_thread(move || {
        if sender.send(call()).is_err() {
            tracing::trace!("Kafka responded after the caller stopped waiting");
        }
    })?;
    match tokio::time::timeout(3 * REQUEST_TIMEOUT, result).await {
        Ok(Ok(result)) => result,
        _ => Err(Failure::unavailable("Kafka did not respond in time")),
    }
}

fn spawn_thread(work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let spawned = std::thread::Builder::new().name("kafka".to_owned()).spawn(work);
    spawned.map(drop).map_err(|error| Failure::unavailable(format_args!("cannot start a thread for Kafka: {error}")))
}
