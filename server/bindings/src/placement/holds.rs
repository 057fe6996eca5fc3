//! Keeps the offsets of all defined bindings in use, so that the default retention spares their unread events.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::{Engine, FailureClass};
use kubemq_gateway::Gateway;
use kubemq_runtime::sync::watch;

use crate::definitions::Loaded;

/// The delay before the first round, and after a failed one. It is well below the time for which a new leader lets no
/// offset lapse.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Refreshes the offsets until the node stops. A binding reports a lasting failure itself when it subscribes.
pub(super) async fn refresh(engine: Arc<Engine>, defined: watch::Receiver<Arc<Loaded>>, gateway: Gateway) {
    let mut delay = RETRY_INTERVAL;

    loop {
        gateway.runtime().clock.sleep(delay).await;

        let loaded = Arc::clone(&defined.borrow());
        let holding: Vec<_> = loaded.all().map(|binding| engine.hold_events(binding)).collect();
        let mut failures = join_all(holding).await.into_iter().filter_map(Result::err);

        let must_retry = failures.any(|failure| failure.class() == FailureClass::Unavailable);
        delay = if must_retry { RETRY_INTERVAL } else { gateway.topic_settings().offset_refresh_interval() };
    }
}
