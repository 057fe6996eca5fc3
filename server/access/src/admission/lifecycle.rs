//! The task of admission: it follows the node while it serves, and ends the calls of all ports at the shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Admission, Phase};

/// How long calls in progress may continue after shutdown begins.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

impl Admission {
    /// Ends the calls in progress on all client ports: during each outage, and finally at the shutdown. Until then it
    /// also watches for stalls and for changes of the users.
    ///
    /// `responder_timeout` is the max time that a shutdown can spare for responders to finish the requests from other
    /// nodes.
    pub fn run(self: Arc<Self>, responder_timeout: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.stopping() => {}
                () = self.disconnect_during_outages() => {}
                () = self.watch_for_stalls() => {}
                () = self.follow_users() => {}
            }

            self.drain(responder_timeout).await;
        })
    }

    /// Ends streams, which tells their clients to reconnect. Ends responders' streams once no request is waiting for a
    /// response. The ports close their connections after that.
    async fn drain(&self, responder_timeout: Duration) {
        self.raise_stop();

        let finished = async {
            // The responders serve the other nodes for as long as this node's own calls take.
            self.calls.idle().await;
            if let Phase::Stopping(gateway) = self.phase() {
                gateway.messaging().drain_responders(responder_timeout).await;
            }
        };
        if self.runtime.clock.timeout(DRAIN_TIMEOUT, finished).await.is_err() {
            tracing::warn!("shutdown timed out; aborted the calls still in progress");
        }

        self.raise_final_stop();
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
