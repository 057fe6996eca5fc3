//! The task of admission: it follows the node while it serves, and ends the calls of all ports at the shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::Instant;

use super::{Admission, Phase};

/// How long calls in progress may continue after shutdown begins.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long streams get to end after their messages are settled, or the time for that is over.
const STREAM_END_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that shuts down checks whether its consumers still hold messages.
const SETTLEMENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Admission {
    /// Ends the calls in progress on all client ports: during each outage, and finally at the shutdown. Until then it
    /// also watches for stalls and for changes of the users.
    ///
    /// `grace` is the time for the whole shutdown. Consumers get up to half of it to settle their messages, and
    /// responders up to a quarter to finish the requests from other nodes.
    pub fn run(self: Arc<Self>, grace: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.stopping() => {}
                () = self.disconnect_during_outages() => {}
                () = self.watch_for_stalls() => {}
                () = self.follow_users() => {}
            }

            self.drain(grace).await;
        })
    }

    /// Ends streams, which tells their clients to reconnect. One that holds messages first waits for their settlements,
    /// and senders go on meanwhile. Ends responders' streams once no request is waiting for a response. The ports close
    /// their connections after that.
    async fn drain(&self, grace: Duration) {
        let clock = &self.runtime.clock;
        let settle_until = clock.now() + grace / 2;
        self.raise_stop(settle_until);

        let end_streams = async {
            self.wait_for_consumers(settle_until).await;
            self.raise_send_stop();
            clock.sleep(STREAM_END_TIMEOUT).await;
        };
        let timeout = async { tokio::join!(clock.sleep(DRAIN_TIMEOUT), end_streams) };
        let has_timed_out = tokio::select! {
            biased;
            () = self.calls.idle() => false,
            _ = timeout => true,
        };
        if has_timed_out {
            tracing::warn!("shutdown timed out; aborted the calls still in progress");
        }

        // The calls may have ended before the wait for the consumers did.
        self.raise_send_stop();

        // The responders have served the other nodes so far, so they need their own time even if a call is stuck.
        if let Phase::Stopping(gateway) = self.phase() {
            gateway.messaging().drain_responders(grace / 4).await;
        }

        self.raise_final_stop();
    }

    /// Waits until consumers have settled their messages or `deadline` has passed.
    async fn wait_for_consumers(&self, deadline: Instant) {
        let Phase::Stopping(gateway) = self.phase() else { return };
        let clock = &self.runtime.clock;
        let settlements = gateway.settlements();
        if settlements.has_holders() {
            let max_seconds = deadline.since(clock.now()).as_secs_f64().round();
            tracing::info!(max_seconds, "waiting for consumers to settle their messages; the rest is delivered again");
        }

        while settlements.has_holders() && clock.now() < deadline {
            clock.sleep(SETTLEMENT_CHECK_INTERVAL).await;
        }
    }

    /// Watches the node for stalls once it has started. It never returns.
    async fn watch_for_stalls(&self) {
        let Some(gateway) = self.serving().await else { return std::future::pending().await };
        gateway.queue_reader().watch_for_stalls().await;
    }

    /// Keeps the users current once the node has started. It never returns.
    async fn follow_users(&self) {
        if let Some(users) = self.security.users()
            && let Some(gateway) = self.serving().await
        {
            Box::pin(users.follow(&gateway)).await;
        }
        std::future::pending().await
    }
}
