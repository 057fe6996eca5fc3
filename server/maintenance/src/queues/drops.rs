//! Logs, at a bounded rate, the queue messages that were dropped without being processed.

use std::time::Duration;

use kubemq_broker::DropReason;
use kubemq_replica::dispatch::SharedState;
use kubemq_runtime::Clock;

/// How often new drops are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Logs dropped messages periodically until the node stops.
pub(crate) async fn log_drops_periodically(clock: Clock, shared_state: SharedState) {
    loop {
        clock.sleep(LOG_INTERVAL).await;
        log_drops(&shared_state);
    }
}

/// Logs the drops since the last call, one line for each reason.
pub(crate) fn log_drops(shared_state: &SharedState) {
    for reason in DropReason::ALL {
        let Some((messages, queues)) = shared_state.queues().take_unreported_drops(reason) else { continue };
        let name = reason.name();
        if reason == DropReason::ReceiveLimit {
            tracing::warn!(reason = name, messages, queues, "messages reached their receive limit and were dropped");
        } else if reason == DropReason::Rejected {
            tracing::warn!(
                reason = name,
                messages,
                queues,
                "rejected messages were dropped, because they have no dead-letter queue"
            );
        } else if reason == DropReason::Overflow {
            tracing::warn!(
                reason = name,
                messages,
                queues,
                "queues exceeded their bounds; their oldest messages were dropped"
            );
        } else {
            tracing::info!(reason = name, messages, queues, "messages were dropped without being processed");
        }
    }
}
